//! Temporary bans of peers that sent provably wrong data.
//!
//! A ban needs proof that every node would accept. Slow or broken connections only end a session. A ban is for a peer
//! id, because many peers may share an address. It mostly stops peers with a broken disk: a new id costs a guest
//! nothing, and a malicious member is revoked by an operator.

use std::collections::BTreeMap;

use updraft_protocol::digest::Digest;
use updraft_protocol::meta::MetaFile;
use updraft_protocol::peer::PeerId;
use updraft_protocol::text::truncate;
use updraft_protocol::time::UtcTime;

use crate::io::PeerBan;

/// Maximum number of bans that are remembered. Bounds the memory and disk that a stream of new identities can fill.
pub const MAX_BANS: usize = 1_024;

/// Length of a peer's first ban, in seconds. The ban is so long that a broken peer costs nothing, and so short that a
/// peer whose disk was replaced comes back by itself.
const FIRST_BAN_S: i64 = 7 * 86_400;

/// Maximum number of times that the length of a ban doubles for repeated offences. The longest ban is 16 weeks.
const MAX_DOUBLINGS: u32 = 4;

/// Maximum length of the reason for a ban, in bytes. Bounds the text that a misbehaving peer can get into the database.
const MAX_REASON_BYTES: usize = 256;

/// Result of banning a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NewBan {
    pub(crate) ban: PeerBan,
    /// The peer whose ban was evicted because the ban list was full, if any. The caller must unban that peer, or it
    /// would be refused for ever.
    pub(crate) evicted: Option<PeerId>,
}

/// All bans by peer, each with whether it is active. Expired bans are kept, because they make the peer's next ban
/// longer.
#[derive(Debug, Default)]
pub(crate) struct BanList(BTreeMap<PeerId, (PeerBan, bool)>);

fn length_s(offences: u32) -> i64 {
    FIRST_BAN_S << offences.saturating_sub(1).min(MAX_DOUBLINGS)
}

impl BanList {
    /// Restores saved bans. They are inactive until [`BanList::reconcile`] is called.
    pub(crate) fn restore(bans: Vec<PeerBan>) -> Self {
        Self(bans.into_iter().take(MAX_BANS).map(|ban| (ban.peer.clone(), (ban, false))).collect())
    }

    /// Whether this peer is refused now.
    #[cfg(test)]
    fn is_banned(&self, peer: &PeerId) -> bool {
        self.0.get(peer).is_some_and(|(_, active)| *active)
    }

    /// The active bans.
    pub(crate) fn active(&self) -> impl Iterator<Item = &PeerBan> {
        self.0.values().filter(|(_, active)| *active).map(|(ban, _)| ban)
    }

    /// Bans a peer, for longer than its previous ban. Returns `None` if the peer is already banned: data that was in
    /// flight when the ban began belongs to the same offence, and must not extend the ban.
    pub(crate) fn ban(&mut self, peer: &PeerId, reason: &str, now: UtcTime) -> Option<NewBan> {
        let before = self.0.get(peer);
        if before.is_some_and(|(ban, active)| *active && now < ban.ends_at) {
            return None;
        }
        let offences = before.map_or(0, |(ban, _)| ban.offences).saturating_add(1);
        let mut evicted = None;
        if self.0.len() >= MAX_BANS && before.is_none() {
            let first =
                self.0.values().min_by_key(|(ban, active)| (*active, ban.ends_at)).map(|(ban, _)| ban.peer.clone());
            evicted = first.filter(|first| self.0.remove(first).is_some_and(|(_, active)| active));
        }
        let reason = truncate(reason, MAX_REASON_BYTES).to_owned();
        let ends_at = now.plus_seconds(length_s(offences));
        let ban = PeerBan { peer: peer.clone(), reason, banned_at: now, ends_at, offences };
        self.0.insert(peer.clone(), (ban.clone(), true));
        Some(NewBan { ban, evicted })
    }

    /// Activates and expires bans according to `now`. Returns the newly banned and the newly unbanned peers. The end of
    /// each ban is capped at `now` plus its length, in case the clock was ahead when the ban began.
    pub(crate) fn reconcile(&mut self, now: UtcTime) -> (Vec<PeerId>, Vec<PeerId>) {
        let mut begun = Vec::new();
        let mut expired = Vec::new();
        for (peer, (ban, active)) in &mut self.0 {
            ban.ends_at = ban.ends_at.min(now.plus_seconds(length_s(ban.offences)));
            let holds = now < ban.ends_at;
            if holds && !*active {
                begun.push(peer.clone());
            }
            if !holds && *active {
                expired.push(peer.clone());
            }
            *active = holds;
        }
        (begun, expired)
    }

    /// Lifts a ban at an operator's request. Returns false if the peer was not banned.
    pub(crate) fn unban(&mut self, peer: &PeerId) -> bool {
        self.0.remove(peer).is_some_and(|(_, active)| active)
    }
}

