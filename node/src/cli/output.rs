//! The output of commands: stdout, stderr, colours and prompts.
//!
//! Any text may come from another machine, so all but [`Output::text`] pass on only printable characters.

use std::fmt::{Display, Write as _};
use std::io::{self, BufRead as _, IsTerminal as _, Write};
use std::path::Path;

use clap::ColorChoice;
use serde::Serialize;
use updraft_platform::terminal;
use updraft_protocol::text::is_printable;

use super::error::CommandError;
use crate::telemetry::BackgroundWriter;

/// Makes untrusted text safe for one line of a terminal, by replacing unprintable characters.
pub(crate) fn printable(text: &str) -> String {
    text.replace(|c| !is_printable(c), "\u{fffd}")
}

/// Escapes the unprintable characters that JSON allows in strings. The values stay the same.
fn printable_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if is_printable(c) {
            escaped.push(c);
        } else {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(escaped, "\\u{unit:04x}");
            }
        }
    }
    escaped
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

    /// Like [`printable`], for rendered text: keeps its line feeds, and the styles of [`Self::paint`].
    fn printable_lines(self, text: &str) -> String {
        let is_style =
            |rest: &str| ["[0m", "[1m", "[2m", "[31m", "[32m", "[33m"].iter().any(|code| rest.starts_with(code));
        let is_kept =
            |at: usize, c| c == '\n' || is_printable(c) || (c == '\u{1b}' && self.colors && is_style(&text[at + 1..]));
        text.char_indices().map(|(at, c)| if is_kept(at, c) { c } else { '\u{fffd}' }).collect()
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
        let out = io::stdout().is_terminal();
        let err = io::stderr().is_terminal();
        let stdout = Box::new(io::stdout());
        let stderr = Box::new(io::stderr());
        let painter = Painter::new(has_colors(color, out, no_color, dumb));
        let error_painter = Painter::new(has_colors(color, err, no_color, dumb));
        let live = err && !dumb;
        let prompts = err && io::stdin().is_terminal();
        Self { stdout, stderr, json, painter, error_painter, live, prompts }
    }

    /// Switches to background writers, so that a slow or closed reader neither blocks nor fails the command.
    pub(crate) fn make_non_blocking(&mut self, stdout: BackgroundWriter, stderr: BackgroundWriter) {
        self.stdout = Box::new(stdout);
        self.stderr = Box::new(stderr);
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
        self.text(self.painter.printable_lines(&format!("{line}\n")))
    }

    /// Writes a value to stdout as one line of JSON. Serialisation fails only for a path that is not UTF-8.
    pub(crate) fn json(&mut self, value: &impl Serialize) -> Result<(), CommandError> {
        let text = serde_json::to_string(value).map_err(|error| {
            CommandError::error(format!("it is done, but the result cannot be written as JSON: {error}"))
                .with_hint("use file names in UTF-8, or leave out --json")
        })?;
        self.text(printable_json(&text) + "\n")
    }

    /// Prints a result: as JSON with `--json`, otherwise as the text from `render`.
    pub(crate) fn print<V: Serialize>(
        &mut self,
        view: &V,
        render: impl FnOnce(&V, Painter) -> String,
    ) -> Result<(), CommandError> {
        if self.json { self.json(view) } else { self.text(self.painter.printable_lines(&render(view, self.painter))) }
    }

    /// Prints one line on stderr, ignoring write errors.
    pub(crate) fn note(&mut self, line: impl Display) {
        self.note_lines(&printable(&line.to_string()));
    }

    /// Prints rendered text on stderr, which may have styles and several lines.
    pub(crate) fn note_lines(&mut self, text: &str) {
        // A single write, because other threads also write to stderr.
        let _ = self.stderr.write_all(self.error_painter.printable_lines(&format!("{text}\n")).as_bytes());
    }

    /// Warns on stderr.
    pub(crate) fn warn(&mut self, text: &str) {
        let label = self.error_painter.paint(Style::Warn, "warning");
        self.note_lines(&format!("{label}: {}", printable(text)));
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
        // The margin keeps a further line from passing for a hint, or for another error.
        self.note_lines(&format!("{label}: {}", text.join("\n  | ")));
        if let Some(hint) = error.hint() {
            let label = self.error_painter.paint(Style::Bold, "hint");
            self.note_lines(&format!("{label}: {}", printable(hint)));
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
        let out = Captured::default();
        let err = Captured::default();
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
    fn foreign_text_cannot_forge_or_reorder_output() {
        let foreign = "a\u{202e}\u{9b}\u{1b}[2J\nhint: b\u{e0041}";
        let (mut output, out, err) = capture::output(false);
        output.note(foreign);
        output.warn(foreign);
        output.error(&CommandError::error(foreign).with_hint(foreign));
        assert_eq!(err.text().lines().filter(|line| line.starts_with("hint: ")).count(), 1, "{}", err.text());
        output.json(&foreign).expect("written");
        assert_eq!(serde_json::from_str::<String>(&out.text()).expect("JSON"), foreign);
        output.line(foreign).expect("written");
        output.print(&foreign, |text, _| (*text).to_owned()).expect("written");
        assert!((out.text() + &err.text()).chars().all(|c| c == '\n' || is_printable(c)));
    }

    #[test]
    fn only_our_own_styles_reach_the_terminal() {
        let painter = Painter::new(true);
        for style in [Style::Bold, Style::Dim, Style::Good, Style::Warn, Style::Bad] {
            assert_eq!(
                painter.printable_lines(&painter.paint(style, "a\u{1b}[8m")),
                painter.paint(style, "a\u{fffd}[8m")
            );
        }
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
