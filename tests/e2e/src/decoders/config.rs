//! The configuration file.

use std::path::Path;

use updraft_config::{ConfigError, EffectiveConfig};

/// A file is accepted and its values are within their bounds, or it is refused with an error that names a line.
pub fn config(bytes: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(bytes) else { return false };
    match EffectiveConfig::from_text(Path::new("/var/lib/updraft"), text) {
        Ok(effective) => {
            let config = effective.config;
            assert!((1..=4096).contains(&config.settings.max_peers) && config.settings.keep_releases >= 2);
            assert!(config.subscriptions.iter().all(|s| s.directory.as_ref().is_none_or(|d| d.is_absolute())));
            return true;
        }
        Err(ConfigError::Invalid { problem, .. }) => {
            let lines = text.matches('\n').count() + 1;
            assert!((1..=lines).contains(&problem.line) && !problem.text.is_empty(), "{problem:?}");
        }
        Err(ConfigError::Conflict(reason)) => assert!(!reason.is_empty()),
        Err(error) => panic!("no file was read: {error}"),
    }
    false
}
