//! Checks of the node's environment: limits, units, routers, directories, file owners and modes, free disk space.

use std::io;
use std::path::{Path, PathBuf};

use updraft_api::views::{GateVerdict, GateView, Reachability};
use updraft_engine::io::StartMethod;
use updraft_installer::{InstallDir, is_system_command};
use updraft_platform::{access, file, firewall, service};
use updraft_protocol::names::Channel;

use super::{FindingList, NodeFacts, NodeLiveness, Severity};
use crate::notifier;

/// Free disk space, in bytes, below which the doctor warns. Below `FULL_DISK_BYTES`, nothing can be published.
const LOW_DISK_BYTES: u64 = 1 << 30;
const FULL_DISK_BYTES: u64 = 64 << 20;

/// Checks for rate limits that stop all transfers, or that never take effect.
pub(super) fn check_limits(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let before = found.all.len();
    let effective = facts.configuration().ok();
    for window in effective.iter().flat_map(|effective| effective.config.settings.limits.redundant_windows()) {
        found.warn(
            format!("the limits of the {window} never hold: a lower one always does"),
            "in a window the lowest limit holds; lower the window's, or make windows of both",
        );
    }
    if let Some(status) = facts.status() {
        for (what, limit) in [("sends", &status.limits.upload), ("receives", &status.limits.download)] {
            if limit.bytes_per_second == Some(0) {
                let until = limit.until.map(|until| format!(" until {until}")).unwrap_or_default();
                let text = format!("the node {what} nothing{until}: {}", limit.why);
                found.warn(text, "`updraft config show` shows where the limit is set");
            }
        }
    }
    if found.all.len() == before {
        found.ok("no limit stops transfers");
    }
}

/// Checks that each subscription's service units exist.
pub(super) fn check_units(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let subscriptions = facts.configuration().map(|effective| effective.config.subscriptions).unwrap_or_default();
    for settings in subscriptions.iter().map(|subscription| &subscription.settings) {
        let started = if let Some(StartMethod::Units(units)) = settings.starter() { units.as_slice() } else { &[] };
        for unit in started.iter().chain(settings.steps.iter().flat_map(|steps| &steps.unit)) {
            match service::check_unit(unit) {
                Ok(()) => found.ok(format!("{unit} is there")),
                Err(reason) => found.problem(
                    reason,
                    "no release is started before that is fixed: create the unit, or correct its name in updraft.toml",
                ),
            }
        }
    }
}

/// Warns of commands that a release provides, and that run as the node's user.
pub(super) fn check_commands(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let Ok(config) = facts.configuration().map(|effective| effective.config) else { return };
    let example = "product".parse().ok().and_then(|name| config.assigned_subscription(&name, &Channel::stable()).ok());
    let named = config.subscriptions.iter().map(|own| (own.product.to_string(), own));
    for (name, subscription) in named.chain(example.iter().map(|example| ("[assigned]".to_owned(), example))) {
        let Some(root) = &subscription.directory else { continue };
        // An interpreter may be given a file of the release.
        let is_of_release = |command: &&[String]| {
            let is_file = |word: &String| {
                word.starts_with("./")
                    || Path::new(word).starts_with(root)
                    || Path::new(word).is_relative() && root.join("current").join(word).is_file()
            };
            !is_system_command(command, root) || command[1..].iter().any(is_file)
        };
        for command in subscription.settings.commands_of_node().filter(is_of_release) {
            found.warn(
                format!(
                    "{name}: `{}` comes from the release and runs as the node's user, so it can change other products",
                    command.join(" ")
                ),
                "use `restart` and release steps instead: docs/how-to/deploy-a-web-service.md",
            );
        }
    }
}

/// Checks that the node may write to its install directories.
pub(super) fn check_install_dirs(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let directories: Vec<PathBuf> = match &facts.liveness {
        NodeLiveness::Running(status) => status.subscriptions.iter().filter_map(|row| row.directory.clone()).collect(),
        NodeLiveness::Stopped | NodeLiveness::Unreachable(_) => {
            let subscriptions = facts.configuration().map(|effective| effective.config.subscriptions);
            subscriptions.unwrap_or_default().into_iter().filter_map(|subscription| subscription.directory).collect()
        }
    };
    for directory in directories {
        let may_install = || {
            access::may_write(&directory)?;
            InstallDir::new(&directory).require_safe_owner().map_err(|error| error.to_string())
        };
        match access::as_owner(facts.data_dir, may_install) {
            Ok(()) => found.ok(format!("the node may write to {}", directory.display())),
            Err(reason) => found.problem(
                format!("nothing can be installed in {}: {reason}", directory.display()),
                "make the node's user the owner of the directory, or run the node as root",
            ),
        }
    }
}

/// Reports the products that the running node cannot install or update now.
pub(super) fn check_updates(facts: &NodeFacts<'_>, found: &mut FindingList) {
    for row in facts.status().into_iter().flat_map(|status| &status.subscriptions) {
        let is_blocker = |gate: &&GateView| gate.gate == "machine" && gate.verdict != GateVerdict::Open;
        let (level, reason) = match &row.gates {
            Some(gates) => (Severity::Problem, gates.iter().find(is_blocker).map(|gate| &gate.reason)),
            // The node does not even follow the product.
            None => (Severity::Warning, row.reason.as_ref()),
        };
        if let Some(reason) = reason {
            found.add(level, format!("{} cannot be installed: {reason}", row.product), "");
        }
    }
}

