//! Output for people: printing, colours, wrapped text, sizes and durations, tables, and the
//! progress line.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use rustix::termios::tcgetwinsize;

/// The width that is assumed for pipes and for terminals of unknown size.
pub(super) const DEFAULT_WIDTH: usize = 80;
const DEFAULT_HEIGHT: usize = 24;
/// Spaces between two columns.
const COLUMN_GAP: usize = 2;

/// Prints a line to standard output. Unlike `println!`, this does not panic if the pipe is closed:
/// the exit code still has the result.
pub(super) fn print_line(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Prints a line to standard error, behind the name of the program. A closed pipe is ignored.
pub(super) fn print_error(line: &str) {
    let _ = writeln!(io::stderr(), "redis-hive: {line}");
}

/// Writes output that has its own line ends to standard output. A closed pipe is ignored.
pub(super) fn write_stdout(bytes: impl AsRef<[u8]>) {
    let _ = io::stdout().lock().write_all(bytes.as_ref());
}

/// The width and height of the terminal on standard output, or 80 by 24 if they are unknown.
pub(super) fn terminal_size() -> (usize, usize) {
    let size = tcgetwinsize(io::stdout()).ok();
    let or_default = |count: u16, default| if count == 0 { default } else { usize::from(count) };
    size.map_or((DEFAULT_WIDTH, DEFAULT_HEIGHT), |it| {
        (or_default(it.ws_col, DEFAULT_WIDTH), or_default(it.ws_row, DEFAULT_HEIGHT))
    })
}

/// Whether to use colours on this stream: it is a terminal, `TERM` is not `dumb`, and `NO_COLOR` is
/// not set.
pub(super) fn use_colours(stream: &impl IsTerminal) -> bool {
    let env_value = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let dumb = env_value("TERM").is_some_and(|term| term == "dumb");
    stream.is_terminal() && env_value("NO_COLOR").is_none() && !dumb
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TextStyle {
    Plain,
    /// Red.
    Bad,
    /// Green.
    Good,
    /// Yellow.
    Warning,
    Bold,
    Faint,
}

impl TextStyle {
    /// Wraps the text in the ANSI codes of the style, if `colours` is set.
    pub(super) fn paint(self, text: &str, colours: bool) -> String {
        let code = match self {
            _ if !colours || text.is_empty() => return text.to_owned(),
            TextStyle::Plain => return text.to_owned(),
            TextStyle::Bad => "31",
            TextStyle::Good => "32",
            TextStyle::Warning => "33",
            TextStyle::Bold => "1",
            TextStyle::Faint => "2",
        };
        format!("\x1b[{code}m{text}\x1b[0m")
    }
}

/// Replaces control characters, so that text from the network cannot control the terminal.
pub(super) fn sanitize(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '?' } else { c }).collect()
}

/// Truncates a line to `width` characters, the last of which is then an ellipsis.
pub(super) fn truncate_line(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

/// Wraps a text into lines of at most `width` characters, at spaces, or within a word that is too
/// long. Returns at least one line.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace().flat_map(|word| split_word(word, width)) {
        let line_len = lines.last().map_or(0, |line| line.chars().count());
        if line_len > 0 && line_len + 1 + word.chars().count() > width {
            lines.push(String::new());
        }
        if let Some(line) = lines.last_mut() {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(&word);
        }
    }
    lines
}

/// Wraps a text behind a label. `indent` is the column of the text in all lines.
pub(super) fn wrap_with_label(label: &str, indent: usize, text: &str, width: usize) -> Vec<String> {
    let lines = wrap(&sanitize(text), width.saturating_sub(indent)).into_iter().enumerate();
    lines
        .map(|(index, line)| format!("{:indent$}{line}", if index == 0 { label } else { "" }))
        .collect()
}

/// Splits a word into parts of at most `width` characters.
fn split_word(word: &str, width: usize) -> Vec<String> {
    let chars: Vec<char> = word.chars().collect();
    chars.chunks(width.max(1)).map(|part| part.iter().collect()).collect()
}

