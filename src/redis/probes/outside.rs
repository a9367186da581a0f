//! Tests the local Redis at the address that other nodes use, and finds the setting that refuses
//! them. A Redis can answer over loopback and still refuse all other connections. It can also accept everybody, although the
//! nodes log in.

use std::sync::Arc;
use std::time::Duration;

use hive_election::{RedisAddr, RedisView, Version};
use hive_status::problem::{Code, Problem};
use tokio::time::timeout;

use super::contact::{Contact, Unfit, contact, view_at};
use crate::CHECK_NAME;
use crate::client::{Access, Answer, DialError, Dialer, Endpoint, Link, short};
use crate::settings::values::read;
use crate::timing::REASON_SEARCHED;

/// Asks the local Redis for its state at the address that other nodes use.
pub(crate) async fn ask(others: &Dialer, limit: Duration) -> Contact {
    timeout(limit, contact(others.clone())).await.unwrap_or(Err(DialError::Unreachable))
}

/// Judges the answer to [`ask`], and searches the settings behind `local` for the reason of a refusal.
pub(crate) async fn look(local: Dialer, others: &Dialer, asked: Contact) -> Outcome {
    let (view, _, refusal) = view_at(&asked);
    // If Redis only closes the connection, protected mode can be the reason: it sends an error and closes, possibly
    // before it reads the question.
    if matches!(asked, Err(DialError::Unreachable))
        || matches!(view, RedisView::Up(_) | RedisView::Busy)
    {
        return Outcome { view, shut: None };
    }
    let search = Settings::read(&local);
    let settings = timeout(REASON_SEARCHED, search).await.ok().flatten();
    judge(&others.endpoint, view, refusal, settings.as_ref())
}

/// Whether clients without a login can read the data of a Redis at which the nodes log in. `None`: it did not say so.
pub(crate) async fn is_open(others: &Dialer, limit: Duration) -> Option<bool> {
    if !others.access.has_password() {
        return Some(false);
    }
    let nobody = Arc::new(others.access.newest().without_login());
    let ask = async {
        match others.enter_with(&nobody).await {
            // The name of a key that no client has; a rule can allow only some keys, or only `PING`.
            Ok(link) => Ok(link.ask(&["TYPE", CHECK_NAME]).await),
            Err(error) => Err(error),
        }
    };
    match timeout(limit, ask).await.ok()? {
        Ok(Answer::Text(_)) => Some(true),
        Ok(Answer::Denied(_)) | Err(DialError::Failed(Answer::Denied(_) | Answer::Protected)) => {
            Some(false)
        }
        _ => None,
    }
}

/// The result of a test.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub view: RedisView,
    pub shut: Option<Problem>,
}

/// The settings, read over loopback.
#[derive(Debug, Default)]
struct Settings {
    bind: String,
    protected: bool,
    acl_file: String,
    /// Empty if Redis was started without a file.
    config_file: String,
}

impl Settings {
    /// `None`: Redis refuses new connections over loopback too.
    async fn read(local: &Dialer) -> Option<Settings> {
        let link: Arc<Link> = local.enter().await.ok()?;
        let names = ["bind", "protected-mode", "aclfile"];
        let values = read(&link, Version::default(), &names).await?.unwrap_or_default();
        let [bind, protected, acl_file] =
            names.map(|name| short(values.get(name).map_or("", String::as_str)));
        let server = match link.ask(&["INFO", "server"]).await {
            Answer::Text(text) => text,
            _ => String::new(),
        };
        let file = server.lines().find_map(|line| line.strip_prefix("config_file:"));
        Some(Settings {
            bind,
            protected: protected == "yes",
            acl_file,
            config_file: short(file.unwrap_or_default().trim()),
        })
    }

    /// A line of the configuration, with its file if that is known.
    fn line(&self, line: &str) -> String {
        match self.config_file.as_str() {
            "" => format!("its setting `{line}`"),
            file => format!("the line `{line}` of {file}"),
        }
    }
}

