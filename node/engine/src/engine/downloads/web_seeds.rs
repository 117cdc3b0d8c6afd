//! Web seeds: HTTP servers with a copy of the repository. They supply pieces that no peer sends, and new metadata.
//!
//! The scheduler treats a web seed as a peer with a synthetic id. This module counts its failures, and decides on
//! backoff and polling.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use updraft_protocol::digest::Digest;
use updraft_protocol::meta::{MetaFile, MetaResponse};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::BlockRange;

use crate::engine::Engine;
use crate::io::{EventKind, MetaResult, Now};
use crate::transfer::web_seeds::id_of;

/// Backoff after the first failure of a web seed. It doubles with each consecutive failure.
const INITIAL_BACKOFF_MS: u64 = 15_000;
const MAX_BACKOFF_MS: u64 = 600_000;
/// Longest backoff for a failing web seed while this node has no neighbours.
const MAX_ISOLATED_BACKOFF_MS: u64 = 60_000;
/// Duration of the ban of a web seed that sent corrupt data. It is short, because some machines have no other source.
const BAN_PERIOD_MS: u64 = 3_600_000;
/// Range of the interval between two metadata polls by a node without neighbours. Each request costs money, and there
/// may be a million such machines. Each neighbour adds one more interval: new metadata spreads by gossip, so a whole
/// site polls about as often as one machine.
const POLL_INTERVAL_MS: (u64, u64) = (300_000, 600_000);
/// Range of the poll interval for a web seed that is a local directory.
const DIRECTORY_INTERVAL_MS: (u64, u64) = (30_000, 60_000);
/// Range of the delay before a node first polls a web seed for metadata. Its neighbours, if it has any, supply new
/// metadata sooner.
const FIRST_DELAY_MS: (u64, u64) = (500, 2_000);

/// The state of one web seed.
#[derive(Debug, Default)]
pub(crate) struct WebSeed {
    url: String,
    /// Bytes received from the web seed.
    bytes_in: u64,
    /// Number of consecutive failed requests to the web seed.
    failures: u32,
    retry_at_ms: u64,
    /// The reason of the last failure, unless a request has succeeded since.
    error: Option<String>,
    /// Whether the web seed is banned for sending corrupt data. The ban lasts until `retry_at_ms`.
    is_banned: bool,
    has_responded: bool,
}

impl WebSeed {
    fn is_available(&self, now_ms: u64) -> bool {
        !self.is_banned && now_ms >= self.retry_at_ms
    }
}

/// The status of one web seed, for display.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WebSeedView {
    /// Base URL of the web seed.
    pub url: String,
    /// Bytes received from the web seed since the node started.
    pub bytes_in: u64,
    /// The reason why the last request to the web seed failed; `None` if the web seed works.
    pub error: Option<String>,
    /// End of the web seed's backoff after a failure; `None` if the web seed may be used now.
    pub rests_until: Option<UtcTime>,
}

impl Engine {
    /// Registers the configured web seeds as fallback sources.
    pub(crate) fn register_web_seeds(&mut self) {
        for url in &self.config.web_seeds {
            let id = id_of(url);
            self.fetch.add_web_seed(&id);
            self.web_seeds.insert(id, WebSeed { url: url.clone(), ..WebSeed::default() });
        }
    }

    /// The status of every configured web seed.
    pub fn web_seeds(&self, now: Now) -> Vec<WebSeedView> {
        let view = |seed: &WebSeed| {
            let backs_off = seed.error.is_some() && now.mono_ms < seed.retry_at_ms;
            let rests_until = backs_off.then(|| now.wall_at(seed.retry_at_ms));
            WebSeedView { url: seed.url.clone(), bytes_in: seed.bytes_in, error: seed.error.clone(), rests_until }
        };
        self.web_seeds.values().map(view).collect()
    }

    /// The error message of the first web seed that is failing; `None` if all work.
    pub(crate) fn web_seed_error(&self) -> Option<&str> {
        self.web_seeds.values().find_map(|seed| seed.error.as_deref())
    }

    /// The URL of the web seed that the scheduler knows by the synthetic peer id `id`; `None` if `id` is not a web
    /// seed.
    pub fn web_seed_url(&self, id: &PeerId) -> Option<&str> {
        self.web_seeds.get(id).map(|seed| seed.url.as_str())
    }

