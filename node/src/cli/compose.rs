//! Compose applications: `updraft publish --compose` and `--image`, and `updraft compose`, which their services run.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use serde_json::json;
use tempfile::TempDir;
use updraft_api::messages::PublishRequest;
use updraft_installer::containers::{Application, ContainersError};
use updraft_platform::containers as system;
use updraft_protocol::names::{Platform, Product, normalise_platform};
use updraft_publisher::compose::{BundleError, ComposeSource};

use super::{CommandError, ExitCode, Output, absolute};

/// The flags of `updraft publish` that take the place of its path.
#[derive(Debug, Args)]
pub(super) struct BundleFlags {
    /// Publish a Compose file with its images, for machines that were set up with --containers
    #[arg(long, value_name = "FILE", conflicts_with_all = ["path", "image", "strip_top", "as_file", "attributes"])]
    compose: Option<PathBuf>,
    /// Publish one container image as such an application: a name in a registry, an archive of `docker save`, an OCI
    /// layout, or docker-daemon:NAME
    #[arg(long, value_name = "IMAGE", conflicts_with_all = ["path", "strip_top", "as_file", "attributes"])]
    image: Option<String>,
}

impl From<BundleError> for CommandError {
    fn from(error: BundleError) -> Self {
        match error {
            BundleError::Refused(_)
            | BundleError::RefusedImage { .. }
            | BundleError::WouldLoseData { .. }
            | BundleError::NoImage(_) => Self::usage(error.to_string()),
            _ => Self::error(error.to_string()),
        }
    }
}

/// The processor that `--platform` asks for; that of this machine if the flag is missing.
fn architecture(platform: &Platform) -> Result<&str, CommandError> {
    match platform.as_str().split('-').collect::<Vec<_>>()[..] {
        ["any"] => Ok(std::env::consts::ARCH),
        ["linux", arch] | ["linux", arch, "compose"] => Ok(normalise_platform("linux", arch).1),
        _ => Err(CommandError::usage(format!("containers do not run on {platform}"))
            .with_hint("say --platform linux-x86_64 or --platform linux-aarch64")),
    }
}

impl BundleFlags {
    /// Makes the release that the flags describe, if any, and points `request` at it. The release is removed with the
    /// returned directory.
    pub(super) fn build(
        &self,
        request: &mut PublishRequest,
        output: &mut Output,
    ) -> Result<Option<TempDir>, CommandError> {
        let source = match (&self.compose, &self.image) {
            (Some(file), _) => ComposeSource::read(&absolute(file)?)?,
            (None, Some(image)) => ComposeSource::of_image(image, &absolute(Path::new("."))?),
            (None, None) => return Ok(None),
        };
        if !source.permissions.is_empty() {
            let file = system::PERMISSIONS_FILE;
            let line = format!("allow.{} = {}", json!(request.product), json!(source.permissions));
            output.warn(&format!("machines refuse this release unless their {file} has: {line}"));
        }
        // /tmp is often in memory, and images are large.
        let on_disk =
            Some(PathBuf::from("/var/tmp")).filter(|path| path.is_dir() && std::env::var_os("TMPDIR").is_none());
        let parent = on_disk.unwrap_or_else(std::env::temp_dir);
        let scratch = tempfile::tempdir_in(&parent).map_err(|error| CommandError::cannot_write(&parent, &error))?;
        updraft_platform::file::create_private_dirs(&scratch.path().join("private"))
            .map_err(|error| CommandError::cannot_write(&parent, &error))?;
        let arch = architecture(&request.platform)?.to_owned();
        request.path = scratch.path().join("private/release");
        request.platform =
            format!("linux-{arch}-compose").parse().map_err(|error| CommandError::usage(format!("{error}")))?;
        // A fixed modification time makes the artifact reproducible, so that a publication can be repeated.
        request.source_date_epoch = Some(0);
        source.write(&request.path, &arch, &mut |line| output.note(line))?;
        Ok(Some(scratch))
    }
}

#[derive(Debug, Args)]
pub(crate) struct ComposeArgs {
    action: ComposeAction,
    /// The assigned product
    product: Product,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ComposeAction {
    /// Start the installed release, and end when one of its containers fails
    Run,
    /// Remove the containers
    Down,
    /// Remove the containers and the images; volumes stay
    Purge,
}

pub(crate) fn run(args: ComposeArgs) -> Result<ExitCode, CommandError> {
    let result = match (args.action, Application::new(args.product)) {
        (ComposeAction::Run, application) => Err(application.map_or(ContainersError::NotSetUp, |one| one.run())),
        (ComposeAction::Down, Some(application)) => application.down(),
        (ComposeAction::Purge, Some(application)) => application.purge(),
        // Nothing was started, and the product must still be removable.
        (_, None) => Ok(()),
    };
    result.map(|()| ExitCode::Ok).map_err(|error| {
        // The node reports this text as the reason of the failure.
        system::notify(&format!("STATUS={}", error.to_string().replace(char::is_control, " ")));
        CommandError::error(error.to_string())
    })
}
