//! Tests of making a release from images in each format. `tests/containers` covers Compose itself and registries.

use std::fs;

use flate2::write::GzEncoder;
use updraft_archive::compose::policy::ViolationKind;
use updraft_archive::test_util::disk;

use super::*;

/// An empty tar archive.
const LAYER: &[u8] = &[0; 1024];

fn config(arch: &str, settings: &Value) -> Vec<u8> {
    let rootfs = json!({ "diff_ids": [format!("sha256:{}", Digest::of(LAYER))] });
    json!({ "os": "linux", "architecture": arch, "config": settings, "rootfs": rootfs }).to_string().into_bytes()
}

fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(content).and_then(|()| encoder.finish()).expect("in memory")
}

struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn put(&self, path: &str, content: impl AsRef<[u8]>) {
        let path = self.0.path().join(path);
        fs::create_dir_all(atomic::parent_of(&path)).and_then(|()| fs::write(path, content)).expect("writable");
    }

    /// Stores a blob in `layout`, and returns its descriptor.
    fn blob(&self, content: impl AsRef<[u8]>) -> Value {
        let digest = Digest::of(content.as_ref());
        self.put(&format!("layout/blobs/sha256/{digest}"), content);
        json!({ "digest": format!("sha256:{digest}") })
    }

    fn manifest(&self, config: &[u8], layer: &[u8]) -> Value {
        self.blob(json!({ "config": self.blob(config), "layers": [self.blob(layer)] }).to_string())
    }

    fn index(&self, manifests: &[(&str, Value)]) {
        let named = |(name, manifest): &(&str, Value)| json!({ "digest": manifest["digest"], "annotations": { "io.containerd.image.name": name } });
        self.put(
            "layout/index.json",
            json!({ "manifests": manifests.iter().map(named).collect::<Vec<_>>() }).to_string(),
        );
    }

    fn tar(&self, directory: &str) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        archive
            .append_dir_all(".", self.0.path().join(directory))
            .and_then(|()| archive.into_inner())
            .expect("readable")
    }

    fn write(&self, source: ComposeSource, arch: &str) -> Result<ComposeBundle, BundleError> {
        atomic::remove_tree(&self.0.path().join("release")).expect("removable");
        source.write(&self.0.path().join("release"), arch, &mut drop)?;
        Ok(serde_json::from_slice(&self.released(BUNDLE_FILE)).expect("a bundle"))
    }

    fn image(&self, source: &str, arch: &str) -> Result<ComposeBundle, BundleError> {
        self.write(ComposeSource::of_image(source, self.0.path()), arch)
    }

    fn released(&self, path: &str) -> Vec<u8> {
        fs::read(self.0.path().join("release").join(path)).expect(path)
    }
}

#[test]
fn every_format_gives_the_same_configuration_and_plain_layers() {
    let project = Project::new();
    let config = config("amd64", &json!({}));
    let zstd = zstd::encode_all(LAYER, 1).expect("in memory");
    project.index(&[("web:1", project.manifest(&config, &zstd))]);
    project.put("layout.tar.gz", gzip(&project.tar("layout")));
    project.put("saved/c.json", &config);
    project.put("saved/1/layer.tar", LAYER);
    project.put(
        "saved/manifest.json",
        json!([{ "Config": "c.json", "Layers": ["1/layer.tar"], "RepoTags": ["web:1"] }]).to_string(),
    );
    project.put("saved.image", project.tar("saved"));
    let [of_config, of_layer] = [config.clone(), gzip(LAYER)].map(|content| {
        project.put(&format!("copied/{}", Digest::of(&content)), &content);
        json!({ "digest": format!("sha256:{}", Digest::of(&content)) })
    });
    project.put("copied/manifest.json", json!({ "config": of_config, "layers": [of_layer] }).to_string());
    for source in
        ["layout", "oci:layout:web:1", "layout.tar.gz", "saved.image", "docker-archive:saved.image:web:1", "dir:copied"]
    {
        project.image(source, "x86_64").expect(source);
        assert_eq!(project.released("images/app/config.json"), config, "{source}");
        assert_eq!(project.released("images/app/0.tar"), LAYER, "{source}");
    }
}

#[test]
fn the_processor_and_the_name_choose_among_images() {
    let project = Project::new();
    let configs = [("amd64", "web"), ("arm64", "web"), ("amd64", "db")]
        .map(|(arch, user)| config(arch, &json!({ "User": user })));
    let [amd, arm, db] = configs.each_ref().map(|config| project.manifest(config, LAYER));
    let not_copied = json!({ "digest": format!("sha256:{}", Digest::ZERO) });
    let web = project.blob(json!({ "manifests": [amd, arm, not_copied] }).to_string());
    project.index(&[("ghcr.io/acme/web:1", web), ("docker.io/library/db:latest", db)]);
    for (source, arch, expected) in
        [("oci:layout:web:1", "x86_64", 0), ("layout", "aarch64", 1), ("oci:layout:db", "x86_64", 2)]
    {
        project.image(source, arch).expect(source);
        assert_eq!(project.released("images/app/config.json"), configs[expected], "{source}");
    }
    assert!(matches!(project.image("layout", "x86_64"), Err(BundleError::SeveralImages { .. })));
    assert!(matches!(project.image("oci:layout:db", "aarch64"), Err(BundleError::NoSuchImage { .. })));
}

