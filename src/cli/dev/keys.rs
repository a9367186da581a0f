//! Converts the bytes of a terminal to keys. Delete, arrow and function keys send several bytes,
//! some of which look like digits or letters; they are all ignored.

use std::time::{Duration, Instant};

/// The bytes of one key arrive within this time.
const KEY_SEQUENCE_TIMEOUT: Duration = Duration::from_millis(100);
/// More characters at once were not typed but pasted, and are ignored.
const MAX_TYPED_AT_ONCE: usize = 4;

/// The position within an escape sequence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum EscapeState {
    /// Outside.
    #[default]
    Plain,
    /// After ESC; the next byte gives the kind of the sequence.
    Escape,
    /// After `ESC [`: parameters and one last byte follow.
    Csi { at_start: bool },
    /// After `ESC O`: one letter follows, possibly after digits.
    Ss3,
    /// In a text for programs, which ends with BEL or `ESC \`.
    ControlString { after_escape: bool },
}

/// Returns the keys that are characters, and ignores all others.
#[derive(Debug, Default)]
pub struct KeyDecoder {
    state: EscapeState,
    last_input_at: Option<Instant>,
    pasting: bool,
}

impl KeyDecoder {
    /// Returns the typed characters in `bytes`, which were read together at the time `now`.
    pub fn decode(&mut self, bytes: &[u8], now: Instant) -> Vec<char> {
        let is_new_input =
            self.last_input_at.replace(now).is_none_or(|last| now - last > KEY_SEQUENCE_TIMEOUT);
        if is_new_input {
            // An ESC alone is the key Esc.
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

    /// Whether this byte is outside escape sequences.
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
            // `$` is the last byte of a sequence only in rxvt, after a number.
            (EscapeState::Csi { .. }, 0x20..=0x23 | 0x25..=0x3f) => {
                EscapeState::Csi { at_start: false }
            }
            _ => EscapeState::Plain,
        };
        previous == EscapeState::Plain && self.state == EscapeState::Plain
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What xterm, its relatives, rxvt, the Linux console and tmux send for keys that are no characters.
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
            // A slow line brings them byte by byte, and what is typed then counts.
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
        assert_eq!(decode_to_string(&mut decoder, b"23", now), "", "its end comes a little later");
        assert_eq!(decode_to_string(&mut decoder, b"3", now + 2 * KEY_SEQUENCE_TIMEOUT), "3");
    }
}
