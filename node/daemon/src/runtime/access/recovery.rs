//! The first half of `updraft recover`: replaces all that a thief of the seed has, except its signing keys.
//!
//! Every step can be repeated, so an interrupted recovery is simply run again.

use updraft_api::messages::ErrorBody;
use updraft_api::register::TicketRow;
use updraft_engine::io::{OperatorCommand, TicketState};
use updraft_platform::tasks::blocking;
use updraft_protocol::members::{Grant, GrantSubject, MAX_FORMER_KEYS};
use updraft_protocol::time::UtcTime;

use crate::runtime::api::calls::failure;
use crate::runtime::startup::identity;
use crate::runtime::startup::open::wall_clock;
use crate::runtime::{RunningNode, Runtime, failover};

/// The work that a recovery leaves to the operator.
#[derive(Debug)]
pub struct RecoveryReport {
    /// The tickets and tokens that were in use, and must be handed out again.
    pub tickets: Vec<TicketRow>,
    /// The numbers of machines that wait for admission, and that get only Updraft itself.
    pub waiting: usize,
    pub restricted: usize,
    pub had_bucket: bool,
}

impl RunningNode {
    /// Prepares an offline seed for the rotation of its keys. The node must be stopped afterwards.
    ///
    /// # Errors
    ///
    /// If a key is missing, or the seed's state cannot be changed.
    pub async fn recover(&self, since: UtcTime) -> Result<RecoveryReport, ErrorBody> {
        self.event_loop.run(move |runtime| Box::pin(runtime.recover(since))).await?
    }
}

impl Runtime {
    async fn recover(&mut self, since: UtcTime) -> Result<RecoveryReport, ErrorBody> {
        let view = self.own_catalog()?.clone();
        let storage = self.storage.clone();
        let data_dir = self.config.data_dir.clone();
        let stolen = [self.engine.former_keys(), self.engine.members_keys()].concat();
        let (former_grants, had_bucket) = blocking(move || {
            storage.artifact_keys.replace_secret(view.downloads().map(|file| file.sha256)).map_err(failure)?;
            let had_bucket = failover::remove_key(&data_dir).map_err(failure)?;
            let me = identity::renew(&data_dir).map_err(failure)?.identity.peer_id();
            let grant = Grant::of_seed(wall_clock());
            let keys = storage.members_keys.signing_keys(&stolen).map_err(failure)?;
            let keys =
                stolen.iter().rev().filter_map(|public| keys.iter().find(|key| key.public().is_same_key(public)));
            let grants = keys.map(|key| grant.sign(GrantSubject::Machine(&me), &storage.repository, key));
            Ok::<_, ErrorBody>((grants.take(MAX_FORMER_KEYS).collect(), had_bucket))
        })
        .await?;
        self.handle_command(OperatorCommand::Recover { since, former_grants }).await?;
        self.barrier().await.await.map_err(failure)?.map_err(failure)?;
        let mut tickets = self.list_tickets(0)?.tickets;
        tickets.retain(|row| {
            row.state == TicketState::Open || row.state == TicketState::Full && row.max_machines > Some(1)
        });
        // Publishers and operators come first: with an old ticket, they could send a release to the thief.
        tickets.sort_by_key(|row| !row.role.is_operator());
        let restricted = self.engine.fleet().values().filter(|node| node.needs_upgrade).count();
        Ok(RecoveryReport { tickets, waiting: self.engine.waiting_machines().len(), restricted, had_bucket })
    }
}
