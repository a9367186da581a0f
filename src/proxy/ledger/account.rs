//! Outstanding requests, and the state of the connection.

use std::collections::VecDeque;

use super::edits::Lacks;
use super::foreign::Cursors;
use super::kept::Kept;
use super::refused::Mark;
use super::settings::Values;
use super::{Again, Change, Why, settings};
use crate::commands::{Channels, Setting};

/// Maximum number of scripts remembered for a session: this many from `EVALSHA`, and as many from `EVAL`.
const SCRIPTS_MAX: usize = 64;
/// Maximum number of outstanding requests whose replies have an effect.
const SPECIALS_MAX: usize = 2048;
/// Capacity that is kept for them.
const SPECIALS_KEPT: usize = 8;
/// Length of the shortest request with a reply: a letter and a line feed.
const REQUEST_MIN: u64 = 2;
/// The number of the first request whose reply has an effect, counted from 0. No request has the highest number.
#[derive(Debug, PartialEq)]
pub(super) struct Due(pub(super) u64);

impl Due {
    const NEVER: Due = Due(u64::MAX);
}

impl Default for Due {
    fn default() -> Due {
        Due::NEVER
    }
}

/// The state of a session, except for parsing.
#[derive(Debug, Default)]
pub(super) struct Account {
    /// Number of sent requests with a reply.
    pub(super) sent: u64,
    /// Number of answered requests.
    pub(super) answered: u64,
    pub(super) due: Due,
    /// `None` while it would be empty.
    extra: Option<Box<Extra>>,
    /// Why the protocol is no longer parsed.
    pub(super) tunnel: Option<Why>,
    /// Half a request was sent.
    pub(super) half: bool,
    /// Transactions begun by sent requests.
    pub(super) begun: Transaction,
    /// Transactions begun by answered requests.
    pub(super) open: Transaction,
    /// Which replies are suppressed.
    pub(super) mute: Mute,
    /// Replies may have been suppressed since the last one that shows the position in the stream.
    pub(super) muted: bool,
    /// The session uses RESP3.
    pub(super) resp3: bool,
    pub(super) subscribed: bool,
    pub(super) tracking: bool,
    pub(super) bound: bool,
    pub(super) waited: bool,
    /// A script was used that could not be remembered.
    pub(super) script_lost: bool,
    pub(super) moved: bool,
    pub(super) lacks: Lacks,
    /// The last released bytes, if they are complete requests whose replies have no effect.
    pub(super) mark: Option<Mark>,
}

/// An open transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Transaction {
    pub(super) multi: bool,
    pub(super) watch: bool,
}

/// Which replies are suppressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mute {
    #[default]
    No,
    Next,
    All,
    /// QUIT was sent: the master executes nothing after it.
    Quit,
}

/// State that few sessions have, or only for a short time.
#[derive(Debug, Default)]
pub(super) struct Extra {
    /// In the order of the requests.
    specials: VecDeque<Special>,
    /// Size of the values in `specials`.
    pending: usize,
    pub(super) settings: Values,
    pub(super) scripts: Vec<[u8; 40]>,
    pub(super) texts: Vec<[u8; 40]>,
    pub(super) cursors: Cursors,
    /// A request that the old master did not execute.
    pub(super) kept: Option<Box<Kept>>,
    /// Subscriptions to each of [`Channels`].
    pub(super) channels: [u32; 3],
    /// The client asked for notifications of maintenance.
    pub(super) notices: bool,
    /// Replies to the requests from this number to before that one wait for copies.
    pub(super) awaiting: (u64, u64),
}

/// A request whose reply has an effect.
#[derive(Debug)]
struct Special {
    number: u64,
    what: What,
}

/// The effect of such a request, if its reply confirms it.
#[derive(Debug)]
pub(super) enum What {
    Set(Values),
    /// `doubtful`: even with an error as its reply, it may have taken effect in part. `unknown`: if it succeeds, it does
    /// more than is known.
    Hello {
        values: Values,
        doubtful: bool,
        unknown: bool,
    },
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Reset,
    /// This many replies follow.
    Subscribe(Channels, u32),
    /// This many replies follow; 0: one for each current subscription, but at least one.
    Unsubscribe(Channels, u32),
    Monitor,
    Track {
        on: bool,
    },
    Unmute,
    Bind,
    Load,
    /// With the request, if it can be sent to another master.
    Block(Option<Box<Kept>>),
    /// WAIT or WAITAOF.
    Wait,
    Scan,
}

