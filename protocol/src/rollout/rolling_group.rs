//! Groups for rolling updates, as people write them: `group=web:1`.

use std::fmt;
use std::str::FromStr;

use super::RollingGroup;
use crate::node_status::{Labels, parse_label};
use crate::text::quote;

/// Error for a text that is not a label and a positive number of machines.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a rolling update group; write KEY=VALUE:N, such as group=web:1 for one machine at a time")]
pub struct InvalidRollingGroup(String);

impl RollingGroup {
    /// Whether a machine with these labels is in the group.
    pub fn covers(&self, labels: &Labels) -> bool {
        labels.get(&self.key) == Some(&self.value)
    }
}

impl FromStr for RollingGroup {
    type Err = InvalidRollingGroup;

    fn from_str(text: &str) -> Result<Self, InvalidRollingGroup> {
        let read = || {
            let (label, at_once) = text.rsplit_once(':')?;
            let (key, value) = parse_label(label)?;
            let at_once = at_once.trim().parse::<u32>().ok()?;
            (at_once > 0).then_some(Self { key, value, at_once })
        };
        read().ok_or_else(|| InvalidRollingGroup(quote(text)))
    }
}

impl fmt::Display for RollingGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}:{}", self.key, self.value, self.at_once)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_a_label_and_a_number() {
        let turns: RollingGroup = "group=web:2".parse().expect("a group");
        assert_eq!((turns.key.as_str(), turns.value.as_str(), turns.at_once), ("group", "web", 2));
        assert_eq!(turns.to_string(), "group=web:2");
        let labels = |value: &str| [(turns.key.clone(), value.parse().expect("a label"))].into();
        assert!(turns.covers(&labels("web")) && !turns.covers(&labels("db")) && !turns.covers(&Labels::new()));
        for bad in
            ["", "web", "group=web", "web:1", "group=:1", "=web:1", "group=web:0", "group=web:-1", "group=web:all"]
        {
            assert!(bad.parse::<RollingGroup>().is_err(), "{bad}");
        }
    }
}
