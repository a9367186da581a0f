//! Tracks the requests that leave something behind in a connection: settings, transactions,
//! subscriptions, scripts and cursors.
//!
//! Such a request may fail, so its effect is queued as a [`PendingEffect`] when it is sent, and
//! applied when its reply confirms it. If the replies can no longer be matched to the requests, the
//! session becomes a tunnel: it is forwarded without parsing, and cannot move to another master.

use std::borrow::Cow;
use std::collections::VecDeque;

use hive_resp::{HeaderCache, ReplyFrame, Request, args};

use super::client_settings::{MAX_SETTINGS_BYTES, SessionSettings};
use super::confirmation::WaitRule;
use super::retry::{RetryRequest, is_blocking_request};
use super::rewrite::WaitBarrier;
use super::{
    CloseReason, ExtendedState, NextTracked, ProtocolState, ReplyMode, SessionState, split_requests,
};
use crate::commands;
use crate::commands::{ChannelKind, CommandEffect, ServerLocalRef, SessionSetting, TimeoutArg};
use crate::script_cache::ScriptSha;

/// An incomplete request is held back up to this size, so that a change of master rarely finds half
/// a request at the old master.
const MAX_PARTIAL_REQUEST_BYTES: usize = 32 * 1024;
/// If at least this much of a value is still missing, the incomplete request is not held back, but
/// forwarded in parts.
const MIN_STREAMED_BODY_BYTES: u64 = 16 * 1024;
/// An incomplete request that changes the session's state is held back up to this size, because the
/// proxy needs all of its arguments to track the change.
const MAX_INSPECTED_REQUEST_BYTES: u64 = 1024 * 1024;
/// While the worker is low on memory, an incomplete request is held back only up to this size,
/// which is enough for any command name.
const LOW_MEMORY_PARTIAL_BYTES: usize = 512;

/// How `message`, `pmessage` and `smessage` frames begin. Each entry has the 15 bytes after the
/// type byte, the length from there to the end of the line with the name, and the number of
/// elements after the name.
const PUBSUB_MESSAGE_HEADERS: [(&[u8; 15], usize, usize); 3] = [
    (b"3\r\n$7\r\nmessage\r", 16, 2),
    (b"4\r\n$8\r\npmessage", 17, 3),
    (b"3\r\n$8\r\nsmessage", 17, 2),
];

/// Limit on the SCAN cursors that a session remembers. The oldest are forgotten first.
const MAX_SCAN_CURSORS: usize = 64;
/// Maximum number of scripts remembered for a session: this many from `EVALSHA`, and as many from
/// `EVAL`.
const MAX_SESSION_SCRIPTS: usize = 64;
/// Limit on the outstanding requests that change the session's state. A session with more is no
/// longer parsed (it becomes a tunnel), and cannot move to another master.
const MAX_TRACKED_REQUESTS: usize = 2048;
/// An empty queue of tracked requests is freed if it has grown beyond this capacity.
const IDLE_TRACKED_CAPACITY: usize = 8;

/// The script texts in the EVAL, EVAL_RO and SCRIPT LOAD requests among the `sent` bytes. Some of
/// the texts may not be valid scripts.
pub fn script_texts(sent: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    // An incomplete request counts too: a large EVAL may be forwarded when its script text is
    // complete and its other arguments are not.
    let requests = split_requests(sent).filter(|(scanned, _)| *scanned != Request::Invalid);
    requests.filter_map(|(_, request)| script_text(request))
}

/// The text of the script in an EVAL or SCRIPT LOAD request, which need not be complete.
fn script_text(request: &[u8]) -> Option<Cow<'_, [u8]>> {
    match request_effect(request)? {
        CommandEffect::Eval => args(request).nth(1),
        CommandEffect::ScriptLoad => args(request).nth(2),
        _ => None,
    }
}

/// The effect of a request, which need not be complete. `None` if the request is empty.
pub(super) fn request_effect(request: &[u8]) -> Option<CommandEffect> {
    let subcommand = || args(request).nth(1);
    match command_name_fast(request) {
        Some(name) => Some(commands::command_effect(name, subcommand)),
        None => args(request).next().map(|name| commands::command_effect(&name, subcommand)),
    }
}

/// Fast path for the name of the command: at most nine arguments, and a name of at most nine bytes.
fn command_name_fast(request: &[u8]) -> Option<&[u8]> {
    match request {
        [b'*', _, b'\r', b'\n', b'$', length @ b'1'..=b'9', b'\r', b'\n', rest @ ..] => {
            rest.get(..usize::from(length - b'0'))
        }
        _ => None,
    }
}

