//! Signing ceremonies: draft metadata that passes between the holders of the keys that must sign it.
//!
//! One file carries everything that an air-gapped machine needs to review and sign a change: the roots that the change
//! builds on, the signed metadata that it replaces (the bases), and the drafts with their signatures so far. Nothing in
//! the file is trusted without verification. The roots must form a chain, each base must be signed as the last root (or
//! a delegation below it) requires, each draft must be the next version of its base, and every signature must be valid
//! and by an authorised key. A file that differs in one byte from its canonical encoding is refused. (Roots and bases
//! are embedded as they were published, so capitals in their signatures stay capitals.) The file cannot prove that its
//! first root is the repository's: a key holder compares the repository id.
//!
//! A key rotation often takes several drafts: the metadata of a role that gets new keys must be signed by them too, or
//! no client would accept it any more. The drafts travel in one file and are applied together.
//!
//! Drafts are not verified metadata, so no typed draft ever leaves this module. Their content is shown as
//! [`CeremonyChange`]s, and finished metadata is returned only after it has been verified.

use std::collections::BTreeMap;
use std::fmt;

use super::envelope::{Envelope, Signature};
use super::error::TufError;
use super::part::RoleName;
use super::role::{Root, Targets, TopRole};
use super::sign::sign_role;
use super::signers::RoleSigners;
use super::threshold::RoleAuthority;
use super::trusted::{TrustedMetadata, repository_id};
use super::verified::Verified;
use crate::digest::{Digest, Hasher};
use crate::key::KeyId;
use crate::limits::{MAX_CEREMONY_BYTES, MAX_CEREMONY_CHAIN_BYTES, MAX_TARGETS_BYTES};
use crate::time::UtcTime;

mod changes;
mod drafts;
mod file;
mod signatures;

pub use changes::CeremonyChange;
use drafts::{CeremonyDraft, DraftContent, add_affected_roles, check_key_ids, check_not_locked_out, rank};
pub use signatures::{FinishedCeremony, Quorum};

/// Maximum number of drafts in one ceremony. Bounds the signature checks that one file causes.
const MAX_DRAFTS: usize = 256;

/// Errors of creating, reading, signing or finishing a ceremony.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CeremonyError {
    /// More bytes than a ceremony may have.
    #[error("a ceremony file has at most {MAX_CEREMONY_BYTES} bytes; this one has {found}")]
    TooLarge { found: usize },
    #[error("this is not a ceremony file: {0}")]
    Malformed(String),
    /// The roots or the metadata that the change builds on do not verify.
    #[error("the ceremony file was altered or mixed up: what it builds on does not verify ({0})")]
    Base(TufError),
    /// A draft is not a valid next version of the metadata that it replaces.
    #[error("the draft of {role} cannot be signed: {reason}")]
    Draft { role: RoleName, reason: String },
    /// A signature that is not valid, or by a key that may not sign.
    #[error("the ceremony file was altered or mixed up: the signature of {keyid} on {role} is not valid")]
    BadSignature {
        role: RoleName,
        /// The key id that the signature claims.
        keyid: KeyId,
    },
    /// A draft lists a key under an id that is not its hash.
    #[error("the ceremony file was altered: {role} lists the key {actual} under the id {}", .listed.as_str().escape_debug())]
    FalseKeyId { role: RoleName, listed: KeyId, actual: KeyId },
    #[error("these are files of different ceremonies: they do not sign the same bytes")]
    Different,
    /// The change would leave a role that nobody could sign.
    #[error(
        "{role} would need {threshold} signatures, but would have only {usable} key(s): nobody could sign it again"
    )]
    LockedOut {
        role: RoleName,
        threshold: u64,
        /// Number of the role's keys that this version of Updraft can verify with.
        usable: usize,
    },
    #[error("nothing changes: there is nothing to sign")]
    Nothing,
    #[error(
        "{} lacks signatures: {} of {} that {} {} asks for; not signed by: {}",
        .0.role, .0.signed.len(), .0.threshold, .0.by, .0.by_version,
        .0.missing.iter().map(KeyId::as_str).collect::<Vec<_>>().join(", ")
    )]
    Incomplete(Box<Quorum>),
    /// All quorums are reached, but the metadata does not verify.
    #[error("the signed metadata does not verify: {0}")]
    Verify(TufError),
    #[error(transparent)]
    Signer(#[from] crate::key::SignerError),
}

