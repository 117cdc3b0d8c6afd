//! Admission: the policies of both nodes decide whether a session begins, as in the network shell.

use updraft_engine::io::{DiscoverySource, Input, SwarmInput, WaitingMachine};
use updraft_protocol::key::{PublicKey, SigningKey};
use updraft_protocol::members::{AdmissionPolicy, ChannelBrake, Credential, Grant, GrantSubject, Member, Refusal};
use updraft_protocol::peer::PeerId;
use updraft_protocol::transfer::ControlMessage;
use updraft_protocol::tuf::RoleName;

use super::VirtualNetwork;
use super::recovery::host_of;

impl VirtualNetwork {
    /// The admission policy of a node.
    pub fn admission(&self, index: usize) -> &AdmissionPolicy {
        self.nodes[index].admission.as_ref().expect("an engine says so before anything else")
    }

    fn private_keys(&self, wanted: &[PublicKey]) -> Vec<SigningKey> {
        self.keys.all(&RoleName::members()).into_iter().filter(|key| wanted.contains(&key.public())).collect()
    }

    /// Whether a node admits `other`, which shows this credential.
    fn admit(&self, index: usize, other: usize, shown: &Credential) -> Result<Member, Refusal> {
        self.admission(index).admit(&self.nodes[other].id, shown, self.wall(), &|wanted| self.private_keys(wanted))
    }

    /// The handshake of a dial from `client` to `server`. Returns how each sees the other.
    fn shake_hands(&mut self, client: usize, server: usize) -> Result<(Member, Member), Refusal> {
        let peer = self.nodes[client].id.clone();
        let shown = &self.admission(client).credential;
        let refusal = match self.admit(server, client, shown) {
            Ok(here) => {
                let response = self.admission(server).credential_for(&peer, shown);
                return Ok((self.admit(client, server, &response).map_err(|_| Refusal::Unknown)?, here));
            }
            Err(refusal) => refusal,
        };
        let private_keys = |wanted: &[PublicKey]| self.private_keys(wanted);
        if let Some(machine) = WaitingMachine::of(self.admission(server), &peer, shown, None, refusal, &private_keys) {
            self.later(server, SwarmInput::Refused { peer, machine: Box::new(machine) });
        }
        Err(refusal)
    }

    pub(super) fn dial(&mut self, index: usize, peer: PeerId, addresses: Vec<String>) {
        let me = self.nodes[index].id.clone();
        let mut target = self.by_id.get(&peer).copied();
        let is_at =
            |node: usize| addresses.iter().any(|address| host_of(address) == host_of(&self.nodes[node].address));
        if target != Some(0) && is_at(0) {
            // A recovered seed has another identity at its old address.
            target = target.filter(|thief| is_at(*thief));
            if self.reaches(index, 0) {
                let found = self.nodes[0].id.clone();
                let address = host_of(&self.nodes[0].address).to_owned();
                self.later(index, SwarmInput::WrongPeer { expected: peer.clone(), found, address });
            }
        }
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
        let (there, here) = match self.shake_hands(index, other) {
            Ok(members) => members,
            Err(refusal) => {
                let reason = refusal.to_string();
                let refusal = Some(refusal);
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
        let repository = self.nodes[index].start.config.repository;
        let key = self.keys.key(&RoleName::members());
        self.soon(index, Input::Revoked(notices.iter().map(|notice| notice.sign(&repository, &key)).collect()));
    }
}
