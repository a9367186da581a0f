//! Progress messages on standard error, so that standard output has only the result.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use super::text::{DEFAULT_WIDTH, format_bytes, format_millis, sanitize};

/// One line that is rewritten on a terminal, or one line for each step in other outputs.
pub(super) struct ProgressReporter {
    is_terminal: bool,
    started_at: Instant,
    last_step: String,
}

impl ProgressReporter {
    /// Starts the clock.
    pub(super) fn new() -> ProgressReporter {
        let is_terminal = io::stderr().is_terminal();
        ProgressReporter { is_terminal, started_at: Instant::now(), last_step: String::new() }
    }

    /// Shows a step. A step that was shown already is repeated on a terminal only, to update the time.
    pub(super) fn show_step(&mut self, description: &str) {
        let text = format_progress_line(description, self.started_at.elapsed());
        let output = match self.is_terminal {
            true => format!("\r{text}\x1b[K"),
            false if description == self.last_step => return,
            false => format!("{text}\n"),
        };
        description.clone_into(&mut self.last_step);
        // A closed standard error is ignored.
        let _ = io::stderr().write_all(output.as_bytes());
    }

    /// Shows how much was received or sent.
    pub(super) fn show_bytes(&mut self, description: &str, count: u64) {
        let size = format_bytes(round_for_display(count, self.is_terminal));
        self.show_step(&format!("{description} {size}"));
    }

    /// Clears the line before other output.
    pub(super) fn clear(&self) {
        if self.is_terminal && !self.last_step.is_empty() {
            let _ = io::stderr().write_all(b"\r\x1b[K");
        }
    }

    /// Time since the start.
    pub(super) fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }
}

/// The size to show: outside of a terminal each power of two once, from 1 MiB.
fn round_for_display(count: u64, is_terminal: bool) -> u64 {
    let rounded = if is_terminal || count == 0 { count } else { 1 << count.ilog2() };
    if rounded < 1 << 20 { 0 } else { rounded }
}

/// A line that is short enough not to wrap, so that it can be overwritten.
fn format_progress_line(description: &str, elapsed: Duration) -> String {
    let ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
    let text = format!("... {}: {}", format_millis(ms), sanitize(description));
    text.chars().take(DEFAULT_WIDTH - 1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded_unless_on_a_terminal() {
        let mib = |count: u64, is_terminal| round_for_display(count << 20, is_terminal) >> 20;
        assert_eq!((mib(70, true), mib(70, false), mib(127, false)), (70, 64, 64));
        assert_eq!(round_for_display(900, false), 0);
    }

    #[test]
    fn a_step_is_always_one_line() {
        assert_eq!(
            format_progress_line("waiting", Duration::from_millis(5_210)),
            "... 5.2 s: waiting"
        );
        let long = format_progress_line(&"\x1b[2J\n".repeat(40), Duration::ZERO);
        assert_eq!(long.chars().count(), DEFAULT_WIDTH - 1);
        assert!(!long.contains(['\x1b', '\n']), "{long}");
    }
}
