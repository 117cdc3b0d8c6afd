//! `updraft publish` and `retire`: changes to a product's releases, signed locally and published by the seed.

use std::fmt::Write as _;

use clap::Args;
use updraft_api::messages::{ApiRequest, PublishRequest, RetireRequest};
use updraft_api::results::{PublishView, RetireView};
use updraft_platform::access;
use updraft_protocol::names::{Platform, normalise_platform};
use updraft_protocol::units::{bytes, parse_duration, percent};

use super::channel::wait::{self, WaitArgs};
use super::compose::BundleFlags;
use super::publisher::SeedFlags;
use super::{CommandError, ExitCode, GlobalArgs, Output, absolute, attributes};

/// The environment variable in which reproducible builds pass the time of their source code's last change.
const SOURCE_DATE_EPOCH: &str = "SOURCE_DATE_EPOCH";

#[derive(Debug, Args)]
pub(crate) struct PublishArgs {
    #[command(flatten)]
    request: PublishRequest,
    #[command(flatten)]
    bundle: BundleFlags,
    /// An attribute for other update clients, such as sparkle.version=1234; repeatable. KEY=@FILE reads the value from
    /// a file. PATH.sig is added automatically if `tauri build` made it
    #[arg(long = "attribute", value_name = "KEY=VALUE|@FILE", conflicts_with = "strip_top")]
    attributes: Vec<String>,
    /// Follow the rollout for at most this long, and exit with its result, as `channel wait` does [default: 30m]
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = wait::DEFAULT_TIMEOUT)]
    #[arg(value_parser = parse_duration, conflicts_with = "dry_run")]
    wait: Option<u64>,
    #[command(flatten)]
    seed: SeedFlags,
}

#[derive(Debug, Args)]
pub(crate) struct RetireArgs {
    #[command(flatten)]
    request: RetireRequest,
    #[command(flatten)]
    seed: SeedFlags,
}

impl PublishArgs {
    /// Validates the arguments. The path in the returned request is absolute and exists.
    pub(super) fn request(self) -> Result<(PublishRequest, SeedFlags), CommandError> {
        let Self { mut request, attributes, seed, .. } = self;
        request.path = absolute(&request.path)?;
        let path = &request.path;
        if path.to_str().is_none() {
            return Err(CommandError::usage(format!("the path '{}' is not UTF-8", path.display()))
                .with_hint("rename it, or name it through a symbolic link"));
        }
        if let Err(error) = std::fs::metadata(path) {
            let reason = access::explain(path, &error);
            return Err(CommandError::usage(format!("cannot publish {}: {reason}", path.display()))
                .with_hint("name a directory to pack, or a file to publish as it is"));
        }
        if request.min_from.as_ref().is_some_and(|from| *from >= request.version) {
            return Err(CommandError::usage(format!("--min-from must be lower than the version {}", request.version)));
        }
        if !request.yes
            && let Some(canonical) = canonical_name(&request.platform)
        {
            let platform = &request.platform;
            return Err(CommandError::usage(format!(
                "machines know the platform {platform} as {canonical}; say --platform {canonical}"
            ))
            .with_hint(format!("if {platform} is in the settings of your machines, add --yes")));
        }
        request.attributes = attributes::read(&attributes)?;
        if path.is_file() && !request.strip_top {
            attributes::add_signature(path, &mut request.attributes);
        }
        let from_environment = source_date_epoch(std::env::var(SOURCE_DATE_EPOCH).ok().as_deref())?;
        request.source_date_epoch = request.source_date_epoch.or(from_environment);
        Ok((request, seed))
    }
}

/// The canonical name of `platform`; `None` if it already has that name.
fn canonical_name(platform: &Platform) -> Option<String> {
    let mut parts = platform.as_str().splitn(3, '-');
    let names = (parts.next()?, parts.next()?);
    let (system, machine) = normalise_platform(names.0, names.1);
    let format = parts.next().map(|format| format!("-{format}")).unwrap_or_default();
    ((system, machine) != names).then(|| format!("{system}-{machine}{format}"))
}

