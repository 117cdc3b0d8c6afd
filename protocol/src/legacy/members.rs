//! Tickets and grants for nodes with 0.1.0.

use std::collections::BTreeMap;

use crate::members::{AdmissionPolicy, Credential, Grant, GrantSubject, TicketClaims, own_product};
use crate::node_status::NodeStatus;
use crate::peer::PeerId;

/// Whether a seed with 0.1.0 knows all limits of a ticket. Other tickets have secrets that such a seed cannot derive, so
/// that it refuses them, and does not drop their limits.
pub(crate) fn knows_all_limits(claims: &TicketClaims) -> bool {
    let TicketClaims { ticket, number, products, until, member_for_s, once, .. } = claims.clone();
    *claims == TicketClaims { products, until, member_for_s, once, ..TicketClaims::new(ticket, number) }
}

/// Whether a machine has reported, and has 0.1.0. It follows no access list and no overrides.
pub fn is_legacy_machine(status: &NodeStatus) -> bool {
    status.agent.is_some() && status.platform.is_none()
}

/// The claims of a machine with 0.1.0 after a recovery. It takes the thief for its seed for ever, and would pass any
/// release on to him. So it gets only Updraft itself.
pub fn upgrade_claims(claims: &TicketClaims) -> TicketClaims {
    let origin = Some(claims.id());
    TicketClaims { products: [own_product()].into(), channels: BTreeMap::new(), origin, ..claims.clone() }
}

impl AdmissionPolicy {
    /// The credential with which this node responds to `shown`. A machine with 0.1.0 reads only one grant. If it shows a
    /// grant of a former key and no ticket, it has missed the rotation, and gets the seed's grant of that key.
    pub fn credential_for(&self, peer: &PeerId, shown: &Credential) -> Credential {
        let own = &self.credential;
        let repository = &self.repository;
        let matching = || {
            if shown.claim.is_some() {
                return None;
            }
            let register = self.register.as_ref()?;
            let theirs = shown.grant.as_ref()?;
            let former_keys = if own.former_grants.is_empty() { &[] } else { register.former_keys.as_slice() };
            let mut keys = former_keys.chunks(1);
            let key = keys.find(|key| Grant::open(theirs, GrantSubject::Machine(peer), repository, key).is_some())?;
            let mut grants = own.former_grants.iter();
            grants.find(|grant| {
                self.seeds.iter().any(|me| Grant::open(grant, GrantSubject::Machine(me), repository, key).is_some())
            })
        };
        Credential { grant: matching().or(own.grant.as_ref()).cloned(), ..own.clone() }
    }
}
