//! `updraft status`: the node's state, and the reason why an update is waiting.

use std::fmt::Write as _;

use clap::Args;
use updraft_api::messages::ApiRequest;
use updraft_api::traffic::{ArtifactView, LimitsView, TrafficView, format_copies};
use updraft_api::views::{
    GateVerdict, HeadView, InstallState, MemberRole, Reachability, ReachabilityView, RepositoryView, StatusView,
    SubscriptionView,
};
use updraft_engine::WebSeedView;
use updraft_engine::transfer::limits::EffectiveLimit;
use updraft_protocol::units::{bytes, duration, percent, rate};

use super::output::{Painter, Style, printable};
use super::table::{Cell, Table};
use super::{CommandError, ExitCode, GlobalArgs, Output, api, failover, gc};

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Show every gate (condition for an install), whether it is open, and when it may open
    #[arg(long)]
    pub explain: bool,
}

pub(crate) fn run(args: &StatusArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let view: StatusView = api::call(&global.data_dir()?, &ApiRequest::Status { explain: args.explain }, output)?;
    output.print(&view, render)?;
    // The exit code alerts scripts to a repository key that is compromised, or in use by two seeds.
    Ok(match (view.repository.equivocations.is_empty(), &view.second_seed) {
        (false, _) => ExitCode::VerificationFailed,
        (true, Some(_)) => ExitCode::Error,
        (true, None) => ExitCode::Ok,
    })
}

fn render(view: &StatusView, painter: Painter) -> String {
    let mut text = String::new();
    let mut fact = |name: &str, value: &str| {
        let _ = writeln!(text, "{}  {value}", painter.paint(Style::Bold, &format!("{name:<10}")));
    };
    let failover = view.failover.iter().flat_map(|view| failover::status_lines(view, painter));
    if view.is_standby() {
        fact("seed", &format!("on standby  updraft {}, up {}", printable(&view.version), duration(view.uptime_ms)));
        failover.for_each(|(name, value)| fact(&name, &value));
        return text;
    }
    fact(
        &view.role.to_string(),
        &format!("{}  updraft {}, up {}", printable(&view.peer_id), printable(&view.version), duration(view.uptime_ms)),
    );
    fact("repository", &repository(&view.repository, painter));
    fact("access", access(view));
    fact("head", &head(view.repository.head.as_ref(), painter));
    for equivocation in &view.repository.equivocations {
        fact("alarm", &painter.paint(Style::Bad, &printable(&equivocation.text)));
    }
    if let Some(text) = &view.second_seed {
        fact("alarm", &painter.paint(Style::Bad, &printable(text)));
    }
    failover.for_each(|(name, value)| fact(&name, &value));
    fact("peers", &peers(view.connected_peers, painter));
    if let Some(reachable) = reachable(&view.reachability, painter) {
        fact("reachable", &reachable);
    }
    if let Some(forwarded) = port_mapping(&view.reachability, painter) {
        fact("forwarded", &forwarded);
    }
    fact("listening", &printable(&listening(&view.listen)));
    if let Some(http) = &view.http {
        fact("http", &format!("http://{}/", printable(http)));
    }
    fact("transfer", &transfer(&view.transfer));
    fact("limits", &limits(&view.limits, painter));
    if let Some(disk) = &view.disk {
        fact("disk", &gc::disk_usage(disk));
    }
    for seed in &view.web_seeds {
        fact("web seed", &web_seed(seed, painter));
    }
    if !view.subscriptions.is_empty() {
        text.push('\n');
        text.push_str(&subscriptions(&view.subscriptions, painter));
    }
    for subscription in &view.subscriptions {
        // The table of subscriptions has printed the advice for the gate that blocks.
        let table = gates(subscription, painter);
        let is_new = |line: &&str| !line.starts_with("hint: ") || !text.contains(line);
        text += &table.split_inclusive('\n').filter(is_new).collect::<String>();
    }
    if !view.artifacts.is_empty() {
        text.push('\n');
        text.push_str(&artifacts(&view.artifacts, view.limits.egress_budget_percent, painter));
    }
    if !view.warnings.is_empty() {
        text.push('\n');
    }
    for warning in &view.warnings {
        let _ = writeln!(text, "{}: {}", painter.paint(Style::Warn, "warning"), printable(warning));
    }
    text
}

