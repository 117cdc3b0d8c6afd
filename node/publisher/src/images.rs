//! Finds a container image: in an OCI layout, in an archive, in a registry, or in the local Docker.
//!
//! skopeo or Docker do the downloads, because they know the logins, mirrors and proxies of this machine.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use updraft_archive::compose::{HashTee, MAX_JSON_BYTES, layer_digests, parse_digest};
use updraft_platform::bounded;
use updraft_platform::file;
use updraft_protocol::digest::{Digest, Hasher};
use updraft_protocol::names::normalise_platform;

use super::compose::BundleError;
use super::foreign::{self, TarCompression};

/// Maximum number of manifests that are read in one layout. Bounds the work for indexes that name each other.
const MAX_MANIFESTS: usize = 1_024;
/// Free bytes that must remain after a layer is decompressed. Bounds a decompression bomb.
const RESERVE_BYTES: u64 = 64 * 1024 * 1024;
/// Prefixes of local sources, as in `containers-transports(5)`. Each is followed by `PATH[:NAME]`.
const LOCAL_TRANSPORTS: [&str; 4] = ["oci:", "oci-archive:", "docker-archive:", "dir:"];

/// One image of a layout or an archive.
#[derive(Debug)]
pub(super) struct SourceImage {
    names: Vec<String>,
    /// The configuration, byte for byte, because its digest is the image's id.
    pub(super) config_bytes: Vec<u8>,
    pub(super) config: Value,
    /// The file of each layer, which may be compressed, and the digest of its content.
    pub(super) layers: Vec<(PathBuf, Digest)>,
}

/// The description of a wanted image.
#[derive(Debug)]
pub(super) struct ImageRequest<'a> {
    /// A path, a name in a registry, or a source with a transport of skopeo.
    pub(super) source: &'a str,
    /// The directory that paths are relative to. `None` if `source` can only be a name in a registry.
    pub(super) base: Option<&'a Path>,
    /// The name that chooses among several images, unless `source` has one.
    pub(super) name: Option<&'a str>,
    /// The processor, as in a platform: `x86_64`.
    pub(super) arch: &'a str,
}

