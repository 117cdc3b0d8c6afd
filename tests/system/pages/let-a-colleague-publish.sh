page:let-a-colleague-publish() {
    seed
    user peer
    run anna@peer 'key generate'
    on anna@peer 'cp ~/keys/anna.pub .'
    answer seed 'targets draft'
    run seed 'updraft ticket'
    run anna@peer 'updraft publish'
    means[922d9893978aff2c]=$(on anna@peer 'updraft key list --keys ~/keys | grep anna | grep -oE "[0-9a-f]{16}" | head -n 1')
    answer seed
    on anna@peer '! updraft publish build --product editor --version 1.4.0 --key ~/keys/anna.pem'
}
