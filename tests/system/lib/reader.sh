# shellcheck shell=bash disable=SC2154 # `machines.sh` and `pages/run` set the variables
# A reader of the documentation: the steps from which the files in `pages` are made.

# ---- what a reader does -------------------------------------------------------------------------

# Takes the next commands of the page into $script: up to the first one that contains a text, or all.
take() {
    local command placeholder
    script=
    while [ ${#commands[@]} != 0 ]; do
        command=${commands[0]}
        commands=("${commands[@]:1}")
        if [[ ! $command =~ $left_out ]]; then script+=$command$'\n'; fi
        if [ -n "$1" ] && [[ $command == *"$1"* ]]; then break; fi
        [ -z "$1" ] || [ ${#commands[@]} != 0 ] || fail "the page has no more commands with '$1'"
    done
    for placeholder in "${!means[@]}"; do script=${script//"$placeholder"/"${means[$placeholder]}"}; done
}

# MACHINE [TEXT]: runs the next commands.
run() { take "${2:-}"; on "$1" "set -x; $script"; }

# The same in a terminal, where each question is answered with yes. That is the passphrase, too.
answer() {
    take "${2:-}"
    echo "set -ex; $script" >"$scratch/work/typed"
    on "$1" 'while sleep 0.3; do echo yes; done | script --quiet --return --command "bash typed" /dev/null'
}

# MACHINE TEXT OUTPUT: starts the next commands, which go on until somebody ends them, and waits for this output.
start() {
    local log
    log=$(mktemp -p "$scratch/work")
    take "$2"
    on "$1" "set -x; $script" >"$log" 2>&1 &
    until_on "${1#*@}" "cat ${log##*/}; grep -v '^+' ${log##*/} | grep -qF -- '$3'"
}

# Prints a block of the page, from this line on.
shown() { awk -v first="$1" '$0 == first { here = 1 } /^```/ && here { exit } here' "$page" | grep '' || fail "the page lacks $1"; }

# MACHINE PATH: writes the file that the page shows below a comment with this path.
write() { shown "# $2" | on "$1" "cat >$2"; }

# ---- what a reader has --------------------------------------------------------------------------

# A seed with a product, `editor` unless another one is named. `build` has a program for each product of the pages.
seed() {
    on seed "updraft setup seed --product ${1:-editor} --external /ip4/192.0.2.10/tcp/4880
        updraft ticket >fleet.ticket
        mkdir -p build
        for name in editor viewer writer shop; do printf '#!/bin/sh\nexec sleep infinity\n' >build/\$name; done
        chmod +x build/*"
    means[join TICKET]="join $(cat "$scratch/work/fleet.ticket")"
}

# VERSION [PRODUCT]
publish() { on seed "echo $1 >build/version && updraft publish build --product ${2:-editor} --version $1"; }

# Waits until the peer has installed a version.
has() { until_on peer "updraft status --json | grep -F '\"installed\":\"$1\"'"; }

# [OPTION]...: a seed, and a peer that has installed editor 1.0.0.
fleet() {
    seed
    publish 1.0.0
    on peer "updraft setup peer --join fleet.ticket --subscribe editor=/opt/editor $*"
    has 1.0.0
}

# The peer installs nothing more unless somebody is in a hurry: its program never agrees to a restart.
only_by_hand() { on peer 'echo "ask = { command = [\"false\"] }" >>/var/lib/updraft/updraft.toml && systemctl restart updraft'; }

offered() { until_on peer "updraft status --json | grep -F '\"offered\":\"$1\"'"; }

listed() { until_on seed "updraft fleet | grep -E '$1'"; }

user() { on "$1" 'useradd --create-home anna && echo "anna ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/anna'; }

# ROLE: prints the id of its newest key at the seed.
key_of() { on seed "updraft key list | grep -E '^$1 ' | grep -oE '[0-9a-f]{16}' | tail -n 1"; }

peer_id() { on peer 'updraft status --json' | python3 -c 'import json, sys; print(json.load(sys.stdin)["peer_id"])'; }

# nginx in front of the seed, as feeds.md says.
proxy() {
    on seed 'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=updates.example.org \
        -addext subjectAltName=DNS:updates.example.org -addext basicConstraints=CA:FALSE \
        -keyout /etc/ssl/updates.example.org.key -out /etc/ssl/updates.example.org.pem
        cp /etc/ssl/updates.example.org.pem .'
    page=docs/how-to/feeds.md write seed /etc/nginx/conf.d/updraft.conf
    on seed 'systemctl start nginx'
    for machine in seed peer; do on $machine 'cat updates.example.org.pem >>/etc/ssl/certs/ca-certificates.crt'; done
    means[token/TOKEN]=token/$(on seed 'updraft token app')
}

# The next version of Updraft, which is invented.
next_release() { cp -r "target/updraft-$next" "$scratch/work/"; }
