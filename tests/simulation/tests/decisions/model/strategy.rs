//! The distribution of histories.
//!
//! Each optional feature is either frequent or nearly absent in a history. This is swarm testing (Groce et al., 2012):
//! a fault that needs three steps of one kind and no interruption hardly ever occurs in an even mix.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::Union;

use super::history::{
    ChannelCommand, DAY_MS, DeploymentRing, DiskFault, FleetHistory, HOUR_MS, HistoryStep, MAX_MACHINES, MINUTE_MS,
    MachineAction, MachinePlatform, MachineSet, MachineSpec, ReleaseBuilds, ReleaseCommand, ReleaseHealth, ReleaseSpec,
    RolloutPlan, SECOND_MS, StopKind,
};

const MAX_INITIAL_MACHINES: usize = 5;
const MAX_EPISODES: usize = 32;

const RINGS: [DeploymentRing; 2] = [DeploymentRing::Shop, DeploymentRing::Lab];
const ASSIGNMENTS: [ChannelCommand; 2] = [ChannelCommand::Assign(RINGS[0]), ChannelCommand::Assign(RINGS[1])];

/// An optional feature of a history.
#[derive(Debug, Clone, Copy)]
enum HistoryFeature {
    Pauses,
    Withdrawals,
    Overrides,
    MachineCommands,
    PowerFaults,
    NetworkFaults,
    DiskFaults,
    Autoscaling,
    BuildSeries,
    Turns,
    Windows,
    Platforms,
    Steps,
    Assignments,
    Outages,
    Migrations,
}

/// Four random bits for each feature.
#[derive(Debug, Clone, Copy)]
struct FeatureMix(u64);

impl FeatureMix {
    /// Whether a feature is frequent. Three in eight are.
    fn has(self, feature: HistoryFeature) -> bool {
        (self.0 >> (4 * feature as u32)) % 8 < 3
    }

    fn weight(self, feature: HistoryFeature, frequent: u32) -> u32 {
        if self.has(feature) { frequent } else { frequent.div_ceil(30) }
    }

    fn flag(self, feature: HistoryFeature, probability: f64) -> impl Strategy<Value = bool> {
        proptest::bool::weighted(if self.has(feature) { probability } else { 0.0 })
    }
}

fn machines(mix: FeatureMix) -> impl Strategy<Value = MachineSpec> {
    let rings = select(&[DeploymentRing::Shop, DeploymentRing::Shop, DeploymentRing::Lab][..]);
    let flags = (
        mix.flag(HistoryFeature::Platforms, 0.4),
        mix.flag(HistoryFeature::Windows, 0.6),
        mix.flag(HistoryFeature::Autoscaling, 0.7),
        mix.flag(HistoryFeature::Assignments, 0.7),
        mix.flag(HistoryFeature::Migrations, 0.7),
    );
    (rings, flags).prop_map(|(ring, (is_arm, has_windows, is_short_lived, needs_assignment, has_steps))| {
        let platform = if is_arm { MachinePlatform::Arm } else { MachinePlatform::Amd };
        MachineSpec { ring, platform, has_windows, is_short_lived, needs_assignment, has_steps }
    })
}

fn plans() -> impl Strategy<Value = RolloutPlan> {
    let short =
        &[RolloutPlan::ALL_AT_ONCE, RolloutPlan::LAB_FIRST, RolloutPlan::SHARE_FIRST, RolloutPlan::THREE_STAGES];
    prop_oneof![40 => select(&short[..]), 1 => Just(RolloutPlan::THREE_DAYS)]
}

fn machine_sets() -> impl Strategy<Value = MachineSet> {
    (1..=u8::MAX).prop_map(MachineSet)
}

fn stop_kinds() -> impl Strategy<Value = StopKind> {
    select(&[StopKind::Shutdown, StopKind::PowerLoss][..])
}

fn ages() -> impl Strategy<Value = usize> {
    select(&[0, 0, 0, 1, 1, 2, 3][..])
}

/// Waits that end within a download, a probation, a retry, a stage and a plan; and waits after which a head is stale, a
/// machine is gone, and metadata has expired. A day costs as much as ten other steps.
fn waits() -> impl Strategy<Value = HistoryStep> {
    let lengths = prop_oneof![
        1200 => select(&[100, 2 * SECOND_MS, 10 * SECOND_MS, 40 * SECOND_MS, 2 * MINUTE_MS, 10 * MINUTE_MS][..]),
        500 => select(&[HOUR_MS, 2 * HOUR_MS, 3 * HOUR_MS][..]),
        16 => Just(DAY_MS),
        4 => Just(8 * DAY_MS),
        1 => Just(30 * DAY_MS),
    ];
    lengths.prop_map(|ms| HistoryStep::Wait { ms })
}