/// Whether a request may change the user: AUTH, or HELLO with the option AUTH.
pub(super) fn is_login_request(effect: CommandEffect, request: &[u8]) -> bool {
    match effect {
        CommandEffect::Set(SessionSetting::Auth) => true,
        CommandEffect::Hello => args(request).any(|arg| arg.eq_ignore_ascii_case(b"AUTH")),
        _ => false,
    }
}

/// An outstanding request with an effect, and its number among all requests of the session.
#[derive(Debug)]
pub(super) struct TrackedRequest {
    number: u64,
    pub(super) effect: PendingEffect,
}

/// The effect that a request will have if its reply is no error.
#[derive(Debug)]
pub(super) enum PendingEffect {
    Set(SessionSettings),
    /// HELLO, with the settings that it changes in `values`. `may_apply_partly` means that some
    /// options may take effect even if the reply is an error. `has_unknown_option` means that a
    /// success also changes something that the proxy does not track.
    Hello {
        values: SessionSettings,
        may_apply_partly: bool,
        has_unknown_option: bool,
    },
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Reset,
    /// A subscription command, and the number of its replies still to come: one for each channel.
    Subscribe(ChannelKind, u32),
    /// An unsubscribe command, and the number of its replies still to come. 0 means that no channel
    /// was named, so there is one reply for each current subscription, and at least one.
    Unsubscribe(ChannelKind, u32),
    Monitor,
    Tracking {
        on: bool,
    },
    ReplyOn,
    Pin,
    ScriptLoad,
    /// A blocking command, with a copy of the request if it can be sent to another master.
    Block(Option<Box<RetryRequest>>),
    /// WAIT or WAITAOF.
    Wait,
    Scan,
}

impl PendingEffect {
    /// Whether the reply to this request may change the user.
    pub(super) fn is_login(&self) -> bool {
        match self {
            PendingEffect::Set(values) | PendingEffect::Hello { values, .. } => {
                values.contains(SessionSetting::Auth)
            }
            _ => false,
        }
    }

    /// The size of the stored settings, which counts towards [`MAX_SETTINGS_BYTES`].
    fn value_bytes(&self) -> usize {
        match self {
            PendingEffect::Set(values) | PendingEffect::Hello { values, .. } => values.len(),
            _ => 0,
        }
    }
}

impl ExtendedState {
    pub(super) fn tracked(&self) -> impl Iterator<Item = &PendingEffect> {
        self.tracked.iter().map(|request| &request.effect)
    }
}

impl SessionState {
    /// Remembers that the client has sent the text of the script with this SHA-1.
    pub fn record_eval_script(&mut self, sha: ScriptSha) {
        let ExtendedState { scripts, eval_scripts, .. } = self.protocol.extended_mut();
        if scripts.contains(&sha) || eval_scripts.contains(&sha) {
            return;
        }
        if eval_scripts.len() == MAX_SESSION_SCRIPTS {
            eval_scripts.remove(0);
        }
        eval_scripts.push(sha);
    }
}

impl ProtocolState {
    /// Records a complete request that is sent now, and returns whether it has the text of a
    /// script. An error means that the request must not be sent to this master.
    pub(super) fn handle_request(
        &mut self,
        effect: CommandEffect,
        request: &[u8],
        now: u64,
    ) -> Result<bool, CloseReason> {
        if matches!(effect, CommandEffect::NoEffect) {
            self.count_request();
            return Ok(false);
        }
        if self.moved && self.extended_mut().cursors.is_foreign_request(effect, request) {
            return Err(CloseReason::Foreign);
        }
        if effect == CommandEffect::Wait
            && matches!(
                self.wait_barrier,
                WaitBarrier::NeededAfterSharedWrite | WaitBarrier::Refused
            )
        {
            return Err(CloseReason::Waited);
        }
        self.track_request(effect, request, now);
        Ok(matches!(effect, CommandEffect::Eval | CommandEffect::ScriptLoad))
    }

