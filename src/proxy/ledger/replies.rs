//! The effects of replies on the session state.

use hive_resp::{Frame, Replies, Words};

use super::account::{Account, What};
use super::foreign::first_element;
use super::kept::Kept;
use super::{Why, refused};
use crate::commands::{Channels, Setting};

/// A master that becomes a replica sends this to all blocked clients, and closes.
const FORCED: &[u8] = b"-UNBLOCKED force unblock";
/// A replica sends these to a blocking command that would write, and to WAIT and WAITAOF.
const NO_MASTER: [&[u8]; 2] = [b"-READONLY ", b"-ERR WAIT"];

/// The beginnings of subscription messages after the type byte, their lengths with the line end,
/// and the number of following elements.
const MESSAGES: [(&[u8; 15], usize, usize); 3] = [
    (b"3\r\n$7\r\nmessage\r", 16, 2),
    (b"4\r\n$8\r\npmessage", 17, 3),
    (b"3\r\n$8\r\nsmessage", 17, 2),
];

/// Whether a reply states that its request was not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    No,
    /// More data is needed.
    Maybe,
    /// It was not executed, and can be sent to another master.
    Yes,
    /// It was not executed, and cannot be sent again. The client does not receive this error, which
    /// a master never sends on its own.
    Lost,
}

/// A reply to one argument of SUBSCRIBE or UNSUBSCRIBE, or something that looks like one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Confirmation {
    channels: Channels,
    begins: bool,
}

/// Whether a reply starts with one of these errors; `None` if more data is needed to decide.
fn is_one_of(errors: &[&[u8]], reply: &[u8]) -> Option<bool> {
    if errors.iter().any(|error| reply.starts_with(error)) {
        return Some(true);
    }
    (!errors.iter().any(|error| error.starts_with(reply))).then_some(false)
}

impl Account {
    /// Frames with lower numbers are replies without an effect, except for push messages.
    pub(super) fn plain_until(&self) -> u64 {
        if self.subscribed && !self.resp3 { 0 } else { self.due.0.min(self.sent) }
    }

    /// Skips replies without an effect up to this number, and subscription messages, if they are
    /// complete and of common kinds. Returns their length.
    #[inline(always)]
    pub(super) fn plain(&mut self, scanner: &Replies, input: &[u8], until: u64) -> usize {
        let (count, end) = scanner.run(input, until.saturating_sub(self.answered));
        self.answered += count;
        match input.get(end..) {
            Some(rest) if self.subscribed && scanner.between() => end + self.messages(rest),
            _ => end,
        }
    }

    /// Length of the subscription messages at the start of the input, up to the first frame of
    /// another kind or the first incomplete one. They have no effect on the session.
    #[inline(always)]
    fn messages(&self, input: &[u8]) -> usize {
        let kind = if self.resp3 { b'>' } else { b'*' };
        let (mut at, mut words) = (0, Words::default());
        while let Some([first, rest @ ..]) = input.get(at..)
            && *first == kind
            && let Some(length) = message(rest, &mut words)
        {
            at += 1 + length;
        }
        at
    }

    /// Processes a complete frame, which starts with `lead`.
    pub(super) fn frame(&mut self, frame: Frame, lead: &[u8]) {
        let confirmation = confirmation(frame, lead);
        let is_push = frame.kind == b'>';
        if let Some(What::Subscribe(..) | What::Unsubscribe(..)) = self.front()
            && let Some(confirmation) = confirmation
        {
            return self.confirm(confirmation, frame.last);
        }
        match confirmation {
            Some(confirmation) if is_push => self.recount(confirmation, frame.last),
            _ if is_push || self.is_message(frame, lead) => {}
            _ => self.reply(frame, lead),
        }
    }

