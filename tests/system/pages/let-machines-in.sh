page:let-machines-in() {
    seed
    publish 1.0.0
    run seed 'updraft ticket'
    run peer 'setup peer'
    has 1.0.0

    boot "$installed" peer
    run seed 'image-7'
    write peer /var/lib/updraft/updraft.toml
    on peer "sed -i 's/updraft1:.../$(on seed 'updraft ticket --name image-7')/' /var/lib/updraft/updraft.toml"
    run peer node.key
    on peer 'systemctl start updraft-peer'
    listed image-7
    run seed 'fleet admit'

    boot "$installed" seed
    seed
    publish 2.0.0
    on seed 'updraft ticket >new.ticket'
    run peer 'setup peer'
    has 2.0.0
    run seed
}
