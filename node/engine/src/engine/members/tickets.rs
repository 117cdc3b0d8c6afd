//! A seed's register of tickets and tokens: who has access, and on which terms.
//!
//! A ticket is valid without its record, so that a restored seed admits the machines of later tickets. The record adds
//! what the text cannot have: terms that were changed since, and the salt of an operator's ticket.

use std::collections::BTreeMap;
use std::sync::Arc;

use updraft_protocol::members::{TicketClaims, TicketRole, TicketRule};
use updraft_protocol::node_status::Label;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use crate::engine::Engine;
use crate::engine::rollout::fleet::truncated_list;
use crate::io::{CommandRefusal, EventKind, Now, StoreEffect, TicketChange, TicketRecord, TicketState};

const DAY_S: i64 = 86_400;
/// Time before its expiry at which a ticket is announced, at most half of its life.
const EXPIRY_WARNING_S: i64 = 30 * DAY_S;
/// Interval between two searches for tickets that expire.
const EXPIRY_SCAN_INTERVAL_MS: u64 = 60_000;
/// Least number of new machines in a day at which a ticket that has doubled raises an alarm.
const MIN_SUSPICIOUS_GROWTH: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct TicketRegister {
    /// By [`TicketRecord::key`].
    records: BTreeMap<u64, TicketRecord>,
    /// The few records that the admission policy needs.
    pub(super) rules: Arc<BTreeMap<u64, TicketRule>>,
    /// For each name, the start of the day in which its growth is measured, and its machines at that time.
    baselines: BTreeMap<Label, (UtcTime, u64)>,
    scan_at_ms: u64,
}

impl TicketRegister {
    fn insert(&mut self, record: TicketRecord) {
        if record.claims.origin.is_some() && !record.is_token {
            let rule = TicketRule { claims: record.claims.clone(), salt: record.salt };
            Arc::make_mut(&mut self.rules).insert(record.key(), rule);
        }
        self.records.insert(record.key(), record);
    }
}

/// Checks that the number of machines fits the role.
///
/// # Errors
///
/// A customer's ticket lacks a number, or an operator's has one.
pub fn check_terms(claims: &TicketClaims) -> Result<(), CommandRefusal> {
    let text = match (claims.role, claims.max_machines.is_some() || claims.once.is_some()) {
        (TicketRole::Customer, false) => "a customer's ticket needs a number of machines: add --machines N",
        (role, true) if role.is_operator() => {
            "an operator's ticket cannot have a number of machines, because each command is one"
        }
        _ => return Ok(()),
    };
    Err(text.to_owned().into())
}

/// Describes the terms of a ticket, for the history and for tables.
pub fn terms_text(claims: &TicketClaims) -> String {
    let scopes = claims.products.iter().flat_map(|product| match claims.channels.get(product) {
        Some(channels) => channels.iter().map(|channel| format!("{product}:{channel}")).collect(),
        None => vec![product.to_string()],
    });
    let mut terms: Vec<String> = scopes.collect();
    terms.extend(claims.products.is_empty().then(|| "all products".to_owned()));
    terms.extend((claims.role != TicketRole::Machine).then(|| format!("role {}", claims.role)));
    terms.extend(claims.once.map(|_| "one machine".to_owned()));
    terms.extend(claims.max_machines.map(|max| format!("at most {max} machines")));
    terms.extend(
        claims
            .member_for_s
            .map(|seconds| format!("members for {}", updraft_protocol::units::duration_text(seconds.into()))),
    );
    terms.extend(claims.labels.iter().map(|(key, value)| format!("{key}={value}")));
    terms.extend(claims.until.map(|until| format!("until {until}")));
    terms.join(", ")
}

impl Engine {
    /// The tickets and tokens that this seed knows, by [`TicketRecord::key`].
    pub fn tickets(&self) -> &BTreeMap<u64, TicketRecord> {
        &self.members.tickets.records
    }

