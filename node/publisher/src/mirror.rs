//! Copies of the repository, in a directory or in any other [`MirrorTarget`].
//!
//! A file is written before any file that names it, and the timestamp last. So a reader never finds half a release,
//! even if a copy is interrupted. Every name except the timestamp's holds a hash or a version, so the next copy resumes
//! where the last one stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use updraft_engine::metadata::catalog::{CatalogView, DownloadTarget};
use updraft_engine::transfer::web_seeds::{encrypted_path, manifest_path_of, path_of};
use updraft_protocol::digest::Digest;
use updraft_protocol::limits::{MAX_ROOT_BYTES, MAX_TIMESTAMP_BYTES};
use updraft_protocol::names::Product;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::Offer;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{Freshness, repository_id};

use self::signed::{FIRST_ROOT, MetadataSet, TIMESTAMP};
pub use self::target::{ByteStream, MirrorTarget};

pub mod bucket;
pub mod directory;
mod signed;
mod target;

/// The top-level directories of a mirror.
const PREFIXES: [&str; 3] = ["metadata", "targets", "sealed"];

/// Maximum number of attempts to read a consistent metadata set. The source may replace its metadata during a read.
const MAX_ATTEMPTS: usize = 5;

/// The node from which files are copied. Files are addressed by their paths in the mirror.
pub trait MirrorSource: Send + Sync {
    /// Opens a file for reading; `None` if it does not exist.
    fn open<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<Option<ByteStream>>>;
}

/// Selects which products a mirror gets, and whether they are encrypted.
#[derive(Debug, Clone, Default)]
pub struct MirrorFilter {
    /// The products to copy. Empty means all.
    pub products: BTreeSet<Product>,
    /// Whether to copy releases unencrypted, even if only members may download them.
    pub is_plain: bool,
}

/// Progress of a copy: the bytes of releases written so far, and the bytes to write in total.
#[derive(Debug, Default)]
pub struct MirrorProgress {
    pub done: AtomicU64,
    pub total: AtomicU64,
}

/// The result of copying the repository to a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorReport {
    /// The version of the timestamp metadata that was copied.
    pub version: u64,
    /// Expiry of the copied metadata. After this time, machines no longer install from the mirror.
    pub valid_until: UtcTime,
    /// Whether the releases are unencrypted, so that anybody with access to the mirror can read them.
    pub is_plain: bool,
    pub files: u64,
    pub bytes: u64,
    pub removed: u64,
    /// The number of releases that were skipped, because the source node does not have them and no channel offers them.
    pub missing: u64,
    pub warnings: Vec<String>,
}

/// Reads the source node's newest `timestamp.json`, which changes whenever anything else in the repository does.
///
/// # Errors
///
/// If the source does not send the file.
pub async fn read_timestamp(from: &dyn MirrorSource) -> io::Result<Option<Vec<u8>>> {
    read(from, TIMESTAMP.to_owned(), MAX_TIMESTAMP_BYTES).await
}

/// Updates the mirror `to` so that it matches the repository. Files that are no longer in the repository are removed
/// last.
///
/// # Errors
///
/// If the source or the mirror fails.
pub async fn copy(
    from: &dyn MirrorSource,
    to: &dyn MirrorTarget,
    filter: &MirrorFilter,
    progress: &Arc<MirrorProgress>,
) -> io::Result<MirrorReport> {
    let (new, view, channels) = read_newest(from).await?;
    if let Some(product) = filter.products.iter().find(|product| !view.has_product(product)) {
        return Err(io::Error::other(format!("there is no product {product}")));
    }
    let old = read_mirrored(to, &new).await?;
    let mut existing = BTreeMap::new();
    for prefix in PREFIXES {
        existing.extend(to.list(prefix).await?);
    }
    let is_plain = filter.is_plain || new.trusted.admits_guests();
    let version = view.timestamp_version();
    let valid_until = valid_until(&new);
    let warnings = closed_stages(&view, &filter.products);
    let report = MirrorReport { version, valid_until, is_plain, files: 0, bytes: 0, removed: 0, missing: 0, warnings };
    let mut job = MirrorJob { from, to, existing, progress: Arc::clone(progress), report };
    // A client may have just read the previous timestamp, and still needs the files that it names.
    let mut kept = BTreeSet::new();
    for signed in [&new].into_iter().chain(&old) {
        kept.extend(signed.files.iter().map(|(path, _)| path.clone()));
        kept.extend(signed.channel_files().into_iter().map(|file| file.path));
    }
    // Leftovers of an interrupted copy may take up the space that this copy needs.
    let mut named = kept.clone();
    named.extend(release_files(&view));
    if let Some(old) = &old {
        named.extend(release_files(&CatalogView::new(&old.trusted, &BTreeMap::new())));
    }
    job.remove_all_but(&named).await?;
    kept.extend(job.copy_releases(&view, &filter.products, is_plain).await?);
    for (path, bytes) in &channels {
        if !job.has(path, bytes.len() as u64) {
            job.write(path, bytes).await?;
        }
    }
    let is_new = |file: &&(String, Vec<u8>)| old.as_ref().is_none_or(|old| !old.files.contains(file));
    for (path, bytes) in new.files.iter().filter(is_new) {
        job.write(path, bytes).await?;
    }
    if old.as_ref().is_none_or(|old| old.timestamp != new.timestamp) {
        job.write(TIMESTAMP, &new.timestamp).await?;
    }
    job.remove_all_but(&kept).await?;
    Ok(job.report)
}

