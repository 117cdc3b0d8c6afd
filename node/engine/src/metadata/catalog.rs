//! The currently trusted metadata: roles, releases and channel policies.
//!
//! A newer head is verified when it arrives, and becomes the *candidate*. The node collects the files that it names
//! from any peer. When the set is complete, it replaces the current one in one step. Until then the current set stays
//! in effect, so that a head whose files no peer has cannot take releases away.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use updraft_protocol::digest::Digest;
use updraft_protocol::head::{self, Evidence, EvidenceSummary, HeadVerdict, IgnoreReason, RejectReason};
use updraft_protocol::key::PublicKey;
use updraft_protocol::limits::MAX_EVIDENCE;
use updraft_protocol::members::AccessList;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::names::Channel;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{ExpiryCheck, RoleName, Timestamp, TopRole, TrustedMetadata, TufError, Verified};

pub use self::restore::{CatalogError, load_view};
pub use self::sets::reuse_roles;
use self::sets::{CHANNELS_PREFIX, channel_digests, save_set};
use self::view::encode_head;
pub use self::view::{CatalogView, DownloadTarget};
use super::clock::ClockBounds;
use super::evidence::EvidenceStore;
use super::memory::{MAX_EVENTS, MetadataMemory, altered_event, lowered_event};
use crate::io::{EventKind, SaveItem};

mod restore;
mod sets;
mod view;

#[derive(Debug, Default)]
#[must_use]
pub(crate) struct CatalogUpdate {
    /// Files and records to save, in this order.
    pub(crate) save: Vec<SaveItem>,
    /// Files to request from peers.
    pub(crate) wants: Vec<MetaFile>,
    /// Version of the newer head that passed verification; `None` if no newer head was verified.
    pub(crate) head_verified: Option<u64>,
    /// Whether a new metadata set has replaced the current metadata set.
    pub(crate) replaced: bool,
    /// Version of the root that the sender claims to have, if it is newer than this node's root.
    pub(crate) claimed_root: Option<u64>,
    /// New proof that a key is compromised.
    pub(crate) contradictions: Vec<EvidenceSummary>,
    /// Roles whose evidence of equivocation no longer applies, because their key was replaced.
    pub(crate) cleared: Vec<RoleName>,
    /// Events about altered releases and lowered security floors in the metadata set that has just become current.
    pub(crate) notices: Vec<(EventKind, String)>,
}

/// Reason for rejecting a file that a peer sent.
#[derive(Debug)]
pub(crate) struct SenderFault {
    pub(crate) reason: String,
    /// Whether the file proves misbehaviour, because no honest node would have sent it. If false, the sender may merely
    /// have older metadata.
    pub(crate) is_malicious: bool,
}

impl From<String> for SenderFault {
    /// Creates a fault that does not prove misbehaviour.
    fn from(reason: String) -> Self {
        Self { reason, is_malicious: false }
    }
}

/// Whether the reason for rejecting a head proves misbehaviour, because no honest node would have sent such a head.
/// Inconsistent metadata proves nothing: it may have been signed that way, and the sender may know less than this node.
fn is_malicious(reason: &RejectReason) -> bool {
    match reason {
        RejectReason::Encoding(_)
        | RejectReason::NotCanonical { .. }
        | RejectReason::Signatures { .. }
        | RejectReason::InlineTarget { .. } => true,
        RejectReason::Metadata(_) => false,
    }
}

/// The root and the minimum timestamp version that the ticket pins for a joining node.
#[derive(Debug, Clone, Default)]
struct TicketPin {
    root_version: u64,
    root_sha256: Option<Digest>,
    min_timestamp_version: u64,
}

