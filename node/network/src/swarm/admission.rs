//! The admission handshake, the last step in setting up a connection. Higher layers see only admitted nodes.
//!
//! The client opens the first stream and presents its [`Credential`]. The server verifies it against its [`AdmissionPolicy`], and
//! presents its own only to a node that it admits. Then the client verifies that one. So the client waits for one round
//! trip, and the server for none: its next message follows its response at once.

mod admitted;

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::SystemTime;

use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use libp2p::PeerId;
use libp2p::core::ConnectedPoint;
use libp2p::core::muxing::{StreamMuxer, StreamMuxerBox, StreamMuxerExt as _, SubstreamBox};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, watch};
use updraft_engine::io::addresses::ip_of;
use updraft_engine::io::{SwarmInput, WaitingMachine};
use updraft_platform::lock::lock;
use updraft_protocol::members::{AdmissionPolicy, Answer, Credential, MAX_CREDENTIAL_BYTES, Member, Refusal};

use self::admitted::AdmittedPeers;
use super::addresses::split_peer;
use super::{KeyLookup, translate};

/// A failure to connect to a peer. If the admission handshake ended in a refusal by either side, `Error::source`
/// returns that refusal.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(super) struct ConnectError {
    pub(super) reason: String,
    #[source]
    pub(super) refusal: Option<Refusal>,
}

