page:why-is-a-machine-not-updating() {
    fleet
    run peer
}
