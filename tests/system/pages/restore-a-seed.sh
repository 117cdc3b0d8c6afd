page:restore-a-seed() {
    fleet
    run seed 'systemctl start'
    boot "$installed" seed
    run seed 'updraft status'
    until_on seed 'updraft peers | grep 192.0.2.11'
    publish 1.1.0
    has 1.1.0
    # Without a peer.
    halt peer
    on seed 'tar -cf backup.tar -C /var/lib/updraft --exclude control.sock .'
    boot "$installed" seed
    on seed 'tar -xf backup.tar -C /var/lib/updraft && updraft setup seed'
    answer seed
    publish 1.2.0
}
