//! The planner: [`plan`] is the only function that chooses a release, whatever the cause.
//!
//! A subscription describes its situation in a [`PlanInput`], and carries out the [`PlanAction`]. One table in `cause`
//! says which gates apply to which cause. A closed gate is a value with a reason, not an error. Clients of the HTTP
//! server use the same function.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::release::{Release, may_name};
use updraft_protocol::rollout::{ChannelPolicy, Offer};
use updraft_protocol::time::UtcTime;

pub use self::cause::InstallCause;
pub(crate) use self::checks::ROLLOUT_HEAD_AGE_S;
pub use self::gate::{Gate, GateName, OpenedBy};
pub use self::input::{
    Assignment, InstallRequest, LocalSituation, PlanInput, Predecessor, ReleaseBackoff, RollbackRequest,
};
pub(crate) use self::reason::REMOVAL_PREFIX;
pub use self::reason::{GateReason, RollbackRefusal};
use crate::io::InstalledRelease;
use crate::metadata::catalog::CatalogView;

mod cause;
mod checks;
mod gate;
mod input;
mod reason;

/// The planner's decision for one subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The release that the channel offers to this node, whether or not it may be installed now.
    pub offered: Option<Arc<Release>>,
    /// Every gate for that release, in the order of [`GateName::ALL`].
    pub gates: Vec<Gate>,
    pub verdict: PlanVerdict,
    /// The action to take now, and its cause; `None` if there is nothing to do.
    pub action: Option<(InstallCause, PlanAction)>,
}

/// The result of the gates for the offered release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanVerdict {
    /// Nothing newer is offered.
    UpToDate,
    Install,
    /// A gate is closed.
    Blocked,
    /// Nothing is offered.
    Nothing,
}

/// An action that a subscription carries out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlanAction {
    /// Download and unpack the release, and switch to it once no gate holds it back.
    Install {
        release: Arc<Release>,
        waits_for: Option<Gate>,
    },
    /// Switch to a release that is on the disk. `None` if there is no such release, so that the current one stays.
    RollBack(Option<InstalledRelease>),
    Refuse(RollbackRefusal),
    /// Start the installed release.
    Start,
    /// Stop the installed release.
    Stop,
    /// Uninstall the product once no gate holds it back.
    Remove {
        waits_for: Option<Gate>,
    },
}

impl Plan {
    /// The closed gate that matters most: a hold on every update, else the first that a person must open, else the one
    /// that opens last.
    pub fn blocked_by(&self) -> Option<&Gate> {
        let rank = |gate: &&Gate| match (&gate.reason, gate.opened_by(), gate.opens_at) {
            (GateReason::Held { version: None, .. }, ..) => (0, Reverse(None)),
            (_, OpenedBy::Machine | OpenedBy::Seed, _) => (1, Reverse(None)),
            (_, OpenedBy::Time, None) if gate.name == GateName::Rollout => (2, Reverse(None)),
            (_, OpenedBy::Time, opens_at) => (3, Reverse(opens_at)),
        };
        // A node that is up to date waits for nothing, but may run a release that its channel does not offer.
        let matters = |gate: &&Gate| {
            self.verdict != PlanVerdict::UpToDate || matches!(gate.name, GateName::Version | GateName::Yank)
        };
        self.closed().filter(matters).min_by_key(rank)
    }

    /// Whether the release may be downloaded before it may be installed: only a window or a problem on this machine is
    /// in the way. Not ahead of a rollout, which may be halted.
    pub fn may_fetch_ahead(&self) -> bool {
        use GateName::{Clock, Freshness, Machine, Rollout, Window};
        // With a wrong clock, the verdicts of the gates that depend on time are unreliable.
        let is_clock_wrong = self.closed().any(|gate| gate.name == Clock);
        let names: &[GateName] = if is_clock_wrong { &[Clock, Rollout, Freshness, Window] } else { &[Machine, Window] };
        self.verdict == PlanVerdict::Blocked && self.closed().all(|gate| names.contains(&gate.name))
    }

    fn closed(&self) -> impl Iterator<Item = &Gate> {
        self.gates.iter().filter(|gate| !gate.open)
    }
}

