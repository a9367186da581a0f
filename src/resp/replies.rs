//! Finds the ends of replies.

use crate::lead::Lead;
use crate::pieces;
use crate::pieces::{Before, Integer, Pushed};

/// Maximum length of a line without its line end. Lines of Redis itself are far shorter, but
/// scripts and modules may answer anything.
const LINE_MAX: u32 = 64 * 1024;

/// Finds the ends of replies, for all types of RESP2 and RESP3.
///
/// Two things are not supported. No server sends the streamed types of RESP3 (`$?`, `*?`). Push
/// messages within another frame cannot be parsed reliably: in the reply to EXEC, Redis up to 7.0
/// inserts messages and invalidations without counting them as elements, and all servers count the
/// first push message that answers a SUBSCRIBE there.
#[derive(Clone, Debug, Default)]
pub struct Replies {
    /// Number of frames that must end before the current one is complete, including itself; 0
    /// between frames. Frames of an attribute before it count too.
    left: u64,
    state: State,
    /// Type of the current or last frame; 0 while there are only attributes.
    kind: u8,
    /// Type of the current line.
    item: u8,
    lead: Lead,
}

/// The first thing in a piece of input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The current or next frame ends after this many bytes of the input (at least 1).
    Whole {
        /// Position of its end.
        end: usize,
        /// The frame.
        frame: Frame,
    },
    /// The input ends within a frame, or is empty.
    Part {
        /// Missing bytes of the bulk string in which the input ends, including its line end; 0 if
        /// it does not end in one.
        body: u64,
    },
    /// This is not RESP. The rest cannot be parsed.
    Lost,
}

/// A complete frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Its type byte: `+`, `-`, `:`, `$`, `*`, `_`, `,`, `#`, `(`, `!`, `=`, `%`, `~` or `>`. An
    /// attribute (`|`) belongs to the frame after it.
    pub kind: u8,
    /// The last element (at any depth), or the frame itself, if it is an integer. In replies to
    /// SUBSCRIBE and UNSUBSCRIBE this is the number of subscriptions.
    pub last: Option<i64>,
}

/// What the next byte belongs to.
#[derive(Clone, Copy, Debug, Default)]
enum State {
    /// The type byte of a frame.
    #[default]
    Type,
    /// A line with an integer.
    Integer(Integer),
    /// Any other line: its length up to here, and whether its last byte was a carriage return.
    Line(u32, bool),
    /// A body of which this many bytes are missing.
    Body(u64),
    Lost,
}

/// The result of a step.
enum Step {
    /// It consumed this many bytes, at least 1, and no element is complete.
    Taken(usize),
    /// It consumed this many bytes, at least 1, and completed an element: this integer, or
    /// something else.
    Element(usize, Option<i64>),
    Lost,
}

impl Replies {
    /// Processes the bytes that follow the previous ones. After `Whole`, the next call starts at
    /// `end`. After `Lost`, the result is always `Lost`.
    #[inline(always)]
    pub fn next(&mut self, input: &[u8]) -> Reply {
        if self.left == 0
            && let Some((end, frame)) = simple(input)
        {
            self.lead.begin();
            return Reply::Whole { end, frame };
        }
        self.scan(input)
    }

    /// Skips up to `most` complete frames of the simplest kinds. Returns their number, and the end
    /// of the last one; 0 within a frame.
    #[inline(always)]
    pub fn run(&self, input: &[u8], most: u64) -> (u64, usize) {
        let (mut found, mut at) = (0, 0);
        if self.left == 0 {
            let mut before = Before::default();
            while found < most
                && let Some(rest) = input.get(at..)
                && let Some(length) = before.again(rest).or_else(|| first(rest, &mut before))
            {
                at += length;
                found += 1;
            }
        }
        (found, at)
    }

    fn scan(&mut self, input: &[u8]) -> Reply {
        let mut at = 0;
        // Where the frame starts or continues in this input.
        let mut from = 0;
        while let Some(rest @ [first, ..]) = input.get(at..) {
            let step = match self.state {
                State::Type => {
                    let outermost = self.begins_frame(*first);
                    if outermost {
                        from = at;
                    }
                    self.typed(*first, outermost, rest)
                }
                State::Integer(integer) => self.integer(integer, rest),
                State::Line(length, returned) => self.line(length, returned, rest),
                State::Body(left) => self.body(left, rest),
                State::Lost => Step::Lost,
            };
            let (taken, last) = match step {
                Step::Taken(taken) => {
                    at += taken;
                    continue;
                }
                Step::Element(taken, last) => (taken, last),
                Step::Lost => {
                    self.state = State::Lost;
                    return Reply::Lost;
                }
            };
            at += taken;
            if let Some(frame) = self.element_ended(last) {
                self.lead.end(input, from, at);
                return Reply::Whole { end: at, frame };
            }
        }
        self.part(input.get(from..).unwrap_or_default())
    }

    /// `bytes` more of the current body were skipped (spliced). They must not exceed its length.
    ///
    /// Returns the frame if they completed it, because `next` does not report it then.
    /// [`Self::lead`] of any input returns its first bytes, as far as they were seen.
    #[must_use]
    pub fn skip(&mut self, bytes: u64) -> Option<Frame> {
        let State::Body(left) = self.state else { return None };
        debug_assert!(bytes <= left, "{bytes} bytes of a body that has {left}");
        self.lead.close();
        if bytes < left {
            self.state = State::Body(left - bytes);
            return None;
        }
        self.element_ended(None)
    }

    /// Whether the next byte starts a frame.
    pub fn between(&self) -> bool {
        self.left == 0
    }

