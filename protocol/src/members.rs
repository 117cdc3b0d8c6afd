//! Membership: the claims of a ticket, the grant that proves an enrolment, and revocations.
//!
//! A key of the role `members` signs each statement, with its kind, repository and subject. So a [`Grant`] is no
//! secret: a connection proves the peer id of both ends, and no other machine can use it. A ticket is a secret:
//! any machine can enrol with it.

mod access_list;
mod admission;
mod brake;
mod entitlement;
mod overrides;
mod revoked;
mod signed;
mod ticket_secret;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::access_list::{AccessHash, AccessHashes, AccessList, InvalidAccessHashes, MAX_ACCESS_HASHES};
pub use self::admission::{AdmissionPolicy, EnrolmentRegister, Member, PrivateKeys, TicketRule};
pub use self::brake::{BRAKE_TTL_S, ChannelBrake};
pub use self::entitlement::Entitlement;
pub use self::overrides::MachineOverrides;
pub use self::revoked::{Revocation, RevocationTarget, Revoked, TicketRevocations};
pub use self::signed::Signed;
pub use self::ticket_secret::{TicketProof, TicketSalt, TicketSecret};
use crate::canonical::is_default;
use crate::digest::Digest;
use crate::key::{PublicKey, SigningKey};
use crate::names::{Channel, Product};
use crate::node_status::{Label, Labels};
use crate::peer::PeerId;
use crate::time::UtcTime;

/// Lifetime of a grant. The seed renews it in the second half.
pub const GRANT_LIFETIME_S: i64 = 365 * 86_400;
/// Maximum size of a credential: a grant and a ticket proof, both for some hundred products.
pub const MAX_CREDENTIAL_BYTES: usize = 16 * 1024;
/// The name of tickets that were given none.
pub const DEFAULT_TICKET: &str = "default";
/// Number of replaced keys of the role `members` by which a seed still recognises its machines.
pub const MAX_FORMER_KEYS: usize = 4;

/// The product that updates Updraft itself.
pub(crate) fn own_product() -> Product {
    "updraft".parse().expect("a valid name")
}

/// The role of a node in its repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    /// The node owns the repository.
    Seed,
    /// The node has enrolled with a ticket.
    #[default]
    Member,
    /// The node has no ticket. It fetches and shares the guest products, and has no vote.
    Guest,
}

impl MemberRole {
    /// Whether two nodes may know of each other. A guest could be anybody, and learns no address of a member.
    pub fn meets(self, other: Self) -> bool {
        self == other || self == Self::Seed || other == Self::Seed
    }
}

/// The say that the holder of a ticket has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TicketRole {
    /// A machine of the operator's own fleet. It votes on rollouts, and takes turns.
    #[default]
    Machine,
    /// A machine of a customer. All machines of the ticket have one vote, take no turns, and cannot label themselves.
    Customer,
    /// An operator who may query the seed.
    Watch,
    /// An operator who may also control rollouts.
    Rollout,
}

crate::display_as_in_json!(TicketRole);

impl TicketRole {
    /// Whether the ticket is for a person or a pipeline, and has no vote.
    pub fn is_operator(self) -> bool {
        self >= Self::Watch
    }
}

/// The rights that a ticket gives to its machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketClaims {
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
    /// The duration of a membership, after which the machine may enrol again while the ticket is valid. `None`:
    /// unlimited.
    #[serde(rename = "m", default, skip_serializing_if = "Option::is_none")]
    pub member_for_s: Option<u32>,
    /// A random number, in a ticket for one machine.
    #[serde(rename = "o", default, skip_serializing_if = "Option::is_none")]
    pub once: Option<u64>,
    /// The only channels of those products that are limited to some.
    #[serde(rename = "c", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub channels: BTreeMap<Product, BTreeSet<Channel>>,
    /// The ticket admits no further machine while this many have a ticket of its name.
    #[serde(rename = "k", default, skip_serializing_if = "Option::is_none")]
    pub max_machines: Option<u32>,
    /// Labels that take precedence over a machine's own.
    #[serde(rename = "l", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: Labels,
    #[serde(rename = "r", default, skip_serializing_if = "is_default")]
    pub role: TicketRole,
    /// The [`Self::id`] of the ticket, if the seed has changed its claims.
    #[serde(rename = "d", default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<u64>,
}

impl TicketClaims {
    /// A ticket without limits.
    pub fn new(ticket: Label, number: u32) -> Self {
        let (products, until, member_for_s, once, channels, max_machines, labels, role, origin) = Default::default();
        Self { ticket, number, products, until, member_for_s, once, channels, max_machines, labels, role, origin }
    }

