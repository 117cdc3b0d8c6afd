//! An operator's commands for an install: install, roll back, hold. A command affects plans only until it has ended.

use semver::Version;

use super::attempt::{AttemptState, InstallAttempt};
use super::plan::{
    GateName, InstallCause, InstallRequest, LocalSituation, Plan, PlanAction, PlanInput, PlanVerdict, RollbackRefusal,
    RollbackRequest, plan,
};
use super::{MAX_HELD_VERSIONS, PlanContext, Subscription};
use crate::io::{
    AttemptOutcome, CommandRefusal, Effect, EventKind, HoldChange, InstalledRelease, NodeEvent, RollbackOptions,
};

/// Time for which `updraft install` waits for the pre-install hook, a turn or a window before it ends as blocked.
const REQUEST_TIMEOUT_MS: u64 = 5_000;

/// An install or a rollback that an operator has requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperatorRequest {
    pub id: u64,
    /// The planner's input; `None` for a rollback.
    install: Option<InstallRequest>,
    /// `None` while the request is under way.
    pub result: Option<RequestResult>,
}

/// The result of an operator's request. If a product is installed in several directories, the greatest result counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestResult {
    /// There was nothing to install.
    UpToDate,
    Installed,
    RolledBack(String),
    /// A gate is closed for this reason.
    Blocked(String),
    Failed(String),
}

impl Subscription {
    /// Whether an operator waits for the result of a request.
    pub(crate) fn is_awaited(&self) -> bool {
        self.request.as_ref().is_some_and(|request| request.result.is_none())
    }

    pub(super) fn install_request(&self) -> Option<&InstallRequest> {
        self.request.as_ref().filter(|request| request.result.is_none())?.install.as_ref()
    }

    fn end_request(&mut self, result: RequestResult) {
        if let Some(request) = &mut self.request {
            request.result.get_or_insert(result);
        }
    }

    /// Cancels the install request with this id, because its client has stopped waiting.
    pub(crate) fn cancel_request(&mut self, id: u64) {
        if self.request.as_ref().is_some_and(|request| request.id == id) {
            self.end_request(RequestResult::Failed(
                "another `updraft install` took over, and was interrupted".to_owned(),
            ));
        }
    }

    /// Ends the request that waited for an attempt, unless further steps lead to the requested version.
    pub(super) fn end_request_with(&mut self, AttemptOutcome { kind, version, text, .. }: &AttemptOutcome) {
        let requested = self.install_request().and_then(|request| request.version.as_ref());
        match kind {
            EventKind::Installed if requested > Some(version) => {}
            EventKind::Installed => self.end_request(RequestResult::Installed),
            EventKind::RolledBack => self.end_request(RequestResult::RolledBack(text.clone())),
            // The next plan says what the install waits for.
            EventKind::InstallPostponed => {}
            _ => self.end_request(RequestResult::Failed(text.clone())),
        }
    }

    /// Ends a request of which nothing will come under `plan`. Returns whether it has ended one.
    pub(super) fn end_futile_request(&mut self, plan: &Plan, now_ms: u64) -> bool {
        let is_overdue = self.unpacked_since_ms().is_some_and(|since_ms| now_ms >= since_ms + REQUEST_TIMEOUT_MS);
        let result = match &plan.action {
            _ if !self.is_awaited() || self.is_busy() => return false,
            Some((_, PlanAction::Install { waits_for: Some(gate), .. }))
                if is_overdue && gate.name != GateName::Freshness =>
            {
                RequestResult::Blocked(gate.to_string())
            }
            Some((_, PlanAction::Remove { .. })) => {
                RequestResult::Blocked("the product is no longer assigned".to_owned())
            }
            Some(_) => return false,
            None if self.is_to_be_inspected() => return false,
            None if plan.verdict == PlanVerdict::UpToDate && self.damage().is_none() => RequestResult::UpToDate,
            None => RequestResult::Blocked(plan.blocked_by().map_or_else(|| self.reason.clone(), ToString::to_string)),
        };
        self.end_request(result);
        true
    }

    /// Begins `updraft install`. The command names an offer, or the release that leads to it.
    pub(crate) fn request_install(
        &mut self,
        id: u64,
        request: &InstallRequest,
        context: &PlanContext<'_>,
    ) -> Result<(), CommandRefusal> {
        let offers = self.offered_versions(context);
        let planned = self.plan.as_ref().and_then(|plan| plan.offered.as_ref()).map(|release| &release.id.version);
        let installed = self.installed.as_ref().map(|installed| &installed.version);
        let version = match &request.version {
            Some(named) if offers.contains(&named) && (Some(named) >= installed || planned == Some(named)) => {
                Some(named)
            }
            Some(named) if planned != Some(named) => {
                let offered = planned.map_or_else(|| "nothing".to_owned(), ToString::to_string);
                return Err(CommandRefusal::from(format!(
                    "the channel offers {offered} of {}, not {named}; `updraft fetch` gets any release without installing it",
                    self.spec.product
                )));
            }
            // `--now` must not apply to a release that is published while the command runs.
            _ => {
                if request.is_immediate {
                    offers.last().copied().or(installed)
                } else {
                    None
                }
            }
        };
        let install = Some(InstallRequest { version: version.cloned(), is_immediate: request.is_immediate });
        self.request = Some(OperatorRequest { id, install, result: None });
        self.backoffs.clear();
        self.inspect_soon();
        Ok(())
    }

