//! Changes to the repository's keys, roles and products. Turns an operator's request into a ceremony file for the key
//! holders to sign, and a finished ceremony into the next metadata set.
//!
//! The module does no I/O: the trusted metadata and the time are passed in. A change that cannot be undone without the
//! keys of every holder is refused before anybody signs it.

use std::collections::{BTreeMap, BTreeSet};

use semver::Version;
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::draft::is_online;
use updraft_engine::publish::draft::{DraftError, KeySource, MetadataDraft, ROOT_DAYS, releases_delegation};
use updraft_engine::publish::signed::SignedMetadata;
use updraft_protocol::key::{KeyId, PublicKey};
use updraft_protocol::names::{Product, ReleaseId};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::{
    Ceremony, CeremonyEdits, CeremonyError, Delegations, RoleName, RoleSigners, Root, Targets, TopRole, TrustedMetadata,
};

use super::keys::short_id;

/// Minimum length of a key id prefix that identifies a key. The prefix must also be unique.
const MIN_PREFIX_CHARS: usize = 8;

/// A failure to draft or apply a change.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error("no key of {role} has the id '{}'; its keys are {}", text.escape_debug(), keys.join(", "))]
    NoSuchKey { role: String, text: String, keys: Vec<String> },
    #[error("{role} lists the key {} already", short_id(keyid))]
    HasKey { role: RoleName, keyid: KeyId },
    /// No delegation names the role.
    #[error("this repository has no role {0}")]
    NoSuchRole(RoleName),
    /// The role has several keys, and the request does not name the one to remove.
    #[error("{role} has {count} keys; say with --remove which one the new key replaces")]
    AmbiguousKey {
        role: RoleName,
        /// The number of the role's keys.
        count: usize,
    },
    #[error("the seed renews {0} by itself, every 6 hours; there is nothing to do")]
    OnlineRole(RoleName),
    #[error("{0} is a product of this repository already")]
    HasProduct(Product),
    #[error("{0} is not a product of this repository")]
    NoProduct(Product),
    /// The repository has no top-level targets.
    #[error("the repository lacks its targets metadata; it must be whole before it is changed")]
    NoTargets,
    /// The ceremony cannot be made or is not finished.
    #[error(transparent)]
    Ceremony(#[from] CeremonyError),
    /// The next metadata set cannot be signed.
    #[error(transparent)]
    Draft(#[from] DraftError),
    #[error(
        "a floor of {floor} would exclude every release of {product}, and nodes never forget it; publish that version first"
    )]
    Floor { product: Product, floor: Version },
    #[error("this ceremony file belongs to another repository")]
    OtherRepository,
    #[error("{0} was changed since this ceremony file was made, so that it no longer fits; draft it again")]
    Outdated(RoleName),
    #[error("everything in this ceremony file is in effect already")]
    AlreadyApplied,
}

/// A change to the keys of one role.
#[derive(Debug, Clone, Default)]
pub struct KeyChange {
    /// Keys that may sign from now on.
    pub add: Vec<PublicKey>,
    /// Ids, or id prefixes, of keys that may no longer sign.
    pub remove: Vec<String>,
    /// The new number of signatures that the role needs. `None` leaves the threshold unchanged.
    pub threshold: Option<u64>,
}

/// A product and the keys of its publisher.
#[derive(Debug, Clone)]
pub struct ProductKeys {
    pub product: Product,
    /// The keys that may sign the product's releases.
    pub keys: Vec<PublicKey>,
}

/// An operator's request to change roles, keys or products.
#[derive(Debug, Clone, Default)]
pub struct TrustChange {
    /// Keys and thresholds, by role.
    pub roles: BTreeMap<RoleName, KeyChange>,
    /// Roles that are to be signed again with a new expiry.
    pub renew: BTreeSet<RoleName>,
    pub add_products: Vec<ProductKeys>,
    /// Products to remove from the repository.
    pub remove_products: Vec<Product>,
    /// New security floors: for each product, the lowest version that may be installed.
    pub floors: Vec<(Product, Version)>,
    /// Validity of the new metadata, in days. `None` means `ROOT_DAYS`.
    pub expires_days: Option<i64>,
}

