//! The state of a client session: outstanding replies, and what the client has set. It decides whether the session can
//! continue on another master (docs/endpoints.md, sessions).
//!
//! This module does no I/O: it only inspects the bytes that pass.

pub(super) mod about;
mod account;
mod count;
pub mod edits;
mod foreign;
mod kept;
mod refused;
mod release;
mod replies;
mod requests;
mod settings;
mod sharing;
mod why;
mod writes;

use std::borrow::Cow;

use account::{Account, Mute};
pub use edits::Edit;
use edits::Lacks;
use hive_resp::{Replies, Reply, Request, Requests};
pub use refused::Mark;
use replies::Refusal;
pub use why::{Change, Why};
use zeroize::Zeroizing;

use crate::commands::Setting;

/// The first byte of TLS: the type of a handshake record.
const TLS: u8 = 0x16;

/// Requests that set up a connection, and the number of their replies. Contains passwords.
pub(super) type Setup = (Zeroizing<Vec<u8>>, u32);

/// What to do with bytes from the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Up {
    /// Number of bytes of the input that may be sent now: complete requests, and the beginning of a
    /// large one. The caller passes the rest again, in front of the next data. The rest is at most
    /// 1 MiB if it is the beginning of a request that has to be understood, otherwise less than 64
    /// KiB.
    pub send: usize,
    /// Number of bytes after them that belong to one bulk string and need no parsing. When the
    /// input is sent, they may be spliced. Report them with [`Ledger::skip_request`].
    pub body: u64,
    /// After the bytes to be sent comes a request that must not be sent to this master: the session
    /// ends here.
    pub cut: Option<Why>,
    /// Position of the first request with the text of a script: call [`texts`] with the bytes from
    /// there to `send`.
    pub scripts: Option<usize>,
    /// The bytes to be sent are complete requests whose replies have no effect. If the master
    /// refuses them, they can be sent again ([`Ledger::remember`]).
    pub plain: bool,
    /// A request of the proxy follows the bytes to be sent. Pass the input behind it again.
    pub edit: Option<Edit>,
}

/// What to do with bytes from the master.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Down {
    /// Number of bytes of the input that may be sent to the client now. The caller passes the rest
    /// again, in front of the next data. The rest is the beginning of an error that the client may
    /// not have to see, or one error for each remembered request.
    pub send: usize,
    /// As in [`Up`].
    pub body: u64,
    /// After these bytes the master stated, in a switchover, that it did not execute the request.
    /// The client is not informed. [`Ledger::again`] returns the request, if necessary after
    /// [`Ledger::undo`]. Nothing more is read from this master.
    pub undone: bool,
    /// After these bytes the master stated that it dropped the request because it is no longer the
    /// master, and the request cannot be sent again: the session ends here.
    pub cut: Option<Why>,
    /// The only content is that the timeout of a blocking command has passed. In a switchover this
    /// is safe to send, because it contains no data.
    pub lapsed: bool,
    /// After these bytes comes the reply to a request of the proxy. Pass the input behind it again.
    pub edit: Option<Edit>,
}

/// How to handle a request that the old master did not execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Again {
    /// Send it to the new master, before any other data of the client. The session state already
    /// includes it, so do not pass it to [`Ledger::requests`].
    Request(Vec<u8>),
    /// Its timeout has passed: send this to the client.
    Reply(&'static [u8]),
}

/// What replies contained, as far as it matters later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Heard {
    #[default]
    Other,
    /// Nothing but that the timeout of a blocking command has passed, while clients were held.
    Lapse,
    Error,
}

/// The state of one session. It is small, because every idle session has one.
#[derive(Debug, Default)]
pub struct Ledger {
    up: Requests,
    down: Replies,
    /// The input of the next call starts with this many bytes that `up` has already parsed.
    seen: u32,
    /// Memory is short: hold back little.
    thrifty: bool,
    /// What the last replies contained.
    heard: Heard,
    /// Number of scripts already reported to the worker.
    told: u8,
    /// The next request waits until all earlier ones are answered.
    early: bool,
    account: Account,
}

impl Ledger {
    /// While `thrifty`, only requests of up to a few hundred bytes are held back. A larger one that
    /// has to be understood is forwarded without parsing, and the session is not followed from then
    /// on.
    pub fn be_thrifty(&mut self, thrifty: bool) {
        self.thrifty = thrifty;
    }

    /// Inspects data from the client before it is sent. Bytes that may be sent count as sent.
    /// `now`: milliseconds of any steady clock.
    pub fn requests(&mut self, input: &[u8], now: u64) -> Up {
        self.pass(input, now, |_| false)
    }

    /// The same while clients are held: only allows the rest of a started request or transaction,
    /// if there is one ([`Ledger::is_midway`]).
    pub fn finish(&mut self, input: &[u8], now: u64) -> Up {
        self.pass(input, now, |ledger| !ledger.is_midway())
    }

