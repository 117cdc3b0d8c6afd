//! Parts of a policy in words.

use updraft_protocol::rollout::{HaltThreshold, Rollout};
use updraft_protocol::time::UtcTime;
use updraft_protocol::units::duration_text;

/// A threshold in words.
pub fn halt_text(halt: &HaltThreshold) -> String {
    let silence = match halt.silence_s {
        Some(silence_s) => format!("; one that is silent for {} counts as failed", duration_text(silence_s)),
        None => String::new(),
    };
    format!("if {} % of the machines fail, once at least {} reported{silence}", halt.failures_percent, halt.min_reports)
}

/// Who may install a release when, as seen at `now`.
pub fn rollout_text(rollout: &Rollout, now: UtcTime) -> String {
    let percent = rollout.percent_at(now);
    if percent == 100 {
        return "all machines now".to_owned();
    }
    let share =
        |percent| if percent == 100 { "all machines".to_owned() } else { format!("{percent} % of the machines") };
    let mut steps: Vec<(UtcTime, String)> =
        rollout.labels.iter().map(|stage| (stage.at.max(now), format!("machines with {stage}"))).collect();
    steps.extend((percent > 0).then(|| (now, share(percent))));
    let to_come = rollout.stages.iter().filter(|stage| stage.at > now && stage.percent > percent);
    steps.extend(to_come.map(|stage| (stage.at, share(stage.percent))));
    steps.extend(rollout.stages.is_empty().then(|| (rollout.start, share(100))));
    if steps.is_empty() {
        return "no machine before you set the next stages".to_owned();
    }
    steps.sort_by_key(|(at, _)| *at);
    let when = |at: UtcTime| if at > now { format!("from {at}") } else { "now".to_owned() };
    steps.into_iter().map(|(at, who)| format!("{who} {}", when(at))).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use updraft_protocol::rollout::RolloutSchedule;

    #[test]
    fn a_rollout_is_told_by_who_comes_next() {
        let at = |seconds| UtcTime::from_unix(1_800_000_000).plus_seconds(seconds);
        let text = |schedule: &str, now| {
            let schedule: RolloutSchedule = schedule.parse().expect("a schedule");
            rollout_text(&schedule.resolve(at(0)).expect("in order"), at(now))
        };
        let staged = "ring=lab@now,10@+1h,50@+2h,100@+1d";
        assert_eq!(
            text(staged, 0),
            "machines with ring=lab now, 10 % of the machines from 2027-01-15T09:00:00Z, 50 % of the machines from 2027-01-15T10:00:00Z, all machines from 2027-01-16T08:00:00Z"
        );
        assert_eq!(
            text(staged, 7_200),
            "machines with ring=lab now, 50 % of the machines now, all machines from 2027-01-16T08:00:00Z"
        );
        assert_eq!(text(staged, 86_400), "all machines now");
        assert_eq!(text("100@+1h", 0), "all machines from 2027-01-15T09:00:00Z");
        assert_eq!(text("0@now", 5), "no machine before you set the next stages");
    }
}
