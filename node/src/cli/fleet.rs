//! `updraft fleet`: the inventory of machines, with their versions and the reasons why some are outdated.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use clap::Args;
use updraft_api::fleet::{
    FleetNode, FleetProduct, FleetRequest, FleetView, GateName, MachineState, MachineStatus, OpenedBy,
};
use updraft_api::messages::ApiRequest;
use updraft_config::NodeRole;
use updraft_protocol::node_status::Label;

use super::output::{Painter, Style, printable};
use super::table::{Cell, Table};
use super::{CommandError, ExitCode, GlobalArgs, Output, api};

mod machine;

#[derive(Debug, Args)]
pub(crate) struct FleetArgs {
    #[command(flatten)]
    request: FleetRequest,
    #[command(flatten)]
    pub join: super::remote::JoinFlag,
    /// The subcommand; lists the machines by default
    #[command(subcommand)]
    command: Option<machine::MachineCommand>,
}

/// Maximum width of the table's column of labels, in characters. `--json` shows all labels.
const LABELS_WIDTH: usize = 32;

/// Lists the fleet, or runs a subcommand on one machine.
pub(crate) fn run(args: &FleetArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    if let Some(command) = &args.command {
        return machine::run(command, global, output);
    }
    let view = all_pages(&args.request, |page| api::call_seed(global, &ApiRequest::Fleet(page), output))?;
    output.print(&view, |view, painter| render(view, args.request.outdated, painter))?;
    if view.role == NodeRole::Peer {
        output.note("this node is a peer and knows only itself; the seed knows the fleet");
    } else if view.nodes_known == 0 {
        output.note("no machine has joined yet; `updraft ticket` prints a ticket to enrol machines");
    } else if view.nodes_matching == 0 && args.request.outdated {
        output.note("no machine found that lacks the release of its channel");
    } else if view.nodes_matching == 0 {
        output.note("no machine matches");
    }
    Ok(ExitCode::Ok)
}

/// Collects all pages of a query. One response cannot hold a large fleet.
fn all_pages<E>(
    request: &FleetRequest,
    mut query: impl FnMut(FleetRequest) -> Result<FleetView, E>,
) -> Result<FleetView, E> {
    let mut view = query(request.clone())?;
    while (view.nodes.len() as u64) < view.nodes_matching.min(request.limit.into()) {
        let offset = u32::try_from(view.nodes.len()).unwrap_or(u32::MAX);
        let page = query(FleetRequest { offset, limit: request.limit - offset, ..request.clone() })?.nodes;
        if page.is_empty() {
            break;
        }
        view.nodes.extend(page);
    }
    // A machine may have moved to a later page meanwhile.
    let mut listed = BTreeSet::new();
    view.nodes.retain(|node| listed.insert(node.peer_id.clone()));
    Ok(view)
}

fn render(view: &FleetView, why: bool, painter: Painter) -> String {
    let mut text = String::new();
    for paused in &view.paused {
        let why = paused.reason.as_ref().map(|reason| format!(": {}", printable(reason))).unwrap_or_default();
        let state = paused.halted.as_ref().map_or("is paused".to_owned(), |version| format!("has halted {version}"));
        let line = format!("{}:{} {state}{why}", paused.product, paused.channel);
        text += &painter.paint(Style::Warn, &line);
        text.push('\n');
    }
    if !view.paused.is_empty() {
        text.push('\n');
    }
    // The counts cover all machines, so a filtered list omits them. They are empty before the first install.
    let has_counts = !why && view.nodes_matching == view.nodes_known && !view.channels.is_empty();
    if has_counts {
        text += &render_counts(view, painter);
    }
    if view.nodes.is_empty() {
        return text;
    }
    if has_counts {
        text.push('\n');
    }
    text += &render_nodes(view, painter);
    if why {
        text += &render_outputs(&view.nodes);
    }
    let hidden = view.nodes_matching.saturating_sub(view.nodes.len() as u64);
    if hidden > 0 {
        let _ = writeln!(text, "{hidden} more machines; --limit shows more");
    }
    if view.nodes.iter().any(|node| node.state == Some(MachineState::Gone)) {
        text.push_str("`updraft fleet forget NAME` removes a machine that is gone for good\n");
    }
    text
}

fn render_counts(view: &FleetView, painter: Painter) -> String {
    let mut table = Table::new(&["PRODUCT", "CHANNEL", "RUNS", "STATE", "MACHINES"]);
    for channel in &view.channels {
        for row in &channel.counts {
            let product = Cell::new(channel.product.as_str());
            let name = Cell::new(channel.channel.as_str());
            let version = Cell::new(row.version.as_ref().map(ToString::to_string).unwrap_or_default());
            let state = state_cell(row.state, row.gate);
            table.row(vec![product, name, version, state, Cell::number(row.nodes.to_string())]);
        }
    }
    table.render(painter)
}

