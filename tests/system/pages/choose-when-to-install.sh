page:choose-when-to-install() {
    echo 'keep_releases = 3' | on peer 'cat >/var/lib/updraft/updraft.toml'
    fleet
    run peer 'test -z'
    publish 1.1.0
    has 1.1.0
    on peer 'updraft rollback editor --yes'
    until_on peer 'updraft channel show editor | grep "halted: 1.1.0"'
    on seed 'updraft channel resume editor 1.1.0'
    until_on peer '! updraft channel show editor | grep "halted: 1.1.0"'
    run peer 'updraft install'
    has 1.1.0
    only_by_hand
    publish 1.2.0
    offered 1.2.0
    answer peer 'updraft rollback'
    has 1.1.0
    answer peer
    has 1.0.0
}
