page:recover-a-stolen-seed() {
    fleet
    listed peer
    on seed 'mkdir /media/alice
        for role in root targets; do updraft key export $role --output /media/alice/$role.pem --move; done
        systemctl stop updraft && tar -cf backup.tar -C /var/lib/updraft .'
    boot "$installed" seed
    means[2030-05-17T08:00:00Z]=$(date -u +%FT%TZ)
    answer seed 'root apply'
    run seed 'setup seed'
    until_on seed 'updraft peers | grep 192.0.2.11'
    until_on peer 'updraft status --json | grep -F root_version\":2'
    run seed
    publish 1.1.0
    has 1.1.0
}
