//! Configuration reload: a running node rereads its file on request, and applies the settings that need no restart.
//!
//! An invalid configuration changes nothing. The flags that the node was started with stay in effect.

use updraft_config::settings::APPLIED_AT_RUNTIME;
use updraft_config::{ConfigLayer, EffectiveConfig, SettingView};
use updraft_daemon::runtime::RunningNode;
use updraft_platform::signals;

use super::run_node::cannot_listen;
use super::{CommandError, Output};

/// Reloads the configuration of a running node.
#[derive(Debug)]
pub(super) struct ConfigReloader {
    requests: signals::ReloadSignal,
    flags: ConfigLayer,
    in_effect: Vec<SettingView>,
}

/// The keys of the settings that a reload changed.
#[derive(Debug, Default, PartialEq, Eq)]
struct SettingChanges {
    applied: Vec<&'static str>,
    need_restart: Vec<&'static str>,
}

impl ConfigReloader {
    /// Starts listening for reload requests. `config` is the configuration that was loaded from `flags` and the file.
    /// Must be called inside a tokio runtime.
    pub(super) fn listen(flags: ConfigLayer, config: &EffectiveConfig) -> Result<Self, CommandError> {
        // This process may have switched to another user, whose default data directory differs.
        let flags = ConfigLayer { data_dir: Some(config.config.data_dir.clone()), ..flags };
        let requests = signals::ReloadSignal::listen().map_err(|error| cannot_listen(&error))?;
        Ok(Self { requests, flags, in_effect: config.values.clone() })
    }

    /// Waits for a reload request.
    pub(super) async fn requested(&mut self) {
        self.requests.recv().await;
    }

    /// Reloads the configuration and prints the outcome.
    pub(super) async fn run(&mut self, node: &RunningNode, output: &mut Output) {
        let effective = match updraft_config::load(self.flags.clone()) {
            Ok(effective) => effective,
            Err(error) => {
                return output
                    .warn(&format!("the configuration stays as it was, because the new one is not valid: {error}"));
            }
        };
        output.warn_all(&effective.warnings);
        let changes = self.apply(effective.values);
        node.configure(effective.config).await;
        let list = |keys: &[&str]| if keys.is_empty() { "nothing".to_owned() } else { keys.join(", ") };
        output.note(format_args!("configuration read again; changed: {}", list(&changes.applied)));
        if !changes.need_restart.is_empty() {
            output.warn(&format!("restart the node to apply the change of {}", list(&changes.need_restart)));
        }
    }

    fn apply(&mut self, new: Vec<SettingView>) -> SettingChanges {
        let mut changes = SettingChanges::default();
        for SettingView { key, value, .. } in new {
            let before = self.in_effect.iter_mut().find(|setting| setting.key == key);
            let Some(before) = before.filter(|before| before.value != value) else { continue };
            if APPLIED_AT_RUNTIME.contains(&key) {
                changes.applied.push(key);
                before.value = value;
            } else {
                changes.need_restart.push(key);
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use updraft_config::text::RateLimit;

    use super::*;

    #[tokio::test]
    async fn a_pending_restart_is_reported_on_every_reload() {
        let load = |flags: ConfigLayer| {
            updraft_config::load(ConfigLayer { data_dir: Some("/nonexistent/updraft".into()), ..flags }).expect("valid")
        };
        let mut reload =
            ConfigReloader::listen(ConfigLayer::default(), &load(ConfigLayer::default())).expect("signals arrive");
        assert_eq!(reload.flags.data_dir, Some("/nonexistent/updraft".into()));
        let other =
            ConfigLayer { mdns: Some(true), upload_limit: Some(RateLimit(Some(1 << 20))), ..ConfigLayer::default() };
        let changes = reload.apply(load(other.clone()).values);
        assert_eq!(changes, SettingChanges { applied: vec!["upload_limit"], need_restart: vec!["mdns"] });
        let changes = reload.apply(load(other).values);
        assert_eq!(changes, SettingChanges { applied: vec![], need_restart: vec!["mdns"] });
    }
}
