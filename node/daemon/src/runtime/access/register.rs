//! The requests to a seed's register: lists and changes tickets, admits refused machines, and changes one machine.

use std::collections::BTreeMap;

use updraft_api::members::{AdmitRequest, TicketChangeRequest};
use updraft_api::messages::{ApiResponse, ErrorBody, ErrorCode};
use updraft_api::register::{AdmitView, MachineChangeView, TicketRow, TicketsView, WaitingRow};
use updraft_api::views::Schema;
use updraft_engine::io::{MachineChange, OperatorCommand, TicketRecord, WaitingMachine};
use updraft_engine::terms_text;
use updraft_protocol::members::TicketClaims;
use updraft_protocol::peer::PeerId;

use crate::runtime::Runtime;
use crate::runtime::api::calls::{CallHandler, CallResult};
use crate::runtime::api::fleet::{matches_name, unique_match};
use crate::runtime::startup::open::wall_clock;

/// Maximum number of tickets in one response, which must fit into a line that clients read.
const MAX_LISTED_TICKETS: usize = 10_000;

fn count_by_ticket<'a>(all: impl Iterator<Item = &'a TicketClaims>) -> BTreeMap<u64, u64> {
    let mut counts = BTreeMap::new();
    all.for_each(|claims| *counts.entry(claims.id()).or_default() += 1);
    counts
}

fn waiting_row((peer_id, machine): (PeerId, WaitingMachine)) -> WaitingRow {
    let WaitingMachine { claims, name, address, refusal } = machine;
    WaitingRow { peer_id, name, address, terms: terms_text(&claims), ticket: claims.ticket, refusal }
}

impl Runtime {
    /// Lists the tickets and tokens, those that still admit machines first.
    pub(crate) fn list_tickets(&self, offset: usize) -> Result<TicketsView, ErrorBody> {
        self.own_catalog()?;
        let engine = &self.engine;
        let now = wall_clock();
        let machines = count_by_ticket(engine.fleet().values().filter_map(|node| node.claims.as_ref()));
        let waiting = count_by_ticket(engine.waiting_machines().values().map(|machine| &machine.claims));
        let mut records: Vec<&TicketRecord> = engine.tickets().values().collect();
        records
            .sort_by_cached_key(|record| (engine.ticket_state(record, now), &record.claims.ticket, record.issued_at));
        let row = |record: &&TicketRecord| {
            let claims = record.claims.clone();
            let count = |counts: &BTreeMap<u64, u64>| counts.get(&record.key()).copied().unwrap_or(0);
            TicketRow {
                is_token: record.is_token,
                state: engine.ticket_state(record, now),
                terms: terms_text(&claims),
                machines: count(&machines),
                waiting: count(&waiting),
                issued_at: record.issued_at,
                issued_by: record.issued_by.clone(),
                max_machines: claims.max_machines.or(claims.once.map(|_| 1)),
                name: claims.ticket,
                role: claims.role,
                products: claims.products,
                channels: claims.channels,
                labels: claims.labels,
                until: claims.until,
            }
        };
        let tickets = records.iter().skip(offset).take(MAX_LISTED_TICKETS).map(row).collect();
        Ok(TicketsView { schema: Schema, total: records.len(), tickets })
    }

    /// The machines that `request` names, among those that wait or that a recovery has restricted.
    fn machines_to_admit(&self, request: &AdmitRequest) -> Result<Vec<PeerId>, ErrorBody> {
        self.own_catalog()?;
        let waiting = self.engine.waiting_machines();
        let of_ticket = waiting.iter().filter(|(_, machine)| request.ticket.as_ref() == Some(&machine.claims.ticket));
        let mut peers: Vec<PeerId> = of_ticket.map(|(peer, _)| peer.clone()).collect();
        if let Some(name) = request.ticket.as_ref()
            && peers.is_empty()
        {
            return Err(ErrorBody::new(ErrorCode::NothingToDo, format!("no machine with the ticket {name} waits")));
        }
        for name in &request.machines {
            let called = waiting.iter().filter(|(peer, machine)| matches_name(peer, machine.name.as_ref(), name));
            let called: Vec<PeerId> = called.map(|(peer, _)| peer.clone()).collect();
            let peer = if called.is_empty() { self.find_machine(name) } else { unique_match(called, name) };
            peers.push(peer.map_err(|body| {
                body.with_hint("`updraft fleet admit` lists the ids; a revoked machine needs `updraft revoke --undo`")
            })?);
        }
        Ok(peers)
    }
}

impl CallHandler {
    pub(crate) async fn change_ticket(&self, request: TicketChangeRequest) -> CallResult {
        let name = request.name.clone();
        self.run_command(move |runtime| {
            Ok(OperatorCommand::ChangeTicket(request.name.clone(), runtime.ticket_change(&request)?))
        })
        .await?;
        self.wait_until_durable().await?;
        self.query(move |runtime| {
            let mut view = runtime.list_tickets(0)?;
            view.tickets.retain(|row| row.name == name);
            Ok(ApiResponse::Tickets(TicketsView { total: view.tickets.len(), ..view }))
        })
        .await
    }

    /// Admits the machines that `request` names, and lists those that still wait.
    pub(crate) async fn admit(&self, request: AdmitRequest) -> CallResult {
        let admitted = self.event_loop.query(move |runtime| runtime.machines_to_admit(&request)).await??;
        if !admitted.is_empty() {
            let peers = admitted.clone();
            self.run_command(|_| Ok(OperatorCommand::Admit(peers))).await?;
            self.wait_until_durable().await?;
        }
        let waiting = self.event_loop.query(|runtime| runtime.engine.waiting_machines()).await?;
        Ok(ApiResponse::Admit(AdmitView {
            schema: Schema,
            admitted,
            waiting: waiting.into_iter().map(waiting_row).collect(),
        }))
    }

    pub(crate) async fn change_machine(&self, node: String, change: MachineChange) -> CallResult {
        let finding = self
            .event_loop
            .query(move |runtime| runtime.own_catalog().map_err(ErrorBody::from).and(runtime.find_machine(&node)));
        let peer_id = finding.await??;
        let peer = peer_id.clone();
        self.run_command(|_| Ok(OperatorCommand::ChangeMachine(peer, change))).await?;
        self.wait_until_durable().await?;
        self.query(move |runtime| {
            let connected = peer_id == runtime.peer_id || runtime.engine.ready_peers().contains(&peer_id);
            let overrides = runtime.engine.overrides_of(&peer_id).cloned().unwrap_or_default();
            let name = runtime.engine.fleet().get(&peer_id).and_then(|node| node.status.name.clone());
            let labels = overrides.labels;
            let hold = overrides.hold;
            Ok(ApiResponse::MachineChange(MachineChangeView { schema: Schema, peer_id, name, labels, hold, connected }))
        })
        .await
    }
}
