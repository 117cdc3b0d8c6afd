//! Tests of precedence (flags over file over defaults) and of validation.

use clap::{Args as _, Command};
use updraft_engine::install::Builds;

use super::settings::APPLIED_AT_RUNTIME;
use super::*;

mod schema;

fn source(effective: &EffectiveConfig, key: &str) -> SettingSource {
    effective.values.iter().find(|setting| setting.key == key).expect("a setting").source
}

fn with_file(text: &str, flags: ConfigLayer) -> Result<EffectiveConfig, ConfigError> {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join(CONFIG_NAME), text).expect("writes");
    load(ConfigLayer { data_dir: Some(dir.path().to_owned()), ..flags })
}

fn without_file(flags: ConfigLayer) -> EffectiveConfig {
    load(ConfigLayer { data_dir: Some("/nonexistent/updraft".into()), ..flags }).expect("defaults are valid")
}

#[test]
fn a_node_listens_on_both_families_and_both_transports_by_default() {
    assert_eq!(
        without_file(ConfigLayer::default()).config.listen,
        ["/ip4/0.0.0.0/tcp/4880", "/ip4/0.0.0.0/udp/4880/quic-v1", "/ip6/::/tcp/4880", "/ip6/::/udp/4880/quic-v1"]
    );
}

#[test]
fn an_external_address_of_tcp_brings_that_of_quic() {
    let found = with_file("external = [\"/dns4/example.org/tcp/4880\"]", ConfigLayer::default()).expect("valid");
    let expected = ["/dns4/example.org/tcp/4880", "/dns4/example.org/udp/4880/quic-v1"];
    assert_eq!(found.config.external, expected);
}

#[test]
fn only_a_seed_has_an_http_server_by_default_and_it_is_loopback() {
    let seed = without_file(ConfigLayer { role: Some(NodeRole::Seed), ..ConfigLayer::default() });
    assert_eq!(seed.config.http, Some("127.0.0.1:8888".parse().expect("an address")));
    assert_eq!(without_file(ConfigLayer::default()).config.http, None);
}

#[test]
fn a_setting_without_effect_is_reported_with_the_reason() {
    let warnings = |text: &str, flags: ConfigLayer| with_file(text, flags).expect("valid").warnings;
    let seed = || ConfigLayer { default_role: Some(NodeRole::Seed), ..ConfigLayer::default() };
    let mirror = "\n[[subscriptions]]\nproduct = \"app\"\n";
    for (text, flags, expected) in [
        ("cache_limit = \"1GiB\"", seed(), "cache_limit has no effect: a seed"),
        ("cache_limit = \"1GiB\"", ConfigLayer::default(), "`keep_releases` of 3"),
        ("egress_budget = 1.2", ConfigLayer::default(), "only a seed"),
        ("lan_exempt = true", ConfigLayer::default(), "`upload_limit`"),
        ("time_zone = \"UTC\"", ConfigLayer::default(), "no `maintenance_windows`"),
    ] {
        let found = warnings(text, flags);
        assert!(found.len() == 1 && found[0].contains(expected), "{text}: {found:?}");
    }
    let nothing: [String; 0] = [];
    assert_eq!(warnings("egress_budget = 1.2", seed()), nothing);
    assert_eq!(
        warnings(&format!("cache_limit = \"1GiB\"\nkeep_releases = 3{mirror}"), ConfigLayer::default()),
        nothing
    );
    assert_eq!(warnings("", ConfigLayer::default()), nothing, "defaults are nobody's setting");
}

#[test]
fn off_is_off() {
    let flags = ConfigLayer { role: Some(NodeRole::Seed), http: Some(SocketOrOff(None)), ..ConfigLayer::default() };
    assert_eq!(without_file(flags).config.http, None);
    let seed = with_file("role = \"seed\"\nhttp = \"off\"\n", ConfigLayer::default()).expect("valid");
    assert_eq!(seed.config.http, None);
    assert_eq!(source(&seed, "http"), SettingSource::File);
}

