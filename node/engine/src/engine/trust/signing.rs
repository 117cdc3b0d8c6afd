//! Checks that depend on the time: whether the clock is right, whether metadata has expired, and whether a seed may
//! sign. Each change emits one event.

use updraft_protocol::meta::MetaFile;
use updraft_protocol::tuf::{Freshness, RoleName};

use crate::engine::Engine;
use crate::engine::rollout::fleet::truncated_list;
use crate::install::Subscription;
use crate::io::{CommandRefusal, EventKind, LeaseStatus, Now, SwarmEffect};
use crate::metadata::clock::{ClockState, expiry_advice};
use crate::metadata::memory::MetadataMemory;
use crate::metadata::startup_sync::{HeadVersions, StartupSync, SyncOutcome};

/// Whether a seed may sign now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SigningReadiness {
    Ready,
    /// The seed waits for the condition that the text describes. No action is needed.
    Waiting(String),
    /// The seed does not sign until an operator acts.
    Refused {
        reason: String,
        hint: &'static str,
    },
}

const CLOCK_HINT: &str = "if the clock is right, and a signature was ahead of it: updraft clock trust";
const COPY_HINT: &str = "switch the machines on, or let them reach the seed; if nothing newer was ever signed, say so: updraft metadata trust";

const BUCKET_HINT: &str = "nothing was changed; run the same command again when that is fixed";
const LEADER_HINT: &str = "run this at that seed; the log of this one says how to have it take over";

#[derive(Debug, Default)]
pub(crate) struct ReportedConditions {
    clock_is_bad: bool,
    expired: Option<RoleName>,
}

impl Engine {
    /// The facts remembered from earlier metadata: verified releases, security floors and signing times.
    pub fn memory(&self) -> &MetadataMemory {
        self.catalog.memory()
    }

    /// Checks the wall clock against known signing times, and returns whether it can be trusted.
    pub fn clock(&self, now: Now) -> ClockState {
        let clock = self.catalog.view().map_or(self.memory().clock, |view| view.clock);
        clock.check(now.wall)
    }

    /// The first TUF role whose metadata has expired and so blocks installs, with the expiry time; `None` if there is
    /// no such role.
    pub fn expired_role(&self, now: Now) -> Option<(RoleName, updraft_protocol::time::UtcTime)> {
        let trusted = &self.catalog.view()?.trusted;
        let products = self.subscriptions.iter().map(|subscription| RoleName::releases(&subscription.spec.product));
        let expired = |freshness| match freshness {
            Freshness::Expired { role, since } => Some((role, since)),
            Freshness::Fresh { .. } | Freshness::Incomplete { .. } => None,
        };
        expired(trusted.freshness(now.wall)).or_else(|| {
            std::iter::once(RoleName::channels())
                .chain(products)
                .find_map(|role| expired(trusted.role_freshness(&role, now.wall)))
        })
    }

    /// Whether this seed may sign now. Must be checked before every signature.
    pub fn signing(&self, now: Now) -> SigningReadiness {
        let own = self.versions();
        if let Some(reason) = self.startup_sync.reason(own) {
            if self.startup_sync.is_stuck(own, now.mono_ms) {
                let absent = self.startup_sync.absent().filter(|absent| !absent.is_empty());
                let names = absent.map(|absent| truncated_list(absent.iter().map(|peer| self.machine_name(peer))));
                let names = names.map(|names| format!(" (not seen: {names})")).unwrap_or_default();
                let reason = format!("this seed signs nothing: {reason}{names}");
                return SigningReadiness::Refused { reason, hint: COPY_HINT };
            }
            return SigningReadiness::Waiting(reason);
        }
        let clock = self.clock(now);
        if !clock.may_sign() {
            let reason = format!("this seed does not sign: {}", clock.reason(now.wall));
            return SigningReadiness::Refused { reason, hint: CLOCK_HINT };
        }
        match &self.lease {
            LeaseStatus::Held => SigningReadiness::Ready,
            LeaseStatus::Unreachable(reason) => SigningReadiness::Waiting(reason.clone()),
            LeaseStatus::Unconfirmed => SigningReadiness::Waiting("saving the confirmed metadata".to_owned()),
            LeaseStatus::Refused(reason) => SigningReadiness::Refused { reason: reason.clone(), hint: BUCKET_HINT },
            LeaseStatus::Lost => {
                SigningReadiness::Refused { reason: "another seed is the leader".to_owned(), hint: LEADER_HINT }
            }
        }
    }