    /// The versions that the channel offers and has not yanked, oldest first.
    fn offered_versions<'a>(&self, context: &PlanContext<'a>) -> Vec<&'a Version> {
        let policy = context.view.and_then(|view| view.policy(&self.spec.product, &self.spec.channel).ok()?);
        let Some(policy) = policy else { return Vec::new() };
        policy.offers.iter().map(|offer| &offer.version).filter(|version| !policy.yanked.contains(version)).collect()
    }

    /// The release that an operator can leave before it has passed its probation.
    pub fn on_probation(&self) -> Option<&InstalledRelease> {
        // A start is not interrupted, because it ends by its timeout. A repair brings no other release.
        let attempt = self.attempt.as_ref().filter(|attempt| self.installed.as_ref() != Some(&attempt.to))?;
        let is_waiting = matches!(attempt.state, AttemptState::Probation { .. } | AttemptState::Backoff);
        (is_waiting && !attempt.cause.is_rollback()).then_some(&attempt.to)
    }

    /// Begins `updraft rollback`. `kept` lists further releases that are still on the disk.
    pub(crate) fn request_rollback(
        &mut self,
        (id, transaction): (u64, String),
        options: &RollbackOptions,
        kept: &[InstalledRelease],
        context: &PlanContext<'_>,
    ) -> Result<(), CommandRefusal> {
        let product = &self.spec.product;
        if self.is_busy() && self.on_probation().is_none() {
            let state = self.state();
            return Err(format!("{product} is being installed right now ({state}); try again in a moment").into());
        }
        let current = self.on_probation().or(self.installed.as_ref()).or(self.running()).cloned();
        let current = current.ok_or_else(|| RollbackRefusal::NoOlderRelease(product.clone()).to_string())?;
        let kept = self.installed.iter().chain(&self.previous).chain(kept).cloned().collect();
        let request = RollbackRequest { current, kept, to: options.to.clone(), force: options.force };
        let input = PlanInput { situation: LocalSituation::RollbackRequested(&request), ..self.plan_input(context) };
        let to = match plan(context.view, &input, context.now.wall).action.map(|(_, action)| action) {
            Some(PlanAction::RollBack(Some(to))) => to,
            Some(PlanAction::Refuse(refusal)) => return Err(refusal.into()),
            _ => return Err(RollbackRefusal::NoOlderRelease(product.clone()).into()),
        };
        let left = request.current;
        if options.hold {
            // An offer between the two versions would otherwise be installed at once.
            let offers = self.offered_versions(context).into_iter();
            for version in offers.filter(|offer| to.version < **offer && **offer < left.version).chain([&left.version])
            {
                self.hold(Some(version), "an operator rolled it back");
            }
        }
        self.request = Some(OperatorRequest { id, install: None, result: None });
        self.abandon();
        let rollback = InstallAttempt::new(transaction, InstallCause::OperatorRollback, Some(left), to);
        self.roll_back(rollback, "an operator asked for it", false, context.now.mono_ms);
        Ok(())
    }

    /// Keeps `version`, or every version, from being installed. Has no effects if that hold exists.
    pub(crate) fn hold(&mut self, version: Option<&Version>, reason: &str) {
        let version = version.map(|version| self.holds.spelled(version));
        let version = version.as_ref();
        if version.is_some_and(|version| !self.holds.versions.contains_key(version))
            && self.holds.versions.len() >= MAX_HELD_VERSIONS
        {
            // The oldest version was superseded long ago.
            let oldest = self.holds.versions.keys().next().cloned();
            self.unhold(oldest.as_ref());
        }
        if self.holds.add(version, reason) {
            let what = version.map_or_else(|| "every update".to_owned(), ToString::to_string);
            self.save_hold(version.cloned(), Some(reason.to_owned()), format!("{what} is held: {reason}"));
        }
    }

    /// Lifts the hold on `version`, or every hold. Has no effects if there is none.
    pub(crate) fn unhold(&mut self, version: Option<&Version>) {
        let version = version.map(|version| self.holds.spelled(version));
        if self.holds.lift(version.as_ref()) {
            let what = version.as_ref().map_or_else(|| "nothing is".to_owned(), |version| format!("{version} is not"));
            self.save_hold(version, None, format!("{what} held any more"));
        }
    }

    fn save_hold(&mut self, version: Option<Version>, reason: Option<String>, text: String) {
        let Some(directory) = self.spec.directory.clone() else { return };
        let kind = EventKind::HoldChanged;
        let product = self.spec.product.clone();
        let event = NodeEvent { kind, product: Some(product.clone()), version: version.clone(), peer: None, text };
        self.effects.extend([Effect::Hold(HoldChange { directory, product, version, reason }), Effect::Event(event)]);
    }
}

impl From<RollbackRefusal> for CommandRefusal {
    fn from(refusal: RollbackRefusal) -> Self {
        match refusal {
            RollbackRefusal::RunsAlready(..) => Self::NothingToDo(refusal.to_string()),
            RollbackRefusal::Gate(..) => Self::Blocked(refusal.to_string()),
            RollbackRefusal::NoOlderRelease(_) | RollbackRefusal::NotKept(..) => Self::Other(refusal.to_string()),
        }
    }
}
