# The contents of the .deb and the .rpm. `build` puts the files into one directory and runs nfpm there.
name: updraft
version: ${VERSION}
release: ${RELEASE}
arch: ${ARCH}
section: admin
maintainer: The Updraft project
description: |
  Signed software updates, peer to peer
  Updraft installs your software updates on many machines. The machines send
  the update to each other.
license: MIT OR Apache-2.0

contents:
  - { src: updraft, dst: /usr/bin/updraft }
  - { src: "*.service", dst: /usr/lib/systemd/system/ }
  - { src: updraft-device-policy, dst: /usr/lib/systemd/system-generators/updraft-device-policy }
  - { src: updraft.rules, dst: /usr/share/polkit-1/rules.d/50-updraft.rules }
  - { src: "man/*.gz", dst: /usr/share/man/man1/ }
  - { src: completions/updraft.bash, dst: /usr/share/bash-completion/completions/updraft }
  - { src: completions/updraft.fish, dst: /usr/share/fish/vendor_completions.d/updraft.fish }
  - { src: completions/updraft.zsh, dst: /usr/share/zsh/vendor-completions/_updraft, packager: deb }
  - { src: completions/updraft.zsh, dst: /usr/share/zsh/site-functions/_updraft, packager: rpm }
  - { src: doc, dst: /usr/share/doc/updraft, type: tree }
  - { src: copyright, dst: /usr/share/doc/updraft/copyright }

scripts:
  postinstall: after-install
  preremove: before-remove
  postremove: after-remove

overrides:
  deb:
    depends: [libc6 (>= 2.17), passwd]
    recommends: [ca-certificates, polkitd, tzdata]
  rpm:
    depends: [glibc >= 2.17, /usr/sbin/useradd]
    recommends: [ca-certificates, polkit, tzdata]

rpm:
  # Else it would be the name of the machine that made the package.
  buildhost: localhost