impl Transaction {
    pub(super) fn is_any(self) -> bool {
        self.multi || self.watch
    }
}

impl Account {
    pub(super) fn extra(&self) -> Option<&Extra> {
        self.extra.as_deref()
    }

    pub(super) fn settings(&self) -> Option<&Values> {
        self.extra().map(|extra| &extra.settings)
    }

    pub(super) fn extra_mut(&mut self) -> &mut Extra {
        self.extra.get_or_insert_default()
    }

    /// Stops parsing, and forgets all other state, passwords first.
    pub(super) fn lose(&mut self, why: Why) {
        *self = Account { tunnel: self.tunnel.or(Some(why)), ..Account::default() };
    }

    /// Counts a sent request.
    #[inline]
    pub(super) fn count(&mut self) {
        match self.mute {
            Mute::No => self.sent += 1,
            Mute::Next => self.mute = Mute::No,
            Mute::All | Mute::Quit => {}
        }
    }

    /// Counts a sent request whose reply has an effect. It must have a reply.
    pub(super) fn push(&mut self, what: What) {
        let number = self.sent;
        self.count();
        debug_assert!(self.sent > number, "it gets a reply");
        let bytes = what.bytes();
        let extra = self.extra_mut();
        extra.specials.push_back(Special { number, what });
        extra.pending += bytes;
        if extra.specials.len() > SPECIALS_MAX {
            return self.lose(Why::Bound);
        }
        if extra.pending + extra.settings.len() > settings::BYTES_MAX {
            return self.lose(Why::Bound);
        }
        self.due.0 = self.due.0.min(number);
    }

    /// The next request to be answered, if its reply has an effect and is not complete.
    pub(super) fn front(&mut self) -> Option<&mut What> {
        if self.due.0 != self.answered {
            return None;
        }
        self.extra.as_mut()?.specials.front_mut().map(|special| &mut special.what)
    }

    /// The reply to [`Self::front`] is complete.
    pub(super) fn pop(&mut self) -> Option<What> {
        let specials = &mut self.extra.as_mut()?.specials;
        let what = specials.pop_front()?.what;
        self.due = specials.front().map_or(Due::NEVER, |next| Due(next.number));
        if specials.is_empty() && specials.capacity() > SPECIALS_KEPT {
            *specials = VecDeque::new();
        }
        self.answered += 1;
        self.extra_mut().pending -= what.bytes();
        Some(what)
    }

    /// Whether every request gets its reply, and the protocol is parsed.
    pub(super) fn is_heard(&self) -> bool {
        self.tunnel.is_none() && self.mute == Mute::No && !self.muted
    }

    /// Whether a blocking request is outstanding, possibly among others.
    pub(super) fn waits(&self) -> bool {
        let mut specials = self.extra().into_iter().flat_map(|extra| &extra.specials);
        specials.any(|special| matches!(special.what, What::Block(_) | What::Wait))
    }

    /// Whether exactly one request is outstanding, and it is a blocking command.
    pub(super) fn is_blocked(&self) -> bool {
        let front = self.extra().and_then(|extra| extra.specials.front());
        self.sent == self.answered + 1
            && self.due.0 == self.answered
            && front.is_some_and(|special| matches!(special.what, What::Block(_)))
    }

    /// Forgets the blocking command that could be sent to another master, outstanding or refused.
    pub(super) fn forget_kept(&mut self) {
        let Some(extra) = &mut self.extra else { return };
        extra.kept = None;
        for special in &mut extra.specials {
            if let What::Block(kept) = &mut special.what {
                *kept = None;
            }
        }
    }

    /// Whether exactly one blocking command is outstanding, and it can be sent to another master.
    pub(super) fn is_kept(&self) -> bool {
        let front = self.extra().and_then(|extra| extra.specials.front());
        self.is_blocked()
            && front.is_some_and(|special| matches!(special.what, What::Block(Some(_))))
    }

    /// Whether the next replies may be withheld from the client.
    pub(super) fn may_be_undone(&self) -> bool {
        self.may_be_refused() || self.is_kept()
    }

