//! A push, at the publisher. It is repeated to every connected seed until the trusted metadata shows that this version
//! of the role, or another one, was published.

use std::collections::BTreeMap;

use updraft_protocol::digest::Digest;
use updraft_protocol::meta::MetaResponse;
use updraft_protocol::peer::PeerId;
use updraft_protocol::push::{PushResponse, PushStage};
use updraft_protocol::tuf::TargetInfo;

use super::push_rule;
use crate::io::{MetaResult, PushedRole};
use crate::metadata::catalog::CatalogView;

/// Interval at which a publisher repeats its push to a seed, to poll its status.
const POLL_INTERVAL_MS: u64 = 1_000;
/// Delay before a failed request to a seed is retried.
const RETRY_MS: u64 = 2_000;
/// Longest retry delay that a seed may request.
const MAX_RETRY_MS: u64 = 10_000;
/// Time after which a request without a response has failed.
const RESPONSE_TIMEOUT_MS: u64 = 20_000;

/// The status and progress of an outgoing push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushView {
    /// The status of the push according to the trusted metadata, or else to a seed's response; `None` if neither is
    /// known yet.
    pub status: Option<PushResponse>,
    /// Milliseconds since any seed last responded.
    pub silent_ms: u64,
    /// Uploaded bytes of the artifact and its patches.
    pub sent: u64,
}

#[derive(Debug, Default)]
struct SeedPoll {
    due_ms: u64,
    in_flight: Option<(u64, u64)>,
    response: Option<PushResponse>,
}

impl SeedPoll {
    /// Records that a request to the seed failed, as a `Busy` response with `reason`. Any other kind of earlier
    /// response is kept.
    fn fail(&mut self, reason: String) {
        if matches!(self.response, None | Some(PushResponse::Busy { .. })) {
            self.response = Some(PushResponse::Busy { reason, retry_after_ms: 0 });
        }
    }
}

/// A push in progress, and the state of each seed that it is sent to.
#[derive(Debug)]
pub(crate) struct OutgoingPush {
    pub(crate) pushed: PushedRole,
    polls: BTreeMap<PeerId, SeedPoll>,
    responded_ms: u64,
    /// Uploaded bytes of the artifact.
    sent: u64,
}

impl OutgoingPush {
    pub(crate) fn new(pushed: PushedRole, now_ms: u64) -> Self {
        Self { pushed, polls: BTreeMap::new(), responded_ms: now_ms, sent: 0 }
    }

    /// Records upload progress. A seed that accepts data is alive, even if its responses queue behind other data.
    pub(crate) fn set_sent(&mut self, bytes: u64, now_ms: u64) {
        if bytes != self.sent {
            self.sent = bytes;
            self.responded_ms = now_ms;
        }
    }

    /// Returns those of the connected `seeds` to which the push must be sent now, each with a request id from
    /// `next_id`.
    pub(crate) fn due_requests(
        &mut self,
        seeds: &[PeerId],
        next_id: &mut dyn FnMut() -> u64,
        now_ms: u64,
    ) -> Vec<(u64, PeerId)> {
        self.polls.retain(|peer, _| seeds.contains(peer));
        let mut requests = Vec::new();
        for seed in seeds {
            let poll = self.polls.entry(seed.clone()).or_default();
            if poll.in_flight.is_some_and(|(_, since_ms)| now_ms.saturating_sub(since_ms) > RESPONSE_TIMEOUT_MS) {
                poll.in_flight = None;
                poll.fail("no answer".to_owned());
            }
            if poll.in_flight.is_none() && now_ms >= poll.due_ms {
                let id = next_id();
                poll.in_flight = Some((id, now_ms));
                requests.push((id, seed.clone()));
            }
        }
        requests
    }

