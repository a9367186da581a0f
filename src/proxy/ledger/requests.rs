//! The effects of requests on the session state.

use std::borrow::Cow;

use hive_resp::args;

use super::account::{PendingEffect, ProtocolState, ReplyMode};
use super::edits::WaitBarrier;
use super::kept::RetryRequest;
use super::settings::SessionSettings;
use super::{CloseReason, kept};
use crate::commands;
use crate::commands::{CommandEffect, SessionSetting};

/// An incomplete request is held back up to this size,
const MAX_PARTIAL_REQUEST_BYTES: usize = 32 * 1024;
/// and only while less than this is missing.
const MIN_STREAMED_BODY_BYTES: u64 = 16 * 1024;
/// A request that has to be understood is held back up to this size.
const MAX_INSPECTED_REQUEST_BYTES: u64 = 1024 * 1024;
/// The limit while memory is short, which is enough for any command name.
const LOW_MEMORY_PARTIAL_BYTES: usize = 512;

impl ProtocolState {
    /// Processes a complete request that is sent now. Returns whether it has the text of a script.
    ///
    /// # Errors
    ///
    /// The request must not be sent.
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

    /// Processes the beginning of a request, of which `body` more bytes are expected. `None`: hold
    /// it back. Otherwise it counts as sent, and the result says whether it has the text of a
    /// script.
    ///
    /// # Errors
    ///
    /// The request must not be sent.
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
            // A line, whose maximum length is known.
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
        // A setting without a visible reply may have failed.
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
            CommandEffect::Replicate => self.enter_tunnel(CloseReason::Bound),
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
        // Any option but the first may be refused after others took effect.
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

    /// `plain`: without arguments. With arguments it would be refused.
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
        // In a transaction it is queued or refused, and gets a reply in any case.
        if self.sent_transaction.multi {
            return self.enter_tunnel(CloseReason::Bound);
        }
        if mode == ReplyMode::On {
            self.reply_mode = ReplyMode::On;
            return self.push_tracked(PendingEffect::ReplyOn);
        }
        self.replies_suppressed = true;
        // The kept request is no longer the only outstanding one, even if this request has no
        // reply.
        self.clear_retry();
        if self.reply_mode != ReplyMode::Off {
            self.reply_mode = mode;
        }
    }

    fn track_blocking(&mut self, request: &[u8], timeout: commands::TimeoutArg, now: u64) {
        if !self.may_block(request, timeout) {
            return self.count_request();
        }
        // Only one at a time: if several were outstanding, only the last one could be sent again.
        let is_first = !self.has_blocking_request();
        let retry = is_first.then(|| RetryRequest::blocking(request, timeout, now)).flatten();
        self.push_tracked(PendingEffect::Block(retry.map(Box::new)));
    }

    /// Whether this request may block. Its beginning is enough.
    fn may_block(&self, request: &[u8], timeout: commands::TimeoutArg) -> bool {
        // Nothing blocks in a transaction.
        !self.sent_transaction.multi && kept::is_blocking_request(request, timeout)
    }
}

/// The text of the script in a request. Its beginning is enough.
pub(super) fn script_text(request: &[u8]) -> Option<Cow<'_, [u8]>> {
    match request_effect(request)? {
        CommandEffect::Eval => args(request).nth(1),
        CommandEffect::ScriptLoad => args(request).nth(2),
        _ => None,
    }
}

/// Whether a complete request, which has this effect, may change the user.
pub(super) fn is_login_request(effect: CommandEffect, request: &[u8]) -> bool {
    match effect {
        CommandEffect::Set(SessionSetting::Auth) => true,
        CommandEffect::Hello => args(request).any(|arg| arg.eq_ignore_ascii_case(b"AUTH")),
        _ => false,
    }
}

/// The effect of a request, whose beginning is enough. `None`: it is empty.
pub(super) fn request_effect(request: &[u8]) -> Option<CommandEffect> {
    let subcommand = || args(request).nth(1);
    match command_name_fast(request) {
        Some(name) => Some(commands::command_effect(name, subcommand)),
        None => args(request).next().map(|name| commands::command_effect(&name, subcommand)),
    }
}

/// The name of the command, if the request has at most nine arguments and the name at most nine
/// bytes.
fn command_name_fast(request: &[u8]) -> Option<&[u8]> {
    match request {
        [b'*', _, b'\r', b'\n', b'$', length @ b'1'..=b'9', b'\r', b'\n', rest @ ..] => {
            rest.get(..usize::from(length - b'0'))
        }
        _ => None,
    }
}
