//! The log of `run` and `proxy`: lines on standard error, as text or JSON (docs/reference/logs.md).
//!
//! Repeated lines are suppressed, so that a lasting fault does not flood the log: the first few are
//! written, and the others are counted and summarised in one line a minute. Lines count as equal if
//! they differ only in numeric fields, such as an epoch or a duration. `debug` and `trace` lines
//! are never suppressed.

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::fmt::{Debug, Write};
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hive_config::LogFormat;
use hive_net::lock;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt;
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::prelude::*;

use super::terminal::use_colours;

/// For this long after a line, equal lines count as its repetitions.
const DEDUP_WINDOW: Duration = Duration::from_secs(60);
/// The number of equal lines that are written within [`DEDUP_WINDOW`]: enough to show five
/// elections in a minute in full.
const MAX_REPEATS: u64 = 5;
/// The limit on the different lines that are remembered, which bounds the memory. Further lines are
/// never suppressed.
const MAX_TRACKED_LINES: usize = 256;
/// Maximum length of the quoted line in a summary, in bytes.
const MAX_SUMMARY_BYTES: usize = 160;
/// Interval between checks for due summaries.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the log. Lines of the DNS library are left out, because [`hive_discovery`] logs every
/// result.
pub(super) fn init_subscriber(format: LogFormat, level: Level) -> LogDeduplicator {
    let silenced = [("hickory", LevelFilter::OFF)];
    let filter = Targets::new().with_default(level).with_targets(silenced);
    let deduplicator = LogDeduplicator::default();
    let subscriber = tracing_subscriber::registry().with(filter).with(deduplicator.clone());
    let layer = fmt::layer().with_writer(std::io::stderr);
    // This only fails if a subscriber is already set, as in a test. That subscriber is then used.
    let _ = match format {
        LogFormat::Json => subscriber.with(layer.json().flatten_event(true)).try_init(),
        LogFormat::Text => {
            // The module name is only shown at `debug` and `trace`, because it only helps
            // developers.
            let text_layer = layer.with_target(level > Level::INFO);
            subscriber.with(text_layer.with_ansi(use_colours(&std::io::stderr()))).try_init()
        }
    };
    deduplicator
}

/// The layer that suppresses repeated lines. Clones share the same record of recent lines.
#[derive(Clone, Default)]
pub(super) struct LogDeduplicator(Arc<Mutex<RecentLines>>);

impl LogDeduplicator {
    /// Writes the summaries that become due, until the task is aborted.
    pub async fn run_summaries(self) {
        loop {
            tokio::time::sleep(SUMMARY_INTERVAL).await;
            self.write_summaries(Instant::now());
        }
    }

    /// Writes all outstanding summaries at once, before the process exits.
    pub fn flush_summaries(&self) {
        self.write_summaries(Instant::now() + DEDUP_WINDOW);
    }

    fn write_summaries(&self, now: Instant) {
        let expired = lock(&self.0).take_expired(now);
        for RepeatedLine { level, count, text, .. } in expired {
            let (count, like) = (count - MAX_REPEATS, text);
            match level {
                Level::ERROR => {
                    tracing::error!(event = "repeated", count, like, "similar lines suppressed")
                }
                Level::WARN => {
                    tracing::warn!(event = "repeated", count, like, "similar lines suppressed")
                }
                _ => tracing::info!(event = "repeated", count, like, "similar lines suppressed"),
            }
        }
    }
}

impl<S: Subscriber> Layer<S> for LogDeduplicator {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let level = *event.metadata().level();
        if level > Level::INFO {
            return true;
        }
        let mut event_text = EventText::default();
        event.record(&mut event_text);
        lock(&self.0).record(level, &event_text.0, Instant::now())
    }
}

/// The recent lines, by the hash of their text. The hasher's random key keeps a client from hiding
/// a line with a deliberate collision.
#[derive(Default)]
struct RecentLines {
    hasher: RandomState,
    lines: HashMap<u64, RepeatedLine>,
    /// Lines with suppressed repetitions whose [`DEDUP_WINDOW`] is over and whose summary is not
    /// written yet. They move here when the same line occurs again and starts a new window.
    expired: Vec<RepeatedLine>,
}

struct RepeatedLine {
    level: Level,
    first_seen_at: Instant,
    count: u64,
    text: String,
}

impl RecentLines {
    /// Counts a line, and returns whether it should be written.
    fn record(&mut self, level: Level, message: &str, now: Instant) -> bool {
        let key = self.hasher.hash_one(message);
        if let Some(line) = self.lines.get_mut(&key) {
            if now.saturating_duration_since(line.first_seen_at) < DEDUP_WINDOW {
                line.count += 1;
                return line.count <= MAX_REPEATS;
            }
            if let Some(expired_line) = self.lines.remove(&key)
                && expired_line.count > MAX_REPEATS
                && self.expired.len() < MAX_TRACKED_LINES
            {
                self.expired.push(expired_line);
            }
        }
        if self.lines.len() >= MAX_TRACKED_LINES {
            let is_recent = |line: &RepeatedLine| {
                now.saturating_duration_since(line.first_seen_at) < DEDUP_WINDOW
            };
            self.lines.retain(|_, line| is_recent(line) || line.count > MAX_REPEATS);
        }
        if self.lines.len() < MAX_TRACKED_LINES {
            let text = truncate_for_summary(message);
            self.lines.insert(key, RepeatedLine { level, first_seen_at: now, count: 1, text });
        }
        true
    }

