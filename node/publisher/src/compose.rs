//! Makes the directory of a Compose release, from a Compose file or from one image. It is then packed like any other.
//!
//! The model is checked before any image is fetched, by the same rules as on the machines.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Map, Value, json};
use updraft_archive::ArchiveError;
use updraft_archive::compose::image::{ImageError, check_config, check_layer};
use updraft_archive::compose::policy::{self, Violations, mounted_file, mounts_mut, services_mut};
use updraft_archive::compose::{BUNDLE_FILE, BundledImage, ComposeBundle, FILES_DIRECTORY, MAX_JSON_BYTES, copy_tree};
use updraft_engine::io::ReleaseStep;
use updraft_platform::access;
use updraft_platform::atomic;
use updraft_platform::bounded;
use updraft_platform::dir::Dir;
use updraft_platform::file::{self, FileKind};
use updraft_protocol::digest::Digest;

use super::images::{ImageRequest, SourceImage, copy_layer, run};

/// The key of a service that names another source for its image than the registry.
const SOURCE_KEY: &str = "x-from";
/// The project under which Compose reads the file. Each machine uses the product's name instead.
const PLACEHOLDER_PROJECT: &str = "updraft";
/// The name of the only service of a release that is made from an image.
const ONLY_SERVICE: &str = "app";

/// A failure to make a Compose release.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    #[error("cannot use {}: {}", path.display(), access::explain(path, source))]
    Io { path: PathBuf, source: io::Error },
    #[error("{0} is not installed; a Compose file needs `docker compose`, and a registry needs skopeo or Docker")]
    MissingTool(String),
    #[error("{program} failed: {detail}")]
    Tool { program: String, detail: String },
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("no machine would accept this: {0}; docs/how-to/run-containers.md lists what a release may have")]
    Refused(#[from] Violations),
    #[error("no machine would accept the image of {service}: {source}")]
    RefusedImage { service: String, source: ImageError },
    #[error("the service {0} has no `image`; build the image, and name it there")]
    NoImage(String),
    #[error(
        "{service} may write to ./{path}, and the next release would replace that data; use a named volume, or add :ro if it only reads"
    )]
    WouldLoseData { service: String, path: String },
    #[error("./{path} cannot be part of the release: {source}; put a plain file or directory there")]
    Mount { path: String, source: io::Error },
    #[error("{0} has no container image; use an OCI layout, a tar archive of one, or the output of `docker save`")]
    NotAnImage(String),
    #[error("{image} has no such image for {platform}, but {}; correct the name or --platform", found.join(", "))]
    NoSuchImage { image: String, platform: String, found: Vec<String> },
    #[error("{image} has several images: {}; choose one with oci:PATH:NAME or docker-archive:PATH:NAME", found.join(", "))]
    SeveralImages { image: String, found: Vec<String> },
    #[error("the layer {expected} is damaged or missing: {detail}; save or copy the image again")]
    DamagedLayer { expected: Digest, detail: String },
}

impl BundleError {
    pub(super) fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { path: path.to_owned(), source }
    }
}

/// A Compose model that passes the rules, before its images are fetched.
#[derive(Debug)]
pub struct ComposeSource {
    model: Value,
    /// The directory that relative paths begin in.
    base: PathBuf,
    /// The sources of the images that do not come from the registry that their name says, by service.
    image_sources: BTreeMap<String, String>,
    /// Whether the model was made for a single image, and so still lacks its ports.
    is_single_image: bool,
    /// The permissions that machines must give.
    pub permissions: BTreeSet<String>,
}

/// Runs `docker compose config` for `file`, with `base` as the project's directory.
fn compose_config(file: &Path, base: &Path, flags: &[&str]) -> Result<Value, BundleError> {
    let mut command = Command::new("docker");
    command.args(["compose", "--project-name", PLACEHOLDER_PROJECT, "--project-directory"]).arg(base);
    let output = run(command.arg("--file").arg(file).args(["config", "--format=json"]).args(flags))?;
    let unreadable =
        |error: serde_json::Error| BundleError::Tool { program: "docker".into(), detail: error.to_string() };
    serde_json::from_slice(&output).map_err(unreadable)
}

/// Fills in the variables in the names of images, from this process and `.env`. All others are left to the machines.
fn resolve_image_names(model: &mut Value, base: &Path) -> Result<(), BundleError> {
    let has_variable = |image: &&mut Value| image.as_str().is_some_and(|name| name.contains('$'));
    for image in services_mut(model).filter_map(|(_, service)| service.get_mut("image").filter(has_variable)) {
        let mut file = tempfile::NamedTempFile::new().map_err(BundleError::io(base))?;
        write!(file, "{}", json!({ "services": { "only": { "image": image } } })).map_err(BundleError::io(base))?;
        *image = compose_config(file.path(), base, &[])?["services"]["only"]["image"].clone();
    }
    Ok(())
}