fn repository(repository: &RepositoryView, painter: Painter) -> String {
    if repository.fingerprint.is_empty() {
        return format!("{}, not reached yet", repository.id.short());
    }
    let id = painter.paint(Style::Dim, &format!("({}, root {})", repository.id.short(), repository.root_version));
    format!("{} {id}", printable(&repository.fingerprint))
}

fn access(view: &StatusView) -> &'static str {
    match (view.standing, view.repository.admits_guests) {
        (MemberRole::Guest, _) => "this node is a guest",
        (_, true) => "for everybody",
        (_, false) => "for members only",
    }
}

fn head(head: Option<&HeadView>, painter: Painter) -> String {
    let Some(head) = head else {
        return painter.paint(Style::Warn, "none yet: no peer has sent any");
    };
    let signed = format!("version {}, signed {} ago", head.timestamp_version, duration(head.age_ms));
    if head.fresh {
        format!("{signed}, {} until {}", painter.paint(Style::Good, "fresh"), head.expires_at)
    } else {
        let stale = painter.paint(Style::Bad, "not fresh");
        format!("{signed}, {stale} (valid until {}): nothing new is installed", head.expires_at)
    }
}

fn peers(connected: u64, painter: Painter) -> String {
    match connected {
        0 => painter.paint(Style::Warn, "no peer is connected"),
        1 => "1 connected".to_owned(),
        count => format!("{count} connected"),
    }
}

/// Describes how peers in other networks reach the node. `None` if the node has not met any.
fn reachable(view: &ReachabilityView, painter: Painter) -> Option<String> {
    match view.state {
        Reachability::Unknown => None,
        Reachability::Open => Some("from other networks".to_owned()),
        Reachability::Introduced => {
            let at = view.outer_address.as_ref().map(|address| format!(" at {}", printable(address)));
            let connected = view.introductions_connected;
            let failed = view.introductions_failed;
            let at = at.unwrap_or_default();
            Some(format!("by hole punching{at}: {connected} connected, {failed} failed"))
        }
        Reachability::Closed => {
            let text = "not for peers behind other routers; to help them, open the port of this node at the router";
            Some(painter.paint(Style::Warn, text))
        }
    }
}

/// Describes the result of port mapping (`map_port`).
fn port_mapping(view: &ReachabilityView, painter: Painter) -> Option<String> {
    let error =
        || Some(painter.paint(Style::Warn, &format!("no port: {}", printable(view.forwarding_error.as_ref()?))));
    view.forwarded_address.as_ref().map(|address| printable(address)).or_else(error)
}

fn web_seed(seed: &WebSeedView, painter: Painter) -> String {
    let mut text = format!("{}, {} received", printable(&seed.url), bytes(seed.bytes_in));
    if let Some(error) = &seed.error {
        let _ = write!(text, "; {}", painter.paint(Style::Warn, &printable(error)));
    }
    if let Some(until) = seed.rests_until {
        let _ = write!(text, "; backing off until {until}");
    }
    text
}

/// Summarises the traffic in both directions, including wasted bytes.
fn transfer(transfer: &TrafficView) -> String {
    let mut text = format!("{} in, {} out", bytes(transfer.bytes_in), bytes(transfer.bytes_out));
    for (count, what) in [
        (transfer.bytes_out_http, "out over HTTP"),
        (transfer.bytes_duplicate, "duplicate"),
        (transfer.bytes_rejected, "rejected"),
        (transfer.bytes_unsolicited, "unsolicited"),
        (transfer.bytes_reused, "reused"),
        (transfer.bytes_overhead_in.saturating_add(transfer.bytes_overhead_out), "overhead"),
    ] {
        if count > 0 {
            let _ = write!(text, ", {} {what}", bytes(count));
        }
    }
    text
}