    /// What the next replies state about all outstanding requests. `held`: a switchover is in
    /// progress.
    pub(super) fn refusal(&mut self, replies: &[u8], held: bool) -> Refusal {
        let waits = matches!(self.front(), Some(What::Block(_) | What::Wait));
        if replies.is_empty() || self.sent == self.answered || !(held || waits) {
            return Refusal::No;
        }
        let errors = [FORCED, NO_MASTER[0], NO_MASTER[1]];
        let errors = if held && waits { &errors[..] } else { &errors[..1] };
        match is_one_of(errors, replies) {
            Some(true) if held && self.is_kept() => return Refusal::Yes,
            Some(true) => return Refusal::Lost,
            None => return Refusal::Maybe,
            Some(false) if held && self.may_be_refused() => {}
            Some(false) => return Refusal::No,
        }
        match refused::are_all_refused(replies, self.sent - self.answered) {
            Some(true) => Refusal::Yes,
            Some(false) => {
                if replies.starts_with(refused::READONLY) {
                    // The client receives a reply, so the remaining requests count as executed.
                    self.mark = None;
                }
                Refusal::No
            }
            None => Refusal::Maybe,
        }
    }

    /// The only outstanding request, a blocking command that is kept, was not executed.
    pub(super) fn undo(&mut self) {
        if let Some(What::Block(kept)) = self.pop() {
            self.extra_mut().kept = kept;
        }
    }

    /// The timeout of the only outstanding request, a blocking command, has passed.
    pub(super) fn lapse(&mut self) {
        self.undo();
        self.extra_mut().kept = Some(Box::new(Kept::over()));
    }

    /// The outstanding requests, which are the last ones of `sent`, were not executed.
    pub(super) fn undo_plain(&mut self, sent: &[u8]) -> bool {
        let count = self.sent - self.answered;
        let Some(requests) = refused::last(sent, count) else { return false };
        self.extra_mut().kept = Some(Box::new(Kept::plain(requests, count)));
        self.sent = self.answered;
        true
    }

    fn reply(&mut self, frame: Frame, lead: &[u8]) {
        if self.answered == self.sent {
            return self.lose(Why::Tunnel);
        }
        if self.front().is_none() {
            self.answered += 1;
            return;
        }
        let Some(what) = self.pop() else { return self.lose(Why::Tunnel) };
        if matches!(frame.kind, b'-' | b'!') {
            self.refused(&what, lead);
        } else if self.open.multi && lead.starts_with(b"+QUEUED\r\n") {
            self.queued(&what);
        } else {
            self.done(what, frame, lead);
        }
        // This reply shows the exact position in the stream.
        if self.sent == self.answered && !self.half {
            self.begun = self.open;
        }
    }

    fn refused(&mut self, what: &What, lead: &[u8]) {
        match what {
            // Up to Redis 7.0 the options before an invalid one still took effect.
            What::Hello { doubtful: true, .. } if !lead.starts_with(b"-NOPROTO") => {
                self.bound = true;
            }
            // Any refusal of EXEC ends the transaction.
            What::Exec if self.open.multi => self.open = Default::default(),
            _ => {}
        }
    }

    /// EXEC will execute it, and its reply is part of the reply to EXEC.
    fn queued(&mut self, what: &What) {
        match what {
            What::Set(_) | What::Track { .. } | What::Bind => self.bound = true,
            What::Load => self.script_lost = true,
            What::Block(_) | What::Wait | What::Scan | What::Unwatch => {}
            _ => self.lose(Why::Bound),
        }
    }

    fn done(&mut self, what: What, frame: Frame, lead: &[u8]) {
        match what {
            What::Set(values) => self.extra_mut().settings.apply(&values),
            What::Hello { values, unknown, .. } => {
                self.bound |= unknown;
                self.resp3 = frame.kind == b'%';
                self.extra_mut().settings.apply(&values);
            }
            What::Multi => self.open.multi = true,
            What::Exec | What::Discard => self.open = Default::default(),
            What::Watch => self.open.watch = true,
            What::Unwatch => self.open.watch = false,
            What::Reset => self.was_reset(),
            What::Monitor => self.lose(Why::Subscribed),
            What::Track { on } => self.tracking = on,
            What::Unmute => self.muted = false,
            What::Bind => self.bound = true,
            What::Load => self.loaded(lead),
            What::Block(_) | What::Wait => {}
            What::Scan => self.extra_mut().cursors.note(lead),
            What::Subscribe(..) | What::Unsubscribe(..) => self.lose(Why::Tunnel),
        }
    }

