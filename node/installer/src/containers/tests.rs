//! Tests of all that happens before and after the calls of an engine. `tests/containers` runs real engines.

use std::fs;
use std::time::Instant;

use updraft_archive::test_util::disk;
use updraft_platform::file::symlink;
use updraft_protocol::digest::Digest;

use super::monitor::{ApplicationState, Container};
use super::*;

struct Machine {
    _scratch: tempfile::TempDir,
    application: Application,
    tree: PathBuf,
}

impl Machine {
    /// A machine whose current release of `shop` has the one service `web`.
    fn with_service(service: &Value) -> Self {
        let scratch = tempfile::tempdir().expect("a directory");
        let apps = scratch.path().join("apps");
        let state = scratch.path().join("state");
        let tree = apps.join("shop/releases/1");
        fs::create_dir_all(tree.join("files")).expect("writable");
        symlink("releases/1", apps.join("shop/current")).expect("a link");
        let images = json!({ "web": { "config": "config.json", "layers": ["0.tar"] } });
        let bundle = json!({ "compose": { "services": { "web": service } }, "images": images });
        let product = "shop".parse().expect("a name");
        let machine =
            Self { _scratch: scratch, application: Application { product, project: "shop".into(), apps, state }, tree };
        machine.put(BUNDLE_FILE, &bundle.to_string());
        machine.put_image(&json!({}), &[0; 1024]);
        machine
    }

    fn put_image(&self, settings: &Value, layer: &[u8]) {
        let rootfs = json!({ "diff_ids": [format!("sha256:{}", Digest::of(layer))] });
        self.put("config.json", &json!({ "config": settings, "rootfs": rootfs }).to_string());
        fs::write(self.tree.join("0.tar"), layer).expect("writable");
    }

    fn put(&self, path: &str, content: &str) {
        fs::write(self.tree.join(path), content).expect("writable");
    }

    fn accept(&self) -> Result<AcceptedRelease, ContainersError> {
        self.application.accept(&[])
    }
}

#[test]
fn the_engine_gets_the_machines_name_for_an_image_and_a_read_only_copy_of_a_file() {
    let mount = json!({ "type": "bind", "source": "./file", "target": "/file" });
    let machine = Machine::with_service(&json!({ "image": "localhost/updraft/other:1", "volumes": [mount] }));
    let accept = |content| {
        machine.put("files/file", content);
        machine.accept().expect("accepted").model["services"]["web"].clone()
    };
    let web = accept("1");
    assert!(web["image"].as_str().expect("a name").starts_with("localhost/updraft/shop:"), "{web}");
    assert_eq!((&web["pull_policy"], &web["volumes"][0]["read_only"]), (&json!("never"), &json!(true)));
    let copy = Path::new(web["volumes"][0]["source"].as_str().expect("a path"));
    assert!(copy.starts_with(&machine.application.state));
    assert_eq!(accept("1"), web, "nothing restarts");
    assert_ne!(accept("2"), web);
    assert_eq!(fs::read(copy).expect("the running container's file"), b"1");
}

#[test]
fn only_the_permissions_of_the_product_itself_count() {
    let machine = Machine::with_service(&json!({ "privileged": true, "pid": "host" }));
    let application = &machine.application;
    let path = machine.tree.join("containers.toml");
    let accept = || application.accept(&read_permissions(&path, &application.product)?);
    assert!(matches!(accept(), Err(ContainersError::NotAllowed(missing)) if missing == ["pid=host", "privileged"]));
    machine.put("containers.toml", "allow.other = ['privileged']\nallow.shop = ['pid=host']");
    assert!(matches!(accept(), Err(ContainersError::NotAllowed(missing)) if missing == ["privileged"]));
    machine.put("containers.toml", "alow.shop = ['privileged', 'pid=host']");
    assert!(matches!(accept(), Err(ContainersError::Io { .. })));
    machine.put("containers.toml", "allow.shop = ['privileged', 'pid=host']");
    accept().expect("allowed");
}

#[test]
fn no_link_of_a_release_or_of_the_node_is_followed() {
    let machine =
        Machine::with_service(&json!({ "volumes": [{ "type": "bind", "source": "./root", "target": "/host" }] }));
    symlink("/", machine.tree.join("files/root")).expect("a link");
    assert!(matches!(machine.accept(), Err(ContainersError::Io { .. })));

    let machine = Machine::with_service(&json!({}));
    let other = Machine::with_service(&json!({}));
    let replace = |path: PathBuf, target: PathBuf| fs::remove_file(&path).and_then(|()| symlink(target, path));
    replace(machine.tree.join("config.json"), other.tree.join("config.json")).expect("a link");
    assert!(matches!(machine.accept(), Err(ContainersError::InvalidImage(_))));
    replace(machine.application.apps.join("shop/current"), other.tree.clone()).expect("a link");
    assert!(matches!(machine.accept(), Err(ContainersError::Io { .. })));
}