    /// Handles a change of the lease. After a gap in the bucket's backups, the seed knows as little as a restored copy.
    pub(crate) fn lease_changed(&mut self, status: LeaseStatus, now: Now) {
        if status == LeaseStatus::Unconfirmed && !self.startup_sync.is_restored() {
            let text =
                "the backup in the bucket was deleted or replaced by an older one, so this seed continues from a copy";
            self.emit(EventKind::Alarm, None, text.to_owned());
            self.mark_restored(now);
            // Only a hello says what a machine knew before it heard from this seed.
            for peer in self.peers.ready() {
                self.push(SwarmEffect::Disconnect { peer });
            }
        }
        self.lease = status;
    }

    pub(crate) fn trust_clock(&mut self, now: Now) -> Result<(), CommandRefusal> {
        if let state @ ClockState::BeforeBuild = self.clock(now) {
            return Err(CommandRefusal::ClockIsWrong(state.reason(now.wall)));
        }
        self.catalog.trust_clock();
        Ok(())
    }

    /// Marks the data directory of this seed as a restored copy. The seed does not know what was signed after the copy
    /// was made, so it signs nothing until most of its machines have responded or the operator confirms that the
    /// metadata is current.
    pub(crate) fn mark_restored(&mut self, now: Now) {
        let own = self.versions();
        self.distrust_revoked();
        let machines = self.fleet.registry.expected().filter(|peer| **peer != self.config.me).cloned().collect();
        self.startup_sync.mark_restored(machines, own, self.config.adopt_wait_ms, now.mono_ms);
        let text = format!(
            "this data directory is a restored copy: the seed signs nothing on top of head {} until its machines have said whether a newer one exists",
            own.timestamp
        );
        self.emit(EventKind::MetadataDistrusted, None, text);
    }

    pub(crate) fn trust_metadata(&mut self) -> Result<(), CommandRefusal> {
        if self.startup_sync.is_done() {
            let text = "the metadata of this seed is trusted already";
            return Err(CommandRefusal::NothingToDo(text.to_owned()));
        }
        self.startup_sync = StartupSync::Done;
        self.mark_original();
        Ok(())
    }

    /// The versions of the current root and of the timestamp in the last complete metadata set.
    pub(crate) fn versions(&self) -> HeadVersions {
        let timestamp = self.catalog.view().map_or(0, |view| view.timestamp_version());
        HeadVersions { root: self.catalog.root_version(), timestamp }
    }

    pub(crate) fn check_clock(&mut self, now: Now) {
        let state = self.clock(now);
        if state.is_trusted() == self.reported.clock_is_bad {
            self.reported.clock_is_bad = !state.is_trusted();
            if state.is_trusted() {
                self.emit(EventKind::ClockTrusted, None, state.reason(now.wall));
            } else {
                let what = if self.config.is_seed { "installed or signed" } else { "installed" };
                let text = format!("{}; nothing is {what} until then", state.reason(now.wall));
                self.emit(EventKind::ClockUntrusted, None, text);
            }
        }
    }

    pub(crate) fn check_expiry(&mut self, now: Now) {
        let expired = self.expired_role(now);
        let role = expired.as_ref().map(|(role, _)| role.clone());
        if role == self.reported.expired {
            return;
        }
        self.reported.expired = role;
        match expired {
            Some((role, since)) => {
                let text = format!(
                    "{role} metadata expired at {since}: this node runs and serves what it has, and installs nothing new; {}",
                    expiry_advice(now.wall)
                );
                self.emit(EventKind::MetadataExpired, None, text);
            }
            None => self.emit(EventKind::MetadataFresh, None, "the metadata is fresh again".to_owned()),
        }
    }