    /// Identifies the ticket: a hash of the claims with which it was issued.
    pub fn id(&self) -> u64 {
        self.origin.unwrap_or_else(|| Digest::of(&serde_json::to_vec(self).expect("plain data")).prefix_u64())
    }

    pub fn is_over(&self, now: UtcTime) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    /// The releases that a machine with these claims may fetch. Updraft itself is always among them.
    pub fn entitlement(&self) -> Entitlement {
        if self.products.is_empty() {
            return Entitlement::All;
        }
        let with_channels =
            |product: Product| (product.clone(), self.channels.get(&product).cloned().unwrap_or_default());
        Entitlement::Only(self.products.iter().cloned().chain([own_product()]).map(with_channels).collect())
    }

    /// Whether these claims name a channel, its whole product, or all products.
    pub fn covers_channel(&self, product: &Product, channel: &Channel) -> bool {
        self.covers(product) && self.channels.get(product).is_none_or(|channels| channels.contains(channel))
    }

    /// Whether these claims name a product, or all.
    pub fn covers(&self, product: &Product) -> bool {
        self.products.is_empty() || self.products.contains(product)
    }
}

/// The certificate of an enrolled machine, or of the bearer of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Never [`MemberRole::Guest`].
    #[serde(rename = "s", default, skip_serializing_if = "is_default")]
    pub role: MemberRole,
    /// The claims of the ticket with which the machine has enrolled.
    #[serde(flatten)]
    pub claims: TicketClaims,
    /// `None` if the grant does not expire.
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<UtcTime>,
    /// Counts the machine's changes of ticket, so that its earlier grants can be revoked. A renewal keeps it.
    #[serde(rename = "i", default, skip_serializing_if = "is_default")]
    pub serial: u32,
}

/// The party for whom a grant is signed.
#[derive(Debug, Clone, Copy)]
pub enum GrantSubject<'a> {
    /// The machine with this peer id.
    Machine(&'a PeerId),
    /// An HTTP client that presents the grant as a bearer token.
    Bearer,
}

impl GrantSubject<'_> {
    fn text(self) -> String {
        match self {
            Self::Machine(peer) => peer.to_string(),
            Self::Bearer => "bearer".to_owned(),
        }
    }
}

const GRANT: &str = "updraft grant";

impl Grant {
    /// The grant for a machine that enrols now.
    pub fn new(role: MemberRole, claims: TicketClaims, now: UtcTime) -> Self {
        let expires = now.plus_seconds(claims.member_for_s.map_or(GRANT_LIFETIME_S, i64::from));
        let expires = Some(claims.until.map_or(expires, |until| expires.min(until)));
        Self { role, claims, expires, serial: 0 }
    }

    /// The grant that a seed gives itself. With the highest number, it does not end with a ticket called `seed`.
    pub fn of_seed(now: UtcTime) -> Self {
        Self::new(MemberRole::Seed, TicketClaims::new("seed".parse().expect("a valid name"), u32::MAX), now)
    }

    /// The renewal of this grant, if one is due.
    pub fn renewed(&self, now: UtcTime) -> Option<Self> {
        let next = Self { serial: self.serial, ..Self::new(self.role, self.claims.clone(), now) };
        let gain_s = next.expires?.seconds_since(self.expires?);
        (self.claims.member_for_s.is_none() && gain_s > GRANT_LIFETIME_S / 2).then_some(next)
    }

    pub fn is_over(&self, now: UtcTime) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }

    pub fn sign(&self, holder: GrantSubject<'_>, repository: &Digest, key: &SigningKey) -> Signed {
        Signed::new(GRANT, repository, &holder.text(), self, key)
    }

    /// The grant in a signed text, if one of `keys` signed it for this holder.
    pub fn open(signed: &Signed, holder: GrantSubject<'_>, repository: &Digest, keys: &[PublicKey]) -> Option<Self> {
        signed.open(GRANT, repository, &holder.text(), keys)
    }
}

/// The first message of the admission handshake. That of a guest is empty.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Credential {
    /// A [`Grant`] for its peer id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<Signed>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<TicketProof>,
    /// The name of a machine that shows a ticket, so that an operator recognises it if it is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<Label>,
    /// A seed's grants of replaced keys. With them, a seed with a new identity can bring its metadata to machines that
    /// have missed the rotation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_grants: Vec<Signed>,
}

/// The response in the admission handshake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Welcome(Credential),
    Refused(Refusal),
}

