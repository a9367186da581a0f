//! The old server is the master of another hive. Its nodes would replace a master that refuses writes, so they have to know
//! that this hive takes over (ELECTION 2.14).

use hive_election::{Passport, RedisAddr, RedisRole};
use hive_redis::CLIENT_NAME;
use hive_redis::client::{Answer, Busy, DialError, NO_TLS};
pub(crate) use hive_redis::connection::fence::replica_of;
use hive_redis::timing::{
    HANDOVER_SEEN, HANDOVER_STEADY, LAST_WRITES_READ, OLD_SERVER_ANSWERS, OLD_WRITERS_PAUSED,
};
use tokio::time::{Instant, sleep, timeout};

use super::{OldServer, contact, view_of};

/// What a new client of that hive finds.
enum Found {
    /// The nodes refuse it, because they have no master.
    Refusal,
    /// The connection leads to the old master itself, which is detached.
    Detached,
    /// A master.
    Master,
}

impl OldServer {
    /// Whether this server belongs to another hive.
    ///
    /// # Errors
    ///
    /// It does not answer, or refuses the question.
    pub async fn is_in_hive(&mut self) -> Result<bool, String> {
        let clients = self.server.ask(&["CLIENT", "LIST", "TYPE", "normal"]).await?;
        let Answer::Text(clients) = clients else { return Ok(false) };
        let mut names = clients.split(' ').filter_map(|field| field.strip_prefix("name="));
        self.in_hive = names.any(|name| {
            let purpose = name.strip_prefix(CLIENT_NAME);
            // The import itself has such names too.
            purpose.is_some_and(|purpose| !purpose.starts_with("import-"))
        });
        Ok(self.in_hive)
    }

    /// Ends the writes to that hive: its writers wait until the local Redis has everything, and are refused from then on.
    /// Returns the state of its master, which the local copy has too.
    ///
    /// # Errors
    ///
    /// Why not. The hive continues to serve its clients; otherwise the text says so.
    pub async fn hand_over(&mut self) -> Result<Passport, String> {
        self.pause(OLD_WRITERS_PAUSED).await?;
        let there = match self.equal(|here| here.link_up).await {
            Ok(there) => there,
            Err(why) => {
                self.resume().await;
                return Err(why);
            }
        };
        // The reply may get lost, because the clients of that hive are disconnected.
        let ordered = self.server.ask(&replica_of(RedisAddr::HANDED_OVER)).await;
        match (self.handed_over().await, ordered) {
            (Some(true), _) => Ok(there),
            (Some(false), ordered) => {
                self.resume().await;
                let newer = "the old server belongs to a hive that continues with another master: update its nodes to the \
                             version of this hive first";
                Err(ordered.err().unwrap_or_else(|| newer.to_owned()))
            }
            (None, _) => {
                Err(self.undo("the hive of the old server does not answer".to_owned()).await)
            }
        }
    }

    /// Whether that hive continues without a master; `None`: it is not known.
    async fn handed_over(&mut self) -> Option<bool> {
        let began = Instant::now();
        let mut detached = None;
        while began.elapsed() < HANDOVER_SEEN {
            match self.find_master().await {
                Some(Found::Refusal) => return Some(true),
                Some(Found::Master) => return Some(false),
                // That it has not been promoted yet says little.
                Some(Found::Detached) => {
                    let since = *detached.get_or_insert_with(Instant::now);
                    if since.elapsed() >= HANDOVER_STEADY {
                        return Some(true);
                    }
                }
                None => {}
            }
            sleep(LAST_WRITES_READ * 10).await;
        }
        None
    }

    /// Connects as a new client. `None`: there is no answer, or clients have to wait.
    async fn find_master(&mut self) -> Option<Found> {
        let contact = contact(self.server.dialer.clone());
        let (Ok((_, answer)) | Err(DialError::Failed(answer))) =
            timeout(OLD_SERVER_ANSWERS, contact).await.ok()?
        else {
            return None;
        };
        match &answer {
            Answer::Busy(Busy::Stale) => return Some(Found::Refusal),
            // There was TLS until now.
            Answer::Untrusted(why) if why.starts_with(NO_TLS) => return Some(Found::Refusal),
            _ => {}
        }
        let there = view_of(&answer).1?.passport;
        Some(if there.role == RedisRole::Master { Found::Master } else { Found::Detached })
    }
}
