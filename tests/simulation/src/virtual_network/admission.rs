//! Admission: the policies of both nodes decide whether a session begins, as in the network shell.

use updraft_engine::io::{DiscoverySource, Input, SwarmInput};
use updraft_protocol::key::{PublicKey, SigningKey};
use updraft_protocol::members::{AdmissionPolicy, ChannelBrake, Grant, GrantSubject, Member, Refusal};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;
use updraft_protocol::tuf::RoleName;

use super::VirtualNetwork;

impl VirtualNetwork {
    /// The admission policy of a node.
    pub fn admission(&self, index: usize) -> &AdmissionPolicy {
        self.nodes[index].admission.as_ref().expect("an engine says so before anything else")
    }

    /// Whether a node admits `other`.
    fn admit(&self, index: usize, other: usize) -> Result<Member, Refusal> {
        let private_keys = |wanted: &[PublicKey]| -> Vec<SigningKey> {
            let key = self.keys.key(&RoleName::members());
            if wanted.contains(&key.public()) { vec![key] } else { Vec::new() }
        };
        self.admission(index).admit(
            &self.nodes[other].id,
            &self.admission(other).credential,
            self.wall(),
            &private_keys,
        )
    }

    pub(super) fn dial(&mut self, index: usize, peer: PeerId, addresses: Vec<String>) {
        let me = self.nodes[index].id.clone();
        let target = self.by_id.get(&peer).copied();
        if self.session(index, &peer).is_some() {
            return;
        }
        // A node that has not yet noticed the end of the last session cannot begin another.
        let is_free = |other: &usize| self.reaches(index, *other) && !self.simulator.has_session(*other, index);
        let Some(other) = target.filter(is_free) else {
            let reason = "unreachable".to_owned();
            self.later(index, SwarmInput::DialFailed { peer, addresses, reason, refusal: None });
            return;
        };
        // The dialled node decides first, and shows no credentials to a node that it refuses. Only that node learns the
        // reason.
        let judged = self.admit(other, index).and_then(|here| {
            let there = self.admit(index, other).map_err(|_| Refusal::Unknown)?;
            Ok((there, here))
        });
        let (there, here) = match judged {
            Ok(members) => members,
            Err(refusal) => {
                let (reason, refusal) = (refusal.to_string(), Some(refusal));
                self.later(index, SwarmInput::DialFailed { peer, addresses, reason, refusal });
                return;
            }
        };
        let them = self.nodes[other].id.clone();
        self.simulator.connect(index, other);
        for (node, peer, of, outbound, member) in [(index, them, other, true, there), (other, me, index, false, here)] {
            let address = self.nodes[of].address.clone();
            self.later(node, SwarmInput::Connected { peer: peer.clone(), address: address.clone(), outbound, member });
            let source = DiscoverySource::Identify { remote: address.clone() };
            self.later(node, SwarmInput::Discovered { peer, addresses: vec![address], source });
        }
    }

    /// A seed signs a grant.
    pub(super) fn grant(&mut self, index: usize, peer: &PeerId, grant: &Grant) {
        let node = &self.nodes[index];
        let key = self.keys.key(&RoleName::members());
        let signed = grant.sign(GrantSubject::Machine(peer), &node.start.config.repository, &key);
        if node.id == *peer {
            self.soon(index, Input::Granted(signed));
        } else if let Some(other) = self.session(index, peer) {
            self.simulator.send(index, other, ControlMessage::Grant(signed));
        }
    }

    pub(super) fn sign_brake(&mut self, index: usize, brake: &ChannelBrake) {
        let signed = brake.sign(&self.nodes[index].start.config.repository, &self.keys.key(&RoleName::members()));
        self.soon(index, Input::BrakeSigned(signed.expect("the reasons are short")));
    }

    pub(super) fn sign_revocations(&mut self, index: usize, notices: &[updraft_protocol::members::Revocation]) {
        let (repository, key) = (self.nodes[index].start.config.repository, self.keys.key(&RoleName::members()));
        self.soon(index, Input::Revoked(notices.iter().map(|notice| notice.sign(&repository, &key)).collect()));
    }
}
