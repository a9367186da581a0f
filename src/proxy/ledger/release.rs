//! Which bytes of a client may be sent now.

use hive_resp::Request;

use super::account::ReplyMode;
use super::edits::WaitBarrier;
use super::requests::{is_login_request, request_effect};
use super::{CloseReason, RequestDecision, SessionState, TLS_HANDSHAKE_BYTE};
use crate::commands;
use crate::commands::CommandEffect;

impl SessionState {
    /// Releases complete requests, and parts that need not be held back, until `ends`.
    pub(super) fn release_requests(
        &mut self,
        input: &[u8],
        now: u64,
        should_stop: impl Fn(&SessionState) -> bool,
    ) -> RequestDecision {
        let mut decision = RequestDecision {
            released: 0,
            body_remaining: 0,
            cut: None,
            first_script_at: None,
            retryable: false,
            rewrite: None,
        };
        let was_mid_request = self.protocol.mid_request;
        self.request_deferred = false;
        let mut parsed = self.buffered as usize;
        debug_assert!(parsed <= input.len(), "what was not sent is given again");
        parsed = parsed.min(input.len());
        while parsed < input.len() && self.protocol.tunnel.is_none() && !should_stop(self) {
            let plain_len = self.release_plain(&input[parsed..]);
            if plain_len > 0 {
                parsed += plain_len;
                decision.released = parsed;
                continue;
            }
            let is_tls =
                input[decision.released] == TLS_HANDSHAKE_BYTE && !self.protocol.mid_request;
            let scanned =
                if is_tls { Request::Invalid } else { self.request_scanner.next(&input[parsed..]) };
            let outcome = match scanned {
                Request::Complete { end } => {
                    parsed += end;
                    let request = &input[decision.released..parsed];
                    let is_continuation = std::mem::take(&mut self.protocol.mid_request);
                    // An empty request has no effect. If this is the rest of a request, its effect was found at its beginning.
                    let effect = if is_continuation { None } else { request_effect(request) };
                    if let Some(effect) = effect {
                        let is_login = is_login_request(effect, request);
                        self.request_deferred = self.must_defer(effect, is_login);
                        if !self.request_deferred {
                            decision.rewrite =
                                self.protocol.rewrite_request(effect, is_login, request);
                        }
                        if self.request_deferred || decision.rewrite.is_some() {
                            parsed = decision.released;
                            break;
                        }
                        self.protocol.handle_request(effect, request, now).map(Some)
                    } else {
                        Ok(Some(false))
                    }
                }
                Request::Partial { body_remaining } => {
                    (parsed, decision.body_remaining) = (input.len(), body_remaining);
                    self.release_partial(&input[decision.released..], body_remaining)
                }
                Request::Invalid => {
                    self.protocol.enter_tunnel(CloseReason::Tunnel);
                    break;
                }
            };
            match outcome {
                Ok(Some(has_script)) => {
                    decision.first_script_at =
                        decision.first_script_at.or(has_script.then_some(decision.released));
                    decision.released = parsed;
                }
                Ok(None) => decision.body_remaining = 0,
                Err(reason) => {
                    decision.cut = Some(reason);
                    break;
                }
            }
        }
        if self.protocol.tunnel.is_some() {
            (parsed, decision.released, decision.body_remaining) = (input.len(), input.len(), 0);
        }
        decision.retryable = !was_mid_request
            && decision.cut.is_none()
            && decision.rewrite.is_none()
            && self.protocol.is_plain();
        // Much less than this is held back.
        self.buffered = u32::try_from(parsed - decision.released).unwrap_or(u32::MAX);
        decision
    }

    /// Releases complete requests without an effect on the session, up to the first other one.
    /// Returns their length.
    #[inline(always)]
    fn release_plain(&mut self, input: &[u8]) -> usize {
        if self.protocol.reply_mode != ReplyMode::On {
            return 0;
        }
        let (count, bytes) = self.request_scanner.skip_plain(input, commands::is_plain_command);
        self.protocol.sent += count;
        bytes
    }

    /// Whether this request has to wait until all earlier ones are answered, those of the proxy included. Redis 8 does not
    /// answer a refused login if it has another reply to send at the same time. Then nobody knows which replies belong to
    /// which requests.
    fn must_defer(&self, effect: CommandEffect, is_login: bool) -> bool {
        matches!(self.protocol.wait_barrier, WaitBarrier::Sent { .. })
            || (self.outstanding() > 0
                && (is_login || self.protocol.needs_wait_barrier(effect, is_login)))
    }

    fn release_partial(
        &mut self,
        partial: &[u8],
        body_remaining: u64,
    ) -> Result<Option<bool>, CloseReason> {
        if self.protocol.mid_request {
            return Ok(Some(false));
        }
        let outcome =
            self.protocol.handle_partial_request(partial, body_remaining, self.low_memory)?;
        self.protocol.mid_request = outcome.is_some() && self.protocol.tunnel.is_none();
        Ok(outcome)
    }
}
