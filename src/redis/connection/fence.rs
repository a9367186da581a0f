//! A fence: `REPLICAOF`, sent over the identified connection to a master that does not answer. The
//! connection stays open. When that Redis wakes, it executes the command before the commands of clients
//! that it accepts later.

use std::sync::Arc;

use hive_election::RedisAddr;
use hive_net::boot_time;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::client::{Answer, Link};
use crate::timing::{BUSY_AGAIN, LATE};

/// Late waits before the fence is sent all the same: on a busy machine every one may be late.
const WAITS: u32 = 3;

/// Sends the fence that the election `ordered` at this time of the boot-time clock, and keeps the connection open until the fence is
/// lifted, which resets the connection.
pub(crate) fn stand(link: Arc<Link>, to: RedisAddr, ordered: u64, lifted: CancellationToken) {
    tokio::spawn(async move {
        let standing = async {
            let order = replica_of(to);
            let mut since = ordered;
            loop {
                for _ in 0..WAITS {
                    if u128::from(boot_time().saturating_sub(since)) < LATE.as_micros() {
                        break;
                    }
                    // This process may have been suspended, and the master may lead again. Then the election lifts the
                    // fence in its first turn.
                    since = boot_time();
                    sleep(LATE / 2).await;
                }
                since = boot_time();
                if !matches!(link.ask(&order).await, Answer::Busy(_)) {
                    break;
                }
                sleep(BUSY_AGAIN).await;
            }
            link.ended().await;
        };
        lifted.run_until_cancelled(standing).await;
        link.close();
    });
}

/// `REPLICAOF host port`
pub fn replica_of(addr: RedisAddr) -> Vec<String> {
    vec!["REPLICAOF".to_owned(), addr.ip.to_string(), addr.port.to_string()]
}
