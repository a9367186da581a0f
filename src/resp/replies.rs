//! Finds the ends of replies.

use crate::lead::FramePrefix;
use crate::pieces;
use crate::pieces::{CachedHeader, IntegerParser, IntegerProgress};

/// Maximum length of a line without its line end. Lines of Redis itself are far shorter, but
/// scripts and modules may answer anything.
const MAX_REPLY_LINE_BYTES: u32 = 64 * 1024;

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
    open_frames: u64,
    state: ReplyScanState,
    /// Type of the current or last frame; 0 while there are only attributes.
    kind: u8,
    /// Type of the current line.
    line_kind: u8,
    prefix: FramePrefix,
}

/// The first thing in a piece of input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The current or next frame ends after this many bytes of the input (at least 1).
    Complete {
        /// Position of its end.
        end: usize,
        /// The frame.
        frame: ReplyFrame,
    },
    /// The input ends within a frame, or is empty.
    Partial {
        /// Missing bytes of the bulk string in which the input ends, including its line end; 0 if
        /// it does not end in one.
        body_remaining: u64,
    },
    /// This is not RESP. The rest cannot be parsed.
    Invalid,
}

/// A complete frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyFrame {
    /// Its type byte: `+`, `-`, `:`, `$`, `*`, `_`, `,`, `#`, `(`, `!`, `=`, `%`, `~` or `>`. An
    /// attribute (`|`) belongs to the frame after it.
    pub kind: u8,
    /// The last element (at any depth), or the frame itself, if it is an integer. In replies to
    /// SUBSCRIBE and UNSUBSCRIBE this is the number of subscriptions.
    pub last_integer: Option<i64>,
}

/// What the next byte belongs to.
#[derive(Clone, Copy, Debug, Default)]
enum ReplyScanState {
    /// The type byte of a frame.
    #[default]
    Type,
    /// A line with an integer.
    Integer(IntegerParser),
    /// Any other line: its length up to here, and whether its last byte was a carriage return.
    Line(u32, bool),
    /// A body of which this many bytes are missing.
    Body(u64),
    Invalid,
}

/// The result of a step.
enum ReplyScanStep {
    /// It consumed this many bytes, at least 1, and no element is complete.
    Consumed(usize),
    /// It consumed this many bytes, at least 1, and completed an element: this integer, or
    /// something else.
    Element(usize, Option<i64>),
    Invalid,
}

impl Replies {
    /// Processes the bytes that follow the previous ones. After `Whole`, the next call starts at
    /// `end`. After `Lost`, the result is always `Lost`.
    #[inline(always)]
    pub fn next(&mut self, input: &[u8]) -> Reply {
        if self.open_frames == 0
            && let Some((end, frame)) = parse_simple_frame(input)
        {
            self.prefix.reset();
            return Reply::Complete { end, frame };
        }
        self.scan(input)
    }

    /// Skips up to `most` complete frames of the simplest kinds. Returns their number, and the end
    /// of the last one; 0 within a frame.
    #[inline(always)]
    pub fn skip_simple(&self, input: &[u8], max: u64) -> (u64, usize) {
        let (mut count, mut at) = (0, 0);
        if self.open_frames == 0 {
            let mut cached = CachedHeader::default();
            while count < max
                && let Some(rest) = input.get(at..)
                && let Some(length) =
                    cached.matching_len(rest).or_else(|| cache_simple_frame(rest, &mut cached))
            {
                at += length;
                count += 1;
            }
        }
        (count, at)
    }

