//! The effects of requests on the session state.

use std::borrow::Cow;

use hive_resp::args;

use super::account::{Account, Mute, What};
use super::edits::Lacks;
use super::kept::Kept;
use super::settings::Values;
use super::{Why, kept};
use crate::commands;
use crate::commands::{Does, Setting};

/// An incomplete request is held back up to this size,
const PART_MAX: usize = 32 * 1024;
/// and only while less than this is missing.
const BODY_MIN: u64 = 16 * 1024;
/// A request that has to be understood is held back up to this size.
const WAITED_MAX: u64 = 1024 * 1024;
/// The limit while memory is short, which is enough for any command name.
const THRIFTY_MAX: usize = 512;

impl Account {
    /// Processes a complete request that is sent now. Returns whether it has the text of a script.
    ///
    /// # Errors
    ///
    /// The request must not be sent.
    pub(super) fn request(&mut self, does: Does, request: &[u8], now: u64) -> Result<bool, Why> {
        if matches!(does, Does::Nothing) {
            self.count();
            return Ok(false);
        }
        if self.moved && self.extra_mut().cursors.name_another_server(does, request) {
            return Err(Why::Foreign);
        }
        if does == Does::Waits && matches!(self.lacks, Lacks::Shared | Lacks::Refused) {
            return Err(Why::Waited);
        }
        self.special(does, request, now);
        Ok(matches!(does, Does::Evals | Does::Loads))
    }

    /// Processes the beginning of a request, of which `body` more bytes are expected. `None`: hold
    /// it back. Otherwise it counts as sent, and the result says whether it has the text of a
    /// script.
    ///
    /// # Errors
    ///
    /// The request must not be sent.
    pub(super) fn part(
        &mut self,
        part: &[u8],
        body: u64,
        thrifty: bool,
    ) -> Result<Option<bool>, Why> {
        let (most, more) =
            if thrifty { (THRIFTY_MAX, THRIFTY_MAX as u64) } else { (PART_MAX, BODY_MIN) };
        if part.len() <= most && body < more {
            return Ok(None);
        }
        if part.first() != Some(&b'*') {
            // A line, whose maximum length is known.
            if thrifty {
                self.lose(Why::Bound);
            }
            return Ok(thrifty.then_some(false));
        }
        let does = does(part).unwrap_or(Does::Nothing);
        let second = args(part).nth(1);
        let has_text = does == Does::Evals && second.is_some();
        let waits = does != Does::Nothing && !has_text && does != Does::Runs;
        if waits && !thrifty && part.len() as u64 + body <= WAITED_MAX {
            return Ok(None);
        }
        if self.moved && self.extra_mut().cursors.name_another_server(does, part) {
            return Err(Why::Foreign);
        }
        match (does, self.mute) {
            (Does::Nothing, _) | (Does::Evals, Mute::No) => self.count(),
            (Does::Blocks(timeout), Mute::No) if self.blocks(part, timeout) => {
                self.push(What::Block(None));
            }
            (Does::Blocks(_), Mute::No) => self.count(),
            (Does::Runs, Mute::No) => {
                self.note_script(&second.unwrap_or_default());
                self.count();
            }
            _ => self.lose(Why::Bound),
        }
        Ok(Some(has_text))
    }

    fn special(&mut self, does: Does, request: &[u8], now: u64) {
        // A setting without a visible reply may have failed.
        let heard = match self.mute {
            Mute::No => true,
            Mute::Next => does == Does::Mutes,
            Mute::All => matches!(does, Does::Mutes | Does::Reset),
            Mute::Quit => false,
        };
        if !heard {
            return self.lose(Why::Bound);
        }
        let mut words = args(request).skip(1);
        let mut rest = || u32::try_from(words.by_ref().count()).unwrap_or(u32::MAX);
        match does {
            Does::Nothing | Does::Names(_) | Does::Evals | Does::Declares | Does::Notifies => {
                self.count()
            }
            Does::Sets(setting) => self.set(setting, request),
            Does::SetsInfo => self.set_info(request),
            Does::Hello => self.hello(request),
            Does::Multi => self.begin(What::Multi),
            Does::Exec => self.end(What::Exec),
            Does::Discard => self.end(What::Discard),
            Does::Watch => self.begin(What::Watch),
            Does::Unwatch => {
                self.begun.watch = false;
                self.push(What::Unwatch);
            }
            Does::Reset => self.reset(rest() == 0),
            Does::Subscribes(channels) => match rest() {
                0 => self.count(),
                count => self.push(What::Subscribe(channels, count)),
            },
            Does::Unsubscribes(channels) => self.push(What::Unsubscribe(channels, rest())),
            Does::Monitors => self.push(What::Monitor),
            Does::Tracks => {
                let off = words.nth(1).is_some_and(|word| word.eq_ignore_ascii_case(b"OFF"));
                self.push(What::Track { on: !off });
            }
            Does::Mutes => self.client_reply(request),
            Does::Binds => self.push(What::Bind),
            Does::Copies => self.lose(Why::Bound),
            Does::Waits => {
                self.waited = true;
                self.push(What::Wait);
            }
            Does::Blocks(timeout) => self.block(request, timeout, now),
            Does::Quits => {
                self.count();
                self.mute = Mute::Quit;
            }
            Does::Runs => {
                self.note_script(&words.next().unwrap_or_default());
                self.count();
            }
            Does::Loads => self.push(What::Load),
            Does::Scans(_) if self.moved => self.push(What::Scan),
            Does::Scans(_) => self.count(),
        }
    }

