page:set-up-a-fleet() {
    runs() { until_on peer "curl --disable http://127.0.0.1:8080/editor | grep -x '# editor $1'"; }
    boot "$clean" seed peer
    cp "$package" "$scratch/work/"
    local began=$SECONDS verb
    run seed 'updraft ticket'
    run peer 'setup peer'
    shown '#!/bin/sh' >"$scratch/work/editor"
    run seed 'updraft assign'
    runs 1.0.0
    listed 'editor.* 1.0.0 *current'
    echo "set-up-a-fleet: the first release runs after $((SECONDS - began)) s" >&3
    run seed '--version 1.1.0'
    runs 1.1.0
    listed 'editor.* 1.1.0 *current'
    run seed '--version 1.2.0'
    listed 'editor.* 1.1.0 *failed'
    runs 1.1.0

    # Who may mount something into a service becomes root.
    for verb in 'stop dbus' 'bind --mkdir updraft-app@editor /var/lib/updraft /mnt/updraft'; do
        on updraft@peer "systemctl --no-ask-password $verb 2>&1 | grep 'authentication required'" ||
            fail "the node's user may do more than restart and stop what is assigned: $verb"
    done
    # The service starts with the machine.
    on peer 'systemctl stop updraft-peer updraft-apps updraft-app@editor && systemctl start updraft-apps'
    runs 1.1.0
    on peer 'systemctl start updraft-peer'

    next_release
    run seed
    until_on peer 'test -e /opt/updraft/current/updraft && updraft status'
    listed "updraft.* $next *current"
}
