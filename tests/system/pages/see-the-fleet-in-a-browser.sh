page:see-the-fleet-in-a-browser() {
    seed
    start seed 'updraft dashboard' http://
    run seed
}
