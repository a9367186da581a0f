//! Keeps one connection to one Redis and reports its state at every change and every heartbeat. The
//! loop accepts commands even while it waits for Redis.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use hive_election::{
    Input, OrderError, Passport, RedisAddr, RedisOrder, RedisRole, RedisView, RunId,
};
use hive_net::Alarm;
use hive_status::problem::{Code, Problem};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::attend::Attended;
use super::limit::Limit;
use super::size::Size;
use crate::board::Board;
use crate::client::{Answer, Busy, DialError, Dialer, Link};
use crate::copies::mend::Rest;
use crate::copies::rescue::Saving;
use crate::copies::resync::Resync;
use crate::copies::shelf::Shelf;
use crate::facts::Crowd;
use crate::info::Info;
use crate::probes::contact::view_of;
use crate::settings::again::Checked;
use crate::settings::carry::Carry;
use crate::settings::kept::Keep;
use crate::settings::renew::Renewal;
use crate::settings::wishes::MinReplicas;
use crate::timing::{BUSY_AGAIN, FULL_SHOWN, LINK_POLL, UNFIT_AGAIN};

/// How many new connections are opened without a pause when each one ends without an answer.
const RETRIES_AT_ONCE: u32 = 3;

/// The commands of a keeper.
pub(crate) enum Command {
    Order(Job),
    Fence { run_id: RunId, to: RedisAddr, ordered: u64, lifted: CancellationToken },
    Probe { until: Instant },
    ServeStale,
    MinReplicas(MinReplicas),
    Keep(Keep),
}

/// An order that has not finished.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Job {
    pub id: u64,
    pub run_id: RunId,
    pub order: RedisOrder,
    pub limit: Limit,
}

/// Which Redis the connection leads to, and the state needed for that kind only.
pub(crate) enum Charge {
    /// The local Redis.
    Local(Box<Local>),
    /// A remote master.
    Watched(RedisAddr),
}

/// State that exists for the local Redis only.
pub(crate) struct Local {
    pub redis_timeout: Duration,
    /// Whether this process may serve stale data.
    pub stale: Stale,
}

/// `replica-serve-stale-data yes`, set once for each Redis process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stale {
    Refused,
    Wanted,
    Served,
}

pub(crate) struct Keeper {
    pub dialer: Dialer,
    pub heartbeat: Duration,
    pub charge: Charge,
    pub board: Board,
    pub inputs: mpsc::Sender<Input>,
    pub commands: mpsc::UnboundedReceiver<Command>,
    pub link: Option<Arc<Link>>,
    /// The Redis process whose run id was read on `link`.
    pub run: Option<RunId>,
    pub job: Option<Job>,
    /// Until when the current order is continued if the connection is no longer needed.
    pub lasts_until: Option<Instant>,
    /// New passwords and certificates.
    pub renewal: Renewal,
    /// The value that Redis has not accepted yet.
    pub min_replicas: Option<MinReplicas>,
    /// Settings that Redis has refused, with their values.
    pub refused: Vec<(String, Instant)>,
    pub keep: Option<Keep>,
    /// The run of which it was read what it keeps, and one that refuses to keep anything.
    pub kept_of: Option<RunId>,
    pub keeps_nothing: Option<RunId>,
    /// Where copies are saved.
    pub shelf: Option<Shelf>,
    /// The save that was started for the current order.
    pub saving: Option<Saving>,
    /// The run that replicates without TLS, although the others use it.
    pub plain: Option<RunId>,
    /// A save has paused the writes of this Redis.
    pub paused_here: bool,
    /// An order has paused the writes. The next order that changes the role ends the pause.
    pub pause_ordered: bool,
    /// Full resyncs that have not finished, and the log lines about them.
    pub resync: Resync,
    pub trouble: Option<Problem>,
    /// The pause between attempts to copy from a master.
    pub resting: Option<Rest>,
    pub size: Size,
    /// Settings that clients changed at run time.
    pub carry: Carry,
    pub view: Option<RedisView>,
    /// The latest copy state, reported while Redis is silent or busy.
    pub passport: Option<Passport>,
    /// The Redis process whose settings were checked.
    met: Option<RunId>,
    pub checked: Checked,
    pub probes: VecDeque<Instant>,
    pub next_beat: Instant,
    /// When it was last told to follow a master.
    pub follows_since: Option<Instant>,
    /// Interrupts a wait.
    pub alarm: Alarm,
    ended_in_a_row: u32,
    /// The latest answer showed nearly as many connections as `maxclients` allows.
    crowded: bool,
    /// When it last had no memory for writes.
    full: Option<Instant>,
    pub stop: bool,
}

