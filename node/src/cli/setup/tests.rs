use updraft_config::text::{ListenAddress, RateLimit, SocketOrOff, TicketText};
use updraft_protocol::digest::Digest;

use super::*;

/// The file of a peer after `updraft setup` with these flags.
fn set_up(data_dir: &Path, flags: ConfigLayer) -> Result<String, CommandError> {
    let data_dir = Some(data_dir.to_owned());
    merged_text(&updraft_config::load(ConfigLayer { data_dir, role: Some(NodeRole::Peer), ..flags }).expect("valid"))
}

#[test]
fn the_flags_are_written_to_the_file() {
    let flags = ConfigLayer {
        data_dir: Some("/nonexistent/updraft".into()),
        role: Some(NodeRole::Peer),
        listen: Some(vec![ListenAddress("/ip4/127.0.0.1/tcp/1".to_owned())]),
        upload_limit: Some(RateLimit(Some(5 << 20))),
        labels: Some([("site".parse().expect("a key"), "berlin".parse().expect("a value"))].into()),
        assigned: Some(AssignedTemplate::packaged()),
        subscriptions: Some(vec![
            SubscriptionConfig::parse_install("editor=/opt/a \"b\"").expect("valid"),
            SubscriptionConfig::parse_mirror("kiosk:beta").expect("valid"),
        ]),
        ..ConfigLayer::default()
    };
    let config = updraft_config::load(flags.clone()).expect("valid");
    let file = updraft_config::file::parse(&merged_text(&config).expect("there is no file")).expect("valid");
    assert_eq!(ConfigLayer { data_dir: flags.data_dir.clone(), ..file }, flags);
}

#[test]
fn a_new_machine_trusts_loopback_only_if_that_is_set() {
    let scratch = tempfile::tempdir().expect("a directory");
    let trusts = |file: &str, has_run| {
        std::fs::write(scratch.path().join(CONFIG_NAME), file).expect("writable");
        let data_dir = Some(scratch.path().to_owned());
        let flags = ConfigLayer { data_dir, role: Some(NodeRole::Seed), ..ConfigLayer::default() };
        let text = merged_text(&load(flags, has_run).expect("valid")).expect("no conflict");
        EffectiveConfig::from_text(scratch.path(), &text).expect("valid").config.trust_loopback
    };
    let behind_proxy = "public_url = \"https://updates.example.org\"\n";
    assert!(!trusts("", false) && trusts("", true));
    assert!(!trusts(behind_proxy, true));
    assert!(trusts(&format!("{behind_proxy}trust_loopback = true\n"), false));
}

#[test]
fn flags_add_to_an_existing_file_and_change_nothing_in_it() {
    let scratch = tempfile::tempdir().expect("a directory");
    let file = scratch.path().join(CONFIG_NAME);
    let with = |flags| set_up(scratch.path(), flags);
    let mirror = |name| SubscriptionConfig::parse_mirror(name).expect("valid");
    let limit = Some(RateLimit(Some(5 << 20)));

    let old = "# ours\nhttp = \"off\"\n\n[[notify]]\ncommand = [\"logger\"]\n";
    std::fs::write(&file, old).expect("writable");
    let flags =
        ConfigLayer { upload_limit: limit, subscriptions: Some(vec![mirror("editor")]), ..ConfigLayer::default() };
    let new = with(flags.clone()).expect("nothing changes");
    let table = |name: &str| format!("\n[[subscriptions]]\nchannel = \"stable\"\nproduct = \"{name}\"\n");
    assert_eq!(new, format!("role = \"peer\"\nupload_limit = \"5MiB/s\"\n{old}{}", table("editor")));
    let edited = new + "platforms = \"all\"\n";
    std::fs::write(&file, &edited).expect("writable");
    assert_eq!(with(flags).expect("the same again"), edited);
    let subscriptions = Some(vec![mirror("editor"), mirror("viewer")]);
    let more = with(ConfigLayer { subscriptions, ..ConfigLayer::default() }).expect("one is new");
    assert_eq!(more, edited + &table("viewer"));

    let http = Some(SocketOrOff(Some(([127, 0, 0, 1], 8888).into())));
    let error = with(ConfigLayer { http, ..ConfigLayer::default() }).expect_err("another value");
    assert!(error.to_string().ends_with("`http`"), "{error}");
}