/// Runs a program to its end, and returns its standard output.
pub(super) fn run(command: &mut Command) -> Result<Vec<u8>, BundleError> {
    let program = command.get_program().to_string_lossy().into_owned();
    match command.output() {
        Ok(output) if output.status.success() => Ok(output.stdout),
        Ok(output) => Err(BundleError::Tool { program, detail: String::from_utf8_lossy(&output.stderr).trim().into() }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(BundleError::MissingTool(program)),
        Err(error) => Err(BundleError::Tool { program, detail: error.to_string() }),
    }
}

impl ImageRequest<'_> {
    /// Finds the image. Its layers may be in the empty directory `scratch`.
    pub(super) fn fetch(&self, scratch: &Path) -> Result<SourceImage, BundleError> {
        let (path, name) = self.locate(scratch)?;
        let unknown = || BundleError::NotAnImage(self.source.to_owned());
        let directory = if path.metadata().map_err(BundleError::io(&path))?.is_dir() {
            path
        } else {
            drop(super::open(&path).map_err(|_| unknown())?);
            let format = foreign::detect(&path, "").ok().and_then(|found| found.archive).ok_or_else(unknown)?;
            let tree = scratch.join("tree");
            file::create_public_dir(&tree).map_err(BundleError::io(&tree))?;
            foreign::unpack(&path, format, &tree, &mut |_| ())?;
            tree
        };
        let images = list(&directory);
        if images.is_empty() { Err(unknown()) } else { self.choose(images, name) }
    }

    /// The path of the layout or archive, after a download if one is needed, and the name that the source gives.
    fn locate(&self, scratch: &Path) -> Result<(PathBuf, Option<&str>), BundleError> {
        let source = self.source;
        let copy = scratch.join("copy");
        let save = |name: &str| run(Command::new("docker").args(["save", "--output"]).arg(&copy).args(["--", name]));
        if let Some(base) = self.base {
            if let Some(rest) = LOCAL_TRANSPORTS.iter().find_map(|prefix| source.strip_prefix(prefix)) {
                let (path, name) = rest.split_once(':').map_or((rest, None), |(path, name)| (path, Some(name)));
                return Ok((base.join(path), name));
            }
            if let Some(name) = source.strip_prefix("docker-daemon:") {
                return save(name).map(|_| (copy.clone(), None));
            }
            let is_archive = [".tar", ".tar.gz", ".tgz"].iter().any(|extension| source.ends_with(extension));
            if is_archive || source.starts_with(['.', '/']) || base.join(source).exists() {
                return Ok((base.join(source), None));
            }
        }
        let name = without_pinned_tag(source.strip_prefix("docker://").unwrap_or(source));
        let arch = [("x86_64", "amd64"), ("aarch64", "arm64")].iter().find(|(ours, _)| *ours == self.arch);
        let arch = arch.map_or(self.arch, |(_, theirs)| theirs);
        // The transport `dir` keeps the configuration as it is. A conversion would drop the health check.
        let mut skopeo = Command::new("skopeo");
        skopeo.args(["--override-os=linux", &format!("--override-arch={arch}"), "copy", "--quiet"]);
        match run(skopeo.arg(format!("docker://{name}")).arg(format!("dir:{}", copy.display())).stdin(Stdio::null())) {
            Err(BundleError::MissingTool(_)) => {
                run(Command::new("docker").args([
                    "pull",
                    "--quiet",
                    &format!("--platform=linux/{arch}"),
                    "--",
                    &name,
                ]))?;
                save(&name)?
            }
            copied => copied?,
        };
        Ok((copy, None))
    }

    fn choose(&self, mut images: Vec<SourceImage>, name: Option<&str>) -> Result<SourceImage, BundleError> {
        let source = self.source.to_owned();
        let platform = format!("linux-{}", self.arch);
        let mut found: Vec<String> = images.iter().map(SourceImage::describe).collect();
        found.dedup();
        images.retain(|image| image.platform() == platform && name.is_none_or(|name| image.has_name(name)));
        if let Some(name) = self.name.filter(|name| images.iter().any(|image| image.has_name(name))) {
            images.retain(|image| image.has_name(name));
        }
        match images.pop() {
            Some(image) if images.iter().all(|other| other.config_bytes == image.config_bytes) => Ok(image),
            Some(_) => Err(BundleError::SeveralImages { image: source, found }),
            None => Err(BundleError::NoSuchImage { image: source, platform, found }),
        }
    }
}

/// Removes the tag from `NAME:TAG@DIGEST`, which Compose accepts and skopeo does not.
fn without_pinned_tag(name: &str) -> String {
    let pinned = name.split_once('@').and_then(|(name, digest)| Some((name.rsplit_once(':')?, digest)));
    match pinned {
        Some(((repository, tag), digest)) if !tag.contains('/') => format!("{repository}@{digest}"),
        _ => name.to_owned(),
    }
}

