page:free-disk-space() {
    fleet
    run peer
}
