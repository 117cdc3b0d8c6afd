page:update-devices() {
    seed gateway
    on seed 'echo image >gateway-2.0.0.swu'
    run seed 'updraft publish'
    write peer /var/lib/updraft/updraft.toml
    run peer 'setup peer'
    run seed
    on peer "curl -H 'Authorization: TargetToken $(on seed 'updraft token device-1')' 127.0.0.1:8888/gateway/controller/v1/device-1"
}
