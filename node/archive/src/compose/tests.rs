//! Tests of the rules for a model, of project names, and of copies.

use std::collections::BTreeSet;
use std::fs;

use serde_json::json;

use super::policy::ViolationKind::{Escape, Malformed, Unsupported, Variable};
use super::policy::{self, ViolationKind};
use super::*;

fn with_service(service: &Value) -> Value {
    json!({ "services": { "web": service }, "volumes": { "data": null } })
}

fn with_mount(kind: &str, source: &str, target: &str) -> Value {
    with_service(&json!({ "volumes": [{ "type": kind, "source": source, "target": target }] }))
}

fn violations(model: &Value) -> Vec<ViolationKind> {
    policy::review(model).expect_err("refused").0.into_iter().map(|(_, kind)| kind).collect()
}

#[test]
fn an_ordinary_application_needs_no_permission() {
    let service = json!({
        "image": "web", "ports": ["${PORT}:80"], "environment": { "A": "${A}" }, "privileged": false,
        "networks": { "back": { "aliases": ["www"] } }, "security_opt": ["no-new-privileges:true"],
        "logging": { "driver": "local" }, "deploy": { "resources": { "limits": { "cpus": "1" } } },
        "volumes": [
            { "type": "volume", "source": "data", "target": "/data", "volume": {} },
            { "type": "bind", "source": "./conf", "target": "/conf", "bind": { "create_host_path": true } },
            { "type": "tmpfs", "target": "/tmp" },
        ],
    });
    assert_eq!(policy::review(&with_service(&service)), Ok(BTreeSet::new()));
}

#[test]
fn every_way_out_of_a_container_needs_its_own_permission() {
    let mount = |read_only| json!([{ "type": "bind", "source": "/srv", "target": "/srv", "read_only": read_only }]);
    for (service, permission) in [
        (json!({ "privileged": true }), "privileged"),
        (json!({ "privileged": "${YES:-true}" }), "privileged"),
        (json!({ "pid": "host" }), "pid=host"),
        (json!({ "network_mode": "container:other-db-1" }), "network_mode=container:other-db-1"),
        (json!({ "cap_add": ["SYS_ADMIN"] }), "cap_add=SYS_ADMIN"),
        (json!({ "security_opt": ["seccomp=unconfined"] }), "security_opt=seccomp=unconfined"),
        (json!({ "devices": ["/dev/sda:/dev/x"] }), "devices=/dev/sda"),
        (json!({ "devices": [{ "source": "/dev/sda", "target": "/dev/x" }] }), "devices=/dev/sda"),
        (json!({ "logging": { "driver": "syslog" } }), "logging"),
        (json!({ "deploy": { "resources": { "reservations": { "devices": [] } } } }), "deploy"),
        (json!({ "volumes": mount(false) }), "/srv"),
        (json!({ "volumes": mount(true) }), "/srv:ro"),
    ] {
        assert_eq!(policy::review(&with_service(&service)), Ok([permission.to_owned()].into()), "{service}");
    }
}

#[test]
fn a_permission_covers_only_its_own_value() {
    let needed = ["/srv:ro", "/srv/below", "/data", "pid=host", "cap_add=SYS_ADMIN"].map(str::to_owned);
    let allowed = ["/srv", "/data:ro", "pid=host", "cap_add", "cap_add=NET_ADMIN"].map(str::to_owned);
    assert_eq!(policy::missing(needed.into(), &allowed), ["/data", "/srv/below", "cap_add=SYS_ADMIN"]);
}

#[test]
fn no_permission_allows_what_reads_the_machine_or_reaches_another_product() {
    let top = |key: &str, value: Value| json!({ "services": { "web": {} }, key: value });
    let mount = |key: &str, value: Value| {
        with_service(&json!({ "volumes": [{ "type": "volume", "source": "data", "target": "/d", key: value }] }))
    };
    for (model, kind) in [
        (with_service(&json!({ "env_file": "/etc/shadow" })), Unsupported),
        (with_service(&json!({ "volumes_from": ["container:other-db-1"] })), Unsupported),
        (with_service(&json!({ "extends": { "file": "/etc/other.yaml" } })), Unsupported),
        (with_service(&json!({ "<<": { "privileged": true } })), Unsupported),
        (with_service(&json!({ "networks": { "default": { "driver_opts": {} } } })), Unsupported),
        (with_service(&json!({ "network_mode": "service:${X}" })), Variable),
        (with_service(&json!({ "volumes": "/:/host" })), Unsupported),
        (top("include", json!(["/etc/other.yaml"])), Unsupported),
        (top("secrets", json!({ "key": { "file": "/etc/shadow" } })), Unsupported),
        (top("name", json!("other")), Unsupported),
        (top("volumes", json!({ "root": { "driver_opts": { "device": "/" } } })), Unsupported),
        (top("volumes", json!({ "data": { "name": "other_data" } })), Unsupported),
        (top("networks", json!({ "default": { "external": true } })), Unsupported),
        (top("networks", json!({ "default": { "driver": "host" } })), Unsupported),
        (top("volumes", json!({ "../x": null })), Malformed),
        (mount("volume", json!({ "subpath": "../.." })), Unsupported),
        (mount("bind", json!({ "selinux": "Z" })), Unsupported),
        (mount("read_only", json!("${NO}")), Unsupported),
        (with_mount("bind", "../other", "/x"), Escape),
        (with_mount("bind", "/srv/../etc", "/x"), Escape),
        (with_mount("bind", "~/.ssh", "/x"), Escape),
        (with_mount("bind", "./", "/x"), Escape),
        (with_mount("bind", "${ROOT:-/}", "/x"), Variable),
        (with_mount("${KIND:-bind}", "/", "/x"), Variable),
        (with_mount("bind", "./file", "/x:rw"), Malformed),
        (with_mount("volume", "/", "/x"), Malformed),
        (with_mount("volume", "other_data", "/x"), Malformed),
        (with_mount("image", "localhost/updraft/other", "/x"), Malformed),
        (json!({ "services": {} }), Malformed),
    ] {
        assert_eq!(violations(&model), [kind], "{model}");
    }
    for model in [json!(7), json!([]), json!({ "services": [] }), with_service(&json!({ "volumes": ["/:/host"] }))] {
        assert!(violations(&model).contains(&Malformed), "{model}");
    }
}

