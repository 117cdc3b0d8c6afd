//! `updraft revoke`: the revocations for the machines or the ticket that an operator names.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;

use updraft_api::members::RevokeRequest;
use updraft_api::messages::{ApiResponse, ErrorBody, ErrorCode};
use updraft_api::results::{ClosedTicket, RevokeView, RevokedMachine};
use updraft_api::views::Schema;
use updraft_config::NodeRole;
use updraft_engine::fleet::registry::has_claimed;
use updraft_engine::io::{OperatorCommand, TicketRecord};
use updraft_platform::tasks::blocking;
use updraft_protocol::key::SigningKey;
use updraft_protocol::members::{MemberRole, RevocationTarget, Revoked, TicketClaims};
use updraft_protocol::node_status::Label;
use updraft_protocol::peer::PeerId;
use updraft_protocol::tuf::{RoleName, TrustedMetadata};
use updraft_publisher::keys::KeysError;
use updraft_publisher::publisher_keys::PublisherKeys;

use super::{matches_name, unique_match};
use crate::runtime::Runtime;
use crate::runtime::api::calls::{CallHandler, CallResult, failure, unverified};
use crate::runtime::startup::open::wall_clock;

const KEY_HINT: &str = "name a private key of the role `members`; `updraft key list` shows its keys";

/// A machine that this node knows.
#[derive(Debug, Default)]
struct Known {
    name: Option<Label>,
    /// The requested names that this machine has now or had earlier.
    claimed: Vec<String>,
    /// Of the ticket with which it has joined.
    claims: Option<TicketClaims>,
    is_seed: bool,
}

/// What a request comes to.
#[derive(Debug, Default)]
struct RevocationPlan {
    /// What must be signed for it. What holds already is not signed again.
    entries: Vec<RevocationTarget>,
    machines: BTreeSet<PeerId>,
    /// The closed tickets, each with whether it gets a successor.
    tickets: BTreeMap<Label, bool>,
    warnings: Vec<String>,
}

/// The machine that a person means. Its whole id names it also if nobody knows it here.
fn find(name: &str, known: &BTreeMap<PeerId, Known>) -> Result<PeerId, ErrorBody> {
    let whole = name.parse::<PeerId>().ok().filter(|peer| peer.ed25519().is_some());
    let is_called = |(peer, machine): &(&PeerId, &Known)| {
        matches_name(peer, machine.name.as_ref(), name) || machine.claimed.iter().any(|claimed| claimed == name)
    };
    let called = known.iter().filter(is_called);
    let peer = whole.map_or_else(|| unique_match(called.map(|(peer, _)| peer.clone()).collect(), name), Ok)?;
    if known.get(&peer).is_some_and(|machine| machine.is_seed) {
        let body = failure(format!("{name} is a seed, and owns the repository: it cannot be revoked"));
        return Err(body.with_hint("if it was stolen, run `updraft recover`: docs/how-to/recover-a-stolen-seed.md"));
    }
    Ok(peer)
}

impl RevocationPlan {
    fn new(request: &RevokeRequest, known: &BTreeMap<PeerId, Known>, revoked: &Revoked) -> Result<Self, ErrorBody> {
        let mut plan = Self::default();
        for name in &request.machines {
            let peer = find(name, known)?;
            let claims = known.get(&peer).and_then(|machine| machine.claims.as_ref());
            if !revoked.has_machine(&peer) {
                plan.entries.push(RevocationTarget::Machine(peer.clone()));
                if claims.is_none() && !request.keep_ticket {
                    plan.warnings.push(format!("nobody knows here with which ticket {name} has joined, so that it is still open; close it at the seed: `updraft revoke --ticket NAME --keep-machines`"));
                }
            }
            if !request.keep_ticket
                && let Some(claims) = claims
            {
                let name = claims.ticket.clone();
                let number = claims.number;
                // Others of the name of a ticket for one machine may still be waiting for theirs.
                let closed = claims
                    .once
                    .map_or(RevocationTarget::Ticket { name, number, with_machines: false }, RevocationTarget::Once);
                if !revoked.closes(claims) && !plan.entries.contains(&closed) {
                    plan.entries.push(closed);
                }
                if claims.once.is_none() {
                    plan.tickets.insert(claims.ticket.clone(), true);
                }
            }
            plan.machines.insert(peer);
        }
        if let Some(name) = &request.ticket {
            let number = revoked.closed(name.as_str()).next;
            let with_machines = !request.keep_machines;
            plan.entries.push(RevocationTarget::Ticket { name: name.clone(), number, with_machines });
            let machines = known.iter().filter(|(_, machine)| !machine.is_seed);
            let joined = machines.filter_map(|(peer, machine)| Some((peer, machine.claims.as_ref()?)));
            let joined = joined.filter(|(_, claims)| claims.ticket == *name);
            if with_machines {
                plan.machines.extend(joined.map(|(peer, _)| peer.clone()));
            }
            plan.tickets.insert(name.clone(), !with_machines);
        }
        Ok(plan)
    }
}

