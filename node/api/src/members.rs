//! Requests for enrolment and revocation. The field comments are the help of the commands.

use std::fmt;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use updraft_config::address::check_dialable;
use updraft_config::web_seed::WebSeedUrl;
use updraft_protocol::members::TicketRole;
use updraft_protocol::names::{Channel, InvalidName, Product};
use updraft_protocol::node_status::{Label, parse_label};
use updraft_protocol::units::parse_duration;

use super::fleet::parse_variant;

/// A request for a join ticket, with the limits that the ticket should have. A peer creates no ticket: it returns the
/// one that it enrolled with.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct TicketRequest {
    /// The name of the ticket, such as a customer's name. `fleet` lists machines by this name, and `revoke` accepts it
    /// [default: default]
    #[arg(long, value_name = "NAME")]
    pub name: Option<Label>,
    /// Limit the enrolled machines to this product, or to one of its channels; repeatable [default: all products]
    #[arg(long = "only", value_name = "PRODUCT[:CHANNEL]")]
    pub products: Vec<ProductScope>,
    /// Expire the ticket after this time, such as 30d or 1y; its machines then get no more updates
    #[arg(long = "for", value_name = "TIME", value_parser = parse_lifetime)]
    pub valid_for_s: Option<NonZeroU32>,
    /// Expire each machine's membership this long after it enrolled, such as 1d for ephemeral build machines
    #[arg(long = "members-for", value_name = "TIME", value_parser = parse_lifetime)]
    pub member_for_s: Option<NonZeroU32>,
    /// Single use: only one machine can enrol with the ticket
    #[arg(long)]
    pub once: bool,
    /// Admit no further machine while N have a ticket of this name
    #[arg(long = "machines", value_name = "N", requires = "name", conflicts_with = "once")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_machines: Option<NonZeroU32>,
    /// Give the enrolled machines this label, in place of their own with that key; repeatable
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_pair)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<(Label, Label)>,
    /// The say of the holder: machine (votes on rollouts), customer (one vote for all his machines; needs --machines),
    /// watch (may query the seed with --join) or rollout (may also pause, promote and roll back) [default: machine]
    #[arg(long, visible_alias = "may", value_name = "ROLE", requires = "name", value_parser = parse_variant::<TicketRole>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<TicketRole>,
    /// Print a public ticket for guests. The repository must admit them (`updraft guests on`)
    #[arg(long, conflicts_with_all = ["name", "products", "valid_for_s", "member_for_s", "once", "labels"])]
    pub guest: bool,
    /// A multiaddress at which peers reach the seed; QUIC on the same port is added; repeatable [default: the seed's
    /// own addresses]
    #[arg(long = "address", value_name = "MULTIADDR", value_parser = check_dialable)]
    pub addresses: Vec<String>,
    /// The URL of an HTTP server, for peers that can only make HTTP requests; repeatable [default: the web seeds of the
    /// seed's configuration]
    #[arg(long = "web-seed", value_name = "URL")]
    pub web_seeds: Vec<WebSeedUrl>,
}

/// A product, or one of its channels: `editor` or `editor:stable`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProductScope {
    pub product: Product,
    pub channel: Option<Channel>,
}

impl FromStr for ProductScope {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (product, channel) =
            text.split_once(':').map_or((text, None), |(product, channel)| (product, Some(channel)));
        Ok(Self { product: product.parse()?, channel: channel.map(str::parse).transpose()? })
    }
}

impl fmt::Display for ProductScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.product)?;
        self.channel.iter().try_for_each(|channel| write!(f, ":{channel}"))
    }
}

updraft_protocol::json_as_text!(ProductScope);

/// New terms for all tickets of a name, and for their machines.
#[derive(Debug, Clone, PartialEq, Eq, Args, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TicketChangeRequest {
    /// The name of the ticket
    #[arg(value_name = "NAME")]
    pub name: Label,
    /// Replace the products and channels; repeatable
    #[arg(long = "only", value_name = "PRODUCT[:CHANNEL]")]
    #[serde(default)]
    pub products: Vec<ProductScope>,
    /// Expire the ticket after this time from now, such as 30d or 1y
    #[arg(long = "for", value_name = "TIME", value_parser = parse_lifetime)]
    #[serde(default)]
    pub valid_for_s: Option<NonZeroU32>,
    /// Admit no further machine while N have a ticket of this name
    #[arg(long = "machines", value_name = "N")]
    #[serde(default)]
    pub max_machines: Option<NonZeroU32>,
    /// Replace the labels; repeatable
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_pair)]
    #[serde(default)]
    pub labels: Vec<(Label, Label)>,
    /// Change the role: between machine and customer, or between watch and rollout
    #[arg(long, visible_alias = "may", value_name = "ROLE", value_parser = parse_variant::<TicketRole>)]
    #[serde(default)]
    pub role: Option<TicketRole>,
    /// Remove the term of this flag; repeatable
    #[arg(long, value_name = "FLAG", value_enum)]
    #[serde(default)]
    pub unset: Vec<TicketTerm>,
}