    /// The first bytes (up to 48) of the last complete frame, without attributes, even if it
    /// arrived in pieces. `whole` is the input of the last call of `next`, up to the returned end.
    pub fn lead<'a>(&'a self, whole: &'a [u8]) -> &'a [u8] {
        self.lead.of(whole)
    }

    /// Whether a top-level frame can start with this type byte.
    fn begins_frame(&mut self, kind: u8) -> bool {
        if self.left == 0 {
            self.left = 1;
            self.kind = 0;
            self.lead.begin();
        }
        let begins = self.left == 1 && self.kind == 0 && kind != b'|';
        if begins {
            self.kind = kind;
        }
        begins
    }

    fn part(&mut self, seen: &[u8]) -> Reply {
        if self.left > 0 && self.kind != 0 {
            self.lead.keep(seen);
        }
        match self.state {
            State::Lost => Reply::Lost,
            State::Body(body) => Reply::Part { body },
            _ => Reply::Part { body: 0 },
        }
    }

    /// At a type byte.
    fn typed(&mut self, kind: u8, outermost: bool, rest: &[u8]) -> Step {
        if let Some((taken, frame)) = simple(rest) {
            return Step::Element(taken, frame.last);
        }
        self.item = kind;
        match kind {
            b'+' | b'-' | b',' | b'(' | b'_' | b'#' => self.state = State::Line(0, false),
            b'>' if !outermost => return Step::Lost,
            b':' | b'$' | b'!' | b'=' | b'*' | b'~' | b'%' | b'|' | b'>' => {
                if let Some((value, taken)) = pieces::usual(rest) {
                    return self.integer_read(value as i64, taken);
                }
                self.state = State::Integer(Integer::NEW);
            }
            _ => return Step::Lost,
        }
        Step::Taken(1)
    }

    /// Within the line of an integer.
    fn integer(&mut self, mut integer: Integer, rest: &[u8]) -> Step {
        for (at, &byte) in rest.iter().enumerate() {
            match integer.push(byte) {
                Pushed::More => {}
                Pushed::Whole(value) => return self.integer_read(value, at + 1),
                Pushed::Wrong => return Step::Lost,
            }
        }
        self.state = State::Integer(integer);
        Step::Taken(rest.len())
    }

    fn integer_read(&mut self, value: i64, taken: usize) -> Step {
        self.state = State::Type;
        match (self.item, value) {
            (b':', _) => return Step::Element(taken, Some(value)),
            (b'$' | b'*', -1) => return Step::Element(taken, None),
            (_, ..0) => return Step::Lost,
            (b'$' | b'!' | b'=', _) => {
                self.state = State::Body(value as u64 + 2);
                return Step::Taken(taken);
            }
            _ => {}
        }
        let each = if matches!(self.item, b'%' | b'|') { 2 } else { 1 };
        let Some(left) = self.left.checked_add(value as u64 * each) else { return Step::Lost };
        self.left = left;
        if self.item == b'|' { Step::Taken(taken) } else { Step::Element(taken, None) }
    }

    /// Within a line of which `length` bytes were read. `returned`: the last one was a carriage
    /// return.
    fn line(&mut self, length: u32, mut returned: bool, rest: &[u8]) -> Step {
        let room = (LINE_MAX + 2 - length) as usize;
        for (at, &byte) in rest.iter().enumerate().take(room) {
            if returned && byte == b'\n' {
                self.state = State::Type;
                return match (self.item, length as usize + at - 1) {
                    (b'_', 1..) | (b'#', 0 | 2..) => Step::Lost,
                    _ => Step::Element(at + 1, None),
                };
            }
            returned = byte == b'\r';
        }
        if rest.len() >= room {
            return Step::Lost;
        }
        self.state = State::Line(length + rest.len() as u32, returned);
        Step::Taken(rest.len())
    }

    /// Within a body.
    fn body(&mut self, left: u64, rest: &[u8]) -> Step {
        let Some(taken) = pieces::body(left, rest) else { return Step::Lost };
        if (taken as u64) < left {
            self.state = State::Body(left - taken as u64);
            return Step::Taken(taken);
        }
        Step::Element(taken, None)
    }

    /// Returns the frame if it is complete too.
    fn element_ended(&mut self, last: Option<i64>) -> Option<Frame> {
        self.state = State::Type;
        self.left -= 1;
        (self.left == 0).then_some(Frame { kind: self.kind, last })
    }
}

/// The length of the frame with which `input` starts, if it is a simple one. Errors are left to [`Replies::next`],
/// because they are counted.
fn first(input: &[u8], before: &mut Before) -> Option<usize> {
    if input.first() == Some(&b'-') {
        return None;
    }
    let (length, _) = simple(input)?;
    before.set(input, length);
    Some(length)
}

/// The frame with which `input` starts, if it is complete and of one of the simplest kinds, as most
/// frames are.
#[inline(always)]
fn simple(input: &[u8]) -> Option<(usize, Frame)> {
    let kind = *input.first()?;
    let (end, last) = match kind {
        b'+' | b'-' => (pieces::line(input).filter(|end| *end <= LINE_MAX as usize)?, None),
        b'_' if input.starts_with(b"_\r\n") => (3, None),
        b'$' => (pieces::bulk(input).or_else(|| input.starts_with(b"$-1\r\n").then_some(5))?, None),
        b':' => {
            let (value, end) = pieces::usual(input)?;
            (end, Some(value as i64))
        }
        _ => return None,
    };
    Some((end, Frame { kind, last }))
}
