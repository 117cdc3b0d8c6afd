//! Admits machines that can only make HTTP requests, under the same admission policy as other machines.

use std::net::IpAddr;

use updraft_engine::io::{Effect, Input, SwarmInput, WaitingMachine};
use updraft_gateway::run_blocking;
use updraft_http::admission::{AdmissionRequest, AdmissionResponse};
use updraft_protocol::key::PublicKey;
use updraft_protocol::members::{AdmissionPolicy, Member, MemberRole, Refusal, Signed};
use updraft_protocol::peer::PeerId;

use crate::runtime::Runtime;
use crate::runtime::api::http_backend::HttpBackend;
use crate::runtime::monitoring::trace;
use crate::runtime::startup::open::wall_clock;
use crate::runtime::transfer::artifact_keys::VouchedKey;

impl HttpBackend {
    /// Responds to an admission request, or returns the reason for refusing the machine.
    pub(crate) async fn admit(&self, request: &str, address: IpAddr) -> Result<AdmissionResponse, Refusal> {
        let request = AdmissionRequest::decode(request, &self.storage.repository).ok_or(Refusal::Unknown)?;
        let policy = self.admission().ok_or(Refusal::NotYet)?;
        let is_seed = policy.register.is_some();
        let members_keys = self.storage.members_keys.clone();
        let evaluating = run_blocking(move || {
            let private_keys = |role: &[PublicKey]| members_keys.signing_keys(role).unwrap_or_default();
            let verdict = policy.admit(&request.peer, &request.credential, wall_clock(), &private_keys);
            let waiting = verdict.as_ref().err().and_then(|refusal| {
                WaitingMachine::of(&policy, &request.peer, &request.credential, Some(address), *refusal, &private_keys)
            });
            (request, verdict, policy, waiting)
        });
        let (request, verdict, policy, waiting) = evaluating.await;
        if let Some(machine) = waiting {
            let refused = SwarmInput::Refused { peer: request.peer.clone(), machine: Box::new(machine) };
            // Fails only while the node stops.
            let _ = self.event_loop.input(Input::Swarm(refused)).await;
        }
        let member = verdict?;
        let (key, voucher) = self.key_for(&policy, &member, &request).unzip();
        let must_register = is_seed && member.role == MemberRole::Member;
        let grant = if must_register { self.register(&request.peer, address, member).await? } else { None };
        let mut response = request.respond(grant, key);
        response.voucher = voucher.flatten();
        Ok(response)
    }

    /// Returns the encryption key of an artifact, if the member is entitled to the artifact's product.
    fn key_for(&self, policy: &AdmissionPolicy, member: &Member, request: &AdmissionRequest) -> Option<VouchedKey> {
        let view = self.view()?;
        let peer = &request.peer;
        let artifact = &request.artifact;
        let entitlement = policy.entitlement_of(peer, member);
        // A repository that is open to guests as a whole encrypts nothing.
        let needs_key = member.role != MemberRole::Guest || !policy.admits_guests;
        let is_covered = view.owners_of(artifact).any(|(product, channel)| entitlement.permits(product, channel));
        (needs_key && is_covered).then(|| self.storage.key_to_send(artifact, &policy.keys))?
    }

    /// Registers a member at this seed. Returns the member's new grant, or `None` if no new grant is due.
    async fn register(&self, peer: &PeerId, address: IpAddr, member: Member) -> Result<Option<Signed>, Refusal> {
        let peer = peer.clone();
        let is_new = member.is_new;
        let joining =
            self.event_loop.run(move |runtime| Box::pin(runtime.handle_join(peer, address.to_string(), member)));
        match joining.await {
            Err(_) => Err(Refusal::NotYet),
            // Another machine used the ticket first, or the ticket was closed.
            Ok(None) if is_new => Err(Refusal::TicketUsed),
            Ok(grant) => Ok(grant),
        }
    }
}

impl Runtime {
    async fn handle_join(&mut self, peer: PeerId, address: String, member: Member) -> Option<Signed> {
        let now = self.now();
        let mut due = None;
        let mut others = Vec::new();
        for effect in trace::handle(&mut self.engine, Input::Joined { peer: peer.clone(), address, member }, now) {
            match effect {
                // The machine has no session in which the grant could be sent.
                Effect::Grant { peer: to, grant } if to == peer => due = Some(grant),
                other => others.push(other),
            }
        }
        self.apply_effects(others).await;
        self.sign_grant(&peer, &due?)
    }
}
