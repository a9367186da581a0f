//! What a client has set (login, protocol, database, names), and the requests that set it again on
//! another connection.

use std::fmt;

use hive_resp::{append_request, encode_request, max_request_len};
use zeroize::Zeroizing;

use super::effects::PendingEffect;
use super::{ExtendedState, SessionState};
use crate::commands::SessionSetting;

/// Limit on the settings of a session, including those whose replies are outstanding.
pub(super) const MAX_SETTINGS_BYTES: usize = 16 * 1024;
/// The settings on which replies depend. Sessions share connections only if these are equal.
const POOL_SETTINGS: [SessionSetting; 3] =
    [SessionSetting::Auth, SessionSetting::Protocol, SessionSetting::Db];
/// The settings that only label a connection in `CLIENT LIST`.
const NAME_SETTINGS: [SessionSetting; 3] =
    [SessionSetting::Name, SessionSetting::LibName, SessionSetting::LibVer];
/// The user of a connection without a login.
const DEFAULT_USER: &[u8] = b"default";

/// Requests that set up a connection, and the number of their replies. Contains passwords.
pub(crate) type SetupRequests = (Zeroizing<Vec<u8>>, u32);

/// The settings that identify an application in the list of clients. Unset ones are empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientIdentity<'a> {
    pub(crate) user: &'a [u8],
    pub(crate) name: &'a [u8],
    pub(crate) library: &'a [u8],
    pub(crate) version: &'a [u8],
    pub(crate) db: u32,
}

impl SessionState {
    /// The requests that repeat all settings on a new connection. Each of them has to succeed.
    pub fn setup_requests(&self) -> SetupRequests {
        self.requests_for(&SessionSetting::ALL)
    }

    /// The request that repeats the login, if there is one.
    pub(crate) fn login_requests(&self) -> SetupRequests {
        self.requests_for(&[SessionSetting::Auth])
    }

    /// The requests that set up a pooled connection for this session: login, protocol and database.
    pub(crate) fn pool_setup(&self) -> SetupRequests {
        self.requests_for(&POOL_SETTINGS)
    }

    /// The requests that give a connection the names of this session.
    pub(crate) fn set_name_requests(&self) -> SetupRequests {
        self.requests_for(&NAME_SETTINGS)
    }

    /// The requests that remove this session's names from a connection.
    pub(crate) fn clear_name_requests(&self) -> SetupRequests {
        let (mut requests, mut replies) = SetupRequests::default();
        let settings = self.protocol.settings();
        for name in
            NAME_SETTINGS.iter().filter(|name| settings.is_some_and(|it| it.contains(**name)))
        {
            requests.extend_from_slice(&encode_request(&[self.prefix_of(*name), &[b""]].concat()));
            replies += 1;
        }
        (requests, replies)
    }

    fn requests_for(&self, settings: &[SessionSetting]) -> SetupRequests {
        let Some(values) = self.protocol.settings() else { return SetupRequests::default() };
        let entries = || settings.iter().filter_map(|setting| values.entry(*setting));
        let length = entries().map(|entry| max_request_len(self.request_args(entry))).sum();
        let mut out = Zeroizing::new(Vec::with_capacity(length));
        for entry in entries() {
            append_request(&mut out, self.request_args(entry).count(), self.request_args(entry));
        }
        (out, entries().count() as u32)
    }

