//! Which bytes of a client may be sent now.

use hive_resp::Request;

use super::account::Mute;
use super::edits::Lacks;
use super::requests::{does, logs_in};
use super::{Ledger, TLS, Up, Why};
use crate::commands;
use crate::commands::Does;

impl Ledger {
    /// Releases complete requests, and parts that need not be held back, until `ends`.
    pub(super) fn pass(&mut self, input: &[u8], now: u64, ends: impl Fn(&Ledger) -> bool) -> Up {
        let mut up = Up { send: 0, body: 0, cut: None, scripts: None, plain: false, edit: None };
        let begun = self.account.half;
        self.early = false;
        let mut seen = self.seen as usize;
        debug_assert!(seen <= input.len(), "what was not sent is given again");
        seen = seen.min(input.len());
        while seen < input.len() && self.account.tunnel.is_none() && !ends(self) {
            let plain = self.plain(&input[seen..]);
            if plain > 0 {
                seen += plain;
                up.send = seen;
                continue;
            }
            let is_tls = input[up.send] == TLS && !self.account.half;
            let found = if is_tls { Request::Lost } else { self.up.next(&input[seen..]) };
            let taken = match found {
                Request::Whole { end } => {
                    seen += end;
                    let request = &input[up.send..seen];
                    let is_rest = std::mem::take(&mut self.account.half);
                    // An empty request has no effect. If this is the rest of a request, its effect was found at its beginning.
                    let does = if is_rest { None } else { does(request) };
                    if let Some(does) = does {
                        let logs_in = logs_in(does, request);
                        self.early = self.has_to_wait(does, logs_in);
                        if !self.early {
                            up.edit = self.account.edit(does, logs_in, request);
                        }
                        if self.early || up.edit.is_some() {
                            seen = up.send;
                            break;
                        }
                        self.account.request(does, request, now).map(Some)
                    } else {
                        Ok(Some(false))
                    }
                }
                Request::Part { body } => {
                    (seen, up.body) = (input.len(), body);
                    self.part(&input[up.send..], body)
                }
                Request::Lost => {
                    self.account.lose(Why::Tunnel);
                    break;
                }
            };
            match taken {
                Ok(Some(has_text)) => {
                    up.scripts = up.scripts.or(has_text.then_some(up.send));
                    up.send = seen;
                }
                Ok(None) => up.body = 0,
                Err(why) => {
                    up.cut = Some(why);
                    break;
                }
            }
        }
        if self.account.tunnel.is_some() {
            (seen, up.send, up.body) = (input.len(), input.len(), 0);
        }
        up.plain = !begun && up.cut.is_none() && up.edit.is_none() && self.account.is_plain();
        // Much less than this is held back.
        self.seen = u32::try_from(seen - up.send).unwrap_or(u32::MAX);
        up
    }

    /// Releases complete requests without an effect on the session, up to the first other one.
    /// Returns their length.
    #[inline(always)]
    fn plain(&mut self, input: &[u8]) -> usize {
        if self.account.mute != Mute::No {
            return 0;
        }
        let (count, bytes) = self.up.run(input, commands::is_plain);
        self.account.sent += count;
        bytes
    }

    /// Whether this request has to wait until all earlier ones are answered, those of the proxy included. Redis 8 does not
    /// answer a refused login if it has another reply to send at the same time. Then nobody knows which replies belong to
    /// which requests.
    fn has_to_wait(&self, does: Does, logs_in: bool) -> bool {
        matches!(self.account.lacks, Lacks::Asked { .. })
            || (self.owed() > 0 && (logs_in || self.account.needs_mark(does, logs_in)))
    }

    fn part(&mut self, part: &[u8], body: u64) -> Result<Option<bool>, Why> {
        if self.account.half {
            return Ok(Some(false));
        }
        let taken = self.account.part(part, body, self.thrifty)?;
        self.account.half = taken.is_some() && self.account.tunnel.is_none();
        Ok(taken)
    }
}
