page:update-updraft() {
    fleet --labels ring=lab
    # So that there is one to go back to.
    on seed "cp /usr/bin/updraft . && updraft publish updraft --product updraft --version $version --platform linux-$(uname -m)"
    next_release
    run seed '--rollout'
    until_on peer "readlink /opt/updraft/current | grep -F $next"
    run seed 'channel rollback'
    until_on peer "readlink /opt/updraft/current | grep -F $version"
    run seed unassign
    until_on peer '! test -e /opt/updraft/current && updraft status'
    on seed "mkdir target ~/Downloads && cp -r updraft-$next target/ && cp -r updraft-$next ~/Downloads/"
    means[0.2.0]=$next
    run seed
}
