page:README() {
    on seed 'mkdir build && echo 1 >build/file'
    start seed 'updraft seed' 'is up'
    run seed 'updraft publish'
    start peer 'updraft peer' 'installed'
    run peer
    until_on peer 'test -e /opt/editor/current/file'
}
