//! Finds the ends of requests.

use crate::pieces;
use crate::pieces::{Integer, Pushed, Words};
use crate::quotes::Quotes;

/// Maximum length of an inline request without its line feed: Redis's `PROTO_INLINE_MAX_SIZE`.
const LINE_MAX: u32 = 64 * 1024;
/// Maximum number of arguments of a request.
const WORDS_MAX: u64 = i32::MAX as u64;

/// Finds the ends of requests: arrays of bulk strings, and inline requests.
///
/// Input that Redis skips without a reply also counts as a request: an empty or blank line, and an
/// array without elements (`*0`, `*-1`). [`crate::args`] finds no argument in it.
///
/// It follows Redis's own `processMultibulkBuffer` and `processInlineBuffer` (networking.c), but is
/// stricter where they do not check: every carriage return must be followed by a line feed, every
/// bulk string by both, and an inline request must not contain a zero byte.
#[derive(Clone, Copy, Debug, Default)]
pub struct Requests {
    state: State,
    /// Number of array elements that are not complete; 0 until their count was read.
    words: u32,
}

/// The first thing in a piece of input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// The current or next request ends after this many bytes of the input (at least 1).
    Whole {
        /// Position of its end.
        end: usize,
    },
    /// The input ends within a request, or is empty.
    Part {
        /// Missing bytes of the bulk string in which the input ends, including its line end; 0 if
        /// it does not end in one.
        body: u64,
    },
    /// This is not RESP, or exceeds the limits of Redis. The rest cannot be parsed.
    Lost,
}

/// What the next byte belongs to.
#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Between,
    /// The type byte of an array element.
    Word,
    /// The number of elements, or the length of an element.
    Length(Integer),
    /// An element of which this many bytes are missing.
    Body(u64),
    Inline(Quotes, u32),
    Lost,
}

/// The result of a step.
enum Step {
    /// It consumed this many bytes, at least 1, and the request continues.
    Taken(usize),
    /// It consumed this many bytes, at least 1, and the request is complete.
    Whole(usize),
    Lost,
}

impl Requests {
    /// Processes the bytes that follow the previous ones. After `Whole`, the next call starts at
    /// `end`. After `Lost`, the result is always `Lost`.
    #[inline(always)]
    pub fn next(&mut self, input: &[u8]) -> Request {
        if let State::Between = self.state
            && let [b'*', ..] = input
            && let Some((words @ 1..=WORDS_MAX, line)) = pieces::usual(input)
        {
            let (words, at) = pieces::bulks(words, line, input);
            if words == 0 {
                return Request::Whole { end: at };
            }
            self.words = words as u32;
            self.state = State::Word;
            return self.scan(at, input);
        }
        self.scan(0, input)
    }

    /// Skips complete requests whose command is `plain`. Returns their number, and the end of the
    /// last one; 0 within a request.
    #[inline(always)]
    pub fn run(&self, input: &[u8], plain: impl Fn(&[u8]) -> bool) -> (u64, usize) {
        let (mut found, mut at) = (0, 0);
        if let State::Between = self.state {
            let mut words = Words::default();
            while let Some(rest) = input.get(at..)
                && let Some(length) = usual(rest, &plain, &mut words)
            {
                at += length;
                found += 1;
            }
        }
        (found, at)
    }

    fn scan(&mut self, mut at: usize, input: &[u8]) -> Request {
        while let Some(rest @ [first, ..]) = input.get(at..) {
            let step = match self.state {
                State::Between if *first == b'*' => {
                    self.state = State::Length(Integer::NEW);
                    Step::Taken(1)
                }
                State::Between => self.inline(Quotes::default(), 0, rest),
                State::Word => self.word(*first, rest),
                State::Length(length) => self.length(length, rest),
                State::Body(left) => self.body(left, rest),
                State::Inline(quotes, length) => self.inline(quotes, length, rest),
                State::Lost => Step::Lost,
            };
            match step {
                Step::Taken(taken) => at += taken,
                Step::Whole(taken) => {
                    self.state = State::Between;
                    return Request::Whole { end: at + taken };
                }
                Step::Lost => {
                    self.state = State::Lost;
                    return Request::Lost;
                }
            }
        }
        match self.state {
            State::Lost => Request::Lost,
            State::Body(body) => Request::Part { body },
            _ => Request::Part { body: 0 },
        }
    }

