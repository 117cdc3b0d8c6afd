page:update-with-apt() {
    seed packages
    on seed 'mkdir -p repository/dists && echo index >repository/dists/Release'
    run seed 'updraft publish'
    write peer /var/lib/updraft/updraft.toml
    run peer
    on peer 'curl http://127.0.0.1:8888/sites/packages/dists/Release'
}