/// All signed metadata of one repository.
#[derive(Debug)]
pub(crate) struct Catalog {
    repository: Digest,
    pin: TicketPin,
    /// The chain of roots that a joining node has verified so far; `None` once the chain has reached the root that the
    /// ticket pins.
    joining: Option<TrustedMetadata>,
    current: Option<Arc<CatalogView>>,
    /// The files that the current metadata set lacks. Every reconciliation asks for them.
    current_missing: Vec<MetaFile>,
    candidate: Option<TrustedMetadata>,
    /// The metadata set from before the last new root, kept until a set under the new root is complete. Files that the
    /// new keys sign again need no second download.
    previous: Option<TrustedMetadata>,
    /// The contents of the channel policy files, by digest.
    files: BTreeMap<Digest, Arc<Vec<u8>>>,
    head: Option<Vec<u8>>,
    evidence: EvidenceStore,
    /// Evidence of equivocation that arrived before this node had a root to verify it with.
    unverified: Vec<Evidence>,
    memory: MetadataMemory,
    /// Version of the last root that removed a targets key.
    rotated_at: u64,
    /// Whether expired heads are accepted. A seed needs this, because it signs its next head on top of the last one,
    /// however old.
    pub(crate) accepts_expired: bool,
}

/// Applies the next root (TUF 5.3). Returns whether it removed a targets key.
fn apply_root(trusted: &mut TrustedMetadata, bytes: &[u8]) -> Result<bool, TufError> {
    let before = trusted.root().clone();
    trusted.update_root(bytes)?;
    Ok(before.is_rotated_by(trusted.root(), TopRole::Targets))
}

impl Catalog {
    /// Whether the root chain in `trusted` has reached the root that the ticket pins. Fails if the chain has a
    /// different root with the pinned version.
    fn meets_pin(&self, trusted: &TrustedMetadata) -> Result<bool, String> {
        let root = trusted.root();
        if root.version < self.pin.root_version {
            return Ok(false);
        }
        if root.version == self.pin.root_version
            && self.pin.root_sha256.is_some_and(|pinned| pinned != root.signed_digest())
        {
            return Err(format!("root {} is not the one that the ticket pins", root.version));
        }
        Ok(true)
    }

    /// Makes the metadata set `trusted` current. The facts to remember from the set are saved before the set itself.
    fn set_current(&mut self, trusted: &TrustedMetadata, now: UtcTime, change: &mut CatalogUpdate) {
        for role in self.evidence.drop_outdated(trusted) {
            change.save.push(self.evidence.save_item(&role));
            change.cleared.push(role);
        }
        // Resolving paths is expensive, so the view and the memory share the result.
        let targets = trusted.all_targets();
        let mut view = CatalogView::from_targets(trusted, &targets, &self.files);
        view.contradictions = self.evidence.contradictions();
        let seen = self.memory.observe(trusted, &targets, self.rotated_at, now);
        let known = self.current.as_ref().map(|current| &current.altered);
        let altered = seen.altered.iter().filter(|path| known.is_none_or(|known| !known.contains(*path)));
        change.notices.extend(altered.take(MAX_EVENTS).map(|path| altered_event(path)));
        // Emit the event only when the targets role changes, not with every head.
        if trusted.role(&RoleName::targets()).map(|top| top.version) != self.targets_version() {
            change.notices.extend(seen.lowered.iter().take(MAX_EVENTS).map(lowered_event));
        }
        if !seen.learned.is_empty() {
            change.save.push(SaveItem::Memory(seen.learned));
        }
        self.memory.apply(&mut view, seen.altered);
        let previous = self.previous.as_ref().map(channel_digests).unwrap_or_default();
        let needed: BTreeSet<Digest> = channel_digests(&view.trusted).into_iter().chain(previous).collect();
        self.files.retain(|sha256, _| needed.contains(sha256));
        self.current_missing = self.missing(trusted);
        self.head = encode_head(&view);
        self.current = Some(Arc::new(view));
        self.joining = None;
    }

    /// Replaces the current metadata set, and verifies the evidence of equivocation that was waiting for a root.
    fn replace_current(&mut self, trusted: &TrustedMetadata, now: UtcTime, change: &mut CatalogUpdate) {
        self.set_current(trusted, now, change);
        for evidence in std::mem::take(&mut self.unverified) {
            self.add_evidence(&evidence, change);
        }
        change.replaced = true;
    }