/// The key of `signers` that `text` names, by its id or a prefix of it.
fn find_key<'a>(role: &str, signers: &'a RoleSigners, text: &str) -> Result<&'a KeyId, ChangeError> {
    let is_match = |keyid: &&KeyId| text.len() >= MIN_PREFIX_CHARS && keyid.as_str().starts_with(text);
    let mut found = signers.keys.iter().map(|(keyid, _)| keyid).filter(is_match);
    if let (Some(keyid), None) = (found.next(), found.next()) {
        return Ok(keyid);
    }
    let keys = signers.keys.iter().map(|(keyid, _)| short_id(keyid)).collect();
    Err(ChangeError::NoSuchKey { role: role.to_owned(), text: text.to_owned(), keys })
}

/// The keys and the threshold of a role after `change`.
fn apply_key_change(
    role: &RoleName,
    signers: &RoleSigners,
    change: &KeyChange,
) -> Result<(Vec<PublicKey>, u64), ChangeError> {
    let mut keys = signers.keys.clone();
    for text in &change.remove {
        let removed = find_key(role.as_str(), signers, text)?;
        keys.retain(|(keyid, _)| keyid != removed);
    }
    for key in &change.add {
        let keyid = key.id();
        if keys.iter().any(|(known, public)| *known == keyid || public.is_same_key(key)) {
            return Err(ChangeError::HasKey { role: role.clone(), keyid });
        }
        keys.push((keyid, key.clone()));
    }
    Ok((keys.into_iter().map(|(_, key)| key).collect(), change.threshold.unwrap_or(signers.threshold)))
}

/// Working copies of the metadata that a change edits. Each role's metadata is copied from `trusted` on first use.
struct MetadataEditor<'a> {
    trusted: &'a TrustedMetadata,
    root: Option<Root>,
    roles: BTreeMap<RoleName, Targets>,
    expires: UtcTime,
}

impl MetadataEditor<'_> {
    fn root(&mut self) -> &mut Root {
        let expires = self.expires;
        let current = self.trusted.root();
        self.root.get_or_insert_with(|| Root { expires, ..Root::clone(current) })
    }

    fn role(&mut self, role: &RoleName) -> Result<&mut Targets, ChangeError> {
        let current = self.trusted.role(role).ok_or_else(|| ChangeError::NoSuchRole(role.clone()))?;
        let expires = self.expires;
        Ok(self.roles.entry(role.clone()).or_insert_with(|| Targets { expires, ..Targets::clone(current) }))
    }

    fn delegations(&mut self) -> Result<&mut Delegations, ChangeError> {
        let targets = self.role(&RoleName::targets()).map_err(|_| ChangeError::NoTargets)?;
        Ok(targets.delegations.get_or_insert_with(Delegations::default))
    }

    fn change_keys(&mut self, role: &RoleName, change: &KeyChange) -> Result<(), ChangeError> {
        if let Some(top) = TopRole::of(role) {
            let root = self.root();
            let (keys, threshold) = apply_key_change(role, &root.signers(top), change)?;
            *root = root.clone().with_role(top, threshold, &keys);
            return Ok(());
        }
        let delegations = self.delegations()?;
        let known = delegations.role(role).cloned().zip(delegations.signers(role));
        let (delegated, signers) = known.ok_or_else(|| ChangeError::NoSuchRole(role.clone()))?;
        let (keys, threshold) = apply_key_change(role, &signers, change)?;
        *delegations = std::mem::take(delegations).with_role(delegated, threshold, &keys);
        Ok(())
    }

    /// Whether the repository has a product.
    fn has_product(&mut self, product: &Product) -> Result<bool, ChangeError> {
        Ok(self.delegations()?.role(&RoleName::releases(product)).is_some())
    }

    fn change_products(&mut self, change: &TrustChange) -> Result<(), ChangeError> {
        for ProductKeys { product, keys } in &change.add_products {
            if self.has_product(product)? {
                return Err(ChangeError::HasProduct(product.clone()));
            }
            let delegations = self.delegations()?;
            *delegations = std::mem::take(delegations).with_role(releases_delegation(product), 1, keys);
        }
        let floors = change.floors.iter().map(|(product, _)| product);
        for product in change.remove_products.iter().chain(floors) {
            if !self.has_product(product)? {
                return Err(ChangeError::NoProduct(product.clone()));
            }
        }
        for (product, floor) in &change.floors {
            let paths =
                self.trusted.role(&RoleName::releases(product)).into_iter().flat_map(|role| role.targets.keys());
            let newest = paths.filter_map(|path| Some(ReleaseId::from_path(path).ok()?.0.version)).max();
            if newest.is_some_and(|newest| newest < *floor) {
                return Err(ChangeError::Floor { product: product.clone(), floor: floor.clone() });
            }
        }
        for product in &change.remove_products {
            let role = RoleName::releases(product);
            let delegations = self.delegations()?;
            delegations.roles.retain(|delegated| delegated.name != role);
            let roles = &delegations.roles;
            delegations.keys.retain(|keyid, _| roles.iter().any(|role| role.keyids.contains(keyid)));
        }
        if !change.floors.is_empty() {
            self.role(&RoleName::targets())?.security_floor.extend(change.floors.iter().cloned());
        }
        Ok(())
    }
}