fn render_nodes(view: &FleetView, painter: Painter) -> String {
    let mut table = Table::new(&[
        "MACHINE",
        "ID",
        "LABELS",
        "UPDRAFT",
        "TICKET",
        "LAST SEEN",
        "PRODUCT",
        "RUNS",
        "STATE",
        "OPENS",
        "REASON",
    ]);
    for node in &view.nodes {
        let claim = node.claimed_name.as_ref().map(|claimed| format!(" (calls itself {claimed})")).unwrap_or_default();
        let name = format!("{}{claim}", node.name.as_ref().map_or("", Label::as_str));
        let labels: Vec<String> = node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let agent = node.agent.as_ref().map_or("", Label::as_str).trim_start_matches("updraft/");
        let ticket = node.ticket.as_ref().map(ToString::to_string).unwrap_or_default();
        let seen = if node.connected { "now".to_owned() } else { node.last_seen.to_string() };
        let machine = || {
            let labels = Cell::truncated(labels.join(","), LABELS_WIDTH);
            let [agent, ticket, seen] = [agent, &ticket, &seen].map(Cell::new);
            vec![Cell::new(&name), Cell::new(node.peer_id.short()), labels, agent, ticket, seen]
        };
        if node.products.is_empty() {
            table.row([machine(), vec![Cell::new("nothing installed")]].concat());
        }
        for product in &node.products {
            table.row([machine(), product_cells(product, node)].concat());
        }
    }
    table.render(painter)
}

/// The output of each standing failure. Machines that have printed the same share one paragraph.
pub(super) fn render_outputs(nodes: &[FleetNode]) -> String {
    let mut outputs: BTreeMap<(String, &str), Vec<String>> = BTreeMap::new();
    for node in nodes {
        for product in node.products.iter().filter(|product| product.now.state <= MachineState::Blocked) {
            let failed = product.results.last().filter(|result| result.has_failed);
            let of_install = failed.map(|result| (Some(&result.version), &result.output));
            let of_fault = product.unhealthy.as_ref().map(|fault| (product.runs.as_ref(), &fault.output));
            for (version, output) in of_install.into_iter().chain(of_fault).filter(|(_, output)| !output.is_empty()) {
                let release = format!("{} {}", product.product, version.map(ToString::to_string).unwrap_or_default());
                let names = outputs.entry((release, output.as_str())).or_default();
                names.push(node.name.as_ref().map_or_else(|| node.peer_id.short(), ToString::to_string));
                names.dedup();
            }
        }
    }
    let mut text = String::new();
    for ((release, output), names) in outputs {
        let _ = writeln!(text, "\n{release} on {}:", names.join(", "));
        // The margin keeps a line from passing for one of this command.
        output.lines().for_each(|line| _ = writeln!(text, "  | {line}"));
    }
    text
}

fn state_cell(state: MachineState, gate: Option<GateName>) -> Cell {
    let style = match state {
        MachineState::Unhealthy | MachineState::Failed => Style::Bad,
        MachineState::Blocked | MachineState::Gone => Style::Warn,
        MachineState::Current => Style::Good,
        _ => Style::Plain,
    };
    Cell::new(gate.map_or_else(|| state.to_string(), |gate| format!("{state}: {gate}"))).styled(style)
}

fn product_cells(product: &FleetProduct, node: &FleetNode) -> Vec<Cell> {
    let MachineStatus { state: now, gate, reason, opens_at, opened_by } = &product.now;
    // The state that a disconnected machine reported last may be out of date.
    let is_stale = !node.connected && matches!(now, MachineState::Installing | MachineState::Offline);
    let unseen = is_stale.then(|| format!("not seen since {}", node.last_seen));
    let opens = match opened_by {
        Some(OpenedBy::Time) => opens_at.as_ref().map(ToString::to_string).unwrap_or_default(),
        Some(OpenedBy::Machine) => "on the machine".to_owned(),
        Some(OpenedBy::Seed) => "at the seed".to_owned(),
        None => String::new(),
    };
    let runs = Cell::new(product.runs.as_ref().map(ToString::to_string).unwrap_or_default());
    let reason = Cell::reason(unseen.as_ref().or(reason.as_ref()).map_or("", String::as_str));
    let followed = Cell::new(format!("{}:{}", product.product, product.channel));
    vec![followed, runs, state_cell(*now, *gate), Cell::new(opens), reason]
}

#[cfg(test)]
mod tests {
    use updraft_api::test_util::sample_fleet;
    use updraft_protocol::peer::PeerId;

    use super::*;

    #[test]
    fn the_numbers_of_all_machines_are_not_shown_above_some_of_them() {
        let has_numbers = |view: &FleetView| render(view, false, Painter::new(false)).contains("MACHINES");
        assert!(has_numbers(&sample_fleet()));
        assert!(!has_numbers(&FleetView { nodes_matching: 1, ..sample_fleet() }));
    }

    #[test]
    fn a_machine_that_moves_to_a_later_page_is_listed_once() {
        let view = |ids: &[u8]| -> FleetView {
            let node = |id: &u8| {
                let peer_id = PeerId::from_bytes(&[*id; 4]).expect("a valid length");
                FleetNode { peer_id, ..sample_fleet().nodes.remove(0) }
            };
            FleetView { nodes: ids.iter().map(node).collect(), ..sample_fleet() }
        };
        let pages = |limit: u32| {
            let mut asked = Vec::new();
            let found = all_pages(&FleetRequest { limit, ..FleetRequest::default() }, |page| {
                asked.push((page.offset, page.limit));
                let ids: &[u8] = [&[1, 2][..], &[3, 1], &[]][page.offset as usize / 2];
                Ok::<_, ()>(view(&ids[..ids.len().min(page.limit as usize)]))
            });
            let ids = found.expect("answered").nodes.iter().map(|node| node.peer_id.as_bytes()[0]).collect::<Vec<_>>();
            (ids, asked)
        };
        assert_eq!(pages(3), (vec![1, 2, 3], vec![(0, 3), (2, 1)]));
        assert_eq!(pages(9), (vec![1, 2, 3], vec![(0, 9), (2, 7), (4, 5)]), "7 machines match");
    }
}
