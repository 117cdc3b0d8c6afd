//! Who belongs to a repository: what a ticket permits, what proves that a machine is a member, and who was shut out.
//!
//! A key of the role `members` signs all of it, together with what is said, about which repository, and to whom. So a
//! [`Grant`] is no secret: it is of no use to another machine, because a connection proves the peer id of both ends.
//! A ticket is a secret: it lets in whoever holds it.

mod access_list;
mod brake;
mod door;
mod revoked;
mod signed;

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use ring::hmac;
use serde::{Deserialize, Serialize};

pub use self::access_list::{AccessHash, AccessHashes, AccessList, InvalidAccessHashes, MAX_ACCESS_HASHES};
pub use self::brake::{BRAKE_TTL_S, ChannelBrake};
pub use self::door::{Door, Member, PrivateKeys, Register};
pub use self::revoked::{Closed, Revocation, Revoked, ShutOut};
pub use self::signed::Signed;
use crate::canonical::is_default;
use crate::digest::Digest;
use crate::key::{PublicKey, SigningKey};
use crate::names::Product;
use crate::node_status::Label;
use crate::peer::PeerId;
use crate::time::UtcTime;

/// Seconds for which a machine is let in. It gets a new grant in the second half.
pub const GRANT_S: i64 = 365 * 86_400;
/// Bytes of what one node shows another before they know each other: a grant and a claim, both for some hundred products.
pub const MAX_CREDENTIAL_BYTES: usize = 16 * 1024;
/// The name of tickets that were given none.
pub const DEFAULT_TICKET: &str = "default";

/// What a node is in its repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// It owns the repository.
    Seed,
    /// It was let in by a ticket.
    #[default]
    Member,
    /// Nobody let it in, and the repository is open to everybody: it fetches and shares, and has no say.
    Guest,
}

impl Standing {
    /// Whether two nodes may know of each other. A guest could be anybody, and learns no address of a member.
    pub fn meets(self, other: Self) -> bool {
        self == other || self == Self::Seed || other == Self::Seed
    }
}

/// What a ticket permits to the machines that come with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The name of the ticket, for operators. Tickets of one name are closed together.
    // These names are short, because swupdate reads 127 characters of a token.
    #[serde(rename = "t")]
    pub ticket: Label,
    /// How many times the tickets of this name were closed before.
    #[serde(rename = "n", default, skip_serializing_if = "is_default")]
    pub number: u32,
    /// The products that these machines get. Empty: all.
    #[serde(rename = "p", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub products: BTreeSet<Product>,
    /// The ticket is valid until then, and so are the grants of its machines.
    #[serde(rename = "u", default, skip_serializing_if = "Option::is_none")]
    pub until: Option<UtcTime>,
    /// A machine is a member for this time after it came, and can come again while the ticket is valid. None: it stays.
    #[serde(rename = "m", default, skip_serializing_if = "Option::is_none")]
    pub member_for_s: Option<u32>,
    /// A random number, in a ticket for one machine.
    #[serde(rename = "o", default, skip_serializing_if = "Option::is_none")]
    pub once: Option<u64>,
}

impl Terms {
    /// A ticket without limits.
    pub fn new(ticket: Label, number: u32) -> Self {
        Self { ticket, number, products: BTreeSet::new(), until: None, member_for_s: None, once: None }
    }

    pub fn is_over(&self, now: UtcTime) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    /// The products that a machine with these terms fetches; empty for all. Updraft itself is always among them.
    pub fn machine_products(&self) -> BTreeSet<Product> {
        let itself = "updraft".parse().ok().filter(|_| !self.products.is_empty());
        self.products.iter().cloned().chain(itself).collect()
    }

    /// Whether these terms name a product, or all.
    pub fn covers(&self, product: &Product) -> bool {
        self.products.is_empty() || self.products.contains(product)
    }
}

/// That a machine belongs to the repository; in a token, that its holder does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Never [`Standing::Guest`].
    #[serde(rename = "s", default, skip_serializing_if = "is_default")]
    pub standing: Standing,
    /// Of the ticket that let it in.
    #[serde(flatten)]
    pub terms: Terms,
    /// None: it does not end by itself.
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<UtcTime>,
    /// Counts the machine's changes of ticket, so that its earlier grants can be revoked. A renewal keeps it.
    #[serde(rename = "i", default, skip_serializing_if = "is_default")]
    pub serial: u32,
}

/// Whom a grant is for.
#[derive(Debug, Clone, Copy)]
pub enum Holder<'a> {
    /// The machine with this peer id.
    Machine(&'a PeerId),
    /// Whoever shows it: a program that can do no more than send a text.
    Bearer,
}