    /// `bytes` more of the current body were skipped (spliced). They must not exceed its length.
    ///
    /// Returns whether they completed the request, because `next` does not report it then.
    #[must_use]
    pub fn skip(&mut self, bytes: u64) -> bool {
        let State::Body(left) = self.state else { return false };
        debug_assert!(bytes <= left, "{bytes} bytes of a body that has {left}");
        if bytes < left {
            self.state = State::Body(left - bytes);
            return false;
        }
        self.word_ended()
    }

    /// Whether the next byte starts a request.
    pub fn between(&self) -> bool {
        matches!(self.state, State::Between)
    }

    /// At the start of an element.
    fn word(&mut self, first: u8, rest: &[u8]) -> Step {
        if first != b'$' {
            return Step::Lost;
        }
        let (words, taken) = pieces::bulks(u64::from(self.words), 0, rest);
        self.words = words as u32;
        if words == 0 {
            return Step::Whole(taken);
        }
        if taken > 0 {
            return Step::Taken(taken);
        }
        self.state = State::Length(Integer::NEW);
        Step::Taken(1)
    }

    /// Within the line of an integer.
    fn length(&mut self, mut length: Integer, rest: &[u8]) -> Step {
        for (at, &byte) in rest.iter().enumerate() {
            match length.push(byte) {
                Pushed::More => {}
                Pushed::Whole(value) => return self.length_read(value, at + 1),
                Pushed::Wrong => return Step::Lost,
            }
        }
        self.state = State::Length(length);
        Step::Taken(rest.len())
    }

    fn length_read(&mut self, value: i64, taken: usize) -> Step {
        match (self.words, u64::try_from(value)) {
            (0, Ok(0) | Err(_)) => return Step::Whole(taken),
            (0, Ok(words @ 1..=WORDS_MAX)) => {
                self.words = words as u32;
                self.state = State::Word;
            }
            (1.., Ok(length)) => self.state = State::Body(length + 2),
            _ => return Step::Lost,
        }
        Step::Taken(taken)
    }

    /// Within an element.
    fn body(&mut self, left: u64, rest: &[u8]) -> Step {
        let Some(taken) = pieces::body(left, rest) else { return Step::Lost };
        if (taken as u64) < left {
            self.state = State::Body(left - taken as u64);
            return Step::Taken(taken);
        }
        if self.word_ended() { Step::Whole(taken) } else { Step::Taken(taken) }
    }

    /// Returns whether the request is complete too.
    fn word_ended(&mut self) -> bool {
        self.words -= 1;
        self.state = if self.words == 0 { State::Between } else { State::Word };
        self.words == 0
    }

    /// Within an inline request of which `length` bytes were read.
    fn inline(&mut self, mut quotes: Quotes, length: u32, rest: &[u8]) -> Step {
        let room = (LINE_MAX - length) as usize;
        for (at, &byte) in rest.iter().enumerate() {
            match byte {
                b'\n' if quotes.may_end() => return Step::Whole(at + 1),
                b'\n' | 0 => return Step::Lost,
                _ if at == room || !quotes.push(byte) => return Step::Lost,
                _ => {}
            }
        }
        self.state = State::Inline(quotes, length + rest.len() as u32);
        Step::Taken(rest.len())
    }
}

/// The length of the request with which `input` starts, if its command is `plain`. Only for common
/// requests that are complete: arrays of up to nine elements, of which the first has up to nine
/// bytes.
#[inline(always)]
fn usual(input: &[u8], plain: impl Fn(&[u8]) -> bool, words: &mut Words) -> Option<usize> {
    let begin = input.first_chunk()?;
    let &[_, count @ b'1'..=b'9', _, _, _, length @ b'1'..=b'9', _, _] = begin else { return None };
    if !pieces::is_like(begin, b"*?\r\n$?\r\n") {
        return None;
    }
    let (name, rest) = input.get(8..)?.split_at_checked(usize::from(length - b'0'))?;
    let rest = rest.strip_prefix(b"\r\n")?;
    if !plain(name) {
        return None;
    }
    Some(8 + name.len() + 2 + words.length(usize::from(count - b'1'), rest)?)
}
