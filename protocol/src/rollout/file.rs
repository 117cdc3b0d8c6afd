//! The layout of a channel file: the settings at its top level, and the state of the rollouts in one field.

use serde_json::{Map, Value};

use super::{ChannelPolicy, PolicyError};
use crate::canonical;
use crate::legacy::{self, FileWithPointer};

const ROLLOUTS: &str = "rollouts";
/// The fields of a policy that the file has in [`ROLLOUTS`].
const ROLLOUT_FIELDS: [&str; 5] = ["offers", "past", "pause", "advance", "has_reports"];

/// The JSON of a channel file, without its schema.
pub(super) fn write(policy: &ChannelPolicy) -> Value {
    let Value::Object(mut file) = canonical::value_of(policy) else { return Value::Null };
    let mut rollouts: Map<String, Value> = ROLLOUT_FIELDS.iter().filter_map(|name| file.remove_entry(*name)).collect();
    legacy::mark_without_pointer(&mut rollouts);
    file.insert(ROLLOUTS.to_owned(), rollouts.into());
    file.into()
}

/// Reads the JSON of a channel file, without its schema.
pub(super) fn read(file: Value) -> Result<ChannelPolicy, PolicyError> {
    let malformed = |error: serde_json::Error| PolicyError::Malformed(error.to_string());
    let FileWithPointer { pointer, mut rest } = serde_json::from_value(file).map_err(malformed)?;
    let rollouts = rest.remove(ROLLOUTS).unwrap_or_else(|| Map::new().into());
    let mut settings: ChannelPolicy = serde_json::from_value(rest.into()).map_err(malformed)?;
    let rollouts: ChannelPolicy = serde_json::from_value(rollouts).map_err(malformed)?;
    legacy::merge_selectors(&mut settings, &rollouts);
    let mut policy = ChannelPolicy {
        offers: rollouts.offers,
        past: rollouts.past,
        pause: rollouts.pause,
        advance: rollouts.advance,
        has_reports: rollouts.has_reports,
        recalled: &settings.recalled & &settings.yanked,
        ..settings
    };
    if !pointer.is_projection(&rollouts.unknown) {
        pointer.apply_to(&mut policy)?;
    }
    Ok(policy)
}
