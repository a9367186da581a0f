//! The input of `dev`: reads keys from a terminal, or lines from a pipe, and converts them to
//! commands.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

/// The help for a terminal, where commands are keys.
pub(super) const KEYS_HELP: [&str; 2] = [
    "keys: k1 kill or revive node 1; r1 only its Redis, h1 only its sidecar;",
    "      f1 freeze or thaw it; s1 SIGTERM to its sidecar; qq quit",
];

/// The help for other input, where commands are lines.
pub(super) const COMMANDS_HELP: &str =
    "commands: kill|revive|freeze|thaw|stop [redis|hive] N; quit";
/// Shown for a digit without a letter, which does nothing so that no single key can kill a node.
pub const MISSING_LETTER_HINT: &str = "press a letter first: k1 kills or revives node 1";
/// Shown for the first `q`: quitting needs a second one, because it destroys all data.
const CONFIRM_QUIT_HINT: &str = "press q again to end all nodes: their data is lost";
/// The bytes of one escape sequence arrive within this time. Later bytes are a new key.
const KEY_SEQUENCE_TIMEOUT: Duration = Duration::from_millis(100);
/// More characters than this in one read were pasted, not typed. They are ignored, because pasted
/// text could contain commands.
const MAX_TYPED_AT_ONCE: usize = 4;

/// What wakes the console: input, or a signal to stop.
pub(super) enum DevEvent {
    Key(char),
    Line(String),
    Stop,
}

/// Reads standard input on a thread: keys from a terminal, otherwise lines. The end of the input
/// does not stop `dev`.
pub(super) fn spawn_input_reader(events: Sender<DevEvent>, is_terminal: bool) -> io::Result<()> {
    std::thread::Builder::new().name("dev-input".into()).spawn(move || {
        let stdin = io::stdin();
        if is_terminal {
            let (mut bytes, mut decoder) = ([0_u8; 4096], KeyDecoder::default());
            while let Ok(count @ 1..) = stdin.lock().read(&mut bytes) {
                let input = bytes.get(..count).unwrap_or_default();
                for key in decoder.decode(input, Instant::now()) {
                    if events.send(DevEvent::Key(key)).is_err() {
                        return;
                    }
                }
            }
        } else {
            for line in stdin.lock().lines().map_while(Result::ok) {
                if events.send(DevEvent::Line(line)).is_err() {
                    return;
                }
            }
        }
    })?;
    Ok(())
}

/// Switches the terminal to single keys without echo, until the value is dropped.
pub(super) struct RawModeGuard(Termios);

impl RawModeGuard {
    /// `None` unless both standard input and output are a terminal.
    pub fn enable() -> Option<Self> {
        if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
            return None;
        }
        let original = tcgetattr(io::stdin()).ok()?;
        let mut raw = original.clone();
        // `ISIG` stays set, so Ctrl-C still sends SIGINT.
        raw.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).ok()?;
        Some(Self(original))
    }
}

