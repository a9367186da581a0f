//! A connection for questions and orders to a server.

use std::sync::Arc;

use hive_election::RunId;
use hive_redis::client::{Answer, DialError, Dialer, Link};
use hive_redis::info::{Info, OLDEST_IMPORTED};
use hive_redis::timing::OLD_SERVER_ANSWERS;
use hive_status::problem::Code;
use tokio::time::timeout;

use super::{contact, view_of};

/// A connection that is opened again when it is needed.
pub(super) struct Control {
    pub dialer: Dialer,
    link: Option<Arc<Link>>,
    /// Only this run of the server gets orders; `None`: any server. The address may lead to another server later, also to the
    /// hive itself.
    pub only: Option<RunId>,
    /// The run at the other end of the connection; `None`: unknown.
    run: Option<RunId>,
}

impl Control {
    pub fn new(dialer: Dialer) -> Control {
        Control { dialer, link: None, only: None, run: None }
    }

    pub fn close(&mut self) {
        if let Some(link) = self.link.take() {
            link.close();
        }
    }

    /// What `INFO` says.
    pub async fn info(&mut self) -> Result<Info, String> {
        let answer = match self.link.as_ref().filter(|link| !link.is_over()) {
            Some(link) => timeout(OLD_SERVER_ANSWERS, link.info()).await.unwrap_or(Answer::Broken),
            None => self.connect().await?,
        };
        let info = self.read(&answer)?;
        self.run = Some(info.passport.run_id);
        Ok(info)
    }

    /// Whether another server, or another run of the same one, answers at the address.
    pub fn is_replaced(&self) -> bool {
        self.only.is_some() && self.run.is_some() && self.run != self.only
    }

    fn read(&self, answer: &Answer) -> Result<Info, String> {
        match view_of(answer) {
            (_, Some(info), _) => Ok(info),
            (_, None, Some((Code::RedisOld, _))) => self.read_old(answer),
            (_, None, Some((_, why))) => Err(self.about(&why)),
            (_, None, None) => Err(self.about("it does not answer")),
        }
    }

    /// A server that is too old for a hive, and whose data may still be of use.
    fn read_old(&self, answer: &Answer) -> Result<Info, String> {
        let Answer::Text(text) = answer else { return Err(self.about("it does not answer")) };
        match Info::parse_since(OLDEST_IMPORTED, text) {
            Ok(info) if info.cluster => Err(self.about("it is a node of a Redis Cluster")),
            Ok(info) => Ok(info),
            Err(_) => Err(self.about(
                "it is older than Redis 5.0: copy a file with `redis-cli --rdb` and `redis-hive restore` instead",
            )),
        }
    }

    fn about(&self, why: &str) -> String {
        // The flags of a node are not those of this request.
        let why = why.replace("--redis-ca", "--ca-file");
        format!("{}: {why}", self.dialer.endpoint)
    }

    /// Connects, logs in, and returns the answer to the first `INFO`.
    async fn connect(&mut self) -> Result<Answer, String> {
        (self.link, self.run) = (None, None);
        match timeout(OLD_SERVER_ANSWERS, contact(self.dialer.clone())).await {
            Ok(Ok((link, answer))) => {
                self.link = Some(link);
                Ok(answer)
            }
            Ok(Err(DialError::Failed(answer))) => Ok(answer),
            Ok(Err(DialError::Refused)) => Err(self.about("nothing listens there")),
            Ok(Err(DialError::Unreachable)) => {
                Err(self.about("it cannot be reached from this node, or its name is wrong"))
            }
            Err(_) => Err(self.about("it does not answer")),
        }
    }

    /// The value of a setting.
    pub async fn setting(&mut self, name: &str) -> Result<String, String> {
        let found = self.ask(&["CONFIG", "GET", name]).await?;
        let value = if let Answer::List(found) = found { found.into_iter().nth(1) } else { None };
        value.ok_or_else(|| self.about(&format!("it has no setting {name}")))
    }

    /// The answer to a command that is no error.
    pub async fn ask<W: AsRef<[u8]>>(&mut self, command: &[W]) -> Result<Answer, String> {
        let is_new = self.link.as_ref().is_none_or(|link| link.is_over());
        if self.only.is_some() && (is_new || self.run.is_none()) {
            self.info().await?;
        } else if is_new {
            let answer = self.connect().await?;
            if let Answer::Denied(why) | Answer::Untrusted(why) = &answer {
                return Err(self.about(why));
            }
        }
        if self.is_replaced() {
            return Err(self.about("it has restarted, or another server answers there"));
        }
        let Some(link) = &self.link else { return Err(self.about("it closed the connection")) };
        match timeout(OLD_SERVER_ANSWERS, link.ask(command)).await {
            Ok(Answer::Error(why) | Answer::Denied(why) | Answer::Untrusted(why)) => {
                Err(self.about(&why))
            }
            Ok(Answer::Busy(_)) => Err(self.about("it is busy")),
            Ok(Answer::Protected) => Err(self.about("protected mode is on")),
            Ok(Answer::Broken) => Err(self.about("it closed the connection")),
            Ok(answer) => Ok(answer),
            Err(_) => {
                // It must not be executed later.
                link.close();
                Err(self.about("it does not answer"))
            }
        }
    }
}