    /// Adds evidence of equivocation that was found locally or received from a peer. Invalid evidence is not the
    /// sender's fault, because it may be valid under the sender's root.
    fn add_evidence(&mut self, evidence: &Evidence, change: &mut CatalogUpdate) {
        let Some(view) = &mut self.current else {
            if self.unverified.len() < MAX_EVIDENCE {
                self.unverified.push(evidence.clone());
            }
            return;
        };
        if let Some(contradiction) = self.evidence.add(evidence, &view.trusted) {
            Arc::make_mut(view).contradictions = self.evidence.contradictions();
            change.save.push(self.evidence.save_item(&evidence.role));
            change.contradictions.push(contradiction);
        }
    }

    /// Digests of the channel policy files in memory, both of the current metadata set and of a newer set that is still
    /// being fetched.
    pub(crate) fn channel_files(&self) -> impl Iterator<Item = &Digest> {
        self.files.keys()
    }

    pub(crate) fn evidence(&self) -> &EvidenceStore {
        &self.evidence
    }

    /// Whether the evidence of equivocation with this id is new, and so worth fetching.
    pub(crate) fn wants_evidence(&self, id: &Digest) -> bool {
        self.evidence.wants(id) && self.unverified.iter().all(|evidence| evidence.id() != *id)
    }

    /// The current metadata set; `None` until the node has the root that its ticket pins.
    pub(crate) fn view(&self) -> Option<&Arc<CatalogView>> {
        self.current.as_ref()
    }

    /// The keys of the `members` role, whether guests get all products, and the access list; `None` if that role is not loaded. A new root
    /// takes effect on these values only once its metadata set is complete.
    pub(crate) fn members(&self) -> Option<(Vec<PublicKey>, bool, Arc<AccessList>)> {
        let mut sets = self.current.iter().map(|view| &view.trusted).chain(&self.previous);
        let complete = sets.find(|trusted| trusted.role(&RoleName::members()).is_some())?;
        Some((complete.members_keys(), complete.admits_guests(), complete.access_list()))
    }

    fn targets_version(&self) -> Option<u64> {
        self.current.as_ref()?.trusted.role(&RoleName::targets()).map(|top| top.version)
    }

    /// The facts remembered from the current and earlier metadata sets.
    pub(crate) fn memory(&self) -> &MetadataMemory {
        &self.memory
    }

    /// Forgets all signing times, because an operator vouches for the clock. The clock is checked again when the next
    /// head arrives.
    pub(crate) fn trust_clock(&mut self) {
        self.memory.clock = ClockBounds::default();
        if let Some(view) = &mut self.current {
            Arc::make_mut(view).clock = ClockBounds::default();
        }
    }

    pub(crate) fn repository(&self) -> Digest {
        self.repository
    }

    /// The newest complete head, encoded for neighbours.
    pub(crate) fn head(&self) -> Option<&Vec<u8>> {
        self.head.as_ref()
    }

    pub(crate) fn root_version(&self) -> u64 {
        let joining = self.joining.as_ref().map(|trusted| trusted.root().version);
        let current = self.current.as_ref().map(|view| view.trusted.root().version);
        current.or(joining).unwrap_or(0)
    }

    /// Version of the newest verified timestamp, even if its metadata set is incomplete; 0 if there is no timestamp.
    pub(crate) fn timestamp_version(&self) -> u64 {
        self.newest_timestamp().map_or(0, |timestamp| timestamp.version)
    }

    fn newest_timestamp(&self) -> Option<&Verified<Timestamp>> {
        let candidate = self.candidate.as_ref().and_then(|trusted| trusted.timestamp());
        candidate.or_else(|| self.current.as_ref()?.trusted.timestamp())
    }

    /// SHA-256 of the signed part of the newest verified timestamp.
    pub(crate) fn timestamp_sha256(&self) -> Option<Digest> {
        self.newest_timestamp().map(Verified::signed_digest)
    }

    /// Whether a peer's timestamp, given by `version` and `sha256`, reveals a fork: this node's history has a different
    /// timestamp with that version. False if there is already evidence against the timestamp key.
    pub(crate) fn is_new_fork(&self, version: u64, sha256: &Digest) -> bool {
        let Some(mine) = self.newest_timestamp() else { return false };
        let stated = if mine.version == version { Some(mine.signed_digest()) } else { mine.ancestor(version) };
        let known = self.current.as_ref().is_some_and(|view| {
            view.contradictions.iter().any(|contradiction| contradiction.role == RoleName::timestamp())
        });
        !known && stated.is_some_and(|stated| stated != *sha256)
    }