    /// Decides whether to forward the beginning of an incomplete request. `body_remaining` bytes of
    /// its current argument have not arrived yet.
    ///
    /// `None` means that the request is held back. `Some` means that it counts as sent, and says
    /// whether it has the text of a script. An error means that it must not be sent to this master.
    pub(super) fn handle_partial_request(
        &mut self,
        partial: &[u8],
        body_remaining: u64,
        low_memory: bool,
    ) -> Result<Option<bool>, CloseReason> {
        let (max_partial, min_streamed) = if low_memory {
            (LOW_MEMORY_PARTIAL_BYTES, LOW_MEMORY_PARTIAL_BYTES as u64)
        } else {
            (MAX_PARTIAL_REQUEST_BYTES, MIN_STREAMED_BODY_BYTES)
        };
        if partial.len() <= max_partial && body_remaining < min_streamed {
            return Ok(None);
        }
        if partial.first() != Some(&b'*') {
            // An inline request is at most 64 KiB long, so it is held back unless memory is short.
            if low_memory {
                self.enter_tunnel(CloseReason::Bound);
            }
            return Ok(low_memory.then_some(false));
        }
        let effect = request_effect(partial).unwrap_or(CommandEffect::NoEffect);
        let first_arg = args(partial).nth(1);
        let has_script = effect == CommandEffect::Eval && first_arg.is_some();
        let needs_complete_request =
            effect != CommandEffect::NoEffect && !has_script && effect != CommandEffect::EvalSha;
        if needs_complete_request
            && !low_memory
            && partial.len() as u64 + body_remaining <= MAX_INSPECTED_REQUEST_BYTES
        {
            return Ok(None);
        }
        if self.moved && self.extended_mut().cursors.is_foreign_request(effect, partial) {
            return Err(CloseReason::Foreign);
        }
        match (effect, self.reply_mode) {
            (CommandEffect::NoEffect, _) | (CommandEffect::Eval, ReplyMode::On) => {
                self.count_request()
            }
            (CommandEffect::Block(timeout), ReplyMode::On) if self.may_block(partial, timeout) => {
                self.push_tracked(PendingEffect::Block(None));
            }
            (CommandEffect::Block(_), ReplyMode::On) => self.count_request(),
            (CommandEffect::EvalSha, ReplyMode::On) => {
                self.record_script(&first_arg.unwrap_or_default());
                self.count_request();
            }
            _ => self.enter_tunnel(CloseReason::Bound),
        }
        Ok(Some(has_script))
    }

    fn track_request(&mut self, effect: CommandEffect, request: &[u8], now: u64) {
        // If Redis will not reply to this request (after CLIENT REPLY or QUIT), the proxy cannot
        // know whether it took effect, and has to stop tracking the session.
        let is_reply_visible = match self.reply_mode {
            ReplyMode::On => true,
            ReplyMode::Skip => effect == CommandEffect::ClientReply,
            ReplyMode::Off => matches!(effect, CommandEffect::ClientReply | CommandEffect::Reset),
            ReplyMode::Quit => false,
        };
        if !is_reply_visible {
            return self.enter_tunnel(CloseReason::Bound);
        }
        let mut argv = args(request).skip(1);
        let mut count_args = || u32::try_from(argv.by_ref().count()).unwrap_or(u32::MAX);
        match effect {
            CommandEffect::NoEffect
            | CommandEffect::ServerLocal(_)
            | CommandEffect::Eval
            | CommandEffect::ClientCapa
            | CommandEffect::MaintNotifications => self.count_request(),
            CommandEffect::Set(setting) => self.track_setting(setting, request),
            CommandEffect::SetInfo => self.track_set_info(request),
            CommandEffect::Hello => self.track_hello(request),
            CommandEffect::Multi => self.track_transaction_start(PendingEffect::Multi),
            CommandEffect::Exec => self.track_transaction_end(PendingEffect::Exec),
            CommandEffect::Discard => self.track_transaction_end(PendingEffect::Discard),
            CommandEffect::Watch => self.track_transaction_start(PendingEffect::Watch),
            CommandEffect::Unwatch => {
                self.sent_transaction.watch = false;
                self.push_tracked(PendingEffect::Unwatch);
            }
            CommandEffect::Reset => self.track_reset(count_args() == 0),
            CommandEffect::Subscribe(kind) => match count_args() {
                0 => self.count_request(),
                count => self.push_tracked(PendingEffect::Subscribe(kind, count)),
            },
            CommandEffect::Unsubscribe(kind) => {
                self.push_tracked(PendingEffect::Unsubscribe(kind, count_args()))
            }
            CommandEffect::Monitor => self.push_tracked(PendingEffect::Monitor),
            CommandEffect::Tracking => {
                let off = argv.nth(1).is_some_and(|arg| arg.eq_ignore_ascii_case(b"OFF"));
                self.push_tracked(PendingEffect::Tracking { on: !off });
            }
            CommandEffect::ClientReply => self.track_client_reply(request),
            CommandEffect::Pin => self.push_tracked(PendingEffect::Pin),
            CommandEffect::Replicate => self.enter_feed(CloseReason::Bound),
            CommandEffect::Wait => {
                self.used_wait = true;
                self.push_tracked(PendingEffect::Wait);
            }
            CommandEffect::Block(timeout) => self.track_blocking(request, timeout, now),
            CommandEffect::Quit => {
                self.count_request();
                self.reply_mode = ReplyMode::Quit;
            }
            CommandEffect::EvalSha => {
                self.record_script(&argv.next().unwrap_or_default());
                self.count_request();
            }
            CommandEffect::ScriptLoad => self.push_tracked(PendingEffect::ScriptLoad),
            CommandEffect::Scan(_) if self.moved => self.push_tracked(PendingEffect::Scan),
            CommandEffect::Scan(_) => self.count_request(),
        }
    }