/// Drafts a ceremony that applies `change` to the trusted metadata. `roots` holds every version of the root metadata.
///
/// # Errors
///
/// If the change names an unknown or ambiguous key or role, or is invalid.
pub fn draft(
    trusted: &TrustedMetadata,
    roots: Vec<Vec<u8>>,
    change: &TrustChange,
    now: UtcTime,
) -> Result<Ceremony, ChangeError> {
    let expires = now.plus_days(change.expires_days.unwrap_or(ROOT_DAYS));
    let mut editor = MetadataEditor { trusted, root: None, roles: BTreeMap::new(), expires };
    for role in &change.renew {
        match TopRole::of(role) {
            Some(TopRole::Root) => {
                editor.root();
            }
            _ if is_online(role) => return Err(ChangeError::OnlineRole(role.clone())),
            _ => {
                editor.role(role)?;
            }
        }
    }
    editor.change_products(change)?;
    for (role, keys) in &change.roles {
        editor.change_keys(role, keys)?;
    }
    let edits = CeremonyEdits { root: editor.root, roles: editor.roles };
    Ok(Ceremony::new(trusted, roots, edits, expires, &is_online)?)
}

/// Builds the change that rotates a key of `role`: adds `new`, and removes the keys named in `remove`. If `remove` is
/// empty, removes the role's only key.
///
/// # Errors
///
/// If the change names an unknown or ambiguous key or role, or is invalid.
pub fn rotation(
    trusted: &TrustedMetadata,
    role: &RoleName,
    new: PublicKey,
    remove: &[String],
) -> Result<TrustChange, ChangeError> {
    let signers = trusted.signers(role).ok_or_else(|| ChangeError::NoSuchRole(role.clone()))?;
    let remove = match (remove, signers.keys.as_slice()) {
        ([], [(only, _)]) => vec![only.as_str().to_owned()],
        ([], keys) => return Err(ChangeError::AmbiguousKey { role: role.clone(), count: keys.len() }),
        (named, _) => named.to_vec(),
    };
    let mut change = TrustChange::default();
    change.roles.insert(role.clone(), KeyChange { add: vec![new], remove, threshold: None });
    Ok(change)
}