/// Parses the value of `SOURCE_DATE_EPOCH` as <https://reproducible-builds.org/specs/source-date-epoch/> specifies.
/// `None` if it is unset or empty.
fn source_date_epoch(text: Option<&str>) -> Result<Option<i64>, CommandError> {
    let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(None) };
    text.parse().map(Some).map_err(|_| {
        CommandError::usage(format!("{SOURCE_DATE_EPOCH} is '{text}', which is not a number of seconds since 1970"))
            .with_hint("unset it, or set it to the time of the source: git log -1 --format=%ct")
    })
}

pub(crate) fn run(mut args: PublishArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let bundle = args.bundle.build(&mut args.request, output)?;
    let data_dir = global.data_dir()?;
    let wait = args.wait.map(|timeout_s| WaitArgs::after(&args.request, timeout_s));
    let (request, mut seed) = args.request()?;
    // A ticket that may not watch fails before anything is published.
    let global = GlobalArgs { seed: if wait.is_some() { seed.remote_seed()? } else { None }, ..global.clone() };
    let response = seed.submit::<PublishView>(&data_dir, ApiRequest::Publish(Box::new(request)), output)?;
    drop(bundle);
    output.print(&response.view, |view, _| render(view))?;
    output.warn_all(&response.view.warnings);
    if response.view.timestamp_version.is_some() {
        response.note_if_offline(output);
    }
    wait.map_or(Ok(ExitCode::Ok), |wait| wait::follow(&wait, &mut wait::seed_api(&global), output))
}

fn render(view: &PublishView) -> String {
    let done = match view.timestamp_version {
        Some(_) => "published",
        None if view.dry_run => "would publish",
        None => "already published:",
    };
    let mut text = format!(
        "{done} {} {} ({}) on {}\n  {}, unpacks to {} in {} entries; {} {}\n  sha256 {}\n",
        view.product,
        view.version,
        view.platform,
        view.channel,
        bytes(view.size_bytes),
        bytes(view.content_bytes),
        view.entries,
        view.pieces,
        if view.pieces == 1 { "piece" } else { "pieces" },
        view.sha256
    );
    if let Some(rollout) = &view.rollout {
        let _ = writeln!(text, "  goes to {rollout}");
    }
    if view.awaits_approval {
        let PublishView { product, version, channel, .. } = view;
        let _ = writeln!(text, "  waits for approval: updraft channel promote {product} {version} --to {channel}");
    }
    for patch in &view.patches {
        let percent = percent(patch.size_bytes, view.size_bytes);
        let _ = writeln!(text, "  patch from {}: {}, {percent} % of it", patch.from, bytes(patch.size_bytes));
    }
    text
}

/// Retires old releases: removes them from a product's release list, and re-signs the list with a validity of one year.
pub(crate) fn retire(args: RetireArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let response = args.seed.submit::<RetireView>(&global.data_dir()?, ApiRequest::Retire(args.request), output)?;
    output.print(&response.view, |view, _| render_retired(view))?;
    if response.view.timestamp_version.is_some() {
        response.note_if_offline(output);
    }
    Ok(ExitCode::Ok)
}

fn render_retired(view: &RetireView) -> String {
    let done = if view.timestamp_version.is_some() { "retired" } else { "would retire" };
    let versions = if view.retired.is_empty() { "nothing".to_owned() } else { view.retired.join(", ") };
    let mut text = format!("{done} of {}: {versions}\n", view.product);
    if let (Some(_), Some(expires_at)) = (view.timestamp_version, view.expires_at) {
        let _ = writeln!(text, "  its list of releases is signed until {expires_at}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_platform_that_no_machine_has_is_recognised() {
        let canonical = |name: &str| canonical_name(&name.parse().expect("a platform"));
        assert_eq!(canonical("linux-amd64").as_deref(), Some("linux-x86_64"));
        assert_eq!(canonical("darwin-arm64-dmg").as_deref(), Some("macos-aarch64-dmg"));
        for name in ["any", "linux-x86_64", "linux-x86_64-deb", "macos-universal", "board-7"] {
            assert_eq!(canonical(name), None, "{name}");
        }
    }
}