#[test]
fn another_ticket_of_the_repository_replaces_the_old_one_and_a_reprint_does_not() {
    let scratch = tempfile::tempdir().expect("a directory");
    let old = Ticket {
        repository: Digest::of(b"ours"),
        root_version: 2,
        root_sha256: Digest::of(b"root 2"),
        min_timestamp_version: 5,
        addresses: Vec::new(),
        web_seeds: Vec::new(),
        members_key: [7; 32],
        pass: None,
    };
    let with = |ticket: &Ticket| {
        set_up(scratch.path(), ConfigLayer { ticket: Some(TicketText(ticket.to_string())), ..ConfigLayer::default() })
    };
    let text = |ticket: &Ticket| format!("role = \"peer\"\nticket = '{ticket}' # of May\nmdns = true\n");
    std::fs::write(scratch.path().join(CONFIG_NAME), text(&old)).expect("writable");
    for reprint in [
        Ticket { min_timestamp_version: 9, ..old.clone() },
        Ticket { min_timestamp_version: 1, root_version: 1, root_sha256: Digest::of(b"root 1"), ..old.clone() },
    ] {
        assert_eq!(with(&reprint).expect("the same ticket"), text(&old));
    }
    for new in [
        Ticket { root_version: 3, root_sha256: Digest::of(b"root 3"), ..old.clone() },
        Ticket { web_seeds: vec!["https://cdn.example.org/".to_owned()], ..old.clone() },
        Ticket { members_key: [8; 32], ..old.clone() },
    ] {
        assert_eq!(with(&new).expect("a new one"), text(&new));
    }
    let error = with(&Ticket { repository: Digest::of(b"another"), ..old }).expect_err("another repository");
    assert!(error.to_string().ends_with("`ticket`"), "{error}");
    assert!(error.hint().is_some_and(|hint| hint.contains("another repository")), "{error}");
}

#[test]
fn labels_are_replaced_in_each_notation_and_the_rest_stays() {
    let scratch = tempfile::tempdir().expect("a directory");
    let file = scratch.path().join(CONFIG_NAME);
    let labels = Some([("site".parse().expect("a key"), "paris".parse().expect("a value"))].into());
    let flags = ConfigLayer { labels, ..ConfigLayer::default() };
    let above = "role = \"peer\" # labels\n";
    let below = "[[notify]]\ncommand = [\"labels\"]\n";
    let expected = format!("labels = {{ site = \"paris\" }}\n{above}{below}");
    for old in [
        "labels = { site = \"berlin\", ring = \"lab\" }\n",
        "labels = {\n  site = \"berlin\",\n}\n",
        "labels.site = \"berlin\"\n\"labels\".ring = \"lab\"\n",
        "[labels]\r\nsite = \"berlin\"\r\nring = \"lab\"\r\n",
        "[labels]\n",
    ] {
        std::fs::write(&file, format!("{above}{old}{below}")).expect("writable");
        assert_eq!(set_up(scratch.path(), flags.clone()).expect("replaced"), expected, "{old}");
    }
    std::fs::write(&file, &expected).expect("writable");
    assert_eq!(set_up(scratch.path(), flags).expect("the same again"), expected);
    assert_eq!(set_up(scratch.path(), ConfigLayer::default()).expect("no flag"), expected);
    let none = ConfigLayer { labels: Some([].into()), ..ConfigLayer::default() };
    assert_eq!(set_up(scratch.path(), none).expect("removed"), format!("labels = {{}}\n{above}{below}"));
}

#[test]
#[ignore = "needs root"]
fn root_creates_the_directories_of_its_command_line_and_none_of_the_nodes_file() {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

    let scratch = tempfile::tempdir().expect("a directory");
    std::fs::set_permissions(scratch.path(), std::fs::Permissions::from_mode(0o755)).expect("writable");
    let [data_dir, new, old, chosen] =
        ["data", "apps/new", "old", "system/node.service.d"].map(|name| scratch.path().join(name));
    for directory in [&data_dir, &old] {
        std::fs::create_dir(directory).expect("writable");
    }
    chown(&data_dir, Some(54_321), Some(54_321)).expect("root may");
    let prepared = |subscriptions| {
        let data_dir = Some(data_dir.clone());
        let flags = ConfigLayer { data_dir, role: Some(NodeRole::Peer), subscriptions, ..ConfigLayer::default() };
        prepare_directories(&updraft_config::load(flags).expect("valid"))
    };
    let named = |directory: &Path| {
        Some(vec![SubscriptionConfig::parse_install(&format!("app={}", directory.display())).expect("valid")])
    };
    prepared(named(&new)).expect("made");
    assert_eq!(std::fs::metadata(&new).expect("made").uid(), 54_321);
    let error = prepared(named(&old)).expect_err("it belongs to root");
    assert_eq!(error.exit_code(), ExitCode::Error);
    assert_eq!(std::fs::metadata(&old).expect("there").uid(), 0, "it stays as it is");
    let file = format!("[[subscriptions]]\nproduct = \"app\"\ndirectory = \"{}\"\n", chosen.display());
    std::fs::write(data_dir.join(CONFIG_NAME), file).expect("writable");
    prepared(None).expect_err("the node's user chose it");
    assert!(!chosen.exists());
}
