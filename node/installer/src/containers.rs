//! Runs the installed Compose release of one product on a container engine. This is the program of the product's
//! service, so the node needs no access to the engine, and checks the application like any other service.
//!
//! The node's user can write the install directory. So nothing there is trusted: no link is followed, the model is
//! checked against the machine's own permissions, and the engine gets only copies.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use updraft_archive::compose::image::ImageError;
use updraft_archive::compose::policy::{self, Violations, mounted_file, mounts_mut, services_mut};
use updraft_archive::compose::{self, BUNDLE_FILE, ComposeBundle, FILES_DIRECTORY, MAX_JSON_BYTES, VARIABLES_FILE};
use updraft_platform::atomic;
use updraft_platform::bounded;
use updraft_platform::dir::Dir;
use updraft_platform::{access, containers as system, service};
use updraft_protocol::names::Product;

use self::client::EngineClient;
use self::images::ReleaseImage;
use self::monitor::{ContainerMonitor, ContainerProblem};

mod client;
mod images;
mod monitor;

/// Interval between two inspections while containers start.
const START_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two inspections of a running application.
const MONITOR_INTERVAL: Duration = Duration::from_secs(4);
/// The file in the state directory that exists while the engine's state is being changed, and may not be on disk.
const UNFINISHED_FILE: &str = "unfinished";
/// The model that the engine gets, in the state directory.
const MODEL_FILE: &str = "compose.json";

/// The reason why an application does not run. The text reaches the seed, so it has no output of any container.
#[derive(Debug, thiserror::Error)]
pub enum ContainersError {
    #[error("this machine runs no containers; run `updraft setup peer --containers docker` there")]
    NotSetUp,
    #[error("cannot use {}: {}", path.display(), access::explain(path, source))]
    Io { path: PathBuf, source: io::Error },
    #[error("the release is refused: {0}")]
    Refused(#[from] Violations),
    #[error("this machine does not allow: {}; add that to {}", .0.join(", "), system::PERMISSIONS_FILE)]
    NotAllowed(Vec<String>),
    #[error("the release has no valid image for {0}; publish it with --compose")]
    InvalidImage(String),
    #[error("the image of {service} is refused: {source}")]
    RefusedImage { service: String, source: ImageError },
    #[error("`docker {command}` {detail}")]
    Engine { command: String, detail: String },
    #[error("{service} {problem}")]
    Container { service: String, problem: ContainerProblem },
}

impl ContainersError {
    fn io(path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { path: path.as_ref().to_owned(), source }
    }
}

/// The machine's permissions, in a file that only root can write.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PermissionsFile {
    #[serde(default)]
    allow: BTreeMap<Product, Vec<String>>,
}

/// The permissions that the file at `path` gives to `product`.
fn read_permissions(path: &Path, product: &Product) -> Result<Vec<String>, ContainersError> {
    let text = match bounded::read_text(path, MAX_JSON_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        text => text.map_err(ContainersError::io(path))?,
    };
    let file = toml::from_str::<PermissionsFile>(&text).map_err(|error| io::Error::other(error.message().to_owned()));
    Ok(file.map_err(ContainersError::io(path))?.allow.remove(product).unwrap_or_default())
}

fn read_json<T: DeserializeOwned>(directory: &Dir, name: &str) -> io::Result<T> {
    Ok(serde_json::from_slice(&bounded::read_open(directory.read(name.as_bytes())?, MAX_JSON_BYTES)?)?)
}

/// A release that this machine accepts, in the form that the engine gets.
#[derive(Debug)]
struct AcceptedRelease {
    tree: Dir,
    model: Value,
    images: Vec<ReleaseImage>,
    /// The copies of the mounted files.
    copies: BTreeSet<PathBuf>,
}

/// One product's application on this machine.
#[derive(Debug)]
pub struct Application {
    product: Product,
    project: String,
    /// The parent of the install directory.
    apps: PathBuf,
    /// The directory for the model and the copies of mounted files, in which the node cannot write.
    state: PathBuf,
}

