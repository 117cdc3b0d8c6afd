//! Commands for the releases on one machine: `updraft install`, `rollback`, `hold`, `unhold` and `verify`.

use std::fmt::Write as _;

use clap::Args;
use semver::Version;
use updraft_api::messages::ApiRequest;
use updraft_api::results::{HoldView, InstallView, VerifyRow, VerifyView};
use updraft_protocol::names::{Product, parse_version};

use super::channel::{ChannelSpec, parse_spec};
use super::release_spec::ReleaseSpec;
use super::{CommandError, ExitCode, GlobalArgs, Output, api};

#[derive(Debug, Args)]
pub(crate) struct InstallArgs {
    /// The release [default version: the one that the channel offers]
    #[arg(value_name = "PRODUCT[@VERSION]")]
    release: ReleaseSpec,
    /// Do not wait for the staged rollout, a maintenance window, the pre-install hook or a turn in a rolling update.
    /// Pauses, halts, yanks, security floors and holds on the product still apply
    #[arg(long)]
    now: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    /// The product, and its channel if this machine follows several
    #[arg(value_name = "PRODUCT[:CHANNEL]", value_parser = parse_spec)]
    install: ChannelSpec,
    /// Roll back to this version [default: the previous one]
    #[arg(long, value_name = "V", value_parser = parse_version)]
    to: Option<Version>,
    /// Do not hold the current version, so that the channel can install it again
    #[arg(long)]
    no_hold: bool,
    /// Roll back even to a release that is yanked or below the security floor
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation; required without a terminal
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct HoldArgs {
    /// The product
    product: Product,
    /// Block only this version [default: every update]
    #[arg(long, value_name = "V", value_parser = parse_version)]
    version: Option<Version>,
    /// The reason, shown by `updraft status`
    #[arg(long, value_name = "TEXT", default_value = "an operator asked for it")]
    reason: String,
}

#[derive(Debug, Args)]
pub(crate) struct UnholdArgs {
    /// The product
    product: Product,
    /// Release only the hold on this version [default: all holds]
    #[arg(long, value_name = "V", value_parser = parse_version)]
    version: Option<Version>,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// The product
    product: Product,
}

/// Installs a release now, instead of waiting for the node to do it.
pub(crate) fn install(args: InstallArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let request = ApiRequest::Install { product: args.release.product, version: args.release.version, now: args.now };
    switch_release("installed", &request, global, output)
}

/// Rolls back to an older release that is still on disk. By default puts a hold on the current version, which would
/// otherwise be reinstalled at once.
pub(crate) fn roll_back(
    args: RollbackArgs,
    global: &GlobalArgs,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    let to = args.to.as_ref().map_or_else(|| "the previous release".to_owned(), ToString::to_string);
    let ChannelSpec { product, channel } = args.install;
    if !output.confirm(args.yes, &format!("Roll {product} back to {to}?"))? {
        output.note("nothing was changed");
        return Ok(ExitCode::NothingToDo);
    }
    let request = ApiRequest::Rollback { product, channel, to: args.to, hold: !args.no_hold, force: args.force };
    switch_release("rolled back to", &request, global, output)
}

fn switch_release(
    done: &str,
    request: &ApiRequest,
    global: &GlobalArgs,
    output: &mut Output,
) -> Result<ExitCode, CommandError> {
    let view: InstallView = api::call(&global.data_dir()?, request, output)?;
    output.print(&view, |view, _| {
        let before = view.from.as_ref().map_or_else(String::new, |from| format!(" (before: {from})"));
        format!("{done} {} {}{before}\n  {}\n", view.product, view.to, view.directory.join("current").display())
    })?;
    Ok(ExitCode::Ok)
}

/// Blocks one version, or every update, of a product.
pub(crate) fn hold(args: HoldArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let request = ApiRequest::Hold { product: args.product, version: args.version, reason: args.reason };
    let view: HoldView = api::call(&global.data_dir()?, &request, output)?;
    output.print(&view, |view, _| render_holds(view))?;
    Ok(ExitCode::Ok)
}

/// Removes the holds on a product, or on one of its versions.
pub(crate) fn unhold(args: UnholdArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let request = ApiRequest::Unhold { product: args.product, version: args.version };
    let view: HoldView = api::call(&global.data_dir()?, &request, output)?;
    output.print(&view, |view, _| render_unhold(view))?;
    Ok(ExitCode::Ok)
}

fn render_holds(view: &HoldView) -> String {
    let mut text = String::new();
    for row in &view.held {
        let product = &view.product;
        let what = match &row.version {
            Some(version) => format!("{product} {version}"),
            None => format!("every update of {product}"),
        };
        let _ = writeln!(text, "{what} is held: {}", row.reason);
    }
    text
}

fn render_unhold(view: &HoldView) -> String {
    match view.held.as_slice() {
        [] => format!("updates of {} are installed again\n", view.product),
        _ => format!("lifted; still held:\n{}", render_holds(view)),
    }
}

/// Checks that the files of an installed release match the published ones.
pub(crate) fn verify(args: VerifyArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let view: VerifyView = api::call(&global.data_dir()?, &ApiRequest::Verify { product: args.product }, output)?;
    output.print(&view, |view, _| render_verify(view))?;
    let all_intact = view.installs.iter().all(is_intact);
    Ok(if all_intact { ExitCode::Ok } else { ExitCode::VerificationFailed })
}

fn is_intact(install: &VerifyRow) -> bool {
    install.damage.is_none() && install.changed.is_none()
}

fn render_verify(view: &VerifyView) -> String {
    let mut text = String::new();
    for install in &view.installs {
        let found = if is_intact(install) { "every file is" } else { "not every file is" };
        let product = &view.product;
        let version = &install.version;
        let directory = install.directory.display();
        let _ = writeln!(text, "{product} {version} in {directory}: {found} as it was published");
        for (what, files) in [
            ("to be repaired", &install.damage),
            ("changed since the install", &install.changed),
            ("added since the install", &install.foreign),
        ] {
            if let Some(files) = files {
                let _ = writeln!(text, "  {what}: {files}");
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use updraft_api::results::HoldRow;
    use updraft_api::views::Schema;

    use super::*;

    #[test]
    fn unhold_prints_its_effect() {
        let row =
            HoldRow { directory: "/opt/app".into(), version: Some("1.2.0".to_owned()), reason: "slow".to_owned() };
        let view = |held| HoldView { schema: Schema, product: "app".parse().expect("a name"), held };
        assert_eq!(render_unhold(&view(Vec::new())), "updates of app are installed again\n");
        assert_eq!(render_unhold(&view(vec![row])), "lifted; still held:\napp 1.2.0 is held: slow\n");
    }
}
