//! Asks a Redis once for its state, and judges whether it can be used.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hive_election::RedisState;
use hive_status::problem::{Code, Problem};
use tokio::time::timeout;

use crate::CHECK_CLIENT_NAME;
use crate::client::{
    BusyReason, ConnectError, Connector, Endpoint, RedisAccess, RedisConnection, RedisReply,
    ServerKind,
};
use crate::info::{InfoError, RedisInfo};

pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The answer to `INFO`, with its connection.
pub(crate) type InfoQueryResult = Result<(Arc<RedisConnection>, RedisReply), ConnectError>;

/// Asks over an existing connection.
pub(crate) fn query_info(connection: Arc<RedisConnection>) -> BoxFuture<InfoQueryResult> {
    Box::pin(async move {
        let reply = connection.info().await;
        Ok((connection, reply))
    })
}

/// Connects and asks.
pub fn connect_and_query_info(connector: Connector) -> BoxFuture<InfoQueryResult> {
    Box::pin(async move { connector.connect_and_info().await })
}

/// Asks the local Redis for its state as a node does, for `check`. Returns the connection too.
///
/// # Errors
///
/// Why a node cannot use this Redis.
pub async fn query_local_redis(
    access: &RedisAccess,
    local: Endpoint,
    max_wait: Duration,
) -> Result<(Arc<RedisConnection>, RedisInfo), Problem> {
    let client_name = CHECK_CLIENT_NAME.to_owned();
    let (access, server) = (access.clone(), Some(ServerKind::Local));
    let connector = Connector { endpoint: local.clone(), access, server, client_name };
    let problem = |code| Err(Problem::new(code, &[&local]));
    let Ok(result) = timeout(max_wait, connect_and_query_info(connector)).await else {
        return problem(Code::RedisHangs);
    };
    let (connection, reply) = match result {
        Err(ConnectError::Refused) => return problem(Code::RedisAbsent),
        Err(ConnectError::Unreachable) => return problem(Code::RedisUnreachable),
        Err(ConnectError::Failed(reply)) => (None, reply),
        Ok((connection, reply)) => (Some(connection), reply),
    };
    match (classify_reply(&reply), connection) {
        ((_, Some(info), _), Some(connection)) => Ok((connection, info)),
        ((_, _, Some((code, reason))), _) => Err(Problem::new(code, &[&local, &reason])),
        _ => problem(Code::RedisCloses),
    }
}

/// Why a Redis cannot be used: the problem, and the text after the address.
pub(crate) type UnusableReason = (Code, String);

fn busy_problem(reason: BusyReason) -> UnusableReason {
    let busy = |activity: &str| (Code::RedisBusy, activity.to_owned());
    match reason {
        BusyReason::Script => busy("a script"),
        BusyReason::Loading => busy("loading its data"),
        BusyReason::MasterDown => busy("waiting for its master"),
        BusyReason::MaxClients => {
            (Code::RedisFull, "all that maxclients allows are in use".to_owned())
        }
    }
}

/// What an answer to `INFO` means, with the reason if this Redis cannot be used.
pub fn classify_reply(
    reply: &RedisReply,
) -> (RedisState, Option<RedisInfo>, Option<UnusableReason>) {
    let unusable_with = |code, reason: String| (RedisState::Unusable, None, Some((code, reason)));
    let unusable = |reason: String| unusable_with(Code::RedisUnusable, reason);
    match reply {
        RedisReply::Busy(reason) => (RedisState::Busy, None, Some(busy_problem(*reason))),
        RedisReply::ProtectedMode => {
            unusable_with(Code::RedisProtected, "protected mode is on".to_owned())
        }
        RedisReply::Disconnected => (RedisState::Silent, None, None),
        RedisReply::Denied(text) => unusable_with(Code::RedisLogin, text.clone()),
        RedisReply::TlsRefused(reason) => unusable_with(Code::RedisTls, reason.to_string()),
        RedisReply::Unexpected | RedisReply::List(_) => {
            unusable("what answers there is no Redis".to_owned())
        }
        RedisReply::Error(text) => unusable(format!("it refuses INFO: {text}")),
        RedisReply::Text(text) => match RedisInfo::parse(text) {
            Err(error @ InfoError::TooOld(_)) => unusable_with(Code::RedisOld, error.to_string()),
            Err(error) => unusable(error.to_string()),
            Ok(info) if info.cluster_enabled => unusable_with(
                Code::RedisCluster,
                "it is a node of a Redis Cluster; a hive needs a plain Redis".to_owned(),
            ),
            Ok(info) => (RedisState::Up(info.replication), Some(info), None),
        },
    }
}

/// The same for a Redis that could not be asked.
pub(crate) fn classify_result(
    result: &InfoQueryResult,
) -> (RedisState, Option<RedisInfo>, Option<UnusableReason>) {
    match result {
        Err(ConnectError::Refused) => (RedisState::Gone, None, None),
        Err(ConnectError::Unreachable) => (RedisState::Silent, None, None),
        Err(ConnectError::Failed(reply)) | Ok((_, reply)) => classify_reply(reply),
    }
}
