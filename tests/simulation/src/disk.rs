//! The files that an engine finds at its start, as maps.

use std::collections::BTreeMap;

use updraft_engine::install::{Builds, SubscriptionSpec};
use updraft_engine::io::{Effect, LiveSettings, MembershipRecord, Now};
use updraft_engine::metadata::memory::MetadataMemory;
use updraft_engine::{Engine, EngineConfig, RestoredState};
use updraft_protocol::digest::Digest;
use updraft_protocol::members::{DEFAULT_TICKET, Grant, GrantSubject, MemberRole};
use updraft_protocol::names::{Channel, Platform};
use updraft_protocol::peer::PeerId;
use updraft_protocol::tuf::RoleName;

use crate::product;
use crate::repository::members::claims;
use crate::repository::{TestKeys, TestRepository};

/// Metadata by file name, and small targets by digest.
#[derive(Debug, Clone, Default)]
pub struct StoredFiles {
    pub metadata: BTreeMap<String, Vec<u8>>,
    pub targets: BTreeMap<Digest, Vec<u8>>,
}

impl StoredFiles {
    /// Starts an engine with these files, and with what `change` adds to them. The node is already enrolled.
    ///
    /// # Panics
    /// If the engine refuses its own repository.
    pub fn start(
        &self,
        config: EngineConfig,
        now: Now,
        change: impl FnOnce(&mut RestoredState<'_>),
    ) -> (Engine, Vec<Effect>) {
        let mut found = RestoredState {
            metadata: &|name| self.metadata.get(name).cloned(),
            target: &|sha256| self.targets.get(sha256).cloned(),
            artifacts: Vec::new(),
            subscriptions: Vec::new(),
            peers: Vec::new(),
            memory: MetadataMemory::default(),
            bans: Vec::new(),
            membership: membership(&config, now),
        };
        change(&mut found);
        Engine::restore(config, found, now).expect("a good repository")
    }
}

fn membership(config: &EngineConfig, now: Now) -> MembershipRecord {
    let (role, ticket) = if config.is_seed { (MemberRole::Seed, "seed") } else { (MemberRole::Member, DEFAULT_TICKET) };
    let grant = Grant::new(role, claims(ticket), now.wall);
    let key = TestKeys::default().key(&RoleName::members());
    let grant = grant.sign(GrantSubject::Machine(&config.me), &config.repository, &key);
    MembershipRecord { grant: Some(grant), ..MembershipRecord::default() }
}

/// The configuration of a node. A peer has a ticket without addresses.
pub fn config(me: PeerId, repository: &TestRepository, is_seed: bool) -> EngineConfig {
    EngineConfig {
        me,
        repository: repository.id,
        ticket: (!is_seed).then(|| repository.ticket(Vec::new())),
        is_seed,
        has_bucket: false,
        platform: Platform::any(),
        agent: "test".to_owned(),
        random_seed: 1,
        adopt_wait_ms: 0,
        web_seeds: Vec::new(),
        installs_assigned: false,
        http: None,
        settings: LiveSettings::default(),
    }
}

/// A subscription to `app` from `stable`.
pub fn subscription(directory: Option<&str>) -> SubscriptionSpec {
    let directory = directory.map(str::to_owned);
    SubscriptionSpec { product: product(), channel: Channel::stable(), directory, builds: Builds::Own }
}