/// The desired content of the roles that a ceremony changes. The ceremony sets their versions.
#[derive(Debug, Clone, Default)]
pub struct CeremonyEdits {
    pub root: Option<Root>,
    /// The next metadata of targets roles, top-level or delegated.
    pub roles: BTreeMap<RoleName, Targets>,
}

/// A change of metadata that is collecting signatures.
#[derive(Clone)]
pub struct Ceremony {
    roots: Vec<Vec<u8>>,
    chain: TrustedMetadata,
    bases: BTreeMap<RoleName, Verified<Targets>>,
    /// The drafts, each delegator before the roles that it delegates to.
    drafts: Vec<CeremonyDraft>,
}

/// Whether this root chain is so long that a ceremony file carries only its last root.
fn is_chain_too_long(roots: &[Vec<u8>]) -> bool {
    roots.iter().map(Vec::len).sum::<usize>() > MAX_CEREMONY_CHAIN_BYTES
}

fn verify_chain(roots: &[Vec<u8>]) -> Result<TrustedMetadata, CeremonyError> {
    let Some((first, rest)) = roots.split_first() else {
        return Err(CeremonyError::Malformed("it holds no root".to_owned()));
    };
    let mut chain = match repository_id(first) {
        Ok(repository) => TrustedMetadata::from_first_root(first, &repository),
        Err(TufError::Version { .. }) => TrustedMetadata::from_trusted_root(first),
        Err(error) => Err(error),
    }
    .map_err(CeremonyError::Base)?;
    for root in rest {
        chain.update_root(root).map_err(CeremonyError::Base)?;
    }
    Ok(chain)
}

impl Ceremony {
    /// Creates a ceremony that applies `edits` to `trusted`. `roots` holds the bytes of every root file, oldest first.
    /// A role that must be signed again because its keys change gets a draft too, with the next version and the expiry
    /// time `expires`. Delegated roles that the seed signs (`is_online` returns `true`) get no such draft.
    ///
    /// # Errors
    ///
    /// Fails if there are no edits or too many, the roots or bases do not verify, a draft is invalid, or a role could
    /// no longer reach its threshold.
    pub fn new(
        trusted: &TrustedMetadata,
        roots: Vec<Vec<u8>>,
        edits: CeremonyEdits,
        expires: UtcTime,
        is_online: &dyn Fn(&RoleName) -> bool,
    ) -> Result<Self, CeremonyError> {
        let mut roles = edits.roles;
        let mut root = edits.root;
        if let Some(root) = &mut root {
            root.version = trusted.root().version.saturating_add(1);
        }
        add_affected_roles(trusted, root.as_ref(), &mut roles, expires, is_online);
        let mut bases = Vec::new();
        if !roles.is_empty()
            && let Some(targets) = trusted.role(&RoleName::targets())
        {
            bases.push((RoleName::targets(), targets.bytes().to_vec()));
        }
        let mut drafts: Vec<(RoleName, Vec<u8>)> = Vec::new();
        drafts.extend(root.map(|root| (RoleName::root(), sign_role(&root, &[]))));
        for (role, mut targets) in roles {
            let base = trusted.role(&role);
            targets.version = base.map_or(1, |base| base.version.saturating_add(1));
            if let Some(base) = base
                && role != RoleName::targets()
            {
                bases.push((role.clone(), base.bytes().to_vec()));
            }
            drafts.push((role, sign_role(&targets, &[])));
        }
        let roots = if is_chain_too_long(&roots) { roots.into_iter().next_back().into_iter().collect() } else { roots };
        Self::assemble(roots, bases, drafts)
    }

    /// Builds a ceremony and performs all its checks, whether it is new or was read from a file.
    fn assemble(
        roots: Vec<Vec<u8>>,
        bases: Vec<(RoleName, Vec<u8>)>,
        drafts: Vec<(RoleName, Vec<u8>)>,
    ) -> Result<Self, CeremonyError> {
        if is_chain_too_long(&roots) || drafts.len() > MAX_DRAFTS || bases.len() > MAX_DRAFTS + 1 {
            return Err(CeremonyError::Malformed("it holds far too many parts".to_owned()));
        }
        if drafts.is_empty() {
            return Err(CeremonyError::Nothing);
        }
        let chain = verify_chain(&roots)?;
        let mut ceremony = Self { roots, chain, bases: BTreeMap::new(), drafts: Vec::new() };
        ceremony.verify_bases(bases)?;
        let mut parsed: Vec<CeremonyDraft> =
            drafts.into_iter().map(|(role, bytes)| CeremonyDraft::parse(role, &bytes)).collect::<Result<_, _>>()?;
        parsed.sort_by(|a, b| (rank(&a.role), &a.role).cmp(&(rank(&b.role), &b.role)));
        ceremony.drafts = parsed;
        for draft in &ceremony.drafts {
            ceremony.check_version(draft)?;
            check_key_ids(draft)?;
            check_not_locked_out(draft)?;
            ceremony.check_signatures(draft)?;
        }
        Ok(ceremony)
    }

