//! The parts of the program that exist only for the files and nodes of Updraft 0.1.0.

use std::collections::BTreeMap;

use updraft_api::channels::ChannelsView;
use updraft_api::publish_request::PublishRequest;
use updraft_api::views::StatusView;
use updraft_engine::failover::BackupPosition;
use updraft_engine::fleet::rollout_summary::RolloutSummary;
use updraft_engine::peers::peer_of;
use updraft_protocol::digest::Digest;
use updraft_protocol::members::ArtifactKey;
use updraft_protocol::peer::PeerId;
use updraft_protocol::ticket::Ticket;
use updraft_protocol::time::UtcTime;
use updraft_store::state::VouchedKeys;

/// The second word of the file `node.key`. 0.1.0 compares it with the machine's id, unless it is this.
pub(crate) const ANY_MACHINE: &str = "-";

/// The effect of an assignment with `and` or `except` on a machine with 0.1.0.
pub const SELECTOR_EFFECT: &str = "will not have the product: Updraft 0.1.0 matches no selector with `and` or `except`";
/// The note below an empty list of tickets.
pub const NO_TICKETS_NOTE: &str =
    "this seed knows no ticket; one that Updraft 0.1.0 has made is listed once a machine has used it";
/// The machines that follow only a signed pause.
pub(crate) const UNBRAKED_MACHINES: &str = "machines with Updraft 0.1.0";

/// The note of a recovery that has restricted `count` machines.
pub fn restricted_note(count: impl std::fmt::Display) -> String {
    format!(
        "{count} machines have Updraft 0.1.0, which trusts the thief for ever; they get only Updraft itself until they have updated it"
    )
}

/// The position of a backup that 0.1.0 wrote at `time`. Terms follow the wall clock, so the time ranks it among them.
pub(crate) fn backup_position(time: UtcTime) -> BackupPosition {
    BackupPosition { term: u64::try_from(time.unix()).unwrap_or(0), serial: 0 }
}

/// The keys that came from a seed of the `ticket`, in place of the vouchers that 0.1.0 did not store.
pub(crate) fn keys_from_seeds(
    received: &BTreeMap<Digest, Vec<(PeerId, ArtifactKey)>>,
    ticket: Option<&Ticket>,
) -> VouchedKeys {
    let addresses = ticket.iter().flat_map(|ticket| &ticket.addresses);
    let seeds: Vec<PeerId> = addresses.filter_map(|address| peer_of(address)).collect();
    let from_seed =
        |keys: &[(PeerId, ArtifactKey)]| Some((keys.iter().find(|(from, _)| seeds.contains(from))?.1, None));
    received.iter().filter_map(|(artifact, keys)| Some((*artifact, from_seed(keys)?))).collect()
}

/// Adds the offers and their progress to a response of 0.1.0, which may still run after an update of its package.
pub fn complete_channels(view: &mut ChannelsView, now: UtcTime) {
    for row in view.channels.iter_mut().filter(|row| row.progress.is_none()) {
        if row.pointer.clone().apply_to(&mut row.policy).is_ok() {
            row.progress = Some(RolloutSummary::new(&row.policy, None, false, now));
        }
    }
}

/// Removes from `request` what the command has added by itself, if the `node` has 0.1.0 and would refuse it.
pub fn adapt_publish_request(request: &mut PublishRequest, node: &StatusView) {
    request.content.take_if(|_| node.version == "0.1.0");
}