/// Formats a size: `100 B`, `1.5 KiB`, `12 MiB`.
pub(super) fn format_bytes(count: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let fits = |power: u32| count >> (10 * power) < 1024;
    let Some(power) = (1..=6).find(|power| fits(*power)).filter(|_| count >= 1024) else {
        return format!("{count} B");
    };
    let unit = units.get(power as usize - 1).unwrap_or(&"EiB");
    let integer = count >> (10 * power);
    let tenth = ((count >> (10 * (power - 1))) & 1023) * 10 / 1024;
    if integer < 10 { format!("{integer}.{tenth} {unit}") } else { format!("{integer} {unit}") }
}

/// Formats a number with its noun: `1 key`, `2 keys`, `2 addresses`.
pub(super) fn format_count(count: u64, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ if noun.ends_with('s') => format!("{count} {noun}es"),
        _ => format!("{count} {noun}s"),
    }
}

/// Formats a duration: `87 ms`, `5.2 s`, `12 min`, `3 h`.
pub(super) fn format_millis(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms} ms"),
        1000..60_000 => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        60_000..7_200_000 => format!("{} min", ms / 60_000),
        _ => format!("{} h", ms / 3_600_000),
    }
}

pub(super) struct Column {
    name: &'static str,
    /// The column is at least this wide, so that a redrawn table does not jump when a value
    /// changes.
    min_width: usize,
    /// In a narrow terminal, the columns with the highest number are left out first. A column with
    /// 0 is always shown.
    drop_priority: u8,
    is_number: bool,
}

pub(super) const fn text_column(name: &'static str, min_width: usize, drop_priority: u8) -> Column {
    Column { name, min_width, drop_priority, is_number: false }
}

/// A right-aligned column.
pub(super) const fn number_column(
    name: &'static str,
    min_width: usize,
    drop_priority: u8,
) -> Column {
    Column { name, min_width, drop_priority, is_number: true }
}

/// The visible columns of a table: for each, its index in a row, its width, and its definition.
pub(super) struct TableLayout(Vec<(usize, usize, &'static Column)>);

impl TableLayout {
    /// Measures the rows and keeps as many columns as fit into `max_width`. An optional column is
    /// also left out if all its cells are empty, such as the machine names outside Kubernetes.
    pub fn new(
        columns: &'static [Column],
        rows: &[impl AsRef<[String]>],
        max_width: usize,
    ) -> TableLayout {
        let longest = |index: usize| {
            let cells = rows.iter().filter_map(|row| row.as_ref().get(index));
            cells.map(|cell| cell.chars().count()).max().unwrap_or_default()
        };
        let measured =
            columns.iter().enumerate().map(|(index, column)| (index, longest(index), column));
        let visible =
            measured.filter(|(_, longest, column)| column.drop_priority == 0 || *longest > 0);
        let with_width = |(index, longest, column): (usize, usize, &'static Column)| {
            (index, longest.max(column.min_width).max(column.name.len()), column)
        };
        let mut layout = TableLayout(visible.map(with_width).collect());
        while layout.width() > max_width {
            let drop_priority =
                layout.0.iter().map(|(.., column)| column.drop_priority).max().unwrap_or_default();
            if drop_priority == 0 {
                break;
            }
            layout.0.retain(|(.., column)| column.drop_priority != drop_priority);
        }
        layout
    }

    fn width(&self) -> usize {
        self.0
            .iter()
            .map(|(_, width, _)| width + COLUMN_GAP)
            .sum::<usize>()
            .saturating_sub(COLUMN_GAP)
    }

    /// Makes the first column narrower if the table is too wide. Returns the width of that column.
    pub fn shrink_first_column(&mut self, max_width: usize) -> usize {
        let excess = self.width().saturating_sub(max_width);
        let Some((_, width, column)) = self.0.first_mut() else { return 0 };
        *width = width.saturating_sub(excess).max(column.min_width);
        *width
    }

    pub fn format_header(&self) -> String {
        self.join_cells(|_, column| column.name)
    }

    pub fn format_row(&self, cells: &[String]) -> String {
        self.join_cells(|index, _| cells.get(index).map_or("", String::as_str))
    }

    fn join_cells<'a>(&self, cell: impl Fn(usize, &'static Column) -> &'a str) -> String {
        let cells = self.0.iter().map(|(index, width, column)| match column.is_number {
            true => format!("{:>width$}", cell(*index, column)),
            false => format!("{:width$}", cell(*index, column)),
        });
        cells.collect::<Vec<_>>().join(&" ".repeat(COLUMN_GAP)).trim_end().to_owned()
    }
}

