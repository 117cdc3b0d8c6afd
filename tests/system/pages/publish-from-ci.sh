page:publish-from-ci() {
    seed
    run seed 'updraft ticket'
    means['$TICKET']=$(on seed 'updraft ticket --name ci --members-for 1d')
    on seed 'updraft key export releases-editor --output releases-editor.pem --move'
    on peer "updraft --data-dir ci publish build --product editor --version 1.2.0 --channel beta --also-on stable \
        --join ${means['$TICKET']} --key releases-editor.pem"
    run seed promote
    run peer
}
