//! The secret of a ticket, and the proof that a machine holds it.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::{TicketClaims, TicketRule};
use crate::digest::Digest;
use crate::key::SigningKey;
use crate::legacy;
use crate::peer::PeerId;

/// The part of a ticket with which its holder enrols.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TicketSecret {
    /// [`TicketClaims`] in JSON, as they were signed.
    pub claims: String,
    /// Derived from a signature of the claims, so that a seed need not store its tickets, and nobody can change the
    /// claims.
    pub secret: [u8; 32],
}

/// A random part of the secret of an operator's ticket. Only the seed's register has it, so that a copy of the key
/// `members` cannot make such a ticket.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketSalt(pub [u8; 32]);

impl std::fmt::Debug for TicketSalt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TicketSalt")
    }
}

/// The secret of the ticket with `claims`, which are written as `text`.
fn secret(
    claims: &TicketClaims,
    text: &str,
    salt: Option<TicketSalt>,
    repository: &Digest,
    key: &SigningKey,
) -> [u8; 32] {
    let kind = if legacy::knows_all_limits(claims) { "ticket" } else { "limited ticket" };
    let mut bytes = key.sign(format!("updraft {kind} {repository} {text}").as_bytes());
    bytes.extend(salt.iter().flat_map(|salt| salt.0));
    *Digest::of(&bytes).as_bytes()
}

impl TicketSecret {
    /// Derives the secret. Only an operator's ticket has a `salt`.
    pub fn new(claims: &TicketClaims, salt: Option<TicketSalt>, repository: &Digest, key: &SigningKey) -> Self {
        let text = serde_json::to_string(claims).expect("plain data");
        Self { secret: secret(claims, &text, salt, repository, key), claims: text }
    }

    /// The claims; `None` if this version cannot read them.
    pub fn claims(&self) -> Option<TicketClaims> {
        serde_json::from_str(&self.claims).ok()
    }

    /// The proof that `peer` holds the ticket, without its secret.
    pub fn claim(&self, peer: &PeerId) -> TicketProof {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.secret);
        let proof = HEXLOWER.encode(hmac::sign(&key, peer.as_bytes()).as_ref());
        TicketProof { claims: self.claims.clone(), proof }
    }
}

/// The proof of a ticket, which a machine sends to a seed in place of the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketProof {
    #[serde(rename = "terms")]
    claims: String,
    proof: String,
}

impl TicketProof {
    /// The claims of the ticket that `peer` holds, as they are now; `None` unless one of `keys` has issued it.
    pub(super) fn open(
        &self,
        peer: &PeerId,
        repository: &Digest,
        keys: &[SigningKey],
        rules: &BTreeMap<u64, TicketRule>,
    ) -> Option<TicketClaims> {
        let proof = HEXLOWER.decode(self.proof.as_bytes()).ok()?;
        let issued: TicketClaims = serde_json::from_str(&self.claims).ok()?;
        let rule = rules.get(&issued.id());
        let salt = rule.and_then(|rule| rule.salt);
        let is_made_by = |key: &SigningKey| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, &secret(&issued, &self.claims, salt, repository, key));
            hmac::verify(&key, peer.as_bytes(), &proof).is_ok()
        };
        let is_valid = (salt.is_some() || !issued.role.is_operator()) && keys.iter().any(is_made_by);
        is_valid.then(|| rule.map_or(issued, |rule| rule.claims.clone()))
    }
}