/// Decides for one subscription, or for one client of the HTTP server. `view` is `None` until the node has metadata.
pub fn plan(view: Option<&CatalogView>, input: &PlanInput<'_>, now: UtcTime) -> Plan {
    let policy = view.and_then(|view| view.channels.get(&(input.product.clone(), input.channel.clone())));
    let planner = Planner { view, policy: policy.map(AsRef::as_ref), input, now };
    let mut plan = match input.assignment {
        Assignment::Unassigned => planner.evaluate(&Candidate::new(InstallCause::Remove, input.installed)),
        Assignment::Followed | Assignment::Superseded(_) => planner.choose_offer(),
    };
    plan.action = planner.choose_action(plan.action.take());
    plan
}

struct Planner<'a> {
    view: Option<&'a CatalogView>,
    policy: Option<&'a ChannelPolicy>,
    input: &'a PlanInput<'a>,
    now: UtcTime,
}

/// A change that the gates are evaluated for.
struct Candidate<'a> {
    cause: InstallCause,
    version: Option<&'a Version>,
    offer: Option<&'a Offer>,
    /// The build of `version` for this platform.
    target: Option<&'a Arc<Release>>,
    /// The release to install now: `target`, or a step towards it. `None` if no step leads there.
    next: Option<&'a Arc<Release>>,
}

impl<'a> Candidate<'a> {
    fn new(cause: InstallCause, version: Option<&'a Version>) -> Self {
        Self { cause, version, offer: None, target: None, next: None }
    }
}

impl<'a> Planner<'a> {
    /// Ranks the local situation against `update`, the action that the channel or the assignment calls for.
    fn choose_action(&self, update: Option<(InstallCause, PlanAction)>) -> Option<(InstallCause, PlanAction)> {
        let input = self.input;
        let fall_back = |left: &InstalledRelease| {
            let can_run = |target: &&InstalledRelease| *target != left && Some(&target.version) >= input.min_version;
            PlanAction::RollBack(input.rollback_target.filter(can_run).cloned())
        };
        let is_removal = matches!(update, Some((_, PlanAction::Remove { waits_for: None })));
        match input.situation {
            LocalSituation::Failed(cause, release) => Some((cause, fall_back(release))),
            LocalSituation::RollbackRequested(request) => {
                let action = self.choose_rollback(request).map(|to| PlanAction::RollBack(Some(to.clone())));
                Some((InstallCause::OperatorRollback, action.unwrap_or_else(PlanAction::Refuse)))
            }
            LocalSituation::Busy => None,
            _ if is_removal => update,
            LocalSituation::Probation(cause, release) => {
                // A release that was found in place is treated like an installed one, which a yank does not move.
                let is_yanked = cause != InstallCause::Adoption && self.is_yanked(&release.version);
                let is_withdrawn = is_yanked || self.is_recalled(&release.version);
                let is_new = input.rollback_target != Some(release);
                (is_withdrawn && is_new).then(|| (InstallCause::YankRollback, fall_back(release)))
            }
            _ if matches!(input.assignment, Assignment::Superseded(_)) => {
                let must_stop = input.installed.is_some() && input.situation != LocalSituation::Stopped;
                (must_stop && input.backoffs.is_empty()).then_some((InstallCause::Replace, PlanAction::Stop))
            }
            LocalSituation::Stopped if *input.assignment == Assignment::Unassigned => update,
            LocalSituation::Ended | LocalSituation::Stopped if input.installed.is_some() && !self.is_unusable() => {
                Some((InstallCause::Restart, PlanAction::Start))
            }
            _ => match self.choose_repair() {
                // A repair from a stored artifact is quick, so it comes before an update that may wait for peers.
                Some(repair) if input.is_installed_stored || update.is_none() => Some(repair),
                _ => update,
            },
        }
    }