    fn was_reset(&mut self) {
        self.open = Default::default();
        (self.muted, self.tracking, self.subscribed, self.resp3) = Default::default();
        let extra = self.extra_mut();
        extra.notices = false;
        extra.channels = Default::default();
        extra.settings.retain(&[Setting::LibName, Setting::LibVer]);
    }

    fn loaded(&mut self, lead: &[u8]) {
        match lead.strip_prefix(b"$40\r\n").and_then(|sha| sha.get(..40)) {
            Some(sha) => self.note_script(sha),
            None => self.script_lost = true,
        }
    }

    /// Whether this is a subscription message in RESP2, which only its first element shows.
    fn is_message(&self, frame: Frame, lead: &[u8]) -> bool {
        let names = [&b"message"[..], b"pmessage", b"smessage"];
        self.subscribed
            && !self.resp3
            && frame.kind == b'*'
            && first_element(lead).is_some_and(|first| names.contains(&first))
    }

    /// Processes one of the replies to the next request.
    fn confirm(&mut self, confirmation: Confirmation, count: Option<i64>) {
        let before = self.channels_of(confirmation.channels);
        self.recount(confirmation, count);
        let left = match self.front() {
            Some(What::Subscribe(channels, left))
                if confirmation == (Confirmation { channels: *channels, begins: true }) =>
            {
                left
            }
            Some(What::Unsubscribe(channels, left))
                if confirmation == (Confirmation { channels: *channels, begins: false }) =>
            {
                if *left == 0 {
                    *left = before.max(1);
                }
                left
            }
            _ => return self.lose(Why::Tunnel),
        };
        *left -= 1;
        if *left == 0 {
            self.pop();
        }
    }

    /// `count`: the number of current subscriptions, either to shard channels or to channels and
    /// patterns together.
    fn recount(&mut self, confirmation: Confirmation, count: Option<i64>) {
        let Some(count) = count.and_then(|count| u32::try_from(count).ok()) else {
            return self.lose(Why::Tunnel);
        };
        let Confirmation { channels, begins } = confirmation;
        let all = &mut self.extra_mut().channels;
        let others = match channels {
            Channels::Plain => all[Channels::Pattern as usize],
            Channels::Pattern => all[Channels::Plain as usize],
            Channels::Shard => 0,
        };
        let before = all[channels as usize];
        // One subscription more or fewer, or the same number if there was no change.
        let expected = if begins {
            [before, before.saturating_add(1)]
        } else {
            [before, before.saturating_sub(1)]
        };
        let now = count.checked_sub(others);
        match now.filter(|now| expected.contains(now)) {
            Some(now) => all[channels as usize] = now,
            None => return self.lose(Why::Tunnel),
        }
        self.subscribed = all.iter().any(|count| *count > 0);
    }

    fn channels_of(&self, channels: Channels) -> u32 {
        self.extra().map_or(0, |extra| extra.channels[channels as usize])
    }
}

/// Length of the message that starts, after its type byte, with these bytes.
#[inline(always)]
fn message(bytes: &[u8], words: &mut Words) -> Option<usize> {
    let begin = bytes.first_chunk()?;
    let (_, line, more) = MESSAGES.iter().find(|(message, ..)| *message == begin)?;
    let rest = bytes.get(line - 2..)?.strip_prefix(b"\r\n")?;
    Some(line + words.length(*more, rest)?)
}

fn confirmation(frame: Frame, lead: &[u8]) -> Option<Confirmation> {
    if !matches!(frame.kind, b'>' | b'*') {
        return None;
    }
    let (channels, begins) = match first_element(lead)? {
        b"subscribe" => (Channels::Plain, true),
        b"unsubscribe" => (Channels::Plain, false),
        b"psubscribe" => (Channels::Pattern, true),
        b"punsubscribe" => (Channels::Pattern, false),
        b"ssubscribe" => (Channels::Shard, true),
        b"sunsubscribe" => (Channels::Shard, false),
        _ => return None,
    };
    Some(Confirmation { channels, begins })
}