#[test]
fn ordinary_values_fit_their_grammars() {
    let service = json!({
        "ports": ["[::1]:${PORT:-80}:80/tcp", { "target": 53, "published": "53-54", "host_ip": "127.0.0.1" }],
        "user": "${UID:?set it, please}:$GID", "hostname": "${HOST:-${UPDRAFT_NAME}}", "restart": "on-failure:3",
        "tmpfs": ["/run", "/tmp:rw,noexec,size=50%,mode=1777"], "extra_hosts": ["host.docker.internal=host-gateway"],
        "labels": ["traefik.http.routers.${NAME}.rule=Host(`a`, `b`)"], "environment": ["discovery.type=a,b", "TZ"],
        "logging": { "driver": "json-file", "options": { "max-size": "${SIZE:-10m}", "tag": "{{.Name}}" } },
        "depends_on": { "db": { "condition": "service_healthy", "required": true } }, "stop_signal": "SIGRTMIN+3",
        "volumes": [{ "type": "tmpfs", "target": "/srv/Büro files/@cache", "tmpfs": { "size": "1g", "mode": 493 } }],
    });
    assert_eq!(policy::review(&with_service(&service)), Ok(BTreeSet::new()));
}

#[test]
fn no_value_gets_another_meaning_when_an_engine_parses_it_again() {
    let mount = |kind, source, target| json!({ "volumes": [{ "type": kind, "source": source, "target": target }] });
    let log = |driver, option: &str, value| json!({ "logging": { "driver": driver, "options": { option: value } } });
    for (service, kind) in [
        (mount("volume", "", "/x,src=other_data"), Malformed),
        (mount("tmpfs", "", "/x,type=bind,src=/"), Malformed),
        (mount("bind", "./file", "/x\""), Malformed),
        (mount("bind", "/srv,src=/", "/x"), Malformed),
        (mount("volume", "data", "/../x"), Malformed),
        (log("json-file", "path", "/file"), Unsupported),
        (log("journald", "PATH", "/file"), Unsupported),
        (log("local", "path=/file", ""), Unsupported),
        (log("local", "max-size", "1m,path=/file"), Malformed),
        (json!({ "tmpfs": "/x:dev" }), Malformed),
        (json!({ "tmpfs": ["/x:size=1m,rbind"] }), Malformed),
        (json!({ "tmpfs": ["/x:${OPTIONS:-dev}"] }), Variable),
        (json!({ "devices": [{ "source": "/dev/ttyS0", "target": "/x,/dev/sda" }] }), Malformed),
        (json!({ "environment": ["${UNSET:+=}*"] }), Malformed),
        (json!({ "environment": { "*": null } }), Malformed),
        (json!({ "labels": { "com.docker.compose.project": "other" } }), Malformed),
        (json!({ "labels": ["io.${X:-containers}.autoupdate=registry"] }), Malformed),
        (json!({ "networks": { "default": { "aliases": ["a\nb"] } } }), Malformed),
        (json!({ "hostname": "${UNSET:-a,b}" }), Malformed),
        (json!({ "hostname": "$${UNSET:?a,b}" }), Malformed),
        (json!({ "extra_hosts": ["a;b:192.0.2.1"] }), Malformed),
    ] {
        assert_eq!(violations(&with_service(&service)), [kind], "{service}");
    }
}

#[test]
fn no_two_products_share_a_project_or_the_prefix_of_a_volume() {
    let name = |product: &str| project_name(&product.parse().expect("a product"));
    let imitation = name("a_b");
    let names = ["a", "a-b", "a_b", "a.b", "a--b", "a-b-", &imitation].map(name);
    assert_eq!(names[..2], ["a", "a-b"]);
    assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
    assert!(names.iter().all(|name| !name.contains(['_', '.'])), "{names:?}");
}

#[test]
fn a_copy_follows_no_link_and_its_digest_follows_the_content() {
    let scratch = tempfile::tempdir().expect("a directory");
    let from = scratch.path().join("from");
    let mut copies = 0;
    fs::create_dir_all(from.join("conf")).expect("writable");
    let mut copy = |path: &str| {
        copies += 1;
        copy_tree(&Dir::open(&from)?, path.as_bytes(), &scratch.path().join(copies.to_string()))
    };
    fs::write(from.join("conf/file"), "1").expect("writable");
    let first = copy("conf").expect("copied");
    assert_eq!(fs::read(scratch.path().join("1/file")).expect("the copy"), b"1");
    assert_eq!(copy("conf").expect("copied"), first);
    fs::write(from.join("conf/file"), "2").expect("writable");
    assert_ne!(copy("conf").expect("copied"), first);
    file::symlink("/", from.join("conf/root")).expect("a link");
    for path in ["conf", "conf/root", "conf/root/etc", "../from/conf/file"] {
        assert!(copy(path).is_err(), "{path}");
    }
}
