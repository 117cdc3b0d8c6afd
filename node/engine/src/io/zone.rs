//! A time zone as data: its offset from UTC, and the transitions of that offset. The engine has no time zone database.

use std::fmt;

/// Maximum number of UTC offset changes that are kept for a time zone: two a year for a century.
const MAX_TRANSITIONS: usize = 256;
/// Largest valid offset of a time zone from UTC, in seconds.
const MAX_OFFSET_S: i32 = 26 * 3_600;

/// A time zone, as its current offset from UTC and the future changes of that offset.
#[derive(Clone, PartialEq, Eq)]
pub struct ZoneOffsets {
    name: String,
    first_offset_s: i32,
    /// Each transition's time (seconds since 1970) and new offset, in order.
    transitions: Vec<(i64, i32)>,
}

/// The error for a UTC offset, in seconds, that no time zone has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no time zone is {0} seconds from UTC")]
pub struct InvalidOffset(i32);

impl ZoneOffsets {
    /// A zone that starts `first_offset_s` seconds ahead of UTC. Each of `transitions` is a time in seconds since 1970
    /// and the offset from then on. Transitions beyond `MAX_TRANSITIONS` are dropped.
    ///
    /// # Errors
    ///
    /// [`InvalidOffset`] if an offset is more than 26 hours from UTC.
    pub fn new(
        name: impl Into<String>,
        first_offset_s: i32,
        transitions: impl IntoIterator<Item = (i64, i32)>,
    ) -> Result<Self, InvalidOffset> {
        let mut transitions: Vec<(i64, i32)> = transitions.into_iter().take(MAX_TRANSITIONS).collect();
        transitions.sort_unstable();
        let offsets = transitions.iter().map(|(_, offset)| *offset).chain([first_offset_s]);
        if let Some(bad) = offsets.into_iter().find(|offset| !(-MAX_OFFSET_S..=MAX_OFFSET_S).contains(offset)) {
            return Err(InvalidOffset(bad));
        }
        Ok(Self { name: name.into(), first_offset_s, transitions })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Seconds that the wall clock is ahead of UTC at `at` (seconds since 1970).
    pub fn offset_s(&self, at: i64) -> i32 {
        let before = self.transitions.partition_point(|(from, _)| *from <= at);
        before.checked_sub(1).map_or(self.first_offset_s, |index| self.transitions[index].1)
    }

    /// Converts the Unix time `at` to this zone's local time, in seconds since 1970.
    pub(crate) fn local(&self, at: i64) -> i64 {
        at.saturating_add(i64::from(self.offset_s(at)))
    }

    /// The Unix time of the first change of the UTC offset after `at`; `None` if no later change is known.
    pub(super) fn next_transition(&self, at: i64) -> Option<i64> {
        self.transitions.get(self.transitions.partition_point(|(from, _)| *from <= at)).map(|(from, _)| *from)
    }
}

impl Default for ZoneOffsets {
    fn default() -> Self {
        Self { name: "UTC".to_owned(), first_offset_s: 0, transitions: Vec::new() }
    }
}

/// Omits the transitions, which would flood a log.
impl fmt::Debug for ZoneOffsets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Zone({}, {} s, set {} times)", self.name, self.first_offset_s, self.transitions.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offset_is_the_one_set_last() {
        let zone = ZoneOffsets::new("there", 3_600, [(2_000, 3_600), (1_000, 7_200)]).expect("valid");
        for (at, offset, next) in
            [(999, 3_600, Some(1_000)), (1_000, 7_200, Some(2_000)), (1_999, 7_200, Some(2_000)), (2_000, 3_600, None)]
        {
            assert_eq!((zone.offset_s(at), zone.next_transition(at)), (offset, next), "{at}");
        }
        assert_eq!(zone.local(1_000), 8_200);
    }

    #[test]
    fn an_impossible_offset_is_refused() {
        assert_eq!(ZoneOffsets::new("mars", 0, [(0, 90 * 3_600)]), Err(InvalidOffset(90 * 3_600)));
    }
}
