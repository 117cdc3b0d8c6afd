//! Between the unpacking of a release and the switch to it, two may be asked: a program of the machine, whether somebody
//! works there, and a seed, whether enough other machines of the group install already.
//!
//! Nothing was disturbed by then. So a release can wait here for days, and can be given up like a download.

use semver::Version;
use updraft_protocol::time::UtcTime;

use super::gates::{Asked, Decision, Gate, GateName, NotYet};
use super::probation::WATCHDOG_MS;
use super::{Goal, Phase, Subscription, WishEnd};
use crate::io::{HookDeferral, InstallEffect, Now, PreInstallHook};

/// Milliseconds until the program is asked again. So a yes is hardly older than that when the release starts.
const AGAIN_MS: u64 = 15_000;
/// Milliseconds after which an operator who waits for the install hears what it waits for.
const PATIENCE_MS: u64 = 5_000;

/// A release that is unpacked, and what the program said.
#[derive(Debug, Clone)]
pub(super) struct Ready {
    since_ms: u64,
    /// None: nothing yet.
    answer: Option<Result<(), HookDeferral>>,
    is_asked: bool,
    /// When the program was asked or answered last.
    at_ms: u64,
    /// Nobody holds it back. What it takes the place of may go.
    is_free: bool,
}

impl Ready {
    pub(super) fn new(now_ms: u64) -> Self {
        Self { since_ms: now_ms, answer: None, is_asked: false, at_ms: now_ms, is_free: false }
    }

    /// Whether the program is to be asked now. `is_needed`: the release waits for its answer.
    fn is_due(&self, ask: &PreInstallHook, is_needed: bool, now: Now) -> bool {
        let waited_ms = now.mono_ms.saturating_sub(self.at_ms);
        match &self.answer {
            // An answer can be lost.
            _ if self.is_asked => waited_ms >= ask.timeout_ms.saturating_add(WATCHDOG_MS),
            None => is_needed,
            Some(Err(HookDeferral { until: Some(until), .. })) if now.wall < *until => false,
            Some(_) => waited_ms >= AGAIN_MS,
        }
    }

    /// Whether the machine may be disturbed.
    fn consent(&self, ask: &PreInstallHook, now: UtcTime) -> Result<(), NotYet> {
        let not_now = match &self.answer {
            Some(Ok(())) => return Ok(()),
            Some(Err(not_now)) => not_now,
            None => {
                let reason = "waits for the pre-install hook (`ask`)".to_owned();
                return Err(NotYet { reason, opens_at: None });
            }
        };
        let latest = not_now.since.plus_seconds(ask.max_defer_s.into());
        if now >= latest {
            return Ok(());
        }
        let reason = format!("the pre-install hook says not now ({}); {latest} is the latest", not_now.reason);
        Err(NotYet { reason, opens_at: Some(not_now.until.map_or(latest, |until| until.min(latest))) })
    }
}

impl Subscription {
    /// Whether a release that is unpacked waits for anything before `current` moves.
    pub(super) fn has_to_wait(&self) -> bool {
        self.takes_turns || self.replaces || self.program().is_some()
    }

    /// The program that is asked. If nothing runs there is nothing to disturb.
    fn program(&self) -> Option<&PreInstallHook> {
        self.trial.hook.as_ref().filter(|_| self.installed.is_some() || self.replaces)
    }

    /// Whether only the product whose place it takes keeps it from starting.
    pub(crate) fn may_take_the_place(&self) -> bool {
        self.ready().is_some_and(|ready| ready.is_free)
    }

    /// The release that is unpacked and waits.
    pub(super) fn ready(&self) -> Option<&Ready> {
        match &self.goal {
            Some(Goal { phase: Phase::Ready(ready), .. }) => Some(ready),
            _ => None,
        }
    }

    /// What was answered so far. `turn`: what the seed says. None: nothing waits for an answer.
    pub(crate) fn asked(&self, turn: &Result<(), String>, now: UtcTime) -> Option<Asked> {
        let ready = self.ready()?;
        let consent = self.program().map_or(Ok(()), |ask| ready.consent(ask, now));
        let turn = match turn {
            Err(reason) if self.takes_turns => {
                let reason = format!("{reason}; `updraft install {} --now` here does not wait", self.spec.product);
                Err(NotYet { reason, opens_at: None })
            }
            _ => Ok(()),
        };
        Some(Asked { consent, turn })
    }

    /// Whether this machine needs its turn: for which version, and whether that install is under way.
    pub(crate) fn needs_turn(&self) -> Option<(&Version, bool)> {
        let goal = self.goal.as_ref().filter(|_| self.takes_turns)?;
        let is_open = |name| self.decision.as_ref().is_some_and(|decision| decision.is_open(name));
        let is_next = || self.ready().is_some() && is_open(GateName::Window) && is_open(GateName::Consent);
        (self.is_busy() || is_next()).then(|| (&goal.to.version, self.is_busy()))
    }

    /// Goes on with what is unpacked, unless something holds it back.
    pub(crate) fn go_on(&mut self, decision: &Decision, now: Now) {
        let Some(since_ms) = self.ready().map(|ready| ready.since_ms) else { return };
        let holds_back =
            |gate: &&Gate| !gate.open && matches!(gate.name, GateName::Window | GateName::Consent | GateName::Turn);
        // If nothing can be started any more, there is nothing to disturb.
        let is_gone = self.damaged().is_some_and(|(_, damage)| damage.is_fatal);
        let gate = decision.gates.iter().find(holds_back).filter(|_| !is_gone);
        if gate.is_none() && !self.replaces {
            return self.arm();
        }
        if let Some(Goal { phase: Phase::Ready(ready), to, .. }) = &mut self.goal {
            ready.is_free = gate.is_none();
            let why = gate.map_or("the product whose place it takes goes first", |gate| gate.reason.as_str());
            self.reason = format!("{} is unpacked; {why}", to.version);
        }
        if let Some(gate) = gate.filter(|gate| gate.name != GateName::Window) {
            self.ask(gate.name == GateName::Consent, now);
        }
        if now.mono_ms.saturating_sub(since_ms) >= PATIENCE_MS {
            self.answer(WishEnd::Blocked);
        }
    }

    fn ask(&mut self, is_needed: bool, now: Now) {
        let Some((ask, subject)) = self.program().cloned().zip(self.subject()) else { return };
        let Some(Goal { phase: Phase::Ready(ready), transaction, to, .. }) = &mut self.goal else { return };
        if ready.is_due(&ask, is_needed, now) {
            (ready.is_asked, ready.at_ms) = (true, now.mono_ms);
            let (transaction, release_dir) = (transaction.clone(), to.release_dir.clone());
            self.install(InstallEffect::RunHook { transaction, release_dir, hook: ask, context: subject });
        }
    }

    /// The program answered.
    pub(super) fn consented(&mut self, transaction: &str, answer: Result<(), HookDeferral>, now_ms: u64) {
        if !self.is_current(transaction) {
            return;
        }
        if let Some(Goal { phase: Phase::Ready(ready), .. }) = &mut self.goal {
            *ready = Ready { answer: Some(answer), since_ms: ready.since_ms, ..Ready::new(now_ms) };
        }
    }
}