/// The key of these that may sign who belongs to the repository.
fn members_key(keys: &PublisherKeys, trusted: &TrustedMetadata) -> Result<SigningKey, ErrorBody> {
    let role = RoleName::members();
    let signers = trusted.signers(&role).ok_or_else(unverified)?;
    let found = keys.unlock(&role, &signers).map_err(|cause| match cause {
        KeysError::Missing { .. } => failure(format!("no key in {} may revoke machines", keys.location())),
        cause => failure(cause),
    });
    Ok(found?.pop().expect("there is one, or an error"))
}

impl CallHandler {
    /// Revokes what a request names. `file` is that of the key in it, if the client opened it.
    pub(crate) async fn revoke(&self, request: RevokeRequest, file: Option<File>) -> CallResult {
        if request.machines.is_empty() && request.ticket.is_none() {
            return Err(ErrorBody::new(ErrorCode::Usage, "the request names neither a machine nor a ticket"));
        }
        let key = match request.key.clone() {
            Some(path) => Some(self.named_members_key(path, file).await.map_err(|body| body.with_hint(KEY_HINT))?),
            None => None,
        };
        let shutting_out =
            self.event_loop.run(move |runtime| Box::pin(async move { runtime.target(&request, key).await }));
        let answer = shutting_out.await??;
        self.wait_until_durable().await?;
        Ok(answer)
    }

    async fn named_members_key(&self, path: PathBuf, file: Option<File>) -> Result<SigningKey, ErrorBody> {
        let view = self.event_loop.query(|runtime| runtime.engine.catalog().cloned()).await?.ok_or_else(unverified)?;
        let keys = self.publisher_keys(path, file).await?;
        blocking(move || members_key(&keys, &view.trusted)).await
    }
}

impl Runtime {
    async fn target(&mut self, request: &RevokeRequest, key: Option<SigningKey>) -> CallResult {
        let known = self.known_machines(&request.machines);
        let RevocationPlan { entries, machines, tickets, mut warnings } =
            RevocationPlan::new(request, &known, self.engine.revoked())?;
        if machines.contains(&self.peer_id) {
            let body = failure("this machine would revoke itself");
            return Err(body.with_hint("if it was stolen, run this at another machine"));
        }
        if !entries.is_empty() {
            self.revoke(entries, key).await?;
        }
        if self.engine.ready_peers().is_subset(&machines) {
            let text = "no other machine knows this yet; they learn of it when this node runs and reaches one of them";
            warnings.push(text.to_owned());
        }
        let mut closed = Vec::new();
        for (name, has_successor) in tickets {
            let new_ticket = if has_successor { self.next_ticket(&name).await } else { None };
            closed.push(ClosedTicket { name, new_ticket });
        }
        let machine = |peer_id: PeerId| {
            let name = known.get(&peer_id).and_then(|machine| machine.name.clone());
            RevokedMachine { peer_id, name }
        };
        let machines = machines.into_iter().map(machine).collect();
        Ok(ApiResponse::Revoke(RevokeView { schema: Schema, machines, tickets: closed, undone: Vec::new(), warnings }))
    }