    /// The arguments of the request that repeats this setting, starting with the command.
    fn request_args<'a>(
        &self,
        entry: SessionSettingEntry<'a>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.prefix_of(entry.setting).iter().copied().chain(entry.args())
    }

    /// The request that changes this setting, without the value. It is a command that the client
    /// has used itself, so that its user has the right.
    fn prefix_of(&self, setting: SessionSetting) -> &'static [&'static [u8]] {
        let uses_hello = setting == SessionSetting::Name
            && self.protocol.extended().is_some_and(|extended| extended.is_named_by_hello);
        match (uses_hello, self.protocol.resp3) {
            (true, true) => &[b"HELLO", b"3", b"SETNAME"],
            (true, false) => &[b"HELLO", b"2", b"SETNAME"],
            (false, _) => setting.prefix(),
        }
    }

    pub(crate) fn has_login(&self) -> bool {
        self.protocol.settings().is_some_and(|settings| settings.contains(SessionSetting::Auth))
    }

    pub(crate) fn identity(&self) -> ClientIdentity<'_> {
        let value_of = |setting| {
            let settings = self.protocol.settings();
            settings.into_iter().flat_map(move |settings| settings.args(setting)).next()
        };
        let db =
            value_of(SessionSetting::Db).and_then(|db| std::str::from_utf8(db).ok()?.parse().ok());
        ClientIdentity {
            user: self.user(),
            name: value_of(SessionSetting::Name).unwrap_or_default(),
            library: value_of(SessionSetting::LibName).unwrap_or_default(),
            version: value_of(SessionSetting::LibVer).unwrap_or_default(),
            db: db.unwrap_or(0),
        }
    }

    /// The user of the last successful login, or the default user.
    pub(crate) fn user(&self) -> &[u8] {
        self.protocol.extended().and_then(logged_in_user).unwrap_or(DEFAULT_USER)
    }

    /// The user towards whose `--max-clients-per-user` this client counts. `None` while the user is
    /// unknown: a login is outstanding, or the client has neither logged in nor sent an ordinary
    /// request.
    pub(crate) fn user_for_limit(&self) -> Option<&[u8]> {
        let protocol = &self.protocol;
        let outstanding = protocol.sent.saturating_sub(protocol.answered);
        let (tracked, user) = match protocol.extended() {
            Some(extended) if extended.tracked().any(PendingEffect::is_login) => return None,
            Some(extended) => (extended.tracked().count() as u64, logged_in_user(extended)),
            None => (0, None),
        };
        user.or((outstanding > tracked).then_some(DEFAULT_USER))
    }
}

/// The user of the last successful login, if there was one.
fn logged_in_user(extended: &ExtendedState) -> Option<&[u8]> {
    let mut args = extended.settings.args(SessionSetting::Auth);
    let first = args.next()?;
    // A single argument is the password of the default user.
    Some(if args.next().is_some() { first } else { DEFAULT_USER })
}

/// The values of some settings, packed into one allocation that is wiped when it is dropped.
///
/// Each setting is stored as its number, the number of its arguments, and each argument after its
/// length in two bytes. A setting without arguments has the default of a new connection.
#[derive(Default)]
pub(super) struct SessionSettings(Zeroizing<Box<[u8]>>);

impl SessionSettings {
    /// `None` if the values are larger than [`MAX_SETTINGS_BYTES`].
    pub(super) fn new<W: AsRef<[u8]>>(
        settings: &[(SessionSetting, &[W])],
    ) -> Option<SessionSettings> {
        let encoded_len = |args: &[W]| args.iter().map(|arg| 2 + arg.as_ref().len()).sum::<usize>();
        let length = settings.iter().map(|(_, args)| 2 + encoded_len(args)).sum();
        if length > MAX_SETTINGS_BYTES
            || settings.iter().any(|(_, args)| args.len() > u8::MAX.into())
        {
            return None;
        }
        // The buffer is allocated once: growing would leave a copy of the password in freed memory.
        let mut out = Vec::with_capacity(length);
        for (setting, args) in settings {
            out.extend([*setting as u8, args.len() as u8]);
            for arg in args.iter().map(AsRef::as_ref) {
                out.extend((arg.len() as u16).to_be_bytes());
                out.extend_from_slice(arg);
            }
        }
        Some(SessionSettings(Zeroizing::new(out.into_boxed_slice())))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Overwrites values with those in `changes`.
    pub(super) fn apply(&mut self, changes: &SessionSettings) {
        let merged = |setting| changes.entry(setting).or_else(|| self.entry(setting));
        self.0 = encode_entries(|setting| merged(setting).filter(|entry| entry.arg_count > 0));
    }

    pub(super) fn retain(&mut self, retained: &[SessionSetting]) {
        self.0 =
            encode_entries(|setting| self.entry(setting).filter(|_| retained.contains(&setting)));
    }

    pub(super) fn contains(&self, setting: SessionSetting) -> bool {
        self.entry(setting).is_some()
    }

    /// The arguments of a setting; none if it has its default.
    fn args(&self, setting: SessionSetting) -> impl Iterator<Item = &[u8]> {
        self.entry(setting).into_iter().flat_map(|entry| entry.args())
    }

    fn entry(&self, setting: SessionSetting) -> Option<SessionSettingEntry<'_>> {
        let mut rest = &self.0[..];
        while let [id, count, args @ ..] = rest {
            let mut entry = SessionSettingEntry { setting, arg_count: *count, encoded_args: args };
            let length = entry.args().map(|arg| 2 + arg.len()).sum();
            (entry.encoded_args, rest) = args.split_at_checked(length)?;
            if *id == setting as u8 {
                return Some(entry);
            }
        }
        None
    }
}