/// A term that a ticket may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TicketTerm {
    Only,
    For,
    Machines,
    Label,
}

/// The refused machines to admit. A request that names none only lists them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct AdmitRequest {
    /// The id of a machine, its last 8 characters, or the name that it claims
    #[arg(value_name = "MACHINE")]
    pub machines: Vec<String>,
    /// Admit all machines that wait with the ticket of this name
    #[arg(long, value_name = "NAME")]
    pub ticket: Option<Label>,
}

/// The products that everybody may fetch without a ticket.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct GuestsRequest {
    /// Whether guests get anything.
    #[arg(skip = true)]
    pub admitted: bool,
    /// Open only this product; repeatable
    #[arg(long = "only", value_name = "PRODUCT")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub products: Vec<Product>,
    /// Open every product, also those that are added later. Needed if there are several
    #[arg(long, conflicts_with = "products")]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
}

impl GuestsRequest {
    /// Opens every product.
    pub fn all() -> Self {
        Self { admitted: true, products: Vec::new(), all: true }
    }
}

/// The machines or the ticket to revoke.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
#[serde(default, deny_unknown_fields)]
pub struct RevokeRequest {
    /// The name of a machine, its id, or the last 8 characters of the id
    #[arg(value_name = "MACHINE", required_unless_present_any = ["ticket", "unconfirmed"])]
    pub machines: Vec<String>,
    /// Do not revoke the tickets that these machines enrolled with
    #[arg(long, conflicts_with = "ticket")]
    pub keep_ticket: bool,
    /// Revoke the ticket or token of this name, and all machines that enrolled with it
    #[arg(long, value_name = "NAME", conflicts_with = "machines")]
    pub ticket: Option<Label>,
    /// Keep the machines that have already enrolled, and only stop new enrolments with the ticket. Tokens of the same
    /// name stay valid
    #[arg(long, requires = "ticket", conflicts_with = "machines")]
    pub keep_machines: bool,
    /// Undo the revocation of these machines or this ticket, at the seed
    #[arg(long, conflicts_with_all = ["keep_ticket", "keep_machines", "key"])]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub undo: bool,
    /// With --undo: list the revocations that were not made at this seed, such as those of a thief
    #[arg(long, requires = "undo", conflicts_with_all = ["machines", "ticket"])]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
    /// With --unconfirmed: undo them all
    #[arg(long, requires = "unconfirmed")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub yes: bool,
    /// A private key of the role `members`. Needed to revoke from a machine other than the seed
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
}

/// A request for an access token, with which a program or a device queries a node over HTTP from another machine.
#[derive(Debug, Clone, PartialEq, Eq, Args, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The name of the token. A device reports under this name, and `updraft revoke --ticket NAME` revokes the token
    #[arg(value_name = "NAME")]
    pub name: Label,
    /// Limit the token to this product; repeatable [default: all products]
    #[arg(long = "only", value_name = "PRODUCT")]
    #[serde(default)]
    pub products: Vec<Product>,
    /// Expire the token after this time, such as 30d or 1y
    #[arg(long = "for", value_name = "TIME", value_parser = parse_lifetime)]
    #[serde(default)]
    pub valid_for_s: Option<NonZeroU32>,
}

fn parse_pair(text: &str) -> Result<(Label, Label), &'static str> {
    parse_label(text).ok_or("write a label such as site=berlin")
}

fn parse_lifetime(text: &str) -> Result<NonZeroU32, String> {
    let seconds = parse_duration(text).map_err(|error| error.to_string())?;
    u32::try_from(seconds).ok().and_then(NonZeroU32::new).ok_or_else(|| "it must be longer than 0s".to_owned())
}
