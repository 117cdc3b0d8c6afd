//! The output of commands: stdout, stderr, colours and prompts.

use std::fmt::Display;
use std::io::{self, BufRead as _, IsTerminal as _, Write};
use std::path::Path;

use clap::ColorChoice;
use serde::Serialize;

use super::error::CommandError;
use crate::platform::terminal;
use crate::telemetry::BackgroundWriter;

/// Makes untrusted text safe for a terminal by replacing control characters.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

/// Quotes a path for a shell command that people copy.
pub(crate) fn shell_quote(path: &Path) -> String {
    let text = printable(&path.display().to_string());
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+:@%,=".contains(c);
    if text.chars().all(is_plain) { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Whether a stream gets colours.
fn has_colors(choice: ColorChoice, terminal: bool, no_color: bool, dumb: bool) -> bool {
    match choice {
        ColorChoice::Always => true,
        ColorChoice::Never => false,
        ColorChoice::Auto => terminal && !no_color && !dumb,
    }
}

/// Applies styles to text if colours are enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Painter {
    colors: bool,
}

/// The emphasis of a piece of text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// No emphasis.
    Plain,
    /// Style of headings.
    Bold,
    /// Style of less important text.
    Dim,
    /// Style of text that reports success.
    Good,
    /// Style of text that needs attention.
    Warn,
    /// Style of text that reports a failure.
    Bad,
}

impl Painter {
    pub(crate) fn new(colors: bool) -> Self {
        Self { colors }
    }

    pub(crate) fn paint(self, style: Style, text: &str) -> String {
        let code = match style {
            Style::Plain => return text.to_owned(),
            Style::Bold => "1",
            Style::Dim => "2",
            Style::Good => "32",
            Style::Warn => "33",
            Style::Bad => "31",
        };
        if self.colors { format!("\u{1b}[{code}m{text}\u{1b}[0m") } else { text.to_owned() }
    }
}

/// A command's stdout and stderr, with its settings for JSON, colours and prompts.
pub(crate) struct Output {
    stdout: Box<dyn Write + Send>,
    stderr: Box<dyn Write + Send>,
    json: bool,
    painter: Painter,
    error_painter: Painter,
    live: bool,
    prompts: bool,
}

impl std::fmt::Debug for Output {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Output").field("json", &self.json).field("live", &self.live).finish_non_exhaustive()
    }
}

impl Output {
    /// Creates the output that writes to the process's stdout and stderr.
    pub(crate) fn standard(json: bool, color: ColorChoice) -> Self {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|value| value == "dumb") || !terminal::has_colors();
        let (out, err) = (io::stdout().is_terminal(), io::stderr().is_terminal());
        let (stdout, stderr) = (Box::new(io::stdout()), Box::new(io::stderr()));
        let painter = Painter::new(has_colors(color, out, no_color, dumb));
        let error_painter = Painter::new(has_colors(color, err, no_color, dumb));
        let (live, prompts) = (err && !dumb, err && io::stdin().is_terminal());
        Self { stdout, stderr, json, painter, error_painter, live, prompts }
    }

    /// Switches to background writers, so that a slow or closed reader neither blocks nor fails the command.
    pub(crate) fn make_non_blocking(&mut self, stdout: BackgroundWriter, stderr: BackgroundWriter) {
        (self.stdout, self.stderr) = (Box::new(stdout), Box::new(stderr));
    }

    pub(crate) fn is_json(&self) -> bool {
        self.json
    }

    /// Whether stderr is a terminal on which a progress line can be redrawn in place.
    pub(crate) fn can_redraw(&self) -> bool {
        self.live
    }

    /// Whether a user at a terminal can respond to a prompt.
    pub(crate) fn can_prompt(&self) -> bool {
        self.prompts
    }

    /// The painter that styles text for stdout.
    pub(crate) fn painter(&self) -> Painter {
        self.painter
    }

    pub(crate) fn colors_stderr(&self) -> bool {
        self.error_painter.colors
    }

    /// Writes raw text to stdout.
    pub(crate) fn text(&mut self, text: impl AsRef<[u8]>) -> Result<(), CommandError> {
        self.stdout.write_all(text.as_ref())?;
        Ok(self.stdout.flush()?)
    }

    /// Writes a line to stdout.
    pub(crate) fn line(&mut self, line: impl Display) -> Result<(), CommandError> {
        self.stdout.write_all(format!("{line}\n").as_bytes())?;
        Ok(self.stdout.flush()?)
    }

    /// Writes a value to stdout as one line of JSON. Serialisation fails only for a path that is not UTF-8.
    pub(crate) fn json(&mut self, value: &impl Serialize) -> Result<(), CommandError> {
        let text = serde_json::to_string(value).map_err(|error| {
            CommandError::error(format!("it is done, but the result cannot be written as JSON: {error}"))
                .with_hint("use file names in UTF-8, or leave out --json")
        })?;
        self.line(text)
    }

    /// Prints a result: as JSON with `--json`, otherwise as the text from `render`.
    pub(crate) fn print<V: Serialize>(
        &mut self,
        view: &V,
        render: impl FnOnce(&V, Painter) -> String,
    ) -> Result<(), CommandError> {
        if self.json { self.json(view) } else { self.text(render(view, self.painter)) }
    }

    /// Prints a line on stderr, ignoring write errors.
    pub(crate) fn note(&mut self, line: impl Display) {
        // A single write, because other threads also write to stderr.
        let _ = self.stderr.write_all(format!("{line}\n").as_bytes());
    }

    /// Warns on stderr.
    pub(crate) fn warn(&mut self, text: &str) {
        let label = self.error_painter.paint(Style::Warn, "warning");
        self.note(format_args!("{label}: {}", printable(text)));
    }

    /// Prints each warning on stderr.
    pub(crate) fn warn_all(&mut self, warnings: &[String]) {
        for warning in warnings {
            self.warn(warning);
        }
    }

    /// Prints an error and its hint on stderr.
    pub(crate) fn error(&mut self, error: &CommandError) {
        if error.is_silent() {
            return;
        }
        let label = self.error_painter.paint(Style::Bad, error.label());
        let text: Vec<_> = error.to_string().lines().map(printable).collect();
        self.note(format_args!("{label}: {}", text.join("\n")));
        if let Some(hint) = error.hint() {
            let label = self.error_painter.paint(Style::Bold, "hint");
            self.note(format_args!("{label}: {}", printable(hint)));
        }
    }

    pub(crate) fn progress_stream(&mut self) -> &mut dyn Write {
        &mut *self.stderr
    }

    /// Asks for confirmation unless `yes` is set. Only "y" and "yes" confirm.
    pub(crate) fn confirm(&mut self, yes: bool, prompt: &str) -> Result<bool, CommandError> {
        if yes {
            return Ok(true);
        }
        if !self.prompts {
            return Err(CommandError::usage(format!("confirmation is required: {prompt}"))
                .with_hint("there is no terminal to ask on; add --yes"));
        }
        let _ = write!(self.stderr, "{} [y/N] ", printable(prompt));
        let _ = self.stderr.flush();
        let mut input = String::new();
        let read = io::stdin().lock().read_line(&mut input);
        read.map_err(|error| CommandError::error(format!("cannot read the answer: {error}")))?;
        Ok(matches!(input.trim().to_lowercase().as_str(), "y" | "yes"))
    }
}

