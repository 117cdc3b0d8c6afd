//! Filters, sorts and pages the fleet. There may be a hundred thousand machines, so only those in the response are
//! copied.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::sync::Arc;

use semver::Version;
use updraft_api::MAX_REPLY_BYTES;
use updraft_api::fleet::{
    FleetNode, FleetOrder, FleetProduct, FleetRequest, MAX_LISTED_NODES, MachineState, MachineStatus,
};
use updraft_engine::fleet::machine_status::{MachinePresence, machine_status};
use updraft_engine::io::NodeRecord;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::node_status::ProductRecord;
use updraft_protocol::peer::PeerId;
use updraft_protocol::rollout::{ChannelPolicy, MachineSelector};
use updraft_protocol::time::UtcTime;

use super::matches_name;

/// A snapshot of all known machines, for one search.
pub(super) struct FleetSnapshot<'a> {
    pub(super) known: &'a BTreeMap<PeerId, NodeRecord>,
    pub(super) channels: &'a BTreeMap<(Product, Channel), Arc<ChannelPolicy>>,
    pub(super) contact: &'a dyn Fn(&PeerId, &NodeRecord) -> MachinePresence,
    pub(super) now: UtcTime,
}

/// One product on one machine.
struct ProductEntry<'a> {
    followed: &'a (Product, Channel),
    record: &'a ProductRecord,
    status: MachineStatus<&'a str>,
}

/// A machine that matches a fleet search.
struct MachineMatch<'a> {
    peer: &'a PeerId,
    node: &'a NodeRecord,
    contact: MachinePresence,
    /// The most urgent state among the machine's products.
    state: Option<MachineState>,
    /// The oldest running version among the matching products.
    runs: Option<&'a Version>,
}

impl MachineMatch<'_> {
    fn order(&self, other: &Self, sort: FleetOrder) -> Ordering {
        let seen = |found: &Self| (found.contact == MachinePresence::Connected, found.node.last_seen);
        let names = || self.node.status.name.cmp(&other.node.status.name);
        let first = match sort {
            FleetOrder::State => Ordering::Equal,
            FleetOrder::Name => names(),
            FleetOrder::Version => self.runs.cmp(&other.runs),
            FleetOrder::Seen => seen(self).cmp(&seen(other)),
        };
        // Machines that need attention come first, then by name.
        let urgency = |found: &Self| found.state.unwrap_or(MachineState::Current);
        first.then_with(|| urgency(self).cmp(&urgency(other))).then_with(names).then_with(|| self.peer.cmp(other.peer))
    }
}

/// The parsed filter of a fleet search.
struct FleetFilter<'a> {
    request: &'a FleetRequest,
    /// The search words, in lower case.
    words: Vec<String>,
    /// The id of the wanted machine, if the request names a known machine by its full id.
    peer: Option<PeerId>,
    /// The label filter, if it has an `and` or an `except`.
    selector: Option<MachineSelector>,
}

impl<'a> FleetSnapshot<'a> {
    /// Returns the number of machines that match `request`, and one page of those machines, each with its matching
    /// products.
    pub(super) fn search(&self, request: &FleetRequest) -> (u64, Vec<FleetNode>) {
        let words = request.search.iter().flat_map(|words| words.split_whitespace()).map(str::to_lowercase).collect();
        let peer = request.name.as_ref().and_then(|name| name.parse::<PeerId>().ok());
        let peer = peer.filter(|peer| self.known.contains_key(peer));
        let selector = request.label.as_ref().and_then(|text| text.parse().ok()).filter(MachineSelector::is_compound);
        let filter = FleetFilter { request, words, peer, selector };
        let mut found: Vec<MachineMatch<'a>> =
            self.known.iter().filter_map(|(peer, node)| self.find(peer, node, &filter)).collect();
        let matching = found.len() as u64;
        let order = |a: &MachineMatch<'_>, b: &MachineMatch<'_>| a.order(b, request.sort);
        let [limit, offset] = [request.limit.min(MAX_LISTED_NODES), request.offset]
            .map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        let end = offset.saturating_add(limit);
        if end < found.len() {
            // Machines after this page need not be sorted.
            found.select_nth_unstable_by(end, order);
            found.truncate(end);
        }
        found.sort_unstable_by(order);
        let mut bytes = 0;
        let page = found.iter().skip(offset).map(|found| self.view(found, &filter)).take_while(|node| {
            bytes += serde_json::to_vec(node).map_or(0, |text| text.len());
            bytes <= MAX_REPLY_BYTES / 2
        });
        (matching, page.collect())
    }

