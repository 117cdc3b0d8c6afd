//! The leader notices a standby whose heartbeats have stopped.

use updraft_engine::failover::{HeartbeatMonitor, SILENCE_TIMEOUT_MS, SeedHeartbeat, SilenceAction};
use updraft_engine::io::Now;
use updraft_protocol::time::UtcTime;

const TIMEOUT_S: i64 = SILENCE_TIMEOUT_MS.cast_signed() / 1_000;
const DAY_S: i64 = 86_400;

fn time(seconds: i64) -> UtcTime {
    UtcTime::from_unix(1_800_000_000 + seconds)
}

fn heartbeat(at_s: i64) -> SeedHeartbeat {
    SeedHeartbeat { name: "two".to_owned(), at: time(at_s) }
}

/// At the time `now_s`, the leader finds a heartbeat that was written at `at_s`.
fn poll(monitor: &mut HeartbeatMonitor, at_s: i64, now_s: i64) -> Vec<SilenceAction> {
    monitor.on_poll(vec![heartbeat(at_s)], Now { wall: time(now_s), mono_ms: now_s.unsigned_abs() * 1_000 })
}

#[test]
fn a_dead_standby_raises_one_alarm_for_each_silence() {
    let mut monitor = HeartbeatMonitor::default();
    for start_s in [0, 1_000] {
        assert_eq!(poll(&mut monitor, start_s, start_s), []);
        assert_eq!(poll(&mut monitor, start_s, start_s + TIMEOUT_S - 1), []);
        assert!(!monitor.seeds()[0].silent);
        assert_eq!(poll(&mut monitor, start_s, start_s + TIMEOUT_S), [SilenceAction::Alarm(heartbeat(start_s))]);
        monitor.on_failure();
        assert_eq!(poll(&mut monitor, start_s, start_s + 2 * TIMEOUT_S), []);
        assert!(monitor.seeds()[0].silent);
    }
}

#[test]
fn a_live_standby_with_a_wrong_clock_raises_no_alarm() {
    for skew_s in [-1_800, 1_800] {
        let mut monitor = HeartbeatMonitor::default();
        assert!((0..DAY_S).step_by(15).all(|now_s| poll(&mut monitor, now_s + skew_s, now_s).is_empty()));
    }
}

#[test]
fn an_outage_of_the_bucket_is_not_blamed_on_the_standby() {
    let mut monitor = HeartbeatMonitor::default();
    poll(&mut monitor, 0, 0);
    monitor.on_failure();
    assert_eq!(poll(&mut monitor, 0, DAY_S), []);
    assert_eq!(poll(&mut monitor, 0, DAY_S + TIMEOUT_S), [SilenceAction::Alarm(heartbeat(0))]);
}

#[test]
fn a_standby_that_died_before_the_leader_started_is_silent_at_once_and_forgotten_after_a_week() {
    let mut monitor = HeartbeatMonitor::default();
    assert_eq!(poll(&mut monitor, -DAY_S, 0), [SilenceAction::Alarm(heartbeat(-DAY_S))]);
    assert_eq!(poll(&mut monitor, -DAY_S, 5 * DAY_S), []);
    assert_eq!(poll(&mut monitor, -DAY_S, 7 * DAY_S), [SilenceAction::Delete(heartbeat(-DAY_S))]);
    monitor.on_poll(Vec::new(), Now { wall: time(8 * DAY_S), mono_ms: u64::MAX });
    assert_eq!(monitor.seeds(), []);
}
