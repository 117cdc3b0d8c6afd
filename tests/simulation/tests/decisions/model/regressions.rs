//! Hand-written histories, and shrunk ones that once broke a rule.

use semver::Version;
use updraft_simulation::virtual_network::ObservedEvent;

use super::driver::play;
use super::history::{
    ChannelCommand, DeploymentRing, DiskFault, FleetHistory, HOUR_MS, HistoryStep, MINUTE_MS, MachineAction, MachineId,
    MachineSet, MachineSpec, ReleaseCommand, ReleaseHealth, ReleaseSpec, RolloutPlan, SECOND_MS, StopKind,
};
use super::transcript::{RunTranscript, TranscriptEntry};

const PUBLISH: HistoryStep = HistoryStep::Publish(ReleaseSpec::PLAIN);
const PUBLISH_BAD: HistoryStep = HistoryStep::Publish(ReleaseSpec { health: ReleaseHealth::Bad, ..ReleaseSpec::PLAIN });
const YANK: HistoryStep = HistoryStep::Channel(ChannelCommand::OnRelease(0, ReleaseCommand::Yank));
const UNDO_YANK: HistoryStep = HistoryStep::Channel(ChannelCommand::OnRelease(0, ReleaseCommand::UndoYank));
const ONE_AT_A_TIME: HistoryStep = HistoryStep::Channel(ChannelCommand::SetTurns(Some(1)));
const ALL_AT_ONCE: HistoryStep = HistoryStep::Channel(ChannelCommand::SetTurns(None));
const ASSIGN: HistoryStep = HistoryStep::Channel(ChannelCommand::Assign(DeploymentRing::Shop));
const PUBLISH_IRREVERSIBLE: HistoryStep =
    HistoryStep::Publish(ReleaseSpec { is_irreversible: true, ..ReleaseSpec::PLAIN });
const WITH_STEPS: MachineSpec = MachineSpec { has_steps: true, ..MachineSpec::PLAIN };
const LONG_WAIT: HistoryStep = HistoryStep::Wait { ms: 2 * MINUTE_MS };
/// Ends within the probation of a release that was just published.
const SHORT_WAIT: HistoryStep = HistoryStep::Wait { ms: 10 * SECOND_MS };

/// Plays a history, which must break no rule.
fn check(machines: &[MachineSpec], steps: &[HistoryStep]) -> RunTranscript {
    let run = play(&FleetHistory { network_seed: 1, machines: machines.to_vec(), steps: steps.to_vec() });
    assert!(!run.has_violation(), "{run}");
    run
}

/// A simulation that restarted installs from the beginning would break no rule.
#[test]
fn a_simulated_probation_continues_after_a_power_loss() {
    let power_loss = HistoryStep::Machine(0, MachineAction::Restart(StopKind::PowerLoss));
    let run = check(&[MachineSpec::PLAIN], &[PUBLISH, SHORT_WAIT, power_loss]);
    let entries: Vec<_> = run
        .entries()
        .filter(|entry| matches!(entry, TranscriptEntry::Action(..) | TranscriptEntry::Event(..)))
        .collect();
    let machine = MachineId(0);
    let version = Version::new(1, 1, 0);
    let expected = [
        &TranscriptEntry::Event(machine, ObservedEvent::Switched(version.clone())),
        &TranscriptEntry::Action(machine, MachineAction::Restart(StopKind::PowerLoss)),
        &TranscriptEntry::Event(machine, ObservedEvent::Passed(version)),
    ];
    assert_eq!(entries[..3], expected);
}

#[test]
fn a_release_that_is_found_in_place_is_no_success_before_its_probation_ends() {
    let lose_database = HistoryStep::Machine(0, MachineAction::Tamper(DiskFault::LoseDatabase));
    check(&[MachineSpec::PLAIN], &[PUBLISH_BAD, SHORT_WAIT, lose_database]);
}

#[test]
fn a_first_release_that_is_yanked_on_probation_is_no_success() {
    let hold = HistoryStep::Machine(0, MachineAction::Hold);
    let join = HistoryStep::Join(MachineSpec::PLAIN);
    let stop = HistoryStep::Machine(1, MachineAction::Stop(StopKind::Shutdown));
    let yank_first = HistoryStep::Channel(ChannelCommand::OnRelease(1, ReleaseCommand::Yank));
    check(&[MachineSpec::PLAIN], &[hold, PUBLISH_BAD, yank_first, join, SHORT_WAIT, YANK, LONG_WAIT, stop, UNDO_YANK]);
}

#[test]
fn a_probation_that_a_yank_has_ended_is_no_failure() {
    check(&[MachineSpec::PLAIN], &[PUBLISH, SHORT_WAIT, YANK, LONG_WAIT, UNDO_YANK]);
}

