page:approve-releases() {
    local job status=0
    # peer is the canary. peer2 is the CI job and, as another user, the laptop.
    boot "$installed" peer2
    user peer2
    seed
    publish 1.0.0
    on peer 'updraft setup peer --join fleet.ticket --labels ring=lab --assigned'
    on seed 'updraft assign editor --all
        openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out service.pem'
    echo 'case $1 in public) openssl pkey -in service.pem -pubout ;; sign) openssl dgst -sha256 -sign service.pem ;; esac' |
        on seed '{ echo "#!/bin/sh"; cat; } >signer && chmod +x signer'
    listed 'editor.* 1.0.0 *current'
    answer seed operator.ticket
    on peer2 'chmod a+r operator.ticket; printf "#!/bin/sh\necho DATABASE_URL is not set >&2; exit 1\n" >build/editor'

    # From here on, nothing runs on the seed or the canary.
    means['--wait 2h']='--wait 5m'
    take --wait
    on peer2 "$script" >"$scratch/work/job.log" 2>&1 &
    job=$!
    until_on peer2 'cat job.log; grep "waits for approval" job.log'
    run anna@peer2 'channel promote'
    wait $job || status=$?
    cat "$scratch/work/job.log"
    [ $status = 7 ] || fail "the job has exited with $status"
    on peer2 'grep "DATABASE_URL is not set" job.log'
    run anna@peer2
    on anna@peer2 "${script%$'\n'} | grep 'ticket anna.*approved editor'"
}
