page:use-a-proxy-or-cdn() {
    seed
    publish 1.0.0
    proxy
    on peer 'echo "subscriptions = [{ product = \"editor\", directory = \"/opt/editor\" }]" >/var/lib/updraft/updraft.toml'
    # Only HTTP gets out.
    ip -n "$net-peer" rule add dport 4880 prohibit
    start peer 'updraft peer' installed
    run seed 'updraft ticket'
    on seed 'mkdir -p /srv/www/updates'
    start seed 'updraft mirror' /srv/www/updates
    until_on seed 'test -e /srv/www/updates/metadata/timestamp.json'
    on seed 'kill $(grep -lzx mirror /proc/[0-9]*/cmdline | cut -d / -f 3) && rm -r /srv/www/updates'
    write seed /etc/systemd/system/updraft-mirror.service
    run seed
    until_on seed 'test -e /srv/www/updates/metadata/timestamp.json'
}