#[test]
fn flags_override_the_file_and_the_file_overrides_defaults() {
    let text = "max_peers = 10\nmdns = true\n";
    let flags = ConfigLayer { max_peers: Some(20), ..ConfigLayer::default() };
    let effective = with_file(text, flags).expect("valid");
    assert_eq!((effective.config.settings.max_peers, source(&effective, "max_peers")), (20, SettingSource::Flag));
    assert_eq!((effective.config.mdns, source(&effective, "mdns")), (true, SettingSource::File));
    assert_eq!(
        (effective.config.settings.keep_releases, source(&effective, "keep_releases")),
        (2, SettingSource::Default)
    );
    assert_eq!(source(&effective, "data_dir"), SettingSource::Flag);
}

#[test]
fn a_seeds_directory_is_not_run_as_a_peer_by_accident() {
    let flags = ConfigLayer { role: Some(NodeRole::Peer), ..ConfigLayer::default() };
    let error = with_file("role = \"seed\"\n", flags).expect_err("contradiction");
    assert!(error.to_string().contains("run `updraft seed`"), "{error}");
}

#[test]
fn subscriptions_parse_with_and_without_channel() {
    let install = SubscriptionConfig::parse_install("editor:beta=/opt/editor").expect("valid");
    assert_eq!(install.to_string(), "editor:beta=/opt/editor");
    let mirror = SubscriptionConfig::parse_mirror("editor").expect("valid");
    assert_eq!(mirror.to_string(), "editor:stable");
    for bad in ["editor", "editor=", "=/opt", "Editor=/opt", "editor:=/opt"] {
        assert!(SubscriptionConfig::parse_install(bad).is_err(), "{bad}");
    }
    let relative = SubscriptionConfig::parse_install("editor=here").expect("valid");
    assert!(relative.directory.expect("a directory").is_absolute());
}

#[test]
fn subscriptions_on_the_command_line_that_drop_a_health_check_of_the_file_are_warned_of() {
    let file = "[[subscriptions]]\nproduct = \"editor\"\ndirectory = \"/opt/editor\"\nrestart = \"editor\"\n\n\
                [[subscriptions]]\nproduct = \"kiosk\"\ndirectory = \"/opt/kiosk\"\n";
    let flags = || ConfigLayer {
        subscriptions: Some(vec![SubscriptionConfig::parse_install("editor=/opt/editor").expect("valid")]),
        ..ConfigLayer::default()
    };
    let warned = with_file(file, flags()).expect("valid");
    assert_eq!(warned.warnings.len(), 1, "{:?}", warned.warnings);
    assert!(warned.warnings[0].contains("serving editor has no effect"), "{:?}", warned.warnings);
    assert!(with_file(file, ConfigLayer::default()).expect("valid").warnings.is_empty());
    assert!(without_file(flags()).warnings.is_empty());
}

#[test]
fn install_directories_must_not_overlap() {
    let with = |specs: &[&str]| {
        let subscriptions = specs.iter().map(|s| SubscriptionConfig::parse_install(s).expect("valid")).collect();
        load(ConfigLayer {
            data_dir: Some("/var/lib/updraft".into()),
            subscriptions: Some(subscriptions),
            ..ConfigLayer::default()
        })
    };
    assert!(with(&["a=/opt/a", "b=/opt/b"]).is_ok());
    for bad in [
        &["a=/opt/a", "a=/opt/a"][..],
        &["a=/opt/a", "b=/opt/a"],
        &["a=/opt/a", "b=/opt/a/b"],
        &["a=/var/lib/updraft/a"],
        &["a=/var"],
    ] {
        assert!(matches!(with(bad), Err(ConfigError::Conflict(_))), "{bad:?}");
    }
}

#[test]
fn numbers_out_of_range_are_refused() {
    for text in
        ["max_peers = 0", "max_peers = 5000", "keep_releases = 1", "keep_releases = 5000", "adopt_wait_seconds = 601"]
    {
        assert!(matches!(with_file(text, ConfigLayer::default()), Err(ConfigError::Conflict(_))), "{text}");
    }
}

#[test]
fn this_platform_is_a_valid_name() {
    assert!(this_platform().as_str().contains('-'));
}