    fn verify_bases(&mut self, bases: Vec<(RoleName, Vec<u8>)>) -> Result<(), CeremonyError> {
        let mut bases: BTreeMap<RoleName, Vec<u8>> = bases.into_iter().collect();
        let check = |role: &RoleName, bytes: &[u8], authority: &RoleAuthority<'_>| {
            let envelope = Envelope::parse(role, bytes, MAX_TARGETS_BYTES)?;
            Verified::<Targets>::check(envelope, authority)
        };
        let targets = RoleName::targets();
        if let Some(bytes) = bases.remove(&targets) {
            let verified = check(&targets, &bytes, &self.chain.root().authority(TopRole::Targets));
            self.bases.insert(targets.clone(), verified.map_err(CeremonyError::Base)?);
        }
        for (role, bytes) in bases {
            let top = self.bases.get(&targets).and_then(|targets| targets.delegations.as_ref());
            let authority = top.and_then(|delegations| delegations.authority(&role));
            let authority =
                authority.ok_or_else(|| CeremonyError::Base(TufError::NotDelegated { role: role.clone() }))?;
            let verified = check(&role, &bytes, &authority).map_err(CeremonyError::Base)?;
            self.bases.insert(role, verified);
        }
        Ok(())
    }

    fn check_version(&self, draft: &CeremonyDraft) -> Result<(), CeremonyError> {
        let base = match draft.content {
            DraftContent::Root(_) => Some(self.chain.root().version),
            DraftContent::Targets(_) => self.bases.get(&draft.role).map(|base| base.version),
        };
        let expected = base.map_or(Some(1), |base| base.checked_add(1));
        if expected == Some(draft.version()) {
            return Ok(());
        }
        let base = base.map_or_else(|| "no version".to_owned(), |base| format!("version {base}"));
        let reason = format!("version {} does not follow {base}", draft.version());
        Err(CeremonyError::Draft { role: draft.role.clone(), reason })
    }

    /// Checks that every signature on `draft` is valid, authorised and canonically encoded. A bad signature would
    /// otherwise cause a failure later.
    fn check_signatures(&self, draft: &CeremonyDraft) -> Result<(), CeremonyError> {
        let authorised = self.signers(draft)?;
        for signature in draft.envelope.signatures() {
            let bad = || CeremonyError::BadSignature { role: draft.role.clone(), keyid: signature.keyid.clone() };
            let bytes = signature.bytes().ok_or_else(bad)?;
            let mut keys = authorised.iter().flat_map(|(_, _, signers)| &signers.keys);
            let valid =
                keys.any(|(keyid, key)| *keyid == signature.keyid && key.verify(draft.envelope.message(), &bytes));
            if !valid || *signature != Signature::new(signature.keyid.clone(), &bytes) {
                return Err(bad());
            }
        }
        Ok(())
    }

    fn root_after(&self) -> &Root {
        let drafted = self.drafts.iter().find_map(|draft| match &draft.content {
            DraftContent::Root(root) => Some(&**root),
            DraftContent::Targets(_) => None,
        });
        drafted.unwrap_or_else(|| self.chain.root())
    }

    fn targets_after(&self) -> Option<&Targets> {
        let drafted = self.drafts.iter().find_map(|draft| match &draft.content {
            DraftContent::Targets(targets) if draft.role == RoleName::targets() => Some(targets),
            _ => None,
        });
        drafted.or_else(|| self.bases.get(&RoleName::targets()).map(|base| &**base))
    }

    /// The key sets that must sign `draft`, each with the name and version of the role that authorises it. A root needs
    /// both the old and the new keys (TUF 5.3.4).
    fn signers(&self, draft: &CeremonyDraft) -> Result<Vec<(RoleName, u64, RoleSigners)>, CeremonyError> {
        let old = self.chain.root();
        match (&draft.content, TopRole::of(&draft.role)) {
            (DraftContent::Root(new), _) => {
                let mut signers = vec![(RoleName::root(), old.version, old.signers(TopRole::Root))];
                let by_new = new.signers(TopRole::Root);
                if signers.iter().all(|(_, _, by_old)| *by_old != by_new) {
                    signers.push((RoleName::root(), new.version, by_new));
                }
                Ok(signers)
            }
            (DraftContent::Targets(_), Some(top)) => {
                let root = self.root_after();
                Ok(vec![(RoleName::root(), root.version, root.signers(top))])
            }
            (DraftContent::Targets(_), None) => {
                let targets = self.targets_after();
                let signers = targets.and_then(|targets| targets.delegations.as_ref()?.signers(&draft.role));
                let (Some(targets), Some(signers)) = (targets, signers) else {
                    let reason = "the top-level targets role does not delegate to it".to_owned();
                    return Err(CeremonyError::Draft { role: draft.role.clone(), reason });
                };
                Ok(vec![(RoleName::targets(), targets.version, signers)])
            }
        }
    }

    /// The repository id; `None` if the file holds only the end of a very long root chain.
    pub fn repository(&self) -> Option<Digest> {
        self.chain.repository()
    }

    /// The root that the change builds on.
    pub fn base_root(&self) -> &Verified<Root> {
        self.chain.root()
    }

    /// The drafted roles and their versions, delegators first.
    pub fn roles(&self) -> Vec<(RoleName, u64)> {
        self.drafts.iter().map(|draft| (draft.role.clone(), draft.version())).collect()
    }

    /// A digest of the bytes that the signatures cover, which key holders compare before they sign.
    pub fn digest(&self) -> Digest {
        let mut hasher = Hasher::new();
        for draft in &self.drafts {
            hasher.update(draft.envelope.signed_digest().as_bytes());
        }
        hasher.finish()
    }

    pub fn changes(&self) -> Vec<CeremonyChange> {
        let mut list = Vec::new();
        for draft in &self.drafts {
            match &draft.content {
                DraftContent::Root(root) => changes::diff_root(self.chain.root(), root, &mut list),
                DraftContent::Targets(targets) => {
                    let base = self.bases.get(&draft.role).map(|base| &**base);
                    changes::diff_targets(&draft.role, base, targets, &mut list);
                }
            }
        }
        list
    }

    /// Whether `trusted` already contains all the metadata that this ceremony proposes.
    pub fn is_applied(&self, trusted: &TrustedMetadata) -> bool {
        self.drafts.iter().all(|draft| {
            let digest = draft.envelope.signed_digest();
            match &draft.content {
                DraftContent::Root(_) => trusted.root().signed_digest() == digest,
                DraftContent::Targets(_) => {
                    trusted.role(&draft.role).is_some_and(|role| role.signed_digest() == digest)
                }
            }
        })
    }

    /// Returns a role whose draft is outdated, because the role's metadata or signers in `trusted` have changed since
    /// it was drafted. `None` if no draft is outdated. Changes to roles without a draft are ignored.
    pub fn outdated_role(&self, trusted: &TrustedMetadata) -> Option<RoleName> {
        let is_drafted = |role: &RoleName| self.drafts.iter().any(|draft| draft.role == *role);
        let is_outdated = |draft: &&CeremonyDraft| {
            let digest = |metadata: Option<&Verified<Targets>>| metadata.map(Verified::signed_digest);
            let DraftContent::Targets(_) = &draft.content else {
                return self.chain.root().signed_digest() != trusted.root().signed_digest();
            };
            if digest(self.bases.get(&draft.role)) != digest(trusted.role(&draft.role)) {
                return true;
            }
            let delegator = if draft.role == RoleName::targets() { RoleName::root() } else { RoleName::targets() };
            let drafted_for = self.signers(draft).ok().and_then(|signers| signers.into_iter().next());
            !is_drafted(&delegator) && drafted_for.map(|(_, _, signers)| signers) != trusted.signers(&draft.role)
        };
        self.drafts.iter().find(is_outdated).map(|draft| draft.role.clone())
    }
}

impl fmt::Debug for Ceremony {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ceremony({:?} after {:?})", self.roles(), self.chain.root())
    }
}

#[cfg(test)]
mod tests;