impl Drop for RawModeGuard {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DevCommand {
    Node {
        action: NodeAction,
        part: NodePart,
        /// The number of the node, which is the last byte of its address.
        host: u8,
    },
    Help,
    /// Show this hint, because the key alone does nothing.
    Hint(&'static str),
    Quit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeAction {
    /// Send SIGKILL.
    Kill,
    /// Start the processes that are not running. Redis starts empty.
    Restart,
    /// `Kill` if the processes are running, otherwise `Restart`.
    ToggleRunning,
    /// `Thaw` if a process is frozen, otherwise `Freeze`.
    ToggleFreeze,
    /// Suspend the processes with SIGSTOP.
    Freeze,
    /// Resume the processes with SIGCONT.
    Thaw,
    /// Send SIGTERM, for an orderly shutdown.
    Stop,
}

/// Builds commands from keys: a letter, then the number of the node.
#[derive(Debug, Default)]
pub(super) struct KeyCommandParser {
    pending_letter: Option<char>,
}

impl KeyCommandParser {
    /// Adds a key. Returns a command if the key completes one.
    pub fn handle_key(&mut self, key: char) -> Option<DevCommand> {
        let letter = self.pending_letter.take();
        let host =
            key.to_digit(10).filter(|digit| *digit > 0).and_then(|digit| u8::try_from(digit).ok());
        let Some(host) = host else {
            return match key {
                '\u{3}' | '\u{4}' => Some(DevCommand::Quit),
                'q' if letter == Some('q') => Some(DevCommand::Quit),
                'q' => {
                    self.pending_letter = Some(key);
                    Some(DevCommand::Hint(CONFIRM_QUIT_HINT))
                }
                '?' => Some(DevCommand::Help),
                'k' | 'r' | 'h' | 'f' | 's' => {
                    self.pending_letter = Some(key);
                    None
                }
                _ => None,
            };
        };
        let (action, part) = match letter {
            Some('r') => (NodeAction::ToggleRunning, NodePart::Redis),
            Some('h') => (NodeAction::ToggleRunning, NodePart::Sidecar),
            Some('f') => (NodeAction::ToggleFreeze, NodePart::Both),
            Some('s') => (NodeAction::Stop, NodePart::Sidecar),
            Some('k') => (NodeAction::ToggleRunning, NodePart::Both),
            _ => return Some(DevCommand::Hint(MISSING_LETTER_HINT)),
        };
        Some(DevCommand::Node { action, part, host })
    }
}

/// Reads a line such as `kill 2` or `freeze hive 1`; `None` if it is not a command.
pub(super) fn parse_command_line(line: &str) -> Option<DevCommand> {
    let args: Vec<&str> = line.split_whitespace().collect();
    let (action, rest) = match args.split_first()? {
        (&("quit" | "exit" | "q"), []) => return Some(DevCommand::Quit),
        (&("help" | "?"), []) => return Some(DevCommand::Help),
        (&"kill", rest) => (NodeAction::Kill, rest),
        (&"revive", rest) => (NodeAction::Restart, rest),
        (&"freeze", rest) => (NodeAction::Freeze, rest),
        (&"thaw", rest) => (NodeAction::Thaw, rest),
        (&"stop", rest) => (NodeAction::Stop, rest),
        _ => return None,
    };
    let (part, host) = match rest {
        ["redis", host] => (NodePart::Redis, host),
        ["hive", host] => (NodePart::Sidecar, host),
        [host] => (NodePart::Both, host),
        _ => return None,
    };
    Some(DevCommand::Node { action, part, host: host.parse().ok()? })
}

/// Extracts the typed characters from the bytes of a terminal. Delete, arrow and function keys send
/// escape sequences with digits and letters in them, which must not be taken for commands.
#[derive(Debug, Default)]
struct KeyDecoder {
    state: EscapeState,
    last_input_at: Option<Instant>,
    pasting: bool,
}

impl KeyDecoder {
    /// Returns the typed characters in `bytes`, which were read together at the time `now`.
    fn decode(&mut self, bytes: &[u8], now: Instant) -> Vec<char> {
        let is_new_input =
            self.last_input_at.replace(now).is_none_or(|last| now - last > KEY_SEQUENCE_TIMEOUT);
        if is_new_input {
            // After a pause in the input, start afresh: an unfinished escape sequence was only the
            // Esc key, and pasted text has ended.
            (self.state, self.pasting) = (EscapeState::Plain, false);
        }
        let typed: Vec<char> = bytes
            .iter()
            .filter(|byte| self.advance(**byte))
            .map(|byte| char::from(*byte))
            .collect();
        self.pasting |= typed.len() > MAX_TYPED_AT_ONCE;
        if self.pasting { Vec::new() } else { typed }
    }

    /// Advances the state by one byte, and returns whether that byte is outside any escape
    /// sequence.
    fn advance(&mut self, byte: u8) -> bool {
        let previous = self.state;
        self.state = match (previous, byte) {
            (EscapeState::ControlString { .. }, 0x07)
            | (EscapeState::ControlString { after_escape: true }, b'\\') => EscapeState::Plain,
            (EscapeState::ControlString { .. }, _) => {
                EscapeState::ControlString { after_escape: byte == 0x1b }
            }
            (_, 0x1b) => EscapeState::Escape,
            (EscapeState::Escape, b'[') => EscapeState::Csi { at_start: true },
            (EscapeState::Escape, b'O') => EscapeState::Ss3,
            (EscapeState::Escape, b']' | b'P' | b'X' | b'^' | b'_') => {
                EscapeState::ControlString { after_escape: false }
            }
            // The Linux console has `ESC [ [ A` for F1.
            (EscapeState::Csi { at_start: true }, b'[')
            | (EscapeState::Ss3, b'0'..=b'9' | b';') => EscapeState::Ss3,
            // A parameter or intermediate byte continues the sequence. `$` (0x24) is left out,
            // because rxvt ends some sequences with it.
            (EscapeState::Csi { .. }, 0x20..=0x23 | 0x25..=0x3f) => {
                EscapeState::Csi { at_start: false }
            }
            _ => EscapeState::Plain,
        };
        previous == EscapeState::Plain && self.state == EscapeState::Plain
    }
}

/// The position within an escape sequence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum EscapeState {
    /// Not in an escape sequence.
    #[default]
    Plain,
    /// After ESC; the next byte gives the kind of the sequence.
    Escape,
    /// After `ESC [`: parameters and one last byte follow.
    Csi { at_start: bool },
    /// After `ESC O`: one letter follows, possibly after digits.
    Ss3,
    /// In a control string, such as a terminal's reply to a query, which ends with BEL or `ESC \`.
    ControlString { after_escape: bool },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_keys(keys: &str) -> Vec<DevCommand> {
        let mut parser = KeyCommandParser::default();
        keys.chars().filter_map(|key| parser.handle_key(key)).collect()
    }

    fn node_command(action: NodeAction, part: NodePart, host: u8) -> DevCommand {
        DevCommand::Node { action, part, host }
    }

    #[test]
    fn a_letter_and_a_digit_act_on_a_node() {
        assert_eq!(parse_keys("k2"), [node_command(NodeAction::ToggleRunning, NodePart::Both, 2)]);
        assert_eq!(parse_keys("r1"), [node_command(NodeAction::ToggleRunning, NodePart::Redis, 1)]);
        assert_eq!(
            parse_keys("h3"),
            [node_command(NodeAction::ToggleRunning, NodePart::Sidecar, 3)]
        );
        assert_eq!(
            parse_keys("f1s2"),
            [
                node_command(NodeAction::ToggleFreeze, NodePart::Both, 1),
                node_command(NodeAction::Stop, NodePart::Sidecar, 2)
            ]
        );
        assert_eq!(parse_keys("qq"), [DevCommand::Hint(CONFIRM_QUIT_HINT), DevCommand::Quit]);
        assert_eq!(parse_keys("\u{4}"), [DevCommand::Quit]);
        // Any other key cancels a pending letter, and unknown keys do nothing.
        assert_eq!(parse_keys("kx2"), [DevCommand::Hint(MISSING_LETTER_HINT)]);
        assert_eq!(parse_keys("x0\u{1b}[A\u{fffd}"), []);
    }

    #[test]
    fn no_single_key_ends_anything() {
        for key in (' '..='~').filter(|key| *key != 'q') {
            let commands = parse_keys(&format!("{key}"));
            assert!(
                commands.iter().all(|it| matches!(it, DevCommand::Hint(_) | DevCommand::Help)),
                "{key}"
            );
        }
    }

    #[test]
    fn lines_are_read_and_anything_else_is_refused() {
        assert_eq!(
            parse_command_line(" kill 2 "),
            Some(node_command(NodeAction::Kill, NodePart::Both, 2))
        );
        assert_eq!(
            parse_command_line("revive redis 1"),
            Some(node_command(NodeAction::Restart, NodePart::Redis, 1))
        );
        assert_eq!(
            parse_command_line("freeze hive 1"),
            Some(node_command(NodeAction::Freeze, NodePart::Sidecar, 1))
        );
        assert_eq!(parse_command_line("quit"), Some(DevCommand::Quit));
        for bad in ["", "kill", "kill all", "kill 1 2", "kill 300", "kill hive", "quit 1", "fly 1"]
        {
            assert_eq!(parse_command_line(bad), None, "{bad:?}");
        }
    }

    /// What xterm, rxvt, the Linux console and tmux send for keys that are not characters.
    const SPECIAL_KEYS: &[(&str, &str)] = &[
        ("arrows", "\x1b[A\x1b[B\x1b[C\x1b[D\x1bOA\x1bOB\x1bOC\x1bOD"),
        ("arrows with Ctrl, Shift and Alt", "\x1b[1;5A\x1b[1;2D\x1b[1;3C\x1bOa\x1b[a\x1b\x1b[A"),
        ("Home and End", "\x1b[H\x1b[F\x1bOH\x1bOF\x1b[1~\x1b[4~\x1b[7~\x1b[8~"),
        ("Insert, Delete, Page Up, Page Down", "\x1b[2~\x1b[3~\x1b[5~\x1b[6~"),
        ("the same with modifiers", "\x1b[2;5~\x1b[3;2~\x1b[3^\x1b[3$\x1b[3@"),
        ("F1 to F4", "\x1bOP\x1bOQ\x1bOR\x1bOS\x1b[11~\x1b[12~\x1b[13~\x1b[14~\x1b[1;5P\x1bO5P"),
        ("F1 to F5 of the Linux console", "\x1b[[A\x1b[[B\x1b[[C\x1b[[D\x1b[[E"),
        ("F5 to F12", "\x1b[15~\x1b[17~\x1b[18~\x1b[19~\x1b[20~\x1b[21~\x1b[23~\x1b[24~"),
        ("the keypad", "\x1bOp\x1bOq\x1bOr\x1bOM\x1bOk"),
        ("Alt with a key", "\x1b1\x1bq\x1bf"),
        ("Shift with Tab", "\x1b[Z"),
        ("a mouse", "\x1b[<0;12;3M\x1b[<64;1;1m"),
        ("focus", "\x1b[I\x1b[O"),
        ("answers of a terminal", "\x1b[?62;1;2c\x1b[12;40R\x1b]11;rgb:1/2/3\x07\x1bP1+r12q\x1b\\"),
        ("kitty's own", "\x1b[49;5u\x1b[57421;1:3u"),
    ];

    fn decode_to_string(decoder: &mut KeyDecoder, bytes: &[u8], now: Instant) -> String {
        decoder.decode(bytes, now).into_iter().collect()
    }

    #[test]
    fn keys_that_are_no_characters_do_nothing() {
        let now = Instant::now();
        for (name, bytes) in SPECIAL_KEYS {
            let mut decoder = KeyDecoder::default();
            assert_eq!(decode_to_string(&mut decoder, bytes.as_bytes(), now), "", "{name}");
            // Over a slow connection the sequences arrive byte by byte. A key typed after them
            // still counts.
            for byte in bytes.as_bytes() {
                assert_eq!(decode_to_string(&mut decoder, &[*byte], now), "", "{name}");
            }
            assert_eq!(decode_to_string(&mut decoder, b"1", now), "1", "{name}");
        }
    }

    #[test]
    fn characters_are_typed_and_escape_alone_is_a_key() {
        let (mut decoder, now) = (KeyDecoder::default(), Instant::now());
        assert_eq!(decode_to_string(&mut decoder, b"r1", now), "r1");
        assert_eq!(decode_to_string(&mut decoder, b"\x1b", now), "");
        assert_eq!(decode_to_string(&mut decoder, b"2", now + 2 * KEY_SEQUENCE_TIMEOUT), "2");
    }

    #[test]
    fn a_paste_is_not_typed() {
        let (mut decoder, now) = (KeyDecoder::default(), Instant::now());
        assert_eq!(decode_to_string(&mut decoder, b"redis-cli -p 17000 SET key 1\n", now), "");
        assert_eq!(
            decode_to_string(&mut decoder, b"23", now),
            "",
            "the end of the paste arrives in a later read"
        );
        assert_eq!(decode_to_string(&mut decoder, b"3", now + 2 * KEY_SEQUENCE_TIMEOUT), "3");
    }
}
