//! Loads the scripts that sessions run by their SHA-1 into the successors: the replicas that may
//! become the next master.
//!
//! That shortens a change of master. It also helps sessions on other nodes, which may run a script
//! whose text only this node knows. Scripts are loaded with the login of the session that uses
//! them. If that fails, they are loaded when the session moves.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hive_election_api::RedisAddr;
use tokio::task::spawn_local;

use super::setup::SetupClient;
use super::{UpstreamState, open_connection};
use crate::protocol::{SessionState, SetupRequests};
use crate::script_cache::{ScriptCache, ScriptSha};
use crate::worker::{SuccessorRedis, Worker};

/// Scripts that sessions report within this time are loaded together.
const PRELOAD_BATCH_DELAY: Duration = Duration::from_millis(20);
/// A failed load is retried, because a replica may refuse scripts while its link is down.
const PRELOAD_RETRY_INTERVAL: Duration = Duration::from_millis(500);
const MAX_PRELOAD_RETRIES: u8 = 4;
/// Limit on the users whose scripts are queued at a time. Sessions that do not fit report again
/// later.
const MAX_PRELOAD_USERS: usize = 8;
const MAX_PRELOAD_SCRIPTS: usize = 1024;
/// Limit on each of the sets `loaded` and `failed`.
const MAX_PRELOAD_RESULTS: usize = 4096;

impl UpstreamState {
    /// Queues the scripts of a session for loading. Called after each poll of a session that runs
    /// scripts by their SHA-1. `has_new` is whether the session has more scripts than last time.
    pub(crate) fn report_scripts(
        self: &Rc<Self>,
        task_id: u32,
        state: &SessionState,
        has_new: bool,
    ) {
        let (preloader, cache) = (&self.preloader, &self.worker.shared.scripts);
        // Each session reports all of its scripts once in each round. A new round begins when the
        // possible next masters change, or when a client has sent the text of a script that the
        // cache lacked.
        let round = preloader.report_round.get().wrapping_add(cache.resolved_misses());
        let is_new_round = self.worker.tasks.borrow_mut().record_script_round(task_id, round);
        if (has_new || is_new_round)
            && preloader.record_scripts(state, cache)
            && !preloader.running.replace(true)
        {
            spawn_local(run_preloader(self.clone()));
        }
    }

    /// Reads the list of replicas that may become the next master. If it has changed, forgets which
    /// scripts were loaded, and lets the sessions report their scripts again.
    pub(crate) fn refresh_successors(&self) {
        let (preloader, successors) = (&self.preloader, self.worker.shared.successors());
        if !Arc::ptr_eq(&successors, &preloader.successors.borrow()) {
            preloader.loaded.borrow_mut().clear();
            preloader.failed.borrow_mut().clear();
            preloader.jobs.borrow_mut().clear();
            preloader.successors.replace(successors);
            self.request_script_reports();
        }
    }

    fn request_script_reports(&self) {
        self.preloader.report_round.update(|round| round.wrapping_add(1));
        self.worker.tasks.borrow_mut().start_waking_script_users();
    }
}

/// The scripts that one worker has loaded into the successors, and those that it still has to load.
#[derive(Default)]
pub(super) struct ScriptPreloader {
    successors: RefCell<Arc<Vec<SuccessorRedis>>>,
    /// Number of times that sessions were asked to report their scripts again.
    report_round: Cell<u32>,
    jobs: RefCell<Vec<PreloadJob>>,
    /// Some reported scripts did not fit into `jobs`, so the sessions have to report again.
    overflowed: Cell<bool>,
    /// Scripts that all successors have.
    loaded: RefCell<BTreeSet<ScriptSha>>,
    /// Scripts that a user could not load, and which are not tried again for that user.
    failed: RefCell<BTreeSet<(LoginHash, ScriptSha)>>,
    hasher: RandomState,
    running: Cell<bool>,
}

/// Identifies a login without keeping its password.
type LoginHash = u64;

/// The scripts to load with one login.
struct PreloadJob {
    login: SetupRequests,
    login_hash: LoginHash,
    shas: BTreeSet<ScriptSha>,
    failures: u8,
}

