//! A rollout as people write it: `ring=lab@now,10@+1d,100@+3d`.
//!
//! The gaps between the times become the soak times of an [`Offer`](super::Offer).

use std::fmt;
use std::str::FromStr;

use super::{RolloutStage, StageTarget};
use crate::limits::MAX_ROLLOUT_STAGES;
use crate::text::quote;
use crate::time::UtcTime;
use crate::units::{duration_text, parse_duration};

/// The start time of a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum StageTime {
    /// This many seconds after the policy is signed.
    After(u64),
    At(UtcTime),
}

/// The stages of a rollout, whose times may still be relative. In JSON, a string such as `ring=lab@now,10@+1d,100@+3d`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RolloutSchedule(pub(crate) Vec<(StageTarget, StageTime)>);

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

    /// The machines that each stage is for.
    pub fn targets(&self) -> impl Iterator<Item = &StageTarget> {
        self.0.iter().map(|(target, _)| target)
    }

    /// Resolves the schedule to the stages of a rollout that begins at `now`, in the order of their times. Stages that
    /// add no machine are left out.
    ///
    /// # Errors
    ///
    /// [`InvalidSchedule::Order`] if a percentage stage is earlier or smaller than the previous one.
    pub fn resolve(&self, now: UtcTime) -> Result<Vec<RolloutStage>, InvalidSchedule> {
        let time_of = |when: StageTime| match when {
            StageTime::After(seconds) => now.plus_seconds(i64::try_from(seconds).unwrap_or(i64::MAX)),
            StageTime::At(time) => time,
        };
        let mut timed = Vec::new();
        let mut before = None;
        for stage in &self.0 {
            if let StageTarget::Percent(percent) = stage.0 {
                let (least, earliest) = before.unwrap_or((0, time_of(stage.1)));
                if percent < least || time_of(stage.1) < earliest {
                    return Err(InvalidSchedule::Order(stage_text(stage)));
                }
                before = Some((percent, time_of(stage.1)));
                if percent == least {
                    continue;
                }
            }
            timed.push(stage);
        }
        timed.sort_by_key(|(_, when)| time_of(*when));
        let mut stages = Vec::new();
        let mut previous = now;
        for (target, when) in timed {
            let at = time_of(*when).max(now);
            let (delay_s, not_before) = match when {
                StageTime::After(_) => (at.seconds_since(previous).unsigned_abs(), None),
                StageTime::At(_) => (0, Some(at).filter(|at| *at > now)),
            };
            stages.push(RolloutStage { to: target.clone(), delay_s, not_before });
            previous = at;
            if *target == StageTarget::EVERYBODY {
                break;
            }
        }
        Ok(stages)
    }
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
            let selector = selector.parse().map_err(|_| invalid())?;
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

fn stage_text((selector, when): &(StageTarget, StageTime)) -> String {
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
    use proptest::prelude::*;

    use super::*;

    fn at(seconds: i64) -> UtcTime {
        UtcTime::from_unix(1_800_000_000 + seconds)
    }

    #[test]
    fn the_gaps_between_the_times_become_delays_and_a_fixed_time_is_a_not_before() {
        for (text, expected) in [
            ("100@now", vec![("100", 0, None)]),
            (
                "10@now,50%@+1d, 100@2027-01-18T08:00:00Z",
                vec![("10", 0, None), ("50", 86_400, None), ("100", 0, Some(3))],
            ),
            (
                "10@+1d,ring = lab@+1h,100@+2d",
                vec![("ring=lab", 3_600, None), ("10", 82_800, None), ("100", 86_400, None)],
            ),
            ("0@now,100@+1h,ring=late@+2h", vec![("100", 3_600, None)]),
            ("all except ring=vip@now,all@+1s", vec![("all except ring=vip", 0, None), ("100", 1, None)]),
            ("0@now", vec![]),
        ] {
            let stage = |(to, delay_s, day): (&str, u64, Option<i64>)| RolloutStage {
                to: to.parse().expect("a target"),
                delay_s,
                not_before: day.map(|day| at(day * 86_400)),
            };
            let stages = text.parse::<RolloutSchedule>().expect(text).resolve(at(0)).expect("in order");
            assert_eq!(stages, expected.into_iter().map(stage).collect::<Vec<_>>(), "{text}");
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
                (StageTarget::Percent(percent), StageTime::After(later))
            });
            let labelled = labels.iter().map(|value| (format!("ring={value}").parse().expect("a label"), StageTime::After(0)));
            let schedule = RolloutSchedule(labelled.chain(stages).collect());
            prop_assert_eq!(schedule.to_string().parse(), Ok(schedule.clone()));
            prop_assert!(schedule.resolve(at(0)).is_ok());
        }

        #[test]
        fn no_text_makes_the_parsers_panic(text in ".{0,30}", parts in "([0-9=a]{0,3}@(now|\\+[0-9]{0,3}[wdhmsé]?),?){0,4}") {
            for text in [text, parts] {
                let _ = text.parse::<RolloutSchedule>();
            }
        }
    }
}
