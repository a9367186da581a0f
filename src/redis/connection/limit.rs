//! The time limit of an order. An order that is older must not be sent, because the hive may have another leader by now.

use hive_net::boot_time;
use tokio::time::Instant;

use crate::timing::{ANSWER_TIMEOUT, LATE};

/// A time limit on two clocks. Timers use the monotonic one, which stands still while the machine sleeps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    /// When the order fails if Redis does not answer at all.
    pub until: Instant,
    /// The start of the limit, on the boot-time clock.
    began: u64,
}

impl Limit {
    /// A limit that starts now.
    pub fn start() -> Limit {
        Limit { until: Instant::now() + ANSWER_TIMEOUT, began: boot_time() }
    }

    /// Whether the limit ended longer ago than a timer is late: this process was suspended, or the machine slept.
    pub fn is_overdue(&self) -> bool {
        u128::from(boot_time().saturating_sub(self.began)) >= (ANSWER_TIMEOUT + LATE).as_micros()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use hive_election::{Id, Input, OrderError, RedisAddr, RedisOrder};
    use hive_net::lock;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;

    use super::*;
    use crate::board::Board;
    use crate::client::{Access, Dialer};
    use crate::connection::keeper::{Charge, Command, Job, Keeper};
    use crate::info::tests::REPLICA;

    /// Answers the commands of one connection, and records their names.
    async fn redis(listener: TcpListener, names: Arc<Mutex<Vec<String>>>) -> Option<()> {
        let (from, mut to) = listener.accept().await.ok()?.0.into_split();
        let mut lines = BufReader::new(from).lines();
        loop {
            // The name follows the number of words and its own length.
            while !lines.next_line().await.ok()??.starts_with('*') {}
            lines.next_line().await.ok()?;
            let name = lines.next_line().await.ok()??;
            let answer = match name.as_str() {
                "INFO" => format!("${}\r\n{REPLICA}\r\n", REPLICA.len()),
                "CONFIG" => "*0\r\n".to_owned(),
                _ => "+OK\r\n".to_owned(),
            };
            lock(&names).push(name);
            to.write_all(answer.as_bytes()).await.ok()?;
        }
    }

    /// The result of an order with this limit, and whether Redis received it.
    async fn order(limit: Limit) -> (Result<(), OrderError>, bool) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("its address");
        let addr = RedisAddr::new(addr.ip(), addr.port());
        let names = Arc::<Mutex<Vec<String>>>::default();
        tokio::spawn(redis(listener, names.clone()));
        let (access, client_name) = (Access::fixed(None, None), "test".to_owned());
        let dialer = Dialer { endpoint: addr.into(), access, who: None, client_name };
        let ((inputs, mut results), (send, commands)) =
            (mpsc::channel(8), mpsc::unbounded_channel());
        let (beat, charge) = (Duration::from_millis(200), Charge::Watched(addr));
        tokio::spawn(Keeper::new(dialer, beat, charge, Board::new().0, inputs, commands).run());
        let job = Job { id: 1, run_id: Id([0x11; 20]), order: RedisOrder::Park, limit };
        assert!(send.send(Command::Order(job)).is_ok());
        loop {
            if let Input::Done { outcome, .. } = results.recv().await.expect("the task runs") {
                return (outcome.map(drop), lock(&names).iter().any(|name| name == "REPLICAOF"));
            }
        }
    }

    /// A test cannot put the machine to sleep. It can make a limit that has aged only on the boot-time clock.
    #[tokio::test]
    async fn an_order_from_before_a_sleep_of_the_machine_is_not_sent() {
        let far = Instant::now() + Duration::from_secs(60);
        assert_eq!(order(Limit { until: far, began: u64::MAX }).await, (Ok(()), true));
        let slept = Limit { until: far, began: boot_time() - 2_000_000 };
        assert_eq!(order(slept).await, (Err(OrderError::Silent), false));
    }
}
