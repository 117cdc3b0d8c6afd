//! The response to a publish request.

use updraft_api::publish_request::PublishRequest;
use updraft_api::results::{PatchRow, PublishView};
use updraft_api::views::Schema;
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::policy::rollout_text;
use updraft_engine::publish::pushed::PreparedPatch;
use updraft_protocol::names::Platform;
use updraft_protocol::time::UtcTime;
use updraft_publisher::PreparedRelease;

fn patch_rows(prepared: &PreparedRelease) -> Vec<PatchRow> {
    let row = |made: &PreparedPatch| PatchRow { from: made.from.to_string(), size_bytes: made.patch.length };
    prepared.patches.iter().filter(|made| made.patch.to == prepared.release.artifact).map(row).collect()
}

/// Builds the response to a publish request, which began with the metadata `view`.
pub(super) fn publish_view(
    request: &PublishRequest,
    prepared: &PreparedRelease,
    view: &CatalogView,
    timestamp_version: Option<u64>,
) -> PublishView {
    let release = &prepared.release;
    let mut warnings = prepared.warnings.clone();
    if release.id.platform == Platform::any() && release.content.entries > 1 {
        warnings.push(
            "it is offered to every platform; say --platform linux-x86_64 (for example) if it is not for all"
                .to_owned(),
        );
    }
    let policy = view.channels.get(&(request.product.clone(), request.channel.clone()));
    let awaits_approval = policy.is_some_and(|policy| {
        policy.needs_approval && (!prepared.is_published || policy.awaits_approval(&request.version))
    });
    if awaits_approval && (request.rollout.is_some() || request.critical) {
        warnings.push("the channel needs approval, so --rollout and --critical do not speed it up".to_owned());
    }
    PublishView {
        schema: Schema,
        product: release.id.product.clone(),
        version: release.id.version.to_string(),
        platform: release.id.platform.clone(),
        channel: request.channel.clone(),
        rollout: None,
        awaits_approval,
        target: release.path.clone(),
        format: release.format.to_string(),
        sha256: release.artifact,
        size_bytes: release.length,
        content_bytes: release.content.length,
        entries: release.content.entries,
        pieces: prepared.manifest.piece_count(),
        dry_run: request.dry_run,
        timestamp_version,
        patches: patch_rows(prepared),
        warnings,
    }
}

/// Describes the staged rollout of the published release; `None` if all machines may install it now.
pub(super) fn stages(request: &PublishRequest, view: &CatalogView, now: UtcTime) -> Option<String> {
    let policy = view.channels.get(&(request.product.clone(), request.channel.clone()))?;
    let offer = policy.offer(&request.version)?;
    if policy.pause.is_some() {
        return None;
    }
    (!policy.is_complete(offer, now)).then(|| rollout_text(policy, offer, now))
}

/// Returns a warning if the release's channel is paused, because no machine then installs the release.
pub(super) fn pause_warning(request: &PublishRequest, view: &CatalogView) -> Option<String> {
    let product = &request.product;
    let channel = &request.channel;
    let pause = view.channels.get(&(product.clone(), channel.clone()))?.pause.as_ref()?;
    let why = pause.reason.as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
    Some(format!(
        "channel '{channel}' is paused{why}: no machine installs it before `updraft channel resume {product}:{channel}`"
    ))
}
