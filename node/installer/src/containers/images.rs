//! Loads the images of a release into the engine, and removes those of other releases.
//!
//! The machine names each image, by its product and its id. So a tag such as `latest` means nothing here, and no release
//! can replace the image of another product.

use std::collections::BTreeSet;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::process::Stdio;

use serde_json::json;
use updraft_archive::compose::image::{self, ImageError, TAR_BLOCK_BYTES};
use updraft_archive::compose::{BundledImage, HashTee, MAX_JSON_BYTES, layer_digests};
use updraft_platform::bounded;
use updraft_platform::dir::Dir;
use updraft_platform::file::WRITE_CHUNK_BYTES;
use updraft_protocol::digest::{Digest, Hasher};

use super::ContainersError;
use super::client::{CHANGE_TIMEOUT, EngineClient};

/// Maximum number of layers of an image. Overlay file systems stack fewer.
const MAX_LAYERS: usize = 256;

fn repository(project: &str) -> String {
    format!("localhost/updraft/{project}")
}

/// An image in a release.
#[derive(Debug)]
pub(super) struct ReleaseImage {
    service: String,
    /// The name of the image in the engine.
    pub(super) tag: String,
    config: Vec<u8>,
    /// The path of each layer in the release, and the digest that the configuration claims for it.
    layers: Vec<(String, Digest)>,
}

impl ReleaseImage {
    /// Reads the configuration of a service's image. `None` if it is missing or invalid.
    pub(super) fn read(tree: &Dir, service: &str, image: &BundledImage, project: &str) -> Option<Self> {
        let config = bounded::read_open(tree.read(image.config.as_bytes()).ok()?, MAX_JSON_BYTES).ok()?;
        let digests = layer_digests(&serde_json::from_slice(&config).ok()?)?;
        (digests.len() == image.layers.len() && digests.len() <= MAX_LAYERS).then(|| Self {
            service: service.to_owned(),
            tag: format!("{}:{}", repository(project), &Digest::of(&config).to_string()[..32]),
            layers: image.layers.iter().cloned().zip(digests).collect(),
            config,
        })
    }

    pub(super) fn check_config(&self) -> Result<(), ContainersError> {
        image::check_config(&self.config).map_err(|source| self.refusal(source))
    }

    fn refusal(&self, source: ImageError) -> ContainersError {
        ContainersError::RefusedImage { service: self.service.clone(), source }
    }

    /// Streams the image to the engine, without a copy on disk.
    pub(super) fn load(&self, tree: &Dir, client: &EngineClient) -> Result<(), ContainersError> {
        let mut call = client.start("load", &["--quiet"], Stdio::piped(), Stdio::null())?;
        let input = call.child.stdin.take().expect("the input is a pipe");
        // The pipe is closed at the end of this statement: the client waits for that.
        let written = self.write_archive(tree, &mut BufWriter::with_capacity(WRITE_CHUNK_BYTES, input));
        match written {
            Err(ImageError::Io(error)) if error.kind() != io::ErrorKind::BrokenPipe => {
                call.abort();
                tracing::warn!(%error, "an image of the release cannot be read");
                Err(ContainersError::InvalidImage(self.service.clone()))
            }
            Ok(()) | Err(ImageError::Io(_)) => call.finish(CHANGE_TIMEOUT),
            Err(source) => {
                call.abort();
                Err(self.refusal(source))
            }
        }
    }

    /// Writes the image in the format of `docker save`.
    ///
    /// An engine does not read a layer whose digest it knows. A release could so claim a layer of another product
    /// without having it. Therefore each layer is verified here, before the manifest makes the archive usable.
    pub(super) fn write_archive(&self, tree: &Dir, out: &mut impl Write) -> Result<(), ImageError> {
        let mut written = BTreeSet::new();
        for (path, digest) in self.layers.iter().filter(|(_, digest)| written.insert(*digest)) {
            let layer = tree.read(path.as_bytes())?;
            if append_layer(out, &format!("{digest}.tar"), layer.metadata()?.len(), layer)? != *digest {
                return Err(
                    io::Error::new(io::ErrorKind::InvalidData, format!("{path} is not the layer {digest}")).into()
                );
            }
        }
        let config = format!("{}.json", Digest::of(&self.config));
        let layers: Vec<String> = self.layers.iter().map(|(_, digest)| format!("{digest}.tar")).collect();
        let manifest = json!([{ "Config": config, "RepoTags": [self.tag], "Layers": layers }]).to_string();
        append(out, &config, &self.config)?;
        append(out, "manifest.json", manifest.as_bytes())?;
        io::copy(&mut io::repeat(0).take(2 * TAR_BLOCK_BYTES), out)?;
        Ok(out.flush()?)
    }
}

/// A reader that writes a copy of what passes through it.
struct TeeReader<R, W> {
    source: R,
    copy: W,
}

impl<R: Read, W: Write> Read for TeeReader<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.copy.write_all(&buffer[..length])?;
        Ok(length)
    }
}

/// Appends a layer to a tar stream, and returns its digest. The layer is checked in the same pass, because the node can
/// change the file between two.
fn append_layer(out: &mut impl Write, name: &str, size: u64, layer: impl Read) -> Result<Digest, ImageError> {
    let mut hasher = Hasher::new();
    let mut source = BufReader::new(layer).take(size);
    write_header(out, name, size)?;
    image::check_layer(TeeReader { source: &mut source, copy: HashTee(&mut *out, &mut hasher) })?;
    if source.limit() != 0 {
        return Err(ImageError::Io(io::ErrorKind::UnexpectedEof.into()));
    }
    write_padding(out, size)?;
    Ok(hasher.finish())
}

/// Appends a file to a tar stream.
fn append(out: &mut impl Write, name: &str, content: &[u8]) -> io::Result<()> {
    write_header(out, name, content.len() as u64)?;
    out.write_all(content)?;
    write_padding(out, content.len() as u64)
}

fn write_header(out: &mut impl Write, name: &str, size: u64) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_path(name)?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o644);
    header.set_size(size);
    header.set_cksum();
    out.write_all(header.as_bytes())
}

fn write_padding(out: &mut impl Write, size: u64) -> io::Result<()> {
    io::copy(&mut io::repeat(0).take(size.next_multiple_of(TAR_BLOCK_BYTES) - size), out).map(drop)
}

/// The names of the project's images in the engine.
pub(super) fn list(client: &EngineClient) -> Result<BTreeSet<String>, ContainersError> {
    let prefix = format!("{}:", repository(&client.project));
    let all = client.query("image ls", &["--format={{.Repository}}:{{.Tag}}"])?;
    Ok(all.lines().filter(|name| name.starts_with(&prefix)).map(str::to_owned).collect())
}

/// Removes the project's images, except those in `kept`.
pub(super) fn prune(client: &EngineClient, kept: &[ReleaseImage]) -> Result<(), ContainersError> {
    for name in list(client)?.iter().filter(|name| kept.iter().all(|image| image.tag != **name)) {
        // An operator's own container may use the image. The client has said so in the log.
        let _ = client.query("image rm", &[name]);
    }
    Ok(())
}
