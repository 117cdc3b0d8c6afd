# The signers of the page need programs that the machines do not have: the test `signers` runs them.
page:keep-keys-in-hardware() {
    fleet
    on peer 'openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out device.pem'
    echo 'case $1 in public) openssl pkey -in device.pem -pubout ;; sign) openssl dgst -sha256 -sign device.pem ;; esac' |
        on peer '{ echo "#!/bin/sh"; cat; } >signer && chmod +x signer'
    run peer './signer public'
    answer seed 'updraft ticket'
    run peer 'publisher publish'
    has 1.2.0
    answer seed 'root sign'
    answer peer 'root sign'
    run seed
    until_on peer 'updraft status --json | grep -F root_version\":2'
}
