//! A seed's check for newer metadata among its peers, before its first signature after a start or a sleep.
//!
//! A seed that was restored from a backup does not know what it signed after the backup. If it went on from there, two
//! different heads would have the same version, which looks like a stolen key. So the seed first adopts the newest head
//! that its peers hold. It verifies that head with its own root, as every node does.
//!
//! The wait depends on the data directory. One that was never restored holds the newest head, so the seed waits a few
//! seconds. A restored copy may be behind, and waiting does not change that. Nor does the word of one machine, which
//! may have been off since the backup. The seed signs nothing until most of the machines that it knew have responded,
//! and one peer that knows at least as much as the seed, or until the operator confirms that nothing newer exists.

use std::collections::{BTreeMap, BTreeSet};

use updraft_protocol::peer::PeerId;

/// Number of peers that must respond before a starting seed stops waiting for newer metadata. Heads reach all peers, so
/// this many peers are not all behind.
const QUORUM: usize = 8;
/// Maximum number of machines that a restored seed waits for. Half of a huge fleet would need hours to connect. Heads
/// are gossiped, so a single machine among these that has met the rest of the fleet brings the newest one.
const MAX_WITNESSES: usize = 1_024;

/// The state of a seed's check for newer metadata among its peers, which must end before the seed signs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StartupSync {
    /// The seed may sign.
    Done,
    Waiting(SyncWait),
}

/// The state of a seed that waits to learn whether its peers have newer metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SyncWait {
    known: BTreeSet<PeerId>,
    responded: BTreeSet<PeerId>,
    unreachable: BTreeSet<PeerId>,
    wait_ms: u64,
    deadline_ms: u64,
    initial: HeadVersions,
    claimed: HeadVersions,
    /// Whether the data directory is a restored copy. If so, a timeout alone does not end the wait.
    is_restored: bool,
    /// Peers whose metadata was at least as new as this seed's when they connected, with their versions. Only such
    /// peers can confirm that nothing newer exists: a newcomer learns everything from this seed.
    informed: BTreeMap<PeerId, HeadVersions>,
    /// The machines that a restored copy knew, and that have not responded yet.
    absent: BTreeSet<PeerId>,
    /// The machines that a restored copy knew, and that have responded, with their versions.
    witnesses: BTreeMap<PeerId, HeadVersions>,
}

/// The versions of the root and the timestamp that a node holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct HeadVersions {
    pub(crate) root: u64,
    pub(crate) timestamp: u64,
}

impl HeadVersions {
    pub(crate) fn exceed(self, other: Self) -> bool {
        self.root > other.root || self.timestamp > other.timestamp
    }
}

/// The outcome of a seed's check for newer metadata among its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncOutcome {
    /// No peer holds newer metadata.
    Current,
    /// A newer head was adopted.
    Adopted,
    /// A peer claims a newer head, but no peer delivered it in time.
    Withheld(HeadVersions),
    /// None of the known peers could be reached in time.
    Unreachable,
}

