//! Requests for metadata files, and the choice of a peer for each.
//!
//! Every peer is a mirror: a "not found" or a wrong file from one peer proves nothing about the others. So the node
//! tries one peer after the other for each file, and backs off after a full round.
//!
//! There are two kinds of files. Files that verified metadata names are **needed**: they are always accepted, and
//! requested first. Files that only a neighbour advertises (evidence) are **claimed**: each neighbour may claim a few,
//! only claimants get the request, and each of them has one request open at a time. So no claim takes a slot from a
//! needed file.

use std::collections::{BTreeMap, BTreeSet};

use updraft_protocol::limits::MAX_EVIDENCE;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::peer::PeerId;

/// Time without a response after which a metadata file is requested from a second peer. A deliberately silent neighbour
/// delays an update by this much.
const FIRST_TIMEOUT_MS: u64 = 2_000;
/// Time without a response after which a metadata file is requested from a third or later peer.
const NEXT_TIMEOUT_MS: u64 = 5_000;
/// Backoff before a metadata file is requested again, after every peer was tried without success.
const ROUND_BACKOFF_MS: u64 = 2_000;
/// Maximum number of open metadata requests, counted separately for files that verified metadata names and for files
/// that only a neighbour advertises. Bounds memory and the load on neighbours.
const MAX_IN_FLIGHT: usize = 16;
/// Maximum number of timed-out requests for one file whose responses are still accepted. The network layer ends each
/// request eventually.
const MAX_LATE: usize = 8;
/// Maximum number of peers that are remembered as having a file. Bounds the cost of false claims.
const MAX_HINTS: usize = 64;

#[derive(Debug, Default)]
struct PendingFile {
    tried: BTreeSet<PeerId>,
    in_flight: Option<(u64, PeerId, u64)>,
    /// Earlier requests that timed out. They stay valid, because a large file takes long on a slow link.
    late: BTreeSet<(u64, PeerId)>,
    retry_at_ms: u64,
    /// Peers that claimed to have the file. They are tried first, round-robin, so that one peer's repeated claims do
    /// not starve the others.
    hints: BTreeSet<PeerId>,
    last: Option<PeerId>,
}

/// Whether `file` is of a kind that only a neighbour advertises and no verified metadata names, which is evidence of
/// equivocation.
fn is_claimed(file: &MetaFile) -> bool {
    matches!(file, MetaFile::Evidence { .. })
}

impl PendingFile {
    /// The peer from which to request the file next. `peers` has the most trusted first. A peer in `silent`, which left
    /// a request unanswered, is chosen only if no other is left. With `hinted_only`, only peers that claimed to have
    /// the file qualify.
    fn next_peer(&self, peers: &[PeerId], silent: &BTreeSet<PeerId>, hinted_only: bool) -> Option<PeerId> {
        let among = |is_silent: bool| {
            let fits = move |peer: &&PeerId| silent.contains(*peer) == is_silent && !self.tried.contains(*peer);
            let hinted = || self.hints.iter().filter(|hint| peers.contains(hint)).filter(fits);
            let hint = hinted().find(|hint| Some(*hint) > self.last.as_ref()).or_else(|| hinted().next());
            let unhinted = if hinted_only { &[] } else { peers };
            let others = || unhinted.iter().filter(fits);
            // Any peer may be tried first, so that not the whole fleet loads the seed. After a timeout the most trusted
            // peer is next, so that many silent peers cost no more time than one.
            if self.late.is_empty() { hint.or_else(|| others().min()) } else { others().next().or(hint) }
        };
        among(false).or_else(|| among(true)).cloned()
    }

    /// Marks the open request as late if it has timed out. Returns the peer that did not respond.
    fn check_timeout(&mut self, now_ms: u64) -> Option<PeerId> {
        let timeout_ms = if self.late.is_empty() { FIRST_TIMEOUT_MS } else { NEXT_TIMEOUT_MS };
        let is_late = |(_, _, since_ms): &mut (u64, PeerId, u64)| now_ms.saturating_sub(*since_ms) > timeout_ms;
        let (request_id, peer, _) = self.in_flight.take_if(is_late)?;
        self.late.insert((request_id, peer.clone()));
        if self.late.len() > MAX_LATE {
            self.late.pop_first();
        }
        Some(peer)
    }
}

