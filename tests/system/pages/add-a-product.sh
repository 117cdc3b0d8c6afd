page:add-a-product() {
    seed
    run seed 'updraft assign'
    # The second part adds the same product in another way.
    boot "$installed" seed
    seed
    on seed 'mkdir /media/alice && updraft key export targets --output /media/alice/targets.pem --move'
    run peer 'key generate'
    on peer 'cp /media/publisher/viewer.pub .'
    run seed 'targets draft'
    answer peer 'targets sign'
    run seed
    on seed 'updraft publish build --product viewer --version 1.0.0 --key /media/publisher/viewer.pem'
}