impl Application {
    /// `None` outside the services that `updraft setup peer --containers` has prepared.
    pub fn new(product: Product) -> Option<Self> {
        std::env::var_os(system::ENGINE_VARIABLE)?;
        let project = compose::project_name(&product);
        let state = Path::new(system::STATE).join(product.as_str());
        Some(Self { product, project, apps: service::APPS.into(), state })
    }

    fn client(&self) -> EngineClient {
        EngineClient { project: self.project.clone(), directory: self.state.clone(), variables: self.variables() }
    }

    fn install_dir(&self) -> io::Result<Dir> {
        Dir::open(&self.apps)?.entering_mounts().dir(self.product.as_str().as_bytes())
    }

    /// The machine's name and labels. The prefix keeps the node from setting `PATH` or `DOCKER_HOST`.
    fn variables(&self) -> BTreeMap<String, String> {
        let written = self.install_dir().and_then(|root| read_json(&root, VARIABLES_FILE));
        let mut variables: BTreeMap<String, String> = written.unwrap_or_default();
        variables.retain(|name, _| name.starts_with("UPDRAFT_"));
        variables
    }

    /// Checks the current release, and copies the files that it mounts. Nothing reaches the engine yet.
    fn accept(&self, allowed: &[String]) -> Result<AcceptedRelease, ContainersError> {
        let current = self.apps.join(self.product.as_str()).join("current");
        let tree = self.install_dir().and_then(|root| root.dir(&root.read_link(b"current")?));
        let tree = tree.map_err(ContainersError::io(&current))?;
        let bundle = read_json(&tree, BUNDLE_FILE).map_err(ContainersError::io(current.join(BUNDLE_FILE)))?;
        let ComposeBundle { compose: mut model, images: bundled } = bundle;
        let missing = policy::missing(policy::review(&model)?, allowed);
        if !missing.is_empty() {
            return Err(ContainersError::NotAllowed(missing));
        }
        let mut images = Vec::new();
        let mut copies = BTreeMap::new();
        for (name, service) in services_mut(&mut model) {
            let image = bundled.get(name).and_then(|image| ReleaseImage::read(&tree, name, image, &self.project));
            let image = image.ok_or_else(|| ContainersError::InvalidImage(name.clone()))?;
            image.check_config()?;
            service.extend([("image".to_owned(), json!(image.tag)), ("pull_policy".to_owned(), json!("never"))]);
            policy::drop_mknod(service);
            images.push(image);
            for (path, mount) in mounts_mut(service).filter_map(|mount| Some((mounted_file(mount)?, mount))) {
                if !copies.contains_key(&path) {
                    let copy = self.copy_file(&tree, &path).map_err(ContainersError::io(format!("./{path}")))?;
                    copies.insert(path.clone(), copy);
                }
                *mount =
                    json!({ "type": "bind", "source": copies[&path], "target": mount["target"], "read_only": true });
            }
        }
        Ok(AcceptedRelease { tree, model, images, copies: copies.into_values().collect() })
    }

    /// Copies a mounted file or directory to a path that depends on its content. So a service is restarted exactly if
    /// one of its files has changed.
    fn copy_file(&self, tree: &Dir, path: &str) -> io::Result<PathBuf> {
        let files = self.state.join(FILES_DIRECTORY);
        let temp = self.state.join("copying");
        atomic::remove_tree(&temp)?;
        atomic::make_dirs(&temp)?;
        let digest = compose::copy_tree(tree, format!("{FILES_DIRECTORY}/{path}").as_bytes(), &temp.join("content"))?;
        let directory = files.join(digest.to_string());
        if directory.exists() {
            atomic::remove_tree(&temp)?;
        } else {
            atomic::make_dirs(&files)?;
            system::sync_disks();
            atomic::rename(&temp, &directory)?;
        }
        Ok(directory.join("content"))
    }