    /// Plans the newest offer that has reached this node and is usable here. Without one, plans the newest offer that
    /// is not, to show the reason.
    fn choose_offer(&self) -> Plan {
        let installed = self.input.installed;
        let offers = self.policy.map_or(&[][..], |policy| &policy.offers);
        let requested = self.input.request.and_then(|request| request.version.as_ref());
        let mut blocked = None;
        for offer in offers.iter().rev().filter(|offer| !self.is_yanked(&offer.version)) {
            let is_requested = requested.is_none_or(|version| *version == offer.version);
            if !is_requested {
                continue;
            }
            let Some(cause) = self.cause_of(offer) else { continue };
            let plan = self.evaluate(&self.candidate(cause, Some(&offer.version)));
            if !plan.closed().any(|gate| gate.name.rules_out_offer()) {
                return plan;
            }
            blocked.get_or_insert(plan);
        }
        blocked.unwrap_or_else(|| {
            let is_offered = |version: &&Version| offers.iter().any(|offer| offer.version == **version);
            let own = installed.filter(|version| is_offered(version) || self.is_yanked(version));
            let newest = offers.last().map(|offer| &offer.version);
            Plan { action: None, ..self.evaluate(&self.candidate(InstallCause::Update, own.or(newest))) }
        })
    }

    /// The cause for which this node would install an offer; `None` if the offer is not for its installed version.
    fn cause_of(&self, offer: &Offer) -> Option<InstallCause> {
        let input = self.input;
        let Some(installed) = input.installed else {
            return Some(match input.predecessor {
                Some(_) => InstallCause::Replace,
                // A mirror installs nothing, and a client that names no version may run any.
                None if input.windows.is_none() => InstallCause::Update,
                None => InstallCause::FirstInstall,
            });
        };
        let is_above_all = self.policy.and_then(ChannelPolicy::newest_version) < Some(installed);
        match () {
            () if offer.version == *installed => None,
            () if self.is_recalled(installed) => Some(InstallCause::Recall),
            () if input.is_from_other_channel => Some(InstallCause::ChannelSwitch),
            () if offer.version > *installed => Some(InstallCause::Update),
            // A version that was offered after the downgrade was allowed stays.
            () => (offer.allows_downgrade && is_above_all).then_some(InstallCause::Downgrade),
        }
    }

    fn candidate(&self, cause: InstallCause, version: Option<&'a Version>) -> Candidate<'a> {
        let target = version.and_then(|version| self.build_of(version));
        let next = target.and_then(|target| self.step_towards(target));
        let is_step = cause == InstallCause::Update && next.is_some() && next != target;
        let offer = version.and_then(|version| self.policy?.offer(version));
        Candidate { cause: if is_step { InstallCause::Step } else { cause }, version, offer, target, next }
    }

    /// The build of `version` for this platform, if its publisher permits it on the channel.
    fn build_of(&self, version: &Version) -> Option<&'a Arc<Release>> {
        let build = self.view?.release(self.input.product, version, self.input.platform);
        build.filter(|release| release.channels.contains(self.input.channel))
    }

