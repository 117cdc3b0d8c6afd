# shellcheck shell=bash
# Clean machines for the system tests: containers, each with its own systemd, cgroup and network namespace.
# They need root, cgroup2, debootstrap and systemd-nspawn.
#
# `seed` has the address 192.0.2.10, `peer` 192.0.2.11, `peer2` 192.0.2.12, and so on for further names in $hosts. Commands
# run in /work, which all share, like /media.
# UPDRAFT_TEST_DEBIAN names a directory in which the clean system is kept for the next time.

hosts=(seed peer peer2)

fail() { echo "$*" >&2; exit 1; }

say() { echo "-- $* ($SECONDS s)"; }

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
    cgroups=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)
    [ -w "$cgroups" ] || { echo "there is no writable cgroup2 file system"; return 1; }
    cgroups+=$(sed -n 's/^0:://p' /proc/self/cgroup)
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
    spawn seed true --directory "$clean" --volatile=overlay true
    wait "${runner[seed]}" || { echo "no machine starts here: $(tail -n 3 "$scratch/seed.log")"; return 1; }
    halt seed
}

# PACKAGE: makes the system $installed, which is $clean with this package.
prepare_installed() {
    installed=$scratch/installed
    cp -a "$clean" "$installed"
    cp "$1" "$installed/tmp/updraft.deb"
    chroot "$installed" dpkg --install /tmp/updraft.deb >/dev/null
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

# MACHINE MOUNT ARGUMENT...: starts systemd-nspawn with these arguments, after the script MOUNT in its mount namespace.
#
# In a shared cgroup, a systemd would take the processes of another machine's units for its own. The host's cgroup v1
# hierarchies are covered, because the machines would share those.
spawn() {
    local name=$1
    local cgroup=$cgroups/$net-$name
    [ -e "/run/netns/$net-seed" ] || connect
    mkdir "$cgroup"
    # shellcheck disable=SC2016 # the inner shell expands them
    unshare --mount sh -ec 'echo $$ >"$0/cgroup.procs"
        [ -e /sys/fs/cgroup/cgroup.controllers ] || mount -t cgroup2 none /sys/fs/cgroup
        sh -ec "$1"; shift; exec "$@"' "$cgroup" "$2" \
        systemd-nspawn --quiet --register=no --keep-unit --console=pipe --link-journal=no --machine "$net-$name" \
        --hostname "$name" --network-namespace-path="/run/netns/$net-$name" --bind "$scratch/work:/work" "${@:3}" \
        </dev/null >"$scratch/$name.log" 2>&1 &
    runner[$name]=$!
}

# SYSTEM MACHINE...: starts new machines, in place of those with their names. What they write does not change the system.
boot() {
    local system=$1 name
    shift
    halt "$@"
    for name in "$@"; do
        printf '127.0.0.1 localhost %s\n192.0.2.10 updates.example.org\n' "$name" >"$scratch/$name.hosts"
        spawn "$name" true --boot --directory "$system" --volatile=overlay --uuid "$(cat /proc/sys/kernel/random/uuid)" \
            --bind "$scratch/media:/media" --bind "$scratch/$name.hosts:/etc/hosts" -- "systemd.hostname=$name"
    done
    for name in "$@"; do until_on "$name" "systemctl is-system-running --wait | grep -E 'running|degraded'"; done
}

# The first process of a machine. It takes all others with it.
init() { cut -d ' ' -f 1 "/proc/${runner[$1]}/task/${runner[$1]}/children"; }

# MACHINE...: kills machines, and removes their cgroups.
halt() {
    local name
    for name in "$@"; do
        [ -n "${runner[$name]:-}" ] || continue
        kill -KILL "$(init "$name" 2>/dev/null)" 2>/dev/null || true
        wait "${runner[$name]}" 2>/dev/null || true
        unset "runner[$name]"
        for _ in $(seq 300); do
            find "$cgroups/$net-$name" -depth -type d -delete 2>/dev/null || true
            [ -e "$cgroups/$net-$name" ] || break
            sleep 0.2
        done
    done
}

# [USER@]MACHINE SCRIPT. The script joins the machine's cgroup, as Podman and `systemctl --user` require.
on() {
    local machine=${1#*@} user=root home=/root
    local cgroup=$cgroups/$net-$machine/payload
    if [ "$1" != "$machine" ]; then user=${1%@*} home=/home/${1%@*}; fi
    # Until systemd runs, the first process may still have the host's files.
    [ -d "$cgroup/init.scope" ] || { echo "$machine does not run" >&2; return 1; }
    (
        mkdir -p "$cgroup/tests" && echo "$BASHPID" >"$cgroup/tests/cgroup.procs" &&
            exec nsenter --all --target "$(init "$machine")" setpriv --reuid "$user" --regid "$user" --init-groups \
                env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME="$home" LC_ALL=C bash -ec "cd /work; $2"
    )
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