impl ComposeSource {
    /// Reads the Compose file at the absolute path `file`.
    ///
    /// # Errors
    ///
    /// Fails if Compose cannot read the file, or as `Self::from_model`.
    pub fn read(file: &Path) -> Result<Self, BundleError> {
        let text = bounded::read_text(file, MAX_JSON_BYTES).map_err(BundleError::io(file))?;
        // Compose would merge the other files in, with paths and variables that are relative to those.
        if text
            .lines()
            .any(|line| line.replace(['"', '\''], "").split(':').next().map(str::trim_end) == Some("include"))
        {
            return Err(Violations(vec![("include".to_owned(), policy::ViolationKind::Unsupported)]).into());
        }
        let plugin = run(Command::new("docker").args(["compose", "version"]));
        plugin.map_err(|_| BundleError::MissingTool("docker compose".to_owned()))?;
        let base = atomic::parent_of(file);
        let mut model = compose_config(file, base, &["--no-interpolate", "--no-path-resolution", "--no-normalize"])?;
        resolve_image_names(&mut model, base)?;
        Self::from_model(model, base)
    }

    /// Creates an application with one service, which publishes the ports that the image `source` exposes.
    pub fn of_image(source: &str, base: &Path) -> Self {
        Self {
            model: json!({ "services": { ONLY_SERVICE: { "image": source } } }),
            base: base.to_owned(),
            image_sources: [(ONLY_SERVICE.to_owned(), source.to_owned())].into(),
            is_single_image: true,
            permissions: BTreeSet::new(),
        }
    }

    /// Removes from `model` what only the publisher needs, and checks the rest.
    ///
    /// # Errors
    ///
    /// Fails if no machine would accept the model, or if an update would lose data.
    fn from_model(mut model: Value, base: &Path) -> Result<Self, BundleError> {
        let project = model["name"].as_str().unwrap_or(PLACEHOLDER_PROJECT).to_owned();
        if let Some(keys) = model.as_object_mut() {
            keys.retain(|key, _| !matches!(key.as_str(), "name" | "version") && !key.starts_with("x-"));
            let sections = keys.iter_mut().filter(|(key, _)| *key != "services");
            for (name, entry) in sections.filter_map(|(_, section)| section.as_object_mut()).flatten() {
                let is_default =
                    |own: &Value| [&project, PLACEHOLDER_PROJECT].iter().any(|p| *own == format!("{p}_{name}"));
                entry
                    .as_object_mut()
                    .into_iter()
                    .for_each(|entry| entry.retain(|key, own| key != "name" || !is_default(own)));
            }
        }
        let mut image_sources = BTreeMap::new();
        for (name, service) in services_mut(&mut model) {
            service.get("image").and_then(Value::as_str).ok_or_else(|| BundleError::NoImage(name.clone()))?;
            image_sources
                .extend(service.get(SOURCE_KEY).and_then(Value::as_str).map(|from| (name.clone(), from.into())));
            service.retain(|key, _| {
                !matches!(key.as_str(), "build" | "platform" | "pull_policy") && !key.starts_with("x-")
            });
        }
        let permissions = policy::review(&model)?;
        let directory = Dir::open(base).map_err(BundleError::io(base))?.entering_mounts();
        for (name, service) in services_mut(&mut model) {
            for (path, mount) in mounts_mut(service).filter_map(|mount| Some((mounted_file(mount)?, mount))) {
                // Compose creates a missing source as a directory.
                let is_directory =
                    directory.stat(path.as_bytes()).ok().is_none_or(|stat| stat.kind == FileKind::Directory);
                if is_directory && mount["read_only"] != true {
                    return Err(BundleError::WouldLoseData { service: name.clone(), path });
                }
            }
        }
        Ok(Self { model, base: base.to_owned(), image_sources, is_single_image: false, permissions })
    }

    /// Writes the release for the processor `arch` into the new directory `release`. `note` gets lines for the publisher.
    ///
    /// # Errors
    ///
    /// Fails if an image or a mounted file cannot be read or copied.
    pub fn write(mut self, release: &Path, arch: &str, note: &mut dyn FnMut(String)) -> Result<(), BundleError> {
        file::create_public_dir(release).map_err(BundleError::io(release))?;
        self.copy_files(release, note)?;
        let mut images = BTreeMap::new();
        let mut layers = BTreeMap::new();
        let mut volumes = Vec::new();
        for (name, service) in services_mut(&mut self.model) {
            let scratch = tempfile::tempdir_in(atomic::parent_of(release)).map_err(BundleError::io(release))?;
            let image_name = service.get("image").and_then(Value::as_str).unwrap_or_default().to_owned();
            let own_source = self.image_sources.get(name);
            let source = own_source.unwrap_or(&image_name);
            let base = own_source.map(|_| self.base.as_path());
            let image = ImageRequest { source, base, name: Some(&image_name), arch }.fetch(scratch.path())?;
            note(format!("{name}: {source} has the id {}", &Digest::of(&image.config_bytes).to_string()[..12]));
            images.insert(name.clone(), add_image(&image, name, release, &mut layers)?);
            if self.is_single_image {
                let exposed = image.config["config"]["ExposedPorts"].as_object().into_iter().flat_map(Map::keys);
                let ports = exposed.map(|port| format!("{}:{port}", port.split('/').next().unwrap_or(port)));
                service.insert("ports".to_owned(), ports.collect());
            }
            for (volume, target) in name_volumes(name, service, &image.config) {
                note(format!("{name}: {target} is kept in the volume {volume}"));
                volumes.push(volume);
            }
        }
        for volume in volumes {
            self.model["volumes"][volume] = json!({});
        }
        policy::review(&self.model)?;
        let bundle = ComposeBundle { compose: self.model, images };
        let path = release.join(BUNDLE_FILE);
        atomic::write_unsynced(&path, format!("{:#}\n", json!(bundle)).as_bytes(), 0o644)
            .map_err(BundleError::io(&path))
    }

