//! Handles the commands of an operator.

use rand::RngExt as _;
use semver::Version;
use updraft_protocol::digest::Digest;
use updraft_protocol::names::Product;

use super::Engine;
use crate::install::Subscription;
use crate::io::{CommandRefusal, Now, OperatorCommand};

impl Engine {
    /// Executes an operator's command, or returns the reason for refusing it.
    pub(super) fn handle_command(&mut self, command: OperatorCommand, now: Now) -> Result<(), CommandRefusal> {
        match command {
            OperatorCommand::Fetch(release) => self.request_artifact(&release.artifact, now),
            OperatorCommand::Install { product, version, skip_rollout, request_id } => {
                self.poll_web_seeds_now(now);
                self.for_each_install(&product, |subscription, _| {
                    subscription.install_now(version.as_ref(), skip_rollout, request_id)
                })?;
            }
            OperatorCommand::RollBack { product, to, hold, kept, request_id } => {
                self.for_each_install(&product, |subscription, transaction| {
                    let kept = subscription.spec.directory.as_ref().and_then(|directory| kept.get(directory));
                    let kept = kept.map_or(&[][..], Vec::as_slice);
                    subscription.roll_back_to(to.as_ref(), kept, hold, transaction, request_id)
                })?;
            }
            OperatorCommand::Hold { product, version, reason } => {
                self.for_each_install(&product, |subscription, _| {
                    subscription.hold(version.as_ref(), &reason);
                    Err(nothing_to_do(&product, version.as_ref(), "is held already, for that reason"))
                })?;
            }
            OperatorCommand::Unhold { product, version } => self.for_each_install(&product, |subscription, _| {
                subscription.unhold(version.as_ref());
                Err(nothing_to_do(&product, version.as_ref(), "is not held"))
            })?,
            OperatorCommand::TrustClock => self.trust_clock(now)?,
            OperatorCommand::TrustMetadata => self.trust_metadata()?,
            OperatorCommand::Unban(peer) => self.unban(&peer)?,
            OperatorCommand::ForgetNode(peer) => self.forget_node(&peer)?,
            OperatorCommand::EndTurn(peer) => self.end_turn(&peer)?,
            // Skips the second scan that periodic collection waits for.
            OperatorCommand::CollectGarbage => self.remove_artifacts(self.unneeded()),
            OperatorCommand::Push(role) => self.begin_push(*role, now),
            OperatorCommand::EndPush => self.pushes.outgoing = None,
            OperatorCommand::DropPushed(artifact) => self.remove_artifacts(vec![artifact]),
        }
        Ok(())
    }

    fn request_artifact(&mut self, artifact: &Digest, now: Now) {
        if self.fetch.is_complete(artifact) {
            self.pin(artifact, now);
        } else {
            self.requested.insert(*artifact);
        }
    }

    /// Applies `action` to every subscription that installs `product`, each with a new transaction id. A refusal is an
    /// error only if no subscription changes.
    fn for_each_install(
        &mut self,
        product: &Product,
        mut action: impl FnMut(&mut Subscription, String) -> Result<(), CommandRefusal>,
    ) -> Result<(), CommandRefusal> {
        let (mut found, mut refused, before) = (false, None, self.effects.len());
        let installs = self.subscriptions.iter_mut().filter(|s| s.spec.product == *product);
        for subscription in installs.filter(|subscription| subscription.spec.directory.is_some()) {
            found = true;
            let result = action(subscription, format!("{:016x}", self.rng.random::<u64>()));
            refused = result.err().or(refused);
            self.effects.extend(subscription.take_effects());
        }
        match refused {
            _ if !found => Err(CommandRefusal::from(format!(
                "this node does not install {product}; subscriptions are listed by `updraft status`"
            ))),
            Some(refusal) if self.effects.len() == before => Err(refusal),
            _ => Ok(()),
        }
    }
}

fn nothing_to_do(product: &Product, version: Option<&Version>, reason: &str) -> CommandRefusal {
    let what = version.map_or_else(|| product.to_string(), |version| format!("{product} {version}"));
    CommandRefusal::NothingToDo(format!("{what} {reason}"))
}
