//! Tests the local Redis at the address that other nodes use, and finds the setting that refuses
//! them. A Redis can answer over loopback and still refuse all other connections. It can also accept everybody, although the
//! nodes log in.

use std::sync::Arc;
use std::time::Duration;

use hive_election::{RedisAddr, RedisState, Version};
use hive_status::problem::{Code, Problem};
use tokio::time::timeout;

use super::contact::{InfoQueryResult, UnusableReason, classify_result, connect_and_query_info};
use crate::CHECK_CLIENT_NAME;
use crate::client::{
    ConnectError, Connector, Endpoint, RedisAccess, RedisConnection, RedisReply, sanitize_text,
};
use crate::settings::values::read_settings;
use crate::timing::DIAGNOSIS_TIMEOUT;

/// Asks the local Redis for its state at the address that other nodes use.
pub(crate) async fn query_own_address(external: &Connector, max_wait: Duration) -> InfoQueryResult {
    timeout(max_wait, connect_and_query_info(external.clone()))
        .await
        .unwrap_or(Err(ConnectError::Unreachable))
}

/// Judges the answer to [`query_own_address`], and searches the settings behind `local` for the reason of a refusal.
pub(crate) async fn diagnose_own_address(
    local: Connector,
    external: &Connector,
    result: InfoQueryResult,
) -> OwnAddressProbe {
    let (state, _, refusal) = classify_result(&result);
    // If Redis only closes the connection, protected mode can be the reason: it sends an error and closes, possibly
    // before it reads the question.
    if matches!(result, Err(ConnectError::Unreachable))
        || matches!(state, RedisState::Up(_) | RedisState::Busy)
    {
        return OwnAddressProbe { state, problem: None };
    }
    let lookup = NetworkSettings::read(&local);
    let settings = timeout(DIAGNOSIS_TIMEOUT, lookup).await.ok().flatten();
    explain_refusal(&external.endpoint, state, refusal, settings.as_ref())
}

/// Whether clients without a login can read the data of a Redis at which the nodes log in. `None`: it did not say so.
pub(crate) async fn allows_anonymous_access(
    external: &Connector,
    max_wait: Duration,
) -> Option<bool> {
    if !external.access.has_password() {
        return Some(false);
    }
    let anonymous = Arc::new(external.access.newest().without_login());
    let query = async {
        match external.connect_with(&anonymous).await {
            // The name of a key that no client has; a rule can allow only some keys, or only `PING`.
            Ok(connection) => Ok(connection.query(&["TYPE", CHECK_CLIENT_NAME]).await),
            Err(error) => Err(error),
        }
    };
    match timeout(max_wait, query).await.ok()? {
        Ok(RedisReply::Text(_)) => Some(true),
        Ok(RedisReply::Denied(_))
        | Err(ConnectError::Failed(RedisReply::Denied(_) | RedisReply::ProtectedMode)) => {
            Some(false)
        }
        _ => None,
    }
}

/// The result of a test.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OwnAddressProbe {
    pub state: RedisState,
    pub problem: Option<Problem>,
}

/// The settings, read over loopback.
#[derive(Debug, Default)]
struct NetworkSettings {
    bind: String,
    protected_mode: bool,
    acl_file: String,
    /// Empty if Redis was started without a file.
    config_file: String,
}

impl NetworkSettings {
    /// `None`: Redis refuses new connections over loopback too.
    async fn read(local: &Connector) -> Option<NetworkSettings> {
        let connection: Arc<RedisConnection> = local.connect().await.ok()?;
        let names = ["bind", "protected-mode", "aclfile"];
        let values =
            read_settings(&connection, Version::default(), &names).await?.unwrap_or_default();
        let [bind, protected_mode, acl_file] =
            names.map(|name| sanitize_text(values.get(name).map_or("", String::as_str)));
        let server = match connection.query(&["INFO", "server"]).await {
            RedisReply::Text(text) => text,
            _ => String::new(),
        };
        let file = server.lines().find_map(|line| line.strip_prefix("config_file:"));
        Some(NetworkSettings {
            bind,
            protected_mode: protected_mode == "yes",
            acl_file,
            config_file: sanitize_text(file.unwrap_or_default().trim()),
        })
    }

    /// A line of the configuration, with its file if that is known.
    fn describe_line(&self, line: &str) -> String {
        match self.config_file.as_str() {
            "" => format!("its setting `{line}`"),
            file => format!("the line `{line}` of {file}"),
        }
    }
}