#[test]
fn a_probation_that_a_yank_has_ended_is_no_failure_after_a_restart_during_the_rollback() {
    let machine = MachineSpec { has_steps: true, ..MachineSpec::PLAIN };
    let wait = HistoryStep::Wait { ms: 100 };
    let restore = HistoryStep::Machine(0, MachineAction::Tamper(DiskFault::RestoreDirectory { age: 0 }));
    let power_loss = HistoryStep::Machine(0, MachineAction::Restart(StopKind::PowerLoss));
    for restart in [restore, power_loss] {
        check(&[machine], &[PUBLISH, SHORT_WAIT, YANK, wait, UNDO_YANK, restart]);
    }
}

#[test]
fn the_fault_of_an_irreversible_release_is_not_reported_for_the_one_before_after_a_restart() {
    let stranding =
        HistoryStep::Publish(ReleaseSpec { health: ReleaseHealth::Bad, is_irreversible: true, ..ReleaseSpec::PLAIN });
    let restart = HistoryStep::Machine(0, MachineAction::Restart(StopKind::Shutdown));
    // An unhealthy machine counts against a release only while another one has yet to install it.
    let join = HistoryStep::Join(MachineSpec::PLAIN);
    check(&[MachineSpec::PLAIN], &[PUBLISH, LONG_WAIT, stranding, LONG_WAIT, join, PUBLISH, SHORT_WAIT, restart]);
}

#[test]
fn install_now_does_not_apply_to_a_release_that_is_published_while_it_runs() {
    let publish = HistoryStep::Publish(ReleaseSpec { rollout: Some(RolloutPlan::LAB_FIRST), ..ReleaseSpec::PLAIN });
    check(&[MachineSpec::PLAIN], &[YANK, SHORT_WAIT, HistoryStep::Machine(0, MachineAction::InstallNow), publish]);
}

#[test]
fn a_rollback_right_after_current_was_moved_counts_against_the_release_that_ran() {
    let move_current = HistoryStep::Machine(0, MachineAction::Tamper(DiskFault::MoveCurrent));
    check(&[MachineSpec::PLAIN], &[PUBLISH, LONG_WAIT, move_current, HistoryStep::Machine(0, MachineAction::Rollback)]);
}

// CI's seeds seldom reach the histories below.

#[test]
fn a_rollback_does_not_wait_for_a_machine_that_was_terminated_in_its_turn() {
    let turns = HistoryStep::Channel(ChannelCommand::SetTurns(Some(1)));
    let hold = HistoryStep::Machine(0, MachineAction::Hold);
    let unhold = HistoryStep::Machine(0, MachineAction::Unhold);
    let terminate = HistoryStep::Machine(0, MachineAction::Terminate);
    let rollback = HistoryStep::Channel(ChannelCommand::Rollback);
    check(&[MachineSpec::PLAIN; 2], &[turns, hold, PUBLISH, LONG_WAIT, unhold, SHORT_WAIT, terminate, rollback]);
}

#[test]
fn a_first_release_that_is_yanked_on_probation_stays_in_the_views() {
    check(&[MachineSpec::PLAIN], &[HistoryStep::Join(MachineSpec::PLAIN), SHORT_WAIT, YANK, LONG_WAIT]);
}

#[test]
fn a_machine_does_not_roll_back_to_a_yanked_release() {
    check(&[MachineSpec::PLAIN], &[YANK, PUBLISH, LONG_WAIT, HistoryStep::Machine(0, MachineAction::Rollback)]);
}

#[test]
fn a_machine_keeps_its_turn_after_a_power_loss_in_the_probation_of_an_irreversible_release() {
    for machine in 0..2 {
        let power_loss = HistoryStep::Machine(machine, MachineAction::Restart(StopKind::PowerLoss));
        check(&[MachineSpec::PLAIN; 2], &[ONE_AT_A_TIME, PUBLISH_IRREVERSIBLE, SHORT_WAIT, power_loss]);
    }
}

#[test]
fn a_removal_waits_for_a_machine_that_resumes_the_probation_of_an_irreversible_release() {
    let machines = [MachineSpec::PLAIN, MachineSpec { needs_assignment: true, ..MachineSpec::PLAIN }];
    let stop = HistoryStep::Machine(0, MachineAction::Stop(StopKind::PowerLoss));
    let wait = HistoryStep::Wait { ms: 2 * HOUR_MS };
    let unassign = HistoryStep::Channel(ChannelCommand::Unassign(DeploymentRing::Shop));
    check(&machines, &[ASSIGN, ONE_AT_A_TIME, PUBLISH_IRREVERSIBLE, SHORT_WAIT, stop, wait, unassign]);
}

