//! The steps of the demo. Every number that it prints is measured during the run.

use std::fmt::Display;
use std::fs;
use std::time::Instant;

use serde_json::json;
use updraft_api::channels::ChannelsView;
use updraft_api::fleet::{FleetRequest, FleetView};
use updraft_api::messages::ApiRequest;
use updraft_api::views::{InstallState, StatusView};
use updraft_protocol::units::bytes;

use super::super::dashboard::{DashboardAction, DashboardServer};
use super::super::output::{Style, shell_quote};
use super::super::{CommandError, Output};
use super::fleet::{DemoFleet, SEED, failed};

const STEPS: [&str; 5] = [
    "Machines share a release peer to peer",
    "A delta update downloads only a patch",
    "A canary stops a bad release",
    "A machine is revoked",
    "The seed is killed, and machines still update each other",
];

/// Names of the demo's machines. The first is the canary, with the label `ring=first`.
const MACHINES: [&str; 4] = ["machine-1", "machine-2", "machine-3", "machine-4"];
const ANY_PORT: &str = "/ip4/127.0.0.1/tcp/0";
const STATUS: ApiRequest = ApiRequest::Status { explain: false };

/// Size of the part of the demo's software that stays the same in an update. The software is incompressible random
/// bytes.
const PICTURES_BYTES: usize = 16 << 20;
const PROGRAM_BYTES: usize = 64 << 10;
/// A valid configuration file, shipped in the demo's good releases. The activation command is `updraft config check` on
/// this file, because a container may have no other program.
const SETTINGS: &str = "name = \"hello\"\n";
const BAD_SETTINGS: &str = "nmae = \"hello\"\n";

struct DemoScript<'a> {
    fleet: &'a mut DemoFleet,
    output: &'a mut Output,
    pictures: Vec<u8>,
}

/// Runs the demo. Returns after the last step if `exit` is set, and otherwise never.
pub(super) async fn run(fleet: &mut DemoFleet, exit: bool, output: &mut Output) -> Result<(), CommandError> {
    let began = Instant::now();
    output.line(format_args!("A seed and four machines start in {}. You will see:", fleet.directory.display()))?;
    for (number, step) in (1..).zip(STEPS) {
        output.line(format_args!("  {number}. {step}"))?;
    }
    let mut script = DemoScript { fleet, output, pictures: random(PICTURES_BYTES)? };
    let address = script.start().await?;

    script.step(1)?;
    script.publish("1.0.0", SETTINGS, "").await?;
    let whole = script.await_release("1.0.0", &MACHINES).await?;

    script.step(2)?;
    script.publish("1.1.0", SETTINGS, "").await?;
    let patch = script.await_release("1.1.0", &MACHINES).await?;
    script.print(format_args!("Each machine needed {} instead of {}.", bytes(patch), bytes(whole)))?;

    script.step(3)?;
    script.bad_release().await?;

    script.step(4)?;
    let revoked_at = Instant::now();
    script.command("revoke machine-4").await?;
    let is_alone = |status: StatusView| (status.connected_peers == 0).then_some(());
    script.fleet.poll(MACHINES[3], &STATUS, is_alone).await?;
    script.print(format_args!("After {:.1} s, no other machine talks to it.", revoked_at.elapsed().as_secs_f64()))?;

    script.step(5)?;
    script.dead_seed().await?;

    script.output.line(format_args!("\nAll of this took {} s.", began.elapsed().as_secs()))?;
    if exit { Ok(()) } else { script.rollout_to_watch(&address).await }
}