    /// The metadata files that this node lacks and must fetch now.
    pub(crate) fn needed_files(&self) -> Vec<MetaFile> {
        let Some(view) = &self.current else {
            return vec![MetaFile::Root { version: self.root_version().saturating_add(1) }];
        };
        if let Some(candidate) = &self.candidate {
            return self.missing(candidate);
        }
        if view.trusted.snapshot().is_none() {
            return vec![MetaFile::Head];
        }
        self.current_missing.clone()
    }

    fn missing(&self, trusted: &TrustedMetadata) -> Vec<MetaFile> {
        let roles = trusted
            .missing_roles()
            .into_iter()
            .map(|request| MetaFile::Role { name: request.role.as_str().to_owned(), version: request.version });
        let files = trusted.targets_below(CHANNELS_PREFIX).into_iter().filter_map(|(path, target, _)| {
            Channel::from_path(path).ok()?;
            let sha256 = target.sha256()?;
            (!self.files.contains_key(&sha256)).then(|| MetaFile::Target { path: path.to_owned(), sha256 })
        });
        roles.chain(files).collect()
    }

    /// Verifies a head. A newer head becomes the candidate, which replaces the current metadata set once all its files
    /// have arrived.
    fn on_head(&mut self, payload: &[u8], now: UtcTime, change: &mut CatalogUpdate) -> Result<(), SenderFault> {
        let Some(view) = &self.current else {
            change.wants = self.needed_files();
            return Ok(());
        };
        let newest = self.candidate.as_ref().unwrap_or(&view.trusted);
        let expiry = if self.accepts_expired { ExpiryCheck::Deferred } else { ExpiryCheck::Enforce(now) };
        match head::evaluate(payload, newest, expiry) {
            HeadVerdict::Accept(accepted) => {
                let version = accepted.trusted.timestamp().map_or(0, |timestamp| timestamp.version);
                let pin_holds = accepted.trusted.timestamp_keys_since() <= self.pin.root_version;
                if pin_holds && version < self.pin.min_timestamp_version {
                    return Ok(());
                }
                change.head_verified = Some(version);
                // An unsigned hint: a newer root may exist, and it is not the sender's fault if it does not.
                if accepted.root_version > self.root_version() {
                    change.wants.push(MetaFile::Root { version: self.root_version().saturating_add(1) });
                }
                for (_, bytes) in accepted.targets {
                    self.files.insert(Digest::of(&bytes), Arc::new(bytes));
                }
                self.candidate = Some(accepted.trusted);
                self.advance(now, change);
            }
            HeadVerdict::Ignore(IgnoreReason::NewerRoot { version }) => change.claimed_root = Some(version),
            HeadVerdict::Ignore(IgnoreReason::Expired { since }) => {
                if let Some(view) = self.current.as_mut().filter(|view| view.ignored_expiry < Some(since)) {
                    Arc::make_mut(view).ignored_expiry = Some(since);
                }
            }
            HeadVerdict::Ignore(
                IgnoreReason::Same | IgnoreReason::Older { .. } | IgnoreReason::OlderRoot | IgnoreReason::Rollback(_),
            ) => {}
            HeadVerdict::Reject(reason) => {
                return Err(SenderFault { is_malicious: is_malicious(&reason), reason: reason.to_string() });
            }
            HeadVerdict::Equivocation(evidence) => {
                // Evidence found under a newer candidate may not verify under the current set. Then it is ignored.
                self.add_evidence(&evidence, change);
            }
        }
        Ok(())
    }