/// Returns the mirror paths, both encrypted and plain, of all releases and patches in `view`.
fn release_files(view: &CatalogView) -> Vec<String> {
    let files = view.downloads().flat_map(|download| [manifest_path_of(&download), path_of(&download)]);
    files.flat_map(|path| [encrypted_path(&path), path]).collect()
}

fn valid_until(signed: &MetadataSet) -> UtcTime {
    let start = UtcTime::from_unix(0);
    match signed.trusted.freshness(start) {
        Freshness::Fresh { until } => until,
        Freshness::Expired { .. } | Freshness::Incomplete { .. } => start,
    }
}

/// Reads a node's newest metadata set, its catalog and the channel files.
async fn read_newest(from: &dyn MirrorSource) -> io::Result<(MetadataSet, CatalogView, Vec<(String, Vec<u8>)>)> {
    for _ in 0..MAX_ATTEMPTS {
        let Some(signed) = MetadataSet::read(|path, max_bytes| read(from, path, max_bytes)).await? else { continue };
        let mut files = Vec::new();
        let mut digests = BTreeMap::new();
        let wanted = signed.channel_files();
        for file in &wanted {
            let Some(bytes) = read(from, file.path.clone(), file.length).await? else { break };
            digests.insert(file.sha256, Arc::new(bytes.clone()));
            files.push((file.path.clone(), bytes));
        }
        if files.len() == wanted.len() {
            let view = CatalogView::new(&signed.trusted, &digests);
            return Ok((signed, view, files));
        }
    }
    Err(io::Error::other("this node has no complete metadata yet; `updraft status` says why"))
}

/// Reads a whole file of at most `max_bytes`.
async fn read(from: &dyn MirrorSource, path: String, max_bytes: u64) -> io::Result<Option<Vec<u8>>> {
    let Some(mut content) = from.open(&path).await? else { return Ok(None) };
    let mut bytes = Vec::new();
    while let Some(part) = content.try_next().await? {
        bytes.extend_from_slice(&part);
        if bytes.len() as u64 > max_bytes {
            return Err(io::Error::other(format!("{path} has more than {max_bytes} bytes")));
        }
    }
    Ok(Some(bytes))
}

/// Reads the metadata set that the mirror holds now. `None` if the mirror has no complete set. Fails if `new` must not
/// replace that set, for example because it belongs to another repository.
async fn read_mirrored(to: &dyn MirrorTarget, new: &MetadataSet) -> io::Result<Option<MetadataSet>> {
    if let Some(root) = to.get(FIRST_ROOT, MAX_ROOT_BYTES).await?
        && repository_id(&root).ok() != new.trusted.repository()
    {
        return Err(io::Error::other(
            "there is a copy of another repository, or a damaged one; remove it, or choose another location",
        ));
    }
    match MetadataSet::read(|path, max_bytes| async move { to.get(&path, max_bytes).await }).await {
        Ok(Some(old)) if old.trusted.versions() > new.trusted.versions() => {
            Err(io::Error::other("the copy there is newer than what this node has; run this at another node, or later"))
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
        old => old,
    }
}

struct MirrorJob<'a> {
    from: &'a dyn MirrorSource,
    to: &'a dyn MirrorTarget,
    /// The files that the mirror had before this copy: their lengths in bytes, by path.
    existing: BTreeMap<String, u64>,
    progress: Arc<MirrorProgress>,
    report: MirrorReport,
}

