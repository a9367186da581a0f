//! Asks a Redis for its state at every heartbeat, and opens extra connections while it is silent.

use hive_election::RedisState;
use hive_status::problem::{Code, Problem};
use tokio::time::Instant;

use super::attend::WaitResult;
use super::keeper::ConnectionTask;
use crate::client::{ConnectError, RedisReply};
use crate::probes::contact::{BoxFuture, InfoQueryResult, connect_and_query_info, query_info};
use crate::timing::{REPLY_TIMEOUT, SPARE_CONNECTION_TIMEOUT};

impl ConnectionTask {
    /// Asks Redis for its state, over the existing connection or a new one. Returns `None` if the
    /// keeper was stopped.
    pub(crate) async fn query_info(&mut self) -> Option<InfoQueryResult> {
        let connection = self.connection.clone().filter(|connection| !connection.is_closed());
        if connection.is_none() {
            self.drop_connection();
        }
        let mut query = match connection {
            Some(connection) => query_info(connection),
            None => connect_and_query_info(self.connector.clone()),
        };
        let mut deadline = Instant::now() + REPLY_TIMEOUT;
        let mut spare: Option<BoxFuture<InfoQueryResult>> = None;
        loop {
            let race = async {
                match spare.as_mut() {
                    None => (true, query.as_mut().await),
                    Some(spare) => tokio::select! { biased;
                        result = query.as_mut() => (true, result),
                        result = spare.as_mut() => (false, result),
                    },
                }
            };
            match self.wait_until(deadline, race).await {
                WaitResult::Stopped => return None,
                WaitResult::Interrupted => {}
                WaitResult::TimedOut => {
                    self.report_state(RedisState::Silent).await;
                    self.publish_problems(Some(Problem::new(
                        Code::RedisHangs,
                        &[&self.connector.endpoint],
                    )));
                    spare = Some(connect_and_query_info(self.connector.clone()));
                    deadline = Instant::now() + SPARE_CONNECTION_TIMEOUT;
                }
                WaitResult::Done((true, result)) => return Some(result),
                WaitResult::Done((
                    false,
                    Err(ConnectError::Unreachable | ConnectError::Failed(RedisReply::Disconnected))
                    | Ok((_, RedisReply::Disconnected)),
                )) => {
                    // Keep the silent connection; open the next extra one after a heartbeat.
                    spare = None;
                    deadline = Instant::now() + self.heartbeat;
                }
                WaitResult::Done((false, result)) => return Some(result),
            }
        }
    }
}
