//! Publishing: takes an artifact as built or packs one, cuts it into pieces, and signs the metadata.
//!
//! A publication has three steps, so that nothing is ever half published. [`prepare`] does the long work and leaves a
//! verified artifact in the store and no trace in the metadata. `pushed::sign` signs the product's role with the
//! publisher's key, and `pushed::accept` makes the next metadata set with it, in memory.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use semver::Version;
use tempfile::NamedTempFile;
use updraft_api::publish_request::PublishRequest;
use updraft_archive::{ArchiveError, ArchiveProgress, ArtifactInfo, PackOptions};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::draft::{self, DraftError, MetadataDraft};
use updraft_engine::publish::push_rule::{self, RuleError};
use updraft_engine::publish::pushed::PreparedPatch;
use updraft_engine::publish::signed::SignedMetadata;
use updraft_platform::access;
use updraft_platform::file::{WRITE_CHUNK_BYTES, open_nonblocking};
use updraft_protocol::digest::Digest;
use updraft_protocol::manifest::Manifest;
use updraft_protocol::names::{FileName, InvalidName, Product};
use updraft_protocol::release::{ArtifactFormat, ManifestRef, Release, ReleaseContent, ReleaseNotes};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{RoleName, TopRole, TufError, repository_id};
use updraft_store::{Store, StoreError};

use self::artifact::BuiltArtifact;
pub use self::artifact::assignment_warnings;
use self::keys::{KeyStore, KeysError};
use self::publisher_keys::PublisherKeys;

mod artifact;
pub mod ceremony;
pub mod compose;
mod foreign;
mod images;
pub mod keys;
pub mod members_keys;
pub mod mirror;
mod patches;
pub mod policy;
pub mod publisher_keys;
pub mod signer_program;

pub use self::patches::PatchBases;

/// A failure to publish.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// The file or directory to publish cannot be read.
    #[error("cannot read {}: {}", path.display(), access::explain(path, source))]
    Source {
        /// The path that was to be published.
        path: PathBuf,
        source: io::Error,
    },
    #[error("the file cannot be published under its name: {0}; rename it")]
    FileName(InvalidName),
    /// The tree or the file cannot be packed or read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The new release lacks working programs, so machines that update would lose those of the previous release.
    #[error(
        "{why}. Machines that run {before} would lose its programs. Nothing was published; if you want this, add --yes"
    )]
    LosesPrograms {
        why: String,
        /// The release that the channel points to.
        before: Version,
    },
    /// The new release requires a minimum installed version (`--min-from`), and no published release reaches that
    /// version.
    #[error(
        "machines that run {newest} could not update to it: they need {from} or newer first. Publish that before, or add --yes"
    )]
    NoUpgradePath {
        /// The newest release before the new one.
        newest: Version,
        from: Version,
    },
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A temporary file cannot be written in the store.
    #[error("cannot write to the store: {0}")]
    Temporary(io::Error),
    /// The metadata cannot be signed.
    #[error(transparent)]
    Draft(#[from] DraftError),
    /// A key cannot be used or made.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The repository does not have the product yet, and the targets keys needed to add it are not on this machine.
    #[error(
        "{product} is new here, and the targets keys that could add it are not on this machine; make a file for their holders: `updraft targets draft --add-product {product}=NAME.pub --output FILE`"
    )]
    NewProduct { product: Product },
    /// The version exists, or the channel would move to an older version.
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// The new repository does not verify.
    #[error("the new repository does not verify: {0}")]
    Verify(TufError),
}

/// A release whose artifact is in the store.
#[derive(Debug, Clone)]
pub struct PreparedRelease {
    /// The release as it will be signed.
    pub release: Release,
    /// The manifest of the artifact.
    pub manifest: Arc<Manifest>,
    /// The zstd level at which the artifact was packed. `None` if the artifact is a single file that is published as it
    /// is.
    pub level: Option<u8>,
    /// Patches from earlier releases.
    pub patches: Vec<PreparedPatch>,
    /// Whether the store already had the artifact before this publication.
    pub was_stored: bool,
    /// Whether an identical release has already been published.
    pub is_published: bool,
    /// Warning messages for the publisher.
    pub warnings: Vec<String>,
}

/// A newly created repository: its id and its first metadata set, with root version 1.
#[derive(Debug)]
pub struct NewRepository {
    pub id: Digest,
    /// The repository's first signed metadata set.
    pub signed: SignedMetadata,
}

