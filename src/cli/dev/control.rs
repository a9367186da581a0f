//! The commands of `dev`: single keys on a terminal, lines otherwise.

use super::nodes::NodePart;

/// What to do with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeAction {
    /// SIGKILL.
    Kill,
    /// Start again, empty.
    Restart,
    /// Kill what lives, or revive what does not.
    ToggleRunning,
    /// SIGSTOP what runs, or SIGCONT what was stopped.
    ToggleFreeze,
    /// SIGSTOP.
    Freeze,
    /// SIGCONT.
    Thaw,
    /// SIGTERM.
    Stop,
}

/// A command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DevCommand {
    /// Act on one node.
    Node {
        /// What to do.
        action: NodeAction,
        /// On which of its processes.
        part: NodePart,
        /// The node.
        host: u8,
    },
    /// Show the commands.
    Help,
    /// Show this, because the key alone does nothing.
    Hint(&'static str),
    /// End everything.
    Quit,
}

/// The commands on a terminal.
pub const KEYS_HELP: [&str; 2] = [
    "keys: k1 kill or revive node 1; r1 only its Redis, h1 only its sidecar;",
    "      f1 freeze or thaw it; s1 SIGTERM to its sidecar; qq quit",
];

/// The commands on standard input if it is not a terminal.
pub const COMMANDS_HELP: &str = "commands: kill|revive|freeze|thaw|stop [redis|hive] N; quit";

/// A digit alone does nothing, so that no single key ends a node.
const MISSING_LETTER_HINT: &str = "press a letter first: k1 kills or revives node 1";
/// Quitting ends all nodes.
const CONFIRM_QUIT_HINT: &str = "press q again to end all nodes: their data is lost";

/// Reads keys one by one: a letter, then the number of the node.
#[derive(Debug, Default)]
pub struct KeyCommandParser {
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
#[must_use]
pub fn parse_command_line(line: &str) -> Option<DevCommand> {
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
        // A letter is forgotten after any other key; noise is nothing.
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
}