    fn scan(&mut self, input: &[u8]) -> Reply {
        let mut at = 0;
        // Where the frame starts or continues in this input.
        let mut from = 0;
        while let Some(rest @ [first, ..]) = input.get(at..) {
            let step = match self.state {
                ReplyScanState::Type => {
                    let is_top_level = self.starts_frame(*first);
                    if is_top_level {
                        from = at;
                    }
                    self.scan_type(*first, is_top_level, rest)
                }
                ReplyScanState::Integer(integer) => self.scan_integer(integer, rest),
                ReplyScanState::Line(length, after_cr) => self.scan_line(length, after_cr, rest),
                ReplyScanState::Body(remaining) => self.scan_body(remaining, rest),
                ReplyScanState::Invalid => ReplyScanStep::Invalid,
            };
            let (consumed, last_integer) = match step {
                ReplyScanStep::Consumed(consumed) => {
                    at += consumed;
                    continue;
                }
                ReplyScanStep::Element(consumed, last_integer) => (consumed, last_integer),
                ReplyScanStep::Invalid => {
                    self.state = ReplyScanState::Invalid;
                    return Reply::Invalid;
                }
            };
            at += consumed;
            if let Some(frame) = self.finish_element(last_integer) {
                self.prefix.finish(input, from, at);
                return Reply::Complete { end: at, frame };
            }
        }
        self.finish_partial(input.get(from..).unwrap_or_default())
    }

    /// `bytes` more of the current body were skipped (spliced). They must not exceed its length.
    ///
    /// Returns the frame if they completed it, because `next` does not report it then.
    /// [`Self::prefix`] of any input returns its first bytes, as far as they were seen.
    #[must_use]
    pub fn skip_body(&mut self, bytes: u64) -> Option<ReplyFrame> {
        let ReplyScanState::Body(remaining) = self.state else { return None };
        debug_assert!(bytes <= remaining, "{bytes} bytes of a body that has {remaining}");
        self.prefix.seal();
        if bytes < remaining {
            self.state = ReplyScanState::Body(remaining - bytes);
            return None;
        }
        self.finish_element(None)
    }

    /// Whether the next byte starts a frame.
    pub fn is_at_boundary(&self) -> bool {
        self.open_frames == 0
    }

    /// The first bytes (up to 48) of the last complete frame, without attributes, even if it
    /// arrived in pieces. `whole` is the input of the last call of `next`, up to the returned end.
    pub fn prefix<'a>(&'a self, input: &'a [u8]) -> &'a [u8] {
        self.prefix.get(input)
    }

    /// Whether a top-level frame can start with this type byte.
    fn starts_frame(&mut self, kind: u8) -> bool {
        if self.open_frames == 0 {
            self.open_frames = 1;
            self.kind = 0;
            self.prefix.reset();
        }
        let starts = self.open_frames == 1 && self.kind == 0 && kind != b'|';
        if starts {
            self.kind = kind;
        }
        starts
    }

    fn finish_partial(&mut self, bytes: &[u8]) -> Reply {
        if self.open_frames > 0 && self.kind != 0 {
            self.prefix.append(bytes);
        }
        match self.state {
            ReplyScanState::Invalid => Reply::Invalid,
            ReplyScanState::Body(body_remaining) => Reply::Partial { body_remaining },
            _ => Reply::Partial { body_remaining: 0 },
        }
    }

    /// At a type byte.
    fn scan_type(&mut self, kind: u8, is_top_level: bool, rest: &[u8]) -> ReplyScanStep {
        if let Some((consumed, frame)) = parse_simple_frame(rest) {
            return ReplyScanStep::Element(consumed, frame.last_integer);
        }
        self.line_kind = kind;
        match kind {
            b'+' | b'-' | b',' | b'(' | b'_' | b'#' => self.state = ReplyScanState::Line(0, false),
            b'>' if !is_top_level => return ReplyScanStep::Invalid,
            b':' | b'$' | b'!' | b'=' | b'*' | b'~' | b'%' | b'|' | b'>' => {
                if let Some((value, consumed)) = pieces::parse_header_fast(rest) {
                    return self.finish_integer(value as i64, consumed);
                }
                self.state = ReplyScanState::Integer(IntegerParser::NEW);
            }
            _ => return ReplyScanStep::Invalid,
        }
        ReplyScanStep::Consumed(1)
    }

    /// Within the line of an integer.
    fn scan_integer(&mut self, mut integer: IntegerParser, rest: &[u8]) -> ReplyScanStep {
        for (at, &byte) in rest.iter().enumerate() {
            match integer.push(byte) {
                IntegerProgress::Incomplete => {}
                IntegerProgress::Complete(value) => return self.finish_integer(value, at + 1),
                IntegerProgress::Invalid => return ReplyScanStep::Invalid,
            }
        }
        self.state = ReplyScanState::Integer(integer);
        ReplyScanStep::Consumed(rest.len())
    }

