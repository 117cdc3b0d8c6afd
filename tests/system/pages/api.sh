page:api() {
    fleet
    only_by_hand
    publish 1.1.0
    on peer 'ln -s /var/lib/updraft/control.sock control.sock'
    run peer /v1/install
    has 1.1.0
    start peer /v1/events '{"event"'
    run peer
}
