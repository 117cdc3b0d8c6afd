//! The artifact of a release: a single file as it is, or the `tar.zst` of a directory. An archive is unpacked, and its
//! tree is packed like any other.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Seek as _};
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA512};
use semver::Version;
use tempfile::NamedTempFile;
use updraft_api::publish_request::PublishRequest;
use updraft_archive::{ArchiveError, ArchiveProgress, ArtifactInfo, TreeLints};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_platform::atomic;
use updraft_platform::target::{has_execute_permission, has_own_updaters, needs_portable_paths};
use updraft_protocol::names::{FileName, Product, ReleaseId};
use updraft_protocol::release::{ArtifactFormat, Release};
use updraft_store::Store;

use super::foreign::{self, DetectedFormat};
use super::{PublishError, pack};

/// The `sha1` and `sha512` of a file.
fn hashes(file: &mut NamedTempFile) -> io::Result<BTreeMap<String, String>> {
    let mut contexts = [("sha1", &SHA1_FOR_LEGACY_USE_ONLY), ("sha512", &SHA512)]
        .map(|(name, algorithm)| (name, Context::new(algorithm)));
    file.rewind()?;
    let mut chunk = vec![0; 1 << 18];
    loop {
        let length = file.read(&mut chunk)?;
        if length == 0 {
            break;
        }
        for (_, context) in &mut contexts {
            context.update(&chunk[..length]);
        }
    }
    Ok(contexts.map(|(name, context)| (name.to_owned(), HEXLOWER.encode(context.finish().as_ref()))).into())
}

/// An artifact that is not in the store yet.
#[derive(Debug)]
pub(super) struct BuiltArtifact {
    pub(super) temp: NamedTempFile,
    pub(super) packed: ArtifactInfo,
    pub(super) format: ArtifactFormat,
    pub(super) name: FileName,
    /// Warning messages for the publisher.
    pub(super) warnings: Vec<String>,
    /// Extra hashes of the artifact, for update clients other than Updraft.
    pub(super) hashes: BTreeMap<String, String>,
    /// The reason why the release's programs will not run on its machines, if such a problem was found.
    run_problem: Option<String>,
}

impl BuiltArtifact {
    /// Creates the artifact for a directory that was packed into `temp`.
    pub(super) fn tree(temp: NamedTempFile, packed: ArtifactInfo, id: &ReleaseId) -> Result<Self, PublishError> {
        let name = format!("{}-{}-{}.tar.zst", id.product, id.version, id.platform);
        Ok(Self::new(temp, packed, ArtifactFormat::TarZst, name.parse().map_err(PublishError::FileName)?, Vec::new()))
    }

    /// Creates the artifact for a single file or archive that was copied to `temp`.
    pub(super) fn file(
        mut temp: NamedTempFile,
        request: &PublishRequest,
        store: &Store,
        progress: &mut dyn FnMut(&ArchiveProgress),
    ) -> Result<Self, PublishError> {
        let path = &request.path;
        let about = |error: ArchiveError| error.with_path(path);
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let DetectedFormat { archive, packed } = foreign::detect(temp.path(), &name).map_err(about)?;
        if let Some(archive) = archive
            && (request.strip_top || !is_published_as_file(request))
        {
            let scratch = store.temp_dir().map_err(PublishError::Temporary)?;
            let mut made = store.temp_file().map_err(PublishError::Temporary)?;
            let packed = foreign::unpack(temp.path(), archive, scratch.path(), progress)
                .map_err(PublishError::from)
                .and_then(|()| pack(scratch.path(), request, made.as_file_mut(), progress));
            // The tree may have read-only directories.
            atomic::remove_tree(scratch.path()).map_err(PublishError::Temporary)?;
            let packed = packed.map_err(|error| match error {
                PublishError::Archive(error) => about(error).into(),
                error => error,
            })?;
            return Self::tree(made, packed, &request.id());
        }
        if request.strip_top {
            return Err(ArchiveError::NoTopDirectory(path.clone()).into());
        }
        let (name, warnings) = sanitise_name(&name)?;
        let inspected = updraft_archive::inspect(temp.path(), ArtifactFormat::File, progress).map_err(about)?;
        let hashes = hashes(&mut temp).map_err(PublishError::Temporary)?;
        let run_problem = if request.as_file {
            None
        } else {
            packed.map(|what| {
            format!("`{name}` is {what}: it would be installed as one file that nobody unpacks. Publish the directory itself, or a tar archive of it")
        })
        };
        let built = Self::new(temp, inspected, ArtifactFormat::File, name, warnings);
        Ok(Self { hashes, run_problem: run_problem.or(built.run_problem), ..built })
    }

    fn new(
        temp: NamedTempFile,
        packed: ArtifactInfo,
        format: ArtifactFormat,
        name: FileName,
        mut warnings: Vec<String>,
    ) -> Self {
        warnings.extend(packed.lints.warnings());
        let run_problem = packed.lints.missing_executable();
        Self { temp, packed, format, name, warnings, hashes: BTreeMap::new(), run_problem }
    }

