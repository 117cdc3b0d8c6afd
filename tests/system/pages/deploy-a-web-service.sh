page:deploy-a-web-service() {
    local file name
    boot "$installed" peer2
    on seed 'echo "listen_addresses = '"'*'"'" | tee -a /etc/postgresql/*/main/postgresql.conf
        echo "host shop shop 192.0.2.0/24 scram-sha-256" | tee -a /etc/postgresql/*/main/pg_hba.conf
        systemctl start postgresql
        sudo -u postgres psql -c "CREATE USER shop PASSWORD \$\$PASSWORD\$\$" -c "CREATE DATABASE shop OWNER shop"
        mkdir -p release/updraft-steps'
    run seed 'updraft ticket'
    run peer tee
    on peer2 "$script"
    for file in /etc/nginx/sites-enabled/default release/{shop,app.py,updraft-steps/{before-stop,before-start,health,after-healthy}}; do
        write seed "$file"
    done
    on seed 'systemctl start nginx'
    run seed assign
    listed 'shop +stable +1.0.0 +current +2'

    # A client sends requests all the time.
    on seed 'while [ ! -e enough ]; do curl -qs -o /dev/null -w "%{http_code}\n" http://127.0.0.1/ || true; sleep 0.05; done >statuses' &
    run seed 'version 1.1.0'
    listed 'shop +stable +1.1.0 +current +2'
    run seed 'version 1.2.0'
    take ''
    until_on seed "${script%$'\n'} | grep 'column \"currency\" does not exist'"
    until_on seed 'updraft fleet --why | grep "halted: shop 1.2.0"'
    for name in peer peer2; do until_on "$name" 'curl -qfs http://127.0.0.1:8000/ && readlink /opt/apps/shop/current | grep 1.1.0'; done
    on seed 'touch enough; sort statuses | uniq -c; [ "$(sort -u statuses)" = 200 ]'

    # Each product has its own user, whatever its name, and the node reads the journal of no other unit.
    on seed 'mkdir odd; printf "#!/bin/sh\necho no settings >&2; exit 1\n" >odd/shop-2.x; chmod +x odd/*
        updraft publish odd --product shop-2.x --version 1.0.0; updraft assign shop-2.x --all'
    until_on seed 'updraft fleet --why --product shop-2.x | grep "| no settings"'
    on peer '[ "$(stat -Lc %U /var/lib/updraft-app/shop)" != updraft ]
        [ "$(systemctl show --property User --value updraft-app@{shop,shop-2.x} | sort -u | grep -c ^app)" = 2 ]
        if sudo -u updraft systemctl --no-ask-password restart updraft-log@dbus.service.service; then exit 1; fi'

    # The database goes down, long after the probation.
    on seed 'systemctl stop postgresql'
    listed 'shop +stable +1.1.0 +unhealthy +2'
}