impl StartupSync {
    /// Starts the wait for the `known` peers, for at most `wait_ms`. `own` are the versions of the local metadata.
    pub(crate) fn start<'a>(
        known: impl Iterator<Item = &'a PeerId>,
        own: HeadVersions,
        wait_ms: u64,
        now_ms: u64,
    ) -> Self {
        let known: BTreeSet<PeerId> = known.cloned().collect();
        if known.is_empty() || wait_ms == 0 {
            return Self::Done;
        }
        Self::Waiting(SyncWait::new(known, own, wait_ms, now_ms, false))
    }

    /// Marks the data directory as a restored copy. The seed then waits for most of `machines`. Without any, it waits
    /// for some peer, whether or not it knew that peer before.
    pub(crate) fn mark_restored(&mut self, machines: BTreeSet<PeerId>, own: HeadVersions, wait_ms: u64, now_ms: u64) {
        let known =
            if let Self::Waiting(waiting) = self { std::mem::take(&mut waiting.known) } else { BTreeSet::new() };
        *self = Self::Waiting(SyncWait { absent: machines, ..SyncWait::new(known, own, wait_ms, now_ms, true) });
    }

    /// The machines that a restored copy has not heard from; `None` unless the seed waits as a restored copy.
    pub(crate) fn absent(&self) -> Option<&BTreeSet<PeerId>> {
        let Self::Waiting(waiting) = self else { return None };
        waiting.is_restored.then_some(&waiting.absent)
    }

    /// Records the versions in a peer's hello.
    pub(crate) fn on_hello(&mut self, peer: &PeerId, versions: HeadVersions, now_ms: u64) {
        let Self::Waiting(waiting) = self else { return };
        if waiting.absent.remove(peer) || waiting.witnesses.contains_key(peer) {
            waiting.witnesses.insert(peer.clone(), versions);
        }
        if waiting.is_restored && !waiting.initial.exceed(versions) {
            if waiting.informed.is_empty() {
                // Others may know more, and follow within a moment.
                waiting.deadline_ms = now_ms.saturating_add(waiting.wait_ms);
            }
            waiting.informed.insert(peer.clone(), versions);
        }
    }

    /// Whether the seed waits because the data directory is a restored copy.
    pub(crate) fn is_restored(&self) -> bool {
        matches!(self, Self::Waiting(waiting) if waiting.is_restored)
    }

    /// Whether a seed with a restored data directory has passed its deadline, and its peers have not confirmed that its
    /// metadata is current. The seed then waits until they or the operator confirm that.
    pub(crate) fn is_stuck(&self, own: HeadVersions, now_ms: u64) -> bool {
        matches!(self, Self::Waiting(waiting)
            if waiting.is_restored && !waiting.is_confirmed(own) && now_ms >= waiting.deadline_ms)
    }

    pub(crate) fn is_done(&self) -> bool {
        *self == Self::Done
    }

    /// Describes what the seed waits for; `None` once it may sign.
    pub(crate) fn reason(&self, own: HeadVersions) -> Option<String> {
        let Self::Waiting(waiting) = self else { return None };
        if waiting.claimed.exceed(own) {
            let version = waiting.claimed.timestamp.max(own.timestamp);
            return Some(format!("downloading metadata version {version} from peers before signing the next"));
        }
        let (count, needed) = waiting.witness_counts(own);
        if count < needed {
            let known = waiting.absent.len() + waiting.witnesses.len();
            return Some(format!(
                "this data directory is a restored copy, and {needed} of its {known} machines must confirm that nothing newer was signed; {count} did so far"
            ));
        }
        if waiting.is_restored && !waiting.is_confirmed(own) {
            return Some(
                "this data directory is a restored copy, and no peer has confirmed yet that nothing newer was signed"
                    .to_owned(),
            );
        }
        let responded = waiting.responded.intersection(&waiting.known).count();
        let known = waiting.known.len();
        Some(format!("waiting for peers before signing: {responded} of {known} have answered"))
    }

    /// Ends the wait if it is over, and returns its outcome; `None` while the wait continues, and on later calls.
    /// `claims` are the metadata versions that the connected peers report, and `own` are those of this seed's complete
    /// metadata set.
    pub(crate) fn poll(
        &mut self,
        claims: &BTreeMap<PeerId, HeadVersions>,
        is_unreachable: &dyn Fn(&PeerId) -> bool,
        own: HeadVersions,
        now_ms: u64,
    ) -> Option<SyncOutcome> {
        let Self::Waiting(waiting) = self else { return None };
        waiting.unreachable.extend(waiting.known.iter().filter(|peer| is_unreachable(peer)).cloned());
        let outcome = waiting.poll(claims, own, now_ms)?;
        *self = Self::Done;
        Some(outcome)
    }
}

impl SyncWait {
    fn new(known: BTreeSet<PeerId>, initial: HeadVersions, wait_ms: u64, now_ms: u64, is_restored: bool) -> Self {
        Self {
            known,
            responded: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            wait_ms,
            deadline_ms: now_ms.saturating_add(wait_ms),
            initial,
            claimed: HeadVersions::default(),
            is_restored,
            informed: BTreeMap::new(),
            absent: BTreeSet::new(),
            witnesses: BTreeMap::new(),
        }
    }

    /// The number of known machines that hold nothing newer than `own`, and the number that is needed.
    fn witness_counts(&self, own: HeadVersions) -> (usize, usize) {
        let known = self.absent.len() + self.witnesses.len();
        let count = self.witnesses.values().filter(|versions| !versions.exceed(own)).count();
        (count, (known / 2 + 1).min(known).min(MAX_WITNESSES))
    }

    /// Whether the peers have confirmed that nothing newer than `own` exists. One of them must have known at least as
    /// much as this seed when it connected.
    fn is_confirmed(&self, own: HeadVersions) -> bool {
        let (count, needed) = self.witness_counts(own);
        count >= needed && self.informed.values().any(|versions| !versions.exceed(own))
    }

