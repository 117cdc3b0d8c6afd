# shellcheck shell=bash disable=SC2154 # `machines.sh` sets $scratch, $net and $clean
# Machines in which Docker and rootless Podman really run. Source this after `machines.sh`, whose `boot`, `halt` and `on` it
# replaces. Unlike those machines, each has a control group of its own, all capabilities, and a disk with ext4, which
# stays from one boot to the next.

engine_packages=(busybox-static dbus-user-session iproute2 iptables jq nftables procps docker.io docker-cli docker-compose
    podman crun netavark aardvark-dns catatonit uidmap passt skopeo docker-registry)

# Makes the system $engines from $clean, unless it is there. Otherwise prints why no engine can run here, and fails.
prepare_engines() {
    prepare || return 1
    engines=$PWD/target/debian-engines
    groups=$(findmnt --noheadings --types cgroup2 --output TARGET | head -n 1)
    [ -w "$groups" ] || { echo "there is no writable cgroup2 file system"; return 1; }
    groups+=$(sed -n 's/^0:://p' /proc/self/cgroup)
    if ! losetup --find >/dev/null 2>&1 || ! command -v mkfs.ext4 >/dev/null; then
        echo "there is no loop device, or no mkfs.ext4"
        return 1
    fi
    [ "$(cat "$engines/ready" 2>/dev/null)" != "${engine_packages[*]}" ] || return 0
    rm -rf --one-file-system "$engines"
    mkdir -p target
    cp -a "$clean" "$engines"
    if ! DEBIAN_FRONTEND=noninteractive chroot "$engines" sh -ec "apt-get update
        apt-get install --no-install-recommends ${engine_packages[*]}; apt-get clean" >"$scratch/engines.log" 2>&1; then
        echo "the engines cannot be installed: $(tail -n 3 "$scratch/engines.log")"
        return 1
    fi
    rm -f "$engines"/etc/systemd/system/*/{docker,containerd,podman,apt-daily}*
    # The host may hold every controller in cgroup v1.
    printf '[containers]\npids_limit = 0\n' >"$engines/etc/containers/containers.conf"
    # The kernel gives proc and sysfs to a rootless container only if an uncovered one is mounted. Both engines write the
    # settings of the machine's own network, and pasta needs the tun device.
    cat >"$engines/etc/systemd/system/nesting.service" <<'END'
[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
ExecStart=mkdir -p /run/nesting/proc /run/nesting/sys
ExecStart=mount -t proc proc /run/nesting/proc
ExecStart=mount -t sysfs -o ro sysfs /run/nesting/sys
ExecStart=mount --bind /run/nesting/proc/sys/net /proc/sys/net
ExecStart=chmod 666 /dev/net/tun
END
    systemctl --quiet --root "$engines" add-wants sysinit.target nesting.service
    systemctl --quiet --root "$engines" mask systemd-modules-load.service
    echo "${engine_packages[*]}" >"$engines/ready"
}

# MACHINE...: starts machines, with the disks that they had before.
boot() {
    local name disk
    [ -e "/run/netns/$net-seed" ] || connect
    for name in "$@"; do
        disk=$scratch/$name.disk
        if [ ! -e "$disk" ]; then
            mkdir -p "$scratch/empty"/{upper/etc,work,root,docker,containerd,podman} "$scratch/mount"
            echo "127.0.0.1 localhost $name" >"$scratch/empty/upper/etc/hosts"
            mkfs.ext4 -q -E lazy_itable_init=1,lazy_journal_init=1 -d "$scratch/empty" "$disk" 4G >/dev/null
        fi
        mkdir "$groups/$net-$name"
        # Overlay file systems do not stack, so the engines get directories of the disk itself.
        # shellcheck disable=SC2016 # the inner shell expands them
        unshare --mount sh -ec 'echo $$ >"$0/cgroup.procs"; mount -t cgroup2 none /sys/fs/cgroup
            mount -o loop,noinit_itable "$1" "$2"; cd "$2"
            mount -t overlay none -o "lowerdir=$3,upperdir=upper,workdir=work" root; shift 3; exec "$@"' \
            "$groups/$net-$name" "$disk" "$scratch/mount" "$engines" \
            systemd-nspawn --quiet --boot --directory "$scratch/mount/root" --register=no --keep-unit --console=pipe \
            --machine "$net-$name" --hostname "$name" --link-journal=no --resolv-conf=off --capability=all \
            --system-call-filter='add_key keyctl bpf' --network-namespace-path="/run/netns/$net-$name" \
            --bind "$scratch/work:/work" --bind "$scratch/mount/docker:/var/lib/docker" \
            --bind "$scratch/mount/containerd:/var/lib/containerd" --bind "$scratch/mount/podman:/var/lib/updraft-podman" \
            -- "systemd.hostname=$name" </dev/null >"$scratch/$name.log" 2>&1 &
        runner["$name"]=$!
    done
    for name in "$@"; do
        until_on "$name" "[ -e /run/systemd/private ] && [ \$(hostname) = $name ] && systemctl is-active basic.target dbus.socket"
    done
}

# MACHINE: its disk loses all that was not synced, and its processes end.
cut_power() {
    local first
    first=$(init "$1" 2>/dev/null) && [ -d "/proc/$first/root/var/lib/docker" ] || return 0
    # FS_IOC_SHUTDOWN, without a flush of the journal.
    python3 -c 'import fcntl, os, struct, sys; fcntl.ioctl(os.open(sys.argv[1], 0), 0x8004587D, struct.pack("I", 2))' \
        "/proc/$first/root/var/lib/docker" || echo "the disk of $1 was not cut off" >&2
    kill -KILL "$first" 2>/dev/null || true
}

# MACHINE...: cuts the power, and waits until the disks are free.
halt() {
    local name
    for name in "$@"; do
        [ -n "${runner[$name]:-}" ] || continue
        cut_power "$name"
        wait "${runner[$name]}" 2>/dev/null || true
        unset "runner[$name]"
        for _ in $(seq 300); do
            find "$groups/$net-$name" -depth -type d -delete 2>/dev/null || true
            if [ ! -e "$groups/$net-$name" ] && [ -z "$(losetup --associated "$scratch/$name.disk")" ]; then break; fi
            sleep 0.2
        done
    done
}

# MACHINE SCRIPT. The script joins a control group of the machine, as Podman and `systemctl --user` require.
on() {
    local first group=$groups/$net-$1/payload
    first=$(init "$1")
    [ -n "$first" ] && [ -d "$group/init.scope" ] || return 1
    (
        mkdir -p "$group/tests" && echo "$BASHPID" >"$group/tests/cgroup.procs" &&
            exec nsenter --all --target "$first" env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root LC_ALL=C \
                bash -ec "cd /work; $2"
    )
}
