//! Parts of a policy as text for operators.

use updraft_protocol::rollout::{ChannelPolicy, HaltThreshold, Offer, StageTarget};
use updraft_protocol::time::UtcTime;
use updraft_protocol::units::duration_text;

/// Describes a halt threshold.
pub fn halt_text(halt: &HaltThreshold) -> String {
    let silence = match halt.silence_s {
        Some(silence_s) => format!("; one that is silent for {} counts as failed", duration_text(silence_s)),
        None => String::new(),
    };
    let HaltThreshold { failures_percent, min_reports, .. } = halt;
    format!(
        "if {failures_percent} % of the machines fail, once {min_reports} or all that it reaches have reported{silence}"
    )
}

/// Describes the machines of a stage.
pub fn target_text(target: &StageTarget) -> String {
    match target {
        StageTarget::Percent(100) => "all machines".to_owned(),
        StageTarget::Percent(percent) => format!("{percent} % of the machines"),
        StageTarget::Labelled(selector) if selector.is_all() => selector.to_string(),
        StageTarget::Labelled(selector) => format!("machines with {selector}"),
    }
}

/// Describes who may install an offer when, as seen at `now`.
pub fn rollout_text(policy: &ChannelPolicy, offer: &Offer, now: UtcTime) -> String {
    let open = policy.open_stages(offer, now);
    let percent = policy.percent_at(offer, now);
    let stages = offer.stages.iter().enumerate().filter(|(index, stage)| match stage.to {
        _ if *index >= open => percent < 100,
        StageTarget::Percent(own) => own == percent,
        StageTarget::Labelled(_) => percent < 100,
    });
    let texts = stages.map(|(index, stage)| {
        let after = if policy.advances_by_clock() || index == 0 { "later" } else { "after the first success there" };
        let due_at = if policy.pause.is_none() { policy.due_at(offer, index) } else { None };
        let when = match (due_at, stage.not_before) {
            _ if index < open => "now".to_owned(),
            (Some(at), _) => format!("from {at}"),
            (None, Some(at)) => format!("{after}, not before {at}"),
            (None, None) if stage.delay_s == 0 => after.to_owned(),
            (None, None) => format!("{} {after}", duration_text(stage.delay_s)),
        };
        format!("{} {when}", target_text(&stage.to))
    });
    let text = texts.collect::<Vec<_>>().join(", ");
    if text.is_empty() { "no machine before you set the next stages".to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use semver::Version;

    use super::*;
    use crate::publish::policy::add_offer;

    #[test]
    fn a_rollout_is_described_by_who_comes_next() {
        let at = |seconds| UtcTime::from_unix(1_800_000_000).plus_seconds(seconds);
        let text = |schedule: &str, has_reports, now| {
            let mut policy = ChannelPolicy { has_reports, ..ChannelPolicy::default() };
            add_offer(&mut policy, &Version::new(1, 0, 0), schedule.parse().ok().as_ref(), at(0)).expect("in order");
            rollout_text(&policy, &policy.offers[0], at(now))
        };
        let staged = "ring=lab@now,10@+1h,50@+2h,100@+1d";
        assert_eq!(
            text(staged, false, 7_200),
            "machines with ring=lab now, 50 % of the machines now, all machines from 2027-01-16T08:00:00Z"
        );
        assert_eq!(text(staged, false, 86_400), "all machines now");
        assert_eq!(
            text("ring=lab@now,100@+1h", true, 86_400),
            "machines with ring=lab now, all machines 1h after the first success there"
        );
        assert_eq!(text("100@+1h", true, 0), "all machines from 2027-01-15T09:00:00Z");
        assert_eq!(text("0@now", true, 5), "no machine before you set the next stages");
    }
}
