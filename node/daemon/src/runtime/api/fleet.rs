//! The machines that this node knows, and their status. Every view of the fleet comes from here: `updraft fleet`, the
//! dashboard, metrics and scripts.

use std::collections::BTreeMap;

use updraft_api::fleet::{FleetRequest, FleetView};
use updraft_api::messages::{ErrorBody, ErrorCode};
use updraft_api::views::Schema;
use updraft_config::NodeRole;
use updraft_engine::fleet::registry::has_claimed;
use updraft_engine::io::{HistoryRow, NodeRecord};
use updraft_http::redact::replace_words;
use updraft_protocol::node_status::Label;
use updraft_protocol::peer::PeerId;

use self::search::FleetSnapshot;
use super::trust;
use crate::runtime::Runtime;
use crate::runtime::publishing::halts::paused;

mod revoke;
mod search;
mod summary;
mod undo;

/// Maximum number of further machines that the error for an ambiguous name lists.
const MAX_CANDIDATES: usize = 9;

/// Whether `wanted` is the machine's name or id.
pub(crate) fn matches_name(peer: &PeerId, name: Option<&Label>, wanted: &str) -> bool {
    name.is_some_and(|name| name.as_str() == wanted) || trust::matches_id(peer, wanted)
}

/// Picks the machine that `name` refers to from the candidates in `found`. An id takes precedence over a name: a
/// machine proposes its own name, and could hide another machine by using that machine's id as its name.
pub(crate) fn unique_match(mut found: Vec<PeerId>, name: &str) -> Result<PeerId, ErrorBody> {
    if found.iter().any(|peer| trust::matches_id(peer, name)) {
        found.retain(|peer| trust::matches_id(peer, name));
    }
    match found.pop() {
        Some(peer) if found.is_empty() => Ok(peer),
        Some(last) => {
            let ids: Vec<String> = found.iter().take(MAX_CANDIDATES).chain([&last]).map(PeerId::short).collect();
            let text = format!("{} machines are or were called {name}: {}", found.len() + 1, ids.join(", "));
            Err(ErrorBody::new(ErrorCode::Error, text).with_hint("use one of these ids; `updraft fleet` and `updraft history` tell them apart"))
        }
        None => Err(ErrorBody::new(ErrorCode::NothingToDo, format!("no machine '{name}' is known here")).with_hint(
            "`updraft fleet` at the seed lists machines with names and ids, and `updraft history` says which were revoked",
        )),
    }
}

/// Finds a machine by its name or id. A name that another machine claims too is refused: the seed may give it to that
/// one at any time.
fn find_in(fleet: &BTreeMap<PeerId, NodeRecord>, name: &str) -> Result<PeerId, ErrorBody> {
    let matching = fleet.iter().filter(|(peer, node)| trust::matches_id(peer, name) || has_claimed(peer, node, name));
    unique_match(matching.map(|(peer, _)| peer.clone()).collect(), name)
}

impl Runtime {
    /// Builds the fleet summary that every fleet response contains. The list of machines is left empty.
    pub(crate) fn fleet(&mut self) -> FleetView {
        let now = self.now();
        self.engine.count_machines(now);
        let counters = self.engine.fleet_counters();
        let is_operator = |peer: &PeerId| self.engine.fleet().get(peer).is_some_and(|node| node.role().is_operator());
        let machines = self.engine.fleet().len() - self.engine.ready_peers().into_iter().filter(is_operator).count();
        FleetView {
            schema: Schema,
            as_of: now.wall,
            role: self.config.role,
            nodes_known: if self.config.role == NodeRole::Seed { machines as u64 } else { 1 },
            nodes_matching: 0,
            states: counters.states.clone(),
            channels: summary::channels(counters),
            paused: paused(&self.engine),
            nodes: Vec::new(),
        }
    }

    /// The fleet summary with the machines that match a request.
    pub(crate) fn search_fleet(&mut self, request: &FleetRequest) -> FleetView {
        let mut summary = self.fleet();
        let now = self.now();
        if request.is_scoped() {
            summary.channels.retain(|row| request.may_see(&row.product, &row.channel));
            summary.paused.retain(|row| request.may_see(&row.product, &row.channel));
            // A machine counts once for each of these products.
            summary.states.clear();
            for row in summary.channels.iter().flat_map(|channel| &channel.counts) {
                *summary.states.entry(row.state).or_default() += row.nodes;
            }
            summary.nodes_known = summary.states.values().sum();
        }
        let mut own = BTreeMap::new();
        if self.config.role != NodeRole::Seed {
            own.insert(self.peer_id.clone(), self.engine.own_record(now));
        }
        let none = BTreeMap::new();
        let fleet = FleetSnapshot {
            known: if own.is_empty() { self.engine.fleet() } else { &own },
            channels: self.engine.braked_catalog().map_or(&none, |view| &view.channels),
            contact: &|peer, node| self.engine.presence(peer, node, now.wall),
            now: now.wall,
        };
        let (nodes_matching, nodes) = fleet.search(request);
        FleetView { nodes_matching, nodes, ..summary }
    }

    /// Replaces the ids of known machines in history entries by their names. A machine may have had no name yet when
    /// the entry was written.
    pub(crate) fn name_machines(&self, mut entries: Vec<HistoryRow>) -> Vec<HistoryRow> {
        let named = |word: &str| {
            let peer: PeerId = word.parse().ok()?;
            let name = self.engine.fleet().get(&peer)?.status.name.as_ref()?;
            Some(format!("{name} ({})", peer.short()))
        };
        for entry in &mut entries {
            entry.text = replace_words(&entry.text, |c| !c.is_ascii_alphanumeric(), named);
        }
        entries
    }

    pub(crate) fn find_machine(&self, name: &str) -> Result<PeerId, ErrorBody> {
        find_in(self.engine.fleet(), name)
    }

    /// Finds the machine that an operator wants to forget, by name or id. Fails if the machine is still connected.
    pub(crate) fn machine_to_forget(&self, name: &str) -> Result<PeerId, ErrorBody> {
        let peer = self.find_machine(name)?;
        if self.engine.ready_peers().contains(&peer) {
            let text = format!("{name} is connected, and would be listed again");
            return Err(ErrorBody::new(ErrorCode::Error, text)
                .with_hint(format!("stop the node there first; or revoke it: updraft revoke {}", peer.short())));
        }
        Ok(peer)
    }
}

#[cfg(test)]
mod tests;
