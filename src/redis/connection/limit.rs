//! The time limit of an order. An order that is older must not be sent, because the hive may have another leader by now.

use hive_net::boot_time_us;
use tokio::time::Instant;

use crate::timing::{MAX_LATENESS, REPLY_TIMEOUT};

/// A time limit on two clocks. Timers use the monotonic one, which stands still while the machine sleeps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderDeadline {
    /// When the order fails if Redis does not answer at all.
    pub expires_at: Instant,
    /// The start of the limit, on the boot-time clock.
    started_boot_time: u64,
}

impl OrderDeadline {
    /// A limit that starts now.
    pub fn start() -> OrderDeadline {
        OrderDeadline {
            expires_at: Instant::now() + REPLY_TIMEOUT,
            started_boot_time: boot_time_us(),
        }
    }

    /// Whether the limit ended longer ago than a timer is late: this process was suspended, or the machine slept.
    pub fn is_overdue(&self) -> bool {
        u128::from(boot_time_us().saturating_sub(self.started_boot_time))
            >= (REPLY_TIMEOUT + MAX_LATENESS).as_micros()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use hive_election::{HexId, Input, OrderError, RedisAddr, RedisOrder};
    use hive_net::lock;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;

    use super::*;
    use crate::board::StatusRegistry;
    use crate::client::{Connector, RedisAccess};
    use crate::connection::keeper::{ConnectionTask, PendingOrder, TaskCommand, TaskTarget};
    use crate::info::tests::REPLICA_INFO;

    /// Answers the commands of one connection, and records their names.
    async fn mock_redis(listener: TcpListener, names: Arc<Mutex<Vec<String>>>) -> Option<()> {
        let (reader, mut writer) = listener.accept().await.ok()?.0.into_split();
        let mut lines = BufReader::new(reader).lines();
        loop {
            // The name follows the number of words and its own length.
            while !lines.next_line().await.ok()??.starts_with('*') {}
            lines.next_line().await.ok()?;
            let name = lines.next_line().await.ok()??;
            let reply = match name.as_str() {
                "INFO" => format!("${}\r\n{REPLICA_INFO}\r\n", REPLICA_INFO.len()),
                "CONFIG" => "*0\r\n".to_owned(),
                _ => "+OK\r\n".to_owned(),
            };
            lock(&names).push(name);
            writer.write_all(reply.as_bytes()).await.ok()?;
        }
    }

    /// The result of an order with this limit, and whether Redis received it.
    async fn run_order(deadline: OrderDeadline) -> (Result<(), OrderError>, bool) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("its address");
        let addr = RedisAddr::new(addr.ip(), addr.port());
        let names = Arc::<Mutex<Vec<String>>>::default();
        tokio::spawn(mock_redis(listener, names.clone()));
        let (access, client_name) = (RedisAccess::fixed(None, None), "test".to_owned());
        let connector = Connector { endpoint: addr.into(), access, server: None, client_name };
        let ((inputs, mut results), (command_tx, commands)) =
            (mpsc::channel(8), mpsc::unbounded_channel());
        let (heartbeat, target) = (Duration::from_millis(200), TaskTarget::Watched(addr));
        tokio::spawn(
            ConnectionTask::new(
                connector,
                heartbeat,
                target,
                StatusRegistry::new().0,
                inputs,
                commands,
            )
            .run(),
        );
        let pending =
            PendingOrder { id: 1, run_id: HexId([0x11; 20]), order: RedisOrder::Detach, deadline };
        assert!(command_tx.send(TaskCommand::Order(pending)).is_ok());
        loop {
            if let Input::OrderDone { result, .. } = results.recv().await.expect("the task runs") {
                return (result.map(drop), lock(&names).iter().any(|name| name == "REPLICAOF"));
            }
        }
    }

    /// A test cannot put the machine to sleep. It can make a limit that has aged only on the boot-time clock.
    #[tokio::test]
    async fn an_order_from_before_a_sleep_of_the_machine_is_not_sent() {
        let far_future = Instant::now() + Duration::from_secs(60);
        assert_eq!(
            run_order(OrderDeadline { expires_at: far_future, started_boot_time: u64::MAX }).await,
            (Ok(()), true)
        );
        let after_sleep =
            OrderDeadline { expires_at: far_future, started_boot_time: boot_time_us() - 2_000_000 };
        assert_eq!(run_order(after_sleep).await, (Err(OrderError::Silent), false));
    }
}