fn judge(
    at: &Endpoint,
    view: RedisView,
    refusal: Option<Unfit>,
    settings: Option<&Settings>,
) -> Outcome {
    let shut =
        |view, code, why: String| Outcome { view, shut: Some(Problem::new(code, &[at, &why])) };
    match (view, settings) {
        (RedisView::Gone, None) => Outcome { view, shut: None },
        (RedisView::Gone, Some(settings)) => {
            shut(view, Code::RedisBound, settings.line(&format!("bind {}", settings.bind)))
        }
        // Redis accepts the same credentials over loopback, so protected mode is the reason.
        (_, Some(settings)) if settings.protected => {
            let mode = settings.line("protected-mode yes");
            let why = match settings.acl_file.as_str() {
                "" => mode,
                file => format!("{mode}, and {file}, which gives the user default no password"),
            };
            shut(RedisView::Gone, Code::RedisClosed, why)
        }
        (RedisView::Silent, _) => Outcome { view, shut: None },
        _ => shut(view, Code::RedisRelogin, refusal.map_or_else(String::new, |(_, why)| why)),
    }
}

/// Tests the local Redis once at the address that other nodes use, for `check`. Returns a problem if clients without a login can
/// use it too.
///
/// # Errors
///
/// Why other nodes cannot use it.
pub async fn usable_at(
    access: &Access,
    local: Endpoint,
    at: RedisAddr,
) -> Result<Option<Problem>, Problem> {
    let dialer = |endpoint| Dialer {
        endpoint,
        access: access.clone(),
        who: None,
        client_name: CHECK_NAME.to_owned(),
    };
    let others = dialer(at.into());
    let outcome = look(dialer(local), &others, ask(&others, REASON_SEARCHED).await).await;
    if let Some(shut) = outcome.shut {
        return Err(shut);
    }
    let open = is_open(&others, REASON_SEARCHED).await == Some(true);
    Ok(open.then(|| Problem::new(Code::RedisOpen, &[&at])))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> Settings {
        Settings {
            bind: "127.0.0.1 -::1".to_owned(),
            config_file: "/etc/redis/redis.conf".to_owned(),
            ..Settings::default()
        }
    }

    fn judged(view: RedisView, settings: Option<&Settings>) -> Outcome {
        let at = Endpoint { host: "10.0.0.3".to_owned(), port: 6379 };
        let refusal =
            (view == RedisView::Unfit).then(|| (Code::RedisLogin, "WRONGPASS".to_owned()));
        judge(&at, view, refusal, settings)
    }

    #[track_caller]
    fn assert_shut(outcome: &Outcome, view: RedisView, code: Code, words: &str) {
        let shut = outcome.shut.as_ref().expect("a reason");
        assert_eq!((outcome.view, shut.code), (view, code));
        assert!(shut.contains("10.0.0.3:6379") && shut.contains(words), "{shut}");
    }

    #[test]
    fn the_setting_that_is_the_reason_is_named_with_its_file() {
        let bound = judged(RedisView::Gone, Some(&settings()));
        let line = "the line `bind 127.0.0.1 -::1` of /etc/redis/redis.conf";
        assert_shut(&bound, RedisView::Gone, Code::RedisBound, line);
        let protected = Settings { protected: true, config_file: String::new(), ..settings() };
        // Whatever came before the connection was closed. No client gets in.
        for view in [RedisView::Unfit, RedisView::Silent] {
            let outcome = judged(view, Some(&protected));
            let line = "its setting `protected-mode yes`";
            assert_shut(&outcome, RedisView::Gone, Code::RedisClosed, line);
        }
        let listed = Settings { acl_file: "/users.acl".to_owned(), ..protected };
        let outcome = judged(RedisView::Unfit, Some(&listed));
        assert_shut(&outcome, RedisView::Gone, Code::RedisClosed, "/users.acl");
        for settings in [None, Some(&settings())] {
            let outcome = judged(RedisView::Unfit, settings);
            assert_shut(&outcome, RedisView::Unfit, Code::RedisRelogin, "WRONGPASS");
        }
    }

    #[test]
    fn what_says_nothing_about_a_setting_is_no_reason() {
        assert_eq!(judged(RedisView::Silent, Some(&settings())).shut, None);
        assert_eq!(judged(RedisView::Gone, None).shut, None, "it is not there at all");
    }
}