    /// Removes the lines whose window has ended, and returns those that had suppressed repetitions.
    fn take_expired(&mut self, now: Instant) -> Vec<RepeatedLine> {
        let is_expired =
            |line: &RepeatedLine| now.saturating_duration_since(line.first_seen_at) >= DEDUP_WINDOW;
        let mut expired = std::mem::take(&mut self.expired);
        expired.extend(self.lines.extract_if(|_, line| is_expired(line)).map(|(_, line)| line));
        expired.retain(|line| line.count > MAX_REPEATS);
        expired.sort_by_key(|line| line.first_seen_at);
        expired
    }
}

fn truncate_for_summary(message: &str) -> String {
    let mut end = message.len().min(MAX_SUMMARY_BYTES);
    while !message.is_char_boundary(end) {
        end -= 1;
    }
    message[..end].to_owned()
}

/// The text by which lines are compared: the message and all fields that are not numbers.
#[derive(Default)]
struct EventText(String);

impl EventText {
    fn append(&mut self, field: &Field, value: impl std::fmt::Display) {
        let separator = if self.0.is_empty() { "" } else { " " };
        // Writing to a String cannot fail.
        let _ = match field.name() {
            "message" => write!(self.0, "{separator}{value}"),
            // The `event` field adds nothing: the message already identifies the line.
            "event" => Ok(()),
            name => write!(self.0, "{separator}{name}={value}"),
        };
    }
}

impl Visit for EventText {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.append(field, format_args!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.append(field, value);
    }

    fn record_u64(&mut self, _: &Field, _: u64) {}

    fn record_i64(&mut self, _: &Field, _: i64) {}

    fn record_f64(&mut self, _: &Field, _: f64) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record_warning(table: &mut RecentLines, message: &str, now: Instant) -> bool {
        table.record(Level::WARN, message, now)
    }

    #[test]
    fn the_first_ones_are_written_and_the_others_counted() {
        let (mut table, start) = (RecentLines::default(), Instant::now());
        let written = (0..42).filter(|_| record_warning(&mut table, "same", start)).count();
        assert_eq!(written, 5);
        assert!(record_warning(&mut table, "another", start));
        assert!(
            table.take_expired(start + DEDUP_WINDOW / 2).is_empty(),
            "the window is still open"
        );
        let expired = table.take_expired(start + DEDUP_WINDOW);
        let summaries: Vec<_> =
            expired.iter().map(|line| (line.text.as_str(), line.count)).collect();
        assert_eq!(summaries, [("same", 42)]);
        assert!(table.take_expired(start + DEDUP_WINDOW).is_empty(), "a summary is written once");
        assert!(
            record_warning(&mut table, "same", start + DEDUP_WINDOW),
            "the first line of the next window"
        );
    }

    #[test]
    fn a_line_that_expires_when_it_recurs_is_summarised_too() {
        let (mut table, start) = (RecentLines::default(), Instant::now());
        (0..9).for_each(|_| _ = record_warning(&mut table, "same", start));
        assert!(record_warning(&mut table, "same", start + DEDUP_WINDOW));
        let expired = table.take_expired(start + DEDUP_WINDOW);
        assert_eq!(expired.iter().map(|line| line.count).collect::<Vec<_>>(), [9]);
    }

    #[test]
    fn a_flood_of_different_lines_is_written_and_not_remembered() {
        let (mut table, start) = (RecentLines::default(), Instant::now());
        for n in 0..10_000 {
            assert!(record_warning(&mut table, &format!("{n} {}", "é".repeat(1000)), start));
        }
        assert_eq!(table.lines.len(), MAX_TRACKED_LINES);
        assert!(table.lines.values().all(|line| line.text.len() <= MAX_SUMMARY_BYTES));
        assert!(record_warning(&mut table, "later", start + DEDUP_WINDOW));
        assert_eq!(table.lines.len(), 1, "old lines are forgotten after a minute");
    }

    #[test]
    fn lines_differ_by_text_and_not_by_numbers() {
        let deduplicator = LogDeduplicator::default();
        let subscriber = tracing_subscriber::registry().with(deduplicator.clone());
        tracing::subscriber::with_default(subscriber, || {
            for epoch in 0_u64..20 {
                tracing::info!(epoch, peer = "a", "one");
                tracing::info!(epoch, peer = "b", "one");
                tracing::debug!(epoch, "never left out");
            }
        });
        let mut table = lock(&deduplicator.0);
        let mut summaries = table.take_expired(Instant::now() + DEDUP_WINDOW);
        summaries.sort_by(|a, b| a.text.cmp(&b.text));
        let summaries: Vec<_> =
            summaries.iter().map(|line| (line.text.as_str(), line.count)).collect();
        assert_eq!(summaries, [("one peer=a", 20), ("one peer=b", 20)]);
    }
}