impl fmt::Debug for SessionSettings {
    /// Prints only the size, because the values include passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionSettings").field("bytes", &self.len()).finish_non_exhaustive()
    }
}

#[derive(Clone, Copy)]
struct SessionSettingEntry<'a> {
    setting: SessionSetting,
    arg_count: u8,
    encoded_args: &'a [u8],
}

impl<'a> SessionSettingEntry<'a> {
    fn args(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut rest = self.encoded_args;
        (0..self.arg_count).map_while(move |_| {
            let (length, after) = rest.split_first_chunk()?;
            let (arg, after) = after.split_at_checked(u16::from_be_bytes(*length).into())?;
            rest = after;
            Some(arg)
        })
    }
}

fn encode_entries<'a>(
    entry: impl Fn(SessionSetting) -> Option<SessionSettingEntry<'a>>,
) -> Zeroizing<Box<[u8]>> {
    let entries = || SessionSetting::ALL.into_iter().filter_map(&entry);
    let mut out = Vec::with_capacity(entries().map(|entry| 2 + entry.encoded_args.len()).sum());
    for entry in entries() {
        out.extend([entry.setting as u8, entry.arg_count]);
        out.extend_from_slice(entry.encoded_args);
    }
    Zeroizing::new(out.into_boxed_slice())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientState;

    /// The state after these requests, each of which is sent after the reply to the previous one.
    fn state_after_exchanges(exchanges: &[(&str, &str)]) -> SessionState {
        let mut state = SessionState::default();
        for (request, reply) in exchanges {
            state.inspect_requests(format!("{request}\r\n").as_bytes(), 0);
            state.inspect_replies(format!("{reply}\r\n").as_bytes(), false);
        }
        state
    }

    #[test]
    fn sessions_with_the_same_user_database_and_protocol_have_the_same_setup() {
        let one = state_after_exchanges(&[
            ("HELLO 3 AUTH app secret SETNAME one", "%0"),
            ("SELECT 2", "+OK"),
            ("CLIENT SETINFO LIB-NAME x", "+OK"),
            ("SELECT x", "-ERR invalid DB index"),
        ]);
        let two = state_after_exchanges(&[
            ("AUTH app secret", "+OK"),
            ("SELECT 2", "+OK"),
            ("HELLO 3", "%0"),
        ]);
        assert!(one.is_poolable() && two.is_poolable() && one.has_login());
        assert_eq!(one.pool_setup(), two.pool_setup());
        assert_eq!(one.pool_setup().1, 3);
        for (request, reply) in [
            ("AUTH app other", "+OK"),
            ("AUTH jobs secret", "+OK"),
            ("SELECT 1", "+OK"),
            ("HELLO 2", "*0"),
        ] {
            let mut two = state_after_exchanges(&[
                ("AUTH app secret", "+OK"),
                ("SELECT 2", "+OK"),
                ("HELLO 3", "%0"),
            ]);
            two.inspect_requests(format!("{request}\r\n").as_bytes(), 0);
            two.inspect_replies(format!("{reply}\r\n").as_bytes(), false);
            assert_ne!(one.pool_setup(), two.pool_setup(), "{request}");
        }
    }

    #[test]
    fn a_refused_login_changes_nothing() {
        let state = state_after_exchanges(&[("AUTH app wrong", "-WRONGPASS no")]);
        assert!(!state.has_login() && state.pool_setup().1 == 0);
        let state = state_after_exchanges(&[
            ("AUTH app secret", "+OK"),
            ("AUTH other wrong", "-WRONGPASS no"),
        ]);
        assert_eq!(
            state.pool_setup(),
            state_after_exchanges(&[("AUTH app secret", "+OK")]).pool_setup()
        );
    }

    #[test]
    fn settings_of_a_single_connection_do_not_share() {
        for (request, reply, poolable) in [
            ("CLIENT NO-TOUCH ON", "+OK", false),
            ("CLIENT NO-TOUCH OFF", "+OK", true),
            // This HELLO may have logged in before it failed.
            ("HELLO 3 AUTH app secret SETNAME x", "-ERR no", false),
            ("HELLO 3 SOMETHING", "%0", false),
        ] {
            assert_eq!(
                state_after_exchanges(&[(request, reply)]).is_poolable(),
                poolable,
                "{request}: {reply}"
            );
        }
    }

    /// The state after these inline requests, each answered with `+OK`.
    fn state_after(requests: &[&str]) -> SessionState {
        let mut state = SessionState::default();
        for request in requests {
            state.inspect_requests(format!("{request}\r\n").as_bytes(), 0);
            state.inspect_replies(b"+OK\r\n", false);
        }
        state
    }

    fn user_after(requests: &[&str]) -> String {
        String::from_utf8_lossy(state_after(requests).identity().user).into_owned()
    }

    #[test]
    fn a_password_is_never_taken_for_a_user() {
        assert_eq!(user_after(&[]), "default");
        assert_eq!(user_after(&["AUTH hunter2"]), "default");
        assert_eq!(user_after(&["AUTH app hunter2"]), "app");
        assert_eq!(user_after(&["HELLO 2 AUTH app hunter2 SETNAME me"]), "app");
        assert_eq!(user_after(&["AUTH app hunter2", "RESET"]), "default");
        assert_eq!(user_after(&["AUTH app hunter2", "AUTH other hunter3"]), "other");
    }

    #[test]
    fn a_login_counts_only_after_its_success() {
        let mut state = state_after(&["AUTH app hunter2"]);
        state.inspect_requests(b"AUTH other wrong\r\n", 0);
        assert_eq!(state.identity().user, b"app");
        state.inspect_replies(b"-WRONGPASS invalid username-password pair\r\n", false);
        assert_eq!(state.identity().user, b"app");
    }

    /// Commands that set up a connection may come before the login, and say nothing about its user.
    #[test]
    fn a_client_counts_for_its_user_from_the_login_or_the_first_request() {
        let mut state = SessionState::default();
        assert_eq!(state.user_for_limit(), None);
        state.inspect_requests(b"HELLO 2\r\nCLIENT SETNAME a\r\n", 0);
        assert_eq!(state.user_for_limit(), None);
        state.inspect_replies(b"*0\r\n+OK\r\n", false);
        state.inspect_requests(b"AUTH app hunter2\r\nGET a\r\n", 0);
        assert_eq!(state.user_for_limit(), None, "the login is outstanding");
        state.inspect_replies(b"+OK\r\n", false);
        assert_eq!(state.user_for_limit(), Some(&b"app"[..]));
        let mut state = SessionState::default();
        state.inspect_requests(b"GET a\r\n", 0);
        assert_eq!(state.user_for_limit(), Some(DEFAULT_USER));
        assert_eq!(state_after(&["AUTH hunter2"]).user_for_limit(), Some(DEFAULT_USER));
    }

    #[test]
    fn the_application_is_known_by_what_it_has_set() {
        let state = state_after(&[
            "SELECT 3",
            "CLIENT SETNAME worker-1",
            "CLIENT SETINFO LIB-NAME redis-py",
            "CLIENT SETINFO LIB-VER 5.0.1",
        ]);
        let identity = ClientIdentity {
            user: b"default",
            name: b"worker-1",
            library: b"redis-py",
            version: b"5.0.1",
            db: 3,
        };
        assert_eq!(state.identity(), identity);
    }

    #[test]
    fn the_state_follows_the_requests() {
        assert_eq!(state_after(&["GET a"]).client_state(), ClientState::Forwarded);
        assert_eq!(state_after(&["MULTI"]).client_state(), ClientState::Transaction);
        let mut state = state_after(&[]);
        state.inspect_requests(b"BLPOP queue 0\r\n", 0);
        assert_eq!(state.client_state(), ClientState::Blocked);
        let mut state = state_after(&[]);
        state.inspect_requests(b"SUBSCRIBE news\r\n", 0);
        state.inspect_replies(b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n", false);
        assert_eq!(state.client_state(), ClientState::Subscribed);
        assert_eq!(state_after(&["MONITOR"]).client_state(), ClientState::Subscribed);
        let mut state = state_after(&[]);
        state.inspect_requests(&[0x16, 3, 1, 0, 4], 0);
        assert_eq!(state.client_state(), ClientState::Unknown);
    }
}