/// The waiting machine begins its drain with the first of two heads that arrive together.
#[test]
fn a_newer_release_does_not_cancel_an_install_during_its_drain() {
    check(&[WITH_STEPS; 2], &[ONE_AT_A_TIME, PUBLISH, SHORT_WAIT, ALL_AT_ONCE, PUBLISH]);
}

#[test]
fn a_yank_cancels_an_install_during_its_drain() {
    check(&[WITH_STEPS; 2], &[ONE_AT_A_TIME, PUBLISH, SHORT_WAIT, ALL_AT_ONCE, YANK]);
}

#[test]
fn a_machine_that_has_waited_for_an_unhealthy_one_still_waits_for_its_window() {
    let machine = MachineSpec { has_windows: true, ..WITH_STEPS };
    let [fill_disk, break_service] =
        [MachineAction::SetDiskFull(true), MachineAction::SetBroken(true)].map(|fault| HistoryStep::Machine(0, fault));
    let wait = HistoryStep::Wait { ms: 4 * HOUR_MS };
    check(&[machine; 2], &[ONE_AT_A_TIME, LONG_WAIT, fill_disk, break_service, PUBLISH, wait]);
}

/// One of six is below the limit, but one of the five that joined before the offer is not.
#[test]
fn a_machine_that_joins_after_the_offer_does_not_dilute_a_failure() {
    let publish =
        HistoryStep::Publish(ReleaseSpec { health: ReleaseHealth::BadOn(MachineSet(1)), ..ReleaseSpec::PLAIN });
    let hold = HistoryStep::Machine(0, MachineAction::Hold);
    let unhold = HistoryStep::Machine(0, MachineAction::Unhold);
    // The plan's soak time keeps the offer unproven.
    let plan = HistoryStep::Channel(ChannelCommand::SetPlan(RolloutPlan::THREE_DAYS));
    let advance = HistoryStep::Channel(ChannelCommand::OnRelease(0, ReleaseCommand::Advance));
    let join = HistoryStep::Join(MachineSpec::PLAIN);
    let wait = HistoryStep::Wait { ms: 2 * HOUR_MS };
    let run = check(&[MachineSpec::PLAIN; 5], &[plan, hold, publish, advance, advance, LONG_WAIT, join, wait, unhold]);
    let is_halt = |entry: &TranscriptEntry| matches!(entry, TranscriptEntry::Event(_, ObservedEvent::Progressed(policy, _)) if policy.is_halted(&Version::new(1, 1, 0)));
    assert!(run.entries().any(is_halt), "{run}");
}

/// No halt ends, so nothing is signed; the seed still has its usual time to pass the stage.
#[test]
fn a_stage_passes_after_a_resume_that_only_forgives_failures() {
    let health = ReleaseHealth::BadOn(MachineSet(0b111));
    let publish = HistoryStep::Publish(ReleaseSpec { health, ..ReleaseSpec::PLAIN });
    let terminate = HistoryStep::Machine(0, MachineAction::Terminate);
    let wait = HistoryStep::Wait { ms: 2 * HOUR_MS };
    let resume = HistoryStep::Channel(ChannelCommand::OnRelease(0, ReleaseCommand::Resume));
    let moment = HistoryStep::Wait { ms: 2 * SECOND_MS };
    check(&[MachineSpec::PLAIN; 4], &[publish, terminate, wait, resume, moment, wait]);
}

/// The machine tells the seed only minutes later that its removal no longer waits.
#[test]
fn a_failure_is_shown_again_once_a_waiting_removal_is_called_off() {
    let lab = MachineSpec { ring: DeploymentRing::Lab, ..MachineSpec::PLAIN };
    let machines = [lab, MachineSpec { needs_assignment: true, has_windows: true, ..MachineSpec::PLAIN }];
    let release = ReleaseSpec { health: ReleaseHealth::Bad, is_critical: true, ..ReleaseSpec::PLAIN };
    let unassign = HistoryStep::Channel(ChannelCommand::Unassign(DeploymentRing::Shop));
    let [hours, seconds, minutes] = [2 * HOUR_MS, 10 * SECOND_MS, 120 * SECOND_MS].map(|ms| HistoryStep::Wait { ms });
    check(&machines, &[ASSIGN, hours, HistoryStep::Publish(release), seconds, unassign, minutes, ASSIGN]);
}

#[test]
fn a_machine_that_skips_a_release_installs_the_next_one_with_the_same_files() {
    let publish = HistoryStep::Publish(ReleaseSpec { shared_files: Some(0), ..ReleaseSpec::PLAIN });
    let stop = HistoryStep::Machine(0, MachineAction::Stop(StopKind::Shutdown));
    let start = HistoryStep::Machine(0, MachineAction::Start);
    check(&[MachineSpec::PLAIN; 2], &[stop, publish, LONG_WAIT, publish, start, LONG_WAIT]);
}
