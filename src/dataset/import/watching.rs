//! Watches the cutover of another node (ELECTION 2.12). If that node is lost when the old server already refuses writes, and
//! before a second copy of the data exists, this one lets the old server accept writes again.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hive_election::Verdict;
use hive_http::{Refusal, client};
use hive_secrets::Keyring;
use hive_status::Status;
use hive_status::problem::{Code, Problem};
use secrecy::ExposeSecret;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use zeroize::Zeroizing;

use super::source::{OldAddress, OldServer, REOPEN, Remains};
use super::{Replacing, Task, source};
use crate::import::api::{Begin, ImportStatus, Phase, WATCH, Watch};

/// How long another node may take to connect to the old server. Nobody waits yet.
const ANSWER: Duration = Duration::from_secs(3);
/// How often the watching node checks both servers.
const LOOK: Duration = Duration::from_secs(1);
/// A cutover ends within this time, or the old server still accepts writes.
const CUTOVER: Duration = Duration::from_secs(60);
/// The hive has this time to elect the node with the imported data, or to lose it.
const SETTLED: Duration = Duration::from_secs(3);
/// An old server that has not answered for this long was switched off.
const GONE: Duration = Duration::from_secs(600);

/// How a node sends requests to the others.
#[derive(Clone)]
pub struct Neighbours {
    pub keyring: Keyring,
    /// All nodes use the same port.
    pub port: u16,
}

impl Neighbours {
    /// Asks the leader, or else another node with a Redis, to watch the cutover of this one.
    ///
    /// # Errors
    ///
    /// Why no node does that.
    pub async fn ask_to_watch(
        &self,
        status: &Status,
        begin: &Begin,
        old: &OldAddress,
        hold: Duration,
    ) -> Result<IpAddr, String> {
        let own = status.redis.addr.zip(status.redis.run_id.clone());
        let (redis, run_id) = own.ok_or("the local Redis does not answer")?;
        let mut peers: Vec<_> =
            status.peers.iter().filter(|peer| peer.reachable && peer.redis.is_some()).collect();
        peers.sort_by_key(|peer| Some(peer.addr.ip()) != status.leader);
        let ip = peers.first().ok_or("no other node is reachable")?.addr.ip();
        let body = Zeroizing::new(
            serde_json::json!({
                "old": {
                    "from": old.with_user(),
                    "password": begin.password.as_ref().map(ExposeSecret::expose_secret),
                    "ca": begin.ca,
                },
                "redis": redis,
                "run_id": run_id,
                "hold": hold.as_secs(),
            })
            .to_string(),
        );
        let addr = SocketAddr::new(ip, self.port).to_string();
        let secrets = self.keyring.secrets();
        let secret = secrets.first().map(|secret| secret.text());
        match timeout(ANSWER, client::ask(&addr, "POST", WATCH, &body, secret)).await {
            Ok(Ok(Some(answer))) if answer.code == 200 => Ok(ip),
            Ok(Ok(Some(answer))) => Err(format!("{ip} answers {}", answer.code)),
            Ok(Ok(None)) => Err(format!("{ip} is no node of redis-hive")),
            Ok(Err(error)) => Err(format!("{ip}: {error}")),
            Err(_) => Err(format!("{ip} does not answer")),
        }
    }
}

/// The cutover of another node.
pub(super) struct Watching {
    hive: Replacing,
    shown: watch::Sender<ImportStatus>,
    problem: watch::Sender<Option<Problem>>,
    old: OldServer,
    from: String,
    /// The Redis that has the imported data.
    redis: SocketAddr,
    run_id: String,
    hold: Duration,
    /// How often the data of the hive was replaced before.
    restores: u64,
}

