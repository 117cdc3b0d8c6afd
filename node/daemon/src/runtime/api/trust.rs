//! The node's trust state for `status`, and the parts that an operator may change: bans and the clock.

use updraft_api::messages::{ApiResponse, ErrorBody, ErrorCode};
use updraft_api::views::{ClockView, SigningState, SigningView};
use updraft_config::NodeRole;
use updraft_engine::io::{Now, OperatorCommand, PeerBan};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::metadata::clock::expiry_advice;
use updraft_engine::{Engine, SigningReadiness};
use updraft_protocol::peer::PeerId;

use super::calls::failure;
use super::views;
use crate::runtime::Runtime;
use crate::runtime::storage::worker::DiskJob;

/// Maximum number of refused TUF targets that get an individual warning.
const MAX_WARNED: usize = 20;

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

/// Lists the bans of peers, the earliest to expire first.
pub(crate) fn banned(engine: &Engine) -> Vec<PeerBan> {
    let mut bans: Vec<PeerBan> = engine.bans().cloned().collect();
    bans.sort_by(|one, other| (one.ends_at, &one.peer).cmp(&(other.ends_at, &other.peer)));
    bans
}

/// The beginning of the warning about releases whose files a seed lacks.
pub(crate) const MISSING_PREFIX: &str = "the files of ";
/// Maximum number of releases that this warning names.
const MAX_NAMED_RELEASES: usize = 10;

fn missing_releases(engine: &Engine) -> Option<String> {
    let missing = engine.missing_releases();
    let mut names: Vec<String> =
        missing.iter().take(MAX_NAMED_RELEASES).map(|release| release.id.to_string()).collect();
    if missing.len() > names.len() {
        names.push(format!("and {} more", missing.len() - names.len()));
    }
    let names = (!names.is_empty()).then(|| names.join(", "))?;
    Some(format!("{MISSING_PREFIX}{names} are missing on this seed; it fetches them from any peer that has them"))
}

/// Warnings about connectivity, the clock, signing and metadata.
pub(crate) fn warnings(engine: &Engine, now: Now) -> Vec<String> {
    let mut warnings = Vec::new();
    warnings.extend(engine.dial_error().map(|unreached| format!("no peer is connected: {unreached}")));
    let clock = engine.clock(now);
    if !clock.is_trusted() {
        warnings.push(format!("{}; nothing is installed, and a seed signs nothing, meanwhile", clock.reason(now.wall)));
    }
    match engine.signing(now) {
        SigningReadiness::Refused { reason, hint } if clock.is_trusted() => warnings.push(format!("{reason}; {hint}")),
        SigningReadiness::Waiting(reason) => warnings.push(format!("this seed signs nothing yet: {reason}")),
        SigningReadiness::Refused { .. } | SigningReadiness::Ready => {}
    }
    if let Some((role, since)) = engine.expired_role(now) {
        warnings.push(format!(
            "{role} metadata expired at {since}: this node runs and serves what it has, and installs nothing new; {}",
            expiry_advice(now.wall)
        ));
    }
    if engine.memory().is_full() {
        warnings.push(
            "the list of remembered releases is full: changes of new releases are not detected any more".to_owned(),
        );
    }
    warnings.extend(missing_releases(engine));
    warnings.extend(engine.catalog().into_iter().flat_map(|view| refused_targets(view)));
    warnings
}

/// Returns warnings about the signed TUF targets that this node has refused, with the reasons.
pub(crate) fn refused_targets(view: &CatalogView) -> impl Iterator<Item = String> {
    let first = view.refused.iter().take(MAX_WARNED);
    let first = first.map(|(path, reason)| format!("a signed target is refused: {path}: {reason}"));
    let others = Some(view.refused.len().saturating_sub(MAX_WARNED)).filter(|others| *others > 0);
    first.chain(others.map(|others| format!("{others} more signed targets are refused")))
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

    pub(crate) fn peers(&self) -> ApiResponse {
        ApiResponse::Peers(views::peers(&self.engine, &self.counters, self.now()))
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
            _ => Err(failure(format!("more than one banned peer ends in {name}")).with_hint("name it in full")),
        }
    }

    pub(crate) async fn trust_clock(&mut self) -> Result<(), ErrorBody> {
        let effects = self.command_effects(OperatorCommand::TrustClock)?;
        self.disk_job(DiskJob::ForgetSignedAt).await;
        self.apply_effects(effects).await;
        Ok(())
    }
}
