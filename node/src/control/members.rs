//! Requests for enrolment and revocation. The field comments are the help of the commands.

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::Args;
use serde::{Deserialize, Serialize};
use updraft_protocol::names::Product;
use updraft_protocol::node_status::Label;
use updraft_protocol::units::parse_duration;

use crate::config::address::check_dialable;
use crate::config::web_seed::WebSeedUrl;

/// A request for a join ticket, with the limits that the ticket should have. A peer creates no ticket: it returns the
/// one that it enrolled with.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TicketRequest {
    /// The name of the ticket, such as a customer's name. `fleet` lists machines by this name, and `revoke` accepts it
    /// [default: default]
    #[arg(long, value_name = "NAME")]
    pub name: Option<Label>,
    /// Limit the enrolled machines to this product; repeatable [default: all products]
    #[arg(long = "only", value_name = "PRODUCT")]
    pub products: Vec<Product>,
    /// Expire the ticket after this time, such as 30d or 1y; its machines then get no more updates
    #[arg(long = "for", value_name = "TIME", value_parser = parse_lifetime)]
    pub valid_for_s: Option<NonZeroU32>,
    /// Expire each machine's membership this long after it enrolled, such as 1d for ephemeral build machines
    #[arg(long = "members-for", value_name = "TIME", value_parser = parse_lifetime)]
    pub member_for_s: Option<NonZeroU32>,
    /// Single use: only one machine can enrol with the ticket
    #[arg(long)]
    pub once: bool,
    /// Print a public ticket for guests. The repository must admit them (`updraft guests on`)
    #[arg(long, conflicts_with_all = ["name", "products", "valid_for_s", "member_for_s", "once"])]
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

/// The products that everybody may fetch without a ticket.
#[derive(Debug, Clone, PartialEq, Eq, Default, Args, Serialize, Deserialize)]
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

fn parse_lifetime(text: &str) -> Result<NonZeroU32, String> {
    let seconds = parse_duration(text).map_err(|error| error.to_string())?;
    u32::try_from(seconds).ok().and_then(NonZeroU32::new).ok_or_else(|| "it must be longer than 0s".to_owned())
}
