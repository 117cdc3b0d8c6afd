# shellcheck shell=bash disable=SC2154 # `machines.sh` sets $scratch and $clean
# Machines in which Docker and rootless Podman really run. Source this after `machines.sh`. Each has all capabilities, and a
# disk with ext4, which stays from one boot to the next.

engine_packages=(busybox-static dbus-user-session iproute2 iptables jq nftables procps docker.io docker-cli docker-compose
    podman crun netavark aardvark-dns catatonit uidmap passt skopeo docker-registry)

# Makes the system $engines from $clean, unless it is there. Otherwise prints why no engine can run here, and fails.
prepare_engines() {
    prepare || return 1
    engines=$PWD/target/debian-engines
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
power_on() {
    local name disk
    for name in "$@"; do
        disk=$scratch/$name.disk
        if [ ! -e "$disk" ]; then
            mkdir -p "$scratch/empty"/{upper/etc,work,root,docker,containerd,podman} "$scratch/mount"
            echo "127.0.0.1 localhost $name" >"$scratch/empty/upper/etc/hosts"
            mkfs.ext4 -q -E lazy_itable_init=1,lazy_journal_init=1 -d "$scratch/empty" "$disk" 4G >/dev/null
        fi
        # Overlay file systems do not stack, so the engines get directories of the disk itself.
        spawn "$name" "mount -o loop,noinit_itable '$disk' '$scratch/mount'; cd '$scratch/mount'
            mount -t overlay none -o 'lowerdir=$engines,upperdir=upper,workdir=work' root" \
            --boot --directory "$scratch/mount/root" --resolv-conf=off --capability=all \
            --system-call-filter='add_key keyctl bpf' --bind "$scratch/mount/docker:/var/lib/docker" \
            --bind "$scratch/mount/containerd:/var/lib/containerd" --bind "$scratch/mount/podman:/var/lib/updraft-podman" \
            -- "systemd.hostname=$name"
    done
    for name in "$@"; do until_on "$name" '[ -e /run/systemd/private ] && systemctl is-active basic.target dbus.socket'; done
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
power_off() {
    local name
    for name in "$@"; do
        cut_power "$name"
        halt "$name"
        for _ in $(seq 300); do
            [ -n "$(losetup --associated "$scratch/$name.disk")" ] || break
            sleep 0.2
        done
    done
}
