//! Tests of the planner's choice among the offers of a channel, and of the gates that apply to each cause.

use updraft_engine::install::Holds;
use updraft_engine::install::plan::{
    Assignment, GateReason, InstallCause, LocalSituation, OpenedBy, PlanAction, PlanVerdict, RollbackRefusal,
    RollbackRequest,
};
use updraft_engine::io::InstalledRelease;
use updraft_protocol::rollout::{Offer, PastOffer, RolloutStage};

use super::*;

fn good(number: &str) -> Offer {
    Offer { passed_at: Some(at(0)), ..unproven(number) }
}

fn unproven(number: &str) -> Offer {
    Offer::to_all(version(number), at(0))
}

fn halted(number: &str) -> Offer {
    Offer { halt_reason: Some("it fails".to_owned()), ..unproven(number) }
}

/// An offer that has reached only the lab.
fn canary(number: &str) -> Offer {
    let stage = |to: &str| RolloutStage { to: to.parse().expect("machines"), delay_s: 0, not_before: None };
    Offer { open: 1, ..Offer::new(version(number), vec![stage("ring=lab"), stage("100")], at(0)) }
}

fn tree(number: &str) -> InstalledRelease {
    InstalledRelease {
        version: version(number),
        artifact: Digest::of(number.as_bytes()),
        release_dir: number.to_owned(),
    }
}

fn failure(number: &str, until: Option<UtcTime>) -> Vec<ReleaseBackoff<'static>> {
    vec![ReleaseBackoff { artifact: Digest::of(number.as_bytes()), reason: "it crashed", until }]
}

/// A machine, and a channel of which the releases 1.0.0 to 1.3.0 exist.
#[derive(Clone)]
struct PlannedMachine {
    installed: Option<InstalledRelease>,
    policy: ChannelPolicy,
    releases: Vec<Release>,
    floor: Option<Version>,
    windows: OwnWindows,
    holds: Holds,
    quarantine: Vec<ReleaseBackoff<'static>>,
    request: Option<InstallRequest>,
    assignment: Assignment,
    turn_denial: Option<&'static str>,
    is_from_other_channel: bool,
    package_version: Option<Version>,
}

impl PlannedMachine {
    fn new(installed: Option<&str>, offers: Vec<Offer>) -> Self {
        Self {
            installed: installed.map(tree),
            policy: ChannelPolicy { offers, has_reports: true, ..ChannelPolicy::default() },
            releases: ["1.0.0", "1.1.0", "1.2.0", "1.3.0"].map(|number| release(number, None, &["stable"])).into(),
            floor: None,
            windows: OwnWindows::default(),
            holds: Holds::default(),
            quarantine: Vec::new(),
            request: None,
            assignment: Assignment::Followed,
            turn_denial: None,
            is_from_other_channel: false,
            package_version: None,
        }
    }

    fn with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut changed = self.clone();
        change(&mut changed);
        changed
    }

    fn paused(&self) -> Self {
        self.with(|machine| machine.policy = paused(machine.policy.clone()))
    }

    fn outside_its_window(&self) -> Self {
        self.with(|machine| machine.windows = closed_windows().0)
    }

    fn without_a_turn(&self) -> Self {
        self.with(|machine| machine.turn_denial = Some("it is the turn of web-1"))
    }

    fn yanked(&self, number: &str) -> Self {
        self.with(|machine| _ = machine.policy.yanked.insert(version(number)))
    }

    fn held(&self, number: Option<&str>) -> Self {
        self.with(|machine| _ = machine.holds.add(number.map(version).as_ref(), "a fair"))
    }

    fn plan_in(&self, situation: LocalSituation<'_>) -> Plan {
        let mut view = view_of(self.releases.clone(), self.policy.clone());
        view.floors.extend(self.floor.clone().map(|floor| (app(), floor)));
        let product = app();
        let channel = Channel::stable();
        let platform = Platform::any();
        let labels = Labels::new();
        let input = PlanInput {
            node_id: Some(b"node"),
            installed: self.installed.as_ref().map(|installed| &installed.version),
            rollback_target: self.installed.as_ref(),
            is_from_other_channel: self.is_from_other_channel,
            package_version: self.package_version.as_ref(),
            situation,
            assignment: &self.assignment,
            request: self.request.as_ref(),
            holds: Some(&self.holds),
            quarantine: self.quarantine.clone(),
            windows: Some(&self.windows),
            turn_denial: self.turn_denial,
            ..PlanInput::new(&product, &channel, &platform, &labels)
        };
        plan(Some(&view), &input, at(5))
    }

    fn plan(&self) -> Plan {
        self.plan_in(LocalSituation::Ready)
    }

    #[track_caller]
    fn assert_installs(&self, cause: InstallCause, number: &str) {
        let plan = self.plan();
        let Some((found, PlanAction::Install { release, waits_for: None })) = &plan.action else { panic!("{plan:#?}") };
        assert_eq!((*found, &release.id.version), (cause, &version(number)));
    }

    /// The gate that the machine reports, for a plan that switches to nothing.
    #[track_caller]
    fn reported_gate(&self) -> Option<GateName> {
        let plan = self.plan();
        let acts = |action: &PlanAction| {
            matches!(action, PlanAction::Install { waits_for: None, .. } | PlanAction::Remove { waits_for: None })
        };
        assert!(!plan.action.as_ref().is_some_and(|(_, action)| acts(action)), "{plan:#?}");
        plan.blocked_by().map(|gate| gate.name)
    }
}