    fn track_setting(&mut self, setting: SessionSetting, request: &[u8]) {
        let argv: Vec<Cow<'_, [u8]>> = args(request).skip(setting.prefix().len()).collect();
        let is_default = matches!(&argv[..], [value] if setting.is_default(value));
        let argv = if is_default { &[] } else { &argv[..] };
        match SessionSettings::new(&[(setting, argv)]) {
            Some(values) => self.push_tracked(PendingEffect::Set(values)),
            None => self.push_tracked(PendingEffect::Pin),
        }
    }

    fn track_set_info(&mut self, request: &[u8]) {
        let attribute = args(request).nth(2).unwrap_or_default();
        match () {
            () if attribute.eq_ignore_ascii_case(b"LIB-NAME") => {
                self.track_setting(SessionSetting::LibName, request)
            }
            () if attribute.eq_ignore_ascii_case(b"LIB-VER") => {
                self.track_setting(SessionSetting::LibVer, request)
            }
            () => self.push_tracked(PendingEffect::Pin),
        }
    }

    fn track_hello(&mut self, request: &[u8]) {
        let argv: Vec<Cow<'_, [u8]>> = args(request).skip(1).collect();
        let Some((version, mut options)) = argv.split_first() else { return self.count_request() };
        let mut settings = vec![(SessionSetting::Protocol, std::slice::from_ref(version))];
        if SessionSetting::Protocol.is_default(version) {
            settings[0].1 = &[];
        }
        let mut valid = 0;
        while let [option, rest @ ..] = options {
            let (setting, count) = match () {
                () if option.eq_ignore_ascii_case(b"AUTH") => (SessionSetting::Auth, 2),
                () if option.eq_ignore_ascii_case(b"SETNAME") => (SessionSetting::Name, 1),
                () => break,
            };
            let Some((argv, rest)) = rest.split_at_checked(count) else { break };
            valid += 1;
            settings.retain(|(it, _)| *it != setting);
            let is_default = matches!(argv, [value] if setting.is_default(value));
            settings.push((setting, if is_default { &[] } else { argv }));
            options = rest;
        }
        // Redis may refuse a later option after an earlier one has taken effect.
        let has_unknown_option = !options.is_empty();
        let may_apply_partly = valid + usize::from(has_unknown_option) > 1;
        match SessionSettings::new(&settings) {
            Some(values) => self.push_tracked(PendingEffect::Hello {
                values,
                may_apply_partly,
                has_unknown_option,
            }),
            None => self.enter_tunnel(CloseReason::Bound),
        }
    }

    fn track_transaction_start(&mut self, effect: PendingEffect) {
        match effect {
            PendingEffect::Multi => self.sent_transaction.multi = true,
            _ => self.sent_transaction.watch = true,
        }
        self.push_tracked(effect);
    }

    fn track_transaction_end(&mut self, effect: PendingEffect) {
        self.sent_transaction = Default::default();
        self.push_tracked(effect);
    }

    /// Tracks a RESET. Redis refuses a RESET that has arguments, so such a request changes nothing.
    fn track_reset(&mut self, has_no_args: bool) {
        if has_no_args {
            self.sent_transaction = Default::default();
            self.reply_mode = ReplyMode::On;
            self.push_tracked(PendingEffect::Reset);
        } else {
            self.count_request();
        }
    }

