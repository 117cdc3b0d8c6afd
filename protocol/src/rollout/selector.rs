//! Selectors of machines by their labels: `site=berlin and type=kiosk`, `all except site=paris`.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use crate::limits::MAX_LABELS;
use crate::node_status::{Label, Labels, parse_label};
use crate::text::quote;

const ALL: &str = "all";
const AND: &str = " and ";
const EXCEPT: &str = " except ";

/// A set of machines, named by their labels. In JSON, a string such as `site=berlin except type=kiosk`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MachineSelector {
    /// Labels of which a machine must have all.
    required: BTreeSet<(Label, Label)>,
    /// Labels of which a machine must have none.
    excluded: BTreeSet<(Label, Label)>,
}

/// Error for a text that is not a selector.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{0}' is not a selector; write KEY=VALUE, such as site=berlin, 'site=berlin and type=kiosk' or 'all except site=paris'"
)]
pub struct InvalidSelector(String);

impl MachineSelector {
    /// Selects every machine.
    pub fn all() -> Self {
        Self::default()
    }

    /// Selects the machines with one label.
    pub fn with_label(key: Label, value: Label) -> Self {
        Self { required: [(key, value)].into(), excluded: BTreeSet::new() }
    }

    /// Whether no label is required: the selector is `all`, perhaps with exceptions.
    pub fn is_all(&self) -> bool {
        self.required.is_empty()
    }

    /// Whether the selector has an `and` or an `except`.
    pub fn is_compound(&self) -> bool {
        self.required.len() > 1 || !self.excluded.is_empty()
    }

    /// Every label that the selector names, as key and value.
    pub fn labels(&self) -> impl Iterator<Item = &(Label, Label)> {
        self.required.iter().chain(&self.excluded)
    }

    /// Whether a machine with these labels is selected.
    pub fn includes(&self, labels: &Labels) -> bool {
        let has = |(key, value): &(Label, Label)| labels.get(key) == Some(value);
        self.required.iter().all(has) && !self.excluded.iter().any(has)
    }
}

/// Splits `text` at each `word` between two labels. Any other belongs to a label: `dept=research and development`.
fn split<'a>(text: &'a str, word: &str) -> Vec<&'a str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for (at, _) in text.match_indices(word) {
        let rest = &text[at + word.len()..];
        let next = [AND, EXCEPT].iter().filter_map(|word| rest.find(word)).min().unwrap_or(rest.len());
        let before = text.get(start..at).unwrap_or_default();
        if rest[..next].contains('=') && (before.contains('=') || before.trim() == ALL) {
            parts.push(before);
            start = at + word.len();
        }
    }
    parts.push(&text[start..]);
    parts
}

fn parse(text: &str) -> Option<MachineSelector> {
    let parts = split(text, EXCEPT);
    let (&first, exceptions) = parts.split_first()?;
    let required = if first.trim() == ALL { Vec::new() } else { split(first, AND) };
    // Readers would disagree whether `except a=1 and b=2` leaves out one group or two.
    let is_clear = exceptions.iter().all(|part| split(part, AND).len() == 1);
    let labels = |parts: &[&str]| parts.iter().copied().map(parse_label).collect::<Option<_>>();
    let selector = MachineSelector { required: labels(&required)?, excluded: labels(exceptions)? };
    (is_clear && selector.labels().count() <= MAX_LABELS).then_some(selector)
}

impl FromStr for MachineSelector {
    type Err = InvalidSelector;

    fn from_str(text: &str) -> Result<Self, InvalidSelector> {
        // The signed text has the labels in another order, in which a value that ends in `and` would be misread.
        let is_stable = |selector: &Self| parse(&selector.to_string()).as_ref() == Some(selector);
        parse(text).filter(is_stable).ok_or_else(|| InvalidSelector(quote(text)))
    }
}

impl fmt::Display for MachineSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |(key, value): &(Label, Label)| format!("{key}={value}");
        let required: Vec<String> = self.required.iter().map(text).collect();
        f.write_str(&if required.is_empty() { ALL.to_owned() } else { required.join(AND) })?;
        self.excluded.iter().try_for_each(|label| write!(f, "{EXCEPT}{}", text(label)))
    }
}

crate::json_as_text!(MachineSelector);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn machines_are_selected_by_all_required_labels_and_no_excluded_one() {
        let labels: Labels =
            ["site=berlin", "type=kiosk", "dept=tools and toys"].into_iter().filter_map(parse_label).collect();
        for (text, is_selected) in [
            ("all", true),
            ("site=berlin", true),
            ("site=paris", false),
            ("site=berlin and type=kiosk", true),
            ("site=berlin and type=till", false),
            ("all except site=paris", true),
            ("all except site=paris except type=kiosk", false),
            ("site=berlin except type=kiosk", false),
            ("dept=tools and toys", true),
            ("tools and toys=yes", false),
            ("dept=tools and toys and site=berlin except type=till", true),
        ] {
            let selector: MachineSelector = text.parse().expect(text);
            assert_eq!((selector.to_string().as_str(), selector.includes(&labels)), (text, is_selected));
        }
    }

    #[test]
    fn an_unclear_selector_is_refused() {
        for bad in ["", "berlin", "site=", "=berlin", "site=\u{1b}[2J", "All", "all and a=1", "all except a=1 and b=2"]
        {
            assert!(bad.parse::<MachineSelector>().is_err(), "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(text in "(all|a=1|é| and | except |=| ){0,8}") {
            let _ = text.parse::<MachineSelector>();
        }
    }
}
