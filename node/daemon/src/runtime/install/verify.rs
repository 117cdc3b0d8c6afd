//! `updraft verify`: the files of each install directory are verified by a job on that directory's own thread.

use tokio::sync::oneshot;
use updraft_api::messages::{ApiResponse, ErrorBody};
use updraft_api::results::{VerifyRow, VerifyView};
use updraft_api::views::Schema;
use updraft_engine::io::TreeInspection;
use updraft_protocol::names::Product;

use super::directories::InstallJob;
use crate::runtime::Runtime;
use crate::runtime::api::calls::{CallHandler, CallResult, failure};
use crate::runtime::api::views;
use crate::runtime::event_loop::NodeStopping;

/// An install whose verification is under way.
struct PendingVerify {
    directory: String,
    version: String,
    found: oneshot::Receiver<TreeInspection>,
}

impl CallHandler {
    /// Verifies every installed file of a product. Damage is repaired afterwards.
    pub(crate) async fn verify(&self, product: Product) -> CallResult {
        let wanted = product.clone();
        let beginning = self.event_loop.run(move |runtime| Box::pin(async move { runtime.verify(&wanted).await }));
        let mut installs = Vec::new();
        for PendingVerify { directory, version, found } in beginning.await?? {
            let found = found.await.map_err(|_| NodeStopping)?;
            let damage = found.damage.map(|damage| damage.text);
            let changed = found.changed;
            let foreign = found.foreign;
            installs.push(VerifyRow { directory: directory.into(), version, damage, changed, foreign });
        }
        Ok(ApiResponse::Verify(VerifyView { schema: Schema, product, installs }))
    }
}

impl Runtime {
    async fn verify(&mut self, product: &Product) -> Result<Vec<PendingVerify>, ErrorBody> {
        let mut of_product = self.engine.subscriptions().iter().filter(|followed| followed.spec.product == *product);
        let installs: Vec<_> = of_product
            .clone()
            .filter_map(|followed| Some((followed.spec.directory.clone()?, followed.installed.clone()?)))
            .collect();
        if installs.is_empty() {
            let reason = of_product.find_map(|followed| views::reason(&self.engine, followed));
            let why = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
            let body = failure(format!("{product} is not installed here{why}"));
            return Err(body.with_hint("updraft status lists what is"));
        }
        let mut pending = Vec::new();
        for (directory, installed) in installs {
            let (reply, found) = oneshot::channel();
            self.install_step(&directory, InstallJob::Verify(installed.release_dir, reply)).await;
            pending.push(PendingVerify { directory, version: installed.version.to_string(), found });
        }
        Ok(pending)
    }
}