/// Creates a repository with `products` and no releases, and signs it. Generates the keys that are missing.
///
/// # Errors
///
/// If the keys cannot be created or used.
pub fn create(keys: &KeyStore, products: &[Product], now: UtcTime) -> Result<NewRepository, PublishError> {
    let make = |role: &RoleName| Ok::<_, KeysError>(keys.get_or_generate(&role.file_stem())?.public());
    let root = make(&RoleName::root())?;
    let targets = make(&RoleName::targets())?;
    let snapshot = make(&RoleName::snapshot())?;
    let timestamp = make(&RoleName::timestamp())?;
    let public = |top| match top {
        TopRole::Root => root.clone(),
        TopRole::Targets => targets.clone(),
        TopRole::Snapshot => snapshot.clone(),
        TopRole::Timestamp => timestamp.clone(),
    };
    let root = draft::first_root(&public, keys, now)?;
    let id = repository_id(&root).map_err(PublishError::Verify)?;
    let mut draft = MetadataDraft::first(&root, &id, &|role| Ok(make(role)?), now)?;
    for product in products {
        let key = keys.get_or_generate(&RoleName::releases(product).file_stem())?;
        draft.add_product(product, &key.public());
    }
    let signed = draft.sign(keys)?;
    Ok(NewRepository { id, signed })
}

/// Builds the artifact of a publication in a temporary file of the store, by packing or copying.
fn build_artifact(
    request: &PublishRequest,
    client_file: Option<&File>,
    store: &Store,
    progress: &mut dyn FnMut(&ArchiveProgress),
) -> Result<BuiltArtifact, PublishError> {
    let path = &request.path;
    let source = |source| PublishError::Source { path: path.clone(), source };
    let is_directory = match client_file {
        Some(_) => is_packed(path),
        None => fs::metadata(path).map_err(source)?.is_dir(),
    };
    let mut temp = store.temp_file().map_err(PublishError::Temporary)?;
    if is_directory {
        if let Some(file) = client_file {
            copy_unchanged(file, path, &mut temp)?;
            let packed =
                updraft_archive::inspect_packed(temp.path(), ArtifactFormat::TarZst, request.content, progress)
                    .map_err(|error| error.with_path(path))?;
            return BuiltArtifact::tree(temp, packed, &request.id());
        }
        let packed = pack(path, request, temp.as_file_mut(), progress)?;
        return BuiltArtifact::tree(temp, packed, &request.id());
    }
    // A private copy first: what is inspected is then what is published, whatever happens to the original.
    match client_file {
        Some(file) => copy_unchanged(file, path, &mut temp)?,
        None => copy_unchanged(&open(path)?, path, &mut temp)?,
    }
    BuiltArtifact::file(temp, request, store, progress)
}

/// Whether the client has already packed the directory at `path`, and sends the archive as its open file. A trailing
/// `/` in `path` signals this.
fn is_packed(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(b"/")
}

/// Opens a file that is to be published unchanged.
///
/// # Errors
///
/// If the file cannot be opened.
pub fn open(path: &Path) -> Result<File, PublishError> {
    let source = |source| PublishError::Source { path: path.to_owned(), source };
    // A pipe is opened without waiting for a writer, and then refused like any other special file.
    let file = open_nonblocking(path).map_err(source)?;
    if file.metadata().map_err(source)?.is_file() {
        Ok(file)
    } else {
        Err(ArchiveError::NotAFile(path.to_owned()).into())
    }
}

fn copy_unchanged(mut file: &File, path: &Path, temp: &mut NamedTempFile) -> Result<(), PublishError> {
    let source = |source| PublishError::Source { path: path.to_owned(), source };
    let stamp = |metadata: &fs::Metadata| (metadata.len(), metadata.modified().ok());
    let before = file.metadata().map_err(source)?;
    if !before.is_file() {
        return Err(ArchiveError::NotAFile(path.to_owned()).into());
    }
    file.rewind().map_err(source)?;
    // One byte more than there was shows that the file grows, without following it for ever.
    let mut bounded = file.take(before.len().saturating_add(1));
    let copied = io::copy(&mut bounded, temp.as_file_mut()).map_err(PublishError::Temporary)?;
    let after = file.metadata().map_err(source)?;
    if copied != before.len() || stamp(&before) != stamp(&after) {
        return Err(ArchiveError::Changed(path.to_owned()).into());
    }
    Ok(())
}