    fn track_client_reply(&mut self, request: &[u8]) {
        let argv: Vec<Cow<'_, [u8]>> = args(request).skip(2).collect();
        let equals =
            |name: &str| matches!(&argv[..], [arg] if arg.eq_ignore_ascii_case(name.as_bytes()));
        let mode = match () {
            () if equals("ON") => ReplyMode::On,
            () if equals("OFF") => ReplyMode::Off,
            () if equals("SKIP") => ReplyMode::Skip,
            () => return self.count_request(),
        };
        // In a transaction, CLIENT REPLY is queued or refused, so it is unknown which replies will
        // follow.
        if self.sent_transaction.multi {
            return self.enter_tunnel(CloseReason::Bound);
        }
        if mode == ReplyMode::On {
            self.reply_mode = ReplyMode::On;
            return self.push_tracked(PendingEffect::ReplyOn);
        }
        self.replies_suppressed = true;
        // Redis may refuse this request, or skip the reply of another request than expected, such
        // as an empty line. The reply to a write could then pass for the reply to a read.
        self.extended_mut().wait_rule = WaitRule::Always;
        // CLIENT REPLY OFF and SKIP get no reply, but they are requests too. An earlier blocking
        // command can only be repeated on another master if no request has followed it.
        self.clear_retry();
        if self.reply_mode != ReplyMode::Off {
            self.reply_mode = mode;
        }
    }

    fn track_blocking(&mut self, request: &[u8], timeout: TimeoutArg, now: u64) {
        if !self.may_block(request, timeout) {
            return self.count_request();
        }
        // A blocking command is copied so that it can be repeated on another master. No copy is
        // made behind another outstanding blocking command, because only a single one can be
        // repeated.
        let is_first = !self.has_blocking_request();
        let retry = is_first.then(|| RetryRequest::blocking(request, timeout, now)).flatten();
        self.push_tracked(PendingEffect::Block(retry.map(Box::new)));
    }

    /// Whether this request, which need not be complete, may block.
    fn may_block(&self, request: &[u8], timeout: TimeoutArg) -> bool {
        // Nothing blocks in a transaction.
        !self.sent_transaction.multi && is_blocking_request(request, timeout)
    }

    /// Remembers a script by its SHA-1, if the argument is one.
    fn record_script(&mut self, sha: &[u8]) {
        let Ok(mut sha) = ScriptSha::try_from(sha) else { return };
        if !sha.iter().all(u8::is_ascii_hexdigit) {
            return;
        }
        sha.make_ascii_lowercase();
        let ExtendedState { scripts, eval_scripts, .. } = self.extended_mut();
        if !scripts.contains(&sha) {
            if scripts.len() < MAX_SESSION_SCRIPTS {
                scripts.push(sha);
                eval_scripts.retain(|other| *other != sha);
            } else {
                self.has_untracked_script = true;
            }
        }
    }

    /// Counts a sent request, and queues its effect until the reply. Replies must be switched on.
    pub(super) fn push_tracked(&mut self, effect: PendingEffect) {
        let number = self.sent;
        self.count_request();
        debug_assert!(self.sent > number, "a tracked request gets a reply");
        let bytes = effect.value_bytes();
        let extended = self.extended_mut();
        extended.tracked.push_back(TrackedRequest { number, effect });
        extended.tracked_bytes += bytes;
        if extended.tracked.len() > MAX_TRACKED_REQUESTS {
            return self.enter_tunnel(CloseReason::Bound);
        }
        if extended.tracked_bytes + extended.settings.len() > MAX_SETTINGS_BYTES {
            return self.enter_tunnel(CloseReason::Bound);
        }
        self.next_tracked.0 = self.next_tracked.0.min(number);
    }

    /// The effect of the request that is answered next, if that request has one.
    pub(super) fn front_tracked(&mut self) -> Option<&mut PendingEffect> {
        if self.next_tracked.0 != self.answered {
            return None;
        }
        self.extended.as_mut()?.tracked.front_mut().map(|request| &mut request.effect)
    }

    /// Counts the request of [`Self::front_tracked`] as answered, and returns its effect.
    pub(super) fn pop_tracked(&mut self) -> Option<PendingEffect> {
        let tracked = &mut self.extended.as_mut()?.tracked;
        let effect = tracked.pop_front()?.effect;
        self.next_tracked =
            tracked.front().map_or(NextTracked::NONE, |next| NextTracked(next.number));
        if tracked.is_empty() && tracked.capacity() > IDLE_TRACKED_CAPACITY {
            *tracked = VecDeque::new();
        }
        self.answered += 1;
        self.extended_mut().tracked_bytes -= effect.value_bytes();
        Some(effect)
    }