    /// The builds that lie above the installed version and below `version`, newest first.
    fn builds_before(&self, version: &Version) -> impl Iterator<Item = &'a Arc<Release>> {
        let releases = self.view.map_or(&[][..], |view| view.releases_of(self.input.product));
        let versions = releases.iter().rev().map(|release| &release.id.version);
        let between = versions.filter(move |other| *other < version && Some(*other) > self.input.installed);
        between.filter_map(|version| self.build_of(version))
    }

    /// The release to install now: `target` if the installed version may step to it, else the newest that it may step
    /// to. Every newer version may step to at least as much, so the newest is never a dead end.
    fn step_towards(&self, target: &'a Arc<Release>) -> Option<&'a Arc<Release>> {
        let view = self.view?;
        let input = self.input;
        let is_in_reach = |release: &Release| {
            release.min_from.as_ref().zip(input.installed).is_none_or(|(min_from, installed)| installed >= min_from)
        };
        if is_in_reach(target) || input.installed == Some(&target.id.version) {
            return Some(target);
        }
        self.builds_before(&target.id.version).find(|step| {
            let version = &step.id.version;
            // A version that is yanked on another channel is no step on this one.
            let is_yanked = view.channels_of(input.product).any(|(_, policy)| policy.yanked.contains(version));
            is_in_reach(step)
                && !is_yanked
                && view.floors.get(input.product).is_none_or(|floor| version >= floor)
                && !self.policy.is_some_and(|policy| policy.is_halted(version))
                && self.quarantine_of(&step.artifact).is_none_or(|failure| failure.until.is_none())
        })
    }

    fn choose_repair(&self) -> Option<(InstallCause, PlanAction)> {
        let installed = self.input.damage.and(self.input.rollback_target)?;
        let mut releases = self.view?.releases_of(self.input.product).iter();
        let target = releases.find(|release| {
            release.artifact == installed.artifact
                && release.id.version == installed.version
                && release.id.platform.runs_on(self.input.platform)
        });
        let repair = Candidate::new(InstallCause::Repair, Some(&target?.id.version));
        self.evaluate(&Candidate { target, next: target, ..repair }).action
    }

    /// Chooses the release that an operator wants back.
    fn choose_rollback(&self, request: &'a RollbackRequest) -> Result<&'a InstalledRelease, RollbackRefusal> {
        let product = self.input.product.clone();
        let current = &request.current;
        let mut others = request.kept.iter().filter(|other| *other != current);
        let to = match &request.to {
            // After a rollback, the previous release is the bad one.
            None => others
                .find(|other| other.version < current.version || Some(*other) == self.input.rollback_target)
                .ok_or(RollbackRefusal::NoOlderRelease(product))?,
            Some(to) if may_name(to, &current.version) && others.clone().all(|other| other.version != *to) => {
                return Err(RollbackRefusal::RunsAlready(product, to.clone()));
            }
            Some(to) => others
                .clone()
                .filter(|other| may_name(to, &other.version))
                .min_by_key(|other| other.version != *to)
                .ok_or_else(|| {
                    let kept: BTreeSet<Version> = others.map(|other| other.version.clone()).collect();
                    RollbackRefusal::NotKept(product, to.clone(), kept)
                })?,
        };
        let plan = self.evaluate(&Candidate::new(InstallCause::OperatorRollback, Some(&to.version)));
        let closed = if request.force { None } else { plan.closed().next() };
        closed.map_or(Ok(to), |gate| Err(RollbackRefusal::Gate(to.version.clone(), Box::new(gate.reason.clone()))))
    }

    /// Evaluates every gate for a candidate.
    fn evaluate(&self, candidate: &Candidate<'_>) -> Plan {
        let gates: Vec<Gate> = GateName::ALL.into_iter().map(|name| self.gate(name, candidate)).collect();
        let closed = || gates.iter().filter(|gate| !gate.open);
        let is_closed = |name| closed().any(|gate| gate.name == name);
        let release = if is_closed(GateName::Version) { None } else { candidate.next.or(candidate.target) };
        let is_installed = candidate.version.is_some() && candidate.version == self.input.installed;
        let verdict = match candidate.cause {
            InstallCause::Update if is_installed || is_closed(GateName::Version) => PlanVerdict::UpToDate,
            cause if release.is_none() && cause != InstallCause::Remove => PlanVerdict::Nothing,
            _ if closed().next().is_some() => PlanVerdict::Blocked,
            _ => PlanVerdict::Install,
        };
        let waits_for = closed().next().cloned();
        let is_unpacking = |artifact: &Digest| self.input.unpacking == Some(artifact);
        // Unpacking waits for a window. A release that is unpacked already stays for the next one.
        let may_prepare = |release: &&Arc<Release>| {
            verdict != PlanVerdict::UpToDate
                && closed().all(Gate::delays_only_the_switch)
                && (!is_closed(GateName::Window) || is_unpacking(&release.artifact))
        };
        let action = match candidate.cause {
            InstallCause::Remove => Some(PlanAction::Remove { waits_for }),
            _ => release.filter(may_prepare).map(|release| PlanAction::Install { release: release.clone(), waits_for }),
        };
        Plan { offered: release.cloned(), verdict, action: action.map(|action| (candidate.cause, action)), gates }
    }

    fn is_yanked(&self, version: &Version) -> bool {
        self.policy.is_some_and(|policy| policy.yanked.contains(version)) || self.is_recalled(version)
    }

    fn is_recalled(&self, version: &Version) -> bool {
        self.policy.is_some_and(|policy| policy.recalled.contains(version))
    }

    /// Whether the installed release is too damaged to start.
    fn is_unusable(&self) -> bool {
        self.input.damage.is_some_and(|damage| damage.is_fatal)
    }

    /// The last failure of an artifact on this machine. An operator's request overrides the quarantine.
    fn quarantine_of(&self, artifact: &Digest) -> Option<&'a ReleaseBackoff<'a>> {
        self.input.quarantine.iter().find(|failure| failure.artifact == *artifact && self.input.request.is_none())
    }
}