/// Packs the directory at `path` into `archive`, with the options of `request`.
///
/// # Errors
///
/// If the directory cannot be read or has an invalid entry, or the archive cannot be written.
pub fn pack(
    path: &Path,
    request: &PublishRequest,
    archive: &mut File,
    progress: &mut dyn FnMut(&ArchiveProgress),
) -> Result<ArtifactInfo, PublishError> {
    let mut out = BufWriter::with_capacity(WRITE_CHUNK_BYTES, archive);
    let options = PackOptions { level: request.level, max_mtime: request.source_date_epoch };
    let tree = if request.strip_top { artifact::top_directory(path)? } else { path.to_owned() };
    let packed = updraft_archive::pack(&tree, &mut out, &options, progress)?;
    out.flush().map_err(PublishError::Temporary)?;
    Ok(packed)
}

/// Validates, packs and hashes a release, and stores the artifact unless this is a dry run. `client_file` is the source
/// as opened by the client, since this process may lack permission to read it. If the request's path ends with `/`,
/// `client_file` is an archive of that directory.
///
/// # Errors
///
/// If the source is unreadable or is no valid release, or the store cannot take it.
pub fn prepare(
    request: &PublishRequest,
    client_file: Option<&File>,
    view: &CatalogView,
    store: &Store,
    progress: &mut dyn FnMut(&ArchiveProgress),
) -> Result<PreparedRelease, PublishError> {
    // The cheap check comes before the long work.
    let existing = validate_request(request, view)?;
    let built = build_artifact(request, client_file, store, progress)?;
    let built = if existing.is_some() { built } else { built.validate(request, view, store)? };
    let (temp, mut prepared) = into_prepared(request, built);
    if let Some(existing) = existing {
        // A publication whose result was lost may be repeated, but only with the identical artifact.
        if prepared.release.artifact != existing.artifact {
            let wanted = request.version.clone();
            let existing = existing.id.version.clone();
            return Err(RuleError::Exists { wanted, existing }.into());
        }
        if !existing.channels.contains(&request.channel) {
            let version = &request.version;
            let channel = &request.channel;
            return Err(RuleError::from(format!(
                "{version} was published before, and not signed for channel '{channel}'; publish the next version for both, with --also-on {channel}"
            ))
            .into());
        }
        push_rule::check_offered(view, &existing.id, &request.channel)?;
        return Ok(PreparedRelease { is_published: true, ..prepared });
    }
    prepared.release.irreversible_since = push_rule::irreversible_since(view, &prepared.release);
    prepared.warnings.extend(new_product_warning(&request.product, view));
    prepared.warnings.extend(same_files_warning(&prepared.release, view));
    prepared.release.check_limits().map_err(|error| DraftError::Limit(error.to_string()))?;
    prepared.was_stored = store.get(&prepared.release.artifact).is_some_and(|stored| stored.is_complete());
    if !request.dry_run {
        store.import(temp, &prepared.manifest)?;
    }
    Ok(prepared)
}

/// Returns a warning if publishing adds `product` to the repository. A mistyped name would also add a product, and then
/// no machine would update.
fn new_product_warning(product: &Product, view: &CatalogView) -> Option<String> {
    let is_new = view.trusted.signers(&RoleName::releases(product)).is_none();
    is_new.then(|| {
        format!(
            "{product} is a new product; if you mistyped it: updraft targets draft --remove-product {product} --apply"
        )
    })
}

/// Returns a warning if another version of the product has exactly the same files as `new`.
fn same_files_warning(new: &Release, view: &CatalogView) -> Option<String> {
    let is_same = |old: &&Arc<Release>| {
        old.id.product == new.id.product && old.id.version != new.id.version && old.content.sha256 == new.content.sha256
    };
    let old = &view.releases.iter().rev().find(is_same)?.id.version;
    Some(format!(
        "it has exactly the files of {old}; if something should be different, publish that as a higher version"
    ))
}

/// Splits a built artifact into its file and its release.
fn into_prepared(request: &PublishRequest, built: BuiltArtifact) -> (NamedTempFile, PreparedRelease) {
    let BuiltArtifact { temp, packed, format, name, warnings, hashes, .. } = built;
    let artifact = *packed.manifest.artifact();
    let length = packed.manifest.length();
    let content = packed.content;
    let manifest = patches::manifest_ref(&packed.manifest);
    let mut release = Release {
        artifact,
        length,
        format,
        content,
        manifest,
        has_steps: packed.lints.has_steps(),
        ..release_template(request, name)
    };
    release.attributes.extend(hashes);
    let prepared = PreparedRelease {
        release,
        manifest: Arc::new(packed.manifest),
        level: (format == ArtifactFormat::TarZst).then(|| request.level.try_into().ok()).flatten(),
        patches: Vec::new(),
        was_stored: false,
        is_published: false,
        warnings,
    };
    (temp, prepared)
}