/// The metadata files that this node wants, and its open requests for them.
#[derive(Debug, Default)]
pub(crate) struct MetadataRequests {
    files: BTreeMap<MetaFile, PendingFile>,
    /// Peers whose last request timed out.
    silent: BTreeSet<PeerId>,
    next_id: u64,
}

/// A request for a metadata file that is due to be sent to a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileRequest {
    pub(crate) request_id: u64,
    pub(crate) peer: PeerId,
    pub(crate) file: MetaFile,
}

impl MetadataRequests {
    /// Marks a metadata file as wanted, to be requested from the peer `hint` first. An evidence file is ignored if
    /// `hint` is `None`, or if that peer has already advertised too many evidence files.
    pub(crate) fn add(&mut self, file: MetaFile, hint: Option<&PeerId>) {
        if is_claimed(&file) && !hint.is_some_and(|peer| self.may_claim(peer, &file)) {
            return;
        }
        let want = self.files.entry(file).or_default();
        if let Some(hint) = hint
            && (want.hints.len() < MAX_HINTS || want.hints.contains(hint))
        {
            want.hints.insert(hint.clone());
            want.tried.remove(hint);
            want.retry_at_ms = 0;
        }
    }

    /// Opens a request for `file` to `peer`, whether or not that peer is available. `None` if the file is wanted already.
    pub(crate) fn request_now(&mut self, file: MetaFile, peer: &PeerId, now_ms: u64) -> Option<FileRequest> {
        if self.files.contains_key(&file) {
            return None;
        }
        self.next_id += 1;
        let in_flight = Some((self.next_id, peer.clone(), now_ms));
        self.files.insert(file.clone(), PendingFile { in_flight, ..PendingFile::default() });
        Some(FileRequest { request_id: self.next_id, peer: peer.clone(), file })
    }

    fn may_claim(&self, peer: &PeerId, file: &MetaFile) -> bool {
        let claims = self.files.iter().filter(|(other, want)| is_claimed(other) && want.hints.contains(peer));
        claims.filter(|(other, _)| *other != file).count() < MAX_EVIDENCE
    }

    /// Removes a file that has arrived or is no longer needed.
    pub(crate) fn remove(&mut self, file: &MetaFile) {
        self.files.remove(file);
    }

    /// Stops requesting an optional file from `peer`, which lacks it. The file stays wanted only if another peer that
    /// claimed to have it has not been tried yet, or has yet to respond.
    pub(crate) fn give_up(&mut self, file: &MetaFile, peer: &PeerId) {
        let Some(want) = self.files.get_mut(file) else { return };
        want.hints.remove(peer);
        let target = want.in_flight.as_ref().map(|(_, target, _)| target);
        if want.hints.iter().all(|hint| want.tried.contains(hint) && target != Some(hint)) {
            self.files.remove(file);
        }
    }