/// Finds an admission refusal in an error's chain of sources.
pub(super) fn refusal(error: &(dyn Error + 'static)) -> Option<Refusal> {
    error.downcast_ref::<Refusal>().copied().or_else(|| refusal(error.source()?))
}

/// Runs the admission handshake. A node's transports and its driver share one instance.
#[derive(Clone)]
pub(super) struct AdmissionControl {
    /// This node's peer id.
    local: PeerId,
    /// The admission policy. Handshakes wait until the engine has set one.
    policy: watch::Sender<Option<Arc<AdmissionPolicy>>>,
    private_keys: KeyLookup,
    admitted: AdmittedPeers,
    /// The engine's inputs, for the reports of refused machines.
    inputs: mpsc::Sender<SwarmInput>,
}

impl AdmissionControl {
    pub(super) fn new(local: PeerId, private_keys: KeyLookup, inputs: mpsc::Sender<SwarmInput>) -> Self {
        Self { local, policy: watch::Sender::new(None), private_keys, admitted: AdmittedPeers::default(), inputs }
    }

    /// Replaces the admission policy.
    pub(super) fn set_policy(&self, policy: Arc<AdmissionPolicy>) {
        self.policy.send_replace(Some(policy));
    }

    /// The membership of a connected peer.
    pub(super) fn member(&self, peer: &PeerId) -> Option<Member> {
        self.admitted.get(peer)
    }

    /// Runs the admission handshake on a new connection, and returns the connection if both ends admit each other. As
    /// the server, calls `on_admit` before sending the positive response.
    pub(super) async fn admit<M>(
        self,
        (peer, muxer): (PeerId, M),
        endpoint: ConnectedPoint,
        on_admit: impl FnOnce() + Send,
    ) -> io::Result<(PeerId, StreamMuxerBox)>
    where
        M: StreamMuxer + Send + Unpin + 'static,
        M::Substream: Send + 'static,
        M::Error: Send + Sync + 'static,
    {
        let address = ip_of(&endpoint.get_remote_address().to_string());
        let (is_client, expected) = match endpoint {
            // Of two nodes that dial each other at the same moment, one takes the server's role.
            ConnectedPoint::Dialer { address, role_override, .. } => (role_override.is_dialer(), split_peer(address).1),
            ConnectedPoint::Listener { .. } => (false, None),
        };
        let (entry, mut muxer) = self.admitted.connected(peer, muxer);
        // libp2p ends a connection with another peer than the one that was dialled, and with this node itself.
        if peer != self.local && expected.is_none_or(|expected| expected == peer) {
            let member = if is_client {
                self.run_client(&peer, &mut muxer).await?
            } else {
                self.run_server(&peer, address, &mut muxer, on_admit).await?
            };
            *lock(&entry) = Some(member);
        }
        Ok((peer, muxer))
    }

    /// Runs the client's side of the handshake.
    async fn run_client(&self, peer: &PeerId, muxer: &mut StreamMuxerBox) -> io::Result<Member> {
        let mut stream = next_stream(muxer, StreamMuxerBox::poll_outbound).await?;
        send_message(&mut stream, &self.policy().await.credential).await?;
        match receive_message::<Answer>(&mut stream).await? {
            // A specific reason is meant for the refused side, which here is the other node.
            Answer::Welcome(credential) => {
                let policy = self.policy().await;
                self.verify(&policy, peer, &credential).map_err(|_| refused(Refusal::Unknown))
            }
            Answer::Refused(refusal) => Err(refused(refusal)),
        }
    }

    /// Runs the server's side of the handshake.
    async fn run_server(
        &self,
        peer: &PeerId,
        address: Option<IpAddr>,
        muxer: &mut StreamMuxerBox,
        on_admit: impl FnOnce() + Send,
    ) -> io::Result<Member> {
        let mut stream = next_stream(muxer, StreamMuxerBox::poll_inbound).await?;
        let credential: Credential = receive_message(&mut stream).await?;
        let policy = self.policy().await;
        let id = translate::peer_to_protocol(peer);
        match self.verify(&policy, peer, &credential) {
            Ok(member) => {
                on_admit();
                send_message(&mut stream, &Answer::Welcome(policy.credential_for(&id, &credential))).await?;
                Ok(member)
            }
            Err(refusal) => {
                if let Some(machine) =
                    WaitingMachine::of(&policy, &id, &credential, address, refusal, &*self.private_keys)
                {
                    // The machine tries again, so a full queue loses nothing.
                    let _ = self.inputs.try_send(SwarmInput::Refused { peer: id, machine: Box::new(machine) });
                }
                // Unknown nodes get a refusal too, without details: to a node with a wrong ticket, silence would look
                // like a lost connection.
                send_message(&mut stream, &Answer::Refused(refusal)).await?;
                // The remote closes once it has read the refusal. If this node closed first, the response could be
                // lost.
                while next_stream(muxer, StreamMuxerBox::poll_inbound).await.is_ok() {}
                Err(refused(refusal))
            }
        }
    }

    /// Waits until the engine has set an admission policy, and returns the current one.
    async fn policy(&self) -> Arc<AdmissionPolicy> {
        let mut policies = self.policy.subscribe();
        let policy = policies.wait_for(Option::is_some).await.map(|policy| Option::clone(&policy));
        policy.ok().flatten().expect("the sender is here, and there is a policy")
    }

    fn verify(&self, policy: &AdmissionPolicy, peer: &PeerId, credential: &Credential) -> Result<Member, Refusal> {
        let peer = translate::peer_to_protocol(peer);
        let verdict = policy.admit(&peer, credential, SystemTime::now().into(), &*self.private_keys);
        verdict.inspect_err(|refusal| tracing::debug!(%peer, ?refusal, "a node is refused admission"))
    }
}

fn refused(refusal: Refusal) -> io::Error {
    io::Error::other(ConnectError { reason: refusal.to_string(), refusal: Some(refusal) })
}

type PollStream = fn(Pin<&mut StreamMuxerBox>, &mut Context<'_>) -> Poll<io::Result<SubstreamBox>>;

/// Waits for the next stream that `poll_stream` yields. Fails if the connection ends first.
pub(super) async fn next_stream(muxer: &mut StreamMuxerBox, poll_stream: PollStream) -> io::Result<SubstreamBox> {
    poll_fn(|cx| {
        // Some muxers report the end of the connection only here, others only below.
        while muxer.poll_unpin(cx)?.is_ready() {}
        poll_stream(Pin::new(&mut *muxer), cx)
    })
    .await
}

/// Sends one length-prefixed JSON message, and closes the stream for writing.
async fn send_message<T: Serialize>(stream: &mut SubstreamBox, message: &T) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let length = u32::try_from(json.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], &json].concat()).await?;
    stream.close().await
}

async fn receive_message<T: DeserializeOwned>(stream: &mut SubstreamBox) -> io::Result<T> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).await?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_CREDENTIAL_BYTES {
        return Err(io::Error::other(format!("a credential of {length} bytes; the most is {MAX_CREDENTIAL_BYTES}")));
    }
    let mut json = vec![0; length];
    stream.read_exact(&mut json).await?;
    Ok(serde_json::from_slice(&json)?)
}
