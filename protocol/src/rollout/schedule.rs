//! A rollout as people write it: `ring=lab@now,10@+1d,100@+3d`.
//!
//! Times may be relative; they become the absolute times of a [`Rollout`] when the policy is signed.

use std::fmt;
use std::str::FromStr;

use super::{LabelStage, PercentStage, Rollout};
use crate::limits::MAX_ROLLOUT_STAGES;
use crate::node_status::{Label, parse_label};
use crate::text::quote;
use crate::time::UtcTime;
use crate::units::{duration_text, parse_duration};

/// The nodes that a stage selects.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum StageSelector {
    /// This percentage of the nodes.
    Percent(u8),
    /// All nodes with this label: its key and its value.
    Labelled(Label, Label),
}

/// The start time of a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum StageTime {
    /// This many seconds after the policy is signed.
    After(u64),
    At(UtcTime),
}

/// The stages of a rollout, whose times may still be relative. In JSON, a string such as `ring=lab@now,10@+1d,100@+3d`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RolloutSchedule(Vec<(StageSelector, StageTime)>);

/// Error for a text that is not a valid rollout schedule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSchedule {
    /// A stage that cannot be read.
    #[error(
        "'{0}' is not a valid rollout stage; write PERCENT@WHEN or KEY=VALUE@WHEN: ring=lab@now, 10@+1d (after a day), 100@2026-12-01T08:00:00Z; stages are separated by commas"
    )]
    Stage(String),
    /// A stage that begins before the previous one, or reaches fewer nodes.
    #[error("the stage {0} does not fit the one before it: percentages and times can only grow")]
    Order(String),
    /// More stages than a policy may have.
    #[error("{0} stages; at most {MAX_ROLLOUT_STAGES} are allowed")]
    TooMany(usize),
}

impl RolloutSchedule {
    /// Whether all times are relative.
    pub fn is_relative(&self) -> bool {
        self.0.iter().all(|(_, when)| matches!(when, StageTime::After(_)))
    }

    /// Resolves the schedule to a rollout that is signed at `now`.
    ///
    /// # Errors
    ///
    /// [`InvalidSchedule::Order`] if a percentage stage is earlier or smaller than the previous one.
    pub fn resolve(&self, now: UtcTime) -> Result<Rollout, InvalidSchedule> {
        let (mut stages, mut labels): (Vec<PercentStage>, Vec<LabelStage>) = (Vec::new(), Vec::new());
        for stage in &self.0 {
            let at = match stage.1 {
                StageTime::After(seconds) => now.plus_seconds(i64::try_from(seconds).unwrap_or(i64::MAX)),
                StageTime::At(time) => time,
            };
            match stage.0.clone() {
                StageSelector::Percent(percent) => {
                    if stages.last().is_some_and(|before| at < before.at || percent < before.percent) {
                        return Err(InvalidSchedule::Order(stage_text(stage)));
                    }
                    stages.push(PercentStage { percent, at });
                }
                StageSelector::Labelled(key, value) => labels.push(LabelStage { key, value, at }),
            }
        }
        let times = stages.iter().map(|stage| stage.at).chain(labels.iter().map(|stage| stage.at));
        let start = times.min().unwrap_or(now);
        if stages.is_empty() {
            // An empty list of stages would mean all nodes.
            stages.push(PercentStage { percent: 0, at: start });
        } else if labels.is_empty() && stages.iter().all(|stage| stage.percent == 100) {
            // A rollout to all nodes at once needs no stages.
            stages.clear();
        }
        Ok(Rollout { start, stages, labels })
    }
}

fn percentage(text: &str) -> Option<u8> {
    let digits = text.trim_end_matches('%');
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|percent| is_number && *percent <= 100)
}

impl FromStr for RolloutSchedule {
    type Err = InvalidSchedule;

    fn from_str(text: &str) -> Result<Self, InvalidSchedule> {
        let count = text.split(',').count();
        if count > MAX_ROLLOUT_STAGES {
            return Err(InvalidSchedule::TooMany(count));
        }
        let stages = text.split(',').map(|part| {
            let part = part.trim();
            let invalid = || InvalidSchedule::Stage(quote(part));
            let (selector, when) = part.rsplit_once('@').ok_or_else(invalid)?;
            let selector = if selector.contains('=') {
                let (key, value) = parse_label(selector).ok_or_else(invalid)?;
                StageSelector::Labelled(key, value)
            } else {
                StageSelector::Percent(percentage(selector).ok_or_else(invalid)?)
            };
            let when = match (when, when.strip_prefix('+')) {
                ("now", _) => StageTime::After(0),
                (_, Some(duration)) => StageTime::After(parse_duration(duration).map_err(|_| invalid())?),
                (time, None) => StageTime::At(time.parse().map_err(|_| invalid())?),
            };
            Ok((selector, when))
        });
        let schedule = Self(stages.collect::<Result<_, _>>()?);
        // The order of relative times does not depend on the time of signing, so it is checked now.
        if schedule.is_relative() {
            schedule.resolve(UtcTime::from_unix(0))?;
        }
        Ok(schedule)
    }
}

crate::json_as_text!(RolloutSchedule);

