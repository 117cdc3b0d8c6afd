page:update-one-machine-at-a-time() {
    seed shop
    on peer 'updraft setup peer --join fleet.ticket --subscribe shop=/opt/shop --name web-1 --labels group=web'
    publish 1.0.0 shop
    has 1.0.0
    means[shop 1.1.0]='shop 1.0.0'
    run seed 'channel resume'
    # The machine does not come back from its turn.
    on peer 'echo "health = { command = [\"true\"], probation = \"1h\" }" >>/var/lib/updraft/updraft.toml; systemctl restart updraft'
    publish 1.1.0 shop
    until_on peer 'grep 1.1.0 /opt/shop/current/version && systemctl stop updraft'
    run seed end-turn

    on peer 'sed -i /^health/d /var/lib/updraft/updraft.toml && systemctl start updraft-peer'
    has 1.1.0
    only_by_hand
    publish 1.2.0 shop
    until_on peer 'grep 1.2.0 /opt/shop/releases/*/version'
    halt seed
    run peer
    has 1.2.0
}
