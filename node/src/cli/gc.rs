//! `updraft gc`: removes unneeded files, and shows why the others are kept.

use clap::Args;
use updraft_api::gc::{DiskView, GcArtifact, GcTree, GcView};
use updraft_api::messages::ApiRequest;
use updraft_protocol::names::{Platform, Product};
use updraft_protocol::units::bytes;

use super::output::{Painter, Style};
use super::table::{Cell, Table};
use super::{CommandError, ExitCode, GlobalArgs, Output, api};

#[derive(Debug, Args)]
pub(crate) struct GcArgs {
    /// Only show what would be removed
    #[arg(long)]
    pub dry_run: bool,
}

/// Collects garbage, or shows what a collection would remove.
pub(crate) fn run(args: &GcArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let view: GcView = api::call(&global.data_dir()?, &ApiRequest::Gc { dry_run: args.dry_run }, output)?;
    output.print(&view, render)?;
    output.warn_all(&view.warnings);
    output.note(summary(&view));
    output.note(format_args!("the node takes {}", disk_usage(&view.disk)));
    Ok(ExitCode::Ok)
}

fn render(view: &GcView, painter: Painter) -> String {
    if view.artifacts.is_empty() && view.trees.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["WHAT", "PRODUCT", "VERSION", "SIZE", "VERDICT", "WHY"]);
    let verdict = |goes: bool| match (goes, view.dry_run) {
        (true, true) => Cell::new("would go").styled(Style::Warn),
        (true, false) => Cell::new("gone").styled(Style::Warn),
        (false, _) => Cell::new("stays"),
    };
    for GcArtifact { product, version, platform, size_bytes, goes, reason, sha256 } in &view.artifacts {
        let version = version.clone().unwrap_or_else(|| sha256.short());
        let version = match platform.as_ref().filter(|platform| **platform != Platform::any()) {
            Some(platform) => format!("{version} {platform}"),
            None => version,
        };
        let product = Cell::new(product.as_ref().map(Product::as_str).unwrap_or_default());
        let size = Cell::number(bytes(*size_bytes));
        table.row(vec![Cell::new("artifact"), product, Cell::new(version), size, verdict(*goes), Cell::new(reason)]);
    }
    for GcTree { product, place, name, size_bytes, goes, reason, .. } in &view.trees {
        let kind = Cell::new(if place == "releases" { "release" } else { place.as_str() });
        let size = Cell::number(bytes(*size_bytes));
        table.row(vec![kind, Cell::new(product.as_str()), Cell::new(name), size, verdict(*goes), Cell::new(reason)]);
    }
    table.render(painter)
}

/// Renders the node's disk usage by category.
pub(super) fn disk_usage(view: &DiskView) -> String {
    let DiskView { artifacts_bytes, releases_bytes, kept_bytes, unfinished_bytes, other_bytes } = *view;
    let parts = [artifacts_bytes, releases_bytes, kept_bytes, unfinished_bytes, other_bytes];
    let all = bytes(parts.iter().fold(0_u64, |sum, part| sum.saturating_add(*part)));
    let [artifacts, releases, kept, unfinished, other] = parts.map(bytes);
    format!(
        "{all}: {artifacts} of artifacts, {releases} of releases, {kept} kept, {unfinished} unfinished, {other} else"
    )
}

fn summary(view: &GcView) -> String {
    let freed = bytes(view.bytes_freed);
    let freed = match (view.bytes_freed, view.dry_run) {
        (0, _) => "nothing to remove".to_owned(),
        (_, true) => format!("{freed} would be freed"),
        (_, false) => format!("{freed} freed"),
    };
    let cached = bytes(view.cache_bytes);
    match view.cache_limit_bytes {
        Some(limit) if view.cache_bytes > limit => {
            format!("{freed}; {cached} of artifacts stay, over the limit of {}: each is needed", bytes(limit))
        }
        Some(limit) => format!("{freed}; {cached} of artifacts stay, of {} allowed", bytes(limit)),
        None => format!("{freed}; {cached} of artifacts stay"),
    }
}

#[cfg(test)]
mod tests {
    use updraft_api::views::Schema;
    use updraft_protocol::digest::Digest;

    use super::*;

    fn view(dry_run: bool) -> GcView {
        let artifact = |version: Option<&str>, goes: bool, reason: &str| GcArtifact {
            sha256: Digest::from([0xab; 32]),
            product: version.map(|_| "app".parse().expect("a name")),
            version: version.map(str::to_owned),
            platform: version.map(|_| Platform::any()),
            size_bytes: 2048,
            goes,
            reason: reason.to_owned(),
        };
        let tree = |place: &str, name: &str, goes: bool, reason: &str| GcTree {
            directory: "/opt/app".into(),
            product: "app".parse().expect("a name"),
            place: place.to_owned(),
            name: name.to_owned(),
            size_bytes: 4096,
            goes,
            reason: reason.to_owned(),
            pid: None,
        };
        GcView {
            schema: Schema,
            dry_run,
            bytes_freed: 6144,
            cache_bytes: 2048,
            cache_limit_bytes: Some(1024),
            artifacts: vec![artifact(Some("2.0.0"), false, "is installed"), artifact(None, true, "nothing needs it")],
            trees: vec![
                tree("releases", "1.0.0-abababab", true, "nothing needs it"),
                tree("kept", "0.9.0-abababab", false, "was written there"),
            ],
            disk: DiskView::default(),
            warnings: Vec::new(),
        }
    }

    #[test]
    fn removed_and_kept_files_share_one_table() {
        let expected = "\
WHAT      PRODUCT  VERSION            SIZE  VERDICT   WHY
artifact  app      2.0.0           2.0 KiB  stays     is installed
artifact  -        abababab        2.0 KiB  would go  nothing needs it
release   app      1.0.0-abababab  4.0 KiB  would go  nothing needs it
kept      app      0.9.0-abababab  4.0 KiB  stays     was written there
";
        assert_eq!(render(&view(true), Painter::new(false)), expected);
    }

    #[test]
    fn the_summary_reports_an_exceeded_limit() {
        assert_eq!(
            summary(&view(false)),
            "6.0 KiB freed; 2.0 KiB of artifacts stay, over the limit of 1.0 KiB: each is needed"
        );
    }
}
