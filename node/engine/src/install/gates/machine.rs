//! Gates of the machine itself: what happened on it, what its operator said, and who is asked before a release replaces the
//! one that runs.

use updraft_protocol::release::Release;
use updraft_protocol::rollout::ChannelPolicy;
use updraft_protocol::time::UtcTime;

use super::{Decision, Facts, GateName, Step};

/// A release is unpacked, and these were asked whether it may replace the one that runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asked {
    /// A program of the machine.
    pub consent: Result<(), NotYet>,
    /// The seed, which knows what other machines of the group do.
    pub turn: Result<(), NotYet>,
}

/// An answer that is no, or is not here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotYet {
    pub reason: String,
    pub opens_at: Option<UtcTime>,
}

/// What happened on this machine, and what its operator said.
pub(super) fn machine_gates(decision: &mut Decision, facts: &Facts<'_>, step: &Step<'_>) {
    let failed = |release: &Release| facts.quarantine.and_then(|(all, _)| all.get(&release.artifact));
    let failed = [step.target, step.next].into_iter().find_map(|one| Some((&one.id.version, failed(one)?)));
    let reason = match failed {
        Some((version, why)) => {
            format!(
                "{version} failed: {why}; `updraft install {}` on the machine tries it again at once",
                facts.product
            )
        }
        None => "it has not failed on this machine".to_owned(),
    };
    let tried_at = facts.quarantine.filter(|_| failed.is_some()).map(|(_, tried_at)| tried_at);
    decision.gate(GateName::Quarantine, failed.is_none(), reason, tried_at);
    let held = |release: &Release| facts.holds.and_then(|holds| holds.of(&release.id.version));
    let held = [step.target, step.next].into_iter().find_map(held);
    let reason = match &held {
        Some(why) => format!("{why}; `updraft unhold {}` lifts it", facts.product),
        None => "there is no hold on it".to_owned(),
    };
    decision.gate(GateName::Hold, held.is_none(), reason, None);
    match facts.put_off.iter().find(|(retry, _)| retry.artifact == step.next.artifact) {
        Some((retry, at)) => decision.gate(GateName::Machine, false, retry.reason.clone(), Some(*at)),
        None => decision.gate(GateName::Machine, true, "nothing is known to be in its way".to_owned(), None),
    };
}

/// Whether the channel goes back, and this machine with it. One that is still older than the last good release has time.
pub(super) fn goes_back(policy: &ChannelPolicy, facts: &Facts<'_>, step: &Step<'_>) -> bool {
    facts.installed.is_some_and(|installed| policy.recalled.contains(installed) && *installed > step.target.id.version)
}

/// Who was asked. These gates close only once a release is unpacked: before that, nobody is.
pub(super) fn asked_gates(decision: &mut Decision, policy: &ChannelPolicy, facts: &Facts<'_>, step: &Step<'_>) {
    let hurries = (facts.skip_rollout == Some(&step.next.artifact)).then_some("an operator asked not to wait");
    let goes_back = goes_back(policy, facts, step).then_some("a rollback of the channel skips the pre-install hook");
    let consent = facts.asked.and_then(|asked| asked.consent.as_ref().err());
    let turn = facts.asked.and_then(|asked| asked.turn.as_ref().err());
    for (name, not_yet, passes, fine) in [
        (GateName::Consent, consent, hurries.or(goes_back), "nobody on this machine is in its way"),
        (GateName::Turn, turn, hurries, "it waits for no other machine"),
    ] {
        match (not_yet, passes) {
            (Some(not_yet), None) => decision.gate(name, false, not_yet.reason.clone(), not_yet.opens_at),
            (Some(_), Some(why)) => decision.gate(name, true, why.to_owned(), None),
            (None, _) => decision.gate(name, true, fine.to_owned(), None),
        };
    }
}