/// Whether `file` was requested by its hash and the received `bytes` do not match that hash. A mismatch proves that the
/// sender misbehaves.
pub(crate) fn is_wrong_file(file: &MetaFile, bytes: &[u8]) -> bool {
    match file {
        MetaFile::Target { sha256, .. } | MetaFile::Manifest { sha256 } | MetaFile::Evidence { sha256 } => {
            Digest::of(bytes) != *sha256
        }
        // The validity of a root, head or role depends on the metadata that is trusted here by now.
        MetaFile::Root { .. } | MetaFile::Head | MetaFile::Role { .. } | MetaFile::Api(_) | MetaFile::Push(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(n: u8) -> PeerId {
        PeerId::from_bytes(&[n; 8]).expect("in bounds")
    }

    fn at(days: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000).plus_days(days)
    }

    #[test]
    fn a_ban_ends_after_a_week_and_the_next_lasts_twice_as_long() {
        let mut bans = BanList::default();
        bans.ban(&peer(1), "lied", at(0));
        assert_eq!(bans.reconcile(at(6)), (vec![], vec![]));
        assert!(bans.is_banned(&peer(1)));
        assert_eq!(bans.reconcile(at(7)), (vec![], vec![peer(1)]));
        assert!(!bans.is_banned(&peer(1)));
        let again = bans.ban(&peer(1), "lied", at(8)).expect("a new offence").ban;
        assert_eq!((again.offences, again.ends_at), (2, at(8 + 14)));
    }

    #[test]
    fn no_ban_is_longer_than_sixteen_weeks() {
        let mut bans = BanList::default();
        let mut days = 0;
        for _ in 0..40 {
            bans.ban(&peer(1), "lied", at(days)).expect("the last ban is over");
            days += 7 * 16;
        }
        assert_eq!(bans.active().next().map(|ban| ban.ends_at), Some(at(days)));
    }

    #[test]
    fn data_in_flight_when_a_peer_was_banned_does_not_extend_its_ban() {
        let mut bans = BanList::default();
        let first = bans.ban(&peer(1), "lied", at(0)).expect("a new offence").ban;
        assert_eq!(bans.ban(&peer(1), "lied once more", at(0).plus_seconds(1)), None);
        assert_eq!(bans.active().collect::<Vec<_>>(), [&first]);
    }

    #[test]
    fn an_offence_after_a_ban_expired_is_banned_even_before_the_list_is_reconciled() {
        let mut bans = BanList::default();
        bans.ban(&peer(1), "lied", at(0));
        assert_eq!(bans.ban(&peer(1), "lied", at(7)).map(|banned| banned.ban.offences), Some(2));
    }

    #[test]
    fn a_ban_survives_a_restart() {
        let mut bans = BanList::default();
        let ban = bans.ban(&peer(1), "lied", at(0)).expect("a new offence").ban;
        let mut restored = BanList::restore(vec![ban]);
        assert_eq!(restored.reconcile(at(1)), (vec![peer(1)], vec![]));
        assert!(restored.is_banned(&peer(1)));
    }

    #[test]
    fn a_ban_under_a_clock_that_ran_ahead_ends_a_week_after_it_was_corrected() {
        let mut bans = BanList::default();
        bans.ban(&peer(1), "lied", at(36_500));
        assert_eq!(bans.reconcile(at(0)), (vec![], vec![]));
        assert_eq!(bans.reconcile(at(7)), (vec![], vec![peer(1)]));
    }

    #[test]
    fn bans_are_bounded_and_the_first_to_end_goes_first() {
        let mut bans = BanList::default();
        let id = |number: usize| PeerId::from_bytes(&number.to_be_bytes()).expect("in bounds");
        let mut evicted = Vec::new();
        for number in 0..=MAX_BANS {
            let time = at(0).plus_seconds(i64::try_from(number).expect("small"));
            evicted.extend(bans.ban(&id(number), &"é".repeat(1_000), time).and_then(|banned| banned.evicted));
        }
        assert_eq!(evicted, [id(0)], "whoever is not on the list any more must not stay shut out");
        assert_eq!(bans.active().count(), MAX_BANS);
        assert!(!bans.is_banned(&id(0)));
        assert!(bans.active().all(|ban| ban.reason.len() <= MAX_REASON_BYTES));
    }

    #[test]
    fn an_operator_may_lift_a_ban() {
        let mut bans = BanList::default();
        bans.ban(&peer(1), "lied", at(0));
        assert!(bans.unban(&peer(1)));
        assert!(!bans.unban(&peer(1)));
        let again = bans.ban(&peer(1), "lied", at(1)).map(|banned| banned.ban.offences);
        assert_eq!(again, Some(1), "forgiven is forgotten");
    }

    #[test]
    fn only_a_file_that_was_requested_by_hash_can_prove_misbehaviour() {
        let sha256 = Digest::of(b"right");
        let target = MetaFile::Target { path: "channels/a/b.json".to_owned(), sha256 };
        assert!(is_wrong_file(&target, b"wrong") && !is_wrong_file(&target, b"right"));
        assert!(is_wrong_file(&MetaFile::Manifest { sha256 }, b"wrong"));
        assert!(!is_wrong_file(&MetaFile::Head, b"wrong"));
    }
}
