page:pull-container-images() {
    seed shop
    on seed 'mkdir -p layout/blobs && echo {\"imageLayoutVersion\":\"1.0.0\"} >layout/oci-layout
        echo {\"schemaVersion\":2,\"manifests\":[]} >layout/index.json'
    run seed 'updraft publish'
    write peer /var/lib/updraft/updraft.toml
    run peer
    has 2.0.0
}
