//! What an operator may ask of an install: roll back, hold, retry.

use std::collections::BTreeSet;

use semver::Version;
use updraft_protocol::release::same_precedence;

use super::gates::{Decision, Verdict};
use super::{Goal, MAX_HELD_VERSIONS, Phase, Subscription};
use crate::io::{
    CommandRefusal, Effect, EventKind, HoldChange, InstallDirection, InstallState, InstalledRelease, NodeEvent,
};

/// An operator waits for an install or a rollback.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wish {
    /// Counts the wishes of all operators.
    pub number: u64,
    /// How it ended; `None` while it is under way.
    pub end: Option<WishEnd>,
}

/// How a wish ended. Where a product is installed in several directories, the greatest is the answer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum WishEnd {
    /// There was nothing to install.
    UpToDate,
    Installed,
    RolledBack(String),
    /// A gate is closed, or something on the machine is in the way.
    Blocked,
    Failed(String),
}

impl Subscription {
    fn wish(&mut self, number: u64) {
        self.wish = Some(Wish { number, end: None });
    }

    pub(super) fn answer(&mut self, end: WishEnd) {
        if let Some(wish) = self.wish.as_mut().filter(|wish| wish.end.is_none()) {
            wish.end = Some(end);
        }
    }

    /// An attempt ended.
    pub(super) fn attempt_ended(&mut self, kind: EventKind, text: &str) {
        match kind {
            EventKind::Installed => self.answer(WishEnd::Installed),
            EventKind::RolledBack => self.answer(WishEnd::RolledBack(text.to_owned())),
            // The next plan says what it waits for.
            EventKind::InstallPostponed => {}
            _ => self.answer(WishEnd::Failed(text.to_owned())),
        }
    }

    /// Everything was looked at and planned. If nothing is under way then, nothing will come of a wish.
    pub(crate) fn planned(&mut self, decision: Decision) {
        if self.goal.is_none() && !self.is_to_be_inspected() {
            let is_fine = decision.verdict == Verdict::UpToDate && self.damaged().is_none();
            self.answer(if is_fine { WishEnd::UpToDate } else { WishEnd::Blocked });
        }
        self.decision = Some(decision);
    }

    /// The new release from which an operator can go back before it has proved itself.
    pub fn on_trial(&self) -> Option<&InstalledRelease> {
        // What is just being started is not pulled away under its starter: that ends soon, by its deadline. What is
        // repaired is no other release.
        let is_on_trial = |goal: &&Goal| {
            matches!(self.state, InstallState::Switched | InstallState::Probation)
                && !matches!(goal.phase, Phase::Starting { .. })
                && self.installed.as_ref() != Some(&goal.to)
        };
        self.goal.as_ref().filter(is_on_trial).map(|goal| &goal.to)
    }

    /// Goes back to the release before what runs, or to any of `kept`. What is left is held, unless `hold` says no.
    pub(crate) fn roll_back_to(
        &mut self,
        to: Option<&Version>,
        kept: &[InstalledRelease],
        hold: bool,
        transaction: String,
        wish: u64,
    ) -> Result<(), CommandRefusal> {
        let product = self.spec.product.clone();
        let on_trial = self.on_trial();
        if self.is_busy() && on_trial.is_none() {
            let state = self.state;
            return Err(format!("{product} is being installed right now ({state}); try again in a moment").into());
        }
        let no_previous = || {
            CommandRefusal::from(format!(
                "no older release of {product} is on this machine; to replace what runs, publish a newer one, or run `updraft channel rollback {product}` at the seed"
            ))
        };
        let runs = on_trial.or(self.installed.as_ref()).cloned().ok_or_else(no_previous)?;
        let is_other = |other: &&InstalledRelease| runs != **other;
        let others = self.installed.iter().chain(&self.previous).chain(kept).filter(is_other);
        // After a rollback, the release before is the bad one.
        let is_way_back = |other: &&InstalledRelease| on_trial.is_some() || other.version < runs.version;
        let back = match to {
            None => others.clone().find(is_way_back).ok_or_else(no_previous)?,
            Some(wanted) if same_precedence(&runs.version, wanted) => {
                return Err(CommandRefusal::NothingToDo(format!("{product} {wanted} is what runs here")));
            }
            Some(wanted) => others.clone().find(|other| same_precedence(&other.version, wanted)).ok_or_else(|| {
                let kept: BTreeSet<&Version> = others.map(|other| &other.version).collect();
                let kept: Vec<String> = kept.into_iter().map(ToString::to_string).collect();
                let kept = if kept.is_empty() {
                    "no other release is".to_owned()
                } else {
                    format!("these are: {}", kept.join(", "))
                };
                CommandRefusal::from(format!("{product} {wanted} is not kept here; {kept}"))
            })?,
        };
        let back = back.clone();
        if hold {
            self.hold(Some(&runs.version), "an operator rolled it back");
        }
        self.wish(wish);
        self.abandon();
        self.go_back(transaction, runs, back, InstallDirection::BackByOperator, "an operator asked for it", false);
        Ok(())
    }