    /// Records bytes of a request that were forwarded without parsing.
    pub fn skip_request(&mut self, bytes: u64) {
        if self.account.tunnel.is_none() && self.up.skip(bytes) {
            self.account.half = false;
        }
    }

    /// Inspects data from the master before it is forwarded. `held`: a switchover is in progress,
    /// so that the new master can execute what the old one refuses.
    pub fn replies(&mut self, input: &[u8], held: bool) -> Down {
        let lapsed = held && self.is_lapse(input);
        self.heard = if lapsed { Heard::Lapse } else { Heard::Other };
        let account = &mut self.account;
        let (mut at, mut plain_until) = (0, account.plain_until());
        while account.tunnel.is_none() {
            // Each reply has to be inspected if one of them may be a refusal.
            if !held {
                at += account.plain(&self.down, &input[at..], plain_until);
            }
            let rest = &input[at..];
            if self.down.between() {
                if account.awaits_mark(rest) {
                    return Down { send: at, edit: account.marked(rest), ..Down::default() };
                }
                match account.refusal(rest, held) {
                    Refusal::No => {}
                    Refusal::Maybe => return Down { send: at, ..Down::default() },
                    Refusal::Yes => {
                        if !account.may_be_refused() {
                            account.undo();
                        }
                        return Down { send: at, undone: true, ..Down::default() };
                    }
                    Refusal::Lost => {
                        return Down { send: at, cut: Some(Why::Blocked), ..Down::default() };
                    }
                }
            }
            match self.down.next(rest) {
                Reply::Whole { end, frame } => {
                    if frame.kind == b'-' {
                        self.heard = Heard::Error;
                    }
                    at += end;
                    if frame.kind != b'>' && account.answered < plain_until {
                        account.answered += 1;
                    } else {
                        account.frame(frame, self.down.lead(&rest[..end]));
                        plain_until = account.plain_until();
                    }
                }
                Reply::Part { body } => {
                    return Down { send: input.len(), body, lapsed, ..Down::default() };
                }
                Reply::Lost => account.lose(Why::Tunnel),
            }
        }
        Down { send: input.len(), lapsed, ..Down::default() }
    }

