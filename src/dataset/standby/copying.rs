//! Keeps an import from the first site running, on one node of the hive at a time.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hive_http::Served;
use hive_redis::client::Passwords;
use hive_secrets::reading::read_bytes;
use hive_secrets::variable;
use hive_status::requester::Requester;
use hive_status::{CopyState, RedisRole, RedisStatus, StandbyStatus, Status};
use secrecy::SecretString;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::import::api::{Begin, ImportStatus, Phase, Wanted, Wish};
use crate::import::source::OldAddress;

/// How often a node checks whether it has to begin or to end the import. It also keeps attempts apart.
const LOOK: Duration = Duration::from_secs(2);
/// The longest pause after imports that copied nothing. Each of them may cost the master of the first site a fork and a whole
/// transfer; when the reason is gone, the copy should still begin soon.
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The largest file with certificates.
const CA_MAX: usize = 48 << 10;

/// What is missing if no node can import.
const ALONE: &str =
    "nothing is imported until a replica is in sync, so this hive needs at least two nodes";

/// The task that begins imports.
pub struct Copying {
    /// The state of the import of this node.
    import: watch::Receiver<ImportStatus>,
    _task: Option<AbortOnDropHandle<()>>,
}

struct Task {
    site: hive_config::Standby,
    status: watch::Receiver<Arc<Status>>,
    /// While no import runs, this task writes there what it waits for.
    import: watch::Sender<ImportStatus>,
    wishes: mpsc::Sender<Wanted>,
}

/// The node that has to import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Own,
    Other,
    /// There is no replica in sync.
    Nobody,
}

impl Copying {
    /// `wishes` and `import`: the requests to the importing task, and its state.
    ///
    /// # Errors
    ///
    /// The address of the first site is not valid.
    pub fn start(
        site: Option<hive_config::Standby>,
        status: watch::Receiver<Arc<Status>>,
        import: watch::Sender<ImportStatus>,
        wishes: mpsc::Sender<Wanted>,
    ) -> anyhow::Result<Copying> {
        if let Some(site) = &site {
            let read = OldAddress::parse(&site.of);
            read.map_err(|why| anyhow::anyhow!("--standby-of: {why}"))?;
        }
        let shown = import.subscribe();
        let task = site.map(|site| {
            let task = Task { site, status, import, wishes };
            AbortOnDropHandle::new(tokio::spawn(task.run()))
        });
        Ok(Copying { import: shown, _task: task })
    }

    /// What this node has of the first site, whose address is `of`.
    pub fn status(&self, of: &str) -> StandbyStatus {
        let import = self.import.borrow();
        let there = import.state == Phase::Following && import.away_since.is_none();
        StandbyStatus {
            of: of.to_owned(),
            copies: import.state.runs(),
            lag_bytes: import.lag_bytes.filter(|_| there),
        }
    }

    /// Why the copy of this node is not current, or why it has none.
    pub fn reason(&self) -> Option<String> {
        let import = self.import.borrow();
        let works = match import.state {
            Phase::Done => true,
            state => state.runs() && import.away_since.is_none(),
        };
        Some(import.text.clone()).filter(|why| !works && !why.is_empty())
    }
}

impl Task {
    async fn run(self) {
        let mut begun = false;
        // How many imports in a row have copied nothing, and when the next one may begin.
        let (mut failed, mut next_at) = (0, Instant::now());
        loop {
            sleep(LOOK).await;
            let status = self.status.borrow().clone();
            let state = self.import.borrow().state;
            if state == Phase::Following {
                failed = 0;
            } else if state == Phase::Failed && begun {
                failed += 1;
                next_at = Instant::now() + pause(failed);
            }
            begun &= state.runs();
            let may_begin = status.standby.is_some() && !state.runs() && Instant::now() >= next_at;
            let missing = match if may_begin { next(&status) } else { Next::Other } {
                Next::Own => {
                    let done = self.begin().await;
                    begun = done == Ok(true);
                    done.err()
                }
                Next::Nobody => Some(ALONE.to_owned()),
                Next::Other => None,
            };
            self.show(missing.unwrap_or_default());
            if status.standby.is_none() && status.master.is_some() && begun {
                // Another node was promoted, or a network partition has ended.
                let _ = self.ask(Wish::Abort).await;
            }
        }
    }