impl MirrorJob<'_> {
    /// Copies releases and patches. Returns the paths of all their files.
    async fn copy_releases(
        &mut self,
        view: &CatalogView,
        products: &BTreeSet<Product>,
        is_plain: bool,
    ) -> io::Result<BTreeSet<String>> {
        let is_wanted = |product: &Product| products.is_empty() || products.contains(product);
        let releases = view.releases.iter().filter(|release| is_wanted(&release.id.product));
        let patches = view.patches.iter().filter(|patch| is_wanted(&patch.product));
        let releases = releases.map(|release| (DownloadTarget::from(&**release), Some(release)));
        let wanted: Vec<_> = releases.chain(patches.map(|patch| (DownloadTarget::from(&**patch), None))).collect();
        let files_of = |download: &DownloadTarget| {
            let files = [(manifest_path_of(download), download.manifest.length), (path_of(download), download.length)];
            if is_plain { files } else { files.map(|(path, length)| (encrypted_path(&path), length)) }
        };
        let files: Vec<_> = wanted.iter().map(|(download, _)| files_of(download)).collect();
        let new = files.iter().flatten().filter(|(path, length)| !self.has(path, *length));
        self.progress.total.store(new.map(|(_, length)| length).sum(), Ordering::Relaxed);
        for ((_, release), [manifest, artifact]) in wanted.iter().zip(&files) {
            // The artifact comes first: a client that finds the manifest expects the artifact too.
            let is_present = self.copy(&artifact.0, artifact.1).await? && self.copy(&manifest.0, manifest.1).await?;
            match release {
                Some(release) if !is_present && view.offers(release) => return Err(missing_release(release)),
                Some(_) if !is_present => self.report.missing += 1,
                // Without a patch, machines fetch the release.
                _ => {}
            }
        }
        Ok(files.into_iter().flatten().map(|(path, _)| path).collect())
    }

    fn has(&self, path: &str, length: u64) -> bool {
        self.existing.get(path) == Some(&length)
    }

    /// Copies a file unless the target has it. Returns `false` if the source does not have it.
    async fn copy(&mut self, path: &str, length: u64) -> io::Result<bool> {
        if self.has(path, length) {
            return Ok(true);
        }
        let Some(content) = self.from.open(path).await? else { return Ok(false) };
        let progress = Arc::clone(&self.progress);
        let content = content.inspect_ok(move |part| {
            progress.done.fetch_add(part.len() as u64, Ordering::Relaxed);
        });
        self.put(path, length, content.boxed()).await?;
        Ok(true)
    }

    async fn write(&mut self, path: &str, bytes: &[u8]) -> io::Result<()> {
        let content = stream::iter([Ok(Bytes::copy_from_slice(bytes))]);
        self.put(path, bytes.len() as u64, content.boxed()).await
    }

    async fn put(&mut self, path: &str, length: u64, content: ByteStream) -> io::Result<()> {
        self.to.put(path, length, content).await?;
        self.report.files += 1;
        self.report.bytes += length;
        Ok(())
    }

    async fn remove_all_but(&mut self, kept: &BTreeSet<String>) -> io::Result<()> {
        let is_gone = |path: &&String| !kept.contains(*path) && is_mirror_file(path);
        for path in self.existing.keys().filter(is_gone).cloned().collect::<Vec<_>>() {
            self.to.remove(&path).await?;
            self.existing.remove(&path);
            self.report.removed += 1;
        }
        Ok(())
    }
}

/// Warns of each rollout that stays as it is in a copy, because only a signature of the seed opens its next stage.
fn closed_stages(view: &CatalogView, products: &BTreeSet<Product>) -> Vec<String> {
    let mut warnings = Vec::new();
    for ((product, channel), policy) in &view.channels {
        let is_stuck = |offer: &&Offer| offer.open < offer.stages.len() && !policy.advances_by_clock();
        let newest = policy.offers.iter().rfind(|offer| policy.is_active(offer));
        if let Some(offer) = newest.filter(is_stuck)
            && (products.is_empty() || products.contains(product))
        {
            let name = format!("{product}:{channel}");
            let version = &offer.version;
            warnings.push(format!(
                "{name}: not all stages of {version} are open, and a copy does not open them; copy again once they are, or first run `updraft channel advance {name} {version}` or `updraft channel set {name} --advance clock`"
            ));
        }
    }
    warnings
}

fn missing_release(release: &Release) -> io::Error {
    let id = &release.id;
    io::Error::other(format!(
        "this node does not have {} {} for {}, which a channel offers; run this at the seed, or first: updraft fetch {}@{} --platform {}",
        id.product, id.version, id.platform, id.product, id.version, id.platform
    ))
}

/// Whether `path` is named like a file that a mirror writes, starting with a hash or a version. Other files must not be
/// removed.
fn is_mirror_file(path: &str) -> bool {
    let (prefix, name) = path.rsplit_once('/').unwrap_or(("", path));
    let id = name.split('.').next().unwrap_or_default();
    id.parse::<Digest>().is_ok() || (prefix == "metadata" && id.parse::<u64>().is_ok())
}

#[cfg(test)]
mod tests;
