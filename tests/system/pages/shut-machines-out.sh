page:shut-machines-out() {
    local joins='rm -f /var/lib/updraft/node.key; systemctl stop updraft; updraft setup peer --join'
    fleet --name laptop-7
    on seed 'mkdir /media/alice && updraft key export members --output /media/alice/members.pem'
    listed laptop-7
    run seed laptop-7
    until_on peer 'updraft status | grep "was revoked"'

    on peer "$joins editor.ticket"
    means[12D3KooWGRUXjXsqxvPKL6jQkbBuRmrQWz9ETpyYQnFtuzgBgxxT]=$(peer_id)
    until_on seed 'updraft peers | grep 192.0.2.11'
    run seed members.pem

    on seed 'updraft ticket --name acme >acme.ticket'
    on peer "$joins acme.ticket"
    listed acme
    run seed acme

    on seed 'updraft ticket >editor.ticket'
    on peer "$joins editor.ticket"
    means[12D3KooWGRUXjXsqxvPKL6jQkbBuRmrQWz9ETpyYQnFtuzgBgxxT]=$(peer_id)
    until_on seed 'updraft peers | grep 192.0.2.11'
    run seed 12D3KooW

    on seed 'updraft ticket >new.ticket'
    on peer 'systemctl stop updraft; rm /var/lib/updraft/node.key'
    run peer
    publish 1.1.0
    has 1.1.0
}
