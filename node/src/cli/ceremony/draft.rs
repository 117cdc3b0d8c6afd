//! The `draft` subcommand: builds a change from its flags.

use std::convert::Infallible;
use std::fmt::Display;
use std::num::NonZeroU64;
use std::str::FromStr;

use clap::Args;
use semver::Version;
use updraft_protocol::names::{Product, parse_version};
use updraft_protocol::tuf::RoleName;
use updraft_publisher::ceremony::{ProductKeys, TrustChange};
use updraft_publisher::keys::KeyStore;

use super::super::CommandError;
use super::{ChangeFlags, public_key};

#[derive(Debug, Args)]
#[command(mut_arg("signers", |signers| signers.requires("apply")))]
pub(crate) struct DraftArgs {
    /// Add a key to a role: a public key file (NAME.pub, or PEM), or the name of a key on this machine
    #[arg(long = "add-key", value_name = "ROLE=PUBFILE", value_parser = parse_pair::<RoleName>)]
    add_keys: Vec<(RoleName, String)>,
    /// Remove a key from a role; a prefix of its id is enough
    #[arg(long = "remove-key", value_name = "ROLE=KEYID", value_parser = parse_pair::<RoleName>)]
    remove_keys: Vec<(RoleName, String)>,
    /// Set the signature threshold of a role to M
    #[arg(long = "threshold", value_name = "ROLE=M", value_parser = |text: &str| parse_pair_with::<RoleName, _, _>(text, str::parse::<NonZeroU64>))]
    thresholds: Vec<(RoleName, NonZeroU64)>,
    /// Add a product and its publisher keys: public key files, or names of keys on this machine
    #[arg(long = "add-product", value_name = "P=PUBFILE[,PUBFILE...]", value_parser = parse_pair::<Product>)]
    add_products: Vec<(Product, String)>,
    /// Remove a product and all of its releases
    #[arg(long = "remove-product", value_name = "P")]
    remove_products: Vec<Product>,
    /// Set the security floor: the lowest version of a product that may be installed
    #[arg(long = "security-floor", value_name = "P=VERSION", value_parser = |text: &str| parse_pair_with::<Product, _, _>(text, parse_version))]
    floors: Vec<(Product, Version)>,
    /// Renew the metadata: change only its expiry
    #[arg(long)]
    renew: bool,
    /// The role that --renew renews, such as releases-PRODUCT [default: root for `updraft root`, targets for `updraft
    /// targets`]
    #[arg(long, value_name = "NAME", requires = "renew")]
    role: Option<RoleName>,
    /// Sign with the keys on this machine, and apply the change at once
    #[arg(long)]
    pub(super) apply: bool,
    #[command(flatten)]
    pub(super) flags: ChangeFlags,
}

/// Parses `NAME=TEXT`.
fn parse_pair<N: FromStr<Err: Display>>(text: &str) -> Result<(N, String), String> {
    parse_pair_with(text, |value| Ok::<_, Infallible>(value.to_owned()))
}

/// Parses `NAME=VALUE`, with `value` as the parser of the right side.
fn parse_pair_with<N: FromStr<Err: Display>, V, E: Display>(
    text: &str,
    value: impl FnOnce(&str) -> Result<V, E>,
) -> Result<(N, V), String> {
    let (name, rest) = text.split_once('=').ok_or("write it as NAME=VALUE")?;
    let name = name.parse::<N>().map_err(|error| error.to_string())?;
    Ok((name, value(rest).map_err(|error| error.to_string())?))
}

impl DraftArgs {
    /// Builds the change of keys and products that the flags describe. `--renew` renews `default_role` unless `--role`
    /// is given.
    pub(super) fn change(&self, default_role: RoleName, keys: &KeyStore) -> Result<TrustChange, CommandError> {
        let mut change = TrustChange::default();
        for (role, text) in &self.add_keys {
            change.roles.entry(role.clone()).or_default().add.push(public_key(text, keys)?);
        }
        for (role, keyid) in &self.remove_keys {
            change.roles.entry(role.clone()).or_default().remove.push(keyid.clone());
        }
        for (role, threshold) in &self.thresholds {
            change.roles.entry(role.clone()).or_default().threshold = Some(threshold.get());
        }
        for (product, files) in &self.add_products {
            let keys = files.split(',').map(|text| public_key(text, keys)).collect::<Result<_, _>>()?;
            change.add_products.push(ProductKeys { product: product.clone(), keys });
        }
        change.remove_products.clone_from(&self.remove_products);
        change.floors.clone_from(&self.floors);
        if self.renew {
            change.renew.insert(self.role.clone().unwrap_or(default_role));
        }
        Ok(change)
    }
}
