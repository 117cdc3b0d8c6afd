//! `updraft config`: the effective settings of a node, and the source of each.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Value, json};
use updraft_api::views::Schema;
use updraft_config::{CONFIG_NAME, ConfigLayer, EffectiveConfig, NodeRole, SettingSource, SettingView};
use updraft_daemon::runtime::startup::inspect;

use super::{CommandError, ExitCode, GlobalArgs, Output};

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Show every setting and its source: default, file or flag
    Show(Box<ConfigShowArgs>),
    /// Validate the configuration file; exits with 2 if it is not valid
    Check,
}

#[derive(Debug, Args)]
pub(crate) struct ConfigShowArgs {
    /// The role of the node [default: from the file, or from the data directory]
    #[arg(long, value_name = "seed|peer")]
    pub role: Option<NodeRole>,
    /// Node flags, to preview their effect on the settings.
    #[command(flatten)]
    pub node: ConfigLayer,
}

/// Output of `updraft config show --json`.
#[derive(Debug, Serialize)]
struct ConfigView<'c> {
    schema: Schema,
    file: &'c Option<PathBuf>,
    values: &'c [SettingView],
}

/// Shows or validates the configuration.
pub(crate) fn run(command: ConfigCommand, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let default_role = Some(inspect::role(&global.data_dir()?));
    match command {
        ConfigCommand::Show(args) => {
            let args = *args;
            let effective =
                updraft_config::load(ConfigLayer { role: args.role, default_role, ..global.settings(args.node)? })?;
            let view = ConfigView { schema: Schema, file: &effective.file, values: &effective.values };
            output.print(&view, |_, _| render(&effective))?;
            output.warn_all(&effective.warnings);
        }
        ConfigCommand::Check => {
            let mut effective =
                updraft_config::load(ConfigLayer { default_role, ..global.settings(ConfigLayer::default())? })?;
            effective.warnings.extend(inspect::faulty_subscriptions(&effective.config));
            let EffectiveConfig { config, file, warnings, .. } = &effective;
            let view = json!({ "schema": 1, "file": file, "valid": true, "warnings": warnings });
            output.print(&view, |_, _| match file {
                Some(file) => format!("{} is valid\n", file.display()),
                None => format!("there is no {}; the defaults apply\n", config.data_dir.join(CONFIG_NAME).display()),
            })?;
            output.warn_all(&effective.warnings);
        }
    }
    Ok(ExitCode::Ok)
}

/// Renders the settings as an equivalent configuration file, each with its source in a comment. The data directory and
/// unset values, which a file cannot express, are commented out.
fn render(config: &EffectiveConfig) -> String {
    let head = match &config.file {
        Some(file) => format!("# {}\n", file.display()),
        None => "# no configuration file\n".to_owned(),
    };
    head + &render_toml(config.values.iter(), |source| format!("  # {source}"))
}

/// Renders settings as TOML. `remark` returns the text to append to a setting, given the setting's source.
pub(super) fn render_toml<'v>(
    values: impl Iterator<Item = &'v SettingView>,
    remark: impl Fn(SettingSource) -> String,
) -> String {
    let mut text = String::new();
    let is_table = |value: &Value| value.as_array().is_some_and(|rows| rows.iter().any(Value::is_object));
    // Tables come last, because TOML treats every later key as part of the table.
    let (tables, values): (Vec<_>, Vec<_>) = values.partition(|row| is_table(&row.value));
    for SettingView { key, value, source } in values {
        let comment = if value.is_null() || *key == "data_dir" { "# " } else { "" };
        let shown = if value.is_null() { "\"\"".to_owned() } else { toml(value) };
        let _ = writeln!(text, "{comment}{key} = {shown}{}", remark(*source));
    }
    for SettingView { key, value, source } in tables {
        for row in value.as_array().into_iter().flatten() {
            let _ = write!(text, "\n[[{key}]]{}\n", remark(*source));
            for (key, value) in row.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
                let _ = writeln!(text, "{key} = {}", toml(value));
            }
        }
    }
    text
}

/// Renders a value as inline TOML.
fn toml(value: &Value) -> String {
    let mut text = String::new();
    value.serialize(toml::ser::ValueSerializer::new(&mut text)).expect("a setting has no null in it");
    text
}

#[cfg(test)]
mod tests {
    use updraft_config::SubscriptionConfig;
    use updraft_config::text::{EgressBudget, ListenAddress, RateLimit};

    use super::*;