    fn set(&mut self, setting: Setting, request: &[u8]) {
        let words: Vec<Cow<'_, [u8]>> = args(request).skip(setting.prefix().len()).collect();
        let is_default = matches!(&words[..], [value] if setting.is_default(value));
        let words = if is_default { &[] } else { &words[..] };
        match Values::new(&[(setting, words)]) {
            Some(values) => self.push(What::Set(values)),
            None => self.push(What::Bind),
        }
    }

    fn set_info(&mut self, request: &[u8]) {
        let attribute = args(request).nth(2).unwrap_or_default();
        match () {
            () if attribute.eq_ignore_ascii_case(b"LIB-NAME") => {
                self.set(Setting::LibName, request)
            }
            () if attribute.eq_ignore_ascii_case(b"LIB-VER") => self.set(Setting::LibVer, request),
            () => self.push(What::Bind),
        }
    }

    fn hello(&mut self, request: &[u8]) {
        let words: Vec<Cow<'_, [u8]>> = args(request).skip(1).collect();
        let Some((version, mut options)) = words.split_first() else { return self.count() };
        let mut settings = vec![(Setting::Protocol, std::slice::from_ref(version))];
        if Setting::Protocol.is_default(version) {
            settings[0].1 = &[];
        }
        let mut valid = 0;
        while let [option, rest @ ..] = options {
            let (setting, count) = match () {
                () if option.eq_ignore_ascii_case(b"AUTH") => (Setting::Auth, 2),
                () if option.eq_ignore_ascii_case(b"SETNAME") => (Setting::Name, 1),
                () => break,
            };
            let Some((words, rest)) = rest.split_at_checked(count) else { break };
            valid += 1;
            settings.retain(|(it, _)| *it != setting);
            let is_default = matches!(words, [value] if setting.is_default(value));
            settings.push((setting, if is_default { &[] } else { words }));
            options = rest;
        }
        // Any option but the first may be refused after others took effect.
        let unknown = !options.is_empty();
        let doubtful = valid + usize::from(unknown) > 1;
        match Values::new(&settings) {
            Some(values) => self.push(What::Hello { values, doubtful, unknown }),
            None => self.lose(Why::Bound),
        }
    }

    fn begin(&mut self, what: What) {
        match what {
            What::Multi => self.begun.multi = true,
            _ => self.begun.watch = true,
        }
        self.push(what);
    }

    fn end(&mut self, what: What) {
        self.begun = Default::default();
        self.push(what);
    }

    /// `plain`: without arguments. With arguments it would be refused.
    fn reset(&mut self, plain: bool) {
        if plain {
            self.begun = Default::default();
            self.mute = Mute::No;
            self.push(What::Reset);
        } else {
            self.count();
        }
    }

    fn client_reply(&mut self, request: &[u8]) {
        let words: Vec<Cow<'_, [u8]>> = args(request).skip(2).collect();
        let is =
            |name: &str| matches!(&words[..], [word] if word.eq_ignore_ascii_case(name.as_bytes()));
        let mute = match () {
            () if is("ON") => Mute::No,
            () if is("OFF") => Mute::All,
            () if is("SKIP") => Mute::Next,
            () => return self.count(),
        };
        // In a transaction it is queued or refused, and gets a reply in any case.
        if self.begun.multi {
            return self.lose(Why::Bound);
        }
        if mute == Mute::No {
            self.mute = Mute::No;
            return self.push(What::Unmute);
        }
        self.muted = true;
        // The kept request is no longer the only outstanding one, even if this request has no
        // reply.
        self.forget_kept();
        if self.mute != Mute::All {
            self.mute = mute;
        }
    }

    fn block(&mut self, request: &[u8], timeout: commands::Timeout, now: u64) {
        if !self.blocks(request, timeout) {
            return self.count();
        }
        // Only one at a time: if several were outstanding, only the last one could be sent again.
        let first = !self.waits();
        let kept = first.then(|| Kept::new(request, timeout, now)).flatten();
        self.push(What::Block(kept.map(Box::new)));
    }

    /// Whether this request may block. Its beginning is enough.
    fn blocks(&self, request: &[u8], timeout: commands::Timeout) -> bool {
        // Nothing blocks in a transaction.
        !self.begun.multi && kept::blocks(request, timeout)
    }
}

/// The text of the script in a request. Its beginning is enough.
pub(super) fn text(request: &[u8]) -> Option<Cow<'_, [u8]>> {
    match does(request)? {
        Does::Evals => args(request).nth(1),
        Does::Loads => args(request).nth(2),
        _ => None,
    }
}

/// Whether a complete request, which has this effect, may change the user.
pub(super) fn logs_in(does: Does, request: &[u8]) -> bool {
    match does {
        Does::Sets(Setting::Auth) => true,
        Does::Hello => args(request).any(|word| word.eq_ignore_ascii_case(b"AUTH")),
        _ => false,
    }
}

/// The effect of a request, whose beginning is enough. `None`: it is empty.
pub(super) fn does(request: &[u8]) -> Option<Does> {
    let second = || args(request).nth(1);
    match usual_name(request) {
        Some(name) => Some(commands::does(name, second)),
        None => args(request).next().map(|name| commands::does(&name, second)),
    }
}

/// The name of the command, if the request has at most nine arguments and the name at most nine
/// bytes.
fn usual_name(request: &[u8]) -> Option<&[u8]> {
    match request {
        [b'*', _, b'\r', b'\n', b'$', length @ b'1'..=b'9', b'\r', b'\n', rest @ ..] => {
            rest.get(..usize::from(length - b'0'))
        }
        _ => None,
    }
}