    /// Keeps `version`, or everything, from being installed. No effects where that holds already.
    pub(crate) fn hold(&mut self, version: Option<&Version>, reason: &str) {
        let version = version.map(|version| self.holds.spelled(version));
        let version = version.as_ref();
        if version.is_some_and(|version| !self.holds.versions.contains_key(version))
            && self.holds.versions.len() >= MAX_HELD_VERSIONS
        {
            // The oldest was replaced long ago.
            let oldest = self.holds.versions.keys().next().cloned();
            self.unhold(oldest.as_ref());
        }
        if !self.holds.add(version, reason) {
            return;
        }
        let what = version.map_or_else(|| "every update".to_owned(), ToString::to_string);
        self.held(version.cloned(), Some(reason.to_owned()), format!("{what} is held: {reason}"));
    }

    /// Lifts the hold on `version`, or every hold. No effects where there was none.
    pub(crate) fn unhold(&mut self, version: Option<&Version>) {
        let version = version.map(|version| self.holds.spelled(version));
        let version = version.as_ref();
        if !self.holds.lift(version) {
            return;
        }
        let what =
            version.map_or_else(|| "nothing is held any more".to_owned(), |v| format!("{v} is not held any more"));
        self.held(version.cloned(), None, what);
    }

    fn held(&mut self, version: Option<Version>, reason: Option<String>, text: String) {
        let Some(directory) = self.spec.directory.clone() else { return };
        let product = self.spec.product.clone();
        let event = NodeEvent {
            kind: EventKind::HoldChanged,
            product: Some(product.clone()),
            version: version.clone(),
            peer: None,
            text,
        };
        self.effects.extend([Effect::Hold(HoldChange { directory, product, version, reason }), Effect::Event(event)]);
    }

    /// Installs the offered release now, which must be `version` if one is named: what only the machine, or a hold on that
    /// very version, keeps from it is lifted.
    pub(crate) fn install_now(
        &mut self,
        version: Option<&Version>,
        skip_rollout: bool,
        wish: u64,
    ) -> Result<(), CommandRefusal> {
        let offered = self.decision.as_ref().and_then(|decision| decision.offered.clone());
        let offered_version = offered.as_ref().map(|release| &release.id.version);
        if let Some(wanted) = version.filter(|wanted| Some(*wanted) != offered_version) {
            let offered = offered_version.map_or_else(|| "nothing".to_owned(), ToString::to_string);
            return Err(CommandRefusal::from(format!(
                "the channel offers {offered} of {}, not {wanted}; `updraft fetch` gets any release without installing it",
                self.spec.product
            )));
        }
        self.wish(wish);
        self.quarantine.clear();
        self.retries.clear();
        self.skip_rollout = offered.as_ref().filter(|_| skip_rollout).map(|release| release.artifact);
        self.inspect_soon();
        if let Some(release) = offered {
            self.unhold(Some(&release.id.version));
        }
        Ok(())
    }
}