fn releases(mix: FeatureMix) -> impl Strategy<Value = HistoryStep> {
    let health = prop_oneof![
        4 => Just(ReleaseHealth::Good),
        2 => Just(ReleaseHealth::Bad),
        2 => machine_sets().prop_map(ReleaseHealth::BadOn),
    ];
    let builds = (mix.flag(HistoryFeature::Platforms, 0.7), any::<bool>()).prop_map(|choice| match choice {
        (false, _) => ReleaseBuilds::Portable,
        (true, false) => ReleaseBuilds::PerPlatform,
        (true, true) => ReleaseBuilds::AmdOnly,
    });
    let flags = (
        mix.flag(HistoryFeature::Windows, 0.3),
        mix.flag(HistoryFeature::Steps, 0.4),
        mix.flag(HistoryFeature::Migrations, 0.25),
    );
    let shared_files = proptest::option::weighted(0.5, 0..2_u8);
    (health, proptest::option::weighted(0.5, plans()), builds, flags, shared_files).prop_map(
        |(health, rollout, builds, (is_critical, needs_previous, is_irreversible), shared_files)| {
            // Equal files work equally well.
            let shared_files = if health == ReleaseHealth::Good { shared_files } else { None };
            HistoryStep::Publish(ReleaseSpec {
                health,
                rollout,
                builds,
                is_critical,
                needs_previous,
                is_irreversible,
                shared_files,
            })
        },
    )
}

fn on_a_release(commands: impl Strategy<Value = ReleaseCommand>) -> impl Strategy<Value = ChannelCommand> {
    (ages(), commands).prop_map(|(age, command)| ChannelCommand::OnRelease(age, command))
}

fn channel_commands(mix: FeatureMix) -> (u32, impl Strategy<Value = HistoryStep>) {
    let withdrawals = prop_oneof![
        3 => Just(ChannelCommand::Rollback),
        7 => on_a_release(prop_oneof![
            3 => Just(ReleaseCommand::Yank),
            2 => Just(ReleaseCommand::UndoYank),
            3 => any::<bool>().prop_map(|is_confirmed| ReleaseCommand::RollbackTo { is_confirmed }),
            1 => Just(ReleaseCommand::SetFloor),
        ]),
    ];
    let overrides = prop_oneof![
        Just(ReleaseCommand::Advance),
        Just(ReleaseCommand::Resume),
        plans().prop_map(ReleaseCommand::SetRollout),
    ];
    let weights = [
        10 + mix.weight(HistoryFeature::BuildSeries, 30),
        mix.weight(HistoryFeature::Pauses, 120),
        mix.weight(HistoryFeature::Withdrawals, 200),
        mix.weight(HistoryFeature::Overrides, 120),
        mix.weight(HistoryFeature::Turns, 20),
        mix.weight(HistoryFeature::Assignments, 50),
    ];
    let commands = prop_oneof![
        weights[0] => plans().prop_map(ChannelCommand::SetPlan),
        weights[1] => select(&[ChannelCommand::Pause, ChannelCommand::Resume][..]),
        weights[2] => withdrawals,
        weights[3] => on_a_release(overrides),
        weights[4] => select(&[Some(1), Some(1), Some(1), Some(2), None][..]).prop_map(ChannelCommand::SetTurns),
        weights[5] => select([ASSIGNMENTS, RINGS.map(ChannelCommand::Unassign)].concat()),
    ];
    (weights.iter().sum(), commands.prop_map(HistoryStep::Channel))
}

/// Half of all actions hit the first machine, so that they meet.
fn on_a_machine(actions: impl Strategy<Value = MachineAction>) -> impl Strategy<Value = HistoryStep> {
    (prop_oneof![Just(0), 0..MAX_MACHINES], actions).prop_map(|(number, action)| HistoryStep::Machine(number, action))
}

fn machine_commands() -> impl Strategy<Value = HistoryStep> {
    use MachineAction::{Hold, InstallNow, Relabel, Rollback, Unhold};
    on_a_machine(select(&[InstallNow, InstallNow, InstallNow, Hold, Unhold, Unhold, Rollback, Rollback, Relabel][..]))
}

fn power_faults() -> impl Strategy<Value = HistoryStep> {
    on_a_machine(prop_oneof![
        Just(MachineAction::Start),
        stop_kinds().prop_map(MachineAction::Stop),
        stop_kinds().prop_map(MachineAction::Restart),
    ])
}

fn disk_faults() -> impl Strategy<Value = HistoryStep> {
    let faults = prop_oneof![
        Just(DiskFault::MoveCurrent),
        Just(DiskFault::LoseDatabase),
        ages().prop_map(|age| DiskFault::RestoreDatabase { age }),
        ages().prop_map(|age| DiskFault::RestoreDirectory { age }),
    ];
    on_a_machine(prop_oneof![
        1 => any::<bool>().prop_map(MachineAction::SetDiskFull),
        3 => faults.prop_map(MachineAction::Tamper),
    ])
}

