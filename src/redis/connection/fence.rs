//! A fence: `REPLICAOF`, sent over the identified connection to a master that does not answer. The
//! connection stays open. When that Redis wakes, it executes the command before the commands of clients
//! that it accepts later.

use std::sync::Arc;

use hive_election::RedisAddr;
use hive_net::boot_time_us;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::client::{RedisConnection, RedisReply};
use crate::timing::{BUSY_RETRY_INTERVAL, MAX_LATENESS};

/// Late waits before the fence is sent all the same: on a busy machine every one may be late.
const MAX_LATE_WAITS: u32 = 3;

/// Sends the fence that the election `ordered` at this time of the boot-time clock, and keeps the connection open until the fence is
/// lifted, which resets the connection.
pub(crate) fn spawn_fence(
    connection: Arc<RedisConnection>,
    to: RedisAddr,
    ordered_at: u64,
    lifted: CancellationToken,
) {
    tokio::spawn(async move {
        let fence = async {
            let command = replicaof_command(to);
            let mut checked_at = ordered_at;
            loop {
                for _ in 0..MAX_LATE_WAITS {
                    if u128::from(boot_time_us().saturating_sub(checked_at))
                        < MAX_LATENESS.as_micros()
                    {
                        break;
                    }
                    // This process may have been suspended, and the master may lead again. Then the election lifts the
                    // fence in its first turn.
                    checked_at = boot_time_us();
                    sleep(MAX_LATENESS / 2).await;
                }
                checked_at = boot_time_us();
                if !matches!(connection.query(&command).await, RedisReply::Busy(_)) {
                    break;
                }
                sleep(BUSY_RETRY_INTERVAL).await;
            }
            connection.wait_closed().await;
        };
        lifted.run_until_cancelled(fence).await;
        connection.close();
    });
}

/// `REPLICAOF host port`
pub fn replicaof_command(addr: RedisAddr) -> Vec<String> {
    vec!["REPLICAOF".to_owned(), addr.ip.to_string(), addr.port.to_string()]
}