    /// Handles the response of a seed. Returns true if this node's metadata is outdated.
    pub(crate) fn on_response(&mut self, request_id: u64, peer: &PeerId, result: MetaResult, now_ms: u64) -> bool {
        let Some(poll) = self.polls.get_mut(peer) else { return false };
        if poll.in_flight.is_none_or(|(id, _)| id != request_id) {
            return false;
        }
        poll.in_flight = None;
        poll.due_ms = now_ms + RETRY_MS;
        match result {
            Ok(MetaResponse::Push(response)) => {
                self.responded_ms = now_ms;
                let delay_ms =
                    if let PushResponse::Busy { retry_after_ms, .. } = &response { *retry_after_ms } else { 0 };
                poll.due_ms = now_ms + u64::from(delay_ms).clamp(POLL_INTERVAL_MS, MAX_RETRY_MS);
                let is_newer = matches!(response, PushResponse::Published { .. } | PushResponse::Overtaken { .. });
                poll.response = Some(response);
                return is_newer;
            }
            Ok(MetaResponse::Refused { reason }) => poll.fail(reason),
            Ok(MetaResponse::File(_) | MetaResponse::NotFound) => {
                poll.fail("it does not understand pushes".to_owned());
            }
            Err(reason) => poll.fail(format!("it did not answer a push: {reason}")),
        }
        false
    }

    /// Returns the pushed role metadata file, to be served to `peer`. `None` unless `name` and `version` identify that
    /// file and `peer` is a seed that received the push.
    pub(crate) fn role_file_for(&self, peer: &PeerId, name: &str, version: u64) -> Option<&[u8]> {
        let push = &self.pushed.push;
        let is_pushed = push.role.as_str() == name && push.version == version && self.polls.contains_key(peer);
        is_pushed.then_some(self.pushed.file.as_slice())
    }

    /// The status of the push, from the trusted metadata and the seeds' responses.
    pub(crate) fn view(&self, view: Option<&CatalogView>, now_ms: u64) -> PushView {
        let status = view.and_then(|view| self.final_status(view)).or_else(|| self.best_response());
        PushView { status, silent_ms: now_ms.saturating_sub(self.responded_ms), sent: self.sent }
    }

    /// The final result of the push, once the pushed version of the role or a later version is published; `None` until
    /// then.
    fn final_status(&self, view: &CatalogView) -> Option<PushResponse> {
        let PushedRole { push, release, .. } = &self.pushed;
        let version = push_rule::current_version(view, &push.role);
        if version < push.version {
            return None;
        }
        let held = view.trusted.role(&push.role);
        let same = held.is_some_and(|held| held.version == push.version && Digest::of(held.bytes()) == push.sha256);
        // A later version may already be published, and would still list the release.
        let listed = release.as_ref().is_some_and(|release| {
            let target = held.and_then(|held| held.targets.get(&release.path));
            target.and_then(TargetInfo::sha256) == Some(release.artifact)
        });
        let published = PushResponse::Published { timestamp_version: view.timestamp_version() };
        Some(if same || listed { published } else { PushResponse::Overtaken { version } })
    }