/// Builds the change that removes a key from every role that lists it. `text` is the key's id, or a prefix of the id.
///
/// # Errors
///
/// If the change names an unknown or ambiguous key or role, or is invalid.
pub fn revocation(trusted: &TrustedMetadata, text: &str) -> Result<TrustChange, ChangeError> {
    let mut all = RoleSigners { threshold: 1, keys: Vec::new() };
    let mut by_role = Vec::new();
    for role in trusted.signed_roles() {
        if let Some(signers) = trusted.signers(&role) {
            all.keys.extend(signers.keys.iter().filter(|(keyid, _)| !all.lists(keyid)).cloned().collect::<Vec<_>>());
            by_role.push((role, signers));
        }
    }
    let removed = find_key("this repository", &all, text)?.clone();
    let mut change = TrustChange::default();
    for (role, _) in by_role.into_iter().filter(|(_, signers)| signers.lists(&removed)) {
        let remove = vec![removed.as_str().to_owned()];
        change.roles.insert(role, KeyChange { remove, ..KeyChange::default() });
    }
    Ok(change)
}

/// Applies a finished ceremony. Returns the next metadata set, with the online roles signed by the seed.
///
/// # Errors
///
/// If the ceremony is incomplete or outdated, or the set cannot be signed.
pub fn apply(
    ceremony: &Ceremony,
    view: &CatalogView,
    keys: &dyn KeySource,
    now: UtcTime,
) -> Result<SignedMetadata, ChangeError> {
    if ceremony.repository().is_some() && ceremony.repository() != view.trusted.repository() {
        return Err(ChangeError::OtherRepository);
    }
    if ceremony.is_applied(&view.trusted) {
        return Err(ChangeError::AlreadyApplied);
    }
    if let Some(role) = ceremony.outdated_role(&view.trusted) {
        return Err(ChangeError::Outdated(role));
    }
    let finished = ceremony.finish()?;
    let mut draft = MetadataDraft::of(view, now);
    draft.adopt(finished)?;
    Ok(draft.sign(keys)?)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use updraft_protocol::tuf::{ExpiryCheck, Timestamp, sign_role};

    use super::*;
    use crate::NewRepository;
    use crate::keys::KeyStore;

    fn now() -> UtcTime {
        UtcTime::from_unix(1_790_000_000)
    }

    fn view(signed: &SignedMetadata) -> CatalogView {
        CatalogView::new(&signed.trusted, &BTreeMap::new())
    }

    fn repository(data_dir: &Path) -> (KeyStore, NewRepository) {
        let keys = KeyStore::new(data_dir);
        let made = crate::create(&keys, &["app".parse().expect("a name")], now()).expect("made");
        (keys, made)
    }

    fn root(signed: &SignedMetadata) -> Vec<u8> {
        signed.trusted.root().bytes().to_vec()
    }

    /// Changes a repository that has its first root still.
    fn apply_change(change: &TrustChange, before: &SignedMetadata, keys: &KeyStore) -> SignedMetadata {
        let mut ceremony = draft(&before.trusted, vec![root(before)], change, now()).expect("drafted");
        let signing = keys.open_all(&ceremony.authorised()).expect("all here");
        ceremony.sign(&signing.iter().map(|key| key as _).collect::<Vec<_>>()).expect("signed");
        apply(&ceremony, &view(before), keys, now()).expect("applied")
    }

    fn versions(signed: &SignedMetadata) -> Vec<u64> {
        let role = |name: &str| signed.trusted.role(&name.parse().expect("a role name")).map_or(0, |role| role.version);
        vec![signed.trusted.root().version, role("targets"), role("releases-app"), role("channels")]
    }

    #[test]
    fn a_seed_renews_what_grows_old_as_far_as_it_has_the_keys() {
        let directory = tempfile::tempdir().expect("a directory");
        let (keys, made) = repository(directory.path());
        let early = crate::renew(&view(&made.signed), &keys, now().plus_days(5)).expect("signed");
        assert_eq!(versions(&early), [1, 1, 1, 1]);
        let late = now().plus_days(300);
        let renewed = crate::renew(&view(&made.signed), &keys, late).expect("signed");
        assert_eq!(versions(&renewed), [2, 2, 2, 2]);
        assert_eq!(renewed.trusted.root().expires, late.plus_days(ROOT_DAYS));
        for label in ["root", "targets", "releases-app"] {
            keys.remove(&keys.get(label).expect("there")).expect("removed");
        }
        let without = crate::renew(&view(&made.signed), &keys, late).expect("signed");
        assert_eq!(versions(&without), [1, 1, 1, 2], "the seed's own roles stay fresh");
    }

    #[test]
    fn expired_metadata_is_reported_as_expired() {
        let directory = tempfile::tempdir().expect("a directory");
        let (keys, made) = repository(directory.path());
        keys.remove(&keys.get("root").expect("there")).expect("removed");
        let error = crate::renew(&view(&made.signed), &keys, now().plus_days(400)).expect_err("the root expired");
        assert!(error.to_string().contains("updraft root draft --renew"), "{error}");
    }

    #[test]
    fn a_finished_ceremony_applies_once() {
        let directory = tempfile::tempdir().expect("a directory");
        let (keys, made) = repository(directory.path());
        let new = keys.generate("new", None).expect("made").public();
        let trusted = &made.signed.trusted;
        let change = rotation(trusted, &RoleName::targets(), new, &[]).expect("one key");
        let mut ceremony = draft(trusted, vec![root(&made.signed)], &change, now()).expect("drafted");
        let signing = keys.open_all(&ceremony.authorised()).expect("all here");
        assert!(matches!(apply(&ceremony, &view(&made.signed), &keys, now()), Err(ChangeError::Ceremony(_))));
        ceremony.sign(&signing.iter().map(|key| key as _).collect::<Vec<_>>()).expect("signed");
        let signed = apply(&ceremony, &view(&made.signed), &keys, now()).expect("applied");
        assert_eq!(versions(&signed), [2, 2, 1, 1], "what the targets delegate to is as it was");
        assert!(matches!(apply(&ceremony, &view(&signed), &keys, now()), Err(ChangeError::AlreadyApplied)));
        let next = crate::renew(&view(&signed), &keys, now()).expect("signed");
        let version = |signed: &SignedMetadata| signed.trusted.timestamp().map_or(0, |timestamp| timestamp.version);
        assert_eq!((version(&made.signed), version(&signed), version(&next)), (1, 2, 3));
    }

    #[test]
    fn a_new_key_of_the_members_role_takes_effect_and_keeps_its_content() {
        let directory = tempfile::tempdir().expect("a directory");
        let (keys, made) = repository(directory.path());
        let open = crate::set_guest_access(true, [].into(), &view(&made.signed), &keys, now()).expect("signed");
        let new = keys.generate("members-2", None).expect("made").public();
        let change = rotation(&open.trusted, &RoleName::members(), new.clone(), &[]).expect("one key");
        let signed = apply_change(&change, &open, &keys);
        assert_eq!(signed.trusted.members_keys(), [new]);
        let role = signed.trusted.role(&RoleName::members()).expect("signed again, by the seed");
        assert_eq!((role.version, role.admits_guests), (3, true));
    }

    #[test]
    fn a_fast_forward_attack_is_undone_by_a_new_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let (keys, made) = repository(directory.path());
        let mut trusted = made.signed.trusted.clone();
        let stolen = keys.open(&keys.get("timestamp").expect("there")).expect("plain");
        let listed = trusted.timestamp().expect("signed").snapshot.clone();
        let last = sign_role(&Timestamp::new(u64::MAX, now().plus_days(14), listed), &[&stolen]);
        let _new = trusted.update_timestamp(&last, ExpiryCheck::Enforce(now())).expect("validly signed");
        let pushed = SignedMetadata { trusted: trusted.clone(), ..made.signed.clone() };
        assert!(crate::renew(&view(&pushed), &keys, now()).is_err(), "there is no next version");

        let new = keys.generate("new", None).expect("made").public();
        let change = rotation(&trusted, &RoleName::timestamp(), new, &[]).expect("one key");
        let mut ceremony = draft(&trusted, vec![root(&made.signed)], &change, now()).expect("drafted");
        let signing = keys.open_all(&ceremony.authorised()).expect("all here");
        ceremony.sign(&signing.iter().map(|key| key as _).collect::<Vec<_>>()).expect("signed");
        let signed = apply(&ceremony, &view(&pushed), &keys, now()).expect("applied");
        let version = |signed: &SignedMetadata| signed.trusted.timestamp().map_or(0, |timestamp| timestamp.version);
        assert_eq!(version(&signed), 1);
        assert_eq!(version(&crate::renew(&view(&signed), &keys, now()).expect("signed")), 2);
    }

    #[test]
    fn a_full_repository_has_capacity_again_without_old_products_and_their_snapshot_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let (keys, made) = repository(directory.path());
        let key = keys.get("releases-app").expect("there").public.expect("plain");
        let with = |count: u32| {
            let mut draft = MetadataDraft::of(&view(&made.signed), now());
            for number in 0..count {
                draft.add_product(&format!("p{number:063}").parse().expect("a name"), &key);
            }
            draft.sign(&keys)
        };
        assert!(with(135).is_ok());
        assert!(matches!(with(153), Err(DraftError::Full)));

        let lists_it = |signed: &SignedMetadata| {
            signed.trusted.snapshot().expect("it has one").meta.contains_key("releases-app.json")
        };
        let removal = TrustChange { remove_products: vec!["app".parse().expect("a name")], ..TrustChange::default() };
        let without = apply_change(&removal, &made.signed, &keys);
        assert!(lists_it(&without));
        let new = keys.generate("new", None).expect("made").public();
        let change = rotation(&without.trusted, &RoleName::snapshot(), new, &[]).expect("one key");
        assert!(!lists_it(&apply_change(&change, &without, &keys)));
    }

    #[test]
    fn a_removed_product_can_be_added_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let (keys, made) = repository(directory.path());
        let product: Product = "app".parse().expect("a name");
        let renewed = crate::renew(&view(&made.signed), &keys, now().plus_days(300)).expect("signed");
        assert_eq!(versions(&renewed)[2], 2);
        let roots = vec![root(&made.signed), root(&renewed)];
        let change = TrustChange { remove_products: vec![product.clone()], ..TrustChange::default() };
        let later = now().plus_days(300);
        let mut ceremony = draft(&renewed.trusted, roots, &change, later).expect("drafted");
        let signing = keys.open_all(&ceremony.authorised()).expect("all here");
        ceremony.sign(&signing.iter().map(|key| key as _).collect::<Vec<_>>()).expect("signed");
        let without = apply(&ceremony, &view(&renewed), &keys, later).expect("applied");
        assert_eq!(versions(&without)[2], 0);
        // The seed cannot sign for a publisher whose key is elsewhere.
        let mut delegated = MetadataDraft::of(&view(&without), later);
        delegated.delegate(&product, &keys.generate("other", None).expect("made").public());
        assert!(matches!(delegated.sign(&keys), Err(DraftError::Removed(_))));
        let mut again = MetadataDraft::of(&view(&without), later);
        again.add_product(&product, &keys.generate("again", None).expect("made").public());
        assert_eq!(versions(&again.sign(&keys).expect("signed"))[2], 3, "versions never go back");
    }

    #[test]
    fn a_key_is_named_by_its_id_or_enough_of_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let (keys, made) = repository(directory.path());
        let trusted = &made.signed.trusted;
        let keyid = keys.get("timestamp").expect("there").id().expect("plain");
        for text in [keyid.as_str(), &keyid.as_str()[..8]] {
            let change = revocation(trusted, text).expect("one key");
            assert_eq!(change.roles.keys().collect::<Vec<_>>(), [&RoleName::timestamp()]);
        }
        for text in ["", &keyid.as_str()[..7], "ffffffffffffffff"] {
            assert!(matches!(revocation(trusted, text), Err(ChangeError::NoSuchKey { .. })), "{text}");
        }
    }
}
