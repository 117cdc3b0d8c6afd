//! `[[notify]]`: the targets of alarms. Each is a command or the URL of a webhook.

use std::fmt;

use serde::{Deserialize, Serialize};
use url::Url;

use super::activation::CommandLine;

/// A recipient of alarms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(try_from = "NotifyTable", into = "NotifyTable")]
pub enum NotifyTarget {
    /// A program and its arguments.
    Command(Vec<String>),
    /// A webhook, which receives JSON by POST.
    Url(Url),
}

#[derive(Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct NotifyTable {
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<CommandLine>,
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
}

impl TryFrom<NotifyTable> for NotifyTarget {
    type Error = String;

    fn try_from(table: NotifyTable) -> Result<Self, String> {
        match (table.command, table.url) {
            (Some(command), None) => Ok(Self::Command(command.0)),
            (None, Some(text)) => match Url::parse(&text) {
                Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(Self::Url(url)),
                _ => Err("the url of a [[notify]] must start with http:// or https://".to_owned()),
            },
            _ => Err("give each [[notify]] either a command or a url".to_owned()),
        }
    }
}

impl From<NotifyTarget> for NotifyTable {
    fn from(notify: NotifyTarget) -> Self {
        match notify {
            NotifyTarget::Command(command) => Self { command: Some(CommandLine(command)), url: None },
            NotifyTarget::Url(url) => Self { command: None, url: Some(url.into()) },
        }
    }
}

/// Shows only a command's program or a webhook's origin. The path of the URL is the webhook's secret.
impl fmt::Display for NotifyTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(command) => write!(f, "'{}'", command.first().map_or("", String::as_str)),
            Self::Url(url) => f.write_str(&url.origin().ascii_serialization()),
        }
    }
}