#[cfg(test)]
pub(crate) mod capture {
    //! An [`Output`] whose streams a test can read.

    use std::sync::{Arc, Mutex};

    use super::{Output, Painter, Write, io};

    /// The bytes written to one stream.
    #[derive(Clone, Default)]
    pub(crate) struct Captured(Arc<Mutex<Vec<u8>>>);

    impl Captured {
        pub(crate) fn text(&self) -> String {
            String::from_utf8(self.0.lock().expect("not poisoned").clone()).expect("UTF-8")
        }
    }

    impl Write for Captured {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().expect("not poisoned").extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// An output without colours and terminal, its stdout and its stderr.
    pub(crate) fn output(json: bool) -> (Output, Captured, Captured) {
        let (out, err) = (Captured::default(), Captured::default());
        let plain = Painter::new(false);
        let output = Output {
            stdout: Box::new(out.clone()),
            stderr: Box::new(err.clone()),
            json,
            painter: plain,
            error_painter: plain,
            live: false,
            prompts: false,
        };
        (output, out, err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_text_holds_no_control_character() {
        assert_eq!(printable("a\u{1b}[2J\r\nb\u{9b}"), "a\u{fffd}[2J\u{fffd}\u{fffd}b\u{fffd}");
    }

    #[test]
    fn a_path_in_a_command_is_one_word() {
        for (path, word) in [("/mnt/a.pem", "/mnt/a.pem"), ("/mnt/my keys", "'/mnt/my keys'"), ("it's", r"'it'\''s'")] {
            assert_eq!(super::shell_quote(Path::new(path)), word);
        }
    }

    #[test]
    fn colours_follow_the_choice_then_the_terminal_then_no_color() {
        assert!(has_colors(ColorChoice::Always, false, true, true));
        assert!(!has_colors(ColorChoice::Never, true, false, false));
        assert!(has_colors(ColorChoice::Auto, true, false, false));
        for (terminal, no_color, dumb) in [(false, false, false), (true, true, false), (true, false, true)] {
            assert!(!has_colors(ColorChoice::Auto, terminal, no_color, dumb));
        }
    }

    #[test]
    fn an_error_says_what_happened_and_what_to_do() {
        let (mut output, _, err) = capture::output(false);
        output.error(&CommandError::usage("no \u{1b}[2Jway").with_hint("another way"));
        assert_eq!(err.text(), "error: no \u{fffd}[2Jway\nhint: another way\n");
    }

    #[test]
    fn a_broken_pipe_prints_no_error() {
        let (mut output, _, err) = capture::output(false);
        output.error(&CommandError::from(io::Error::from(io::ErrorKind::BrokenPipe)));
        assert_eq!(err.text(), "");
    }
}
