//! `updraft man` and `updraft completions`, both generated from clap's definition of the command line.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;
use clap_mangen::Man;

use super::{CommandError, ExitCode, Output, description};

#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// Write a page for every command into this directory
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// Prints the completion script for a shell.
pub(crate) fn completions(args: &CompletionsArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut description(), "updraft", &mut script);
    output.text(script)?;
    Ok(ExitCode::Ok)
}

/// Prints the main manual page, or writes all pages to a directory.
pub(crate) fn man(args: &ManArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let Some(directory) = &args.dir else {
        let mut page = Vec::new();
        Man::new(description()).render(&mut page)?;
        output.text(page)?;
        return Ok(ExitCode::Ok);
    };
    let written = std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(description(), directory));
    written.map_err(|error| {
        CommandError::error(format!("cannot write the manual to {}: {error}", directory.display()))
            .with_hint("name a directory that this user may write to")
    })?;
    output.note(format_args!("the manual is in {}; read it with `man -l FILE`", directory.display()));
    Ok(ExitCode::Ok)
}