/// Builds a release from the request alone. Fields that depend on the packed artifact hold placeholders.
fn release_template(request: &PublishRequest, file_name: FileName) -> Release {
    let id = request.id();
    Release {
        path: id.path(&file_name),
        id,
        file_name,
        artifact: Digest::ZERO,
        length: 1,
        format: ArtifactFormat::File,
        content: ReleaseContent { sha256: Digest::ZERO, length: 1, entries: 1, files_sha256: None },
        manifest: ManifestRef { sha256: Digest::ZERO, length: 1 },
        channels: std::iter::once(&request.channel).chain(&request.also_on).cloned().collect(),
        min_from: request.min_from.clone(),
        notes: request.notes.clone().map_or(ReleaseNotes::None, ReleaseNotes::Text),
        critical: request.critical,
        irreversible_since: request.irreversible.then(|| request.version.clone()),
        has_steps: false,
        attributes: request.attributes.clone(),
    }
}

/// Checks a publish request before anything is packed. Refuses a version that already exists, or that would move its
/// channel to an older version. If a release with the same id exists, returns it instead, because the new one may turn
/// out to be identical.
///
/// # Errors
///
/// If the release may not be published as requested.
pub fn validate_request<'a>(
    request: &PublishRequest,
    view: &'a CatalogView,
) -> Result<Option<&'a Release>, PublishError> {
    let id = request.id();
    if let Some(existing) = push_rule::existing(view, &id).filter(|existing| existing.id == id) {
        return Ok(Some(existing));
    }
    release_template(request, "file".parse().map_err(PublishError::FileName)?)
        .check_limits()
        .map_err(|error| DraftError::Limit(error.to_string()))?;
    push_rule::check_version(view, &id, &request.channel)?;
    check_upgrade_path(request, view)?;
    Ok(None)
}

/// Refuses a release with `--min-from` if no earlier release in the channel reaches that version. The missing release
/// could not be published afterwards, because channels do not move to older versions.
fn check_upgrade_path(request: &PublishRequest, view: &CatalogView) -> Result<(), PublishError> {
    if request.yes {
        return Ok(());
    }
    let Some(from) = request.min_from.as_ref() else { return Ok(()) };
    let is_before = |old: &&Arc<Release>| {
        old.id.version < request.version
            && old.id.platform.runs_on(&request.platform)
            && old.channels.contains(&request.channel)
    };
    match view.releases_of(&request.product).iter().rev().find(is_before).map(|newest| &newest.id.version) {
        Some(newest) if newest < from => {
            Err(PublishError::NoUpgradePath { newest: newest.clone(), from: from.clone() })
        }
        _ => Ok(()),
    }
}

/// Fails unless the keys that can add a product are on this machine.
///
/// # Errors
///
/// If the required keys are not here.
pub fn check_new_product(product: &Product, view: &CatalogView, keys: &KeyStore) -> Result<(), PublishError> {
    let signers = view.trusted.signers(&RoleName::targets());
    let can_sign = signers.is_some_and(|signers| keys.can_sign(&signers));
    if can_sign { Ok(()) } else { Err(PublishError::NewProduct { product: product.clone() }) }
}

/// Signs the next metadata set, which adds `product` and delegates it to the keys of `publisher`. Needs the targets
/// keys.
///
/// # Errors
///
/// If a key is missing, or the set cannot be signed.
pub fn add_product(
    product: &Product,
    publisher: &PublisherKeys,
    view: &CatalogView,
    keys: &KeyStore,
    now: UtcTime,
) -> Result<SignedMetadata, PublishError> {
    check_new_product(product, view, keys)?;
    let mut draft = MetadataDraft::of(view, now);
    draft.delegate(product, &publisher.new_product_key(product)?);
    Ok(draft.sign(keys)?)
}

/// Signs the next metadata set, in which everybody may fetch `all` products without a ticket, or only `products`.
///
/// # Errors
///
/// If a key is missing, or the set cannot be signed.
pub fn set_guest_access(
    all: bool,
    products: std::collections::BTreeSet<Product>,
    view: &CatalogView,
    keys: &KeyStore,
    now: UtcTime,
) -> Result<SignedMetadata, PublishError> {
    let mut draft = MetadataDraft::of(view, now);
    draft.admit_guests(all, products);
    Ok(draft.sign(keys)?)
}

/// Signs the current metadata set again, with a new timestamp.
///
/// # Errors
///
/// If a key is missing, or the set cannot be signed.
pub fn renew(view: &CatalogView, keys: &KeyStore, now: UtcTime) -> Result<SignedMetadata, PublishError> {
    Ok(MetadataDraft::of(view, now).sign(keys)?)
}

#[cfg(test)]
mod tests;