    /// Whether a blocking request is outstanding, possibly among others.
    pub(super) fn has_blocking_request(&self) -> bool {
        let mut tracked = self.extended().into_iter().flat_map(|extended| &extended.tracked);
        tracked
            .any(|request| matches!(request.effect, PendingEffect::Block(_) | PendingEffect::Wait))
    }

    /// Whether exactly one request is outstanding, and it is a blocking command.
    pub(super) fn is_blocked(&self) -> bool {
        let front = self.extended().and_then(|extended| extended.tracked.front());
        self.sent == self.answered + 1
            && self.next_tracked.0 == self.answered
            && front.is_some_and(|request| matches!(request.effect, PendingEffect::Block(_)))
    }

    /// Records a complete frame from the master: a reply, a message, or a change of subscriptions.
    /// `prefix` is its first bytes.
    pub(super) fn handle_frame(&mut self, frame: ReplyFrame, prefix: &[u8]) {
        let ack = parse_subscription_ack(frame, prefix);
        let is_push = frame.kind == b'>';
        if let Some(PendingEffect::Subscribe(..) | PendingEffect::Unsubscribe(..)) =
            self.front_tracked()
            && let Some(ack) = ack
        {
            return self.handle_subscription_ack(ack, frame.last_integer);
        }
        match ack {
            Some(ack) if is_push => self.update_subscriptions(ack, frame.last_integer),
            _ if is_push || self.is_resp2_message(frame, prefix) => {}
            _ => self.handle_reply(frame, prefix),
        }
    }

    fn handle_reply(&mut self, frame: ReplyFrame, prefix: &[u8]) {
        if self.answered == self.sent {
            return self.enter_tunnel(CloseReason::Tunnel);
        }
        if self.front_tracked().is_none() {
            self.answered += 1;
            return;
        }
        let Some(effect) = self.pop_tracked() else {
            return self.enter_tunnel(CloseReason::Tunnel);
        };
        if matches!(frame.kind, b'-' | b'!') {
            self.handle_error_reply(&effect, prefix);
        } else if self.open_transaction.multi && prefix.starts_with(b"+QUEUED\r\n") {
            self.handle_queued_reply(&effect);
        } else {
            self.apply_effect(effect, frame, prefix);
        }
        // With everything answered, the replies show whether a transaction is really open. A
        // refused MULTI is corrected here.
        if self.sent == self.answered && !self.mid_request {
            self.sent_transaction = self.open_transaction;
        }
    }

    fn handle_error_reply(&mut self, effect: &PendingEffect, prefix: &[u8]) {
        match effect {
            // Up to Redis 7.0 the options before an invalid one still took effect.
            PendingEffect::Hello { may_apply_partly: true, .. }
                if !prefix.starts_with(b"-NOPROTO") =>
            {
                self.pinned = true;
            }
            // Any refusal of EXEC ends the transaction.
            PendingEffect::Exec if self.open_transaction.multi => {
                self.open_transaction = Default::default()
            }
            _ => {}
        }
    }

    /// Handles a request with an effect inside MULTI. Its result is hidden in the reply to EXEC, so
    /// the effect cannot be tracked.
    fn handle_queued_reply(&mut self, effect: &PendingEffect) {
        match effect {
            PendingEffect::Set(_) | PendingEffect::Tracking { .. } | PendingEffect::Pin => {
                self.pinned = true
            }
            PendingEffect::ScriptLoad => self.has_untracked_script = true,
            PendingEffect::Block(_)
            | PendingEffect::Wait
            | PendingEffect::Scan
            | PendingEffect::Unwatch => {}
            _ => self.enter_tunnel(CloseReason::Bound),
        }
    }

