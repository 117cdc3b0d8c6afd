page:update-updraft() {
    fleet --labels ring=lab
    # So that there is one to go back to.
    on seed "cp /usr/bin/updraft . && updraft publish updraft --product updraft --version $version --platform linux-$(uname -m)"
    next_release
    run seed '--rollout'
    until_on peer "readlink /opt/updraft/current | grep -F $next"
    until_on peer "readlink /proc/[0-9]*/exe | grep -F /opt/updraft/releases/$next"
    run seed 'channel rollback'
    until_on peer "readlink /opt/updraft/current | grep -F $version"
    run seed unassign
    until_on peer '! test -e /opt/updraft/current && ! test -e /opt/updraft/releases && updraft status'
    on peer 'systemctl show --property NRestarts updraft-peer | grep -x NRestarts=0' || fail "the unit went down"
    on seed "mkdir target ~/Downloads && cp -r updraft-$next target/ && cp -r updraft-$next ~/Downloads/"
    # shellcheck disable=SC2079 # the array is associative
    means[0.2.0]=$next
    run seed
}