/// The reason why a node is not admitted. Only a former member learns more than [`Refusal::Unknown`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    #[error("this machine was revoked (`updraft revoke`)")]
    Revoked,
    #[error("this machine was away for so long that its membership has expired; give it a new ticket")]
    Expired,
    #[error("the ticket is closed or has expired; ask for a new one, or for `updraft fleet admit` at the seed")]
    TicketClosed,
    #[error(
        "the ticket has all the machines that it is for; ask for a new one, or for `updraft fleet admit` at the seed"
    )]
    TicketUsed,
    #[error(
        "the seed has just started, and admits no new machine before it knows whether tickets were closed meanwhile"
    )]
    NotYet,
    #[error("guests get updates from the seed and from each other")]
    IsGuest,
    #[serde(other)]
    #[error(
        "the other node does not know this one: it belongs to another repository, or the ticket is not valid; `updraft fleet admit` at the seed lists the machines that it can admit"
    )]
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

    fn claims() -> TicketClaims {
        TicketClaims::new("acme".parse().expect("a name"), 0)
    }

    #[test]
    fn a_grant_is_for_one_machine_and_one_repository() {
        let key = SigningKey::from_seed([1; 32]);
        let other = SigningKey::from_seed([2; 32]);
        let repository = Digest::of(b"repository");
        let me = peer(1);
        let it = peer(2);
        let grant = Grant::new(MemberRole::Member, claims(), at(0));
        let signed = grant.sign(GrantSubject::Machine(&me), &repository, &key);
        let open =
            |holder, repository: &Digest, key: &SigningKey| Grant::open(&signed, holder, repository, &[key.public()]);
        assert_eq!(open(GrantSubject::Machine(&me), &repository, &key), Some(grant));
        assert_eq!(open(GrantSubject::Machine(&it), &repository, &key), None);
        assert_eq!(open(GrantSubject::Bearer, &repository, &key), None);
        assert_eq!(open(GrantSubject::Machine(&me), &Digest::of(b"another"), &key), None);
        assert_eq!(open(GrantSubject::Machine(&me), &repository, &other), None);
    }

    #[test]
    fn the_token_of_a_device_fits_into_the_settings_of_swupdate() {
        let claims = TicketClaims::new("device-1234567890-1234".parse().expect("a name"), 0);
        let grant = Grant { role: MemberRole::Member, claims, expires: None, serial: 0 };
        let repository = Digest::of(b"repository");
        let key = SigningKey::from_seed([1; 32]);
        let token = grant.sign(GrantSubject::Bearer, &repository, &key);
        assert_eq!(token.as_str().len(), 127);
        assert_eq!(Grant::open(&token, GrantSubject::Bearer, &repository, &[key.public()]), Some(grant));
    }

    #[test]
    fn a_ticket_lets_in_whoever_holds_it_and_nobody_can_change_its_terms() {
        let key = SigningKey::from_seed([1; 32]);
        let repository = Digest::of(b"repository");
        let me = peer(1);
        let pass = TicketSecret::new(&TicketClaims { once: Some(7), ..claims() }, None, &repository, &key);
        let claim = pass.claim(&me);
        let open = |claim: &TicketProof, peer: &PeerId, seed: u8| {
            claim.open(
                peer,
                &repository,
                &[SigningKey::from_seed([9; 32]), SigningKey::from_seed([seed; 32])],
                &BTreeMap::new(),
            )
        };
        assert_eq!(open(&claim, &me, 1), pass.claims());
        assert_eq!(open(&claim, &peer(2), 1), None);
        assert_eq!(open(&claim, &me, 2), None);
        let more = TicketSecret { claims: pass.claims.replace('7', "8"), ..pass }.claim(&me);
        assert_eq!(open(&more, &me, 1), None);
    }

    #[test]
    fn a_grant_is_renewed_in_its_second_half_unless_the_ticket_sets_an_end() {
        let grant = Grant::new(MemberRole::Member, claims(), at(0));
        assert_eq!(grant.renewed(at(GRANT_LIFETIME_S / 2)), None);
        let next = grant.renewed(at(GRANT_LIFETIME_S / 2 + 1)).expect("due");
        assert_eq!(next.expires, Some(at(GRANT_LIFETIME_S / 2 + 1 + GRANT_LIFETIME_S)));
        let build = Grant::new(MemberRole::Member, TicketClaims { member_for_s: Some(600), ..claims() }, at(0));
        assert!(build.is_over(at(600)) && !build.is_over(at(599)));
        assert_eq!(build.renewed(at(599)), None);
        let customer = Grant::new(MemberRole::Member, TicketClaims { until: Some(at(900)), ..claims() }, at(0));
        assert_eq!((customer.expires, customer.renewed(at(899))), (Some(at(900)), None));
    }

    #[test]
    fn a_refusal_of_a_later_version_is_understood_as_one() {
        assert_eq!(serde_json::from_str::<Refusal>("\"wrong_moon\"").expect("a word"), Refusal::Unknown);
    }
}