fn read_json(path: &Path) -> Option<(Vec<u8>, Value)> {
    let bytes = bounded::read_open(super::open(path).ok()?, MAX_JSON_BYTES).ok()?;
    serde_json::from_slice(&bytes).ok().map(|value| (bytes, value))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn texts<'a>(values: impl Iterator<Item = &'a Value>) -> Vec<String> {
    values.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// The images in an OCI layout, in the directory of `skopeo copy dir:`, or in an unpacked archive of `docker save`.
fn list(directory: &Path) -> Vec<SourceImage> {
    let blobs = Some(directory.join("blobs/sha256")).filter(|blobs| blobs.is_dir()).unwrap_or(directory.to_owned());
    let blob = |descriptor: &Value| Some(blobs.join(parse_digest(&descriptor["digest"])?.to_string()));
    let of_manifest = |manifest: &Value, names| {
        let layers: Option<_> = items(&manifest["layers"]).map(blob).collect();
        SourceImage::read(names, &blob(&manifest["config"])?, layers?)
    };
    let top = |name| read_json(&directory.join(name)).map_or(Value::Null, |(_, value)| value);
    let mut images = Vec::new();
    let mut pending = BTreeMap::new();
    for (number, entry) in items(&top("index.json")["manifests"]).enumerate() {
        let keys = ["org.opencontainers.image.ref.name", "io.containerd.image.name"];
        let names = texts(keys.iter().map(|key| &entry["annotations"][key]));
        pending.extend(blob(entry).map(|path| ((number, path), names)));
    }
    for _ in 0..MAX_MANIFESTS {
        let Some(((number, path), names)) = pending.pop_first() else { break };
        // An index may name platforms that were not copied.
        let Some((_, manifest)) = read_json(&path) else { continue };
        let children = items(&manifest["manifests"]).take(MAX_MANIFESTS).filter_map(blob);
        pending.extend(children.map(|path| ((number, path), names.clone())));
        images.extend(of_manifest(&manifest, names));
    }
    if images.is_empty() {
        let manifest = top("manifest.json");
        images.extend(of_manifest(&manifest, Vec::new()));
        images.extend(items(&manifest).take(MAX_MANIFESTS).filter_map(|entry| {
            let layers = texts(items(&entry["Layers"])).iter().map(|path| directory.join(path)).collect();
            SourceImage::read(texts(items(&entry["RepoTags"])), &directory.join(entry["Config"].as_str()?), layers)
        }));
    }
    images
}

impl SourceImage {
    fn read(names: Vec<String>, config: &Path, layers: Vec<PathBuf>) -> Option<Self> {
        let (config_bytes, config) = read_json(config)?;
        let digests = layer_digests(&config).filter(|digests| digests.len() == layers.len())?;
        Some(Self { names, config_bytes, config, layers: layers.into_iter().zip(digests).collect() })
    }

    fn platform(&self) -> String {
        let text = |key| self.config[key].as_str().unwrap_or_default();
        let (os, arch) = normalise_platform(text("os"), text("architecture"));
        format!("{os}-{arch}")
    }

    fn has_name(&self, wanted: &str) -> bool {
        let is_wanted = |name: &str| name == wanted || name.ends_with(&format!("/{wanted}"));
        self.names.iter().any(|name| is_wanted(name) || name.strip_suffix(":latest").is_some_and(is_wanted))
    }

    fn describe(&self) -> String {
        format!("{} ({})", self.names.last().map_or("an image without a name", String::as_str), self.platform())
    }
}

/// Decompresses the layer at `from` into the new file `to`, and checks that its content has the digest `expected`.
pub(super) fn copy_layer(from: &Path, expected: Digest, to: &Path) -> Result<(), BundleError> {
    let copy = || -> io::Result<Digest> {
        let mut source = super::open(from).map_err(io::Error::other)?;
        let mut head = Vec::new();
        let mut hasher = Hasher::new();
        source.by_ref().take(8).read_to_end(&mut head)?;
        source.rewind()?;
        let target = file::create_new(to, 0o644)?;
        file::set_mode(&target, 0o644)?;
        let max_bytes = file::free_space(to)?.bytes.saturating_sub(RESERVE_BYTES);
        let content = TarCompression::of(&head).unwrap_or(TarCompression::None).decoder(BufReader::new(&source))?;
        if io::copy(&mut content.take(max_bytes), &mut HashTee(target, &mut hasher))? == max_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(hasher.finish())
    };
    match copy() {
        Ok(digest) if digest == expected => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Err(BundleError::io(to)(error)),
        Err(error) => Err(BundleError::DamagedLayer { expected, detail: error.to_string() }),
        Ok(digest) => Err(BundleError::DamagedLayer { expected, detail: format!("its digest is {digest}") }),
    }
}