#[test]
fn a_machine_takes_the_newest_offer_that_has_reached_it_and_is_usable() {
    let machine = PlannedMachine::new(Some("1.0.0"), vec![good("1.1.0"), unproven("1.2.0")]);
    machine.assert_installs(InstallCause::Update, "1.2.0");
    for other in [
        machine.with(|machine| machine.policy.offers[1] = canary("1.2.0")),
        machine.with(|machine| machine.policy.offers[1] = halted("1.2.0")),
        machine.with(|machine| machine.quarantine = failure("1.2.0", Some(at(60)))),
        machine.with(|machine| machine.releases[2].channels.clear()),
        machine.yanked("1.2.0"),
        machine.held(Some("1.2.0")),
    ] {
        other.assert_installs(InstallCause::Update, "1.1.0");
        other.with(|machine| machine.installed = None).assert_installs(InstallCause::FirstInstall, "1.1.0");
    }
}

#[test]
fn a_machine_reports_why_it_lacks_the_newest_offer_that_is_not_yanked() {
    let with = |newest| PlannedMachine::new(Some("1.1.0"), vec![good("1.1.0"), newest]);
    let waiting = with(canary("1.2.0")).outside_its_window().plan();
    assert_eq!(
        waiting.blocked_by().map(|gate| (gate.name, gate.opened_by())),
        Some((GateName::Rollout, OpenedBy::Time))
    );
    assert_eq!(with(halted("1.2.0")).reported_gate(), Some(GateName::Halt));
    let failed = with(halted("1.2.0")).with(|machine| machine.quarantine = failure("1.2.0", None));
    assert_eq!(failed.reported_gate(), Some(GateName::Quarantine));
    assert_eq!(failed.held(None).reported_gate(), Some(GateName::Hold));
    assert_eq!(with(good("1.2.0")).yanked("1.2.0").paused().held(None).reported_gate(), None);
}

#[test]
fn neither_a_halt_nor_a_yank_moves_a_machine() {
    let earlier_downgrade = Offer { allows_downgrade: true, ..good("1.1.0") };
    let machine = PlannedMachine::new(Some("1.2.0"), vec![earlier_downgrade, halted("1.2.0")]);
    assert_eq!(machine.reported_gate(), None);
    assert_eq!(machine.yanked("1.2.0").reported_gate(), Some(GateName::Yank));
    let superseded = machine.with(|machine| machine.policy.offers[1] = canary("1.3.0"));
    assert_eq!(superseded.reported_gate(), Some(GateName::Rollout));
}

#[test]
fn a_lower_version_needs_a_downgrade_or_another_channel() {
    let machine = PlannedMachine::new(Some("1.2.0"), vec![good("1.1.0")]);
    assert_eq!(machine.reported_gate(), Some(GateName::Version));
    let allowed = machine.with(|machine| machine.policy.offers[0].allows_downgrade = true);
    allowed.assert_installs(InstallCause::Downgrade, "1.1.0");
    assert_eq!(allowed.outside_its_window().reported_gate(), Some(GateName::Window));
    machine.with(|machine| machine.is_from_other_channel = true).assert_installs(InstallCause::ChannelSwitch, "1.1.0");
}

#[test]
fn a_recall_skips_the_window_and_the_pause_and_takes_a_turn() {
    let machine = PlannedMachine::new(Some("1.1.0"), vec![good("1.0.0"), canary("1.3.0")]).yanked("1.1.0");
    let recalled = machine.with(|machine| machine.policy.recalled = machine.policy.yanked.clone());
    recalled.paused().outside_its_window().assert_installs(InstallCause::Recall, "1.0.0");
    assert_eq!(recalled.without_a_turn().reported_gate(), Some(GateName::Turn));
    assert_eq!(recalled.held(None).reported_gate(), Some(GateName::Hold));
}

#[test]
fn a_first_install_waits_for_no_window_or_turn_and_takes_only_a_good_offer_in_a_pause() {
    let machine = PlannedMachine::new(None, vec![good("1.1.0"), unproven("1.2.0")]);
    machine.outside_its_window().without_a_turn().assert_installs(InstallCause::FirstInstall, "1.2.0");
    machine.paused().assert_installs(InstallCause::FirstInstall, "1.1.0");
    assert_eq!(machine.paused().yanked("1.1.0").reported_gate(), Some(GateName::Pause));
}