    /// Starts the current release, and watches it. Returns when it has failed; its containers then stay as they are.
    pub fn run(&self) -> ContainersError {
        let Err(error) = self.supervise();
        error
    }

    fn supervise(&self) -> Result<std::convert::Infallible, ContainersError> {
        let release = self.accept(&read_permissions(Path::new(system::PERMISSIONS_FILE), &self.product)?)?;
        let client = self.client();
        let unfinished = self.state.join(UNFINISHED_FILE);
        if unfinished.exists() {
            // Engines do not sync what they write. After a power cut, a new layer or container may be incomplete.
            client.down()?;
            // Docker would reuse a layer that belongs to no image yet. Only with an image can it be removed.
            for image in &release.images {
                // The load that follows reports an error that lasts.
                let _ = image.load(&release.tree, &client);
            }
            images::prune(&client, &[])?;
        }
        let mut monitor = ContainerMonitor::new(&release.model, &client.containers()?);
        let applied = self.apply(&client, &release, monitor.is_empty());
        if unfinished.exists() {
            system::sync_disks();
            atomic::remove(&unfinished).map_err(ContainersError::io(&unfinished))?;
        }
        if let Err(error) = applied {
            // Compose fails if a dependency does. That service is the better reason.
            return Err(monitor.explain(&client).unwrap_or(error));
        }
        while let Some(waiting) = monitor.poll(&client)? {
            system::notify(&format!("STATUS={waiting} is not healthy yet"));
            std::thread::sleep(START_POLL_INTERVAL);
        }
        // A rollback loads the old images again, from the release that the node keeps.
        images::prune(&client, &release.images)?;
        self.prune_files(&release.copies);
        system::notify("READY=1\nSTATUS=");
        loop {
            std::thread::sleep(MONITOR_INTERVAL);
            monitor.poll(&client)?;
        }
    }

    /// Loads the missing images, and lets Compose replace the containers that differ from the model.
    fn apply(&self, client: &EngineClient, release: &AcceptedRelease, is_new: bool) -> Result<(), ContainersError> {
        let path = self.state.join(MODEL_FILE);
        let text = format!("{:#}\n", release.model);
        let mut present = images::list(client)?;
        let is_loaded = release.images.iter().all(|image| present.contains(&image.tag));
        if is_new || !is_loaded || std::fs::read_to_string(&path).ok().as_ref() != Some(&text) {
            atomic::write(&self.state.join(UNFINISHED_FILE), b"", 0o600)
                .and_then(|()| atomic::write(&path, text.as_bytes(), 0o600))
                .map_err(ContainersError::io(&path))?;
        }
        for image in release.images.iter().filter(|image| present.insert(image.tag.clone())) {
            image.load(&release.tree, client)?;
        }
        client.up(MODEL_FILE)
    }

    fn prune_files(&self, used: &BTreeSet<PathBuf>) {
        for entry in std::fs::read_dir(self.state.join(FILES_DIRECTORY)).into_iter().flatten().flatten() {
            if !used.contains(&entry.path().join("content")) {
                // The rename keeps a half-removed copy from being used again. The next start tries once more.
                let temp = self.state.join("copying");
                let _ = atomic::rename(&entry.path(), &temp).and_then(|()| atomic::remove_tree(&temp));
            }
        }
    }

    /// Stops and removes the containers and networks. Volumes stay.
    ///
    /// # Errors
    ///
    /// Fails if the engine does.
    pub fn down(&self) -> Result<(), ContainersError> {
        self.client().down()
    }

    /// Removes everything but the volumes.
    ///
    /// # Errors
    ///
    /// Fails if the engine does.
    pub fn purge(&self) -> Result<(), ContainersError> {
        self.down()?;
        self.prune_files(&BTreeSet::new());
        atomic::remove(&self.state.join(MODEL_FILE)).map_err(ContainersError::io(&self.state))?;
        images::prune(&self.client(), &[])
    }
}

#[cfg(test)]
mod tests;