#[test]
fn other_files_and_damaged_images_are_refused() {
    let project = Project::new();
    project.put("rootfs/bin/sh", "a program");
    project.put("exported.tar", project.tar("rootfs"));
    project.put("text", "hello");
    // An index that names itself.
    let cycle = json!({ "manifests": [{ "digest": format!("sha256:{}", Digest::ZERO) }] }).to_string();
    project.put("cycle/index.json", &cycle);
    project.put(&format!("cycle/blobs/sha256/{}", Digest::ZERO), &cycle);
    for source in ["rootfs", "exported.tar", "text", "cycle"] {
        assert!(matches!(project.image(source, "x86_64"), Err(BundleError::NotAnImage(_))), "{source}");
    }
    assert!(matches!(project.image("missing.tar", "x86_64"), Err(BundleError::Io { .. })));
    for layer in [&b"another layer"[..], &gzip(LAYER)[..20]] {
        project.index(&[("web:1", project.manifest(&config("amd64", &json!({})), layer))]);
        assert!(matches!(project.image("layout", "x86_64"), Err(BundleError::DamagedLayer { .. })));
    }
}

#[test]
fn a_release_has_shared_layers_once_its_files_and_names_for_all_volumes() {
    let project = Project::new();
    let settings = json!({ "Volumes": { "/data/": {}, "/cache": {} }, "ExposedPorts": { "53/udp": {} } });
    project.index(&[("web:1", project.manifest(&config("amd64", &settings), LAYER))]);
    project.put("conf/site", "a setting");
    project.put(".env", "PASSWORD=secret");
    let mounts = json!([
        { "type": "volume", "source": "data", "target": "/data" },
        { "type": "volume", "target": "/anonymous" },
        { "type": "bind", "source": "./conf/", "target": "/conf", "read_only": true },
        { "type": "bind", "source": "./conf/site", "target": "/site" },
    ]);
    let services = json!({
        "a": { "image": "web:1", "x-from": "layout", "build": ".", "volumes": mounts },
        "b": { "image": "web:1", "x-from": "layout", "tmpfs": ["/cache:size=1m", "/data"] },
    });
    let model = json!({ "name": "shop", "services": services, "volumes": { "data": { "name": "shop_data" } } });
    let source = ComposeSource::from_model(model, project.0.path()).expect("valid");
    let ComposeBundle { compose, images } = project.write(source, "x86_64").expect("written");
    assert_eq!(images["a"].layers, images["b"].layers);
    assert_eq!(project.released("files/conf/site"), b"a setting");
    assert!(!project.0.path().join("release/files/.env").exists());
    let mounts = compose["services"]["a"]["volumes"].as_array().expect("mounts");
    let volumes: Vec<_> = mounts.iter().filter(|mount| mount["type"] == "volume").collect();
    assert_eq!(volumes.iter().map(|mount| &mount["target"]).collect::<Vec<_>>(), ["/data", "/anonymous", "/cache"]);
    assert!(volumes.iter().all(|mount| compose["volumes"].get(mount["source"].as_str().expect("a name")).is_some()));
    assert!(compose["services"]["b"]["volumes"].is_null());
    let single = project.image("layout", "x86_64").expect("written");
    assert_eq!(single.compose["services"]["app"]["ports"], json!(["53:53/udp"]));
}

#[test]
fn a_model_that_would_lose_data_or_escape_is_refused_before_any_download() {
    let project = Project::new();
    project.put("data/file", "");
    let with = |service: Value| ComposeSource::from_model(json!({ "services": { "web": service } }), project.0.path());
    let mounting =
        |source| with(json!({ "image": "web", "volumes": [{ "type": "bind", "source": source, "target": "/d" }] }));
    for source in ["./data", "./not-yet"] {
        assert!(matches!(mounting(source), Err(BundleError::WouldLoseData { .. })), "{source}");
    }
    assert!(matches!(with(json!({ "build": "." })), Err(BundleError::NoImage(_))));
    assert!(matches!(mounting("../data"), Err(BundleError::Refused(_))));
    assert_eq!(mounting("/srv").expect("valid").permissions, ["/srv".to_owned()].into());
    file::symlink("/", project.0.path().join("root")).expect("a link");
    let linked = project.write(mounting("./root").expect("the model is valid"), "x86_64");
    assert!(matches!(linked, Err(BundleError::Mount { .. })));
    project.put("compose.yaml", "include:\n  - other.yaml\n");
    let included = ComposeSource::read(&project.0.path().join("compose.yaml"));
    assert!(
        matches!(included, Err(BundleError::Refused(Violations(found))) if found[0].1 == ViolationKind::Unsupported)
    );
}

#[test]
fn an_image_with_a_device_in_a_compressed_layer_is_not_published() {
    let project = Project::new();
    let rootfs = json!({ "diff_ids": [format!("sha256:{}", Digest::of(&disk()))] });
    let config = json!({ "os": "linux", "architecture": "amd64", "rootfs": rootfs }).to_string();
    project.index(&[("web:1", project.manifest(config.as_bytes(), &gzip(&disk())))]);
    let result = project.image("layout", "x86_64");
    assert!(matches!(result, Err(BundleError::RefusedImage { source: ImageError::Device(_), .. })), "{result:?}");
}
