//! Selects the old releases that leave a product's list.

use updraft_api::messages::{ErrorBody, RetireRequest};
use updraft_api::results::RetireView;
use updraft_api::views::Schema;
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::retire::{KEPT_VERSIONS, needed, retirable};
use updraft_protocol::names::{Product, ReleaseId};
use updraft_protocol::tuf::RoleName;

use crate::runtime::api::calls::failure;

/// Returns the target paths of the releases that `request` selects for retirement.
pub(crate) fn paths(request: &RetireRequest, view: &CatalogView) -> Result<Vec<String>, ErrorBody> {
    let product = &request.product;
    if request.versions.is_empty() {
        return Ok(retirable(view, product, None, request.keep.unwrap_or(KEPT_VERSIONS)));
    }
    let needed = needed(view, product, None);
    let mut paths = Vec::new();
    for version in &request.versions {
        if needed.contains(version) {
            let text = format!("{product} {version} cannot be retired: a channel points to it, or needs it as a step");
            return Err(failure(text).with_hint("`updraft channel show` lists what each channel points to"));
        }
        let of_version =
            view.releases.iter().filter(|release| release.id.product == *product && release.id.version == *version);
        let before = paths.len();
        paths.extend(of_version.map(|release| release.path.clone()));
        if paths.len() == before {
            let body = failure(format!("there is no release {product} {version}"));
            return Err(body.with_hint(format!("`updraft releases {product}` lists what there is")));
        }
    }
    Ok(paths)
}

/// Returns the release versions of the target `paths`, without duplicates.
pub(crate) fn versions(paths: &[String]) -> Vec<String> {
    let ids = paths.iter().filter_map(|path| ReleaseId::from_path(path).ok());
    let mut versions: Vec<String> = ids.map(|(id, _)| id.version.to_string()).collect();
    versions.dedup();
    versions
}

/// Builds the response to a retire request, from the target `paths` of the retired releases.
pub(crate) fn retire_view(
    product: &Product,
    paths: &[String],
    view: &CatalogView,
    timestamp_version: Option<u64>,
) -> RetireView {
    let expires_at = view.trusted.role(&RoleName::releases(product)).map(|role| role.expires);
    RetireView { schema: Schema, product: product.clone(), retired: versions(paths), expires_at, timestamp_version }
}