    fn apply_effect(&mut self, effect: PendingEffect, frame: ReplyFrame, prefix: &[u8]) {
        match effect {
            PendingEffect::Set(values) => self.extended_mut().settings.apply(&values),
            PendingEffect::Hello { values, has_unknown_option, .. } => {
                self.pinned |= has_unknown_option;
                self.resp3 = frame.kind == b'%';
                self.extended_mut().is_named_by_hello |= values.contains(SessionSetting::Name);
                self.extended_mut().settings.apply(&values);
            }
            PendingEffect::Multi => self.open_transaction.multi = true,
            PendingEffect::Exec | PendingEffect::Discard => {
                self.open_transaction = Default::default()
            }
            PendingEffect::Watch => self.open_transaction.watch = true,
            PendingEffect::Unwatch => self.open_transaction.watch = false,
            PendingEffect::Reset => self.apply_reset(),
            PendingEffect::Monitor => self.enter_feed(CloseReason::Subscribed),
            PendingEffect::Tracking { on } => self.tracking = on,
            PendingEffect::ReplyOn => self.replies_suppressed = false,
            PendingEffect::Pin => self.pinned = true,
            PendingEffect::ScriptLoad => self.apply_script_load(prefix),
            PendingEffect::Block(_) | PendingEffect::Wait => {}
            PendingEffect::Scan => self.extended_mut().cursors.record(prefix),
            PendingEffect::Subscribe(..) | PendingEffect::Unsubscribe(..) => {
                self.enter_tunnel(CloseReason::Tunnel)
            }
        }
    }

    fn apply_reset(&mut self) {
        self.open_transaction = Default::default();
        (self.replies_suppressed, self.tracking, self.subscribed, self.resp3) = Default::default();
        let extended = self.extended_mut();
        extended.wants_notifications = false;
        extended.subscriptions = Default::default();
        extended.settings.retain(&[SessionSetting::LibName, SessionSetting::LibVer]);
    }

    fn apply_script_load(&mut self, prefix: &[u8]) {
        match prefix.strip_prefix(b"$40\r\n").and_then(|sha| sha.get(..40)) {
            Some(sha) => self.record_script(sha),
            None => self.has_untracked_script = true,
        }
    }

    /// Whether this is a subscription message in RESP2, which looks like a reply except for its
    /// first element.
    fn is_resp2_message(&self, frame: ReplyFrame, prefix: &[u8]) -> bool {
        let names = [&b"message"[..], b"pmessage", b"smessage"];
        self.subscribed
            && !self.resp3
            && frame.kind == b'*'
            && first_element(prefix).is_some_and(|first| names.contains(&first))
    }

    /// Handles one of the replies to SUBSCRIBE or UNSUBSCRIBE, which get one for each channel.
    fn handle_subscription_ack(&mut self, ack: SubscriptionAck, count: Option<i64>) {
        let before = self.subscription_count(ack.kind);
        self.update_subscriptions(ack, count);
        let remaining = match self.front_tracked() {
            Some(PendingEffect::Subscribe(kind, remaining))
                if ack == (SubscriptionAck { kind: *kind, is_subscribe: true }) =>
            {
                remaining
            }
            Some(PendingEffect::Unsubscribe(kind, remaining))
                if ack == (SubscriptionAck { kind: *kind, is_subscribe: false }) =>
            {
                if *remaining == 0 {
                    *remaining = before.max(1);
                }
                remaining
            }
            _ => return self.enter_tunnel(CloseReason::Tunnel),
        };
        *remaining -= 1;
        if *remaining == 0 {
            self.pop_tracked();
        }
    }

    /// Updates the numbers of subscriptions from the `count` in a reply. Redis counts shard
    /// channels alone, but channels and patterns together.
    fn update_subscriptions(&mut self, ack: SubscriptionAck, count: Option<i64>) {
        let Some(count) = count.and_then(|count| u32::try_from(count).ok()) else {
            return self.enter_tunnel(CloseReason::Tunnel);
        };
        let SubscriptionAck { kind, is_subscribe } = ack;
        let counts = &mut self.extended_mut().subscriptions;
        let others = match kind {
            ChannelKind::Plain => counts[ChannelKind::Pattern as usize],
            ChannelKind::Pattern => counts[ChannelKind::Plain as usize],
            ChannelKind::Shard => 0,
        };
        let before = counts[kind as usize];
        // The number of subscriptions changes by one. It is unchanged if the client subscribes to a
        // channel twice, or leaves a channel that it did not have. Any other number means that the
        // replies were misread.
        let expected = if is_subscribe {
            [before, before.saturating_add(1)]
        } else {
            [before, before.saturating_sub(1)]
        };
        let after = count.checked_sub(others);
        match after.filter(|after| expected.contains(after)) {
            Some(after) => counts[kind as usize] = after,
            None => return self.enter_tunnel(CloseReason::Tunnel),
        }
        self.subscribed = counts.iter().any(|count| *count > 0);
    }

