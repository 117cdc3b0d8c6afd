//! The node's trust state for `status`, and the parts that an operator may change: bans and the clock.

use updraft_api::conditions::{Condition, ConditionKind};
use updraft_api::messages::{ErrorBody, ErrorCode};
use updraft_api::views::{ClockView, PeersView, SigningState, SigningView};
use updraft_config::NodeRole;
use updraft_engine::io::{Now, OperatorCommand};
use updraft_engine::metadata::clock::expiry_advice;
use updraft_engine::{Engine, SigningReadiness};
use updraft_protocol::peer::PeerId;

use super::views;
use crate::runtime::Runtime;
use crate::runtime::storage::worker::DiskJob;

/// Minimum length of a peer id suffix that is accepted in place of the full id, in characters.
const MIN_PEER_CHARS: usize = 8;

/// Whether `name` is the peer's id, or a suffix of it.
pub(crate) fn matches_id(peer: &PeerId, name: &str) -> bool {
    // Formatting an id is slow, and there may be many peers.
    let is_id = name.len() >= MIN_PEER_CHARS && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_id && peer.to_string().ends_with(name)
}

/// Describes for `status` whether the node trusts its clock.
pub(crate) fn clock(engine: &Engine, now: Now) -> ClockView {
    let state = engine.clock(now);
    let reason = (!state.is_trusted()).then(|| state.reason(now.wall));
    ClockView { trusted: state.is_trusted(), now: now.wall, not_before: engine.memory().clock.floor(), reason }
}

/// Maximum number of missing releases that a condition names.
const MAX_NAMED_RELEASES: usize = 10;

fn missing_releases(engine: &Engine) -> Option<Condition> {
    let missing = engine.missing_releases();
    let mut names: Vec<String> =
        missing.iter().take(MAX_NAMED_RELEASES).map(|release| release.id.to_string()).collect();
    if missing.len() > names.len() {
        names.push(format!("and {} more", missing.len() - names.len()));
    }
    let names = (!names.is_empty()).then(|| names.join(", "))?;
    let message = format!("the files of {names} are missing on this seed; it fetches them from any peer that has them");
    let hint = "if no machine has them any more, do not roll back to these releases";
    Some(ConditionKind::ReleasesMissing.warning(message).with_hint(hint))
}

/// The conditions of connectivity, the clock and metadata.
pub(crate) fn conditions(engine: &Engine, now: Now) -> Vec<Condition> {
    let mut found = Vec::new();
    if let Some(unreached) = engine.dial_error() {
        found.push(ConditionKind::NoPeers.warning(format!("no peer is connected: {unreached}")));
    }
    let clock = engine.clock(now);
    if !clock.is_trusted() {
        let message = format!("{}; nothing is installed, and a seed signs nothing, meanwhile", clock.reason(now.wall));
        found.push(ConditionKind::ClockUntrusted.problem(message));
    }
    if let Some((role, since)) = engine.expired_role(now) {
        let message = format!(
            "{role} metadata expired at {since}: this node runs and serves what it has, and installs nothing new"
        );
        let condition = ConditionKind::MetadataExpired.problem(message);
        found.push(condition.with_subject(role.as_str()).with_hint(expiry_advice(now.wall)));
    }
    if engine.memory().is_full() {
        let message = "the list of remembered releases is full: changes of new releases are not detected any more";
        found.push(ConditionKind::MemoryFull.warning(message));
    }
    found.extend(missing_releases(engine));
    found
}

impl Runtime {
    /// Describes for `status` whether this seed may sign. Returns `None` at a peer.
    pub(crate) fn signing_view(&self) -> Option<SigningView> {
        if self.config.role != NodeRole::Seed {
            return None;
        }
        let (state, reason) = match self.engine.signing(self.now()) {
            SigningReadiness::Ready => (SigningState::Ready, None),
            SigningReadiness::Waiting(reason) => (SigningState::Waiting, Some(reason)),
            SigningReadiness::Refused { reason, hint } => (SigningState::Refused, Some(format!("{reason}; {hint}"))),
        };
        Some(SigningView { state, reason })
    }

    pub(crate) fn peers(&self) -> PeersView {
        views::peers(&self.engine, &self.counters, self.now())
    }

    /// Finds a banned peer by its id, or a suffix of it.
    pub(crate) fn find_banned(&self, name: &str) -> Result<PeerId, ErrorBody> {
        let bans = self.engine.bans().map(|ban| &ban.peer);
        match &bans.filter(|peer| matches_id(peer, name)).collect::<Vec<_>>()[..] {
            [peer] => Ok(PeerId::clone(peer)),
            [] => {
                let body = ErrorBody::new(ErrorCode::NothingToDo, format!("{name} is not banned"));
                Err(body.with_hint("`updraft peers --json` lists who is"))
            }
            _ => Err(ErrorBody::new(ErrorCode::Error, format!("more than one banned peer ends in {name}"))
                .with_hint("name it in full")),
        }
    }

    pub(crate) async fn trust_clock(&mut self) -> Result<(), ErrorBody> {
        let effects = self.command_effects(OperatorCommand::TrustClock)?;
        self.disk_job(DiskJob::ForgetSignedAt).await;
        self.apply_effects(effects).await;
        Ok(())
    }
}
