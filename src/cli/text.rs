//! Formats text for terminals: removes control characters, wraps lines, adds colours.

use std::io::{self, IsTerminal};

use rustix::termios::tcgetwinsize;

/// Width that every terminal has.
pub(super) const DEFAULT_WIDTH: usize = 80;
/// Its height.
const DEFAULT_HEIGHT: usize = 24;

/// Width and height of the terminal on standard output, as far as they are known.
pub(super) fn terminal_size() -> (usize, usize) {
    let size = tcgetwinsize(io::stdout()).ok();
    let or_default = |count: u16, default| if count == 0 { default } else { usize::from(count) };
    size.map_or((DEFAULT_WIDTH, DEFAULT_HEIGHT), |it| {
        (or_default(it.ws_col, DEFAULT_WIDTH), or_default(it.ws_row, DEFAULT_HEIGHT))
    })
}

/// Whether to use colours on this stream: it is a terminal, and `NO_COLOR` is not set.
pub(super) fn use_colours(stream: &impl IsTerminal) -> bool {
    let env_value = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let dumb = env_value("TERM").is_some_and(|term| term == "dumb");
    stream.is_terminal() && env_value("NO_COLOR").is_none() && !dumb
}

/// The style of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TextStyle {
    /// No style.
    Plain,
    /// A problem.
    Bad,
    /// A good state.
    Good,
    /// A doubtful state.
    Warning,
    /// A heading.
    Bold,
    /// Less important text.
    Faint,
}

impl TextStyle {
    /// The text with the codes of the style, if colours are on.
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

/// Cuts a line that is too long.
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

/// Formats a duration: `87 ms`, `5.2 s`, `12 min`, `3 h`.
pub(super) fn format_millis(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms} ms"),
        1000..60_000 => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        60_000..7_200_000 => format!("{} min", ms / 60_000),
        _ => format!("{} h", ms / 3_600_000),
    }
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
}
