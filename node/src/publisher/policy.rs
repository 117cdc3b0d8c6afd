//! Signing what an operator (or the seed itself) decided about a channel.

use updraft_protocol::names::{Channel, Product};
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::RoleName;

use super::PublishError;
use super::keys::KeyStore;
use crate::engine::metadata::catalog::CatalogView;
use crate::engine::publish::draft::MetadataDraft;
use crate::engine::publish::policy::ChangeOutcome;
use crate::engine::publish::signed::SignedMetadata;

/// Whether this machine can sign the `targets` role, which is needed to raise a security floor.
pub(crate) fn can_raise_floors(view: &CatalogView, keys: &KeyStore, now: UtcTime) -> bool {
    MetadataDraft::of(view, now).signers(&RoleName::targets()).is_ok_and(|signers| keys.can_sign(&signers))
}

/// Signs the next metadata set, which contains the channel's changed policy.
pub(crate) fn sign(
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
