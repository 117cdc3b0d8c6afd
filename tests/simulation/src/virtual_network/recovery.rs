//! The seed's disk and keys: backups, restores, key rotations, and the recovery from a theft.

use std::collections::BTreeMap;

use rand::RngExt as _;
use updraft_engine::EngineConfig;
use updraft_engine::io::{Input, OperatorCommand};
use updraft_engine::publish::draft::{MetadataDraft, is_online};
use updraft_protocol::members::{Grant, GrantSubject, MAX_FORMER_KEYS, TicketClaims, TicketSecret};
use updraft_protocol::meta::MetaFile;
use updraft_protocol::peer::PeerId;
use updraft_protocol::ticket::Ticket;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{Ceremony, CeremonyEdits, RoleName, Root, Targets, TopRole};

use super::stored::{EngineStart, StoredState};
use super::{VirtualNetwork, peer_id};
use crate::repository::TestRepository;

/// A copy of the seed's data directory.
#[derive(Debug, Clone)]
pub struct SeedBackup {
    stored: StoredState,
    files: BTreeMap<MetaFile, Vec<u8>>,
}

impl VirtualNetwork {
    pub fn back_up_seed(&mut self) -> SeedBackup {
        self.input(0, Input::Stopping);
        SeedBackup { stored: self.nodes[0].stored.clone(), files: self.nodes[0].files.clone() }
    }

    /// Replaces the seed by one that has `backup`, and no artifacts. A standby that takes over has no copy, because its
    /// bucket says that nothing is newer.
    pub fn start_seed_from(&mut self, backup: &SeedBackup, is_copy: bool) {
        let config = EngineConfig { random_seed: self.simulator.rng.random(), ..self.nodes[0].start.config.clone() };
        self.power_off(0);
        self.nodes[0].artifacts.clear();
        self.nodes[0].files.clone_from(&backup.files);
        let stored = StoredState { artifacts: Vec::new(), ..backup.stored.clone() };
        self.replace(0, EngineStart { config, stored, subscriptions: Vec::new(), at: self.now() }, is_copy);
    }

    /// Adds a machine with a ticket that the seed prints now.
    pub fn join_with(&mut self, repository: &TestRepository, claims: &TicketClaims) -> usize {
        let key = self.keys.key(&RoleName::members());
        let ticket = Ticket {
            members_key: key.public().ed25519_bytes().expect("all test keys are"),
            pass: Some(TicketSecret::new(claims, None, &repository.id, &key)),
            ..repository.ticket(vec![self.nodes[0].address.clone()])
        };
        self.add_with(repository, ticket, true)
    }

    /// Replaces the keys of online roles, in a ceremony that the offline keys sign.
    ///
    /// # Panics
    /// If signing in memory fails, which would be a bug.
    pub fn rotate_keys(&mut self, roles: &[RoleName]) {
        let view = self.seed_view();
        let now = self.wall();
        let mut root = None;
        let expires = now.plus_days(365);
        let mut targets = Targets::clone(view.trusted.role(&RoleName::targets()).expect("a whole repository"));
        for role in roles {
            let key = [self.keys.replace(role).public()];
            if let Some(top) = TopRole::of(role) {
                root = Some(root.unwrap_or_else(|| Root::clone(view.trusted.root())).with_role(top, 1, &key));
            } else {
                let delegations = targets.delegations.take().expect("there are some");
                let delegated = delegations.role(role).expect("an online role").clone();
                targets.delegations = Some(delegations.with_role(delegated, 1, &key));
            }
        }
        let roots = (1..).map_while(|version| self.nodes[0].files.get(&MetaFile::Root { version }).cloned()).collect();
        let edits = CeremonyEdits { root, roles: [(RoleName::targets(), targets)].into() };
        let mut ceremony = Ceremony::new(&view.trusted, roots, edits, expires, &is_online).expect("a change");
        ceremony.sign(&[&self.keys.key(&RoleName::root()), &self.keys.key(&RoleName::targets())]).expect("authorised");
        let mut draft = MetadataDraft::of(&view, now);
        draft.adopt(ceremony.finish().expect("all have signed")).expect("it fits");
        self.apply_signed(draft.sign(&self.keys).expect("signed in memory"));
    }

    /// Runs `updraft recover` on the seed, while it is stopped. Returns a node of the thief, which has the seed's old
    /// identity and grant, and installs whatever it gets.
    pub fn recover(&mut self, repository: &TestRepository, since: UtcTime) -> usize {
        self.disconnect(0);
        let stolen = self.nodes[0].id.clone();
        let loot = self.nodes[0].stored.clone();
        let new: PeerId = peer_id(1_000 + self.nodes.len());
        let grant = Grant::of_seed(self.wall());
        let keys = self.keys.all(&RoleName::members());
        let sign = |key| grant.sign(GrantSubject::Machine(&new), &repository.id, key);
        let former_grants = keys.iter().rev().take(MAX_FORMER_KEYS).map(sign).collect();
        self.command(0, OperatorCommand::Recover { since, former_grants });
        let seed = &mut self.nodes[0];
        seed.address = seed.address.replace(&stolen.to_string(), &new.to_string());
        seed.id = new.clone();
        seed.start.config.me = new.clone();
        self.by_id.insert(new, 0);
        self.restart(0);
        self.disconnect(0);
        self.rotate_keys(&[RoleName::timestamp(), RoleName::snapshot(), RoleName::channels(), RoleName::members()]);
        self.restart(0);

        let mut known = loot.peers;
        known.extend(self.nodes.iter().skip(1).map(|node| (node.id.clone(), vec![node.address.clone()])));
        let kept = StoredState { disk: loot.disk, membership: loot.membership, peers: known, ..StoredState::default() };
        let ticket = Some(repository.ticket(Vec::new()));
        let thief =
            self.add_node_as(repository, kept, true, |config| (config.me, config.ticket) = (stolen.clone(), ticket));
        self.nodes[thief].address = format!("{}/p2p/{stolen}", host_of(&self.nodes[thief].address));
        thief
    }
}

/// An address without its peer id.
pub(super) fn host_of(address: &str) -> &str {
    address.split("/p2p/").next().unwrap_or_default()
}