    fn poll(&mut self, claims: &BTreeMap<PeerId, HeadVersions>, own: HeadVersions, now_ms: u64) -> Option<SyncOutcome> {
        self.claimed = HeadVersions::default();
        for (peer, versions) in claims {
            self.responded.insert(peer.clone());
            self.claimed.root = self.claimed.root.max(versions.root);
            self.claimed.timestamp = self.claimed.timestamp.max(versions.timestamp);
        }
        let adopted = own.exceed(self.initial);
        if self.is_restored && !self.is_confirmed(own) {
            return None;
        }
        if self.claimed.exceed(own) {
            return (now_ms >= self.deadline_ms).then_some(SyncOutcome::Withheld(self.claimed));
        }
        // If no peer was reached, the network may not be up yet. Only then does the seed wait for the full timeout.
        let is_done = |peer| self.responded.contains(peer) || (!self.is_restored && self.unreachable.contains(peer));
        let all = !self.known.is_empty() && self.known.iter().all(is_done);
        let enough = !self.responded.is_empty() && (all || self.responded.len() >= QUORUM);
        match (enough || now_ms >= self.deadline_ms, adopted, self.responded.is_empty()) {
            (false, ..) => None,
            (true, true, _) => Some(SyncOutcome::Adopted),
            (true, false, true) => Some(SyncOutcome::Unreachable),
            (true, false, false) => Some(SyncOutcome::Current),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT_MS: u64 = 10_000;
    const OWN: HeadVersions = HeadVersions { root: 1, timestamp: 5 };

    fn peer(n: u8) -> PeerId {
        PeerId::from_bytes(&[n; 8]).expect("in bounds")
    }

    /// The seed's view of its peers.
    #[derive(Default)]
    struct FakePeers {
        claims: BTreeMap<PeerId, HeadVersions>,
        unreachable: BTreeSet<PeerId>,
    }

    fn claim(peers: &mut FakePeers, n: u8, timestamp: u64) {
        peers.claims.insert(peer(n), HeadVersions { root: 1, timestamp });
    }

    fn poll(sync: &mut StartupSync, peers: &FakePeers, own: HeadVersions, now_ms: u64) -> Option<SyncOutcome> {
        sync.poll(&peers.claims, &|peer| peers.unreachable.contains(peer), own, now_ms)
    }

    fn waiting(known: &[u8]) -> (StartupSync, FakePeers) {
        let known: Vec<PeerId> = known.iter().map(|n| peer(*n)).collect();
        (StartupSync::start(known.iter(), OWN, WAIT_MS, 0), FakePeers::default())
    }

    #[test]
    fn a_seed_without_known_peers_signs_at_once() {
        assert!(waiting(&[]).0.is_done());
        assert!(StartupSync::start([peer(1)].iter(), OWN, 0, 0).is_done());
    }

    #[test]
    fn a_seed_waits_until_every_peer_responded_or_was_unreachable() {
        let (mut sync, mut peers) = waiting(&[1, 2]);
        assert_eq!(poll(&mut sync, &peers, OWN, 100), None);
        claim(&mut peers, 1, 5);
        assert_eq!(poll(&mut sync, &peers, OWN, 200), None);
        assert!(sync.reason(OWN).is_some_and(|reason| reason.contains("1 of 2")), "{sync:?}");
        peers.unreachable.insert(peer(2));
        assert_eq!(poll(&mut sync, &peers, OWN, 400), Some(SyncOutcome::Current));
        assert!(sync.is_done());
    }

    #[test]
    fn a_seed_waits_for_the_newer_set_to_be_complete() {
        let (mut sync, mut peers) = waiting(&[1]);
        claim(&mut peers, 1, 7);
        assert_eq!(poll(&mut sync, &peers, OWN, 100), None);
        assert!(sync.reason(OWN).is_some_and(|reason| reason.contains("version 7")));
        let whole = HeadVersions { timestamp: 7, ..OWN };
        assert_eq!(poll(&mut sync, &peers, whole, 200), Some(SyncOutcome::Adopted));
    }

    #[test]
    fn a_false_claim_delays_signing_until_the_deadline() {
        let (mut sync, mut peers) = waiting(&[1]);
        claim(&mut peers, 1, u64::MAX);
        assert_eq!(poll(&mut sync, &peers, OWN, WAIT_MS - 1), None);
        let claimed = HeadVersions { root: 1, timestamp: u64::MAX };
        assert_eq!(poll(&mut sync, &peers, OWN, WAIT_MS), Some(SyncOutcome::Withheld(claimed)));
    }

    #[test]
    fn without_reachable_peers_the_full_timeout_passes() {
        let (mut sync, mut peers) = waiting(&[1]);
        peers.unreachable.insert(peer(1));
        assert_eq!(poll(&mut sync, &peers, OWN, WAIT_MS - 1), None);
        assert_eq!(poll(&mut sync, &peers, OWN, WAIT_MS), Some(SyncOutcome::Unreachable));
    }

    fn send_hello(sync: &mut StartupSync, peers: &mut FakePeers, n: u8, timestamp: u64, now_ms: u64) {
        claim(peers, n, timestamp);
        sync.on_hello(&peer(n), HeadVersions { root: 1, timestamp }, now_ms);
    }

    #[test]
    fn a_restored_copy_waits_for_a_peer_however_long_that_takes() {
        for known in [&[][..], &[1]] {
            let (mut sync, mut peers) = waiting(known);
            sync.mark_restored(BTreeSet::new(), OWN, WAIT_MS, 0);
            assert!(!sync.is_stuck(OWN, 1));
            assert_eq!(poll(&mut sync, &peers, OWN, 100 * WAIT_MS), None);
            assert!(sync.is_stuck(OWN, 100 * WAIT_MS));
            // A peer that has just joined learned everything from this seed.
            send_hello(&mut sync, &mut peers, 7, 0, 100 * WAIT_MS);
            claim(&mut peers, 7, OWN.timestamp);
            assert_eq!(poll(&mut sync, &peers, OWN, 200 * WAIT_MS), None);
            send_hello(&mut sync, &mut peers, 1, 9, 200 * WAIT_MS);
            assert_eq!(poll(&mut sync, &peers, OWN, 200 * WAIT_MS + 1), None);
            assert!(!sync.is_stuck(OWN, 200 * WAIT_MS + 1));
            let whole = HeadVersions { timestamp: 9, ..OWN };
            assert_eq!(poll(&mut sync, &peers, whole, 201 * WAIT_MS), Some(SyncOutcome::Adopted));
        }
    }

    #[test]
    fn a_restored_copy_keeps_waiting_if_a_peer_withholds_what_it_claims() {
        let (mut sync, mut peers) = waiting(&[1]);
        sync.mark_restored(BTreeSet::new(), OWN, WAIT_MS, 0);
        send_hello(&mut sync, &mut peers, 1, 7, 10);
        assert_eq!(poll(&mut sync, &peers, OWN, 50 * WAIT_MS), None);
        // Another peer knows of nothing newer: the claim alone does not hold the seed up for ever.
        send_hello(&mut sync, &mut peers, 2, OWN.timestamp, 50 * WAIT_MS);
        let claimed = HeadVersions { root: 1, timestamp: 7 };
        assert_eq!(poll(&mut sync, &peers, OWN, 51 * WAIT_MS), Some(SyncOutcome::Withheld(claimed)));
    }

    #[test]
    fn a_restored_copy_waits_for_more_than_half_of_its_machines_up_to_a_bound() {
        for (known, needed) in [(1, 1), (2, 2), (3, 2), (4, 3), (100_000, MAX_WITNESSES)] {
            let machine = |n: usize| PeerId::from_bytes(&n.to_be_bytes()).expect("in bounds");
            let (mut sync, mut peers) = waiting(&[]);
            sync.mark_restored((0..known).map(machine).collect(), OWN, WAIT_MS, 0);
            // Neither a stranger nor a machine that connects twice counts.
            send_hello(&mut sync, &mut peers, 7, OWN.timestamp, 0);
            for n in (1..needed).chain(1..needed) {
                sync.on_hello(&machine(n), OWN, 0);
            }
            assert_eq!(poll(&mut sync, &peers, OWN, 100 * WAIT_MS), None, "{known}");
            sync.on_hello(&machine(0), OWN, 100 * WAIT_MS);
            assert_eq!(poll(&mut sync, &peers, OWN, 100 * WAIT_MS), Some(SyncOutcome::Current), "{known}");
        }
    }

    #[test]
    fn eight_responses_are_enough() {
        let known: Vec<u8> = (1..=30).collect();
        let (mut sync, mut peers) = waiting(&known);
        for n in 1..=8 {
            claim(&mut peers, n, 5);
        }
        assert_eq!(poll(&mut sync, &peers, OWN, 50), Some(SyncOutcome::Current));
    }
}
