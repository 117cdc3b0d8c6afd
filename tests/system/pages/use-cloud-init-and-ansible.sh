page:use-cloud-init-and-ansible() {
    local system=$scratch/system work=$scratch/work playbook before damage
    cp -a "$clean" "$system"
    DEBIAN_FRONTEND=noninteractive chroot "$system" sh -c 'apt-get update && apt-get install --no-install-recommends \
        -o Dpkg::Options::=--force-unsafe-io ansible-core cloud-init openssh-client openssh-server python3-apt' ||
        fail "Ansible and cloud-init cannot be installed"
    chroot "$system" sh -ec 'mkdir -p /root/.ssh /var/lib/cloud/seed; cd /root/.ssh; ssh-keygen -q -t ed25519 -N "" -f id_ed25519
        cp id_ed25519.pub authorized_keys; echo StrictHostKeyChecking accept-new >config
        ln -s /work/nocloud /var/lib/cloud/seed/nocloud
        printf "network: {config: disabled}\n" >/etc/cloud/cloud.cfg.d/99.cfg'
    cp "$package" "$work/updraft.deb"
    seed
    run seed 'updraft ticket'

    # peer2 starts before there is user data, and is left to Ansible.
    boot "$system" peer2
    mkdir "$work/nocloud"
    echo 'instance-id: peer' >"$work/nocloud/meta-data"
    shown '#cloud-config' | sed "s|updraft1:...|$(cat "$work/servers.ticket")|; s|https://files.example.org|file:///work|" \
        >"$work/nocloud/user-data"
    boot "$system" peer
    run peer 'cloud-init status'
    listed 'peer .*ring=lab'

    write peer inventory.ini
    write peer updraft.yml
    take ansible-playbook
    playbook="LC_ALL=C.UTF-8 ANSIBLE_PIPELINING=1 ${script%$'\n'} </dev/null >played 2>&1 || true; cat played"
    process() { on peer 'systemctl show --property MainPID --value updraft-peer'; }
    played() { on peer "$playbook; grep -E '$1' played"; }
    before=$(process)
    played '192.0.2.12 .*changed=3 .*failed=0'
    listed 'peer2 .*site=paris'
    played '192.0.2.12 .*changed=0 .*failed=0'
    # After a release, the same ticket has another text. One machine loses a label.
    publish 1.0.0
    on seed 'updraft ticket --name servers >servers.ticket; sed -i s/paris,ring=lab/paris/ inventory.ini'
    played '192.0.2.12 .*changed=2 .*failed=0'
    on peer 'grep -E "192.0.2.11 .*changed=1 .*failed=0" played'
    [ "$(process)" = "$before" ] || fail "a node was restarted without a change"
    until_on seed 'updraft fleet | grep "peer2 .*site=paris" | grep -v ring=lab'

    # The ticket is closed, and a new machine comes.
    on seed 'updraft revoke --ticket servers --keep-machines >new.ticket'
    on peer2 'systemctl stop updraft-peer && rm -r /var/lib/updraft/*'
    played '192.0.2.12 .*failed=1'
    on peer 'grep "the ticket is closed" played && grep -E "192.0.2.11 .*changed=0 .*failed=0" played'

    on seed 'cp new.ticket servers.ticket; systemctl stop updraft'
    boot "$installed" peer
    run peer
    on seed 'systemctl start updraft-seed'
    # Setup repairs the service, and applies a file that was edited.
    for damage in 'systemctl stop updraft-peer' 'systemctl disable updraft-peer' 'echo >>/var/lib/updraft/updraft.toml'; do
        on peer "$damage; updraft --json setup peer | grep -F 'changed\":true'; updraft --json setup peer | grep -F 'changed\":false'"
    done
}
