page:keep-settings-and-data() {
    fleet
    on peer 'useradd editor'
    on peer "echo 'shared = [\"data/\"]' >>/var/lib/updraft/updraft.toml && systemctl restart updraft"
    publish 1.1.0
    has 1.1.0
    run peer
    on editor@peer 'echo written >/opt/editor/current/data/file'
    publish 1.2.0
    has 1.2.0
    on peer 'grep written /opt/editor/current/data/file'
}