    /// The web seeds from which metadata may be requested now. Empty on a seed, which signs new metadata itself.
    pub(crate) fn available_web_seeds(&self, now: Now) -> impl Iterator<Item = &PeerId> {
        let is_peer = !self.config.is_seed;
        self.web_seeds.iter().filter(move |(_, seed)| is_peer && seed.is_available(now.mono_ms)).map(|(id, _)| id)
    }

    /// Polls one web seed for the newest metadata, if a poll is due.
    pub(crate) fn poll_web_seeds(&mut self, now: Now) {
        for (id, seed) in &mut self.web_seeds {
            if now.mono_ms >= seed.retry_at_ms && std::mem::take(&mut seed.is_banned) {
                self.fetch.add_web_seed(id);
            }
        }
        let Some(poll_at_ms) = self.poll_at_ms else {
            self.poll_at_ms = Some(now.mono_ms + self.rng.random_range(FIRST_DELAY_MS.0..=FIRST_DELAY_MS.1));
            return;
        };
        if now.mono_ms < poll_at_ms {
            return;
        }
        let mut rng = SmallRng::seed_from_u64(self.rng.random());
        let Some(seed) = self.available_web_seeds(now).choose(&mut rng).cloned() else { return };
        let is_directory = self.web_seeds.get(&seed).is_some_and(|seed| seed.url.starts_with('/'));
        let (min_ms, max_ms) = if is_directory { DIRECTORY_INTERVAL_MS } else { POLL_INTERVAL_MS };
        let sharers = 1 + self.peers.sessions().len() as u64;
        self.poll_at_ms = Some(now.mono_ms + sharers * self.rng.random_range(min_ms..=max_ms));
        let next_root = MetaFile::Root { version: self.catalog.root_version().saturating_add(1) };
        let file = if self.catalog.view().is_some() { MetaFile::Head } else { next_root };
        self.requests.add(file, Some(&seed));
    }

    /// Ends the backoff of every web seed, and makes a metadata poll due. Called after an operator's command, because
    /// the operator may have fixed a fault or plugged in another USB stick.
    pub(crate) fn poll_web_seeds_now(&mut self, now: Now) {
        self.poll_at_ms = self.poll_at_ms.map(|at_ms| at_ms.min(now.mono_ms));
        for seed in self.web_seeds.values_mut() {
            seed.retry_at_ms = now.mono_ms;
        }
    }

    /// Whether the last request to some web seed on the network has succeeded.
    pub(crate) fn reaches_web_seed(&self) -> bool {
        self.web_seeds.values().any(|seed| seed.has_responded && seed.error.is_none() && !seed.url.starts_with('/'))
    }

    /// Resets the failure count of a web seed after a success.
    fn reset_backoff(&mut self, id: &PeerId) {
        if let Some(seed) = self.web_seeds.get_mut(id).filter(|seed| !seed.is_banned) {
            seed.failures = 0;
            seed.error = None;
            seed.has_responded = true;
        }
    }

    /// Starts the backoff of a web seed after a failed request. Further failures during the backoff do not count.
    /// Returns false if `id` is not a web seed.
    pub(crate) fn back_off_web_seed(&mut self, id: &PeerId, reason: &str, now: Now) -> bool {
        let is_isolated = self.peers.sessions().is_empty();
        let Some(seed) = self.web_seeds.get_mut(id) else { return false };
        if now.mono_ms >= seed.retry_at_ms {
            let max_ms = if is_isolated { MAX_ISOLATED_BACKOFF_MS } else { MAX_BACKOFF_MS };
            let backoff_ms = (INITIAL_BACKOFF_MS << seed.failures.min(16)).min(max_ms);
            let backoff_ms = self.rng.random_range(backoff_ms / 2..=backoff_ms);
            seed.failures += 1;
            seed.retry_at_ms = now.mono_ms + backoff_ms;
            let is_new = seed.error.replace(reason.to_owned()).is_none_or(|before| before != reason);
            if is_new {
                let text = format!("{}: {reason}; retrying in {} s", seed.url, backoff_ms / 1_000);
                self.emit(EventKind::WebSeedFailed, None, text);
            }
            self.reread_head(id, now);
        }
        true
    }

    /// Requests the head from a web seed that has just failed. A server deletes the files that its newest head does not
    /// name, so a retry may never succeed. One such request for each backoff is exempt from it.
    fn reread_head(&mut self, id: &PeerId, now: Now) {
        if !self.config.is_seed
            && self.catalog.view().is_some()
            && let Some(request) = self.requests.request_now(MetaFile::Head, id, now.mono_ms)
        {
            self.send_request(request);
        }
    }

