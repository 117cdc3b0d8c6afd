//! Approval: on a channel that needs it, a published release gets no offer until an operator promotes it.
//!
//! The publisher's key alone must bring nothing to a machine of such a channel: not as an offer, not as a further build
//! of an offer, and not as a step towards one (`--min-from`). So the rules apply to every channel that a release is
//! signed for, whichever one its push names.

use std::sync::Arc;

use semver::Version;
use updraft_protocol::node_status::Label;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::ChannelPolicy;

use super::{ChannelChange, ChannelSettings, PolicyEditor, comma_list};
use crate::io::CommandRefusal;
use crate::metadata::catalog::CatalogView;

/// Maximum number of releases that wait on a channel. Bounds the size of its file.
const MAX_WAITING: usize = 16;

/// Checks that a new build can still be approved on each channel that it is signed for.
pub(crate) fn check_build(view: &CatalogView, release: &Release) -> Result<(), String> {
    let product = &release.id.product;
    let version = &release.id.version;
    for channel in &release.channels {
        let Some(policy) = view.policy(product, channel)?.filter(|policy| policy.needs_approval) else { continue };
        if policy.newest_version() >= Some(version)
            || policy.past.contains_key(version)
            || policy.yanked.contains(version)
        {
            return Err(format!(
                "channel '{channel}' needs approval, and has decided on {version} or a later version; publish all builds under a higher version, before it is promoted"
            ));
        }
    }
    Ok(())
}

/// Lists a build of `version` as waiting, and records the `ticket` that published it. In a full list, the oldest
/// release is yanked.
pub(crate) fn add_waiting(policy: &mut ChannelPolicy, version: &Version, ticket: Option<&Label>) {
    policy.published_by.entry(version.clone()).or_default().extend(ticket.cloned());
    let undecided = policy.published_by.keys().filter(|version| policy.offer(version).is_none());
    for oldest in undecided.rev().skip(MAX_WAITING).cloned().collect::<Vec<_>>() {
        policy.published_by.remove(&oldest);
        policy.yanked.insert(oldest);
    }
}

/// Checks that a request with `ticket` may make `change`. The ticket that published a release neither approves it nor
/// speeds it up, and no ticket changes the rules for later releases.
///
/// # Errors
///
/// [`CommandRefusal::Blocked`] if the change needs another operator than the holder of `ticket`.
pub fn check_ticket(policy: &ChannelPolicy, change: &ChannelChange, ticket: &Label) -> Result<(), CommandRefusal> {
    let version = match change {
        _ if !policy.needs_approval => None,
        ChannelChange::Set(ChannelSettings { approval, plan, advance, .. })
            if approval.is_some() || plan.is_some() || advance.is_some() =>
        {
            let text = "the channel needs approval, so its plan and this setting are changed only at the seed";
            return Err(CommandRefusal::Blocked(text.to_owned()));
        }
        ChannelChange::Set(ChannelSettings { release: version, .. }) | ChannelChange::Advance { version } => {
            version.as_ref().or(policy.newest_version())
        }
        _ => None,
    };
    match version.filter(|version| policy.published_by.get(version).is_some_and(|tickets| tickets.contains(ticket))) {
        Some(version) => Err(CommandRefusal::Blocked(format!(
            "the ticket {ticket} published {version}, so it cannot approve it or speed it up; use another ticket, or run this at the seed"
        ))),
        None => Ok(()),
    }
}

impl PolicyEditor<'_> {
    pub(super) fn set_approval(&mut self, needs_approval: bool) {
        self.policy.needs_approval = needs_approval;
        self.report("approval", |policy| if policy.needs_approval { "on" } else { "off" }.to_owned());
        if !needs_approval {
            let waiting = self.before.awaiting_approval();
            self.warnings.extend(waiting.map(|version| format!("{version} was not approved, and is not offered")));
            self.policy.published_by.clear();
        }
    }

    /// Reports the `builds` that the offer of `version` approves. Yanks the older releases that wait, because machines
    /// could install one as a step.
    pub(super) fn approve(&mut self, version: &Version, builds: &[Arc<Release>]) {
        if self.policy.needs_approval {
            for build in builds {
                self.changes.push(format!("approved {}, sha256 {}", build.id, build.artifact));
                if build.critical {
                    self.warnings.push(crate::legacy::critical_warning(&build.id));
                }
            }
        }
        let skipped: Vec<Version> = self.policy.awaiting_approval().filter(|older| *older < version).cloned().collect();
        if !skipped.is_empty() {
            self.changes.push(format!("passed over and yanked: {}", comma_list(&skipped)));
            self.policy.yanked.extend(skipped);
        }
    }
}