#[test]
fn a_critical_release_stays_urgent_when_a_newer_one_supersedes_it() {
    let machine = PlannedMachine::new(Some("1.0.0"), vec![good("1.2.0")]).outside_its_window();
    let urgent = machine.with(|machine| machine.releases[1].critical = true);
    urgent.assert_installs(InstallCause::Update, "1.2.0");
    assert_eq!(urgent.yanked("1.1.0").reported_gate(), Some(GateName::Window));
    assert_eq!(urgent.with(|machine| machine.installed = Some(tree("1.1.0"))).reported_gate(), Some(GateName::Window));
}

#[test]
fn a_halted_release_is_no_step() {
    let mut machine = PlannedMachine::new(Some("1.0.0"), vec![good("1.3.0")]);
    machine.releases[3].min_from = Some(version("1.1.0"));
    machine.assert_installs(InstallCause::Step, "1.2.0");
    machine.policy.past.insert(version("1.2.0"), PastOffer::Halted);
    machine.assert_installs(InstallCause::Step, "1.1.0");
}

#[test]
fn an_immediate_install_never_skips_a_pause_or_a_halt() {
    let mut machine = PlannedMachine::new(Some("1.0.0"), vec![good("1.1.0"), canary("1.2.0")]);
    machine.request = Some(InstallRequest { version: Some(version("1.2.0")), is_immediate: true });
    machine.quarantine = failure("1.2.0", Some(at(60)));
    machine.outside_its_window().without_a_turn().held(Some("1.2.0")).assert_installs(InstallCause::Update, "1.2.0");
    assert_eq!(machine.paused().reported_gate(), Some(GateName::Pause));
    assert_eq!(machine.held(None).reported_gate(), Some(GateName::Hold));
    assert_eq!(
        machine.with(|machine| machine.policy.offers[1] = halted("1.2.0")).reported_gate(),
        Some(GateName::Halt)
    );
}

#[test]
fn a_rollback_to_a_yanked_release_or_below_the_floor_needs_force() {
    let machine = PlannedMachine::new(Some("1.2.0"), vec![good("1.2.0")]);
    let roll_back = |machine: &PlannedMachine, force| {
        let request = RollbackRequest { current: tree("1.2.0"), kept: vec![tree("1.1.0")], to: None, force };
        machine.plan_in(LocalSituation::RollbackRequested(&request)).action.map(|(_, action)| action)
    };
    let done = Some(PlanAction::RollBack(Some(tree("1.1.0"))));
    assert_eq!(roll_back(&machine.paused().held(None).outside_its_window(), false), done);
    for (machine, reason) in [
        (machine.yanked("1.1.0"), GateReason::Yanked(version("1.1.0"))),
        (machine.with(|machine| machine.floor = Some(version("1.2.0"))), GateReason::BelowFloor(version("1.2.0"))),
    ] {
        let refusal = RollbackRefusal::Gate(version("1.1.0"), Box::new(reason));
        assert_eq!(
            (roll_back(&machine, false), &roll_back(&machine, true)),
            (Some(PlanAction::Refuse(refusal)), &done)
        );
    }
}

#[test]
fn a_probation_ends_with_a_yank_and_not_with_a_halt() {
    let machine = PlannedMachine::new(Some("1.1.0"), vec![good("1.1.0"), halted("1.2.0")]);
    let new = tree("1.2.0");
    let action = |machine: &PlannedMachine, cause| machine.plan_in(LocalSituation::Probation(cause, &new)).action;
    assert_eq!(action(&machine, InstallCause::Update), None);
    let back = (InstallCause::YankRollback, PlanAction::RollBack(Some(tree("1.1.0"))));
    assert_eq!(action(&machine.yanked("1.2.0"), InstallCause::Update), Some(back));
    assert_eq!(action(&machine.yanked("1.2.0"), InstallCause::Adoption), None, "it ran here before the yank");
}

#[test]
fn a_removal_waits_like_an_update() {
    let mut machine = PlannedMachine::new(Some("1.1.0"), vec![halted("1.1.0")]);
    machine.assignment = Assignment::Unassigned;
    assert_eq!(machine.plan().action, Some((InstallCause::Remove, PlanAction::Remove { waits_for: None })));
    for (machine, gate) in [
        (machine.paused(), GateName::Pause),
        (machine.held(None), GateName::Hold),
        (machine.outside_its_window(), GateName::Window),
        (machine.without_a_turn(), GateName::Turn),
    ] {
        assert_eq!((machine.plan().verdict, machine.reported_gate()), (PlanVerdict::Blocked, Some(gate)));
    }
}

#[test]
fn only_a_rollback_of_the_channel_takes_updraft_below_its_package() {
    let mut machine = PlannedMachine::new(None, vec![good("1.1.0")]);
    machine.package_version = Some(version("1.2.0"));
    let plan = machine.plan();
    assert_eq!((plan.blocked_by().map(|gate| gate.name), &plan.action), (Some(GateName::Version), &None));
    machine.policy.offers[0].allows_downgrade = true;
    machine.assert_installs(InstallCause::FirstInstall, "1.1.0");
}