    /// Checks that the release can work on its target platform. Fails if that platform cannot store its files, or if it
    /// has no working programs although the previous release had some. Otherwise a lack of programs is only a warning,
    /// because another program may run the content.
    pub(super) fn validate(
        mut self,
        request: &PublishRequest,
        view: &CatalogView,
        store: &Store,
    ) -> Result<Self, PublishError> {
        if let Some(refused) = self.packed.lints.portability_error()
            && needs_portable_paths(&request.platform)
        {
            return Err(ArchiveError::from(refused.clone()).into());
        }
        // A mounted script is run by a program in the container.
        self.run_problem.take_if(|_| request.platform.is_compose());
        let moving = self.packed.lints.top_dir_warning();
        let is_suspect = !request.yes && (self.run_problem.is_some() || moving.is_some());
        let previous = is_suspect.then(|| PreviousRelease::find(request, view, store)).flatten();
        if let Some(previous) = previous.filter(|previous| previous.survey.has_executable()) {
            let moves = if previous.survey.top_dir_warning().is_none() { moving.as_ref() } else { None };
            if let Some(why) = self.run_problem.as_ref().or(moves) {
                return Err(PublishError::LosesPrograms { why: why.clone(), before: previous.version.clone() });
            }
        }
        self.warnings.extend(self.run_problem.take().into_iter().chain(moving));
        let policy = view.channels.get(&(request.product.clone(), request.channel.clone()));
        if policy.is_some_and(|policy| !policy.assigned_to.is_empty()) {
            self.warnings.extend(program_warning(&request.id(), self.format, &self.name, &self.packed.lints));
        }
        Ok(self)
    }
}

/// A warning if a release lacks the program that the package's unit starts for an assigned product.
fn program_warning(id: &ReleaseId, format: ArtifactFormat, file_name: &FileName, lints: &TreeLints) -> Option<String> {
    let ReleaseId { product, version, platform } = id;
    let has_program = match format {
        ArtifactFormat::File => file_name.as_str() == product.as_str(),
        ArtifactFormat::TarZst => lints.has_program(product.as_str()),
    };
    (!has_program && !platform.is_compose() && has_execute_permission(platform)).then(|| {
        format!(
            "{product} {version} has no executable `{product}` at its top level, so machines that were set up with --assigned cannot start it"
        )
    })
}

/// Warnings about the builds of a version that are about to be assigned. Reads those that are stored and not too large.
pub fn assignment_warnings(product: &Product, version: &Version, view: &CatalogView, store: &Store) -> Vec<String> {
    /// Size up to which an artifact is read within seconds.
    const MAX_INSPECTED_BYTES: u64 = 1 << 30;
    let builds = view.releases_of(product).iter().filter(|build| build.id.version == *version);
    let warning = |build: &Release| {
        let stored = store.get(&build.artifact).filter(|stored| stored.is_complete())?;
        let lints = updraft_archive::inspect(stored.path(), build.format, &mut |_| ()).ok()?.lints;
        program_warning(&build.id, build.format, &build.file_name, &lints)
    };
    builds.filter(|build| build.content.length <= MAX_INSPECTED_BYTES).filter_map(|build| warning(build)).collect()
}

/// The release that a channel pointed to before this publication. Not used for releases that are a single file.
struct PreviousRelease {
    version: Version,
    survey: TreeLints,
}

impl PreviousRelease {
    /// Inspects the previous release, if this node has its artifact.
    fn find(request: &PublishRequest, view: &CatalogView, store: &Store) -> Option<Self> {
        let id = &request.id();
        let policy = view.channels.get(&(id.product.clone(), request.channel.clone()))?;
        let release = view.release(&id.product, policy.newest_version()?, &id.platform)?;
        let stored = store
            .get(&release.artifact)
            .filter(|stored| stored.is_complete() && release.format != ArtifactFormat::File)?;
        let survey = updraft_archive::lint(stored.path(), release).ok()?;
        Some(Self { version: release.id.version.clone(), survey })
    }
}

/// Whether an archive is published unchanged as a single file, for an update client other than Updraft. True if the
/// request says so, has attributes such as a signature, or is for a system where most programs bring their own updater.
fn is_published_as_file(request: &PublishRequest) -> bool {
    request.as_file || !request.attributes.is_empty() || has_own_updaters(&request.platform)
}

/// Returns the name under which a single file is installed, with forbidden characters replaced by `-`, and warnings for
/// the publisher.
fn sanitise_name(name: &str) -> Result<(FileName, Vec<String>), PublishError> {
    let error = match name.parse() {
        Ok(plain) => return Ok((plain, Vec::new())),
        Err(error) => error,
    };
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '+' | '-');
    let words: Vec<&str> = name.split(|c| !is_plain(c)).filter(|word| !word.is_empty()).collect();
    let plain: FileName = words.join("-").parse().map_err(|_| PublishError::FileName(error))?;
    let warning = format!("the file is installed as `{plain}`");
    Ok((plain, vec![warning]))
}

/// Returns the single subdirectory of `path`. Fails unless that subdirectory is the only entry.
pub(super) fn top_directory(path: &Path) -> Result<PathBuf, PublishError> {
    let failed = |source| PublishError::Source { path: path.to_owned(), source };
    let mut entries = std::fs::read_dir(path).map_err(failed)?;
    match (entries.next().transpose().map_err(failed)?, entries.next()) {
        (Some(only), None) if only.file_type().map_err(failed)?.is_dir() => Ok(only.path()),
        _ => Err(ArchiveError::NoTopDirectory(path.to_owned()).into()),
    }
}