    fn effective() -> EffectiveConfig {
        updraft_config::load(ConfigLayer {
            data_dir: Some("/nonexistent/updraft".into()),
            listen: Some(vec![ListenAddress("/ip4/127.0.0.1/tcp/1".to_owned())]),
            platform: Some("linux-x86_64".parse().expect("a name")),
            upload_limit: Some(RateLimit(Some(5 << 20))),
            egress_budget: Some(EgressBudget(Some(120))),
            web_seeds: Some(vec!["https://cdn.example.com".parse().expect("valid")]),
            subscriptions: Some(vec![
                SubscriptionConfig::parse_install("editor=/opt/a \"b\"").expect("valid"),
                SubscriptionConfig::parse_mirror("kiosk:beta").expect("valid"),
            ]),
            ..ConfigLayer::default()
        })
        .expect("valid")
    }

    /// A test of `config` checks that every setting is shown.
    #[test]
    fn a_value_is_shown_with_its_source() {
        let shown = render(&effective());
        assert!(
            shown.starts_with("# no configuration file\n# data_dir = \"/nonexistent/updraft\"  # flag\n"),
            "{shown}"
        );
        for line in [
            "role = \"peer\"  # default",
            "# ticket = \"\"  # default",
            "listen = [\"/ip4/127.0.0.1/tcp/1\"]  # flag",
            "labels = {}  # default",
            "upload_limit = \"5MiB/s\"  # flag",
            "egress_budget = 1.2  # flag",
        ] {
            assert!(shown.lines().any(|shown| shown == line), "no line {line} in {shown}");
        }
        let tables = "

[[subscriptions]]  # flag
channel = \"stable\"
directory = '/opt/a \"b\"'
product = \"editor\"

[[subscriptions]]  # flag
channel = \"beta\"
product = \"kiosk\"
";
        assert!(shown.ends_with(tables), "{shown}");
    }

    #[test]
    fn the_output_is_an_equivalent_configuration_file() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join(CONFIG_NAME), render(&effective())).expect("writes");
        let flags = ConfigLayer { data_dir: Some(dir.path().to_owned()), ..ConfigLayer::default() };
        let read = updraft_config::load(flags).expect("valid").config;
        let mut shown = effective().config;
        shown.data_dir = dir.path().to_owned();
        assert_eq!(read, shown);
    }

    #[test]
    fn activation_settings_are_shown_as_they_are_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = "[[subscriptions]]\nproduct = \"editor\"\ndirectory = \"/opt/editor\"\nactivate = [\"/bin/start\", \"a \\\"b\\\"\"]\nmax_attempts = 5\nhealth = { http = \"http://[::1]:8080/\", probation = \"5m\" }\n\n[[subscriptions]]\nproduct = \"kiosk\"\ndirectory = \"/opt/kiosk\"\nrestart = \"kiosk\"\n";
        let load = |text: &str| {
            std::fs::write(dir.path().join(CONFIG_NAME), text).expect("writes");
            updraft_config::load(ConfigLayer { data_dir: Some(dir.path().to_owned()), ..ConfigLayer::default() })
                .expect("valid")
        };
        let first = load(text);
        let shown = render(&first);
        assert!(shown.contains("restart = \"kiosk.service\"\n"), "{shown}");
        assert!(shown.contains("probation = \"5m\""), "{shown}");
        assert_eq!(load(&shown).config, first.config);
    }

    #[test]
    fn windows_are_shown_as_they_are_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = "time_zone = \"+01:00\"\n\n[[limit_windows]]\ndays = \"mon-fri\"\nfrom = \"22:00\"\nto = \"06:00\"\nupload = \"0\"\n\n[[maintenance_windows]]\nfrom = \"02:00\"\nto = \"04:00\"\n";
        let load = |text: &str| {
            std::fs::write(dir.path().join(CONFIG_NAME), text).expect("writes");
            updraft_config::load(ConfigLayer { data_dir: Some(dir.path().to_owned()), ..ConfigLayer::default() })
                .expect("valid")
        };
        let first = load(text);
        let shown = render(&first);
        assert!(
            shown.contains(
                "[[limit_windows]]  # file\ndays = \"mon-fri\"\nfrom = \"22:00\"\nto = \"06:00\"\nupload = \"0\"\n"
            ),
            "{shown}"
        );
        assert!(shown.contains("[[maintenance_windows]]  # file\ndays = \"daily\"\nfrom = \"02:00\"\n"), "{shown}");
        assert_eq!(load(&shown).config, first.config);
    }

    #[test]
    fn the_json_form_has_typed_values() {
        let text = serde_json::to_string(&effective().values).expect("serializable");
        assert!(text.starts_with(r#"[{"key":"data_dir","value":"/nonexistent/updraft","source":"flag"},{"key":"role","value":"peer","source":"default"}"#), "{text}");
        assert!(text.contains(r#"{"key":"max_peers","value":64,"source":"default"}"#), "{text}");
    }
}