impl Keeper {
    pub fn new(
        dialer: Dialer,
        heartbeat: Duration,
        charge: Charge,
        board: Board,
        inputs: mpsc::Sender<Input>,
        commands: mpsc::UnboundedReceiver<Command>,
    ) -> Keeper {
        Keeper {
            dialer,
            heartbeat,
            charge,
            board,
            inputs,
            commands,
            link: None,
            run: None,
            job: None,
            lasts_until: None,
            renewal: Renewal::default(),
            min_replicas: None,
            keep: None,
            kept_of: None,
            keeps_nothing: None,
            shelf: None,
            saving: None,
            plain: None,
            paused_here: false,
            pause_ordered: false,
            resync: Resync::default(),
            trouble: None,
            resting: None,
            size: Size::default(),
            carry: Carry::default(),
            view: None,
            passport: None,
            met: None,
            checked: Checked::default(),
            probes: VecDeque::new(),
            next_beat: Instant::now(),
            follows_since: None,
            alarm: Alarm::new(),
            ended_in_a_row: 0,
            crowded: false,
            full: None,
            refused: Vec::new(),
            stop: false,
        }
    }

    /// Runs until the sender of its commands or the receiver of its reports is gone.
    pub async fn run(mut self) {
        while !self.stop {
            let pause = self.turn().await;
            if self.stop || pause.is_zero() {
                continue;
            }
            let until = Instant::now() + pause;
            let link = self.link.clone();
            let saved = self.saving.as_ref().filter(|it| it.goes_on());
            let saved = saved.map(|saving| saving.finished.clone());
            let end = async {
                tokio::select! {
                    () = settled(link.as_deref().map(Link::ended)) => {}
                    () = settled(saved.as_ref().map(CancellationToken::cancelled)) => {}
                }
            };
            // However the wait ends, the next turn follows.
            self.attend(until, end).await;
        }
        self.fail_job(OrderError::Gone).await;
    }

    /// Asks once and handles the answer. Returns the time until the next question.
    async fn turn(&mut self) -> Duration {
        let asked = Instant::now();
        match self.question().await {
            None => Duration::ZERO,
            Some(Err(DialError::Refused)) => {
                self.lose_link();
                self.crowded = false;
                self.tell_once(RedisView::Gone).await;
                self.problem(Some(Problem::new(Code::RedisAbsent, &[&self.dialer.endpoint])));
                self.fail_job(OrderError::Gone).await;
                self.heartbeat / 4
            }
            Some(Err(DialError::Unreachable)) => {
                self.lose_link();
                self.tell_once(RedisView::Silent).await;
                self.problem(Some(Problem::new(Code::RedisUnreachable, &[&self.dialer.endpoint])));
                self.heartbeat
            }
            Some(Err(DialError::Failed(answer))) => self.judge(answer, asked).await,
            Some(Ok((link, answer))) => {
                if !self.link.as_ref().is_some_and(|old| Arc::ptr_eq(old, &link)) {
                    self.run = None;
                }
                self.link = Some(link);
                self.judge(answer, asked).await
            }
        }
    }

    async fn judge(&mut self, mut answer: Answer, asked: Instant) -> Duration {
        if answer == Answer::Broken {
            self.lose_link();
            self.ended_in_a_row += 1;
            if self.ended_in_a_row <= RETRIES_AT_ONCE {
                return Duration::ZERO;
            }
            if !self.crowded {
                self.tell_once(RedisView::Silent).await;
                self.problem(Some(Problem::new(Code::RedisCloses, &[&self.dialer.endpoint])));
                return self.heartbeat / 4;
            }
            // Over TLS, a Redis without free connections closes a new one without an error. A dead
            // one refuses it.
            answer = Answer::Busy(Busy::Full);
        } else {
            self.ended_in_a_row = 0;
        }
        let (mut view, mut info, problem) = view_of(&answer);
        if let Some(info) = &mut info {
            self.size.steady(&mut info.passport);
            view = RedisView::Up(info.passport);
        }
        let mut problem =
            problem.map(|(code, why)| Problem::new(code, &[&self.dialer.endpoint, &why]));
        if let Some(info) = &info {
            self.watch_resyncs(info).await;
            let refuses = self.refuses_writes(info);
            problem = problem.or_else(|| Some(Problem::new(refuses?, &[])));
        }
        self.problem(problem);
        match info {
            Some(info) => {
                if !self.meet(&info, asked).await {
                    return Duration::ZERO;
                }
                self.tell(view).await;
                self.next_beat = asked + self.heartbeat;
                let pause = self.work().await;
                // Requests that came during the question are handled first.
                if self.grant_wishes().await.is_ok() { pause } else { Duration::ZERO }
            }
            None if view == RedisView::Busy => {
                self.extend_job();
                self.tell_once(view).await;
                self.pause_from(asked)
            }
            None => {
                self.lose_link();
                self.tell(view).await;
                self.fail_job(OrderError::Refused("this is not a Redis that can be used".into()))
                    .await;
                UNFIT_AGAIN
            }
        }
    }

