//! What people may know of a session. Contains no keys, values or passwords.

use hive_election::string_enum;

use super::account::{ExtendedState, PendingEffect};
use super::{CloseReason, SessionState};
use crate::commands::SessionSetting;

/// The user of a connection without a login.
pub(super) const DEFAULT_USER: &[u8] = b"default";

/// The settings of a session that identify the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientIdentity<'a> {
    /// The user of the last successful login.
    pub(crate) user: &'a [u8],
    /// The name of the connection, or nothing.
    pub(crate) name: &'a [u8],
    /// The client library, or nothing.
    pub(crate) library: &'a [u8],
    /// Its version, or nothing.
    pub(crate) version: &'a [u8],
    /// The number of the database.
    pub(crate) db: u32,
}

string_enum! {
    /// What a client does.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum ClientState {
        /// Its requests are forwarded.
        Forwarded = "forwarded",
        /// It waits for a master.
        Held = "held",
        /// It gets a connection to the master.
        Connecting = "connecting",
        /// It was idle when the master changed, and gets a connection with its next request.
        Waiting = "waiting",
        /// It waits for the reply to a blocking command.
        Blocked = "blocked",
        /// It has begun a transaction.
        Transaction = "transaction",
        /// It receives messages.
        Subscribed = "subscribed",
        /// The proxy cannot read its protocol, such as TLS.
        Unknown = "unknown",
    }
}

impl SessionState {
    /// The application of this session.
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

    /// Whether the client has received a reply.
    pub(crate) fn has_received_reply(&self) -> bool {
        self.protocol.answered > 0
    }

    /// Whether the client wants to know that requests take longer for a while.
    pub(crate) fn wants_notifications(&self) -> bool {
        self.protocol.resp3
            && self.protocol.extended().is_some_and(|extra| extra.wants_notifications)
    }

    /// The user of the last successful login.
    fn user(&self) -> &[u8] {
        self.protocol.extended().and_then(logged_in_user).unwrap_or(DEFAULT_USER)
    }

    /// The user for whose clients this one counts. `None` while that is not known: before the first request, or
    /// while a login is outstanding.
    pub(crate) fn user_for_limit(&self) -> Option<&[u8]> {
        let protocol = &self.protocol;
        let outstanding = protocol.sent.saturating_sub(protocol.answered);
        let (tracked, user) = match protocol.extended() {
            Some(extra) if extra.tracked().any(PendingEffect::is_login) => return None,
            Some(extra) => (extra.tracked().count() as u64, logged_in_user(extra)),
            None => (0, None),
        };
        user.or((outstanding > tracked).then_some(DEFAULT_USER))
    }

    /// What keeps this session busy.
    pub(crate) fn client_state(&self) -> ClientState {
        let protocol = &self.protocol;
        match protocol.tunnel {
            Some(CloseReason::Subscribed) => return ClientState::Subscribed,
            Some(_) => return ClientState::Unknown,
            None => {}
        }
        if protocol.has_blocking_request() {
            ClientState::Blocked
        } else if protocol.subscribed {
            ClientState::Subscribed
        } else if protocol.open_transaction.is_active() || protocol.sent_transaction.is_active() {
            ClientState::Transaction
        } else {
            ClientState::Forwarded
        }
    }
}

/// The user of the last successful login, if there was one.
fn logged_in_user(extra: &ExtendedState) -> Option<&[u8]> {
    let mut args = extra.settings.args(SessionSetting::Auth);
    let first = args.next()?;
    // A single argument is the password of the default user.
    Some(if args.next().is_some() { first } else { DEFAULT_USER })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends these requests, one a line, each answered with `OK`.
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