#[test]
fn the_node_sets_no_variable_of_the_client() {
    let machine = Machine::with_service(&json!({}));
    machine.put(&format!("../../{VARIABLES_FILE}"), r#"{"UPDRAFT_NAME": "web-1", "LD_PRELOAD": "/opt/apps/x.so"}"#);
    assert_eq!(machine.application.variables().keys().collect::<Vec<_>>(), ["UPDRAFT_NAME"]);
}

#[test]
fn a_release_cannot_claim_a_layer_that_it_does_not_have() {
    let machine = Machine::with_service(&json!({}));
    let archive = || {
        let release = machine.accept().expect("accepted");
        let mut bytes = Vec::new();
        let is_complete = release.images[0].write_archive(&release.tree, &mut bytes).is_ok();
        let mut archive = tar::Archive::new(&bytes[..]);
        let mut entries = archive.entries().expect("a tar").map(|entry| entry.expect("an entry"));
        (is_complete, entries.any(|entry| *entry.path_bytes() == *b"manifest.json"))
    };
    assert_eq!(archive(), (true, true));
    machine.put("0.tar", "");
    assert_eq!(archive(), (false, false));
}

#[test]
fn an_image_with_a_device_is_not_loaded() {
    let machine = Machine::with_service(&json!({}));
    machine.put_image(&json!({}), &disk());
    let release = machine.accept().expect("the model is valid");
    assert!(matches!(release.images[0].write_archive(&release.tree, &mut io::sink()), Err(ImageError::Device(_))));
}

#[test]
fn an_image_cannot_name_the_volume_of_another_product() {
    let machine = Machine::with_service(&json!({}));
    machine.put_image(&json!({ "Volumes": { "/x,src=other_data": {} } }), &[]);
    assert!(matches!(machine.accept(), Err(ContainersError::RefusedImage { source: ImageError::MalformedConfig, .. })));
}

#[test]
fn a_container_makes_device_files_only_with_a_permission() {
    for (service, dropped) in [
        (json!({}), json!(["MKNOD"])),
        (json!({ "cap_drop": ["NET_RAW"] }), json!(["NET_RAW", "MKNOD"])),
        (json!({ "cap_drop": ["MKNOD"] }), json!(["MKNOD"])),
        (json!({ "cap_add": ["MKNOD"] }), Value::Null),
    ] {
        let machine = Machine::with_service(&service);
        let release = machine.application.accept(&["cap_add=MKNOD".to_owned()]).expect("accepted");
        assert_eq!(release.model["services"]["web"]["cap_drop"], dropped, "{service}");
    }
}

fn container(service: &str, status: &str, health: &str, exit_code: i64, restarts: u64) -> Container {
    let state = json!({ "Status": status, "ExitCode": exit_code, "Health": { "Status": health } });
    let config = json!({ "Labels": { "com.docker.compose.service": service } });
    serde_json::from_value(json!({ "Id": service, "RestartCount": restarts, "State": state, "Config": config }))
        .expect("valid")
}

#[test]
fn the_verdict_names_the_service_that_has_failed() {
    use ApplicationState::{Failed, Healthy, Starting};
    use ContainerProblem::{Ended, Missing, Restarted, Unhealthy};
    let depends_on = json!({ "migrate": { "condition": "service_completed_successfully" } });
    let model = json!({ "services": { "web": { "depends_on": depends_on }, "migrate": {} } });
    let web = |status, health, restarts| container("web", status, health, 0, restarts);
    let name = || "web".to_owned();
    for (other, job_status, expected) in [
        (web("running", "healthy", 0), 0, Healthy),
        (web("running", "", 0), 0, Healthy),
        (web("running", "starting", 0), 0, Starting(name())),
        (web("running", "unhealthy", 0), 0, Failed(name(), Unhealthy)),
        (web("running", "healthy", 1), 0, Failed(name(), Restarted)),
        (web("exited", "", 0), 0, Failed(name(), Ended(0))),
        (web("running", "healthy", 0), 3, Failed("migrate".to_owned(), Ended(3))),
        (container("orphan", "exited", "", 1, 0), 0, Failed(name(), Missing)),
    ] {
        let containers = [other, container("migrate", "exited", "", job_status, 0)];
        assert_eq!(
            ContainerMonitor::new(&model, &[]).evaluate(&containers, Instant::now()),
            expected,
            "{containers:?}"
        );
    }
}

#[test]
fn a_container_that_was_unhealthy_before_the_start_gets_one_chance_to_recover() {
    let model = json!({ "services": { "web": {} } });
    let web = |health| [container("web", "running", health, 0, 4)];
    let failed = ApplicationState::Failed("web".to_owned(), ContainerProblem::Unhealthy);
    let now = Instant::now();
    let mut monitor = ContainerMonitor::new(&model, &web("unhealthy"));
    assert_eq!(monitor.evaluate(&web("unhealthy"), now), ApplicationState::Starting("web".to_owned()));
    assert_eq!(monitor.evaluate(&web("unhealthy"), now + Duration::from_secs(3_600)), failed);
    assert_eq!(monitor.evaluate(&web("healthy"), now), ApplicationState::Healthy);
    assert_eq!(monitor.evaluate(&web("unhealthy"), now), failed);
}
