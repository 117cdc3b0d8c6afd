//! The commands of publishers and operators at the seed.

use std::collections::BTreeSet;

use updraft_engine::publish::policy::{ChannelChange, ChannelSettings, SettingUpdate};
use updraft_protocol::release::{ArtifactFormat, Release};
use updraft_protocol::rollout::{RolloutSchedule, percentile_of};
use updraft_simulation::repository::release;
use updraft_simulation::virtual_network::peer_id;

use super::{HistoryDriver, SEED, node_of, platform_of, policy_of, signed_channel, version_of};
use crate::model::history::{
    ChannelCommand, DeploymentRing, MINUTE_MS, MachineId, ReleaseCommand, ReleaseNumber, ReleaseSpec, RolloutPlan,
};
use crate::model::transcript::TranscriptEntry;

/// Time that an operator waits for a seed that has just started and may not sign yet.
const SIGNING_TIMEOUT_MS: u64 = MINUTE_MS;

fn schedule_of(plan: RolloutPlan) -> RolloutSchedule {
    plan.to_string().parse().expect("a valid plan")
}

fn change_of(command: ChannelCommand, named: ReleaseNumber) -> ChannelChange {
    let version = version_of(named);
    let unchanged = ChannelSettings::default();
    let selectors = |ring: DeploymentRing| [format!("ring={}", ring.label()).parse().expect("a selector")].into();
    match command {
        ChannelCommand::SetPlan(plan) => {
            ChannelChange::Set(ChannelSettings { plan: Some(SettingUpdate::To(schedule_of(plan))), ..unchanged })
        }
        ChannelCommand::SetTurns(at_once) => {
            let group = at_once.map(|at_once| format!("ring=shop:{at_once}").parse().expect("a group"));
            ChannelChange::Set(ChannelSettings { turns: Some(group.into_iter().collect()), ..unchanged })
        }
        ChannelCommand::Assign(ring) => ChannelChange::Assign { to: selectors(ring), instead_of: BTreeSet::new() },
        ChannelCommand::Unassign(ring) => ChannelChange::Unassign { from: selectors(ring) },
        ChannelCommand::Pause => ChannelChange::Pause { reason: None },
        ChannelCommand::Resume => ChannelChange::Resume { version: None },
        ChannelCommand::Rollback => ChannelChange::Rollback { to: None },
        ChannelCommand::OnRelease(_, command) => match command {
            ReleaseCommand::Yank => ChannelChange::Yank { version, undo: false },
            ReleaseCommand::UndoYank => ChannelChange::Yank { version, undo: true },
            ReleaseCommand::Advance => ChannelChange::Advance { version: Some(version) },
            ReleaseCommand::Resume => ChannelChange::Resume { version: Some(version) },
            ReleaseCommand::SetRollout(plan) => ChannelChange::Set(ChannelSettings {
                release: Some(version),
                rollout: Some(schedule_of(plan)),
                ..unchanged
            }),
            ReleaseCommand::SetFloor => ChannelChange::Set(ChannelSettings { floor: Some(version), ..unchanged }),
            ReleaseCommand::RollbackTo { .. } => ChannelChange::Rollback { to: Some(version) },
        },
    }
}

impl HistoryDriver {
    pub(super) fn command(&mut self, command: ChannelCommand) {
        if !self.seed_may_sign() {
            return;
        }
        let named = self.model.release_by_age(if let ChannelCommand::OnRelease(age, _) = command { age } else { 0 });
        // For a release that is not listed, these flags begin a new offer.
        if matches!(command, ChannelCommand::OnRelease(_, ReleaseCommand::SetRollout(_)))
            && !self.model.is_listed(named)
        {
            return;
        }
        self.log(TranscriptEntry::Command(command, named));
        let change = change_of(command, named);
        let is_confirmed = matches!(
            command,
            ChannelCommand::Unassign(_)
                | ChannelCommand::OnRelease(_, ReleaseCommand::RollbackTo { is_confirmed: true })
        );
        let is_declined = !is_confirmed && self.network.needs_confirmation(&change);
        let is_signed = !is_declined && self.network.try_change_channel(&change).is_ok();
        if !is_signed {
            self.log(TranscriptEntry::Refusal);
        }
        self.model.command(command, is_signed);
        self.note_signature(self.network.head_version(SEED));
    }

    pub(super) fn publish(&mut self, spec: ReleaseSpec) {
        let number = ReleaseNumber(self.model.releases().len());
        if number.0 > 0 && !self.seed_may_sign() {
            return;
        }
        self.log(TranscriptEntry::Publication(number, spec));
        let version = version_of(number).to_string();
        for machine in self.model.machines() {
            self.backups.insert((machine, number), self.network.back_up(node_of(machine)));
            if !spec.health.works_on(machine) {
                self.network.make_unhealthy(node_of(machine), &version);
            }
        }
        let first_head_version = self.network.head_version(SEED) + 1;
        let mut percentiles = Vec::new();
        for platforms in spec.builds.platforms() {
            let files = match spec.shared_files {
                Some(number) => vec![number; 1_000],
                None => format!("{version} {platforms:?}").into_bytes(),
            };
            let (mut build, manifest) = release("app", &version, &files);
            if let [platform] = platforms {
                build.id.platform = platform_of(*platform);
            }
            let min_from =
                if spec.needs_previous { number.0.checked_sub(1).map(ReleaseNumber).map(version_of) } else { None };
            let irreversible_since = spec.is_irreversible.then(|| version_of(number));
            let build = Release {
                path: build.id.path(&build.file_name),
                format: ArtifactFormat::TarZst,
                critical: spec.is_critical,
                min_from,
                irreversible_since,
                ..build
            };
            self.network.push_release(&build, manifest, spec.rollout.map(schedule_of).as_ref());
            // The hash is part of the protocol, and an input of the model.
            let percentile = |machine| percentile_of(&build.artifact, peer_id(node_of(MachineId(machine))).as_bytes());
            percentiles.push(std::array::from_fn(percentile));
        }
        self.model.publish(spec, percentiles);
        self.note_signature(first_head_version);
    }

    fn note_signature(&mut self, head_version: u64) {
        self.model.signed_as(head_version, &signed_channel(policy_of(&self.network)));
        self.update_model();
    }

    /// Whether the seed runs and may sign, after a short wait if necessary.
    fn seed_may_sign(&mut self) -> bool {
        !self.network.is_off(SEED) && self.wait_until(SIGNING_TIMEOUT_MS, |driver| driver.network.may_sign())
    }
}
