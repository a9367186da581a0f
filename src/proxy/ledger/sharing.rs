//! What a session needs of a connection that it shares with others.

use hive_resp::request;

use super::{Ledger, Setup};
use crate::commands::Setting;

/// Settings on which replies to ordinary requests depend.
const COMMON: [Setting; 3] = [Setting::Auth, Setting::Protocol, Setting::Db];
/// Settings that only show people whose connection it is.
const NAMES: [Setting; 3] = [Setting::Name, Setting::LibName, Setting::LibVer];
/// Settings that belong to one connection, and mean something only there.
const BINDING: [Setting; 2] = [Setting::NoEvict, Setting::NoTouch];

impl Ledger {
    /// Whether every ordinary request gets its reply on any connection that was set up with [`Ledger::common`].
    pub(crate) fn may_share(&self) -> bool {
        let is_bound = self
            .account
            .settings()
            .is_some_and(|it| BINDING.iter().any(|setting| it.has(*setting)));
        self.account.is_plain() && !is_bound
    }

    /// The requests that set up such a connection, and the number of their replies. Contains passwords.
    pub(crate) fn common(&self) -> Setup {
        self.requests_of(&COMMON)
    }

    /// The requests that give a connection the names of this session, and the number of their replies.
    pub(crate) fn names(&self) -> Setup {
        self.requests_of(&NAMES)
    }

    /// The requests that remove these names.
    pub(crate) fn unname(&self) -> Setup {
        let (mut requests, mut replies) = Setup::default();
        let settings = self.account.settings();
        for name in NAMES.iter().filter(|name| settings.is_some_and(|it| it.has(**name))) {
            requests.extend_from_slice(&request(&[name.prefix(), &[b""]].concat()));
            replies += 1;
        }
        (requests, replies)
    }

    /// Whether the client has logged in.
    pub(crate) fn has_login(&self) -> bool {
        self.account.settings().is_some_and(|settings| settings.has(Setting::Auth))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each request is sent after the reply to the one before.
    fn after(talk: &[(&str, &str)]) -> Ledger {
        let mut ledger = Ledger::default();
        for (request, reply) in talk {
            ledger.requests(format!("{request}\r\n").as_bytes(), 0);
            ledger.replies(format!("{reply}\r\n").as_bytes(), false);
        }
        ledger
    }

    #[test]
    fn sessions_with_the_same_user_database_and_protocol_have_the_same_setup() {
        let one = after(&[
            ("HELLO 3 AUTH app secret SETNAME one", "%0"),
            ("SELECT 2", "+OK"),
            ("CLIENT SETINFO LIB-NAME x", "+OK"),
            ("SELECT x", "-ERR invalid DB index"),
        ]);
        let two = after(&[("AUTH app secret", "+OK"), ("SELECT 2", "+OK"), ("HELLO 3", "%0")]);
        assert!(one.may_share() && two.may_share() && one.has_login());
        assert_eq!(one.common(), two.common());
        assert_eq!(one.common().1, 3);
        for (request, reply) in [
            ("AUTH app other", "+OK"),
            ("AUTH jobs secret", "+OK"),
            ("SELECT 1", "+OK"),
            ("HELLO 2", "*0"),
        ] {
            let mut two =
                after(&[("AUTH app secret", "+OK"), ("SELECT 2", "+OK"), ("HELLO 3", "%0")]);
            two.requests(format!("{request}\r\n").as_bytes(), 0);
            two.replies(format!("{reply}\r\n").as_bytes(), false);
            assert_ne!(one.common(), two.common(), "{request}");
        }
    }

    #[test]
    fn a_refused_login_changes_nothing() {
        let ledger = after(&[("AUTH app wrong", "-WRONGPASS no")]);
        assert!(!ledger.has_login() && ledger.common().1 == 0);
        let ledger = after(&[("AUTH app secret", "+OK"), ("AUTH other wrong", "-WRONGPASS no")]);
        assert_eq!(ledger.common(), after(&[("AUTH app secret", "+OK")]).common());
    }

    #[test]
    fn settings_of_a_single_connection_do_not_share() {
        for (request, reply, shares) in [
            ("CLIENT NO-TOUCH ON", "+OK", false),
            ("CLIENT NO-TOUCH OFF", "+OK", true),
            // It may have logged in before it failed.
            ("HELLO 3 AUTH app secret SETNAME x", "-ERR no", false),
            ("HELLO 3 SOMETHING", "%0", false),
        ] {
            assert_eq!(after(&[(request, reply)]).may_share(), shares, "{request}: {reply}");
        }
    }
}