    /// Keeps only the files for which `keep` returns true.
    pub(crate) fn retain(&mut self, keep: impl Fn(&MetaFile) -> bool) {
        self.files.retain(|file, _| keep(file));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Handles the response to request `request_id` from `peer`. Returns the requested file, if it is still wanted.
    pub(crate) fn on_response(&mut self, request_id: u64, peer: &PeerId) -> Option<MetaFile> {
        self.silent.remove(peer);
        let request = (request_id, peer.clone());
        self.files.iter_mut().find_map(|(file, want)| match &want.in_flight {
            Some((id, target, _)) if *id == request_id && target == peer => {
                want.in_flight = None;
                Some(file.clone())
            }
            _ => want.late.remove(&request).then(|| file.clone()),
        })
    }

    /// Handles the disconnect of `peer`. Open requests to it are retried with other peers, and files that only `peer`
    /// claimed to have are no longer wanted.
    pub(crate) fn disconnected(&mut self, peer: &PeerId) {
        self.silent.remove(peer);
        for want in self.files.values_mut() {
            want.tried.remove(peer);
            want.hints.remove(peer);
            want.late.retain(|(_, target)| target != peer);
            if want.in_flight.as_ref().is_some_and(|(_, target, _)| target == peer) {
                want.in_flight = None;
            }
        }
        self.files.retain(|file, want| !is_claimed(file) || !want.hints.is_empty());
    }

    /// The requests to send now. `peers` are the connected peers, the most trusted first.
    pub(crate) fn due_requests(&mut self, peers: &[PeerId], now_ms: u64) -> Vec<FileRequest> {
        for want in self.files.values_mut() {
            self.silent.extend(want.check_timeout(now_ms));
        }
        let open = |is_claim: bool| {
            let wants = self.files.iter().filter(move |(file, _)| is_claimed(file) == is_claim);
            wants.filter_map(|(_, want)| want.in_flight.as_ref().map(|(_, peer, _)| peer.clone()))
        };
        let mut needed = open(false).count();
        let mut claimants: BTreeSet<PeerId> = open(true).collect();
        let mut requests = Vec::new();
        for (file, want) in &mut self.files {
            if want.in_flight.is_some() || now_ms < want.retry_at_ms {
                continue;
            }
            let is_claim = is_claimed(file);
            if (if is_claim { claimants.len() } else { needed }) >= MAX_IN_FLIGHT {
                continue;
            }
            let Some(peer) = want.next_peer(peers, &self.silent, is_claim) else {
                if !want.tried.is_empty() {
                    want.tried.clear();
                    want.retry_at_ms = now_ms + ROUND_BACKOFF_MS;
                }
                continue;
            };
            if is_claim && !claimants.insert(peer.clone()) {
                continue;
            }
            needed += usize::from(!is_claim);
            self.next_id += 1;
            want.tried.insert(peer.clone());
            want.last = Some(peer.clone());
            want.in_flight = Some((self.next_id, peer.clone(), now_ms));
            requests.push(FileRequest { request_id: self.next_id, peer, file: file.clone() });
        }
        requests
    }
}

#[cfg(test)]
mod tests {
    use updraft_protocol::digest::Digest;

    use super::*;

    fn peers(count: u8) -> Vec<PeerId> {
        (0..count).map(|n| PeerId::from_bytes(&[n, n]).expect("in bounds")).collect()
    }

    #[test]
    fn a_request_goes_from_peer_to_peer_and_backs_off_after_a_round() {
        let peers = peers(2);
        let mut wants = MetadataRequests::default();
        wants.add(MetaFile::Head, Some(&peers[1]));
        let first = wants.due_requests(&peers, 0);
        assert_eq!(first[0].peer, peers[1]);
        assert!(wants.due_requests(&peers, 10).is_empty(), "one request at a time");
        assert_eq!(wants.on_response(first[0].request_id, &peers[1]), Some(MetaFile::Head));
        let second = wants.due_requests(&peers, 20);
        assert_eq!(second[0].peer, peers[0]);
        wants.on_response(second[0].request_id, &peers[0]);
        assert!(wants.due_requests(&peers, 30).is_empty());
        assert!(wants.due_requests(&peers, 100).is_empty(), "pausing");
        assert_eq!(wants.due_requests(&peers, 30 + ROUND_BACKOFF_MS).len(), 1);
    }

    #[test]
    fn an_unsolicited_old_file_does_not_stop_a_request_to_another_peer() {
        let peers = peers(2);
        let mut wants = MetadataRequests::default();
        wants.add(MetaFile::Head, Some(&peers[0]));
        let request_id = wants.due_requests(&peers, 0)[0].request_id;
        wants.give_up(&MetaFile::Head, &peers[1]);
        assert_eq!(wants.on_response(request_id, &peers[0]), Some(MetaFile::Head));
        wants.give_up(&MetaFile::Head, &peers[0]);
        assert!(wants.is_empty());
    }