    /// A peer knows who is connected, and only a seed knows names.
    fn known_machines(&self, names: &[String]) -> BTreeMap<PeerId, Known> {
        let own = if self.config.role == NodeRole::Seed { Some(self.peer_id.clone()) } else { None };
        let seeds = self.engine.listed_seeds().iter().cloned().chain(own);
        let seeds = seeds.map(|peer| (peer, Known { is_seed: true, ..Known::default() }));
        let gone = self.engine.revoked().notices().values().filter_map(|notice| match &notice.target {
            RevocationTarget::Machine(peer) => Some((peer.clone(), Known::default())),
            _ => None,
        });
        let sessions = self.engine.peer_views().into_iter().map(|view| {
            let member = view.session.member;
            let is_seed = member.role == MemberRole::Seed;
            (view.peer, Known { claims: member.grant.map(|grant| grant.claims), is_seed, ..Known::default() })
        });
        let mut known = BTreeMap::<PeerId, Known>::new();
        known.extend(gone.chain(seeds).chain(sessions));
        for (peer, node) in self.engine.fleet() {
            let machine = known.entry(peer.clone()).or_default();
            machine.name.clone_from(&node.status.name);
            machine.claimed = names.iter().filter(|name| has_claimed(peer, node, name)).cloned().collect();
            // One that was forgotten and came back is known by its grant alone.
            machine.claims = node.claims.clone().or(machine.claims.take());
        }
        known
    }