    /// Verifies and applies a metadata file that this node requested. Returns the resulting changes.
    ///
    /// # Errors
    ///
    /// If the file is malformed, fails verification or is not the requested one. The caller should then try another
    /// peer.
    pub(crate) fn on_file(&mut self, file: &MetaFile, data: &[u8], now: UtcTime) -> Result<CatalogUpdate, SenderFault> {
        let mut change = CatalogUpdate::default();
        match file {
            MetaFile::Head => self.on_head(data, now, &mut change)?,
            MetaFile::Root { version } => self.on_root(*version, data, now, &mut change)?,
            MetaFile::Role { name, version } => {
                let role = name.parse::<RoleName>().map_err(|error| error.to_string())?;
                let current = || self.current.as_ref().map(|view| view.trusted.clone());
                let mut trusted =
                    self.candidate.clone().or_else(current).ok_or_else(|| "no set to complete".to_owned())?;
                // An expired role is no fault of the peer that relayed it. It completes the set, and the freshness gate
                // blocks installs.
                let _same_or_new =
                    trusted.update_targets(&role, data, ExpiryCheck::Deferred).map_err(|error| error.to_string())?;
                if trusted.role(&role).is_none_or(|role| role.version != *version) {
                    return Err(format!("{name} has another version than {version}").into());
                }
                self.candidate = Some(trusted);
                self.advance(now, &mut change);
            }
            MetaFile::Target { sha256, .. } => {
                if Digest::of(data) != *sha256 {
                    return Err("the file is not the one that was signed".to_owned().into());
                }
                self.files.insert(*sha256, Arc::new(data.to_vec()));
                if self.candidate.is_none() {
                    self.candidate = self.current.as_ref().map(|view| view.trusted.clone());
                }
                self.advance(now, &mut change);
            }
            MetaFile::Evidence { sha256 } => {
                if Digest::of(data) != *sha256 {
                    return Err("the evidence is not the one that was requested".to_owned().into());
                }
                let evidence = Evidence::decode(data).map_err(|error| error.to_string())?;
                self.add_evidence(&evidence, &mut change);
            }
            MetaFile::Manifest { .. } => return Err("manifests do not belong to the catalog".to_owned().into()),
            MetaFile::Api(_) | MetaFile::Push(_) => return Err("a push is not a file".to_owned().into()),
        }
        Ok(change)
    }

    fn on_root(&mut self, version: u64, bytes: &[u8], now: UtcTime, change: &mut CatalogUpdate) -> Result<(), String> {
        if version != self.root_version().saturating_add(1) {
            return Ok(());
        }
        let name = format!("{version}.root.json");
        let before = self.current.as_ref().map(|view| &view.trusted).or(self.joining.as_ref());
        let mut rotates = false;
        let trusted = match before {
            Some(before) => {
                let mut trusted = before.clone();
                rotates = apply_root(&mut trusted, bytes).map_err(|error| error.to_string())?;
                trusted
            }
            None => TrustedMetadata::from_first_root(bytes, &self.repository).map_err(|error| error.to_string())?,
        };
        let is_pinned = self.meets_pin(&trusted)?;
        if rotates {
            self.rotated_at = version;
        }
        change.save.push(SaveItem::Metadata { name, bytes: bytes.to_vec() });
        change.wants.push(MetaFile::Root { version: version.saturating_add(1) });
        if is_pinned {
            // A new root re-verifies everything below it: a candidate under the old one is void.
            self.candidate = None;
            let current = self.current.as_ref().map(|view| view.trusted.clone());
            self.previous = self.previous.take().or(current);
            self.replace_current(&trusted, now, change);
            change.wants.push(MetaFile::Head);
        } else {
            self.joining = Some(trusted);
        }
        Ok(())
    }

    /// Makes the candidate metadata set current if it is complete. Otherwise requests the files that the candidate
    /// lacks.
    fn advance(&mut self, now: UtcTime, change: &mut CatalogUpdate) {
        let Some(mut trusted) = self.candidate.take() else { return };
        for known in self.current.iter().map(|view| &view.trusted).chain(&self.previous) {
            reuse_roles(&mut trusted, known);
        }
        let missing = self.missing(&trusted);
        if !missing.is_empty() {
            change.wants.extend(missing);
            self.candidate = Some(trusted);
            return;
        }
        self.previous = None;
        self.replace_current(&trusted, now, change);
        save_set(&trusted, &self.files, &mut change.save);
    }
}
