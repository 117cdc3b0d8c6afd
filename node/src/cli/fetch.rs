//! `updraft fetch`: downloads and verifies an artifact without installing it.

use std::path::{Path, PathBuf};

use clap::Args;
use updraft_api::client::{ApiClient, decode};
use updraft_api::messages::ApiRequest;
use updraft_api::results::FetchView;
use updraft_platform::access;
use updraft_platform::atomic::{persist, with_temp_name};
use updraft_platform::file::{create_new, set_mode};
use updraft_protocol::names::Platform;
use updraft_protocol::units::bytes;

use super::release_spec::ReleaseSpec;
use super::{CommandError, ExitCode, GlobalArgs, Output, absolute, api};

#[derive(Debug, Args)]
pub(crate) struct FetchArgs {
    /// The release [default version: the one that the channel offers]
    #[arg(value_name = "PRODUCT[@VERSION]")]
    pub release: ReleaseSpec,
    /// The platform of the release [default: that of the node]
    #[arg(long, value_name = "PLATFORM")]
    pub platform: Option<Platform>,
    /// Write the release to this file
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

pub(crate) fn run(args: &FetchArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let data_dir = global.data_dir()?;
    let request = |output: Option<&Path>| {
        let product = args.release.product.clone();
        let version = args.release.version.clone();
        ApiRequest::Fetch { product, version, platform: args.platform.clone(), output: output.map(Path::to_owned) }
    };
    let view: FetchView = match &args.output {
        Some(file) => {
            let file = absolute(file)?;
            let failed = |error| CommandError::cannot_write(&file, &error);
            let parent = file.parent().filter(|parent| parent.is_dir()).ok_or_else(|| {
                CommandError::error(format!("cannot write {}: there is no such directory", file.display()))
            })?;
            access::may_write(parent).map_err(CommandError::error)?;
            // Fetch into the store first, so that an interrupted download leaves no file behind.
            let _stored: FetchView = api::call(&data_dir, &request(None), output)?;
            let (empty, temp) = with_temp_name(parent, |name| create_new(name, 0o600)).map_err(failed)?;
            set_mode(&empty, 0o644).map_err(failed)?;
            let client = ApiClient::connect(&data_dir)?;
            let request = request(Some(&temp));
            let written: FetchView = decode(api::call_with(client, &request, vec![empty], output)?)?;
            persist(temp, &file).map_err(failed)?;
            FetchView { path: file, ..written }
        }
        None => api::call(&data_dir, &request(None), output)?,
    };
    output.print(&view, |view, _| render(view))?;
    Ok(ExitCode::Ok)
}

fn render(view: &FetchView) -> String {
    let FetchView { product, version, platform, sha256, path, .. } = view;
    let size = bytes(view.size_bytes);
    format!("{} {} ({}), {}, verified\n  sha256 {}\n  {}\n", product, version, platform, size, sha256, path.display())
}