impl Holder<'_> {
    fn text(self) -> String {
        match self {
            Self::Machine(peer) => peer.to_string(),
            Self::Bearer => "bearer".to_owned(),
        }
    }
}

const GRANT: &str = "updraft grant";

impl Grant {
    /// What a machine gets that comes with a ticket now.
    pub fn new(standing: Standing, terms: Terms, now: UtcTime) -> Self {
        let expires = now.plus_seconds(terms.member_for_s.map_or(GRANT_S, i64::from));
        let expires = Some(terms.until.map_or(expires, |until| expires.min(until)));
        Self { standing, terms, expires, serial: 0 }
    }

    /// The grant that takes the place of this one, if that is worth while.
    pub fn renewed(&self, now: UtcTime) -> Option<Self> {
        let next = Self { serial: self.serial, ..Self::new(self.standing, self.terms.clone(), now) };
        let gain_s = next.expires?.seconds_since(self.expires?);
        (self.terms.member_for_s.is_none() && gain_s > GRANT_S / 2).then_some(next)
    }

    pub fn is_over(&self, now: UtcTime) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }

    pub fn sign(&self, holder: Holder<'_>, repository: &Digest, key: &SigningKey) -> Signed {
        Signed::new(GRANT, repository, &holder.text(), self, key)
    }

    /// The grant in a signed text, if one of `keys` signed it for this holder.
    pub fn open(signed: &Signed, holder: Holder<'_>, repository: &Digest, keys: &[PublicKey]) -> Option<Self> {
        signed.open(GRANT, repository, &holder.text(), keys)
    }
}

/// The part of a ticket that lets its holder in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pass {
    /// [`Terms`] in JSON, as they were signed.
    pub terms: String,
    /// Made of the signature of a members' key. So a seed need not remember its tickets, and nobody can change the terms.
    pub secret: [u8; 32],
}

fn secret(terms: &str, repository: &Digest, key: &SigningKey) -> [u8; 32] {
    let signature = key.sign(format!("updraft ticket {repository} {terms}").as_bytes());
    *Digest::of(&signature).as_bytes()
}

impl Pass {
    pub fn new(terms: &Terms, repository: &Digest, key: &SigningKey) -> Self {
        let terms = serde_json::to_string(terms).expect("plain data");
        Self { secret: secret(&terms, repository, key), terms }
    }

    /// What the ticket permits; none if a later version wrote it.
    pub fn terms(&self) -> Option<Terms> {
        serde_json::from_str(&self.terms).ok()
    }

    /// The proof that `peer` holds the ticket, without its secret.
    pub fn claim(&self, peer: &PeerId) -> Claim {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.secret);
        let proof = HEXLOWER.encode(hmac::sign(&key, peer.as_bytes()).as_ref());
        Claim { terms: self.terms.clone(), proof }
    }
}

/// What a newcomer shows a seed in place of its ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    terms: String,
    proof: String,
}

impl Claim {
    /// The terms of the ticket that `peer` holds; none if it holds none that one of `keys` made.
    pub fn open(&self, peer: &PeerId, repository: &Digest, keys: &[SigningKey]) -> Option<Terms> {
        let proof = HEXLOWER.decode(self.proof.as_bytes()).ok()?;
        let is_made_by = |key: &SigningKey| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, &secret(&self.terms, repository, key));
            hmac::verify(&key, peer.as_bytes(), &proof).is_ok()
        };
        keys.iter().any(is_made_by).then(|| serde_json::from_str(&self.terms).ok())?
    }
}

/// What a node shows before anything else. A guest shows nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Credential {
    /// A [`Grant`] for its peer id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<Signed>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
}

/// What the node that was dialled answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Welcome(Credential),
    Refused(Refusal),
}

/// Why a node is not let in. Only who has shown that it once belonged here is told more than [`Refusal::Unknown`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    #[error("this machine was revoked (`updraft revoke`)")]
    Revoked,
    #[error("this machine was away for so long that its membership has expired; give it a new ticket")]
    Expired,
    #[error("the ticket is closed; ask for a new one (`updraft ticket` at the seed)")]
    TicketClosed,
    #[error("the ticket is for one machine, and another one has used it; ask for a new one")]
    TicketUsed,
    #[error(
        "the seed has just started, and admits no new machine before it knows whether tickets were closed meanwhile"
    )]
    NotYet,
    #[error("guests get updates from the seed and from each other")]
    IsGuest,
    #[serde(other)]
    #[error("the other node does not know this one: it belongs to another repository, or the ticket is not valid")]
    Unknown,
}

/// The AES-256 key with which an artifact leaves nodes for web servers, which must not read it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactKey(pub [u8; 32]);

const KEY_VOUCHER: &str = "updraft artifact key";

