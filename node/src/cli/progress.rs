//! Progress on stderr: a bar on a terminal, otherwise one line per 10 %.

use std::fmt::Write as _;
use std::io::Write;
use std::time::{Duration, Instant};

use updraft_api::messages::{ProgressPhase, RequestProgress};
use updraft_protocol::units::{bytes, percent, rate};

use super::output::printable;

/// Interval between redraws of the bar: short enough to look alive, long enough to cost nothing.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// Width of the bar in characters.
const BAR_WIDTH: u64 = 24;

/// Bytes transferred between two progress lines, if the total is unknown.
const STEP_BYTES: u64 = 256 * 1024 * 1024;

/// Shows progress as a bar on a terminal, and as separate lines on any other stream.
#[derive(Debug)]
pub(crate) struct ProgressDisplay {
    live: bool,
    drawn: Option<Instant>,
    phase: Option<ProgressPhase>,
    text: Option<String>,
    step: u64,
}

impl ProgressDisplay {
    /// Creates a display. `live` means that the stream is a terminal.
    pub(crate) fn new(live: bool) -> Self {
        Self { live, drawn: None, phase: None, text: None, step: 0 }
    }

    pub(crate) fn show(&mut self, stream: &mut dyn Write, progress: &RequestProgress) {
        let new_phase = self.phase != Some(progress.phase) || self.text != progress.text;
        if self.live {
            let now = Instant::now();
            if new_phase || self.drawn.is_none_or(|drawn| now.duration_since(drawn) >= REDRAW_INTERVAL) {
                self.drawn = Some(now);
                let _ = write!(stream, "\r\u{1b}[K{}", bar(progress));
                let _ = stream.flush();
            }
        } else {
            let step = match progress.bytes_total {
                Some(total) => percent(progress.bytes_done, total) / 10,
                None => progress.bytes_done / STEP_BYTES,
            };
            if new_phase || step > self.step {
                let _ = writeln!(stream, "{}", line(progress));
            }
            self.step = step;
        }
        if new_phase {
            self.phase = Some(progress.phase);
            self.text.clone_from(&progress.text);
        }
    }

    /// Clears the bar, so that later output starts on an empty line.
    pub(crate) fn clear(&mut self, stream: &mut dyn Write) {
        if self.live && self.drawn.take().is_some() {
            let _ = write!(stream, "\r\u{1b}[K");
            let _ = stream.flush();
        }
    }
}

fn bar(progress: &RequestProgress) -> String {
    let Some(total) = progress.bytes_total else {
        return line(progress);
    };
    let filled = percent(progress.bytes_done, total) * BAR_WIDTH / 100;
    let cells: String = (0..BAR_WIDTH).map(|cell| if cell < filled { '#' } else { '.' }).collect();
    let word = progress.phase.to_string();
    line(progress).replacen(&word, &format!("{word} [{cells}]"), 1)
}

/// Formats progress as `fetching 45 %, 12.0 of 26.1 MiB, 3.2 MiB/s, 10 % from seeds`.
fn line(progress: &RequestProgress) -> String {
    let mut text = progress.phase.to_string();
    match progress.bytes_total {
        Some(0) => {}
        Some(total) => {
            let done = progress.bytes_done;
            let _ = write!(text, " {} %, {} of {}", percent(done, total), bytes(done), bytes(total));
        }
        None if progress.bytes_done > 0 => {
            let _ = write!(text, " {}", bytes(progress.bytes_done));
        }
        None => {}
    }
    if progress.rate_bytes_per_second > 0 {
        let _ = write!(text, ", {}", rate(progress.rate_bytes_per_second));
    }
    if let Some(sources) = sources(progress) {
        let _ = write!(text, ", {sources}");
    }
    if let Some(detail) = &progress.text {
        let _ = write!(text, ": {}", printable(detail));
    }
    text
}

/// Formats the percentage of bytes that came from each source. `None` before the first byte.
fn sources(progress: &RequestProgress) -> Option<String> {
    let bytes =
        [progress.bytes_from_seed, progress.bytes_from_peers, progress.bytes_from_web_seeds, progress.bytes_reused];
    let all = bytes.iter().fold(0, |sum: u64, part| sum.saturating_add(*part));
    if all == 0 {
        return None;
    }
    let sources = ["seeds", "peers", "web seeds", "this disk"].iter().zip(bytes).filter(|(_, part)| *part > 0);
    let parts: Vec<_> = sources.map(|(source, part)| format!("{} % from {source}", percent(part, all))).collect();
    Some(parts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(bytes_done: u64) -> RequestProgress {
        RequestProgress::local(ProgressPhase::Packing, bytes_done, Some(1000))
    }

    #[test]
    fn without_a_terminal_there_is_a_line_per_ten_percent() {
        let mut stream = Vec::new();
        let mut display = ProgressDisplay::new(false);
        for done in 0..=1000 {
            display.show(&mut stream, &at(done));
        }
        display.clear(&mut stream);
        let text = String::from_utf8(stream).expect("UTF-8");
        assert_eq!(text.lines().count(), 11);
        assert_eq!(text.lines().next(), Some("packing 0 %, 0 B of 1000 B"));
        assert_eq!(text.lines().last(), Some("packing 100 %, 1000 B of 1000 B"));
    }

    #[test]
    fn a_new_phase_gets_a_line_at_once() {
        let mut stream = Vec::new();
        let mut display = ProgressDisplay::new(false);
        display.show(
            &mut stream,
            &RequestProgress {
                text: Some("no peers yet".to_owned()),
                ..RequestProgress::local(ProgressPhase::Waiting, 0, None)
            },
        );
        display.show(&mut stream, &RequestProgress::local(ProgressPhase::Signing, 0, None));
        assert_eq!(String::from_utf8(stream).expect("UTF-8"), "waiting: no peers yet\nsigning\n");
    }

    #[test]
    fn on_a_terminal_one_line_is_drawn_over_and_over() {
        let mut stream = Vec::new();
        let mut display = ProgressDisplay::new(true);
        for done in 0..=500 {
            display.show(&mut stream, &at(done));
        }
        display.clear(&mut stream);
        let text = String::from_utf8(stream).expect("UTF-8");
        assert!(text.starts_with("\r\u{1b}[Kpacking [........................] 0 %"), "{text}");
        assert!(!text.contains('\n'));
        assert!(text.ends_with("\r\u{1b}[K"));
    }

    #[test]
    fn a_fetch_line_says_how_fast_and_from_whom() {
        let progress = RequestProgress {
            bytes_from_seed: 1024,
            bytes_from_peers: 3072,
            rate_bytes_per_second: 2048,
            ..RequestProgress::local(ProgressPhase::Fetching, 4096, Some(8192))
        };
        assert_eq!(line(&progress), "fetching 50 %, 4.0 KiB of 8.0 KiB, 2.0 KiB/s, 25 % from seeds, 75 % from peers");
    }
}
