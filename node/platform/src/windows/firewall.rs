//! The service's rules in Windows Firewall. They name the program, and each release of the node is another program, so
//! the node sets them at each start.

use std::io;
use std::net::SocketAddr;
use std::os::windows::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use updraft_platform_windows::FirewallRule;
use windows_registry::LOCAL_MACHINE;

use super::entry_point::is_service;
use super::machine::service_data_dir;
use super::process::own_executable;
use super::service::NAME;

/// Registry key with the local rules. The output of `netsh` cannot be parsed, because it is translated.
const RULES_KEY: &str = r"SYSTEM\CurrentControlSet\Services\SharedAccess\Parameters\FirewallPolicy\FirewallRules";

/// The rules with the name of the service, in the notation of the registry.
fn stored_rules() -> Vec<String> {
    let Ok(key) = LOCAL_MACHINE.open(RULES_KEY) else { return Vec::new() };
    let rules = key.values().into_iter().flatten().filter_map(|(_, value)| String::try_from(value).ok());
    rules.filter(|rule| rule.contains(&format!("|Name={NAME}|"))).collect()
}

fn netsh(arguments: &str) -> io::Result<()> {
    let mut command = Command::new("netsh");
    command.args(["advfirewall", "firewall"]).raw_arg(arguments);
    // Reading its output through a pipe would block until all its children have exited, too.
    let status = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("netsh {arguments}: {status}"))) }
}

/// Makes the firewall allow exactly the listeners of this node, if it runs as the service.
pub fn allow(listen: &[String], servers: &[SocketAddr], mdns: bool) {
    if !is_service() {
        return;
    }
    let needed = FirewallRule::needed(listen, servers, mdns);
    let stored = stored_rules();
    let program = own_executable();
    let program = program.to_string_lossy();
    let program = program.trim_start_matches(r"\\?\");
    let is_own = |rule: &String| rule.contains(&format!("|App={program}|"));
    let is_stored = |rule: &FirewallRule| stored.iter().any(|stored| is_own(stored) && rule.is_covered_by(stored));
    if stored.len() == needed.len() && needed.iter().all(is_stored) {
        return;
    }
    // Fails if there is no rule yet.
    let _ = netsh(&format!("delete rule name={NAME}"));
    let add = |rule| netsh(&format!("add rule name={NAME} dir=in action=allow program=\"{program}\" {rule}"));
    if let Err(error) = needed.iter().try_for_each(add) {
        tracing::warn!(%error, "the firewall could not be opened: this node connects to others, and they cannot connect to it");
    }
}

/// Describes the rules that the node in `data_dir` needs and the firewall lacks. `None` unless that node is the
/// service.
pub fn missing_rules(data_dir: &Path, listen: &[String], servers: &[SocketAddr], mdns: bool) -> Option<Vec<String>> {
    service_data_dir().filter(|own| own == data_dir && super::service::is_enabled_and_active(NAME))?;
    let needed = FirewallRule::needed(listen, servers, mdns);
    let stored = stored_rules();
    let missing = needed.iter().filter(|rule| !stored.iter().any(|stored| rule.is_covered_by(stored)));
    Some(missing.map(ToString::to_string).collect())
}