    /// Issues a ticket with the terms of the newest one of this name. There is none for one machine or an operator, or
    /// without an address.
    async fn next_ticket(&mut self, name: &Label) -> Option<String> {
        let is_replaced =
            |record: &&TicketRecord| !record.is_token && record.claims.ticket == *name && record.claims.once.is_none();
        let newest = self
            .engine
            .tickets()
            .values()
            .filter(is_replaced)
            .max_by_key(|record| (record.claims.number, record.issued_at))?;
        let claims =
            Some(newest.claims.clone()).filter(|claims| !claims.is_over(wall_clock()) && !claims.role.is_operator())?;
        let number = self.engine.revoked().closed(name.as_str()).next;
        let record = self.ticket_record(TicketClaims { number, origin: None, ..claims }).ok()?;
        let record =
            TicketRecord { issued_by: Some(self.actor.to_string()).filter(|actor| !actor.is_empty()), ..record };
        let ticket = self
            .ticket(&[], &[], Some(self.ticket_secret(&record).ok()?))
            .filter(|ticket| !ticket.addresses.is_empty())?;
        self.handle_command(OperatorCommand::RecordTicket(Box::new(record))).await.ok()?;
        Some(ticket.to_string())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use updraft_api::messages::ApiRequest;
    use updraft_config::NodeConfig;
    use updraft_protocol::digest::Digest;
    use updraft_protocol::members::Revocation;

    use super::*;
    use crate::runtime::start_offline;
    use crate::runtime::startup::open::NodeStorage;

    fn peer(number: u8) -> PeerId {
        PeerId::from_bytes(&[number; 8]).expect("in bounds")
    }

    /// Nobody knows it. Its id names its key.
    fn stranger() -> PeerId {
        PeerId::from_bytes(&[&[0, 36, 8, 1, 18, 32][..], &[9; 32]].concat()).expect("in bounds")
    }

    fn label(text: &str) -> Label {
        text.parse().expect("a name")
    }

    fn claims(ticket: &str, number: u32) -> TicketClaims {
        TicketClaims::new(label(ticket), number)
    }

    /// A seed, two machines of one ticket, and one of another.
    fn known() -> BTreeMap<PeerId, Known> {
        let machine = |number: u8, claims| Known {
            name: Some(label(&format!("pc-{number}"))),
            claimed: Vec::new(),
            claims,
            is_seed: number == 0,
        };
        let claims = [None, Some(claims("acme", 0)), Some(claims("acme", 1)), Some(claims("default", 0))];
        (0..).zip(claims).map(|(number, claims)| (peer(number), machine(number, claims))).collect()
    }

    fn plan(request: &RevokeRequest, revoked: &mut Revoked) -> Result<RevocationPlan, ErrorBody> {
        let plan = RevocationPlan::new(request, &known(), revoked)?;
        for target in plan.entries.clone() {
            let entry = Revocation { target, at: wall_clock() };
            revoked.add(entry.sign(&Digest::ZERO, &SigningKey::from_seed([1; 32])), entry);
        }
        Ok(plan)
    }

    #[test]
    fn a_machine_is_shut_out_with_its_ticket_and_again_without_a_new_signature() {
        let mut revoked = Revoked::default();
        let request = RevokeRequest { machines: vec!["pc-3".to_owned()], ..RevokeRequest::default() };
        let first = plan(&request, &mut revoked).expect("known");
        let ticket = RevocationTarget::Ticket { name: label("default"), number: 0, with_machines: false };
        assert_eq!(first.entries, [RevocationTarget::Machine(peer(3)), ticket]);
        assert_eq!(first.tickets, BTreeMap::from([(label("default"), true)]));
        let again = plan(&request, &mut revoked).expect("known");
        assert_eq!((again.entries.len(), again.machines, again.tickets), (0, first.machines, first.tickets));

        let kept = RevokeRequest { machines: vec!["pc-1".to_owned()], keep_ticket: true, ..RevokeRequest::default() };
        let kept = plan(&kept, &mut revoked).expect("known");
        assert_eq!((kept.entries, kept.tickets.len()), (vec![RevocationTarget::Machine(peer(1))], 0));
    }

    #[test]
    fn a_name_that_a_decoy_has_taken_over_is_ambiguous() {
        let stolen = Known { name: Some(label("printer")), claimed: vec!["laptop-7".to_owned()], ..Known::default() };
        let decoy = Known { name: Some(label("laptop-7")), ..Known::default() };
        let known = BTreeMap::from([(peer(1), stolen), (peer(2), decoy)]);
        assert_eq!(find("laptop-7", &known).map_err(|body| body.code), Err(ErrorCode::Error));
        assert_eq!(find("printer", &known).ok(), Some(peer(1)));
    }

    #[test]
    fn a_ticket_for_one_machine_takes_no_other_along() {
        let claims = TicketClaims { once: Some(7), ..claims("default", 0) };
        let machine = Known { name: Some(label("till-7")), claims: Some(claims), ..Known::default() };
        let known = BTreeMap::from([(peer(1), machine)]);
        let request = RevokeRequest { machines: vec!["till-7".to_owned()], ..RevokeRequest::default() };
        let plan = RevocationPlan::new(&request, &known, &Revoked::default()).expect("known");
        assert_eq!(
            (plan.entries, plan.tickets.len()),
            (vec![RevocationTarget::Machine(peer(1)), RevocationTarget::Once(7)], 0)
        );
    }

    #[test]
    fn a_ticket_is_closed_with_or_without_the_machines_that_have_joined_with_it() {
        let mut revoked = Revoked::default();
        let open = RevokeRequest { ticket: Some(label("acme")), keep_machines: true, ..RevokeRequest::default() };
        let posted = plan(&open, &mut revoked).expect("a ticket");
        assert!(posted.machines.is_empty() && !revoked.has_machine(&peer(1)));
        assert!(posted.tickets[&label("acme")], "it gets a successor");
        let left = plan(&RevokeRequest { keep_machines: false, ..open }, &mut revoked).expect("a ticket");
        assert_eq!(left.machines, BTreeSet::from([peer(1), peer(2)]));
        assert!(!left.tickets[&label("acme")]);
        assert_eq!(revoked.closed("acme").ended, 2);
    }

    #[test]
    fn who_cannot_be_meant_is_not_shut_out() {
        let asked = |name: &str| {
            let request = RevokeRequest { machines: vec![name.to_owned()], ..RevokeRequest::default() };
            plan(&request, &mut Revoked::default()).map(|plan| plan.entries)
        };
        assert!(asked("pc-0").expect_err("the seed").message.contains("is a seed"));
        assert_eq!(asked("pc-9").expect_err("nobody").code, ErrorCode::NothingToDo);
        let stranger = stranger();
        assert_eq!(asked(&stranger.to_string()), Ok(vec![RevocationTarget::Machine(stranger)]), "by its whole id");
    }

    #[tokio::test]
    async fn whoever_is_shut_out_while_the_disk_is_full_is_so_for_good_once_that_is_saved() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        drop(NodeStorage::create(scratch.path(), &[]).expect("a new repository"));
        let node =
            start_offline(NodeConfig::new(scratch.path(), NodeRole::Seed).expect("valid")).await.expect("started");
        let state = node.event_loop.storage.state.clone();
        let refuse = |refuses: bool| state.lock_connection().pragma_update(None, "query_only", refuses).expect("set");
        let revoke = || {
            let machines = vec![stranger().to_string()];
            node.request::<Value>(ApiRequest::Revoke(RevokeRequest { machines, ..RevokeRequest::default() }))
        };
        refuse(true);
        let error = revoke().await.expect_err("the disk takes nothing");
        assert!(error.message.contains("not saved yet"), "{error:?}");
        refuse(false);
        revoke().await.expect("it is saved now");
        assert_eq!(state.membership().expect("readable").revoked.len(), 1);
        node.stop();
        node.stopped().await;
    }
}
