//! `updraft history`: the node's history, newest first.

use clap::Args;
use updraft_api::messages::ApiRequest;
use updraft_api::views::HistoryView;
use updraft_protocol::names::Product;

use super::output::{Painter, Style};
use super::table::{Cell, Table};
use super::{CommandError, ExitCode, GlobalArgs, Output, api};

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// Only installs of this product
    pub product: Option<Product>,
    /// Show only the newest N entries
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub limit: u32,
    /// Show only the audit trail: what a user, a ticket or a key has done
    #[arg(long)]
    pub audit: bool,
    #[command(flatten)]
    pub join: super::remote::JoinFlag,
}

pub(crate) fn run(args: &HistoryArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let request = ApiRequest::History { product: args.product.clone(), limit: args.limit, audit: args.audit };
    let view: HistoryView = api::call_seed(global, &request, output)?;
    output.print(&view, render)?;
    if view.entries.is_empty() {
        output.note("nothing happened yet");
    }
    Ok(ExitCode::Ok)
}

fn render(view: &HistoryView, painter: Painter) -> String {
    let mut table = Table::new(&["TIME", "PRODUCT", "VERSION", "WHAT", "BY", "DETAIL"]);
    for row in &view.entries {
        let good = matches!(row.kind.as_str(), "installed" | "published" | "fetch_complete" | "member_joined");
        let style = if good { Style::Good } else { Style::Warn };
        let product = Cell::new(row.product.as_ref().map(Product::as_str).unwrap_or_default());
        let version = Cell::new(row.version.as_ref().map(ToString::to_string).unwrap_or_default());
        let kind = Cell::new(&row.kind).styled(style);
        let by = Cell::new(row.by.to_string());
        table.row(vec![Cell::new(row.at.to_string()), product, version, kind, by, Cell::reason(&row.text)]);
    }
    table.render(painter)
}