impl ArtifactKey {
    /// Signs that this is the seed's key for `artifact`. The voucher does not reveal the key.
    pub fn voucher(&self, artifact: &Digest, repository: &Digest, key: &SigningKey) -> Signed {
        Signed::new(KEY_VOUCHER, repository, &artifact.to_string(), &Digest::of(&self.0), key)
    }

    /// Whether one of `keys` has signed `voucher` for this key and `artifact`.
    pub fn is_vouched(&self, voucher: &Signed, artifact: &Digest, repository: &Digest, keys: &[PublicKey]) -> bool {
        voucher.open(KEY_VOUCHER, repository, &artifact.to_string(), keys) == Some(Digest::of(&self.0))
    }
}

impl std::fmt::Debug for ArtifactKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ArtifactKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: u8) -> PeerId {
        PeerId::from_bytes(&[number; 8]).expect("in bounds")
    }

    fn at(seconds: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000 + seconds)
    }

    fn terms() -> Terms {
        Terms::new("acme".parse().expect("a name"), 0)
    }

    #[test]
    fn a_grant_is_for_one_machine_and_one_repository() {
        let (key, other) = (SigningKey::from_seed([1; 32]), SigningKey::from_seed([2; 32]));
        let (repository, me, it) = (Digest::of(b"repository"), peer(1), peer(2));
        let grant = Grant::new(Standing::Member, terms(), at(0));
        let signed = grant.sign(Holder::Machine(&me), &repository, &key);
        let open =
            |holder, repository: &Digest, key: &SigningKey| Grant::open(&signed, holder, repository, &[key.public()]);
        assert_eq!(open(Holder::Machine(&me), &repository, &key), Some(grant));
        assert_eq!(open(Holder::Machine(&it), &repository, &key), None);
        assert_eq!(open(Holder::Bearer, &repository, &key), None);
        assert_eq!(open(Holder::Machine(&me), &Digest::of(b"another"), &key), None);
        assert_eq!(open(Holder::Machine(&me), &repository, &other), None);
    }

    #[test]
    fn the_token_of_a_device_fits_into_the_settings_of_swupdate() {
        let terms = Terms::new("device-1234567890-1234".parse().expect("a name"), 0);
        let grant = Grant { standing: Standing::Member, terms, expires: None, serial: 0 };
        let (repository, key) = (Digest::of(b"repository"), SigningKey::from_seed([1; 32]));
        let token = grant.sign(Holder::Bearer, &repository, &key);
        assert_eq!(token.as_str().len(), 127);
        assert_eq!(Grant::open(&token, Holder::Bearer, &repository, &[key.public()]), Some(grant));
    }

    #[test]
    fn a_ticket_lets_in_whoever_holds_it_and_nobody_can_change_its_terms() {
        let (key, repository, me) = (SigningKey::from_seed([1; 32]), Digest::of(b"repository"), peer(1));
        let pass = Pass::new(&Terms { once: Some(7), ..terms() }, &repository, &key);
        let claim = pass.claim(&me);
        let open = |claim: &Claim, peer: &PeerId, seed: u8| {
            claim.open(peer, &repository, &[SigningKey::from_seed([9; 32]), SigningKey::from_seed([seed; 32])])
        };
        assert_eq!(open(&claim, &me, 1), pass.terms());
        assert_eq!(open(&claim, &peer(2), 1), None);
        assert_eq!(open(&claim, &me, 2), None);
        let more = Claim { terms: claim.terms.replace('7', "8"), ..claim };
        assert_eq!(open(&more, &me, 1), None);
    }

    #[test]
    fn a_grant_is_renewed_in_its_second_half_unless_the_ticket_sets_an_end() {
        let grant = Grant::new(Standing::Member, terms(), at(0));
        assert_eq!(grant.renewed(at(GRANT_S / 2)), None);
        let next = grant.renewed(at(GRANT_S / 2 + 1)).expect("due");
        assert_eq!(next.expires, Some(at(GRANT_S / 2 + 1 + GRANT_S)));
        let build = Grant::new(Standing::Member, Terms { member_for_s: Some(600), ..terms() }, at(0));
        assert!(build.is_over(at(600)) && !build.is_over(at(599)));
        assert_eq!(build.renewed(at(599)), None);
        let customer = Grant::new(Standing::Member, Terms { until: Some(at(900)), ..terms() }, at(0));
        assert_eq!((customer.expires, customer.renewed(at(899))), (Some(at(900)), None));
    }

    #[test]
    fn a_refusal_of_a_later_version_is_understood_as_one() {
        assert_eq!(serde_json::from_str::<Refusal>("\"wrong_moon\"").expect("a word"), Refusal::Unknown);
    }
}