    /// The same for requests that do not block. Replies to requests before the last released ones
    /// need not be withheld.
    pub(super) fn may_be_refused(&self) -> bool {
        let outstanding = self.sent - self.answered;
        let most = |mark: Mark| mark.len() as u64 / REQUEST_MIN;
        outstanding > 0 && self.mark.is_some_and(|mark| outstanding <= most(mark))
    }

    /// Whether every request gets one reply without an effect, and the session can continue on
    /// another master.
    pub(super) fn is_plain(&self) -> bool {
        self.due == Due::NEVER
            && !self.half
            && self.mute == Mute::No
            && !self.muted
            && !self.begun.is_any()
            && !self.open.is_any()
            && self.tunnel.is_none()
            && !(self.subscribed || self.tracking || self.bound || self.script_lost)
    }

    /// Whether the old master did not execute a request, which is kept.
    fn is_undone(&self) -> bool {
        self.extra().is_some_and(|extra| extra.kept.is_some())
    }

    /// As [`super::Ledger::again`].
    pub(super) fn again(&mut self, now: u64) -> Option<Again> {
        let mut kept = self.extra.as_mut()?.kept.take()?;
        if !kept.renew(now) {
            return Some(Again::Reply(if self.resp3 { b"_\r\n" } else { b"*-1\r\n" }));
        }
        let request = kept.request().to_vec();
        if kept.plain_count() == 0 {
            self.push(What::Block(Some(kept)));
        } else {
            self.sent += kept.plain_count();
        }
        Some(Again::Request(request))
    }

    /// As [`super::Ledger::moved`].
    pub(super) fn moved(&mut self) {
        (self.moved, self.mark, self.lacks) = (true, None, Lacks::Moved);
        if let Some(extra) = &mut self.extra {
            extra.cursors.forget();
        }
    }

    /// Remembers a script by its SHA-1, if the argument is one.
    pub(super) fn note_script(&mut self, sha: &[u8]) {
        let Ok(mut sha) = <[u8; 40]>::try_from(sha) else { return };
        if !sha.iter().all(u8::is_ascii_hexdigit) {
            return;
        }
        sha.make_ascii_lowercase();
        let Extra { scripts, texts, .. } = self.extra_mut();
        if !scripts.contains(&sha) {
            if scripts.len() < SCRIPTS_MAX {
                scripts.push(sha);
                texts.retain(|text| *text != sha);
            } else {
                self.script_lost = true;
            }
        }
    }

    /// As [`super::Ledger::note_text`].
    pub(super) fn note_text(&mut self, sha: [u8; 40]) {
        let Extra { scripts, texts, .. } = self.extra_mut();
        if scripts.contains(&sha) || texts.contains(&sha) {
            return;
        }
        if texts.len() == SCRIPTS_MAX {
            texts.remove(0);
        }
        texts.push(sha);
    }

    /// As [`super::Ledger::may_move`].
    pub(super) fn may_move(&self, change: Change) -> Result<(), Why> {
        let crash = change == Change::Crash;
        let reasons = [
            (self.half, Why::HalfRequest),
            (self.open.is_any() || self.begun.is_any(), Why::Transaction),
            (self.subscribed, Why::Subscribed),
            (self.tracking, Why::Tracking),
            (self.bound || self.muted, Why::Bound),
            (self.is_blocked(), Why::Blocked),
            // After QUIT the client waits for the end of the connection.
            (self.sent != self.answered || self.mute == Mute::Quit, Why::Outstanding),
            (crash && self.is_undone(), Why::Outstanding),
            (crash && self.waited, Why::Waited),
            (self.script_lost, Why::Script),
        ];
        let found = self.tunnel.or_else(|| Some(reasons.iter().find(|(is, _)| *is)?.1));
        found.map_or(Ok(()), Err)
    }
}

impl Extra {
    /// The outstanding requests whose replies have an effect.
    pub(super) fn specials(&self) -> impl Iterator<Item = &What> {
        self.specials.iter().map(|special| &special.what)
    }
}

impl What {
    /// Whether its reply may change the user.
    pub(super) fn logs_in(&self) -> bool {
        match self {
            What::Set(values) | What::Hello { values, .. } => values.has(Setting::Auth),
            _ => false,
        }
    }

    /// Size of its values.
    fn bytes(&self) -> usize {
        match self {
            What::Set(values) | What::Hello { values, .. } => values.len(),
            _ => 0,
        }
    }
}