    /// Copies the mounted files, and the release steps beside the Compose file.
    fn copy_files(&mut self, release: &Path, note: &mut dyn FnMut(String)) -> Result<(), BundleError> {
        let mut paths = BTreeSet::new();
        for (name, service) in services_mut(&mut self.model) {
            for (path, mount) in mounts_mut(service).filter_map(|mount| Some((mounted_file(mount)?, mount))) {
                if mount["read_only"] != true {
                    note(format!("{name}: ./{path} is part of the release, so it is mounted read-only"));
                }
                paths.insert(path);
            }
        }
        let files = release.join(FILES_DIRECTORY);
        let mut copies: Vec<_> = paths.into_iter().map(|path| (files.join(&path), path)).collect();
        if !self.is_single_image && self.base.join(ReleaseStep::DIRECTORY).exists() {
            copies.push((release.join(ReleaseStep::DIRECTORY), ReleaseStep::DIRECTORY.to_owned()));
        }
        // A directory sorts before its contents, and brings them along.
        for (to, path) in copies.into_iter().filter(|(to, _)| !to.exists()) {
            let from = Dir::open(&self.base).map_err(BundleError::io(&self.base))?.entering_mounts();
            let result =
                atomic::make_dirs(atomic::parent_of(&to)).and_then(|()| copy_tree(&from, path.as_bytes(), &to));
            result.map_err(|source| BundleError::Mount { path, source })?;
        }
        Ok(())
    }
}

/// Writes the files of a service's image. `stored` has the paths of the layers that the release has already.
fn add_image(
    image: &SourceImage,
    service: &str,
    release: &Path,
    stored: &mut BTreeMap<Digest, String>,
) -> Result<BundledImage, BundleError> {
    let refusal = |source| BundleError::RefusedImage { service: service.to_owned(), source };
    check_config(&image.config_bytes).map_err(refusal)?;
    let config = format!("images/{service}/config.json");
    let path = release.join(&config);
    atomic::make_dirs(atomic::parent_of(&path))
        .and_then(|()| atomic::write_unsynced(&path, &image.config_bytes, 0o644))
        .map_err(BundleError::io(&path))?;
    let mut layers = Vec::new();
    for (number, (source, digest)) in image.layers.iter().enumerate() {
        if !stored.contains_key(digest) {
            let path = format!("images/{service}/{number}.tar");
            let copy = release.join(&path);
            copy_layer(source, *digest, &copy)?;
            let layer = std::fs::File::open(&copy).map_err(BundleError::io(&copy))?;
            check_layer(io::BufReader::new(layer)).map_err(refusal)?;
            stored.insert(*digest, path);
        }
        layers.push(stored[digest].clone());
    }
    Ok(BundledImage { config, layers })
}

/// Gives names to the anonymous volumes of a service, including those that its image declares: an anonymous volume is
/// lost with its container. Returns each new name with its mount point.
fn name_volumes(name: &str, service: &mut Map<String, Value>, config: &Value) -> Vec<(String, String)> {
    let path = |text: &str| text.split(':').next().unwrap_or(text).trim_end_matches('/').to_owned();
    let tmpfs = service.get("tmpfs").cloned().unwrap_or_default();
    let mut mounts: Vec<Value> = mounts_mut(service).map(Value::take).collect();
    let targets = mounts.iter().map(|mount| &mount["target"]).chain(tmpfs.as_array().into_iter().flatten());
    let covered: Vec<String> = targets.chain([&tmpfs]).filter_map(Value::as_str).map(path).collect();
    let declared = config["config"]["Volumes"].as_object().into_iter().flat_map(Map::keys);
    let uncovered = declared.filter(|target| !covered.contains(&path(target)));
    mounts.extend(uncovered.map(|target| json!({ "type": "volume", "target": target })));
    let is_anonymous =
        |mount: &&mut Value| mount["type"] == "volume" && mount["source"].as_str().is_none_or(str::is_empty);
    let mut named = Vec::new();
    for mount in mounts.iter_mut().filter(is_anonymous) {
        let target = path(mount["target"].as_str().unwrap_or_default());
        // The hash keeps `/a/b` and `/a-b` apart.
        let volume = format!("{name}-{}", &Digest::of(target.as_bytes()).to_string()[..12]);
        mount["source"] = json!(volume);
        named.push((volume, target));
    }
    if !mounts.is_empty() {
        service.insert("volumes".to_owned(), mounts.into());
    }
    named
}

#[cfg(test)]
mod tests;