    pub fn ticket_state(&self, record: &TicketRecord, now: UtcTime) -> TicketState {
        let claims = &record.claims;
        let revoked = self.revoked();
        let count = self.fleet.registry.counts().get(&claims.ticket).copied().unwrap_or(0);
        let is_used = claims.once.is_some_and(|once| self.members.used.contains_key(&once));
        match () {
            () if revoked.ends(claims) => TicketState::Revoked,
            () if claims.is_over(now) => TicketState::Expired,
            () if record.key_generation < self.members.key_generation => TicketState::Void,
            () if record.is_token => TicketState::Open,
            () if revoked.closes(claims) => TicketState::Closed,
            () if is_used || claims.max_machines.is_some_and(|max| count >= max.into()) => TicketState::Full,
            () => TicketState::Open,
        }
    }

    /// The claims of an operator's ticket, if `peer` has enrolled with one that still applies. A grant proves nothing
    /// here, because a copy of the key `members` can sign any.
    pub fn operator_claims(&self, peer: &PeerId, now: UtcTime) -> Option<&TicketClaims> {
        let record = self.tickets().get(&self.fleet.registry.claims().get(peer)?.id())?;
        let is_valid = self.ticket_state(record, now) <= TicketState::Closed && !self.revoked().has_machine(peer);
        Some(&record.claims).filter(|claims| is_valid && claims.role.is_operator() && record.salt.is_some())
    }

    pub(in crate::engine) fn restore_tickets(&mut self, records: Vec<TicketRecord>) {
        for record in records {
            self.members.tickets.insert(record);
        }
        let enrolled = self.fleet().values().filter(|node| !node.is_known_by_grant);
        let unknown = self.unknown_tickets(enrolled.filter_map(|node| node.claims.as_ref()));
        self.save_tickets(unknown);
    }