    /// Why this Redis answers writes with an error, although it is the master.
    fn refuses_writes(&mut self, info: &Info) -> Option<Code> {
        let master = info.passport.role == RedisRole::Master;
        if master && info.memory.is_full() {
            self.full = Some(Instant::now());
        }
        // The buffers of clients change all the time.
        let is_full = master && self.full.is_some_and(|at| at.elapsed() < FULL_SHOWN);
        if !info.saves_ok && self.persistent() {
            return Some(Code::MisConf);
        }
        is_full.then_some(Code::MemoryFull)
    }

    /// Records which Redis answered. Returns `false` if the connection was lost.
    async fn meet(&mut self, info: &Info, asked: Instant) -> bool {
        let run = info.passport.run_id;
        self.run = Some(run);
        self.passport = Some(info.passport);
        self.crowded = info.is_crowded();
        let asked = asked.into_std();
        let crowd = info.clients.map(|clients| Crowd { run_id: run, clients, asked });
        self.board.crowd(crowd, matches!(self.charge, Charge::Local(_)));
        self.note_access();
        if !self.read_kept(run).await {
            return false;
        }
        let Charge::Local(local) = &mut self.charge else { return true };
        if self.met == Some(run) {
            self.board.count(info);
            return self.check_again(info).await;
        }
        local.stale = Stale::Refused;
        let (Some(link), timeout) = (self.link.clone(), local.redis_timeout) else { return false };
        let (access, info) = (self.dialer.access.clone(), info.clone());
        let (masterauth, _) = access.replication();
        let look = async move {
            crate::settings::checks::first_contact(&link, &access, &info, timeout).await
        };
        match self.await_answer(look).await {
            Attended::Done(Some(met)) => {
                (self.met, self.plain) = (Some(run), None);
                self.checked = Checked::now(&met.facts.warnings);
                self.renewal.begin_run(masterauth, met.locked_out);
                self.board.meet(met.facts);
            }
            // It became busy or silent: its settings are checked next time.
            Attended::Done(None) | Attended::Late | Attended::Interrupted => {}
            Attended::Stop => return false,
        }
        true
    }

    pub async fn fail_job(&mut self, error: OrderError) {
        self.drop_saving();
        if let Some(job) = self.job.take() {
            self.report_end(job, Err(error)).await;
        }
    }

    /// Reports the result of an order.
    pub async fn report_end(&mut self, job: Job, outcome: Result<Passport, OrderError>) {
        self.lasts_until = None;
        self.send(Input::Done { id: job.id, outcome }).await;
    }

    /// Redis has answered, so the time limit of the order starts again, unless this process was suspended.
    pub fn extend_job(&mut self) {
        if let Some(job) = self.job.as_mut().filter(|job| !job.limit.is_overdue()) {
            job.limit = Limit::start();
        }
    }

    pub fn lose_link(&mut self) {
        self.link = None;
        self.run = None;
    }

    /// The time until the next question, which is short while an order waits for a busy Redis, and while a replica
    /// connects to its new master: clients may wait for that.
    pub fn pause_from(&self, asked: Instant) -> Duration {
        let beat = Instant::from(self.board.beat_after(asked.into_std(), self.heartbeat));
        let connects = self.follows_since.filter(|_| self.passport.is_some_and(|it| !it.link_up));
        let next = match (self.job, connects) {
            (Some(_), _) => asked + BUSY_AGAIN,
            // Most replicas need a few milliseconds. One that takes longer is asked less and less often.
            (None, Some(since)) => {
                beat.min(asked + LINK_POLL.max(asked.saturating_duration_since(since) / 2))
            }
            (None, None) => beat,
        };
        next.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))
    }

    fn persistent(&self) -> bool {
        matches!(self.charge, Charge::Local(_)) && self.board.persistent()
    }

    pub(crate) fn problem(&mut self, problem: Option<Problem>) {
        if let Charge::Local(_) = self.charge {
            let all = problem.into_iter().chain(self.trouble.clone());
            let all = all.chain(self.renewal.problems()).chain(self.carry.problems());
            self.board.problems(all.collect());
        }
    }
}

/// Waits for this future, or for ever if there is none.
async fn settled(what: Option<impl Future<Output = ()>>) {
    match what {
        Some(what) => what.await,
        None => std::future::pending().await,
    }
}