impl ScriptPreloader {
    /// Queues the session's scripts that are not loaded yet. Returns whether there were any.
    fn record_scripts(&self, state: &SessionState, cache: &ScriptCache) -> bool {
        if self.successors.borrow().is_empty() {
            return false;
        }
        let loaded = self.loaded.borrow();
        let new_shas = state.scripts().iter().filter(|sha| !loaded.contains(*sha));
        let mut new_shas = cache.filter_cached(new_shas);
        if new_shas.is_empty() {
            return false;
        }
        let login = state.login_requests();
        let login_hash = self.hasher.hash_one(&login.0[..]);
        let failed = self.failed.borrow();
        new_shas.retain(|sha| !failed.contains(&(login_hash, *sha)));
        let has_new = !new_shas.is_empty();
        if has_new {
            self.enqueue(login, login_hash, new_shas);
        }
        has_new
    }

    fn enqueue(&self, login: SetupRequests, login_hash: LoginHash, new_shas: Vec<ScriptSha>) {
        let mut jobs = self.jobs.borrow_mut();
        let index = jobs.iter().position(|job| job.login_hash == login_hash).unwrap_or(jobs.len());
        if index == jobs.len() && index < MAX_PRELOAD_USERS {
            jobs.push(PreloadJob { login, login_hash, shas: BTreeSet::new(), failures: 0 });
        }
        let Some(job) = jobs.get_mut(index) else { return self.overflowed.set(true) };
        for sha in new_shas {
            if job.shas.len() < MAX_PRELOAD_SCRIPTS {
                job.shas.insert(sha);
            } else {
                self.overflowed.set(true);
            }
        }
    }

    /// Records the result of a job, and queues it again if it failed. Returns whether it did so.
    fn record_result(&self, mut job: PreloadJob, succeeded: bool) -> bool {
        let PreloadJob { login_hash, ref shas, failures, .. } = job;
        if succeeded {
            extend_bounded(&self.loaded, shas.iter().copied());
        } else if failures == MAX_PRELOAD_RETRIES {
            extend_bounded(&self.failed, shas.iter().map(|sha| (login_hash, *sha)));
        } else {
            job.failures += 1;
            self.jobs.borrow_mut().push(job);
            return true;
        }
        false
    }
}

/// Adds entries to a set, and clears the set first if it would become too large.
fn extend_bounded<T: Ord>(set: &RefCell<BTreeSet<T>>, entries: impl ExactSizeIterator<Item = T>) {
    let mut set = set.borrow_mut();
    if set.len() + entries.len() > MAX_PRELOAD_RESULTS {
        set.clear();
    }
    set.extend(entries);
}

async fn run_preloader(upstream: Rc<UpstreamState>) {
    let preloader = &upstream.preloader;
    let mut delay = PRELOAD_BATCH_DELAY;
    loop {
        tokio::time::sleep(delay).await;
        delay = PRELOAD_BATCH_DELAY;
        let jobs = preloader.jobs.take();
        if jobs.is_empty() {
            break;
        }
        for job in jobs {
            if run_preload_job(&upstream, job).await {
                delay = PRELOAD_RETRY_INTERVAL;
            }
        }
    }
    preloader.running.set(false);
    if preloader.overflowed.take() {
        upstream.request_script_reports();
        upstream.worker.handle().wake.notify_one();
    }
}

/// Loads the scripts of one user into all successors. Returns whether the job will be retried.
async fn run_preload_job(upstream: &UpstreamState, mut job: PreloadJob) -> bool {
    let (worker, preloader) = (&upstream.worker, &upstream.preloader);
    let cached = worker.shared.scripts.filter_cached(&job.shas);
    job.shas.retain(|sha| cached.contains(sha));
    let successors = preloader.successors.borrow().clone();
    let mut succeeded = true;
    for (addr, _) in successors.iter() {
        let preload = preload_into(worker, *addr, &job.login, &cached);
        let loaded = tokio::time::timeout(worker.timers().preload_timeout, preload).await;
        let loaded = loaded == Ok(Some(()));
        tracing::debug!(to = %addr, scripts = cached.len(), brought = loaded, "scripts for the next master");
        succeeded &= loaded;
    }
    // If the list of possible next masters has changed meanwhile, the result is discarded, and the
    // sessions report their scripts again.
    Arc::ptr_eq(&successors, &preloader.successors.borrow())
        && preloader.record_result(job, succeeded)
}

/// Loads the scripts that one replica lacks. After a failure, some of them may have been loaded.
async fn preload_into(
    worker: &Worker,
    addr: RedisAddr,
    login: &SetupRequests,
    shas: &[ScriptSha],
) -> Option<()> {
    let stream = open_connection(addr).await.ok()?;
    let client = SetupClient::new(&stream, worker);
    client.query((&login.0, login.1)).await.ok()?;
    client.load_scripts(shas).await.ok()
}
