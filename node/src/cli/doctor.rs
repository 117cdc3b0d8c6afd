//! `updraft doctor`: reports a node's current and upcoming problems.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::Args;
use updraft_daemon::doctor::{DoctorView, Severity, examine, report};
use updraft_daemon::runtime::startup::inspect;

use super::output::{Painter, Style, printable};
use super::{CommandError, ExitCode, GlobalArgs, Output};

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Write what a bug report needs to this file: version, settings, status and recent events, without secrets
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

/// Runs all checks. Returns an error exit code if any check finds a problem.
pub(crate) fn run(args: &DoctorArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let data_dir = global.data_dir()?;
    let view = examine(&data_dir);
    if let Some(path) = &args.report {
        let text = format!("{:#}\n", report::collect(&data_dir, inspect::role(&data_dir), &view, crate::VERSION));
        std::fs::write(path, text).map_err(|error| CommandError::cannot_write(path, &error))?;
        output.note(format_args!(
            "wrote {}; it names machines and addresses: read it before you send it",
            path.display()
        ));
    }
    output.print(&view, render)?;
    let worst = view.findings.iter().map(|finding| finding.level).max();
    Ok(if worst == Some(Severity::Problem) { ExitCode::Error } else { ExitCode::Ok })
}

fn render(view: &DoctorView, painter: Painter) -> String {
    let mut text = String::new();
    for finding in &view.findings {
        let (word, style) = match finding.level {
            Severity::Ok => ("ok", Style::Good),
            Severity::Warning => ("warning", Style::Warn),
            Severity::Problem => ("problem", Style::Bad),
        };
        let _ = writeln!(text, "{}  {}", painter.paint(style, &format!("{word:<7}")), printable(&finding.text));
        if let Some(hint) = &finding.hint {
            let _ = writeln!(text, "         {}", painter.paint(Style::Dim, &printable(hint)));
        }
    }
    text
}