#[test]
fn a_health_check_of_a_release_that_nothing_starts_is_warned_of() {
    let warnings = |keys: &str| {
        let text = format!("[[subscriptions]]\nproduct = \"editor\"\ndirectory = \"/opt/editor\"\n{keys}\n");
        with_file(&text, ConfigLayer::default()).expect("valid").warnings
    };
    let health = "health = { http = \"http://127.0.0.1:1/\" }";
    assert!(warnings(health)[0].contains("neither `restart` nor `activate`"));
    assert!(warnings(&format!("restart = \"editor\"\n{health}")).is_empty());
}

/// All setting keys, taken from serde's error about an unknown one.
fn keys() -> Vec<String> {
    let told = serde_json::from_str::<ConfigLayer>(r#"{"-":0}"#).expect_err("unknown").to_string();
    told.split('`').skip(3).step_by(2).map(ToOwned::to_owned).collect()
}

/// `docs/settings.md` has a row for each setting, with its default, and with its flag if that has another name.
#[test]
fn every_setting_is_documented() {
    const DOCS: &str = include_str!("../../../docs/settings.md");
    let defaults = without_file(ConfigLayer::default()).values;
    let flags = ConfigLayer::augment_args(Command::new("updraft"));
    for key in keys().iter().map(String::as_str) {
        let row = format!("| `{key}` |");
        let table = format!("`[[{key}]]`");
        let row = DOCS.lines().find(|line| line.starts_with(&row) || line.contains(&table));
        let row = row.unwrap_or_else(|| panic!("{key} has no row"));
        let flag = flags.get_arguments().find(|flag| flag.get_id() == key).and_then(|flag| flag.get_long());
        if let Some(flag) = flag.filter(|flag| *flag != key.replace('_', "-")) {
            assert!(row.contains(&format!("`--{flag}`")), "the row of {key} does not name --{flag}");
        }
        let default = &defaults.iter().find(|setting| setting.key == key).expect("every setting is shown").value;
        let default = default.as_str().map_or_else(|| default.to_string(), ToOwned::to_owned);
        // A list is described in words, and so is what depends on the machine.
        if !default.starts_with(['[', '{']) && default != "null" && !["ticket", "platform"].contains(&key) {
            assert!(row.contains(&default), "the row of {key} does not name its default, {default}");
        }
    }
    assert!(APPLIED_AT_RUNTIME.iter().all(|applied| keys().iter().any(|key| key == applied)));
}

#[test]
fn only_one_installed_tree_is_served_for_a_channel() {
    let with = |rows: &str| with_file(&format!("http = \"127.0.0.1:0\"\n{rows}"), ConfigLayer::default());
    let row = |more: &str| format!("[[subscriptions]]\nproduct = \"editor\"\nserve = true\n{more}\n");
    let one = row("directory = \"/opt/a\"");
    let other = row("directory = \"/opt/b\"\nchannel = \"beta\"");
    assert!(with(&one).expect("valid").warnings.is_empty());
    assert!(with_file(&one, ConfigLayer::default()).expect("valid").warnings[0].contains("the HTTP server is off"));
    assert!(with(&format!("{one}{other}")).is_ok());
    assert!(matches!(with(&format!("{one}{}", other.replace("beta", "stable"))), Err(ConfigError::Conflict(_))));
    assert!(matches!(with(&row("")), Err(ConfigError::Invalid { .. })), "it is only mirrored");
}

#[test]
fn only_a_mirror_has_builds_for_other_platforms() {
    let builds = |rows: &str| {
        let text = format!("[[subscriptions]]\nproduct = \"editor\"\n{rows}\n");
        with_file(&text, ConfigLayer::default()).map(|found| found.config.subscriptions[0].platforms.builds())
    };
    let windows: Platform = "windows-x86_64".parse().expect("a name");
    assert_eq!(builds("").expect("valid"), [Builds::Own]);
    assert_eq!(builds("platforms = \"all\"").expect("valid"), [Builds::All]);
    assert_eq!(builds("platforms = [\"windows-x86_64\"]").expect("valid"), [Builds::For(windows)]);
    for wrong in ["\"some\"", "[]", "[\"Windows\"]", "\"all\"\ndirectory = \"/opt/editor\""] {
        let error = builds(&format!("platforms = {wrong}")).expect_err("refused").to_string();
        assert!(error.contains("platforms"), "{wrong}: {error}");
    }
}
