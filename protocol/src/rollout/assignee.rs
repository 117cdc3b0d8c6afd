//! The machines to which a product is assigned: `site=berlin`, or `all`.

use std::fmt;
use std::str::FromStr;

use crate::node_status::{Label, Labels, parse_label};
use crate::text::quote;

/// The text form of `Assignee::All`.
const ALL: &str = "all";

/// The machines to which a product is assigned: they install it although their own settings do not name it. In JSON, a
/// string such as `site=berlin` or `all`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Assignee {
    /// The machines with this label key and value.
    Labelled(Label, Label),
    All,
}

/// Error for a text that is neither a label nor `all`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a label; write KEY=VALUE, such as site=berlin")]
pub struct InvalidAssignee(String);

impl FromStr for Assignee {
    type Err = InvalidAssignee;

    fn from_str(text: &str) -> Result<Self, InvalidAssignee> {
        if text == ALL {
            return Ok(Self::All);
        }
        let (key, value) = parse_label(text).ok_or_else(|| InvalidAssignee(quote(text)))?;
        Ok(Self::Labelled(key, value))
    }
}

impl fmt::Display for Assignee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Labelled(key, value) => write!(f, "{key}={value}"),
            Self::All => f.write_str(ALL),
        }
    }
}

crate::json_as_text!(Assignee);

impl Assignee {
    /// Whether a machine with these labels is included.
    pub fn includes(&self, labels: &Labels) -> bool {
        match self {
            Self::Labelled(key, value) => labels.get(key) == Some(value),
            Self::All => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_are_selected_by_one_label_or_all_together() {
        let labels = Labels::from([("site".parse().expect("a label"), "berlin".parse().expect("a label"))]);
        for (text, is_meant) in [("site=berlin", true), ("site=paris", false), ("ring=berlin", false), ("all", true)] {
            let assignee: Assignee = text.parse().expect(text);
            assert_eq!((assignee.to_string().as_str(), assignee.includes(&labels)), (text, is_meant));
        }
        assert!(!"site=berlin".parse::<Assignee>().expect("a label").includes(&Labels::new()));
        for bad in ["", "berlin", "site=", "=berlin", "site=\u{1b}[2J", "All"] {
            assert!(bad.parse::<Assignee>().is_err(), "{bad:?}");
        }
    }
}
