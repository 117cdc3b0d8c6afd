//! `updraft releases`: lists the releases known to the node.

use clap::Args;
use updraft_api::messages::ApiRequest;
use updraft_api::traffic::format_copies;
use updraft_api::views::{ReleaseRow, ReleasesView};
use updraft_protocol::names::Product;
use updraft_protocol::units::{bytes, percent};

use super::output::{Painter, Style};
use super::table::{Cell, Table};
use super::{CommandError, ExitCode, GlobalArgs, Output, api};

#[derive(Debug, Args)]
pub(crate) struct ReleasesArgs {
    /// Only releases of this product
    pub product: Option<Product>,
}

pub(crate) fn run(args: ReleasesArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let view: ReleasesView = api::call(&global.data_dir()?, &ApiRequest::Releases { product: args.product }, output)?;
    output.print(&view, render)?;
    if view.releases.is_empty() {
        output.note("no releases are known; publish one at the seed, or wait for the first head (`updraft status`)");
    }
    Ok(ExitCode::Ok)
}

fn render(view: &ReleasesView, painter: Painter) -> String {
    let mut table = Table::new(&["PRODUCT", "VERSION", "PLATFORM", "CHANNELS", "SIZE", "ROLLOUT", "LOCAL", "SENT"]);
    for row in &view.releases {
        let channels: Vec<_> = row.channels.iter().map(ToString::to_string).collect();
        let product = Cell::new(row.product.as_str());
        let platform = Cell::new(row.platform.as_str());
        let version = Cell::new(&row.version);
        let channels = Cell::new(channels.join(","));
        let size = Cell::number(bytes(row.size_bytes));
        let rollout = Cell::number(rollout(row));
        table.row(vec![product, version, platform, channels, size, rollout, local(row), copies_sent(row)]);
    }
    table.render(painter)
}

/// Formats which machines may install the release, such as `10 %` or `10 %, ring=lab`.
fn rollout(row: &ReleaseRow) -> String {
    if row.channels.is_empty() {
        return String::new();
    }
    row.rollout_labels
        .iter()
        .fold(format!("{} %", row.rollout_percent), |text, label| format!("{text}, {}={}", label.key, label.value))
}

/// The number of copies of the release that this node has uploaded.
fn copies_sent(row: &ReleaseRow) -> Cell {
    let text = if row.bytes_sent == 0 {
        String::new()
    } else {
        format!("{} copies", format_copies(row.bytes_sent, row.size_bytes))
    };
    Cell::new(text)
}

fn local(row: &ReleaseRow) -> Cell {
    match row.bytes_local {
        0 => Cell::new("absent").styled(Style::Dim),
        all if all == row.size_bytes => Cell::new("complete").styled(Style::Good),
        part => Cell::new(format!("{} %", percent(part, row.size_bytes))),
    }
}
