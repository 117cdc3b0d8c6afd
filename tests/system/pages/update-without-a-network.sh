page:update-without-a-network() {
    seed
    publish 1.0.0
    on seed 'mkdir /media/stick'
    run seed 'updraft ticket'
    on seed 'systemctl stop updraft'
    run peer
    has 1.0.0
}