impl DemoScript<'_> {
    /// Starts all nodes. Returns the address of the seed.
    async fn start(&mut self) -> Result<String, CommandError> {
        self.fleet.run("init --product hello").await?;
        self.fleet.start(SEED, &seed_at(ANY_PORT))?;
        let address = |status: StatusView| Some(status.listen.first()?.split_once("/p2p/")?.0.to_owned());
        let address = self.fleet.poll(SEED, &STATUS, address).await?;
        let ticket = self.fleet.run("ticket").await?;
        for machine in MACHINES {
            let data_dir = self.fleet.directory.join(machine);
            let settings = settings(self.fleet, machine, ticket.trim());
            let written = fs::create_dir(&data_dir).and_then(|()| fs::write(data_dir.join("updraft.toml"), settings));
            written.map_err(|error| failed(machine, error))?;
            self.fleet.start(machine, &["peer"])?;
        }
        // Wait for enrolment, so that later measurements cover only updates.
        for machine in MACHINES {
            self.fleet.poll(machine, &STATUS, |status: StatusView| status.repository.head).await?;
        }
        Ok(address)
    }

    fn step(&mut self, number: usize) -> Result<(), CommandError> {
        let title = format!("{number}. {}", STEPS[number - 1]);
        let title = self.output.painter().paint(Style::Bold, &title);
        self.output.line(format_args!("\n{title}"))
    }

    fn print(&mut self, text: impl Display) -> Result<(), CommandError> {
        self.output.line(format_args!("  {text}"))
    }

    /// Shows a command, and runs it.
    async fn command(&mut self, command: &str) -> Result<(), CommandError> {
        self.output.line(format_args!("$ updraft {command}"))?;
        self.fleet.run(command).await.map(drop)
    }

    async fn publish(&mut self, version: &str, settings: &str, options: &str) -> Result<(), CommandError> {
        let software = self.fleet.directory.join(format!("hello-{version}"));
        let program = random(PROGRAM_BYTES)?;
        fs::create_dir(&software)
            .and_then(|()| fs::write(software.join("pictures"), &self.pictures))
            .and_then(|()| fs::write(software.join("program"), program))
            .and_then(|()| fs::write(software.join("updraft.toml"), settings))
            .map_err(|error| failed(software.display(), error))?;
        self.command(&format!("publish hello-{version} --product hello --version {version}{options}")).await
    }

    /// Waits until `version` runs on `machines`, and prints where they downloaded it from. Returns the number of bytes
    /// that one machine needed.
    async fn await_release(&mut self, version: &str, machines: &[&str]) -> Result<u64, CommandError> {
        let published = Instant::now();
        let mut from_seed = 0;
        let mut from_machines = 0;
        let mut needed = 0;
        for machine in machines {
            let installed = |status: StatusView| {
                let row = status.subscriptions.into_iter().next()?;
                let runs = row.state == InstallState::Committed && row.installed.as_deref() == Some(version);
                if runs { row.progress } else { None }
            };
            let progress = self.fleet.poll(machine, &STATUS, installed).await?;
            from_seed += progress.bytes_from_seed;
            from_machines += progress.bytes_from_peers;
            needed = progress.bytes_total;
        }
        let subject = match machines {
            [machine] => (*machine).to_owned(),
            _ => format!("{} machines", machines.len()),
        };
        self.print(format_args!(
            "{version} runs on {subject} after {:.1} s. {} came from the seed, {} from other machines.",
            published.elapsed().as_secs_f64(),
            bytes(from_seed),
            bytes(from_machines)
        ))?;
        Ok(needed)
    }

    /// Demonstrates a release that does not start: the canary rolls back, and the other machines never get it.
    async fn bad_release(&mut self) -> Result<(), CommandError> {
        self.print("machine-1 is the canary: it gets the next release first. One failure halts the rollout.")?;
        self.publish("1.2.0", BAD_SETTINGS, " --rollout ring=first@now,100@+1h").await?;
        let published = Instant::now();
        let rolled_back = |status: StatusView| {
            let row = status.subscriptions.into_iter().next()?;
            if row.state == InstallState::Quarantined { row.installed } else { None }
        };
        let version = self.fleet.poll(MACHINES[0], &STATUS, rolled_back).await?;
        self.print(format_args!(
            "1.2.0 does not start there, and {version} runs again after {:.1} s.",
            published.elapsed().as_secs_f64()
        ))?;
        let channels = ApiRequest::Channels { product: None, channel: None };
        let reason = |view: ChannelsView| view.channels.into_iter().next()?.policy.offers.pop()?.halt_reason;
        let reason = self.fleet.poll(SEED, &channels, reason).await?;
        self.print(format_args!("The seed halts the rollout before others get it: {reason}."))?;
        let failures = ApiRequest::Fleet(FleetRequest { limit: 1, outdated: true, ..FleetRequest::default() });
        let error = |view: FleetView| {
            let failed = view.nodes.into_iter().next()?.products.pop()?.results.pop()?;
            Some(failed.output.as_str().lines().last()?.to_owned())
        };
        let error = self.fleet.poll(SEED, &failures, error).await?;
        // The error names a file by its full path, which is long and differs in each run.
        let error = error.replace(&self.fleet.directory.display().to_string(), "...");
        self.print(format_args!("`updraft fleet --why` at the seed shows the service's error:\n  | {error}"))
    }

    async fn dead_seed(&mut self) -> Result<(), CommandError> {
        let late = &MACHINES[1..3];
        self.print("machine-2 and machine-3 are switched off. Everything in the next release is new.")?;
        for machine in late {
            self.fleet.kill(machine).await;
        }
        self.pictures = random(PICTURES_BYTES)?;
        self.publish("1.3.0", SETTINGS, " --no-patches").await?;
        self.await_release("1.3.0", &MACHINES[..1]).await?;
        self.fleet.kill(SEED).await;
        self.print("The seed was killed just now. machine-2 and machine-3 are switched on again.")?;
        for machine in late {
            self.fleet.start(machine, &["peer"])?;
        }
        self.await_release("1.3.0", late).await?;
        let installed = |status: StatusView| status.subscriptions.into_iter().next()?.installed;
        let version = self.fleet.poll(MACHINES[3], &STATUS, installed).await?;
        self.print(format_args!("machine-4, which was revoked, still runs {version}."))
    }

    /// Starts a three-minute rollout, and leaves the fleet running for the user to explore.
    async fn rollout_to_watch(&mut self, address: &str) -> Result<(), CommandError> {
        self.output
            .line("\nThe seed starts again, and gives the next release to all machines within three minutes:")?;
        self.fleet.start(SEED, &seed_at(address))?;
        self.fleet.poll(SEED, &STATUS, |_: StatusView| Some(())).await?;
        self.publish("1.4.0", SETTINGS, " --rollout ring=first@now,50@+1m,100@+3m").await?;
        self.output.line("\nThe fleet runs until you press Ctrl-C. Try, in another terminal:")?;
        let program = shell_quote(&self.fleet.program);
        for (node, command) in [(SEED, "fleet"), (MACHINES[0], "status --explain"), (MACHINES[0], "rollback hello")] {
            let data_dir = shell_quote(&self.fleet.directory.join(node));
            self.output.line(format_args!("  {program} --data-dir {data_dir} {command}"))?;
        }
        self.output.line("Or watch the rollout in a browser on this machine. The address works once:")?;
        let mut dashboard =
            DashboardServer::start(self.fleet.directory.join(SEED), 0, &[DashboardAction::Rollout]).await?;
        dashboard.print_urls(std::future::pending(), self.output).await
    }
}

fn seed_at(address: &str) -> [&str; 7] {
    ["seed", "--name", SEED, "--http", "off", "--listen", address]
}

/// Returns the text of a demo machine's configuration file.
fn settings(fleet: &DemoFleet, machine: &str, ticket: &str) -> String {
    let ring = if machine == MACHINES[0] { "first" } else { "later" };
    // A JSON string is also a valid TOML string.
    let directory = json!(fleet.directory.join(format!("hello-on-{machine}")).display().to_string());
    let program = json!(fleet.program.display().to_string());
    format!(
        r#"name = "{machine}"
labels = {{ ring = "{ring}" }}
listen = ["{ANY_PORT}"]
ticket = "{ticket}"
report_output = true

[[subscriptions]]
product = "hello"
directory = {directory}
activate = [{program}, "--data-dir", ".", "config", "check"]
"#
    )
}

fn random(length: usize) -> Result<Vec<u8>, CommandError> {
    let mut bytes = vec![0; length];
    getrandom::fill(&mut bytes).map_err(|error| failed("no random numbers", error))?;
    Ok(bytes)
}
