page:add-a-site() {
    seed
    publish 1.0.0
    run peer 'setup peer'
    run seed
    until_on peer 'systemctl is-active updraft-app@editor'
}
