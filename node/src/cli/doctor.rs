//! `updraft doctor`: reports a node's current and upcoming problems.

use std::fmt::Write as _;

use super::output::{Painter, Style, printable};
use super::{CommandError, ExitCode, GlobalArgs, Output};
use crate::doctor::{DoctorView, Severity, examine};

/// Runs all checks. The exit code is an error if any finds a problem.
pub(crate) fn run(global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    let view = examine(&global.data_dir()?);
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
