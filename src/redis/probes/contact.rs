//! Asks a Redis once for its state, and judges whether it can be used.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hive_election::RedisView;
use hive_status::problem::{Code, Problem};
use tokio::time::timeout;

use crate::CHECK_NAME;
use crate::client::{Access, Answer, Busy, DialError, Dialer, Endpoint, Link, Who};
use crate::info::{Info, InfoError};

pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The answer to `INFO`, with its connection.
pub(crate) type Contact = Result<(Arc<Link>, Answer), DialError>;

/// Asks over an existing connection.
pub(crate) fn ask(link: Arc<Link>) -> BoxFuture<Contact> {
    Box::pin(async move {
        let answer = link.info().await;
        Ok((link, answer))
    })
}

/// Connects and asks.
pub fn contact(dialer: Dialer) -> BoxFuture<Contact> {
    Box::pin(async move { dialer.contact().await })
}

/// Asks the local Redis for its state as a node does, for `check`. Returns the connection too.
///
/// # Errors
///
/// Why a node cannot use this Redis.
pub async fn ask_local(
    access: &Access,
    local: Endpoint,
    limit: Duration,
) -> Result<(Arc<Link>, Info), Problem> {
    let client_name = CHECK_NAME.to_owned();
    let (access, who) = (access.clone(), Some(Who::Local));
    let dialer = Dialer { endpoint: local.clone(), access, who, client_name };
    let problem = |code| Err(Problem::new(code, &[&local]));
    let Ok(contact) = timeout(limit, contact(dialer)).await else {
        return problem(Code::RedisHangs);
    };
    let (link, answer) = match contact {
        Err(DialError::Refused) => return problem(Code::RedisAbsent),
        Err(DialError::Unreachable) => return problem(Code::RedisUnreachable),
        Err(DialError::Failed(answer)) => (None, answer),
        Ok((link, answer)) => (Some(link), answer),
    };
    match (view_of(&answer), link) {
        ((_, Some(info), _), Some(link)) => Ok((link, info)),
        ((_, _, Some((code, why))), _) => Err(Problem::new(code, &[&local, &why])),
        _ => problem(Code::RedisCloses),
    }
}

/// Why a Redis cannot be used: the problem, and the text after the address.
pub(crate) type Unfit = (Code, String);

fn busy(why: Busy) -> Unfit {
    let busy = |with: &str| (Code::RedisBusy, with.to_owned());
    match why {
        Busy::Script => busy("a script"),
        Busy::Loading => busy("loading its data"),
        Busy::Stale => busy("waiting for its master"),
        Busy::Full => (Code::RedisFull, "all that maxclients allows are in use".to_owned()),
    }
}

/// What an answer to `INFO` means, with the reason if this Redis cannot be used.
pub fn view_of(answer: &Answer) -> (RedisView, Option<Info>, Option<Unfit>) {
    let unfit = |code, reason: String| (RedisView::Unfit, None, Some((code, reason)));
    let unusable = |reason: String| unfit(Code::RedisUnusable, reason);
    match answer {
        Answer::Busy(why) => (RedisView::Busy, None, Some(busy(*why))),
        Answer::Protected => unfit(Code::RedisProtected, "protected mode is on".to_owned()),
        Answer::Broken => (RedisView::Silent, None, None),
        Answer::Denied(text) => unfit(Code::RedisLogin, text.clone()),
        Answer::Untrusted(reason) => unfit(Code::RedisTls, reason.to_string()),
        Answer::Foreign | Answer::List(_) => unusable("what answers there is no Redis".to_owned()),
        Answer::Error(text) => unusable(format!("it refuses INFO: {text}")),
        Answer::Text(text) => match Info::parse(text) {
            Err(error @ InfoError::TooOld(_)) => unfit(Code::RedisOld, error.to_string()),
            Err(error) => unusable(error.to_string()),
            Ok(info) if info.cluster => unfit(
                Code::RedisCluster,
                "it is a node of a Redis Cluster; a hive needs a plain Redis".to_owned(),
            ),
            Ok(info) => (RedisView::Up(info.passport), Some(info), None),
        },
    }
}

/// The same for a Redis that could not be asked.
pub(crate) fn view_at(contact: &Contact) -> (RedisView, Option<Info>, Option<Unfit>) {
    match contact {
        Err(DialError::Refused) => (RedisView::Gone, None, None),
        Err(DialError::Unreachable) => (RedisView::Silent, None, None),
        Err(DialError::Failed(answer)) | Ok((_, answer)) => view_of(answer),
    }
}