fn explain_refusal(
    addr: &Endpoint,
    state: RedisState,
    refusal: Option<UnusableReason>,
    settings: Option<&NetworkSettings>,
) -> OwnAddressProbe {
    let refused = |state, code, reason: String| OwnAddressProbe {
        state,
        problem: Some(Problem::new(code, &[addr, &reason])),
    };
    match (state, settings) {
        (RedisState::Gone, None) => OwnAddressProbe { state, problem: None },
        (RedisState::Gone, Some(settings)) => refused(
            state,
            Code::RedisBound,
            settings.describe_line(&format!("bind {}", settings.bind)),
        ),
        // Redis accepts the same credentials over loopback, so protected mode is the reason.
        (_, Some(settings)) if settings.protected_mode => {
            let mode = settings.describe_line("protected-mode yes");
            let reason = match settings.acl_file.as_str() {
                "" => mode,
                file => format!("{mode}, and {file}, which gives the user default no password"),
            };
            refused(RedisState::Gone, Code::RedisClosed, reason)
        }
        (RedisState::Silent, _) => OwnAddressProbe { state, problem: None },
        _ => refused(
            state,
            Code::RedisRelogin,
            refusal.map_or_else(String::new, |(_, reason)| reason),
        ),
    }
}

/// Tests the local Redis once at the address that other nodes use, for `check`. Returns a problem if clients without a login can
/// use it too.
///
/// # Errors
///
/// Why other nodes cannot use it.
pub async fn check_own_address(
    access: &RedisAccess,
    local: Endpoint,
    addr: RedisAddr,
) -> Result<Option<Problem>, Problem> {
    let connector = |endpoint| Connector {
        endpoint,
        access: access.clone(),
        server: None,
        client_name: CHECK_CLIENT_NAME.to_owned(),
    };
    let external = connector(addr.into());
    let result = diagnose_own_address(
        connector(local),
        &external,
        query_own_address(&external, DIAGNOSIS_TIMEOUT).await,
    )
    .await;
    if let Some(problem) = result.problem {
        return Err(problem);
    }
    let open = allows_anonymous_access(&external, DIAGNOSIS_TIMEOUT).await == Some(true);
    Ok(open.then(|| Problem::new(Code::RedisOpen, &[&addr])))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> NetworkSettings {
        NetworkSettings {
            bind: "127.0.0.1 -::1".to_owned(),
            config_file: "/etc/redis/redis.conf".to_owned(),
            ..NetworkSettings::default()
        }
    }

    fn explained(state: RedisState, settings: Option<&NetworkSettings>) -> OwnAddressProbe {
        let addr = Endpoint { host: "10.0.0.3".to_owned(), port: 6379 };
        let refusal =
            (state == RedisState::Unusable).then(|| (Code::RedisLogin, "WRONGPASS".to_owned()));
        explain_refusal(&addr, state, refusal, settings)
    }

    #[track_caller]
    fn assert_problem(
        result: &OwnAddressProbe,
        state: RedisState,
        code: Code,
        expected_text: &str,
    ) {
        let problem = result.problem.as_ref().expect("a reason");
        assert_eq!((result.state, problem.code), (state, code));
        assert!(problem.contains("10.0.0.3:6379") && problem.contains(expected_text), "{problem}");
    }

    #[test]
    fn the_setting_that_is_the_reason_is_named_with_its_file() {
        let bound = explained(RedisState::Gone, Some(&settings()));
        let line = "the line `bind 127.0.0.1 -::1` of /etc/redis/redis.conf";
        assert_problem(&bound, RedisState::Gone, Code::RedisBound, line);
        let protected_mode =
            NetworkSettings { protected_mode: true, config_file: String::new(), ..settings() };
        // Whatever came before the connection was closed. No client gets in.
        for state in [RedisState::Unusable, RedisState::Silent] {
            let result = explained(state, Some(&protected_mode));
            let line = "its setting `protected-mode yes`";
            assert_problem(&result, RedisState::Gone, Code::RedisClosed, line);
        }
        let with_acl_file = NetworkSettings { acl_file: "/users.acl".to_owned(), ..protected_mode };
        let result = explained(RedisState::Unusable, Some(&with_acl_file));
        assert_problem(&result, RedisState::Gone, Code::RedisClosed, "/users.acl");
        for settings in [None, Some(&settings())] {
            let result = explained(RedisState::Unusable, settings);
            assert_problem(&result, RedisState::Unusable, Code::RedisRelogin, "WRONGPASS");
        }
    }

    #[test]
    fn failures_unrelated_to_a_setting_report_no_problem() {
        assert_eq!(explained(RedisState::Silent, Some(&settings())).problem, None);
        assert_eq!(explained(RedisState::Gone, None).problem, None, "it is not there at all");
    }
}