fn limits(limits: &LimitsView, painter: Painter) -> String {
    let limit = |what: &str, limit: &EffectiveLimit| {
        let shown = match limit.bytes_per_second {
            None => format!("{what} unlimited"),
            Some(0) => painter.paint(Style::Warn, &format!("{what} paused")),
            Some(cap) => format!("{what} {}", rate(cap)),
        };
        // A direction that was never limited needs no reason.
        if limit.bytes_per_second.is_none() && limit.until.is_none() {
            return shown;
        }
        let until = limit.until.map(|until| format!(", until {until}")).unwrap_or_default();
        format!("{shown} ({}{until})", printable(&limit.why))
    };
    let mut text = format!("{}; {}", limit("upload", &limits.upload), limit("download", &limits.download));
    if limits.lan_exempt {
        text.push_str("; local peers are exempt");
    }
    if let Some(percent) = limits.egress_budget_percent {
        let _ = write!(text, "; at most {} copies of each artifact leave", format_copies(percent.into(), 100));
    }
    text
}

fn artifacts(rows: &[ArtifactView], budget: Option<u32>, painter: Painter) -> String {
    let mut table =
        Table::new(&["ARTIFACT", "SIZE", "DONE", "FROM SEEDS", "FROM PEERS", "FROM WEB", "WASTED", "SENT", "COPIES"]);
    for row in rows {
        let name = match (&row.product, &row.version, &row.patch_from) {
            (Some(product), Some(version), None) => format!("{product} {version}"),
            (Some(product), Some(version), Some(from)) => format!("{product} {from} to {version}"),
            _ => row.sha256.short(),
        };
        let wasted = row.bytes_duplicate.saturating_add(row.bytes_rejected);
        table.row(vec![
            Cell::new(name),
            Cell::number(bytes(row.size_bytes)),
            Cell::number(format!("{} %", percent(row.bytes_done, row.size_bytes))),
            Cell::number(bytes(row.bytes_from_seed)),
            Cell::number(bytes(row.bytes_from_peers)),
            Cell::number(bytes(row.bytes_from_web_seeds)),
            Cell::number(bytes(wasted)),
            Cell::number(bytes(row.bytes_sent)),
            Cell::new(sent(row, budget)),
        ]);
    }
    table.render(painter)
}

/// Formats how many copies of an artifact were uploaded, such as `1.05 of 1.20: 1.00 first, 0.05 again; 3.00 over
/// HTTP`. `budget` is the egress budget, in percent of one copy.
fn sent(row: &ArtifactView, budget: Option<u32>) -> String {
    let mut parts = Vec::new();
    let times = |bytes: u64| format_copies(bytes, row.size_bytes);
    if row.bytes_sent > 0 {
        let budget = budget.map(|percent| format!(" of {}", format_copies(percent.into(), 100))).unwrap_or_default();
        let again = row.bytes_sent.saturating_sub(row.bytes_sent_first);
        let all = times(row.bytes_sent);
        let first = times(row.bytes_sent_first);
        let again = times(again);
        parts.push(format!("{all}{budget}: {first} first, {again} again"));
    }
    if row.bytes_sent_http > 0 {
        parts.push(format!("{} over HTTP", times(row.bytes_sent_http)));
    }
    parts.join("; ")
}

/// Maximum number of listen addresses shown. `--json` has all.
const MAX_SHOWN_ADDRESSES: usize = 3;

/// Formats the listen addresses, loopback last. The peer id is left out, because the first line shows it.
fn listening(listen: &[String]) -> String {
    let short = listen.iter().map(|address| address.split("/p2p/").next().unwrap_or(address));
    let is_local = |address: &&str| address.starts_with("/ip4/127.") || address.starts_with("/ip6/::1/");
    let (local, mut short): (Vec<&str>, Vec<&str>) = short.partition(is_local);
    short.extend(local);
    let (shown, hidden) = short.split_at(short.len().min(MAX_SHOWN_ADDRESSES));
    match (shown.is_empty(), hidden.len()) {
        (true, _) => "nowhere".to_owned(),
        (false, 0) => shown.join(", "),
        (false, hidden) => format!("{}, and {hidden} more (--json shows all)", shown.join(", ")),
    }
}

fn subscriptions(rows: &[SubscriptionView], painter: Painter) -> String {
    let mut table = Table::new(&["PRODUCT", "CHANNEL", "INSTALLED", "OFFERED", "STATE", "DONE", "WHY"]);
    for row in rows {
        table.row(vec![
            Cell::new(row.product.as_str()),
            Cell::new(row.channel.as_str()),
            Cell::new(row.installed.as_deref().unwrap_or_default()),
            Cell::new(row.offered.as_deref().unwrap_or_default()),
            Cell::new(row.state.to_string()).styled(state_style(row.state)),
            Cell::number(download_progress(row)),
            Cell::reason(&state_reason(row)),
        ]);
    }
    table.render(painter)
}