    /// Ends the backoff of a web seed that has sent a newer head, whose files it may well have.
    pub(crate) fn end_web_seed_backoff(&mut self, id: &PeerId, now: Now) {
        if let Some(seed) = self.web_seeds.get_mut(id).filter(|seed| !seed.is_banned) {
            seed.retry_at_ms = now.mono_ms;
        }
        self.reset_backoff(id);
    }

    /// Handles a web seed's response to a metadata request. If the web seed lacks a file that this node needs, the
    /// response counts as a failure and starts a backoff. Otherwise the node would request the file in a tight loop.
    pub(crate) fn on_web_seed_response(&mut self, id: &PeerId, file: &MetaFile, response: &MetaResult, now: Now) {
        let Some(seed) = self.web_seeds.get(id) else { return };
        match response {
            // A head response does not reset the backoff. `end_web_seed_backoff` does, if the head is newer.
            Ok(MetaResponse::File(_)) if *file == MetaFile::Head && !seed.is_available(now.mono_ms) => {}
            // Only verification shows whether a needed head is usable.
            Ok(MetaResponse::File(_)) if *file == MetaFile::Head && self.catalog.needed_files().contains(file) => {}
            Ok(MetaResponse::File(_)) => self.reset_backoff(id),
            Err(reason) => {
                self.back_off_web_seed(id, reason, now);
            }
            // A copy of a repository may hold releases without their patches.
            Ok(_) if self.drop_missing_patch(file) => {}
            Ok(other) => {
                let is_needed = matches!(file, MetaFile::Head | MetaFile::Manifest { .. });
                if is_needed || self.catalog.needed_files().contains(file) {
                    let reason: &str = match other {
                        MetaResponse::Refused { reason } => reason,
                        _ => "it does not have the requested file",
                    };
                    self.back_off_web_seed(id, reason, now);
                }
            }
        }
    }

    /// Handles a `file` that a web seed lacks. If the file is the manifest of a patch, abandons the patch in favour of
    /// the whole artifact, and returns true.
    fn drop_missing_patch(&mut self, file: &MetaFile) -> bool {
        let MetaFile::Manifest { sha256 } = file else { return false };
        let view = self.catalog.view();
        let patch = view.and_then(|view| view.patches.iter().find(|patch| patch.manifest.sha256 == *sha256)).cloned();
        patch.inspect(|patch| self.patch_failed(&patch.sha256, "the web seed does not have it")).is_some()
    }

    /// Counts the bytes of a block from a web seed, and resets that web seed's backoff. Does nothing if `id` is not a
    /// web seed.
    pub(crate) fn web_seed_delivered(&mut self, id: &PeerId, block: BlockRange) {
        let Some(seed) = self.web_seeds.get_mut(id) else { return };
        seed.bytes_in += u64::from(block.length);
        self.reset_backoff(id);
    }

    /// Handles a block that a web seed failed to deliver.
    pub(crate) fn web_seed_failed(&mut self, id: &PeerId, artifact: &Digest, block: BlockRange, error: &str, now: Now) {
        if !self.back_off_web_seed(id, error, now) {
            return;
        }
        let until_ms = self.web_seeds.get(id).map_or(0, |seed| seed.retry_at_ms);
        let outcome = self.fetch.web_seed_failed(id, artifact, block, until_ms, now.mono_ms);
        self.apply_outcome(outcome, now);
    }

    /// Bans a web seed that provably sent a corrupt piece. Returns false if `id` is not a web seed.
    pub(crate) fn ban_web_seed(&mut self, id: &PeerId, piece: u32, now: Now) -> bool {
        let Some(seed) = self.web_seeds.get_mut(id) else { return false };
        if !std::mem::replace(&mut seed.is_banned, true) {
            let reason = format!("it sent piece {piece}, or a part of it, which is not what was signed");
            let text = format!(
                "{}: {reason}; remove the release there, and copy it again; this node retries in an hour, or after `updraft install`",
                seed.url
            );
            seed.error = Some(reason);
            seed.retry_at_ms = now.mono_ms + BAN_PERIOD_MS;
            self.emit(EventKind::Alarm, None, text);
            let outcome = self.fetch.remove_web_seed(id, now.mono_ms);
            self.apply_outcome(outcome, now);
        }
        true
    }
}

/// Web seeds by their synthetic peer id.
pub(crate) type WebSeedTable = BTreeMap<PeerId, WebSeed>;
