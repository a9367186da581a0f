//! What people may know of a session. Contains no keys, values or passwords.

use hive_election::words;

use super::account::{Extra, What};
use super::{Ledger, Why};
use crate::commands::Setting;

/// The user of a connection without a login.
pub(super) const DEFAULT_USER: &[u8] = b"default";

/// The settings of a session that identify the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct About<'a> {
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

words! {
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

impl Ledger {
    /// The application of this session.
    pub(crate) fn about(&self) -> About<'_> {
        let word = |setting| {
            let settings = self.account.settings();
            settings.into_iter().flat_map(move |settings| settings.words(setting)).next()
        };
        let db = word(Setting::Db).and_then(|db| std::str::from_utf8(db).ok()?.parse().ok());
        About {
            user: self.user(),
            name: word(Setting::Name).unwrap_or_default(),
            library: word(Setting::LibName).unwrap_or_default(),
            version: word(Setting::LibVer).unwrap_or_default(),
            db: db.unwrap_or(0),
        }
    }

    /// Whether the client has received a reply.
    pub(crate) fn was_answered(&self) -> bool {
        self.account.answered > 0
    }

    /// Whether the client wants to know that requests take longer for a while.
    pub(crate) fn wants_notices(&self) -> bool {
        self.account.resp3 && self.account.extra().is_some_and(|extra| extra.notices)
    }

    /// The user of the last successful login.
    fn user(&self) -> &[u8] {
        self.account.extra().and_then(login).unwrap_or(DEFAULT_USER)
    }

    /// The user for whose clients this one counts. `None` while that is not known: before the first request, or
    /// while a login is outstanding.
    pub(crate) fn whose(&self) -> Option<&[u8]> {
        let account = &self.account;
        let outstanding = account.sent.saturating_sub(account.answered);
        let (specials, user) = match account.extra() {
            Some(extra) if extra.specials().any(What::logs_in) => return None,
            Some(extra) => (extra.specials().count() as u64, login(extra)),
            None => (0, None),
        };
        user.or((outstanding > specials).then_some(DEFAULT_USER))
    }

    /// What keeps this session busy.
    pub(crate) fn doing(&self) -> ClientState {
        let account = &self.account;
        match account.tunnel {
            Some(Why::Subscribed) => return ClientState::Subscribed,
            Some(_) => return ClientState::Unknown,
            None => {}
        }
        if account.waits() {
            ClientState::Blocked
        } else if account.subscribed {
            ClientState::Subscribed
        } else if account.open.is_any() || account.begun.is_any() {
            ClientState::Transaction
        } else {
            ClientState::Forwarded
        }
    }
}

/// The user of the last successful login, if there was one.
fn login(extra: &Extra) -> Option<&[u8]> {
    let mut words = extra.settings.words(Setting::Auth);
    let first = words.next()?;
    // A single argument is the password of the default user.
    Some(if words.next().is_some() { first } else { DEFAULT_USER })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends these requests, one a line, each answered with `OK`.
    fn after(requests: &[&str]) -> Ledger {
        let mut ledger = Ledger::default();
        for request in requests {
            ledger.requests(format!("{request}\r\n").as_bytes(), 0);
            ledger.replies(b"+OK\r\n", false);
        }
        ledger
    }

    fn user(requests: &[&str]) -> String {
        String::from_utf8_lossy(after(requests).about().user).into_owned()
    }

    #[test]
    fn a_password_is_never_taken_for_a_user() {
        assert_eq!(user(&[]), "default");
        assert_eq!(user(&["AUTH hunter2"]), "default");
        assert_eq!(user(&["AUTH app hunter2"]), "app");
        assert_eq!(user(&["HELLO 2 AUTH app hunter2 SETNAME me"]), "app");
        assert_eq!(user(&["AUTH app hunter2", "RESET"]), "default");
        assert_eq!(user(&["AUTH app hunter2", "AUTH other hunter3"]), "other");
    }

    #[test]
    fn a_login_counts_only_after_its_success() {
        let mut ledger = after(&["AUTH app hunter2"]);
        ledger.requests(b"AUTH other wrong\r\n", 0);
        assert_eq!(ledger.about().user, b"app");
        ledger.replies(b"-WRONGPASS invalid username-password pair\r\n", false);
        assert_eq!(ledger.about().user, b"app");
    }

    /// Commands that set up a connection may come before the login, and say nothing about its user.
    #[test]
    fn a_client_counts_for_its_user_from_the_login_or_the_first_request() {
        let mut ledger = Ledger::default();
        assert_eq!(ledger.whose(), None);
        ledger.requests(b"HELLO 2\r\nCLIENT SETNAME a\r\n", 0);
        assert_eq!(ledger.whose(), None);
        ledger.replies(b"*0\r\n+OK\r\n", false);
        ledger.requests(b"AUTH app hunter2\r\nGET a\r\n", 0);
        assert_eq!(ledger.whose(), None, "the login is outstanding");
        ledger.replies(b"+OK\r\n", false);
        assert_eq!(ledger.whose(), Some(&b"app"[..]));
        let mut ledger = Ledger::default();
        ledger.requests(b"GET a\r\n", 0);
        assert_eq!(ledger.whose(), Some(DEFAULT_USER));
        assert_eq!(after(&["AUTH hunter2"]).whose(), Some(DEFAULT_USER));
    }

    #[test]
    fn the_application_is_known_by_what_it_has_set() {
        let ledger = after(&[
            "SELECT 3",
            "CLIENT SETNAME worker-1",
            "CLIENT SETINFO LIB-NAME redis-py",
            "CLIENT SETINFO LIB-VER 5.0.1",
        ]);
        let about = About {
            user: b"default",
            name: b"worker-1",
            library: b"redis-py",
            version: b"5.0.1",
            db: 3,
        };
        assert_eq!(ledger.about(), about);
    }

    #[test]
    fn the_state_follows_the_requests() {
        assert_eq!(after(&["GET a"]).doing(), ClientState::Forwarded);
        assert_eq!(after(&["MULTI"]).doing(), ClientState::Transaction);
        let mut ledger = after(&[]);
        ledger.requests(b"BLPOP queue 0\r\n", 0);
        assert_eq!(ledger.doing(), ClientState::Blocked);
        let mut ledger = after(&[]);
        ledger.requests(b"SUBSCRIBE news\r\n", 0);
        ledger.replies(b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n", false);
        assert_eq!(ledger.doing(), ClientState::Subscribed);
        assert_eq!(after(&["MONITOR"]).doing(), ClientState::Subscribed);
        let mut ledger = after(&[]);
        ledger.requests(&[0x16, 3, 1, 0, 4], 0);
        assert_eq!(ledger.doing(), ClientState::Unknown);
    }
}
