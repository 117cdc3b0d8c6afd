updraft init --product editor
updraft seed --external /ip4/192.0.2.10/tcp/4880     # the address of this machine

updraft ticket > editor.ticket
updraft publish build/ --product editor --version 1.0.0

updraft peer --join editor.ticket --subscribe editor=/opt/editor

updraft publish build/ --product viewer --version 1.0.0
updraft assign viewer --to site=berlin

updraft key generate viewer --keys /media/publisher

updraft targets draft --add-product viewer=viewer.pub --output targets-2.json   # at the seed
updraft targets sign targets-2.json --keys /media/alice                         # the holder
updraft targets apply targets-2.json                                            # at the seed

sudo updraft setup peer --join fleet.ticket --labels site=paris --assigned

updraft assign editor --to site=paris     # at the seed
updraft fleet --label site=paris          # shows the machines of the site

updraft install editor          # now, if all conditions are met
updraft install editor --now    # also without a window, a yes, or the machine's place in a rollout

updraft hold editor                       # no updates at all
updraft hold editor --version 2.1.0       # only this version
updraft unhold editor

updraft rollback editor               # to the previous release
updraft rollback editor --to 1.0.0    # to any release that is still on this machine

updraft assign writer --to site=berlin

updraft unassign writer --from site=berlin

updraft publish build/ --product writer --version 2.0.0 --channel kiosk
updraft assign writer:kiosk --to type=kiosk
updraft assign writer --all

updraft assign writer --to site=berlin --instead-of editor

updraft assign updraft --to ring=lab
updraft unassign updraft --all

updraft publish dist/editor-2.0.0.AppImage --product editor --version 2.0.0 --platform linux-x86_64

sudo updraft setup peer --join TICKET --mirror editor --http 127.0.0.1:8888
curl http://127.0.0.1:8888/feeds/electron/editor/latest-linux.yml

updraft token shop-7 --only editor

updraft gc --dry-run     # shows what can go, and why the rest stays
updraft gc               # deletes it now

updraft notify test

sudo updraft ticket > editor.ticket

updraft publish build/ --product editor --version 1.2.0 --platform windows-x86_64

sudo updraft setup seed --product editor --external /ip4/192.0.2.10/tcp/4880
sudo updraft ticket > editor.ticket

sudo updraft setup peer --join editor.ticket --subscribe editor=/opt/editor

sudo apt remove updraft      # or: sudo dnf remove updraft

sudo rm -r /var/lib/updraft      # on a seed, this deletes the keys
sudo userdel updraft

podman load -i target/packages/updraft_*_amd64.oci.tar
podman run -v updraft:/var/lib/updraft -p 4880:4880 -p 4880:4880/udp \
    localhost/updraft peer --join TICKET --mirror editor