    /// Records for those of these tickets that the register lacks.
    pub(super) fn unknown_tickets<'a>(&self, all: impl Iterator<Item = &'a TicketClaims>) -> Vec<TicketRecord> {
        let unknown = all.map(|claims| (claims.id(), claims)).filter(|(id, _)| !self.tickets().contains_key(id));
        let key_generation = self.members.key_generation;
        let record = |claims: &TicketClaims| TicketRecord { key_generation, ..TicketRecord::new(claims.clone()) };
        unknown.collect::<BTreeMap<_, _>>().into_values().map(record).collect()
    }

    pub(super) fn save_tickets(&mut self, records: Vec<TicketRecord>) {
        for record in &records {
            self.members.tickets.insert(record.clone());
        }
        if !records.is_empty() {
            self.push(StoreEffect::SaveTickets(records));
        }
    }

    /// Records a ticket or a token that the runtime has issued. The same claims make the same one.
    pub(in crate::engine) fn record_ticket(&mut self, record: TicketRecord, now: Now) {
        let key_generation = self.members.key_generation;
        let is_same = |known: &TicketRecord| known.key_generation == key_generation && known.issued_at.is_some();
        if self.tickets().get(&record.key()).is_some_and(is_same) {
            return;
        }
        let kind = if record.is_token { "token" } else { "ticket" };
        let text = format!("the {kind} {} was made: {}", record.claims.ticket, terms_text(&record.claims));
        self.emit(EventKind::TicketChanged, None, text);
        let has_rule = record.claims.origin.is_some();
        self.save_tickets(vec![TicketRecord { key_generation, issued_at: Some(now.wall), ..record }]);
        if has_rule {
            self.update_admission_policy(now);
        }
    }

    /// Changes the terms of all tickets of a name, and of their machines.
    pub(in crate::engine) fn change_ticket(
        &mut self,
        name: &Label,
        change: &TicketChange,
        now: Now,
    ) -> Result<(), CommandRefusal> {
        let is_meant = |claims: &TicketClaims| claims.ticket == *name && !self.revoked().ends(claims);
        let changed = |claims: &TicketClaims| {
            let next = Some(change.apply(claims)).filter(|next| is_meant(claims) && next != claims)?;
            Some(TicketClaims { origin: Some(claims.id()), ..next })
        };
        let known = || self.tickets().values().filter(|record| !record.is_token && is_meant(&record.claims));
        if known().next().is_none() {
            return Err(format!(
                "no ticket {name} is known; `updraft ticket --list` lists them; a token cannot be changed"
            )
            .into());
        }
        if known().any(|record| change.apply(&record.claims).role.is_operator() != record.claims.role.is_operator()) {
            return Err("a ticket is for machines or for operators, and stays so; make a new one".to_owned().into());
        }
        for record in known() {
            check_terms(&change.apply(&record.claims))?;
        }
        let next = |record: &TicketRecord| {
            Some(TicketRecord { claims: changed(&record.claims)?, is_announced: false, ..record.clone() })
        };
        let records: Vec<TicketRecord> = known().filter_map(next).collect();
        let machines =
            self.fleet().iter().filter_map(|(peer, node)| Some((peer.clone(), changed(node.claims.as_ref()?)?)));
        let machines: Vec<(PeerId, TicketClaims)> = machines.collect();
        let Some(first) = records.first() else {
            return Err(CommandRefusal::NothingToDo(format!("the ticket {name} has these terms already")));
        };
        self.emit(
            EventKind::TicketChanged,
            None,
            format!("the ticket {name} was changed: {}", terms_text(&first.claims)),
        );
        self.save_tickets(records);
        self.supersede_grants(&machines, now);
        for (peer, claims) in &machines {
            self.fleet.registry.edit(peer, |node| node.claims = Some(claims.clone()));
        }
        self.claims_changed(machines.into_iter().map(|(peer, _)| peer).collect(), now);
        Ok(())
    }

    /// Raises an alarm if a ticket without a limit has doubled its machines within a day. It may have leaked.
    pub(super) fn check_growth(&mut self, claims: &TicketClaims, now: UtcTime) {
        if claims.max_machines.is_some() || claims.once.is_some() || claims.role.is_operator() {
            return;
        }
        let name = &claims.ticket;
        let count = self.fleet.registry.counts().get(name).copied().unwrap_or(0);
        let today = (now, count.saturating_sub(1));
        let baseline = self.members.tickets.baselines.entry(name.clone()).or_insert(today);
        if !(0..DAY_S).contains(&now.seconds_since(baseline.0)) {
            *baseline = today;
        }
        let before = baseline.1;
        if count.saturating_sub(before) >= before.max(MIN_SUSPICIOUS_GROWTH) {
            *baseline = (now, count);
            let text = format!(
                "the ticket {name} has grown from {before} to {count} machines within a day; limit it with `updraft ticket set {name} --machines N`, or revoke it if it has leaked"
            );
            self.emit(EventKind::Alarm, None, text);
        }
    }

    /// The tickets and tokens whose machines and clients get no more updates soon.
    fn expiring(&self, now: UtcTime) -> impl Iterator<Item = &TicketRecord> {
        self.tickets().values().filter(move |record| {
            let Some(until) = record.claims.until else { return false };
            let warning_s = record.issued_at.map_or(i64::MAX, |at| until.seconds_since(at) / 2).min(EXPIRY_WARNING_S);
            let is_in_use = || match self.ticket_state(record, now) {
                TicketState::Open | TicketState::Full => true,
                TicketState::Closed | TicketState::Void => {
                    self.fleet.registry.counts().contains_key(&record.claims.ticket)
                }
                TicketState::Expired | TicketState::Revoked => false,
            };
            until.seconds_since(now) <= warning_s && is_in_use()
        })
    }

    /// A warning of the tickets and tokens that expire soon; `None` if none does.
    pub fn expiry_warning(&self, now: UtcTime) -> Option<String> {
        let text = |record: &TicketRecord| Some(format!("{} at {}", record.claims.ticket, record.claims.until?));
        let names: Vec<String> = self.expiring(now).filter_map(text).collect();
        (!names.is_empty()).then(|| {
            format!(
                "tickets or tokens expire, and their machines then get no updates: {}; `updraft ticket set NAME --for 1y` extends a ticket",
                truncated_list(names.into_iter())
            )
        })
    }

    /// Raises one alarm for each ticket that will expire.
    pub(super) fn announce_expiry(&mut self, now: Now) {
        if now.mono_ms < self.members.tickets.scan_at_ms {
            return;
        }
        self.members.tickets.scan_at_ms = now.mono_ms + EXPIRY_SCAN_INTERVAL_MS;
        let new = self.expiring(now.wall).filter(|record| !record.is_announced);
        let new: Vec<TicketRecord> = new.map(|record| TicketRecord { is_announced: true, ..record.clone() }).collect();
        if let Some(text) = self.expiry_warning(now.wall)
            && !new.is_empty()
        {
            self.emit(EventKind::ExpiresSoon, None, text);
            self.save_tickets(new);
        }
    }
}
