//! Tests of the command line as a whole: parsing, requests and exit codes.

use std::num::NonZeroU32;
use std::path::Path;

use updraft_api::client::ApiClient;
use updraft_api::members::TicketRequest;
use updraft_api::messages::{
    ApiRequest, ApiResponse, ErrorBody, ErrorCode, EventView, ProgressPhase, RequestProgress, ResponseLine,
};
use updraft_api::results::RevokeView;
use updraft_api::routes;
use updraft_api::test_util::{sample_equivocation, sample_revocation, sample_status};
use updraft_platform::local;
use updraft_protocol::ticket::Ticket;

use super::output::capture;
use super::*;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(std::iter::once("updraft").chain(line.split_whitespace()))
}

/// Runs a command against a node that responds to its one request with `lines`.
fn against_node(
    line: &str,
    lines: Vec<ResponseLine<ApiResponse>>,
) -> (Result<ExitCode, CommandError>, ApiRequest, String, String) {
    use std::io::{Read as _, Write as _};

    let dir = tempfile::tempdir().expect("a directory");
    let listener = local::bind(dir.path()).expect("binds");
    let node = std::thread::spawn(move || {
        let mut request = vec![0; 16 * 1024];
        // A short request arrives whole. Some commands first check whether a node is running.
        let asked = listener.incoming().take(2).find_map(|stream| {
            let mut stream = stream.expect("accepts");
            let length = stream.read(&mut request).expect("reads");
            (length > 0).then_some((stream, length))
        });
        let (mut stream, length) = asked.expect("a request");
        for line in lines {
            stream.write_all(&line.encode()).expect("writes");
        }
        let request = str::from_utf8(&request[..length]).expect("UTF-8");
        let (head, body) = request.split_once("\r\n\r\n").expect("headers");
        let mut words = head.split(' ').map(str::to_owned);
        let mut word = || words.next().expect("a request line");
        routes::decode(&word(), &word(), body.as_bytes()).expect("a request")
    });
    let cli = parse(&format!("{line} --data-dir {}", dir.path().display())).expect("parses");
    let (mut output, out, err) = capture::output(cli.global.json);
    let result = dispatch(cli, &mut output);
    // If the command sent no request, the node must not wait for ever.
    let _ = (ApiClient::connect(dir.path()), ApiClient::connect(dir.path()));
    (result, node.join().expect("no panic"), out.text(), err.text())
}

fn without_node(line: &str, dir: &Path) -> (Result<ExitCode, CommandError>, String) {
    let cli = parse(&format!("{line} --data-dir {}", dir.display())).expect("parses");
    let (mut output, out, _) = capture::output(cli.global.json);
    (dispatch(cli, &mut output), out.text())
}

#[test]
fn the_description_of_the_command_line_is_sound() {
    description().debug_assert();
}

#[test]
fn a_commands_own_options_are_listed_first() {
    let mut all = description();
    all.build();
    let help = all.find_subcommand_mut("publish").expect("a command").render_help().to_string();
    let (own, common) = help.split_once("Options of every command:").expect("a part of its own");
    assert!(own.contains("--rollout") && !own.contains("--json") && common.contains("--json"), "{help}");
}

#[test]
fn status_as_json_is_the_view_on_one_line() {
    let view = sample_status();
    let (result, request, out, err) = against_node(
        "status --explain --json",
        vec![ResponseLine::Result(ApiResponse::Status(Box::new(view.clone())))],
    );
    assert_eq!(result.expect("answers"), ExitCode::Ok);
    assert_eq!(request, ApiRequest::Status { explain: true });
    assert_eq!(out, format!("{}\n", serde_json::to_string(&view).expect("serializable")));
    assert_eq!(err, "");
}

#[test]
fn a_status_with_an_equivocation_says_so_in_its_exit_code() {
    let mut view = sample_status();
    view.repository.equivocations.push(sample_equivocation());
    let (result, _, out, _) = against_node("status", vec![ResponseLine::Result(ApiResponse::Status(Box::new(view)))]);
    assert_eq!(result.expect("answers"), ExitCode::VerificationFailed);
    assert!(out.contains("two different timestamp files of version 7"), "{out}");
}

