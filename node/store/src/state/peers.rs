//! Known peers, which the node dials first after a restart, and bans of misbehaving peers, which it refuses and never
//! dials until the ban ends.

use updraft_engine::io::PeerBan;
use updraft_engine::peers::bans::MAX_BANS;
use updraft_protocol::limits::MAX_PEER_ADDRESSES;
use updraft_protocol::peer::PeerId;

use super::{StateDb, StateError};

/// Maximum number of peers stored in the database. Each new peer rewrites the whole list, so the limit bounds the disk
/// writes that a flood of fake peers can cause.
pub(crate) const MAX_KNOWN_PEERS: usize = 128;

const KNOWN_PEERS: &str = "known_peers";
const BANS: &str = "bans";

impl StateDb {
    /// Stores `peer`, with at most 16 addresses, at the front of the list of known peers. The connected peers, `keep`,
    /// are moved right behind it, so that a flood of new peers cannot evict them: they are needed after a restart.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn remember_peer(&self, peer: &PeerId, addresses: &[String], keep: &[PeerId]) -> Result<(), StateError> {
        let addresses = &addresses[..addresses.len().min(MAX_PEER_ADDRESSES)];
        self.update_fact(KNOWN_PEERS, |known: &mut Vec<(PeerId, Vec<String>)>| {
            known.retain(|(other, _)| other != peer);
            known.insert(0, (peer.clone(), addresses.to_owned()));
            known.sort_by_key(|(other, _)| other != peer && !keep.contains(other));
            known.truncate(MAX_KNOWN_PEERS);
        })
    }

    /// The known peers and their addresses, most recently connected first.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn known_peers(&self) -> Result<Vec<(PeerId, Vec<String>)>, StateError> {
        Ok(self.fact(KNOWN_PEERS)?.unwrap_or_default())
    }

    /// Adds a ban, or replaces the existing ban of the same peer. Beyond [`MAX_BANS`], the bans that end first are
    /// dropped.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn put_ban(&self, ban: &PeerBan) -> Result<(), StateError> {
        self.update_fact(BANS, |bans: &mut Vec<PeerBan>| {
            bans.retain(|other| other.peer != ban.peer);
            let index = bans.partition_point(|other| other.ends_at <= ban.ends_at);
            bans.insert(index, ban.clone());
            bans.drain(..bans.len().saturating_sub(MAX_BANS));
        })
    }

    /// Removes a peer's ban, together with its count of offences.
    ///
    /// # Errors
    ///
    /// If the database cannot be written.
    pub fn remove_ban(&self, peer: &PeerId) -> Result<(), StateError> {
        self.update_fact(BANS, |bans: &mut Vec<PeerBan>| bans.retain(|ban| ban.peer != *peer))
    }

    /// Returns all bans. Expired bans are included, because they make a peer's next ban longer.
    ///
    /// # Errors
    ///
    /// If the database cannot be read.
    pub fn bans(&self) -> Result<Vec<PeerBan>, StateError> {
        Ok(self.fact(BANS)?.unwrap_or_default())
    }
}