    /// Whether this is exactly the reply for the timeout of a blocking command.
    fn is_lapse(&self, said: &[u8]) -> bool {
        matches!(said, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
            && self.account.is_blocked()
            && self.down.between()
    }

    /// Accepts unforwarded data of a master if it is the reply for the timeout of a blocking
    /// command. [`Ledger::again`] then returns that reply.
    pub(super) fn lapse(&mut self, said: &[u8]) -> bool {
        let lapsed = self.is_lapse(said);
        if lapsed {
            self.account.lapse();
        }
        lapsed
    }

    /// Sets where the last bytes are stored that [`Ledger::requests`] released, if they were plain.
    #[inline]
    pub fn remember(&mut self, mark: Option<Mark>) {
        self.account.mark = mark;
    }

    /// Where the requests are stored that the old master did not execute. [`Ledger::undo`] needs
    /// them.
    pub fn refused(&self) -> Option<Mark> {
        self.account.mark.filter(|_| self.account.may_be_refused())
    }

    /// Takes back the outstanding requests, which were the last of these bytes and were refused.
    /// Returns `false` if they cannot be sent again; then the next call of [`Ledger::replies`]
    /// forwards the refusal.
    pub fn undo(&mut self, sent: Option<&[u8]>) -> bool {
        self.account.mark = None;
        sent.is_some_and(|sent| self.account.undo_plain(sent))
    }

    /// Whether an old master may still report that it did not execute the outstanding requests.
    pub(super) fn may_be_undone(&self) -> bool {
        self.account.may_be_undone()
    }

    /// Records bytes of a reply that were forwarded without parsing.
    pub fn skip_reply(&mut self, bytes: u64) {
        if self.account.tunnel.is_some() {
            return;
        }
        if let Some(frame) = self.down.skip(bytes) {
            self.account.frame(frame, self.down.lead(&[]));
        }
    }

    /// Whether nothing is outstanding: no reply except of blocking commands, no half request, and
    /// no open transaction or WATCH. A hold waits for this, for at most 50 ms.
    pub fn is_settled(&self) -> bool {
        let it = &self.account;
        let quiet = it.sent == it.answered || it.is_blocked();
        // If the protocol cannot be parsed, this is unknown.
        it.tunnel.is_some() || (quiet && !self.is_midway() && self.down.between())
    }

    /// Whether the master has read and answered every complete request, so that closing the
    /// connection loses nothing.
    pub(super) fn is_answered(&self) -> bool {
        let it = &self.account;
        it.is_heard() && it.sent <= it.answered + u64::from(it.half) && !self.is_waiting()
    }

    /// Whether the master must be informed at once that the client is gone: it waits for the rest
    /// of a request, or would send a reply later.
    pub(super) fn waits(&self) -> bool {
        self.account.half || self.is_waiting() || self.account.waits()
    }

    /// Whether the master closes because the client sent QUIT.
    pub(super) fn has_quit(&self) -> bool {
        self.account.mute == Mute::Quit && self.account.sent == self.account.answered
    }

    /// Whether requests may continue although clients are held: half of a request was sent, or a
    /// transaction is open.
    pub fn is_midway(&self) -> bool {
        self.account.half || self.account.begun.is_any()
    }

    /// Whether the next request is held back until all earlier ones are answered, those of the proxy included.
    pub fn is_early(&self) -> bool {
        matches!(self.account.lacks, Lacks::Asked { .. }) || (self.early && self.owed() > 0)
    }

    /// Whether the beginning of a request is held back.
    pub(super) fn is_waiting(&self) -> bool {
        self.seen > 0
    }

    /// Number of bytes that are held back.
    pub fn waiting(&self) -> u32 {
        self.seen
    }

    /// Whether the protocol is not parsed, so that there are no known boundaries between requests.
    pub(super) fn is_tunnel(&self) -> bool {
        self.account.tunnel.is_some()
    }

    /// Whether this session can continue on another master.
    ///
    /// # Errors
    ///
    /// The reason why not.
    pub fn may_move(&self, change: Change) -> Result<(), Why> {
        self.account.may_move(change)?;
        if self.heard == Heard::Lapse && change == Change::Crash {
            return Err(Why::Stale);
        }
        // Half a push message was forwarded.
        if self.down.between() { Ok(()) } else { Err(Why::Outstanding) }
    }

    /// Returns, once, the request that was not executed; a blocking one with the rest of its
    /// timeout. Call this before the next [`Ledger::requests`].
    pub fn again(&mut self, now: u64) -> Option<Again> {
        self.account.again(now)
    }

    /// The session has moved: resets the state of the old connection, but keeps the settings and
    /// the request for [`Ledger::again`].
    pub fn moved(&mut self) {
        self.account.moved();
        self.told = 0;
    }

    /// The session writes on a shared connection.
    pub fn writes_shared(&mut self) {
        self.account.lacks = Lacks::Shared;
    }

    /// Whether it did so since its last change of the master.
    pub(super) fn has_written_shared(&self) -> bool {
        self.account.lacks == Lacks::Shared
    }

    /// The requests that repeat the settings on a new connection, and the number of their replies,
    /// none of which may be an error. Contains passwords.
    pub fn replay(&self) -> Setup {
        self.requests_of(&Setting::ALL)
    }

    /// The same, only for the login.
    pub(super) fn login(&self) -> Setup {
        self.requests_of(&[Setting::Auth])
    }

    /// The same, for some of the settings.
    fn requests_of(&self, settings: &[Setting]) -> Setup {
        self.account.settings().map(|values| values.requests(settings)).unwrap_or_default()
    }

    /// Whether there are scripts that were not reported to the worker yet. True once; after a move
    /// all scripts count as new.
    #[inline]
    pub(super) fn take_script_news(&mut self) -> bool {
        // The number is far below 256.
        let scripts = self.scripts().len() as u8;
        std::mem::replace(&mut self.told, scripts) != scripts
    }

    /// The scripts that this session has run or loaded by their SHA-1 (40 lower-case hex digits
    /// each).
    pub fn scripts(&self) -> &[[u8; 40]] {
        self.account.extra().map_or(&[], |extra| &extra.scripts)
    }

    /// The client has sent the text of the script with this SHA-1.
    pub fn note_text(&mut self, sha: [u8; 40]) {
        self.account.note_text(sha);
    }

    /// The last scripts whose text the client has sent, without those in [`Ledger::scripts`]. It may run them by their
    /// SHA-1 next: ioredis does so after one `EVAL`, even in a transaction, where it cannot repeat the command.
    pub fn texts(&self) -> &[[u8; 40]] {
        self.account.extra().map_or(&[], |extra| &extra.texts)
    }
}

/// The texts of the scripts in released requests: EVAL, EVAL_RO and SCRIPT LOAD. Some of them may
/// not be valid scripts.
pub fn texts(sent: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    // The beginning of a large request is released when its text is complete.
    let requests = split(sent).filter(|(found, _)| *found != Request::Lost);
    requests.filter_map(|(_, request)| requests::text(request))
}

/// The requests in these bytes. If the last one is incomplete or malformed, it has all remaining bytes.
pub(super) fn split(mut rest: &[u8]) -> impl Iterator<Item = (Request, &[u8])> {
    let mut scanner = Requests::default();
    std::iter::from_fn(move || {
        let found = (!rest.is_empty()).then(|| scanner.next(rest))?;
        let end = if let Request::Whole { end } = found { end } else { rest.len() };
        Some((found, rest.split_off(..end)?))
    })
}