pub(super) fn modes(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let mut wrong: Vec<String> = Vec::new();
    for path in [facts.keys.directory().to_owned(), facts.data_dir.join("node.key")] {
        if file::is_exposed(&path) {
            wrong.push(file::make_private_command(&path));
        }
    }
    let keys = facts.listed.iter().filter(|entry| entry.exposed);
    wrong.extend(keys.map(|entry| file::make_private_command(&entry.path)));
    if wrong.is_empty() {
        found.ok("private keys are readable by their owner alone");
    }
    for command in wrong {
        found.problem("others than the owner may look into private keys", command);
    }
}

/// Checks that one user owns all files in the data directory. The node may be unable to use files of another user.
pub(super) fn check_owners(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let Some((user, count)) = access::foreign_files(facts.data_dir) else {
        return found.ok("one user owns all files of the node");
    };
    let directory = facts.data_dir.display();
    found.problem(
        format!("{count} files in {directory} belong to user '{user}', and the others do not"),
        format!("make the node's user the owner of all of them, as root: chown -R USER {directory}"),
    );
}

pub(super) fn disk(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let free = match file::free_space(facts.data_dir) {
        Ok(space) => space.bytes,
        // The directory does not exist, which the `repository` check reports.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => return found.warn(format!("the free space cannot be measured: {error}"), ""),
    };
    let text = format!("{} MiB are free for {}", free >> 20, facts.data_dir.display());
    let hint = "free some space, or move the directory to a larger disk";
    match free {
        ..FULL_DISK_BYTES => found.problem(text, hint),
        FULL_DISK_BYTES..LOW_DISK_BYTES => found.warn(text, hint),
        _ => found.ok(text),
    }
}

/// Checks that alarms are delivered.
pub(super) fn check_alarms(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let warnings = facts.status().into_iter().flat_map(|status| &status.warnings);
    for warning in warnings.filter(|warning| warning.starts_with(notifier::ERROR_PREFIX)) {
        found.warn(warning, "correct [[notify]] in updraft.toml, and restart the node");
    }
}

/// Checks that the firewall has the rules that the node's service sets for itself.
pub(super) fn check_firewall(facts: &NodeFacts<'_>, found: &mut FindingList) {
    let Ok(config) = facts.configuration().map(|effective| effective.config) else { return };
    match firewall::missing_rules(facts.data_dir, &config.listen, &config.http_servers(), config.mdns).as_deref() {
        None => {}
        Some([]) => found.ok("the firewall has a rule for each port of the node"),
        Some(missing) => found.warn(
            format!("other machines cannot connect, because the firewall lacks these rules: {}", missing.join("; ")),
            "restart the service, which sets its rules; if they are still missing, its log says why",
        ),
    }
}

pub(super) fn map_port(facts: &NodeFacts<'_>, found: &mut FindingList) {
    if let Some(error) = facts.status().and_then(|status| status.reachability.forwarding_error.as_ref()) {
        found.warn(
            format!("no port is forwarded to this node: {error}"),
            "updates arrive all the same; docs/how-to/open-ports.md says what else helps",
        );
    }
}

/// Checks whether peers of other networks can reach the running node.
pub(super) fn check_reachability(facts: &NodeFacts<'_>, found: &mut FindingList) {
    match facts.status().map(|status| status.reachability.state) {
        None | Some(Reachability::Unknown) => {}
        Some(Reachability::Open) => found.ok("peers of other networks reach this node"),
        Some(Reachability::Introduced) => {
            found.ok("this node is behind a router; other peers reach it by hole punching");
        }
        Some(Reachability::Closed) => found.warn(
            "peers behind other routers cannot reach this node: its router probably uses another port for each of them",
            "updates arrive all the same; to let this node help others, try `map_port = true`, or open its TCP port at the router: 4880, unless the configuration names another one",
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use updraft_platform::test_util::other_users_directory;
    use updraft_publisher::keys::KeyStore;

    use super::super::DoctorFinding;
    use super::*;
    use crate::runtime::startup::open::wall_clock;

    #[test]
    #[ignore = "needs root"]
    fn an_install_directory_that_the_nodes_user_cannot_write_is_a_problem() {
        let data_dir = other_users_directory();
        let app = tempfile::tempdir().expect("a directory");
        file::set_mode(&fs::File::open(app.path()).expect("there"), 0o755).expect("our own");
        let subscription = format!("[[subscriptions]]\nproduct = \"app\"\ndirectory = \"{}\"\n", app.path().display());
        fs::write(data_dir.path().join("updraft.toml"), subscription).expect("writable");
        let facts = NodeFacts {
            data_dir: data_dir.path(),
            now: wall_clock(),
            liveness: NodeLiveness::Stopped,
            keys: KeyStore::new(data_dir.path()),
            listed: Vec::new(),
            view: None,
            unreadable: None,
            is_copy: false,
        };
        let mut found = FindingList::default();
        check_install_dirs(&facts, &mut found);
        let [DoctorFinding { level: Severity::Problem, text, .. }] = &found.all[..] else { panic!("{found:?}") };
        assert!(text.contains("nothing can be installed in") && text.contains("belongs to user 'root'"), "{text}");
    }
}
