//! Asks a Redis for its state at every heartbeat, and opens extra connections while it is silent.

use hive_election::RedisView;
use hive_status::problem::{Code, Problem};
use tokio::time::Instant;

use super::attend::Attended;
use super::keeper::Keeper;
use crate::client::{Answer, DialError};
use crate::probes::contact::{BoxFuture, Contact, ask, contact};
use crate::timing::{ANSWER_TIMEOUT, SPARE_KEPT};

impl Keeper {
    /// Asks Redis for its state, over the existing connection or a new one. Returns `None` if the
    /// keeper was stopped.
    pub(crate) async fn question(&mut self) -> Option<Contact> {
        let link = self.link.clone().filter(|link| !link.is_over());
        if link.is_none() {
            self.lose_link();
        }
        let mut question = match link {
            Some(link) => ask(link),
            None => contact(self.dialer.clone()),
        };
        let mut until = Instant::now() + ANSWER_TIMEOUT;
        let mut spare: Option<BoxFuture<Contact>> = None;
        loop {
            let either = async {
                match spare.as_mut() {
                    None => (true, question.as_mut().await),
                    Some(spare) => tokio::select! { biased;
                        first = question.as_mut() => (true, first),
                        second = spare.as_mut() => (false, second),
                    },
                }
            };
            match self.attend(until, either).await {
                Attended::Stop => return None,
                Attended::Interrupted => {}
                Attended::Late => {
                    self.tell(RedisView::Silent).await;
                    self.problem(Some(Problem::new(Code::RedisHangs, &[&self.dialer.endpoint])));
                    spare = Some(contact(self.dialer.clone()));
                    until = Instant::now() + SPARE_KEPT;
                }
                Attended::Done((true, found)) => return Some(found),
                Attended::Done((
                    false,
                    Err(DialError::Unreachable | DialError::Failed(Answer::Broken))
                    | Ok((_, Answer::Broken)),
                )) => {
                    // Keep the silent connection; open the next extra one after a heartbeat.
                    spare = None;
                    until = Instant::now() + self.heartbeat;
                }
                Attended::Done((false, found)) => return Some(found),
            }
        }
    }
}
