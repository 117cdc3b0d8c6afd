//! `updraft recover`: locks the thief of a seed out, without a visit to any machine.

use clap::Args;
use updraft_api::client::ApiClient;
use updraft_config::NodeRole;
use updraft_daemon::legacy;
use updraft_daemon::runtime::RecoveryReport;
use updraft_daemon::runtime::startup::inspect;
use updraft_daemon::runtime::startup::open::{OpenError, wall_clock};
use updraft_engine::publish::draft::is_online;
use updraft_platform::access;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::RoleName;
use updraft_protocol::units::parse_duration;
use updraft_publisher::ceremony::{KeyChange, TrustChange};
use updraft_publisher::keys::KeyStore;

use super::ceremony::{self, ChangeFlags};
use super::{CommandError, ExitCode, GlobalArgs, Output, api};

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// The earliest time at which the thief may have had the seed, such as 2030-05-17T08:00:00Z, 2030-05-17, or 3d for
    /// three days ago. Machines that have joined since then wait for `updraft fleet admit`
    #[arg(long, value_name = "TIME", value_parser = parse_past)]
    since: UtcTime,
    #[command(flatten)]
    change: ChangeFlags,
}

fn parse_past(text: &str) -> Result<UtcTime, &'static str> {
    let ago = || Some(wall_clock().plus_seconds(-i64::from(u32::try_from(parse_duration(text).ok()?).ok()?)));
    let time = text.parse().ok().or_else(|| format!("{text}T00:00:00Z").parse().ok()).or_else(ago);
    time.ok_or("write a time such as 2030-05-17T08:00:00Z, a date, or an age such as 3d")
}

pub(crate) fn run(args: RecoverArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let data_dir = global.data_dir()?;
    let repository = inspect::repository(&data_dir)?;
    let keys = KeyStore::new(&data_dir);
    let trusted = &repository.view.trusted;
    if inspect::role(&data_dir) != NodeRole::Seed {
        return Err(OpenError::NotASeed(data_dir).into());
    }
    if ApiClient::connect(&data_dir).is_ok() {
        return Err(CommandError::error("the seed runs, and gets a new identity").with_hint("stop it first"));
    }
    if let Some(signed_at) = trusted.timestamp().and_then(|timestamp| timestamp.signed_at) {
        output.note(format_args!("this directory last signed at {signed_at}; later releases and changes are lost"));
    }
    let exposed = keys.local_offline_keys(trusted)?;
    if !exposed.is_empty() {
        let roles: Vec<&str> = exposed.iter().map(|(role, _)| role.as_str()).collect();
        output.warn(&format!(
            "the keys of {} are in this directory; if the thief has them too, he can publish: replace each with `updraft key rotate` next",
            roles.join(", ")
        ));
    }
    if !output.confirm(args.change.yes, "Replace the seed's keys and identity, and void all tickets and tokens?")? {
        return Err(CommandError::error("nothing was changed"));
    }
    let mut change = TrustChange::default();
    for role in trusted.signed_roles().into_iter().filter(is_online) {
        let remove = trusted
            .signers(&role)
            .iter()
            .flat_map(|signers| &signers.keys)
            .map(|(id, _)| id.as_str().to_owned())
            .collect();
        // No key that is here already may be used, because the thief has it.
        let label = unused_label(&role, &keys);
        let add = vec![access::as_owner(&data_dir, || keys.generate(&label, None))?.public()];
        change.roles.insert(role, KeyChange { add, remove, threshold: Some(1) });
    }
    let report = api::recover(&data_dir, args.since)?;
    ceremony::propose(change, true, &ChangeFlags { yes: true, ..args.change }, global, output)?;
    print_report(&report, output);
    Ok(ExitCode::Ok)
}

fn unused_label(role: &RoleName, keys: &KeyStore) -> String {
    let mut labels = (1..u32::MAX).map(|number| format!("{role}-recovered-{number}"));
    labels.find(|label| !keys.path(label).exists()).unwrap_or_default()
}

fn print_report(report: &RecoveryReport, output: &mut Output) {
    output.note("once the new keys are applied, start the seed at its old address; its machines find it there");
    for row in &report.tickets {
        let kind = if row.is_token { "token" } else { "ticket" };
        output.note(format_args!("make and hand out again: the {kind} {} ({})", row.name, row.terms));
    }
    if report.waiting > 0 {
        output.note(format_args!("{} machines wait for your approval: updraft fleet admit", report.waiting));
    }
    if report.restricted > 0 {
        output.note(legacy::restricted_note(report.restricted));
    }
    if report.had_bucket {
        output.note("bucket.key was deleted: start the seed with an empty bucket and new credentials, and give the new key to the standby");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_the_theft_is_a_time_a_date_or_an_age() {
        assert_eq!(parse_past("2030-05-17"), parse_past("2030-05-17T00:00:00Z"));
        let age_s = wall_clock().seconds_since(parse_past("3d").expect("an age"));
        assert_eq!(age_s / 86_400, 3);
        assert!(parse_past("last week").is_err());
    }
}