fn stage_text((selector, when): &(StageSelector, StageTime)) -> String {
    let selector = match selector {
        StageSelector::Percent(percent) => percent.to_string(),
        StageSelector::Labelled(key, value) => format!("{key}={value}"),
    };
    match when {
        StageTime::After(0) => format!("{selector}@now"),
        StageTime::After(seconds) => format!("{selector}@+{}", duration_text(*seconds)),
        StageTime::At(time) => format!("{selector}@{time}"),
    }
}

impl fmt::Display for RolloutSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stages: Vec<String> = self.0.iter().map(stage_text).collect();
        f.write_str(&stages.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn at(seconds: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000 + seconds)
    }

    #[test]
    fn a_schedule_becomes_stages_from_the_time_of_signing() {
        let schedule: RolloutSchedule = "10@now,50%@+1d, 100@2027-01-18T08:00:00Z".parse().expect("a schedule");
        let rollout = schedule.resolve(at(0)).expect("in order");
        let stages: Vec<(u8, UtcTime)> = rollout.stages.iter().map(|stage| (stage.percent, stage.at)).collect();
        assert_eq!(stages, [(10, at(0)), (50, at(86_400)), (100, at(3 * 86_400))]);
        assert_eq!(rollout.start, at(0));
    }

    #[test]
    fn everybody_at_once_has_no_stages() {
        let everybody: RolloutSchedule = "100@now".parse().expect("a schedule");
        let rollout = everybody.resolve(at(5)).expect("in order");
        assert_eq!(rollout, Rollout { start: at(5), ..Rollout::full() });
        assert!(rollout.is_full_at(at(5)) && !rollout.is_full_at(at(4)));
    }

    #[test]
    fn labels_come_beside_the_stages_for_everybody() {
        let rollout = |text: &str| text.parse::<RolloutSchedule>().expect(text).resolve(at(0)).expect("in order");
        let lab = |seconds| LabelStage {
            key: "ring".parse().expect("a label"),
            value: "lab".parse().expect("a label"),
            at: at(seconds),
        };
        for (text, start, stages, labels) in [
            ("ring=lab@now,10@+1d,100@+3d", 0, vec![(10, 86_400), (100, 3 * 86_400)], vec![lab(0)]),
            ("ring=lab@now,100@+1d", 0, vec![(100, 86_400)], vec![lab(0)]),
            ("10@now,ring = lab@+1h,100@+1d", 0, vec![(10, 0), (100, 86_400)], vec![lab(3_600)]),
            ("ring=lab@+1h", 3_600, vec![(0, 3_600)], vec![lab(3_600)]),
        ] {
            let stages = stages.into_iter().map(|(percent, from)| PercentStage { percent, at: at(from) }).collect();
            assert_eq!(rollout(text), Rollout { start: at(start), stages, labels }, "{text}");
        }
    }

    #[test]
    fn an_invalid_schedule_is_refused_with_advice() {
        for bad in ["", "10", "@now", "101@now", "+5@now", "10@then", "10@+", "10@now,,50@+1d", "10 @now"] {
            let error = bad.parse::<RolloutSchedule>().expect_err(bad);
            assert!(error.to_string().contains("PERCENT@WHEN"), "{bad}: {error}");
        }
        for bad in ["lab@now", "=lab@now", "ring=@now"] {
            assert!(matches!(bad.parse::<RolloutSchedule>(), Err(InvalidSchedule::Stage(_))), "{bad}");
        }
        for bad in ["50@now,10@+1d", "10@+2d,50@+1d"] {
            assert!(matches!(bad.parse::<RolloutSchedule>(), Err(InvalidSchedule::Order(_))), "{bad}");
        }
        let past: RolloutSchedule = "10@now,50@2020-01-01T00:00:00Z".parse().expect("each stage is one");
        assert!(past.resolve(at(0)).expect_err("goes back").to_string().contains("50@2020"));
        assert!(matches!(vec!["1@now"; 33].join(",").parse::<RolloutSchedule>(), Err(InvalidSchedule::TooMany(33))));
    }

    proptest! {
        #[test]
        fn schedules_round_trip_through_text(mut stages in prop::collection::vec((0..=100_u8, 0..1_000_000_u64), 1..8), labels in prop::collection::vec("[a-z@=]{1,9}", 0..3)) {
            stages.sort_unstable();
            let mut later = 0;
            let stages = stages.into_iter().map(|(percent, wait)| {
                later += wait;
                (StageSelector::Percent(percent), StageTime::After(later))
            });
            let label = |text: &str| text.parse::<Label>().expect("a label");
            let labelled = labels.iter().map(|value| (StageSelector::Labelled(label("ring"), label(value)), StageTime::After(0)));
            let schedule = RolloutSchedule(labelled.chain(stages).collect());
            prop_assert_eq!(schedule.to_string().parse(), Ok(schedule.clone()));
            prop_assert!(schedule.resolve(at(0)).expect("in order").validate().is_ok());
        }

        #[test]
        fn no_text_makes_the_parsers_panic(text in ".{0,30}", parts in "([0-9=a]{0,3}@(now|\\+[0-9]{0,3}[wdhmsé]?),?){0,4}") {
            for text in [text, parts] {
                let _ = text.parse::<RolloutSchedule>();
            }
        }
    }
}