/// Progress of the release's download. Empty once it is complete.
fn download_progress(row: &SubscriptionView) -> String {
    let progress = row.progress.filter(|progress| progress.bytes_done < progress.bytes_total);
    progress.map_or_else(String::new, |progress| {
        let done = progress.bytes_done;
        let total = progress.bytes_total;
        format!("{} % of {}, {}", percent(done, total), bytes(total), rate(progress.rate_bytes_per_second))
    })
}

fn state_style(state: InstallState) -> Style {
    match state {
        InstallState::Idle => Style::Plain,
        InstallState::Committed => Style::Good,
        InstallState::RollingBack | InstallState::Quarantined | InstallState::Unhealthy => Style::Bad,
        _ => Style::Bold,
    }
}

/// The one-sentence reason for a subscription's state.
fn state_reason(row: &SubscriptionView) -> String {
    if let Some(reason) = &row.reason {
        return reason.clone();
    }
    let when_current = if row.directory.is_none() { "fully mirrored" } else { "up to date" };
    match (&row.installed, &row.offered) {
        (_, None) => "the channel offers nothing for this platform".to_owned(),
        (Some(installed), Some(offered)) if installed == offered => when_current.to_owned(),
        _ => String::new(),
    }
}

fn gates(row: &SubscriptionView, painter: Painter) -> String {
    let Some(gates) = &row.gates else {
        return String::new();
    };
    let mut table = Table::new(&["  GATE", "VERDICT", "WHY", "MAY OPEN"]);
    for gate in gates {
        let (word, style) = match gate.verdict {
            GateVerdict::Open => ("open", Style::Good),
            GateVerdict::Waiting => ("waiting", Style::Warn),
            GateVerdict::Closed => ("closed", Style::Bad),
        };
        let name = Cell::new(format!("  {}", gate.gate));
        let opens_at = Cell::new(gate.opens_at.map_or_else(String::new, |time| time.to_string()));
        table.row(vec![name, Cell::new(word).styled(style), Cell::reason(&gate.reason), opens_at]);
    }
    let offered = row.offered.as_deref().unwrap_or("nothing");
    let title = format!("{}:{} {}", row.product, row.channel, printable(offered));
    format!("\n{}\n{}", painter.paint(Style::Bold, &title), table.render(painter))
}

#[cfg(test)]
mod tests {
    use updraft_api::test_util::sample_status;
    use updraft_api::views::GateView;

    use super::*;

    fn shown(view: &StatusView) -> String {
        render(view, Painter::new(false))
    }

    #[test]
    fn a_fetching_peer_is_understood_at_first_sight() {
        assert_eq!(
            shown(&sample_status()),
            "\
peer        12D3KooWexample  updraft 0.1.0, up 1 min 1 s
repository  0123-4567-89ab-cdef (abababab, root 1)
access      for members only
head        version 7, signed 1 min ago, fresh until 2026-12-06T14:30:00Z
peers       3 connected
reachable   by hole punching at /ip4/198.51.100.7/tcp/4880: 5 connected, 1 failed
forwarded   no port: the router 192.168.1.1 does not answer
listening   /ip4/127.0.0.1/tcp/4880
transfer    50 B in, 6 B out, 100 B out over HTTP, 1 B duplicate, 2 B unsolicited, 19 B overhead
limits      upload 1.0 MiB/s (window 08:00-18:00 mon-fri, until 2026-11-22T15:31:00Z); download unlimited; local peers are exempt; at most 1.20 copies of each artifact leave
disk        1.4 KiB: 200 B of artifacts, 800 B of releases, 100 B kept, 0 B unfinished, 400 B else
web seed    https://cdn.example.com/, 0 B received; it does not have the artifact (404); backing off until 2026-11-22T14:31:15Z

PRODUCT  CHANNEL  INSTALLED  OFFERED  STATE                     DONE  WHY
editor   stable   1.0.0      1.1.0    fetching  25 % of 200 B, 5 B/s  -

ARTIFACT       SIZE  DONE  FROM SEEDS  FROM PEERS  FROM WEB  WASTED  SENT  COPIES
editor 1.1.0  200 B  25 %        10 B        40 B       0 B     1 B   6 B  0.03 of 1.20: 0.02 first, 0.01 again; 0.50 over HTTP

warning: the private keys of the repository are still on this machine
"
        );
    }