    fn subscription_count(&self, kind: ChannelKind) -> u32 {
        self.extended().map_or(0, |extended| extended.subscriptions[kind as usize])
    }

    /// Length of the complete subscription messages at the start of the input. They have no effect
    /// on the session, so they are skipped quickly.
    #[inline(always)]
    pub(super) fn pubsub_messages_len(&self, input: &[u8]) -> usize {
        let message_kind = if self.resp3 { b'>' } else { b'*' };
        let (mut at, mut headers) = (0, HeaderCache::default());
        while let Some([first, rest @ ..]) = input.get(at..)
            && *first == message_kind
            && let Some(length) = pubsub_message_len(rest, &mut headers)
        {
            at += 1 + length;
        }
        at
    }
}

/// Length of a subscription message. `bytes` starts after its type byte.
#[inline(always)]
fn pubsub_message_len(bytes: &[u8], headers: &mut HeaderCache) -> Option<usize> {
    let head = bytes.first_chunk()?;
    let (_, header_len, elements) =
        PUBSUB_MESSAGE_HEADERS.iter().find(|(message, ..)| *message == head)?;
    let rest = bytes.get(header_len - 2..)?.strip_prefix(b"\r\n")?;
    Some(header_len + headers.bulks_len(*elements, rest)?)
}

/// A reply to one argument of SUBSCRIBE or UNSUBSCRIBE, or something that looks like one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SubscriptionAck {
    kind: ChannelKind,
    is_subscribe: bool,
}

fn parse_subscription_ack(frame: ReplyFrame, prefix: &[u8]) -> Option<SubscriptionAck> {
    if !matches!(frame.kind, b'>' | b'*') {
        return None;
    }
    let (kind, is_subscribe) = match first_element(prefix)? {
        b"subscribe" => (ChannelKind::Plain, true),
        b"unsubscribe" => (ChannelKind::Plain, false),
        b"psubscribe" => (ChannelKind::Pattern, true),
        b"punsubscribe" => (ChannelKind::Pattern, false),
        b"ssubscribe" => (ChannelKind::Shard, true),
        b"sunsubscribe" => (ChannelKind::Shard, false),
        _ => return None,
    };
    Some(SubscriptionAck { kind, is_subscribe })
}

/// The SCAN cursors that the current master has given to a moved session. Any other cursor is from
/// the old master, and would skip or repeat keys here.
#[derive(Debug, Default)]
pub(super) struct ScanCursors(Vec<u64>);

impl ScanCursors {
    /// Remembers the cursor in a reply of the SCAN family. `prefix` is the first bytes of that
    /// reply.
    fn record(&mut self, prefix: &[u8]) {
        let text = first_element(prefix).and_then(|line| std::str::from_utf8(line).ok());
        let Some(cursor) = text.and_then(|text| text.parse().ok()) else { return };
        if !self.0.contains(&cursor) {
            if self.0.len() == MAX_SCAN_CURSORS {
                self.0.remove(0);
            }
            self.0.push(cursor);
        }
    }

    /// Whether this request of a moved session refers to a cursor or a client id of the old master.
    fn is_foreign_request(&self, effect: CommandEffect, request: &[u8]) -> bool {
        let has_option = |names: &[&str]| {
            let mut options = args(request).skip(2);
            options.any(|arg| names.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes())))
        };
        match effect {
            CommandEffect::ServerLocal(ServerLocalRef::Always) => true,
            CommandEffect::ServerLocal(ServerLocalRef::WithOption(options)) => has_option(options),
            CommandEffect::ServerLocal(ServerLocalRef::WithOptionOrAddress(options)) => {
                has_option(options) || args(request).count() == 3
            }
            CommandEffect::Tracking => has_option(&["REDIRECT"]),
            CommandEffect::Scan(at) => {
                args(request).nth(at).is_some_and(|arg| !self.is_valid(&arg))
            }
            _ => false,
        }
    }

    fn is_valid(&self, cursor: &[u8]) -> bool {
        let cursor = std::str::from_utf8(cursor).ok().and_then(|text| text.parse().ok());
        cursor.is_some_and(|cursor: u64| cursor == 0 || self.0.contains(&cursor))
    }
}

/// The first element of an array that begins with a bulk string.
fn first_element(prefix: &[u8]) -> Option<&[u8]> {
    let mut lines = prefix.split(|&byte| byte == b'\n').map(|line| line.trim_ascii_end());
    lines.nth(1).filter(|line| line.starts_with(b"$"))?;
    lines.next()
}
