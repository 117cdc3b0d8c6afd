//! `updraft demo`: demonstrates Updraft on one machine, without setup.

use std::path::PathBuf;

use clap::Args;

use self::fleet::{DemoFleet, failed};
use super::run_node::{block_on, listen_for_stop};
use super::{CommandError, ExitCode, Output, absolute};

mod fleet;
mod script;

#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Stop at the end, instead of running until Ctrl-C
    #[arg(long)]
    exit: bool,
    /// Use this directory, which must be empty or new, and keep it [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

pub(crate) fn run(args: &DemoArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let mut scratch = None;
    let directory = if let Some(directory) = &args.dir {
        absolute(directory)?
    } else {
        let temp = tempfile::Builder::new().prefix("updraft-demo-").tempdir();
        let temp = temp.map_err(|error| failed("no temporary directory", error))?;
        scratch.insert(temp).path().to_owned()
    };
    if std::fs::read_dir(&directory).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(CommandError::usage(format!("the directory {} is not empty", directory.display()))
            .with_hint("name an empty or new one, or leave --dir out"));
    }
    let result = block_on(async {
        let mut signals = listen_for_stop()?;
        let mut fleet = DemoFleet::new(directory)?;
        let result = tokio::select! {
            result = script::run(&mut fleet, args.exit, output) => result,
            () = signals.recv() => if args.exit { Err(CommandError::error("interrupted")) } else { Ok(()) },
        };
        fleet.kill_all().await;
        result
    });
    result.map(|()| ExitCode::Ok)
}
