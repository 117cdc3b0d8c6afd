//! Signing what an operator (or the seed itself) decided about a channel.

use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::draft::MetadataDraft;
use updraft_engine::publish::policy::ChangeOutcome;
use updraft_engine::publish::signed::SignedMetadata;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::RoleName;

use super::PublishError;
use super::keys::KeyStore;

/// Whether this machine can sign the `targets` role, which is needed to raise a security floor.
pub fn can_raise_floors(view: &CatalogView, keys: &KeyStore, now: UtcTime) -> bool {
    MetadataDraft::of(view, now).signers(&RoleName::targets()).is_ok_and(|signers| keys.can_sign(&signers))
}

/// Signs the next metadata set, which contains the channel's changed policy.
///
/// # Errors
///
/// If a key is missing, or the set cannot be signed.
pub fn sign(
    changed: &ChangeOutcome,
    product: &Product,
    channel: &Channel,
    view: &CatalogView,
    keys: &KeyStore,
    now: UtcTime,
) -> Result<SignedMetadata, PublishError> {
    let mut draft = MetadataDraft::of(view, now);
    draft.set_channel(product, channel, &changed.policy);
    if let Some(floor) = &changed.floor {
        draft.raise_floor(product, floor);
    }
    Ok(draft.sign(keys)?)
}