    /// Handles a clock jump: the machine was suspended, the process stalled, or the clock was set.
    pub(crate) fn clocks_jumped(&mut self, before: Now, now: Now) {
        self.jumped_ms = now.mono_ms;
        if !self.clock(before).is_trusted() {
            // A device without a battery-backed clock starts in 1970. Setting its clock must end neither its sessions
            // nor its wall-clock timers.
            self.each_subscription(Subscription::reset_quarantine_timers);
            self.schedule_check_in(now);
        } else if now.has_slept(before) {
            self.wake_up(now);
        }
    }

    /// Handles a resume from suspend, or a virtual machine that was reverted to a snapshot. Neighbours have dropped
    /// their sessions. A seed does not know what was signed meanwhile, so it syncs with its peers before it signs, as
    /// at a start.
    fn wake_up(&mut self, now: Now) {
        self.woke_ms = now.mono_ms;
        self.is_synced = false;
        self.poll_web_seeds_now(now);
        for peer in self.peers.ready() {
            self.push(SwarmEffect::Disconnect { peer });
        }
        if self.config.is_seed && self.startup_sync.is_done() {
            let known = self.peers.seen_peers();
            let own = self.versions();
            self.startup_sync = StartupSync::start(known.iter(), own, self.config.adopt_wait_ms, now.mono_ms);
            self.distrust_revoked();
        }
    }

    /// Polls the startup sync, in which a seed requests newer metadata from its peers before it may sign. Does nothing
    /// once the sync is done.
    pub(crate) fn sync_before_signing(&mut self, now: Now) {
        // A seed continues from what it signed last, however long ago that was.
        self.catalog.accepts_expired = !self.startup_sync.is_done();
        if self.startup_sync.is_done() {
            return;
        }
        let own = self.versions();
        let mut claims = self.peers.claimed_versions(self.woke_ms);
        for (peer, claimed) in claims.iter().filter(|(_, claimed)| claimed.exceed(own)) {
            if claimed.root > own.root {
                self.requests.add(MetaFile::Root { version: own.root + 1 }, Some(peer));
            }
            if claimed.timestamp > self.catalog.timestamp_version() {
                self.requests.add(MetaFile::Head, Some(peer));
            }
        }
        if let Some(absent) = self.startup_sync.absent() {
            self.peers.dial_among(absent, now.mono_ms, &mut self.effects);
        }
        let is_copy = self.startup_sync.is_restored();
        // Newer metadata is requested from guests too. But a guest's claim alone delays nothing, and does not end a
        // restored copy's wait for members, which may know more.
        claims.retain(|peer, _| !(is_copy && self.is_guest(peer)));
        for (_, claimed) in claims.iter_mut().filter(|(peer, _)| self.is_guest(peer)) {
            *claimed = own;
        }
        let ended = self.startup_sync.poll(&claims, &|peer| self.peers.has_failed(peer), own, now.mono_ms);
        if is_copy && ended.is_some() {
            // Saved after the adopted metadata, so that the next start finds both.
            self.mark_original();
        }
        let (kind, text) = match ended {
            Some(SyncOutcome::Current) if is_copy => {
                (EventKind::HeadAdopted, "the peers hold nothing newer".to_owned())
            }
            Some(SyncOutcome::Adopted) => (EventKind::HeadAdopted, "adopted the newest head of the peers".to_owned()),
            Some(SyncOutcome::Withheld(claimed)) => {
                let head = claimed.timestamp;
                let root = claimed.root;
                let text = format!("peers claim head {head} (root {root}), and none of them delivered it");
                (EventKind::HeadWithheld, text)
            }
            Some(SyncOutcome::Unreachable) => {
                let text = "none of the peers that this seed knew could be reached".to_owned();
                (EventKind::PeersUnreachable, text)
            }
            Some(SyncOutcome::Current) | None => return,
        };
        self.emit(kind, None, format!("{text}; signing goes on from head {}", own.timestamp));
    }
}