    #[test]
    fn a_patch_is_shown_with_both_of_its_versions() {
        let mut view = sample_status();
        view.artifacts[0].patch_from = Some("1.0.0".to_owned());
        assert!(shown(&view).contains("\neditor 1.0.0 to 1.1.0  200 B"), "{}", shown(&view));
    }

    #[test]
    fn explain_lists_every_gate_and_when_it_may_open() {
        let mut view = sample_status();
        view.subscriptions[0].gates = Some(vec![
            GateView {
                gate: "platform".to_owned(),
                verdict: GateVerdict::Open,
                reason: "any".to_owned(),
                opens_at: None,
            },
            GateView {
                gate: "rollout".to_owned(),
                verdict: GateVerdict::Waiting,
                reason: "bucket 83, the rollout is at 25".to_owned(),
                opens_at: "2026-11-22T15:31:00Z".parse().ok(),
            },
        ]);
        let text = shown(&view);
        let part = "\
editor:stable 1.1.0
  GATE      VERDICT  WHY                              MAY OPEN
  platform  open     any                              -
  rollout   waiting  bucket 83, the rollout is at 25  2026-11-22T15:31:00Z
";
        assert!(text.contains(part), "{text}");
    }

    #[test]
    fn an_idle_subscription_says_why_it_has_nothing_to_do() {
        let mut row = sample_status().subscriptions.remove(0);
        row.progress = None;
        row.reason = Some("held by the operator".to_owned());
        assert_eq!(state_reason(&row), "held by the operator");
        row.reason = None;
        row.installed.clone_from(&row.offered);
        assert_eq!(state_reason(&row), "up to date");
        row.directory = None;
        assert_eq!(state_reason(&row), "fully mirrored");
        row.offered = None;
        assert_eq!(state_reason(&row), "the channel offers nothing for this platform");
    }

    #[test]
    fn a_machine_with_many_addresses_shows_few_of_them() {
        let address = |ip: &str| format!("/ip4/{ip}/tcp/4880/p2p/12D3KooWexample");
        let all = ["127.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"].map(address);
        assert_eq!(
            listening(&all),
            "/ip4/10.0.0.1/tcp/4880, /ip4/10.0.0.2/tcp/4880, /ip4/10.0.0.3/tcp/4880, and 2 more (--json shows all)"
        );
        assert_eq!(listening(&all[..2]), "/ip4/10.0.0.1/tcp/4880, /ip4/127.0.0.1/tcp/4880");
    }

    #[test]
    fn a_node_that_knows_nothing_yet_says_so() {
        let mut view = sample_status();
        view.repository.head = None;
        view.repository.fingerprint.clear();
        view.connected_peers = 0;
        view.listen.clear();
        let text = shown(&view);
        for part in ["abababab, not reached yet", "none yet", "no peer is connected", "nowhere"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn limits_say_what_set_them_and_a_pause_is_not_overlooked() {
        let mut view = sample_status();
        view.limits = LimitsView::default();
        assert!(shown(&view).contains("\nlimits      upload unlimited; download unlimited\n"));
        view.limits.upload =
            EffectiveLimit { bytes_per_second: Some(0), why: "window 08:00-18:00 daily".to_owned(), until: None };
        view.limits.download =
            EffectiveLimit { bytes_per_second: Some(5 << 20), why: "always".to_owned(), until: None };
        let text = shown(&view);
        let line = "upload paused (window 08:00-18:00 daily); download 5.0 MiB/s (always)\n";
        assert!(text.contains(line), "{text}");
    }

    #[test]
    fn a_stale_head_is_shown_as_blocking_installs() {
        let mut view = sample_status();
        if let Some(head) = &mut view.repository.head {
            head.fresh = false;
        }
        assert!(shown(&view).contains("not fresh"));
    }
}