    /// The most significant of the seeds' responses. Progress ranks above `Busy`, and `Busy` above a refusal.
    fn best_response(&self) -> Option<PushResponse> {
        let rank = |response: &&PushResponse| match response {
            PushResponse::Bases { .. } => (4, 0),
            PushResponse::Taken { bytes_done, .. } => (3, *bytes_done),
            PushResponse::Published { .. } | PushResponse::Overtaken { .. } => (2, 0),
            PushResponse::Busy { .. } => (1, 0),
            PushResponse::Refused { .. } => (0, 0),
        };
        match self.polls.values().filter_map(|poll| poll.response.as_ref()).max_by_key(rank)? {
            // A seed claims to have signed the role, but the new metadata has not arrived yet.
            PushResponse::Published { .. } | PushResponse::Overtaken { .. } => {
                Some(PushResponse::Taken { stage: PushStage::Signing, bytes_done: 0, bytes_total: 0 })
            }
            // Another seed may still accept the push.
            PushResponse::Refused { .. } if self.polls.values().any(|poll| poll.response.is_none()) => None,
            response => Some(response.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use updraft_protocol::push::PushRequest;

    use super::*;

    fn peer(n: u8) -> PeerId {
        PeerId::from_bytes(&[n; 8]).expect("in bounds")
    }

    fn outgoing_push() -> OutgoingPush {
        let file = b"a role".to_vec();
        let push = PushRequest {
            role: "releases-app".parse().expect("a role name"),
            version: 2,
            sha256: Digest::of(&file),
            length: file.len() as u64,
            release: None,
            asks_bases: false,
        };
        OutgoingPush::new(PushedRole { push, file, release: None, patches: Vec::new() }, 0)
    }

    fn send_due(outgoing: &mut OutgoingPush, seeds: &[PeerId], now_ms: u64) -> Vec<(u64, PeerId)> {
        let mut id = now_ms * 100;
        let mut next = || {
            id += 1;
            id
        };
        outgoing.due_requests(seeds, &mut next, now_ms)
    }

    fn status(outgoing: &OutgoingPush) -> Option<PushResponse> {
        outgoing.view(None, 0).status
    }

    #[test]
    fn a_push_is_repeated_with_one_request_in_flight() {
        let mut outgoing = outgoing_push();
        let seed = peer(1);
        let (id, who) = send_due(&mut outgoing, std::slice::from_ref(&seed), 0)[0].clone();
        assert_eq!(who, seed);
        assert!(send_due(&mut outgoing, std::slice::from_ref(&seed), 5_000).is_empty());
        let taken = PushResponse::Taken { stage: PushStage::Fetching, bytes_done: 3, bytes_total: 9 };
        outgoing.on_response(id, &seed, Ok(MetaResponse::Push(taken.clone())), 5_000);
        assert_eq!(status(&outgoing), Some(taken));
        assert!(send_due(&mut outgoing, std::slice::from_ref(&seed), 5_000 + POLL_INTERVAL_MS - 1).is_empty());
        assert_eq!(send_due(&mut outgoing, std::slice::from_ref(&seed), 5_000 + POLL_INTERVAL_MS).len(), 1);
    }

    #[test]
    fn one_refusal_is_not_the_end_while_another_seed_may_take_it() {
        let mut outgoing = outgoing_push();
        let seeds = [peer(1), peer(2)];
        let requests = send_due(&mut outgoing, &seeds, 0);
        let refused = || Ok(MetaResponse::Push(PushResponse::refused("no room")));
        outgoing.on_response(requests[0].0, &seeds[0], refused(), 10);
        assert_eq!(status(&outgoing), None);
        outgoing.on_response(requests[1].0, &seeds[1], refused(), 10);
        assert_eq!(status(&outgoing), Some(PushResponse::refused("no room")));
    }

    #[test]
    fn an_unsolicited_response_changes_nothing() {
        let mut outgoing = outgoing_push();
        let seed = peer(1);
        let (id, _) = send_due(&mut outgoing, std::slice::from_ref(&seed), 0)[0].clone();
        let refused = || Ok(MetaResponse::Push(PushResponse::refused("no room")));
        outgoing.on_response(id + 1, &seed, refused(), 10);
        outgoing.on_response(id, &peer(2), refused(), 10);
        assert_eq!(status(&outgoing), None);
    }

    #[test]
    fn a_claim_of_publication_is_not_trusted_without_the_metadata() {
        let mut outgoing = outgoing_push();
        let seed = peer(1);
        let (id, _) = send_due(&mut outgoing, std::slice::from_ref(&seed), 0)[0].clone();
        let published = PushResponse::Published { timestamp_version: 9 };
        assert!(outgoing.on_response(id, &seed, Ok(MetaResponse::Push(published)), 10), "there is something newer");
        assert!(matches!(status(&outgoing), Some(PushResponse::Taken { stage: PushStage::Signing, .. })));
    }

    #[test]
    fn the_role_is_served_only_to_seeds_that_it_was_pushed_to() {
        let mut outgoing = outgoing_push();
        let seed = peer(1);
        assert_eq!(outgoing.role_file_for(&seed, "releases-app", 2), None);
        send_due(&mut outgoing, std::slice::from_ref(&seed), 0);
        assert_eq!(outgoing.role_file_for(&seed, "releases-app", 2), Some(&b"a role"[..]));
        assert_eq!(outgoing.role_file_for(&seed, "releases-app", 1), None);
        assert_eq!(outgoing.role_file_for(&peer(2), "releases-app", 2), None);
    }

    #[test]
    fn a_seed_that_does_not_respond_is_retried() {
        let mut outgoing = outgoing_push();
        let seed = peer(1);
        send_due(&mut outgoing, std::slice::from_ref(&seed), 0);
        assert_eq!(send_due(&mut outgoing, std::slice::from_ref(&seed), RESPONSE_TIMEOUT_MS + 1).len(), 1);
        assert_eq!(outgoing.view(None, RESPONSE_TIMEOUT_MS + 1).silent_ms, RESPONSE_TIMEOUT_MS + 1);
    }
}