    /// Shows what is missing for an import; empty: nothing at this node.
    fn show(&self, missing: String) {
        let shown = match &*missing {
            "" => ImportStatus::default(),
            why => {
                let (from, text) = (self.site.of.clone(), why.to_owned());
                ImportStatus { from, text, ..ImportStatus::default() }
            }
        };
        let is_news = self.import.send_if_modified(|import| {
            let stays = match import.state {
                Phase::None => *import == shown,
                // The result of an earlier import.
                state => state.runs() || missing.is_empty(),
            };
            if !stays {
                *import = shown;
            }
            !stays
        });
        if is_news && !missing.is_empty() {
            tracing::warn!(
                event = "standby_waits",
                reason = missing,
                "the first site is not copied"
            );
        }
    }

    /// Returns whether this node imports now.
    ///
    /// # Errors
    ///
    /// Why it does not, as a sentence.
    async fn begin(&self) -> Result<bool, String> {
        let ca = self.site.ca_file.as_deref().map(|file| read_bytes(file, CA_MAX)).transpose();
        let ca = ca.map_err(|error| format!("--standby-ca-file: {error}"))?;
        let begin = Begin {
            from: self.site.of.clone(),
            password: password(self.site.password_file.as_deref())?,
            ca: ca.map(|ca| String::from_utf8_lossy(&ca).into_owned()),
            replace: false,
            discard: false,
        };
        match self.ask(Wish::Begin(Box::new(begin))).await {
            Some(Served::Here(reply)) => reply.map(|_| true).map_err(|(_, why)| why),
            // That node does it.
            Some(Served::Elsewhere(_)) | None => Ok(false),
        }
    }

    async fn ask(&self, wish: Wish) -> Option<Served> {
        let (reply, served) = oneshot::channel();
        let requester = Requester { by: "--standby-of".to_owned(), ..Requester::default() };
        self.wishes.send(Wanted { wish, requester, reply }).await.ok()?;
        served.await.ok()
    }
}

/// How long to wait after this number of imports in a row that copied nothing.
fn pause(failed: u32) -> Duration {
    LOOK.saturating_mul(2_u32.saturating_pow(failed)).min(PAUSE_MAX)
}

/// The password of the first site. The file is read for every import, because it may change.
fn password(file: Option<&Path>) -> Result<Option<SecretString>, String> {
    let Some(file) = file else {
        return variable("HIVE_IMPORT_PASSWORD").transpose().map_err(|error| error.to_string());
    };
    let read = Passwords::read(file).map_err(|why| format!("--standby-password-file: {why}"))?;
    Ok(read.all.into_iter().next())
}

/// Of the replicas in sync, the one with the lowest address has to import, unless a node imports already.
fn next(status: &Status) -> Next {
    let is = |redis: &RedisStatus, state| {
        redis.up && redis.role == Some(RedisRole::Replica) && redis.state == Some(state)
    };
    let in_sync = |redis: &RedisStatus| is(redis, CopyState::Complete) && redis.current;
    let all: Vec<_> = status.servers_in_reach().collect();
    if all.iter().any(|(_, redis)| is(redis, CopyState::Blank)) {
        return Next::Other;
    }
    match all.iter().filter(|(_, redis)| in_sync(redis)).map(|(ip, _)| *ip).min() {
        Some(ip) if ip == status.node => Next::Own,
        Some(_) => Next::Other,
        None => Next::Nobody,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_that_fail_again_and_again_spare_the_first_site() {
        assert_eq!([1, 2, 3].map(|failed| pause(failed).as_secs()), [4, 8, 16]);
        assert_eq!([8, 40, u32::MAX].map(pause), [PAUSE_MAX; 3]);
    }
}
