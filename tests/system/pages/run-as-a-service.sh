page:run-as-a-service() {
    fleet
    on peer 'sed -i "1i labels = { ring = \"lab\" }" /var/lib/updraft/updraft.toml'
    run peer 'systemctl reload'
    listed ring=lab
    on seed 'systemctl reload updraft'
    run peer
}
