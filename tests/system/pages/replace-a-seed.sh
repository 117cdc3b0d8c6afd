page:replace-a-seed() {
    local weed=${UPDRAFT_TEST_CLIENTS:-}/conda/bin/weed
    [ -x "$weed" ] || fail "tests/clients/install has not installed SeaweedFS"
    means[region=eu-central-1]=endpoint=http://192.0.2.10:8333
    # The store outlives the machine whose network it has. Its filer would take the seed's port, 8888.
    echo '{"identities":[{"name":"a","credentials":[{"accessKey":"a","secretKey":"b"}],"actions":["Admin"]}]}' >"$scratch/s3.json"
    TMPDIR=$scratch ip netns exec "$net-seed" unshare --pid --fork --kill-child "$weed" server -s3 -s3.iam=false \
        -ip=192.0.2.10 -filer.port=8889 -master.telemetry=false -master.volumeSizeLimitMB=64 -dir="$scratch" \
        -s3.config="$scratch/s3.json" >"$scratch/weed.log" 2>&1 &
    runner[store]=$!
    seed
    publish 1.0.0
    printf '[default]\naws_access_key_id = a\naws_secret_access_key = b\n' >"$scratch/work/credentials"
    local credentials='install -D -m 600 -o updraft credentials /var/lib/updraft/.aws/credentials'
    until_on seed 'curl http://192.0.2.10:9333/dir/assign | grep fid && curl --disable http://192.0.2.10:8333'
    on seed "$credentials; updraft setup seed --bucket s3://updates?endpoint=http://192.0.2.10:8333"
    publish 1.1.0
    on seed 'cp /var/lib/updraft/bucket.key .'

    halt seed
    run peer --take-over
    on peer 'updraft releases | grep 1.1.0
        sed -i s/192.0.2.10.tcp/192.0.2.11\\/tcp/ /var/lib/updraft/updraft.toml && systemctl restart updraft
        updraft ticket >new.ticket'
    boot "$installed" seed
    on seed 'echo "subscriptions = [{ product = \"editor\", directory = \"/opt/apps/editor\" }]" >/var/lib/updraft/updraft.toml'
    run seed 'setup peer'
    until_on seed 'grep 1.1.0 /opt/apps/editor/current/version'

    boot "$installed" seed
    on seed "$credentials"
    run seed 'updraft doctor'
    on seed "${script%%$'\n'*} --json | grep -F '\"changed\":false'"
    until_on peer 'updraft status | grep "^standby .*last heard"'
    run seed
    publish 1.2.0
}
