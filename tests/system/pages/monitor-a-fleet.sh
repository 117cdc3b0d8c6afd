page:monitor-a-fleet() {
    fleet --name kiosk-4
    listed kiosk-4
    on peer 'systemctl stop updraft'
    until_on seed '! updraft peers | grep 192.0.2.11'
    run seed
}