#[test]
fn channel_arguments_become_the_matching_request() {
    use updraft_api::channels::ChannelRequest;
    use updraft_api::fleet::FleetRequest;
    use updraft_engine::publish::policy::{ChannelChange, ChannelSettings, SettingUpdate};

    let error = || vec![ResponseLine::Error(ErrorBody::new(ErrorCode::NothingToDo, "so already"))];
    let asked = |line: &str| {
        let (result, request, ..) = against_node(line, error());
        assert_eq!(result.expect_err("refused").exit_code(), ExitCode::NothingToDo);
        request
    };
    let request = |channel: &str, change, dry_run| {
        let product = "editor".parse().expect("a name");
        let channel = channel.parse().expect("a name");
        ApiRequest::ChangeChannel(Box::new(ChannelRequest { product, channel, change, dry_run }))
    };
    let version = semver::Version::new(1, 1, 0);
    let settings = ChannelSettings {
        release: Some(version.clone()),
        rollout: Some("10@now,100@+1d".parse().expect("a schedule")),
        plan: Some(SettingUpdate::To("ring=lab@now,100@+1d".parse().expect("a schedule"))),
        allow_downgrade: Some(SettingUpdate::Off),
        halt_percent: Some(SettingUpdate::To(20)),
        halt_silence_s: Some(SettingUpdate::To(7_200)),
        max_head_age_s: Some(SettingUpdate::Off),
        ..ChannelSettings::default()
    };
    let typed = "channel set editor:beta --release 1.1.0 --rollout 10@now,100@+1d --plan ring=lab@now,100@+1d --allow-downgrade none --halt-threshold 20% --halt-silence 2h --max-head-age default --dry-run";
    assert_eq!(asked(typed), request("beta", ChannelChange::Set(settings), true));
    let promote = ChannelChange::Set(ChannelSettings { release: Some(version.clone()), ..ChannelSettings::default() });
    assert_eq!(asked("channel promote editor 1.1.0 --to stable"), request("stable", promote, false));
    assert_eq!(asked("channel back editor"), request("stable", ChannelChange::Rollback { to: None }, false));
    let back = ChannelChange::Rollback { to: Some(version.clone()) };
    assert_eq!(asked("channel back editor:beta --to 1.1.0"), request("beta", back, false));
    let pause = ChannelChange::Pause { reason: Some("broken".to_owned()) };
    assert_eq!(asked("channel pause editor --reason broken"), request("stable", pause, false));
    assert_eq!(asked("channel resume editor:beta"), request("beta", ChannelChange::Resume { version: None }, false));
    let resume = ChannelChange::Resume { version: Some(version.clone()) };
    assert_eq!(asked("channel resume editor 1.1.0"), request("stable", resume, false));
    assert_eq!(asked("channel advance editor"), request("stable", ChannelChange::Advance { version: None }, false));
    let by_clock =
        ChannelSettings { advance: Some(updraft_protocol::rollout::AdvanceMode::Clock), ..ChannelSettings::default() };
    assert_eq!(asked("channel set editor --advance clock"), request("stable", ChannelChange::Set(by_clock), false));
    assert_eq!(
        asked("channel yank editor 1.1.0 --undo"),
        request("stable", ChannelChange::Yank { version, undo: true }, false)
    );
    let machines = |text: &str| [text.parse().expect("machines")].into();
    let assign =
        ChannelChange::Assign { to: machines("site=berlin"), instead_of: ["viewer".parse().expect("a name")].into() };
    assert_eq!(asked("assign editor --to site=berlin --instead-of viewer"), request("stable", assign, false));
    let unassign = ChannelChange::Unassign { from: machines("all") };
    assert_eq!(asked("unassign editor:beta --all --dry-run"), request("beta", unassign, true));
    let request = FleetRequest { limit: 5, ..FleetRequest::default() };
    assert_eq!(asked("fleet --limit 5"), ApiRequest::Fleet(request.clone()));
    let label = Some("site=berlin".to_owned());
    let state = Some(updraft_api::fleet::MachineState::Failed);
    assert_eq!(
        asked("fleet --why --label site=berlin --state failed --limit 5"),
        ApiRequest::Fleet(FleetRequest { label, state, outdated: true, ..request })
    );
    for bad in [
        "channel set editor --halt-threshold 0",
        "channel set editor --halt-min-reports 0",
        "channel set editor --plan soon",
        "channel set editor --advance now",
        "channel yank editor one",
        "channel pause Editor",
        "assign editor",
        "assign editor --to berlin",
    ] {
        assert!(parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn membership_arguments_become_the_matching_request() {
    let asked = |line: &str| {
        let error = ErrorBody::new(ErrorCode::Error, "not now");
        against_node(line, vec![ResponseLine::Error(error)]).1
    };
    let label = |text: &str| text.parse().expect("a name");
    let editor = vec!["editor".parse().expect("a name")];
    let year = NonZeroU32::new(31_536_000);
    let ticket = TicketRequest {
        name: Some(label("acme")),
        products: vec!["editor".parse().expect("a name")],
        valid_for_s: year,
        member_for_s: NonZeroU32::new(600),
        once: true,
        ..TicketRequest::default()
    };
    let typed = "ticket --name acme --only editor --for 1y --members-for 10m --once";
    assert_eq!(asked(typed), ApiRequest::Ticket(ticket));
    assert_eq!(asked("ticket --guest"), ApiRequest::Ticket(TicketRequest { guest: true, ..TicketRequest::default() }));
    let stolen = RevokeRequest { machines: vec!["pc-7".to_owned()], keep_ticket: true, ..RevokeRequest::default() };
    assert_eq!(asked("revoke pc-7 --keep-ticket"), ApiRequest::Revoke(stolen));
    let posted = RevokeRequest { ticket: Some(label("acme")), keep_machines: true, ..RevokeRequest::default() };
    assert_eq!(asked("revoke --ticket acme --keep-machines"), ApiRequest::Revoke(posted));
    let token = TokenRequest { name: label("till-7"), products: editor, valid_for_s: year };
    assert_eq!(asked("token till-7 --only editor --for 1y"), ApiRequest::Token(token));
    assert_eq!(asked("guests on --all"), ApiRequest::Guests(updraft_api::members::GuestsRequest::all()));
    for bad in [
        "revoke",
        "revoke pc-7 --ticket acme",
        "revoke pc-7 --keep-machines",
        "revoke --ticket acme --keep-ticket",
        "ticket --guest --once",
        "ticket --for 0s",
        "token",
        "guests",
    ] {
        assert!(parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn a_new_ticket_goes_to_stdout_and_revoked_machines_to_stderr() {
    let view = sample_revocation();
    let lines = |view: &RevokeView| vec![ResponseLine::Result(ApiResponse::Revoke(view.clone()))];
    let (_, _, out, err) = against_node("revoke kiosk-4", lines(&view));
    assert_eq!(out, "updraft1:def\n");
    let id = view.machines[0].peer_id.short();
    assert!(err.starts_with(&format!("kiosk-4 ({id}) is revoked")) && !err.contains("warning"), "{err}");

    let offline = RevokeView { tickets: Vec::new(), warnings: vec!["nobody knows".to_owned()], ..view };
    let (_, _, out, err) = against_node("revoke kiosk-4", lines(&offline));
    assert!(out.is_empty() && err.ends_with("warning: nobody knows\n"), "{err}");
}

#[test]
fn a_stopped_seed_makes_tickets_and_closes_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let run = |line: &str| without_node(line, dir.path());
    let pass = |line: &str| {
        let (result, out) = run(line);
        result.expect(line);
        out.trim().parse::<Ticket>().expect("a ticket").pass
    };
    run("init --product editor --guests").0.expect("a new repository");
    assert_eq!(pass("ticket --guest"), None);
    let first = pass("ticket --name acme --only editor");
    assert!(first.is_some());
    assert_eq!(pass("ticket --name acme --only editor"), first, "until it is closed");
    run("revoke --ticket acme").0.expect("closed");
    assert_ne!(pass("ticket --name acme --only editor"), first);
    assert!(run("token till-7").0.is_ok());
    run("guests off").0.expect("signed");
    for refused in ["ticket --guest", "ticket --only viewer", "revoke pc-7", "guests off"] {
        run(refused).0.expect_err(refused);
    }
}

#[test]
fn commands_without_a_node_print_one_json_object_too() {
    const DOCS: &str = include_str!("../../../docs/commands.md");
    let dir = tempfile::tempdir().expect("a directory");
    let draft = format!("--renew --output {}", dir.path().join("root-2.json").display());
    for (command, more) in [
        ("init", "--product editor"),
        ("key generate", "spare"),
        ("key list", ""),
        ("config show", ""),
        ("config check", ""),
        ("doctor", ""),
        ("root draft", draft.as_str()),
    ] {
        let (result, out) = without_node(&format!("{command} {more} --json"), &dir.path().join("seed"));
        result.expect(command);
        let answer: serde_json::Map<String, serde_json::Value> = serde_json::from_str(&out).expect(command);
        assert_eq!(answer["schema"], 1, "{command}: {out}");
        let row = DOCS.lines().find(|line| line.starts_with(&format!("| `{command}` | `"))).expect(command);
        let is_listed = |key: &String| key == "schema" || row.contains(&format!("`{key}`"));
        assert!(answer.keys().all(is_listed), "docs/commands.md lacks a field of {command}: {out}");
    }
}

#[test]
fn no_key_is_made_for_a_role_that_does_not_exist() {
    let dir = tempfile::tempdir().expect("a directory");
    without_node("init --product editor", dir.path()).0.expect("a new repository");
    let keys = || std::fs::read_dir(dir.path().join("keys")).expect("readable").count();
    let before = keys();
    without_node("key rotate editor --yes", dir.path()).0.expect_err("the role is releases-editor");
    assert_eq!(keys(), before);
}

#[test]
fn a_copy_to_a_stick_that_is_not_mounted_says_what_to_do() {
    let dir = tempfile::tempdir().expect("a directory");
    let typed = format!("mirror {}", dir.path().join("stick").display());
    let error = without_node(&typed, dir.path()).0.expect_err("it is not there");
    assert!(error.hint().is_some_and(|hint| hint.starts_with("mount")), "{error}");
}

#[test]
fn without_a_terminal_the_option_with_the_new_passphrase_is_named() {
    let dir = tempfile::tempdir().expect("a directory");
    without_node("key generate spare", dir.path()).0.expect("made");
    let error = without_node("key passphrase spare", dir.path()).0.expect_err("nobody can be asked");
    assert!(error.hint().is_some_and(|hint| hint.contains("--new-passphrase-file")), "{error}");
}

#[test]
fn progress_goes_to_stderr_and_never_to_stdout() {
    let progress = ResponseLine::Progress(RequestProgress::local(ProgressPhase::Staging, 1, Some(2)));
    let error = ErrorBody::new(ErrorCode::RolledBack, "editor 1.1.0 failed its health check")
        .with_hint("see `updraft history`");
    let (result, request, out, err) =
        against_node("install editor@1.1.0 --now", vec![progress, ResponseLine::Error(error)]);
    assert_eq!(result.expect_err("failed").exit_code(), ExitCode::RolledBack);
    let product = "editor".parse().expect("a name");
    assert_eq!(request, ApiRequest::Install { product, version: Some(semver::Version::new(1, 1, 0)), now: true });
    assert_eq!(out, "");
    assert_eq!(err, "staging 50 %, 1 B of 2 B\n");
}

#[test]
fn events_are_a_json_object_a_line_and_losses_go_to_stderr() {
    let event = |seq| {
        ResponseLine::Event(EventView {
            seq,
            at: updraft_protocol::time::UtcTime::from_unix(0),
            kind: "peer_connected".to_owned(),
            product: None,
            version: None,
            peer: None,
            text: "hello\u{1b}[2J".to_owned(),
            fields: serde_json::Map::new(),
        })
    };
    let lines = || vec![event(1), ResponseLine::Dropped(3), event(5), ResponseLine::Result(ApiResponse::Done {})];
    let (_, _, out, err) = against_node("events --json", lines());
    assert_eq!(out.lines().count(), 2);
    assert!(out.starts_with(r#"{"seq":1,"at":"1970-01-01T00:00:00Z","kind":"peer_connected""#), "{out}");
    assert!(err.contains("3 events were lost"), "{err}");
    let (_, _, out, _) = against_node("events", lines());
    assert!(out.starts_with("1970-01-01T00:00:00Z  peer_connected        hello\u{fffd}[2J\n"), "{out}");
}

#[test]
fn without_a_node_inspecting_commands_end_with_8() {
    let dir = tempfile::tempdir().expect("a directory");
    for line in ["status", "peers", "releases", "fetch a", "install a", "rollback a --yes", "history", "events -f"] {
        let error = without_node(line, dir.path()).0.expect_err(line);
        assert_eq!(error.exit_code(), ExitCode::NodeUnreachable, "{line}");
        assert!(error.to_string().contains("control.sock"), "{error}");
        assert!(error.hint().is_some_and(|hint| hint.contains("updraft peer --join")), "{line}");
    }
}

#[test]
fn a_rollback_without_terminal_and_yes_asks_for_yes() {
    let dir = tempfile::tempdir().expect("a directory");
    let error = without_node("rollback editor", dir.path()).0.expect_err("nobody to ask");
    assert_eq!(error.exit_code(), ExitCode::Usage);
    assert!(error.hint().is_some_and(|hint| hint.contains("--yes")));
}

#[test]
fn invalid_arguments_are_rejected_while_parsing() {
    for line in [
        "",
        "fly",
        "seed --listen 0.0.0.0:1",
        "seed --http 8888",
        "peer --subscribe editor",
        "peer --subscribe Editor=/opt",
        "peer --done-file /tmp/x",
        "peer --fetch editor",
        "publish /tmp",
        "publish /tmp --product a --version 1",
        "publish /tmp --product a --version 1.0.0 --level 23",
        "ticket --address /ip4/0.0.0.0/tcp/1",
        "fetch a@b",
        "history -n 0",
        "completions sushi",
        "config show --role king",
    ] {
        let error = parse(line).expect_err(line);
        assert_eq!(error.exit_code(), 2, "{line}");
    }
}

#[test]
fn a_version_of_a_release_is_not_the_version_of_the_program() {
    let cli = parse("publish /tmp --product a --version 1.2.3").expect("parses");
    let CliCommand::Publish(args) = cli.command else { panic!("another command") };
    let (request, _) = args.request().expect("valid");
    assert_eq!(request.version, semver::Version::new(1, 2, 3));
    assert_eq!(
        (request.channel.as_str(), request.platform.as_str(), request.level),
        ("stable", "any", updraft_archive::DEFAULT_LEVEL)
    );
}

#[test]
fn a_publish_is_validated_before_any_request() {
    let dir = tempfile::tempdir().expect("a directory");
    let notes = dir.path().join("notes");
    std::fs::write(&notes, "x".repeat(64 * 1024 + 1)).expect("writes");
    let dir = dir.path().display();
    for line in [
        format!("publish {dir}/nothing --product a --version 1.0.0"),
        format!("publish {dir} --product a --version 1.0.0 --notes {dir}/notes"),
        format!("publish {dir} --product a --version 1.0.0 --notes {dir}/none"),
        format!("publish {dir} --product a --version 1.0.0 --min-from 1.0.0"),
    ] {
        let is_usage = match parse(&line).map(|cli| cli.command) {
            Ok(CliCommand::Publish(args)) => args.request().is_err_and(|error| error.exit_code() == ExitCode::Usage),
            Ok(_) => false,
            Err(error) => error.exit_code() == 2,
        };
        assert!(is_usage, "{line}");
    }
}

#[test]
fn a_publish_goes_through_the_running_seed_with_an_absolute_path() {
    let error = ErrorBody::new(ErrorCode::Usage, "editor 1.0.0 exists already");
    let release = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(release.path(), "a program").expect("writes");
    let up = "../".repeat(std::env::current_dir().expect("there is one").components().count() - 1);
    let relative = format!("{up}{}", release.path().strip_prefix("/").expect("absolute").display());
    let typed = format!("publish {relative} --product editor --version 1.0.0");
    let (result, request, _, _) = against_node(&typed, vec![ResponseLine::Error(error)]);
    assert_eq!(result.expect_err("refused").exit_code(), ExitCode::Usage);
    let ApiRequest::Publish(request) = request else { panic!("another request") };
    assert!(request.path.is_absolute());
}

#[test]
fn a_peers_flags_become_its_configuration() {
    let cli = parse(
        "peer --data-dir /nonexistent/d --subscribe a=/opt/a --mirror b:beta --listen /ip4/127.0.0.1/tcp/0 --http 127.0.0.1:0 \
         --fetch c@1.0.0=/tmp/c --done-file /tmp/done",
    )
    .expect("parses");
    let CliCommand::Peer(args) = cli.command else { panic!("another command") };
    let flags = args.follow.settings(args.node, &cli.global).expect("valid");
    let config = updraft_config::load(flags).expect("valid").config;
    let subscriptions: Vec<_> = config.subscriptions.iter().map(ToString::to_string).collect();
    assert_eq!(subscriptions, ["a:stable=/opt/a", "b:beta"]);
    assert_eq!(config.listen, ["/ip4/127.0.0.1/tcp/0"]);
    assert_eq!(config.http.map(|a| a.port()), Some(0));
    assert_eq!(args.fetch.map(|f| f.output), Some("/tmp/c".into()));
    assert_eq!(args.done_file, Some("/tmp/done".into()));
}

#[test]
fn a_configuration_file_that_is_wrong_or_cannot_be_read_ends_with_2() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join(updraft_config::CONFIG_NAME);
    assert!(without_node("config check", dir.path()).1.contains("the defaults apply"));
    std::fs::write(&file, "lisen = []\n").expect("writes");
    let error = without_node("config check", dir.path()).0.expect_err("invalid");
    assert_eq!(error.exit_code(), ExitCode::Usage);
    assert!(error.to_string().ends_with("updraft.toml:1: unknown key 'lisen'; did you mean 'listen'?"), "{error}");
    std::fs::remove_file(&file).expect("removes");
    std::fs::create_dir(&file).expect("creates");
    assert_eq!(without_node("config check", dir.path()).0.expect_err("no file").exit_code(), ExitCode::Usage);
}

#[test]
fn completions_and_manual_name_every_command() {
    let dir = tempfile::tempdir().expect("a directory");
    let names: Vec<_> = description().get_subcommands().map(|c| c.get_name().to_owned()).collect();
    let (_, script) = without_node("completions bash", dir.path());
    let (_, page) = without_node("man", dir.path());
    for name in &names {
        assert!(script.contains(name.as_str()), "{name}");
        assert!(page.contains(name.as_str()), "{name}");
    }
    let pages = dir.path().join("man1");
    let cli = parse(&format!("man --dir {}", pages.display())).expect("parses");
    let (mut output, _, _) = capture::output(false);
    dispatch(cli, &mut output).expect("writes");
    assert!(pages.join("updraft.1").exists());
    assert!(pages.join("updraft-config-show.1").exists());
}

#[test]
fn a_demo_does_not_run_in_a_directory_that_is_in_use() {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("file"), "x").expect("writes");
    let cli = parse(&format!("demo --dir {}", dir.path().display())).expect("parses");
    let (mut output, _, _) = capture::output(false);
    assert_eq!(dispatch(cli, &mut output).expect_err("in use").exit_code(), ExitCode::Usage);
}
