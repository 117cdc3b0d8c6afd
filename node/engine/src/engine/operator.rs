//! Handles the commands of an operator.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::RngExt as _;
use semver::Version;
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::release::Release;

use super::Engine;
use crate::install::plan::InstallRequest;
use crate::install::{PlanContext, Subscription, transaction_id};
use crate::io::{CommandRefusal, Now, OperatorCommand};

impl Engine {
    /// Executes an operator's command, or returns the reason for refusing it.
    pub(super) fn handle_command(&mut self, command: OperatorCommand, now: Now) -> Result<(), CommandRefusal> {
        match command {
            OperatorCommand::Fetch(release) => self.request_artifact(release, now),
            OperatorCommand::Install { product, version, skip_rollout, request_id } => {
                self.poll_web_seeds_now(now);
                let request = InstallRequest { version, is_immediate: skip_rollout };
                self.for_each_install(&product, None, now, |subscription, context| {
                    subscription.request_install(request_id, &request, context)
                })?;
            }
            OperatorCommand::CancelInstall(id) => {
                self.each_subscription(|subscription| subscription.cancel_request(id));
            }
            OperatorCommand::RollBack { product, options, kept, request_id } => {
                if options.channel.is_none() {
                    self.require_one_channel(&product)?;
                }
                let transaction = transaction_id(self.rng.random());
                self.for_each_install(&product, options.channel.as_ref(), now, |subscription, context| {
                    let kept = subscription.spec.directory.as_ref().and_then(|directory| kept.get(directory));
                    let kept = kept.map_or(&[][..], Vec::as_slice);
                    subscription.request_rollback((request_id, transaction.clone()), &options, kept, context)
                })?;
            }
            OperatorCommand::Hold { product, version, reason } => {
                self.for_each_install(&product, None, now, |subscription, _| {
                    subscription.hold(version.as_ref(), &reason);
                    Err(nothing_to_do(&product, version.as_ref(), "is held already, for that reason"))
                })?;
            }
            OperatorCommand::Unhold { version: None, .. } if self.own_overrides().hold.is_some() => {
                let text = "this machine is held from the seed; `updraft fleet release` there lifts that";
                return Err(CommandRefusal::Blocked(text.to_owned()));
            }
            OperatorCommand::Unhold { product, version } => {
                self.for_each_install(&product, None, now, |subscription, _| {
                    subscription.unhold(version.as_ref());
                    Err(nothing_to_do(&product, version.as_ref(), "is not held"))
                })?;
            }
            OperatorCommand::BrakePause { product, channel, pause } => {
                self.brake_pause(&(product, channel), pause, now)?;
            }
            OperatorCommand::TrustClock => self.trust_clock(now)?,
            OperatorCommand::TrustMetadata => self.trust_metadata()?,
            OperatorCommand::Unban(peer) => self.unban(&peer)?,
            OperatorCommand::ForgetNode(peer) => self.forget_node(&peer)?,
            OperatorCommand::UndoRevocations(targets) => self.undo_revocations(&targets)?,
            OperatorCommand::RecordTicket(record) => self.record_ticket(*record, now),
            OperatorCommand::ChangeTicket(name, change) => self.change_ticket(&name, &change, now)?,
            OperatorCommand::Admit(peers) => self.admit_machines(peers, now)?,
            OperatorCommand::ChangeMachine(peer, change) => self.change_machine(&peer, change, now)?,
            OperatorCommand::Recover { since, former_grants } => self.recover(since, former_grants, now),
            OperatorCommand::EndTurn(peer) => self.end_turn(&peer)?,
            // Skips the second scan that periodic collection waits for.
            OperatorCommand::CollectGarbage => self.remove_artifacts(self.unneeded()),
            OperatorCommand::Push(role) => self.begin_push(*role, now),
            OperatorCommand::DialSeed => _ = self.peers.dial_seeds(now.mono_ms, &mut self.effects),
            OperatorCommand::EndPush => self.pushes.outgoing = None,
            OperatorCommand::DropPushed(artifact) => self.remove_artifacts(vec![artifact]),
        }
        Ok(())
    }

    fn request_artifact(&mut self, release: Arc<Release>, now: Now) {
        if self.fetch.is_complete(&release.artifact) {
            self.pin(&release.artifact, now);
        } else {
            self.requested.insert(release.artifact, release);
        }
    }

    /// Fails if this node installs `product` from several channels.
    fn require_one_channel(&self, product: &Product) -> Result<(), CommandRefusal> {
        let specs = self.subscriptions.iter().map(|subscription| &subscription.spec);
        let installs = specs.filter(|spec| spec.installs(product, None));
        let names: BTreeSet<String> =
            installs.map(|spec| format!("`updraft rollback {product}:{}`", spec.channel)).collect();
        if names.len() <= 1 {
            return Ok(());
        }
        let choices = Vec::from_iter(names).join(" or ");
        Err(format!("this machine installs {product} from several channels; name one: {choices}").into())
    }

    /// Applies `action` to every subscription that installs `product`, from `channel` if one is given. A refusal is an
    /// error only if no subscription accepts the command or changes.
    fn for_each_install(
        &mut self,
        product: &Product,
        channel: Option<&Channel>,
        now: Now,
        mut action: impl FnMut(&mut Subscription, &PlanContext<'_>) -> Result<(), CommandRefusal>,
    ) -> Result<(), CommandRefusal> {
        let mut found = false;
        let mut is_accepted = false;
        let mut refused = None;
        let before = self.effects.len();
        let view = self.braked_catalog().cloned();
        let context = self.config.plan_context(view.as_deref(), &self.windows, now);
        for subscription in self.subscriptions.iter_mut().filter(|one| one.spec.installs(product, channel)) {
            let result = action(subscription, &context);
            found = true;
            is_accepted = is_accepted || result.is_ok();
            refused = result.err().or(refused);
            self.effects.extend(subscription.take_effects());
        }
        match refused {
            _ if !found => Err(CommandRefusal::from(format!(
                "this node does not install {product}{}; subscriptions are listed by `updraft status`",
                channel.map(|channel| format!(":{channel}")).unwrap_or_default()
            ))),
            Some(refusal) if !is_accepted && self.effects.len() == before => Err(refusal),
            _ => Ok(()),
        }
    }
}

fn nothing_to_do(product: &Product, version: Option<&Version>, reason: &str) -> CommandRefusal {
    let what = version.map_or_else(|| product.to_string(), |version| format!("{product} {version}"));
    CommandRefusal::NothingToDo(format!("{what} {reason}"))
}