cargo build --profile dist
sudo install target/dist/updraft /usr/bin/
sudo install -m 644 node/packaging/*.service /etc/systemd/system/
sudo install -m 644 node/packaging/updraft.rules /etc/polkit-1/rules.d/50-updraft.rules
sudo sh node/packaging/after-install

updraft key generate anna --keys ~/keys

updraft targets draft --add-key releases-editor=anna.pub --apply
updraft ticket --name anna --members-for 1d > anna.ticket

updraft publish build/ --product editor --version 1.3.0 --join anna.ticket --key ~/keys/anna.pem

updraft key revoke 922d9893978aff2c
updraft revoke --ticket anna

updraft ticket > editor.ticket

sudo updraft setup peer --join editor.ticket --subscribe editor=/opt/editor

updraft ticket --name image-7

updraft revoke --ticket image-7 --keep-machines

updraft ticket --name acme --only editor --for 1y > acme.ticket

updraft ticket --name ci --members-for 1d > ci.ticket

updraft ticket --once > till-7.ticket

sudo systemctl stop updraft
sudo mv /var/lib/updraft /var/lib/updraft.old
sudo install -d -m 700 -o updraft -g updraft /var/lib/updraft
sudo updraft setup peer --join new.ticket --subscribe editor=/opt/editor

updraft guests on
updraft ticket --guest > editor.ticket

updraft token till-7 --only editor

updraft fleet --why                         # who does not run the newest release, and why
updraft fleet --why --name kiosk-4          # the same for one machine
updraft fleet --label site=berlin --state failed
updraft fleet --ticket acme                 # who has joined with this ticket
updraft fleet --search "berlin 1.4.0"       # these words in a name, label, version or reason
updraft fleet forget kiosk-4                # it is gone for good

updraft publish build/ --product editor --version 1.2.0

updraft retire editor --keep 5 --dry-run
updraft retire editor 1.0.0 1.1.0

sudo updraft ticket --name ci --members-for 1d

updraft channel promote editor 1.2.0 --to stable

updraft --data-dir ci retire editor --join <(echo "$TICKET") --key releases-editor.pem

skopeo copy docker://registry.example.org/shop:2.0.0 oci:layout:2.0.0
updraft publish layout --product shop --version 2.0.0

sudo install -d -o updraft /srv/shop
sudo updraft setup peer --join TICKET

podman login --tls-verify=false -u updraft -p TOKEN NODE:8888

sudo install -d -m 700 -o updraft /var/lib/updraft/.aws
sudo install -m 600 -o updraft credentials /var/lib/updraft/.aws/credentials
sudo updraft setup seed --bucket-key bucket.key --take-over "s3://updates?region=eu-central-1"

sudo updraft setup peer --join new.ticket

sudo updraft setup seed --bucket-key bucket.key --bucket "s3://updates?region=eu-central-1"

sudo updraft setup seed --take-over "s3://updates?region=eu-central-1"

sudo systemctl stop updraft
sudo tar -cf backup.tar -C /var/lib/updraft .
sudo systemctl start updraft

sudo tar -xf backup.tar -C /var/lib/updraft
sudo chown -R updraft: /var/lib/updraft
sudo updraft setup seed
sudo updraft status

updraft metadata trust

updraft channel set editor --plan ring=lab@now,10@+1d,100@+3d

updraft publish build/ --product editor --version 2.1.0 --rollout 100@now
updraft channel set editor --rollout 50@now,100@+1d

updraft fleet               # machines, those that need attention first
updraft fleet --why         # why machines do not have the release yet
updraft channel show editor # the policy, and how its release is doing

updraft channel pause editor --reason "crashes on start"   # no machine installs
updraft channel resume editor                              # continue

updraft channel back editor

updraft channel back editor --to 1.9.0

updraft channel yank editor 2.1.0   # never install this release

updraft channel set editor --halt-threshold 10 --halt-min-reports 20

updraft channel set editor --halt-min-reports 1

updraft publish build/ --product editor --version 2.2.0 --channel beta --also-on stable
updraft channel promote editor 2.2.0 --to stable

updraft key rotate timestamp

updraft key rotate releases-editor --new editor-2027.pub --output editor-2027.json
updraft targets sign editor-2027.json --keys /media/alice
updraft targets sign editor-2027.json --keys /media/publisher
updraft targets apply editor-2027.json

updraft root draft --remove-key root=9f0c2a7751be03d4 --add-key root=dave.pub --output root-3.json

updraft key rotate timestamp

updraft root draft --renew --output root-4.json
updraft targets draft --renew --output targets-5.json
updraft targets draft --role releases-editor --renew --output releases-6.json

sudo updraft config check
sudo systemctl reload updraft

sudo install -d -o updraft -g updraft /opt/editor

updraft dashboard

ssh -t -o ExitOnForwardFailure=yes -L 4890:127.0.0.1:4890 root@SEED updraft dashboard

ssh -t -o ExitOnForwardFailure=yes -L 4891:127.0.0.1:4891 root@SEED updraft dashboard --port 4891

sudo apt install ./updraft_*_amd64.deb
sudo updraft setup seed --product editor --external /ip4/192.0.2.10/tcp/4880
sudo updraft ticket > fleet.ticket

sudo apt install ./updraft_*_amd64.deb
sudo updraft setup peer --join fleet.ticket --labels site=berlin --assigned

sudo updraft publish editor --product editor --version 1.0.0
sudo updraft assign editor --to site=berlin

sed -i s/1.0.0/1.1.0/ editor
sudo updraft publish editor --product editor --version 1.1.0

printf '#!/bin/sh\nexit 1\n' > editor
sudo updraft publish editor --product editor --version 1.2.0

updraft revoke laptop-7 > editor.ticket

updraft revoke 12D3KooWGRUXjXsqxvPKL6jQkbBuRmrQWz9ETpyYQnFtuzgBgxxT --key /media/alice/members.pem

updraft revoke --ticket acme

updraft revoke --ticket default --keep-machines > editor.ticket

updraft history
updraft revoke 12D3KooWGRUXjXsqxvPKL6jQkbBuRmrQWz9ETpyYQnFtuzgBgxxT

sudo updraft setup peer --join new.ticket

updraft key export targets --output /media/alice/targets.pem --move
updraft key export releases-editor --output /media/publisher/releases-editor.pem --move

updraft key export members --output /media/alice/members.pem

updraft key passphrase targets --keys /media/alice

updraft key generate alice --passphrase --keys /media/alice
updraft key generate bob --passphrase --keys /media/bob
updraft key generate carol --passphrase --keys /media/carol

updraft root draft --add-key root=alice.pub --add-key root=bob.pub --add-key root=carol.pub \
    --remove-key root=61d27a9e0d6c5b1f --threshold root=2 --output root-2.json
updraft root sign root-2.json

updraft root show root-2.json
updraft root sign root-2.json --keys /media/alice
updraft root sign root-2.json --keys /media/bob

updraft root apply root-2.json
sudo rm /var/lib/updraft/keys/root.pem /var/lib/updraft/keys/root.pub

updraft publish gateway-2.0.0.swu --product gateway --version 2.0.0

sudo updraft setup peer --join TICKET

updraft token device-1

updraft publish Releases --product editor --version 2.0.0

rm -rf upload
mkdir -p upload
find dist -maxdepth 1 -type f -exec cp -t upload {} +
updraft publish upload --product editor --version 2.0.0

sudo install -d -o updraft /srv/editor
sudo updraft setup peer --join TICKET

sign_update editor-2.0.0.zip          # prints sparkle:edSignature="..." length="..."
updraft publish editor-2.0.0.zip --product editor --version 2.0.0 --platform macos-universal \
    --attribute sparkle.signature=SIGNATURE --attribute sparkle.version=1234
curl https://updates.example.org/token/TOKEN/feeds/sparkle/editor/macos-universal.xml

updraft publish editor-2.0.0-arm64.zip --product editor --version 2.0.0 --platform macos-aarch64
curl -i https://updates.example.org/token/TOKEN/feeds/squirrel/editor/darwin-arm64/1.0.0

updraft channel set shop --turns group=web:1

updraft channel pause shop
updraft channel resume shop

updraft fleet end-turn web-1

updraft install shop --now

cd src-tauri/target/release/bundle/appimage && ls       # editor_2.0.0.AppImage  editor_2.0.0.AppImage.sig
updraft publish editor_2.0.0.AppImage --product editor --version 2.0.0 --platform linux-x86_64
curl -i http://127.0.0.1:8888/feeds/tauri/editor/linux/x86_64/1.0.0

sudo updraft setup peer --join TICKET --mirror editor --http 127.0.0.1:8888

sudo updraft channel back updraft

sudo updraft unassign updraft --all

updraft publish repository --product packages --version 2026.12.1

sudo install -d -o updraft /srv/packages
sudo updraft setup peer --join TICKET

sudo updraft mirror /media/stick --plain

updraft ticket --name stick > /media/stick/ticket

sudo updraft setup peer --join /media/stick --subscribe editor=/opt/editor

sudo updraft setup peer --web-seed /media/stick

updraft peer --join TICKET --web-seed https://updates.example.org/

updraft ticket --web-seed https://updates.example.org/

updraft mirror /srv/www/updates --watch

sudo install -d -o updraft /srv/www/updates
sudo systemctl enable --now updraft-mirror

updraft status --explain

cargo test --release -p updraft --test decisions -- --ignored --nocapture table

cargo test --release -p updraft --test decisions small_release -- --nocapture

cargo test --release -p updraft --test programs routers -- --ignored --nocapture --test-threads 1

cargo test --release -p updraft --test measurements idle -- --ignored --nocapture --test-threads 1

cargo test --release -p updraft --test programs a_browser -- --nocapture

cargo build && UPDRAFT_PROGRAM=$PWD/target/debug/updraft node/packaging/build
sudo tests/pages add-a-site

rustup target add aarch64-apple-darwin
tools=$PWD/target/packages/tools
CARGO_ZIGBUILD_ZIG_PATH=$tools/ziglang/zig $tools/bin/cargo-zigbuild check -p updraft --target aarch64-apple-darwin

cargo test --release -p updraft --test PROGRAM NAME -- --ignored --nocapture --test-threads 1

cargo test -p updraft --test programs show_a_large_fleet -- --ignored --nocapture

UPDRAFT_TEST_PICTURE=new cargo test -p updraft --test programs demo::

cargo build --release
sudo install target/release/updraft /usr/local/bin/

scp target/release/updraft B:
ssh B sudo install updraft /usr/local/bin/

updraft init --product hello
updraft seed --external /ip4/192.0.2.10/tcp/4880

mkdir dist
echo 'hello 1' > dist/hello.txt
updraft publish dist --product hello --version 1.0.0

updraft ticket > hello.ticket
scp hello.ticket B:

updraft peer --join hello.ticket --subscribe hello="$HOME/hello"

echo 'hello 2' > dist/hello.txt
updraft publish dist --product hello --version 1.1.0

updraft rollback hello --yes
cat ~/hello/current/hello.txt

updraft status --explain

export UPDRAFT_DATA_DIR=~/machine-b      # in both terminals of B
updraft peer --join hello.ticket --subscribe hello="$HOME/hello" --listen /ip4/127.0.0.1/tcp/4881
