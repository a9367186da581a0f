//! What a session needs of a connection that it shares with others.

use hive_resp::encode_request;

use super::{SessionState, SetupRequests};
use crate::commands::SessionSetting;

/// Settings on which replies to ordinary requests depend.
const POOL_SETTINGS: [SessionSetting; 3] =
    [SessionSetting::Auth, SessionSetting::Protocol, SessionSetting::Db];
/// Settings that only show people whose connection it is.
const NAME_SETTINGS: [SessionSetting; 3] =
    [SessionSetting::Name, SessionSetting::LibName, SessionSetting::LibVer];
/// Settings that belong to one connection, and mean something only there.
const PINNING_SETTINGS: [SessionSetting; 2] = [SessionSetting::NoEvict, SessionSetting::NoTouch];

impl SessionState {
    /// Whether every ordinary request gets its reply on any connection that was set up with [`SessionState::pool_setup`].
    pub(crate) fn is_poolable(&self) -> bool {
        let is_pinned = self
            .protocol
            .settings()
            .is_some_and(|it| PINNING_SETTINGS.iter().any(|setting| it.contains(*setting)));
        self.protocol.is_plain() && !is_pinned
    }

    /// The requests that set up such a connection, and the number of their replies. Contains passwords.
    pub(crate) fn pool_setup(&self) -> SetupRequests {
        self.requests_for(&POOL_SETTINGS)
    }

    /// The requests that give a connection the names of this session, and the number of their replies.
    pub(crate) fn set_name_requests(&self) -> SetupRequests {
        self.requests_for(&NAME_SETTINGS)
    }

    /// The requests that remove these names.
    pub(crate) fn clear_name_requests(&self) -> SetupRequests {
        let (mut requests, mut replies) = SetupRequests::default();
        let settings = self.protocol.settings();
        for name in
            NAME_SETTINGS.iter().filter(|name| settings.is_some_and(|it| it.contains(**name)))
        {
            requests.extend_from_slice(&encode_request(&[name.prefix(), &[b""]].concat()));
            replies += 1;
        }
        (requests, replies)
    }

    /// Whether the client has logged in.
    pub(crate) fn has_login(&self) -> bool {
        self.protocol.settings().is_some_and(|settings| settings.contains(SessionSetting::Auth))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each request is sent after the reply to the one before.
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
            // It may have logged in before it failed.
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
}
