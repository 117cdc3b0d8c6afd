# shellcheck shell=bash
# Clean machines for the tests of packages: containers with a systemd of their own, in a network of their own.
# They need root, debootstrap and systemd-nspawn.
#
# `seed` has the address 192.0.2.10, `peer` 192.0.2.11, `peer2` 192.0.2.12, and so on for further names in $hosts. Commands
# run in /work, which all share, like /media.
# UPDRAFT_TEST_DEBIAN names a directory in which the clean system is kept for the next time.

hosts=(seed peer peer2)

fail() { echo "$*" >&2; exit 1; }

# REASON: ends a script that cannot run here.
skip() { echo "skipped: $*"; exit 77; }

# Makes $scratch. It goes when this shell ends, and so do the machines.
begin() {
    scratch=$(mktemp -d)
    net=updraft-$BASHPID
    declare -gA runner=()
    mkdir -m 777 "$scratch/work" "$scratch/media"
    trap 'halt "${!runner[@]}"; for name in "${hosts[@]}" switch; do ip netns delete "$net-$name" 2>/dev/null || true; done
        rm -rf --one-file-system "$scratch"' EXIT
}

# Makes the system $clean, unless it is there. Otherwise prints why there are no machines here, and fails.
prepare() {
    local programs=systemd-sysv,libpam-systemd,dbus,polkitd,sudo,ca-certificates,curl,nginx-light,python3,rpm tool
    # debootstrap cannot resolve the dependencies of these.
    local more=(gunicorn postgresql python3-psycopg2)
    clean=${UPDRAFT_TEST_DEBIAN:-$scratch/clean}
    [ "$(id -u)" = 0 ] || { echo "only root can start machines"; return 1; }
    for tool in debootstrap systemd-nspawn ip; do
        command -v "$tool" >/dev/null || { echo "there is no $tool"; return 1; }
    done
    if [ "$(cat "$clean/ready" 2>/dev/null)" != "$programs ${more[*]}" ]; then
        rm -rf --one-file-system "$clean"
        if ! { debootstrap --variant=minbase --include="$programs" stable "$clean" >"$scratch/debootstrap.log" 2>&1 &&
            DEBIAN_FRONTEND=noninteractive chroot "$clean" apt-get install -y --no-install-recommends "${more[@]}" \
                >>"$scratch/debootstrap.log" 2>&1; }; then
            echo "no clean system can be made: $(tail -n 3 "$scratch/debootstrap.log")"
            return 1
        fi
        rm "$clean"/etc/systemd/system/*/{nginx,postgresql}.service "$clean"/var/cache/apt/archives/*.deb
        echo 'APT::Get::Assume-Yes "true";' >"$clean/etc/apt/apt.conf.d/90yes"
        echo "$programs ${more[*]}" >"$clean/ready"
    fi
    unshare --net systemd-nspawn --quiet --directory "$clean" --volatile=overlay --register=no --keep-unit --console=pipe \
        --machine "$net" true </dev/null >"$scratch/nspawn.log" 2>&1 ||
        { echo "no machine starts here: $(tail -n 3 "$scratch/nspawn.log")"; return 1; }
}

connect() {
    local name number=10
    ip netns add "$net-switch"
    ip -n "$net-switch" link add name switch up type bridge
    for name in "${hosts[@]}"; do
        ip netns add "$net-$name"
        ip link add name eth0 netns "$net-$name" type veth peer name "$name" netns "$net-switch"
        ip -n "$net-switch" link set dev "$name" master switch up
        ip -n "$net-$name" address add "192.0.2.$((number++))/24" dev eth0
        ip -n "$net-$name" link set eth0 up
        ip -n "$net-$name" link set lo up
    done
}

# SYSTEM MACHINE...: starts new machines, in place of those with their names. What they write does not change the system.
boot() {
    local system=$1 name
    shift
    [ -e "/run/netns/$net-seed" ] || connect
    halt "$@"
    for name in "$@"; do
        printf '127.0.0.1 localhost %s\n192.0.2.10 updates.example.org\n' "$name" >"$scratch/$name.hosts"
        systemd-nspawn --quiet --boot --directory "$system" --volatile=overlay --register=no --keep-unit --console=pipe \
            --machine "$net-$name" --hostname "$name" --uuid "$(cat /proc/sys/kernel/random/uuid)" --link-journal=no \
            --bind "$scratch/work:/work" --bind "$scratch/media:/media" --bind "$scratch/$name.hosts:/etc/hosts" \
            --network-namespace-path="/run/netns/$net-$name" -- "systemd.hostname=$name" </dev/null >"$scratch/$name.log" 2>&1 &
        runner[$name]=$!
    done
    for name in "$@"; do
        until_on "$name" "[ -e /run/systemd/private ] && [ \$(hostname) = $name ] &&
            systemctl is-system-running --wait | grep -E 'running|degraded'"
    done
}

# The first process of a machine. It takes all others with it.
init() { cut -d ' ' -f 1 "/proc/${runner[$1]}/task/${runner[$1]}/children"; }

halt() {
    local name
    for name in "$@"; do
        [ -n "${runner[$name]:-}" ] || continue
        kill -KILL "$(init "$name")" 2>/dev/null || true
        wait "${runner[$name]}" 2>/dev/null || true
        unset "runner[$name]"
    done
}

# [USER@]MACHINE SCRIPT
on() {
    local machine=${1#*@} user=root home=/root
    if [ "$1" != "$machine" ]; then user=${1%@*} home=/home/${1%@*}; fi
    nsenter --all --target "$(init "$machine")" setpriv --reuid "$user" --regid "$user" --init-groups \
        env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME="$home" LC_ALL=C bash -ec "cd /work; $2"
}

# The same, again and again for some minutes, until the script succeeds.
until_on() {
    local end=$((SECONDS + 300))
    until on "$1" "$2" >"$scratch/last" 2>&1; do
        if [ $SECONDS -gt $end ]; then
            on "${1#*@}" 'journalctl --no-pager -n 30' >&2 || true
            fail "$(cat "$scratch/last")"$'\n'"$1: this does not come true: $2"
        fi
        sleep 0.2
    done
}