/// Shows progress on standard error, so that standard output has only the result. On a terminal one
/// line is overwritten; other outputs get one line for each step.
pub(super) struct ProgressReporter {
    is_terminal: bool,
    started_at: Instant,
    last_step: String,
}

impl ProgressReporter {
    pub(super) fn new() -> ProgressReporter {
        let is_terminal = io::stderr().is_terminal();
        ProgressReporter { is_terminal, started_at: Instant::now(), last_step: String::new() }
    }

    /// Shows a step with the elapsed time. The same step is repeated only on a terminal, to update
    /// the time.
    pub(super) fn show_step(&mut self, description: &str) {
        let text = format_progress_line(description, self.started_at.elapsed());
        let output = match self.is_terminal {
            true => format!("\r{text}\x1b[K"),
            false if description == self.last_step => return,
            false => format!("{text}\n"),
        };
        description.clone_into(&mut self.last_step);
        // A closed standard error must not end the command.
        let _ = io::stderr().write_all(output.as_bytes());
    }

    /// Shows how much was received or sent.
    pub(super) fn show_bytes(&mut self, description: &str, count: u64) {
        let size = format_bytes(round_for_display(count, self.is_terminal));
        self.show_step(&format!("{description} {size}"));
    }

    /// Erases the progress line. Call this before printing anything else.
    pub(super) fn clear(&self) {
        if self.is_terminal && !self.last_step.is_empty() {
            let _ = io::stderr().write_all(b"\r\x1b[K");
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }
}

/// Rounds a byte count for the progress line. Without a terminal it is rounded down to a power of
/// two, so that a log gets few lines. Counts below 1 MiB become 0.
fn round_for_display(count: u64, is_terminal: bool) -> u64 {
    let rounded = if is_terminal || count == 0 { count } else { 1 << count.ilog2() };
    if rounded < 1 << 20 { 0 } else { rounded }
}

/// Formats a step as a line that is too short to wrap, because a wrapped line cannot be
/// overwritten.
fn format_progress_line(description: &str, elapsed: Duration) -> String {
    let ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
    let text = format!("... {}: {}", format_millis(ms), sanitize(description));
    text.chars().take(DEFAULT_WIDTH - 1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_fits_whatever_the_words_are() {
        let text = format!("short {} words", "x".repeat(25));
        assert_eq!(wrap(&text, 10), ["short", "xxxxxxxxxx", "xxxxxxxxxx", "xxxxx", "words"]);
        assert_eq!(wrap("", 10), [""]);
        assert_eq!(wrap("ä ö", 1), ["ä", "ö"]);
    }

    #[test]
    fn only_the_first_line_has_the_label() {
        assert_eq!(wrap_with_label("so: ", 6, "one two\x1b", 10), ["so:   one", "      two?"]);
    }

    #[test]
    fn amounts_are_short() {
        let formatted: Vec<String> =
            [0, 1023, 1024, 1536, 10 << 20, 1 << 50, u64::MAX].map(format_bytes).into();
        assert_eq!(
            formatted,
            ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "10 MiB", "1.0 PiB", "15 EiB"]
        );
        assert_eq!(
            [87, 5_210, 720_000, 10_800_000].map(format_millis),
            ["87 ms", "5.2 s", "12 min", "3 h"]
        );
    }

    #[test]
    fn a_style_is_nothing_without_colours() {
        assert_eq!(TextStyle::Bad.paint("x", true), "\x1b[31mx\x1b[0m");
        for style in
            [TextStyle::Bad, TextStyle::Good, TextStyle::Warning, TextStyle::Bold, TextStyle::Faint]
        {
            assert_eq!(style.paint("x", false), "x");
        }
        assert_eq!(sanitize("\x1b[2J\n"), "?[2J?");
    }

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
