page:publish-a-release() {
    seed
    publish 1.0.0
    publish 1.1.0
    run seed 'updraft publish'
    publish 1.3.0
    run seed
}
