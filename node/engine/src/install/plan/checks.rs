//! The condition of each gate.

use std::sync::Arc;

use updraft_protocol::names::Product;
use updraft_protocol::release::Release;
use updraft_protocol::rollout::{ChannelPolicy, PERCENTILE_STEPS, RolloutOpening, percentile_of};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{Freshness, RoleName};

use super::cause::GateRule;
use super::{Assignment, Candidate, Gate, GateName, GateReason, InstallCause, LocalSituation, Planner};
use crate::metadata::catalog::CatalogView;

/// Maximum age of the head, in seconds, during a rollout and for the response that there is nothing newer. Bounds the
/// time for which a pause or a release can be hidden from a node.
pub(crate) const ROLLOUT_HEAD_AGE_S: i64 = 24 * 3600;

/// The reason why a gate is closed, and the time at which it may open.
type Closure = (GateReason, Option<UtcTime>);

impl Planner<'_> {
    pub(super) fn gate(&self, name: GateName, candidate: &Candidate<'_>) -> Gate {
        let open = |reason| Gate { name, open: true, reason, opens_at: None };
        let closure = match self.view.filter(|view| view.trusted.timestamp().is_some()) {
            Some(view) => self.check(name, view, candidate),
            None if name == GateName::Freshness => {
                Some((GateReason::NoMetadata(self.view.and_then(|view| view.expiry_note(self.now)), self.now), None))
            }
            None => return open(GateReason::NotChecked),
        };
        let Some((reason, opens_at)) = closure else { return open(self.open_reason(name, candidate)) };
        self.waiver(name, candidate).map_or(Gate { name, open: false, reason, opens_at }, open)
    }

    /// The reason for which a candidate passes a closed gate, if there is one.
    fn waiver(&self, name: GateName, candidate: &Candidate<'_>) -> Option<GateReason> {
        let input = self.input;
        let is_good =
            || self.policy.zip(candidate.offer).is_some_and(|(policy, offer)| policy.is_good(offer, self.now));
        let is_skipped = match candidate.cause.rule(name) {
            GateRule::Applies => false,
            GateRule::Skipped => true,
            GateRule::SkippedIfGood => is_good(),
        };
        let avoids_disturbance = matches!(name, GateName::Window | GateName::Consent | GateName::Turn);
        let is_removal = candidate.cause == InstallCause::Remove;
        // A release that was found in place runs, although it does not count as installed yet.
        let is_adopted = matches!(input.situation, LocalSituation::Probation(InstallCause::Adoption, _));
        let is_down = input.installed.is_none() && !is_adopted || input.situation == LocalSituation::Stopped;
        if is_skipped {
            Some(GateReason::Skipped(candidate.cause))
        } else if is_removal && is_down && (avoids_disturbance || matches!(name, GateName::Pause | GateName::Hold))
            || avoids_disturbance && self.is_unusable()
        {
            Some(GateReason::NothingRuns)
        } else if name == GateName::Turn && input.is_unhealthy && !matches!(input.assignment, Assignment::Superseded(_))
        {
            Some(GateReason::Unhealthy)
        } else if (avoids_disturbance || name == GateName::Rollout)
            && input.request.is_some_and(|request| request.is_immediate && !is_removal)
        {
            Some(GateReason::Immediate)
        } else {
            // With approval, the publisher has no say in the pace.
            let may_hurry = candidate.offer.is_some() && self.policy.is_some_and(|policy| !policy.needs_approval);
            if name != GateName::Window || !may_hurry {
                return None;
            }
            let target = candidate.target?;
            // A critical fix stays urgent when a newer release supersedes it.
            let mut fixes = std::iter::once(target).chain(self.builds_before(&target.id.version));
            let critical = fixes.find(|release| release.critical && !self.is_yanked(&release.id.version));
            critical.map(|release| GateReason::Critical(release.id.version.clone()))
        }
    }

    fn open_reason(&self, name: GateName, candidate: &Candidate<'_>) -> GateReason {
        match (name, candidate.version, candidate.next) {
            (GateName::Channel, Some(version), _) if candidate.offer.is_some() => {
                GateReason::Offers(self.input.channel.clone(), version.clone())
            }
            (GateName::MinFrom, Some(version), Some(next)) if next.id.version != *version => {
                GateReason::StepFirst { target: version.clone(), step: next.id.version.clone() }
            }
            _ => GateReason::Passed(name),
        }
    }

    /// Checks one condition, whatever the cause. Returns `None` if the gate is open.
    fn check(&self, name: GateName, view: &CatalogView, candidate: &Candidate<'_>) -> Option<Closure> {
        let input = self.input;
        let version = candidate.version;
        let product = input.product;
        let channel = input.channel;
        let reason = match name {
            GateName::Channel if self.policy.is_none() => GateReason::NoChannel(product.clone(), channel.clone()),
            GateName::Channel if version.is_none() => GateReason::NoOffer(channel.clone()),
            GateName::Platform if candidate.target.is_none() => match view.release(product, version?, input.platform) {
                Some(release) => GateReason::NotPermitted(release.id.clone(), channel.clone()),
                None if view.trusted.signers(&RoleName::releases(product)).is_none() => {
                    GateReason::ProductRemoved(product.clone())
                }
                None => GateReason::NoBuild(product.clone(), version?.clone(), input.platform.clone()),
            },
            GateName::Version if candidate.cause == InstallCause::Update && version < input.installed => {
                GateReason::Older { offered: version?.clone(), installed: input.installed?.clone() }
            }
            GateName::Version if version < input.package_version && !candidate.offer?.allows_downgrade => {
                GateReason::OlderThanPackage { offered: version?.clone(), package: input.package_version?.clone() }
            }
            GateName::MinFrom if candidate.next.is_none() => GateReason::NoStep {
                target: version?.clone(),
                min_from: candidate.target?.min_from.clone()?,
                installed: input.installed?.clone(),
            },
            GateName::Floor if version.is_some() && version < input.min_version => {
                GateReason::Irreversible(input.min_version?.clone())
            }
            GateName::Floor => {
                let floor = view.floors.get(product).filter(|floor| version.is_some_and(|version| version < floor));
                GateReason::BelowFloor(floor?.clone())
            }
            GateName::Yank => GateReason::Yanked(version.filter(|version| self.is_yanked(version))?.clone()),
            GateName::Quarantine => return self.check_quarantine(candidate),
            GateName::Hold => self.check_holds(candidate)?,
            GateName::Halt => GateReason::Halted(version?.clone(), candidate.offer?.halt_reason.clone()?),
            GateName::Machine => {
                let artifact = candidate.next?.artifact;
                let backoff = input.backoffs.iter().find(|backoff| backoff.artifact == artifact)?;
                return Some((GateReason::Reported(backoff.reason.to_owned()), backoff.until));
            }
            GateName::Pause => GateReason::Paused(self.policy?.pause.as_ref()?.reason.clone()),
            GateName::Clock => {
                GateReason::WrongClock(Some(view.clock.check(self.now)).filter(|clock| !clock.is_trusted())?, self.now)
            }
            GateName::Rollout => return self.check_rollout(self.policy?, candidate),
            GateName::Window => {
                let window = Some(input.windows?.at(self.now)).filter(|window| !window.open)?;
                return Some((GateReason::Reported(window.reason), window.opens_at));
            }
            GateName::Freshness => {
                let awaited = || Some((GateReason::AwaitingMetadata, Some(input.metadata_deadline?)));
                return self.check_freshness(view, candidate).map(|reason| (reason, None)).or_else(awaited);
            }
            GateName::Equivocation => GateReason::Equivocation(view.contradictions.first()?.clone()),
            GateName::Consent => return input.hook_objection.clone(),
            GateName::Turn => match input.assignment {
                Assignment::Superseded(successor) => GateReason::Superseded(successor.clone()),
                Assignment::Unassigned => GateReason::Reported(input.turn_denial?.to_owned()),
                Assignment::Followed => GateReason::NoTurn(product.clone(), input.turn_denial?.to_owned()),
            },
            GateName::Channel | GateName::Platform | GateName::Version | GateName::MinFrom => return None,
        };
        Some((reason, None))
    }

    fn check_quarantine(&self, candidate: &Candidate<'_>) -> Option<Closure> {
        // A failure stays visible while a halt prevents its retry.
        let is_halted = candidate.offer.is_some_and(|offer| offer.halt_reason.is_some());
        let release = candidate.target?;
        let failure = self.quarantine_of(&release.artifact).filter(|failure| failure.until.is_some() || is_halted)?;
        let reason = GateReason::Failed(release.id.clone(), failure.reason.to_owned());
        Some((reason, if is_halted { None } else { failure.until }))
    }

    fn check_holds(&self, candidate: &Candidate<'_>) -> Option<GateReason> {
        let input = self.input;
        let held = |product: &Product, version, reason: &String| GateReason::Held {
            product: product.clone(),
            version,
            reason: reason.clone(),
        };
        let of_version = |release: &Arc<Release>| {
            let reason = input.holds?.of_version(&release.id.version)?;
            if input.request.is_some() {
                return None;
            }
            Some(held(input.product, Some(release.id.version.clone()), reason))
        };
        let own = input.holds.and_then(|holds| holds.everything.as_ref()).map(|why| held(input.product, None, why));
        own.or_else(|| input.predecessor.and_then(|old| Some(held(&old.product, None, old.hold.as_ref()?))))
            .or_else(|| candidate.target.into_iter().chain(candidate.next).find_map(of_version))
    }

    /// A node that steps over another release waits for its stage of the target.
    fn check_rollout(&self, policy: &ChannelPolicy, candidate: &Candidate<'_>) -> Option<Closure> {
        let input = self.input;
        let offer = candidate.offer?;
        let target = candidate.target?;
        let percentile = input.node_id.map_or(PERCENTILE_STEPS - 1, |id| percentile_of(&target.artifact, id));
        let opens_at = match policy.opening(offer, percentile, input.labels, self.now) {
            RolloutOpening::Now => return None,
            RolloutOpening::At(time) => Some(time),
            RolloutOpening::AfterResults | RolloutOpening::Never => None,
        };
        let reason = match offer.stage_of(percentile, input.labels).and_then(|stage| offer.stages.get(stage)) {
            Some(stage) => GateReason::LaterStage(stage.to.clone()),
            None => GateReason::NoStage(input.product.clone(), input.channel.clone()),
        };
        Some((reason, opens_at))
    }

    fn check_freshness(&self, view: &CatalogView, candidate: &Candidate<'_>) -> Option<GateReason> {
        // A product that is being removed may have no releases any more.
        let releases = (candidate.cause != InstallCause::Remove).then(|| RoleName::releases(self.input.product));
        for role in std::iter::once(RoleName::channels()).chain(releases) {
            match view.trusted.role_freshness(&role, self.now) {
                Freshness::Fresh { .. } => {}
                Freshness::Expired { role, since } => {
                    return Some(GateReason::Expired { role, since, note: view.expiry_note(self.now), now: self.now });
                }
                Freshness::Incomplete { missing } => return Some(GateReason::MissingRole(missing)),
            }
        }
        let (policy, offer) = self.policy.zip(candidate.offer)?;
        let limit_s = policy.max_head_age_s.map(|seconds| i64::try_from(seconds).unwrap_or(i64::MAX));
        let limit_s = limit_s.or((!policy.is_complete(offer, self.now)).then_some(ROLLOUT_HEAD_AGE_S))?;
        let signed_at = view.trusted.timestamp().and_then(|timestamp| timestamp.signed_at);
        let is_stale = signed_at.is_none_or(|signed_at| self.now.seconds_since(signed_at) > limit_s);
        is_stale.then_some(GateReason::StaleHead { signed_at, limit_s: limit_s.unsigned_abs() })
    }
}
