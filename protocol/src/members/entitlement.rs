//! Entitlements: the releases that a node may fetch.

use std::collections::{BTreeMap, BTreeSet};

use crate::names::{Channel, Product};

/// The releases that a node may fetch. Every node checks this for its neighbours.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Entitlement {
    #[default]
    All,
    /// The releases of these products. A product with channels has only those that its publisher signed for one of them.
    Only(BTreeMap<Product, BTreeSet<Channel>>),
}

impl Entitlement {
    /// Metadata only.
    pub const NONE: Self = Self::Only(BTreeMap::new());

    /// Whether a release of `product` on `channel` is included. A release of unknown channels needs the whole product.
    pub fn permits(&self, product: &Product, channel: Option<&Channel>) -> bool {
        let Self::Only(products) = self else { return true };
        let has_channel = |channels: &BTreeSet<Channel>| channel.is_some_and(|channel| channels.contains(channel));
        products.get(product).is_some_and(|channels| channels.is_empty() || has_channel(channels))
    }

    /// Whether a file is included that these products have on these channels. A file that no metadata lists could be of
    /// any product.
    pub fn permits_file<'a>(&self, mut owners: impl Iterator<Item = (&'a Product, Option<&'a Channel>)>) -> bool {
        *self == Self::All || owners.any(|(product, channel)| self.permits(product, channel))
    }

    /// Whether this has everything that `other` has.
    pub fn includes(&self, other: &Self) -> bool {
        let Self::Only(products) = other else { return *self == Self::All };
        products.iter().all(|(product, channels)| {
            self.permits(product, None)
                || !channels.is_empty() && channels.iter().all(|channel| self.permits(product, Some(channel)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_entitlement_includes_only_the_narrower_ones() {
        let editor = |channels: &[&str]| {
            let channels = channels.iter().map(|name| name.parse().expect("a channel")).collect();
            Entitlement::Only([("editor".parse().expect("a product"), channels)].into())
        };
        let all = [Entitlement::NONE, editor(&["stable"]), editor(&["stable", "beta"]), editor(&[]), Entitlement::All];
        for (at, one) in all.iter().enumerate() {
            let included: Vec<bool> = all.iter().map(|other| one.includes(other)).collect();
            assert_eq!(included, (0..all.len()).map(|other| other <= at).collect::<Vec<_>>(), "{one:?}");
        }
    }
}
