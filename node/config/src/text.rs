//! Setting types with one text form, shared by flags, the configuration file and `config show`.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize, Serializer};
use updraft_protocol::node_status::{Labels, parse_label};
use updraft_protocol::ticket::{Ticket, TicketError};
use updraft_protocol::units::{duration_ms_text, parse_duration_ms, parse_rate, parse_size, rate_text, size_text};

use super::address::{check_dialable, check_listen, parse_socket_or_off};
use super::limits::{parse_budget, resolve_zone};

/// Defines setting types that have a text form. Each entry `Name(value): parse, print` becomes a newtype that clap and
/// serde read with `parse`, and that `config show` prints with `print`.
macro_rules! text_values {
    ($($(#[$doc:meta])* $vis:vis $name:ident($value:ty): $parse:expr, $print:expr;)+) => { $(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        $vis struct $name($vis $value);

        impl std::str::FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                $parse(text).map(Self).map_err(|error| error.to_string())
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let Self(value) = self.clone();
                f.write_str(&$print(value))
            }
        }

        updraft_protocol::json_as_text!($name);
    )+ };
}
pub(super) use text_values;

text_values! {
    /// A multiaddress to listen on.
    pub ListenAddress(String): check_listen, String::from;
    /// A multiaddress at which others reach this node.
    pub ExternalAddress(String): check_dialable, String::from;
    /// A socket address, written as `ADDRESS:PORT`. `None` is written as `off`.
    pub SocketOrOff(Option<SocketAddr>): parse_socket_or_off, text_or_off;
    /// A join ticket.
    pub TicketText(String): parse_ticket, String::from;
    /// A size limit in bytes, written like `20GiB`. `None` means no limit, and is written as `off`.
    pub SizeLimit(Option<u64>): parse_size, size_text;
    /// A rate limit in bytes per second, written like `5MiB/s`. `None` means no limit, and is written as `off`.
    pub RateLimit(Option<u64>): parse_rate, rate_text;
    /// A duration in milliseconds, written like `500ms` or `5m`.
    pub DurationMs(u64): parse_duration_ms, duration_ms_text;
    /// The name of a site: a group of machines that are close in the network.
    pub SiteName(String): parse_site, String::from;
    /// A time zone that this machine knows.
    pub ZoneName(String): parse_zone, String::from;
}

/// Parses the comma-separated labels of a flag. An empty text means no labels.
pub(super) fn parse_labels(text: &str) -> Result<Labels, String> {
    let labels: Option<Labels> =
        if text.is_empty() { Some(Labels::new()) } else { text.split(',').map(parse_label).collect() };
    labels.ok_or_else(|| "write each label as KEY=VALUE, and a comma between two".to_owned())
}

pub(super) fn text_or_off(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "off".to_owned(), |value| value.to_string())
}

fn parse_ticket(text: &str) -> Result<String, TicketError> {
    text.parse::<Ticket>().map(|ticket| ticket.to_string())
}

fn parse_site(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("the name of a site must not be empty") } else { Ok(text.to_owned()) }
}

fn parse_zone(text: &str) -> Result<String, String> {
    resolve_zone(text).map(|_| text.to_owned())
}

/// Limit on how much of each artifact a node uploads, in percent of the artifact's size. Written as a number of copies,
/// such as `1.2` for 120 %, or as `off` for no limit (`None`).
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(try_from = "NumberOrText")]
pub struct EgressBudget(pub Option<u32>);

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(untagged, expecting = "expected a number of copies, such as 1.2, or \"off\"")]
enum NumberOrText {
    Number(f64),
    Text(String),
}

impl std::str::FromStr for EgressBudget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_budget(text).map(Self)
    }
}

impl TryFrom<NumberOrText> for EgressBudget {
    type Error = String;

    fn try_from(value: NumberOrText) -> Result<Self, String> {
        match value {
            NumberOrText::Number(number) => number.to_string().parse(),
            NumberOrText::Text(text) => text.parse(),
        }
    }
}

impl Serialize for EgressBudget {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Some(percent) => serializer.serialize_f64(f64::from(percent) / 100.0),
            None => serializer.serialize_str("off"),
        }
    }
}