fn network_faults() -> impl Strategy<Value = HistoryStep> {
    prop_oneof![
        2 => Just(HistoryStep::Heal),
        3 => Just(HistoryStep::StartSeed),
        2 => machine_sets().prop_map(HistoryStep::Partition),
        1 => stop_kinds().prop_map(HistoryStep::StopSeed),
    ]
}

fn steps(mix: FeatureMix) -> impl Strategy<Value = HistoryStep> {
    let (commands_weight, commands) = channel_commands(mix);
    let autoscaling =
        prop_oneof![2 => machines(mix).prop_map(HistoryStep::Join), 1 => on_a_machine(Just(MachineAction::Terminate))];
    // More builds within a soak time than the list of offers has room for.
    let series = Just(HistoryStep::BuildSeries { builds: 10, interval_ms: 5 * MINUTE_MS });
    prop_oneof![
        400 => waits(),
        80 => releases(mix),
        commands_weight => commands,
        mix.weight(HistoryFeature::MachineCommands, 240) => machine_commands(),
        mix.weight(HistoryFeature::PowerFaults, 180) => power_faults(),
        mix.weight(HistoryFeature::NetworkFaults, 120) => network_faults(),
        mix.weight(HistoryFeature::DiskFaults, 150) => disk_faults(),
        mix.weight(HistoryFeature::Autoscaling, 90) => autoscaling,
        mix.weight(HistoryFeature::Outages, 90) => on_a_machine(proptest::bool::weighted(0.7).prop_map(MachineAction::SetBroken)),
        mix.weight(HistoryFeature::BuildSeries, 8) => series,
    ]
}

/// A step that begins a condition, and the one that ends it.
fn conditions(mix: FeatureMix) -> (u32, impl Strategy<Value = [HistoryStep; 2]>) {
    use HistoryStep::{Channel, Heal, Machine, Partition, StartSeed, StopSeed};
    use MachineAction::{Hold, SetDiskFull, Start, Stop, Unhold};
    let yank =
        [ReleaseCommand::Yank, ReleaseCommand::UndoYank].map(|command| Channel(ChannelCommand::OnRelease(0, command)));
    let pairs = [
        (HistoryFeature::Pauses, [Channel(ChannelCommand::Pause), Channel(ChannelCommand::Resume)]),
        (HistoryFeature::Withdrawals, yank),
        (HistoryFeature::MachineCommands, [Machine(0, Hold), Machine(0, Unhold)]),
        (HistoryFeature::PowerFaults, [Machine(0, Stop(StopKind::PowerLoss)), Machine(0, Start)]),
        (HistoryFeature::NetworkFaults, [Partition(MachineSet(1)), Heal]),
        (HistoryFeature::NetworkFaults, [StopSeed(StopKind::PowerLoss), StartSeed]),
        (HistoryFeature::DiskFaults, [Machine(0, SetDiskFull(true)), Machine(0, SetDiskFull(false))]),
    ];
    let pairs = pairs.map(|(feature, pair)| (mix.weight(feature, 60), Just(pair)));
    (pairs.iter().map(|(weight, _)| weight).sum(), Union::new_weighted(pairs.to_vec()))
}

/// Steps that belong together, and that independent draws would seldom bring together: a condition that soon ends, and
/// events during a probation.
fn episodes(mix: FeatureMix) -> impl Strategy<Value = Vec<HistoryStep>> {
    let (conditions_weight, conditions) = conditions(mix);
    let conditions = (conditions, proptest::collection::vec(steps(mix), 1..=3))
        .prop_map(|([begin, end], during)| [vec![begin], during, vec![end]].concat());
    let probations = releases(mix).prop_map(|publish| vec![publish, HistoryStep::Wait { ms: 10 * SECOND_MS }]);
    prop_oneof![800 => steps(mix).prop_map(|step| vec![step]), 100 => probations, conditions_weight => conditions]
}

/// Histories whose frequent features these random bits select.
pub(super) fn histories(random_bits: u64) -> impl Strategy<Value = FleetHistory> {
    let mix = FeatureMix(random_bits);
    // A channel is set up before its first rollout.
    let turns = select(&[1, 1, 2][..]).prop_map(|at_once| ChannelCommand::SetTurns(Some(at_once)));
    let steps =
        (turns, proptest::collection::vec(episodes(mix), 0..=MAX_EPISODES)).prop_map(move |(turns, episodes)| {
            let assignments = if mix.has(HistoryFeature::Assignments) { ASSIGNMENTS.as_slice() } else { &[] };
            let assignments = assignments.iter().copied();
            let setup = assignments.chain(mix.has(HistoryFeature::Turns).then_some(turns));
            setup.map(HistoryStep::Channel).chain(episodes.concat()).collect()
        });
    let machines = proptest::collection::vec(machines(mix), 1..=MAX_INITIAL_MACHINES);
    (steps, machines, any::<u64>().no_shrink()).prop_map(|(steps, machines, network_seed)| FleetHistory {
        network_seed,
        machines,
        steps,
    })
}