    fn products(
        &self,
        node: &'a NodeRecord,
        contact: MachinePresence,
        request: &FleetRequest,
    ) -> impl Iterator<Item = ProductEntry<'a>> {
        node.products.iter().filter(|((product, channel), _)| request.may_see(product, channel)).map(
            move |(followed, record)| {
                let policy = self.channels.get(followed).map(AsRef::as_ref);
                ProductEntry { followed, record, status: machine_status(node, followed, policy, contact, self.now) }
            },
        )
    }

    fn find(&self, peer: &'a PeerId, node: &'a NodeRecord, filter: &FleetFilter<'_>) -> Option<MachineMatch<'a>> {
        if !filter.matches_machine(peer, node) {
            return None;
        }
        let contact = (self.contact)(peer, node);
        let mut is_found = false;
        let mut state = None;
        let mut runs = None;
        for entry in self.products(node, contact, filter.request) {
            state = Some(state.map_or(entry.status.state, |worst: MachineState| worst.min(entry.status.state)));
            if filter.matches_entry(node, Some(&entry), None) {
                let version = entry.record.runs.as_ref();
                runs = if is_found { runs.min(version) } else { version };
                is_found = true;
            }
        }
        if node.products.is_empty() && !filter.request.is_scoped() && !node.role().is_operator() {
            state = (contact == MachinePresence::Gone).then_some(MachineState::Gone);
            is_found = filter.matches_entry(node, None, state);
        }
        is_found.then_some(MachineMatch { peer, node, contact, state, runs })
    }

    fn view(&self, found: &MachineMatch<'a>, filter: &FleetFilter<'_>) -> FleetNode {
        let MachineMatch { peer, node, contact, state, .. } = *found;
        let products =
            self.products(node, contact, filter.request).filter(|entry| filter.matches_entry(node, Some(entry), None));
        let product = |ProductEntry { followed: (product, channel), record, status }: ProductEntry<'_>| FleetProduct {
            product: product.clone(),
            channel: channel.clone(),
            runs: record.runs.clone(),
            now: status.into_owned(),
            last: record.last.clone(),
            unhealthy: record.unhealthy.as_deref().cloned(),
            results: record.results.clone(),
        };
        FleetNode {
            peer_id: peer.clone(),
            name: node.status.name.clone(),
            claimed_name: node.claimed_name.clone(),
            labels: node.status.labels.clone(),
            agent: node.status.agent.clone(),
            platform: node.status.platform.clone(),
            address: node.address,
            ticket: node.claims.as_ref().map(|claims| claims.ticket.clone()),
            ticket_until: node.claims.as_ref().and_then(|claims| claims.until),
            connected: contact == MachinePresence::Connected,
            first_seen: node.first_seen,
            last_seen: node.last_seen,
            state,
            may_vote_since: (!node.products.is_empty()).then_some(node.first_seen),
            products: products.map(product).collect(),
        }
    }
}

impl FleetFilter<'_> {
    /// Whether a machine matches the filter, ignoring its products.
    fn matches_machine(&self, peer: &PeerId, node: &NodeRecord) -> bool {
        let has_label = |wanted: &String| {
            if let Some(selector) = &self.selector {
                return selector.includes(&node.status.labels);
            }
            let (key, value) =
                wanted.split_once('=').map_or((wanted.as_str(), None), |(key, value)| (key, Some(value)));
            node.status.labels.get(key).is_some_and(|found| value.is_none_or(|value| found.as_str() == value))
        };
        let is_named = match (&self.peer, &self.request.name) {
            (Some(wanted), _) => wanted == peer,
            (None, Some(name)) => matches_name(peer, node.status.name.as_ref(), name),
            (None, None) => true,
        };
        is_named
            && self.request.label.as_ref().is_none_or(has_label)
            && self.request.ticket.as_ref().is_none_or(|name| node.claims.as_ref().is_some_and(|t| t.ticket == *name))
    }

    /// Whether a machine's product `entry` matches the filter. For a machine without products, `entry` is `None` and
    /// the machine's `state` is compared instead.
    fn matches_entry(&self, node: &NodeRecord, entry: Option<&ProductEntry<'_>>, state: Option<MachineState>) -> bool {
        fn is<T: PartialEq>(wanted: Option<&T>, found: Option<&T>) -> bool {
            wanted.is_none() || wanted == found
        }
        let request = self.request;
        let state = entry.map_or(state, |entry| Some(entry.status.state));
        is(request.product.as_ref(), entry.map(|entry| &entry.followed.0))
            && is(request.channel.as_ref(), entry.map(|entry| &entry.followed.1))
            && is(request.version.as_ref(), entry.and_then(|entry| entry.record.runs.as_ref()))
            && is(request.state.as_ref(), state.as_ref())
            && is(request.gate.as_ref(), entry.and_then(|entry| entry.status.gate.as_ref()))
            && !(request.outdated && state.is_none_or(|state| state == MachineState::Current))
            && (self.words.is_empty() || contains_words(node, entry, &self.words))
    }
}

/// Whether each of the search `words` occurs in the text displayed for a machine and its product `entry`.
fn contains_words(node: &NodeRecord, entry: Option<&ProductEntry<'_>>, words: &[String]) -> bool {
    let mut text = String::new();
    let mut add = |part: &dyn Display| {
        let _ = writeln!(text, "{part}");
    };
    node.status.name.iter().for_each(|name| add(name));
    node.status.labels.iter().for_each(|(key, value)| add(&format_args!("{key}={value}")));
    node.claims.iter().for_each(|claims| add(&claims.ticket));
    if let Some(ProductEntry { followed, record, status }) = entry {
        add(&format_args!("{} {} {}", followed.0, followed.1, status.state));
        record.runs.iter().for_each(|version| add(version));
        status.gate.iter().for_each(|gate| add(gate));
        status.reason.iter().for_each(|reason| add(reason));
    }
    let text = text.to_lowercase();
    words.iter().all(|word| text.contains(word))
}
