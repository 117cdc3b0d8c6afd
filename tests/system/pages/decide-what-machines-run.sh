page:decide-what-machines-run() {
    seed
    publish 1.0.0
    publish 1.0.0 writer
    on peer 'updraft setup peer --join fleet.ticket --labels site=berlin --assigned'
    run seed 'assign writer'
    until_on peer 'systemctl is-active updraft-app@writer'
    # With the rights of its service, the product reads its files, but not the node's key, and writes no product's files.
    # shellcheck disable=SC2016 # the machine expands it
    until_on peer 'pid=$(systemctl show --value --property MainPID updraft-app@writer) && user=$(stat -c %u /proc/$pid)
        app() { nsenter --mount --target $pid setpriv --reuid $user --regid $user --clear-groups "$@"; }
        app cat /opt/apps/writer/current/version && test -r /var/lib/updraft/node.key &&
            ! app cat /var/lib/updraft/node.key && ! app mkdir /opt/apps/other && ! app touch /opt/apps/writer/current/version'
    run seed 'unassign writer'
    until_on peer '! systemctl is-active updraft-app@writer && ! test -e /opt/apps/writer/current'
    halt peer
    publish 0.1.0 updraft
    run seed
}