    #[test]
    fn repeated_claims_of_one_peer_do_not_starve_the_others() {
        let peers = peers(3);
        let mut wants = MetadataRequests::default();
        wants.add(MetaFile::Head, Some(&peers[1]));
        wants.add(MetaFile::Head, Some(&peers[2]));
        let first = wants.due_requests(&peers, 0);
        assert_eq!(first[0].peer, peers[1]);
        assert_eq!(wants.on_response(first[0].request_id, &peers[1]), Some(MetaFile::Head));
        wants.give_up(&MetaFile::Head, &peers[1]);
        wants.add(MetaFile::Head, Some(&peers[1]));
        let second = wants.due_requests(&peers, 10);
        assert_eq!(second[0].peer, peers[2]);
        assert_eq!(wants.on_response(second[0].request_id, &peers[2]), Some(MetaFile::Head));
        wants.give_up(&MetaFile::Head, &peers[2]);
        wants.give_up(&MetaFile::Head, &peers[1]);
        assert!(wants.is_empty(), "nobody has it after all");
    }

    #[test]
    fn a_silent_peer_times_out_and_is_tried_last_from_then_on() {
        let peers = peers(2);
        let mut wants = MetadataRequests::default();
        wants.add(MetaFile::Head, None);
        assert_eq!(wants.due_requests(&peers, 0)[0].peer, peers[0]);
        assert_eq!(wants.due_requests(&peers, FIRST_TIMEOUT_MS + 1)[0].peer, peers[1]);
        wants.add(role(1), Some(&peers[0]));
        assert_eq!(wants.due_requests(&peers, FIRST_TIMEOUT_MS + 2)[0].peer, peers[1]);
    }

    fn role(version: u64) -> MetaFile {
        MetaFile::Role { name: "releases-editor".to_owned(), version }
    }

    fn evidence(number: u32) -> MetaFile {
        MetaFile::Evidence { sha256: Digest::of(&number.to_be_bytes()) }
    }

    #[test]
    fn endless_claims_do_not_block_requests_for_needed_files() {
        let peers = peers(3);
        let mut wants = MetadataRequests::default();
        for number in 0..10_000 {
            wants.add(evidence(number), Some(&peers[0]));
            wants.add(evidence(number + 10_000), Some(&peers[1]));
            let _ = wants.due_requests(&peers, u64::from(number));
        }
        assert_eq!(wants.files.len(), 2 * MAX_EVIDENCE);
        for version in 0..5_000 {
            wants.add(role(version), None);
        }
        let requests = wants.due_requests(&peers, 60_000);
        assert_eq!(requests.iter().filter(|ask| matches!(ask.file, MetaFile::Role { .. })).count(), MAX_IN_FLIGHT);
        assert!(
            requests.iter().filter(|ask| is_claimed(&ask.file)).all(|ask| ask.peer != peers[2]),
            "it claimed nothing"
        );
        wants.disconnected(&peers[0]);
        wants.disconnected(&peers[1]);
        assert!(wants.files.keys().all(|file| !is_claimed(file)), "what they claimed goes with them");
    }

    #[test]
    fn many_silent_claimants_delay_a_file_by_two_seconds() {
        let peers = peers(40);
        let honest = &peers[0];
        let mut wants = MetadataRequests::default();
        wants.add(MetaFile::Head, None);
        for boaster in &peers[1..] {
            wants.add(MetaFile::Head, Some(boaster));
        }
        assert_ne!(wants.due_requests(&peers, 0)[0].peer, *honest);
        assert_eq!(wants.due_requests(&peers, FIRST_TIMEOUT_MS + 1)[0].peer, *honest, "the most trusted is asked next");
    }

    #[test]
    fn a_late_response_is_accepted() {
        let peers = peers(1);
        let mut wants = MetadataRequests::default();
        wants.add(MetaFile::Head, None);
        let first = wants.due_requests(&peers, 0)[0].request_id;
        assert!(wants.due_requests(&peers, FIRST_TIMEOUT_MS + 1).is_empty(), "nobody else is there");
        let second = wants.due_requests(&peers, FIRST_TIMEOUT_MS + 1 + ROUND_BACKOFF_MS)[0].request_id;
        assert_eq!(wants.on_response(first, &peers[0]), Some(MetaFile::Head));
        assert_eq!(wants.on_response(first, &peers[0]), None, "once");
        assert_eq!(wants.on_response(second, &peers[0]), Some(MetaFile::Head));
        for round in 1..100 {
            let _ = wants.due_requests(&peers, round * 10 * NEXT_TIMEOUT_MS);
        }
        assert!(wants.files[&MetaFile::Head].late.len() <= MAX_LATE);
    }
}