    fn finish_integer(&mut self, value: i64, consumed: usize) -> ReplyScanStep {
        self.state = ReplyScanState::Type;
        match (self.line_kind, value) {
            (b':', _) => return ReplyScanStep::Element(consumed, Some(value)),
            (b'$' | b'*', -1) => return ReplyScanStep::Element(consumed, None),
            (_, ..0) => return ReplyScanStep::Invalid,
            (b'$' | b'!' | b'=', _) => {
                self.state = ReplyScanState::Body(value as u64 + 2);
                return ReplyScanStep::Consumed(consumed);
            }
            _ => {}
        }
        let frames_per_item = if matches!(self.line_kind, b'%' | b'|') { 2 } else { 1 };
        let Some(remaining) = self.open_frames.checked_add(value as u64 * frames_per_item) else {
            return ReplyScanStep::Invalid;
        };
        self.open_frames = remaining;
        if self.line_kind == b'|' {
            ReplyScanStep::Consumed(consumed)
        } else {
            ReplyScanStep::Element(consumed, None)
        }
    }

    /// Within a line of which `length` bytes were read. `returned`: the last one was a carriage
    /// return.
    fn scan_line(&mut self, length: u32, mut after_cr: bool, rest: &[u8]) -> ReplyScanStep {
        let max_len = (MAX_REPLY_LINE_BYTES + 2 - length) as usize;
        for (at, &byte) in rest.iter().enumerate().take(max_len) {
            if after_cr && byte == b'\n' {
                self.state = ReplyScanState::Type;
                return match (self.line_kind, length as usize + at - 1) {
                    (b'_', 1..) | (b'#', 0 | 2..) => ReplyScanStep::Invalid,
                    _ => ReplyScanStep::Element(at + 1, None),
                };
            }
            after_cr = byte == b'\r';
        }
        if rest.len() >= max_len {
            return ReplyScanStep::Invalid;
        }
        self.state = ReplyScanState::Line(length + rest.len() as u32, after_cr);
        ReplyScanStep::Consumed(rest.len())
    }

    /// Within a body.
    fn scan_body(&mut self, remaining: u64, rest: &[u8]) -> ReplyScanStep {
        let Some(consumed) = pieces::body_len(remaining, rest) else {
            return ReplyScanStep::Invalid;
        };
        if (consumed as u64) < remaining {
            self.state = ReplyScanState::Body(remaining - consumed as u64);
            return ReplyScanStep::Consumed(consumed);
        }
        ReplyScanStep::Element(consumed, None)
    }

    /// Returns the frame if it is complete too.
    fn finish_element(&mut self, last_integer: Option<i64>) -> Option<ReplyFrame> {
        self.state = ReplyScanState::Type;
        self.open_frames -= 1;
        (self.open_frames == 0).then_some(ReplyFrame { kind: self.kind, last_integer })
    }
}

/// The length of the frame with which `input` starts, if it is a simple one. Errors are left to [`Replies::next`],
/// because they are counted.
fn cache_simple_frame(input: &[u8], cached: &mut CachedHeader) -> Option<usize> {
    if input.first() == Some(&b'-') {
        return None;
    }
    let (length, _) = parse_simple_frame(input)?;
    cached.store(input, length);
    Some(length)
}

/// The frame with which `input` starts, if it is complete and of one of the simplest kinds, as most
/// frames are.
#[inline(always)]
fn parse_simple_frame(input: &[u8]) -> Option<(usize, ReplyFrame)> {
    let kind = *input.first()?;
    let (end, last_integer) = match kind {
        b'+' | b'-' => {
            (pieces::line_len(input).filter(|end| *end <= MAX_REPLY_LINE_BYTES as usize)?, None)
        }
        b'_' if input.starts_with(b"_\r\n") => (3, None),
        b'$' => {
            (pieces::bulk_len(input).or_else(|| input.starts_with(b"$-1\r\n").then_some(5))?, None)
        }
        b':' => {
            let (value, end) = pieces::parse_header_fast(input)?;
            (end, Some(value as i64))
        }
        _ => return None,
    };
    Some((end, ReplyFrame { kind, last_integer }))
}