impl Task {
    /// Begins to watch the cutover of another node.
    pub(super) async fn watch(
        &self,
        watch: Watch,
    ) -> Result<(String, AbortOnDropHandle<()>), Refusal> {
        let unfit = |why: String| (Verdict::Unfit, why);
        let address = OldAddress::parse(&watch.old.from).map_err(unfit)?;
        let ca = watch.old.ca.as_deref().map(str::as_bytes);
        let meeting =
            source::meet(&self.hive.loader, &address, watch.old.password.clone(), ca).await;
        let watching = Watching {
            hive: self.hive.clone(),
            shown: self.shown.clone(),
            problem: self.problem.clone(),
            old: meeting.map_err(unfit)?,
            from: address.to_string(),
            redis: watch.redis,
            run_id: watch.run_id,
            hold: Duration::from_secs(watch.hold),
            restores: self.hive.status.borrow().master_server().map_or(0, |master| master.restores),
        };
        let task = AbortOnDropHandle::new(tokio::spawn(watching.run()));
        Ok((format!("watching the cutover of {}", watch.redis.ip()), task))
    }
}

impl Watching {
    /// Watches until the hive has the data twice, or the import has ended otherwise.
    async fn run(mut self) {
        let began = Instant::now();
        let (mut closed_since, mut answered) = (None, Instant::now());
        loop {
            sleep(LOOK).await;
            match self.taken_over() {
                Some(true) => break self.release().await,
                Some(false) => {}
                None => {
                    closed_since = None;
                    continue;
                }
            }
            let left =
                source::remains(&self.hive.loader, self.redis, &self.run_id, self.old.found())
                    .await;
            let is_closed = self.old.is_closed().await;
            if is_closed.is_ok() {
                answered = Instant::now();
            }
            match is_closed {
                // People may have switched it off.
                Err(_) if answered.elapsed() >= GONE => {
                    self.problem.send_replace(None);
                }
                Err(_) => {}
                // The importing node may have failed to end the pause of the writers.
                Ok(false) if left == Remains::Nothing || began.elapsed() >= CUTOVER => {
                    break self.old.resume().await;
                }
                Ok(false) => closed_since = None,
                Ok(true) => {
                    let since = *closed_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= SETTLED && self.judge(left).await {
                        break;
                    }
                }
            }
        }
        self.problem.send_replace(None);
    }

    /// The importing node may have died while the clients of the old server waited.
    async fn release(&mut self) {
        if !self.hold.is_zero() {
            sleep(self.hold + LOOK).await;
            self.old.release().await;
        }
    }

    /// Whether the hive has the imported data, in two copies; `None`: that is not decided.
    fn taken_over(&self) -> Option<bool> {
        let status = self.hive.status.borrow();
        if status.master_server()?.restores <= self.restores {
            return Some(false);
        }
        let copies = status.servers().filter(|redis| redis.up && redis.current);
        (copies.count() > 1).then_some(true)
    }

    /// The old server refuses writes, and the hive does not have its data. Lets that server accept writes again if no node can
    /// have the data any more: even a node that was only stopped for a while. Returns whether that is done.
    async fn judge(&mut self, left: Remains) -> bool {
        let (node, from) = (self.redis.ip(), &self.from);
        let mut text = format!(
            "{node} was lost in the cutover, and the hive does not have the data of {from}"
        );
        if left == Remains::Nothing {
            text = self.old.undo(text).await;
            if self.old.is_closed().await == Ok(false) {
                text.push_str(". That server accepts writes again: import again");
                tracing::warn!(
                    event = "import_undone",
                    reason = text,
                    "the old server accepts writes again"
                );
                self.show(text);
                return true;
            }
        } else {
            let at = self.redis;
            text.push_str(&format!(
                ". The Redis at {at} may still have it. If it is lost for good, run {REOPEN} at the old server, and import \
                 again"
            ));
        }
        let problem = Problem::new(Code::OldServerClosed, &[from, &node]);
        if self.problem.borrow().as_ref() != Some(&problem) {
            tracing::warn!(
                event = "import_cut_off",
                reason = text,
                "the old server refuses writes"
            );
            self.problem.send_replace(Some(problem));
            self.show(text);
        }
        false
    }

    fn show(&self, text: String) {
        let from = self.from.clone();
        self.shown.send_replace(ImportStatus {
            state: Phase::Failed,
            from,
            text,
            ..ImportStatus::default()
        });
    }
}
