//! Loads the scripts that sessions run by their SHA-1 into all possible next masters, before one of
//! them is needed. This shortens a change of the master. It also covers scripts that only another
//! node knows, because that node has loaded them.
//!
//! Scripts are loaded with the login of the session that uses them. If a server refuses or fails,
//! the script is loaded when the session moves.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hive_election::RedisAddr;

use super::scripts::{Scripts, Sha};
use super::talk::Talk;
use crate::desk::Successor;
use crate::ledger::{Ledger, Setup};
use crate::socket;
use crate::worker::Worker;

/// Scripts that sessions report within this time are loaded together.
const GATHER: Duration = Duration::from_millis(20);
/// Time limit for one server.
const LONGEST: Duration = Duration::from_secs(1);
/// Pause before a retry, and number of attempts: a replica whose link is down may refuse scripts.
const AGAIN: Duration = Duration::from_millis(500);
const TRIES: u8 = 4;
/// Maximum number of users, and of scripts per user, in one round.
const USERS: usize = 8;
const SCRIPTS: usize = 1024;
/// Maximum number of remembered scripts: loaded ones, and ones that a user could not load.
const REMEMBERED: usize = 4096;

/// The state of this worker.
#[derive(Default)]
pub(super) struct Supply {
    to: RefCell<Arc<Vec<Successor>>>,
    /// Number of times that sessions were asked to report their scripts again.
    asked: Cell<u32>,
    told: RefCell<Vec<Told>>,
    /// A report was dropped for lack of space.
    missed: Cell<bool>,
    /// Scripts that all possible next masters have.
    brought: RefCell<BTreeSet<Sha>>,
    /// Scripts that a user could not load.
    failed: RefCell<BTreeSet<(User, Sha)>>,
    hasher: RandomState,
    at_work: Cell<bool>,
}

/// A hash of a login.
type User = u64;

/// The scripts that sessions of one user have reported.
struct Told {
    login: Setup,
    user: User,
    shas: BTreeSet<Sha>,
    /// Number of failed attempts.
    tries: u8,
}

impl Supply {
    /// Records the scripts of a session. Returns whether any of them has to be loaded.
    fn hear(&self, ledger: &Ledger, texts: &Scripts) -> bool {
        if self.to.borrow().is_empty() {
            return false;
        }
        let brought = self.brought.borrow();
        let news = ledger.scripts().iter().filter(|sha| !brought.contains(*sha));
        let mut news = texts.known_of(news);
        if news.is_empty() {
            return false;
        }
        let login = ledger.login();
        let user = self.hasher.hash_one(&login.0[..]);
        let failed = self.failed.borrow();
        news.retain(|sha| !failed.contains(&(user, *sha)));
        let any = !news.is_empty();
        if any {
            self.note(login, user, news);
        }
        any
    }

    fn note(&self, login: Setup, user: User, news: Vec<Sha>) {
        let mut all = self.told.borrow_mut();
        let place = all.iter().position(|told| told.user == user).unwrap_or(all.len());
        if place == all.len() && place < USERS {
            all.push(Told { login, user, shas: BTreeSet::new(), tries: 0 });
        }
        let Some(told) = all.get_mut(place) else { return self.missed.set(true) };
        for sha in news {
            if told.shas.len() < SCRIPTS {
                told.shas.insert(sha);
            } else {
                self.missed.set(true);
            }
        }
    }

    /// Records the result for the scripts of a user. Returns whether to retry.
    fn is_again(&self, mut told: Told, done: bool) -> bool {
        let Told { user, ref shas, tries, .. } = told;
        if done {
            remember(&self.brought, shas.iter().copied());
        } else if tries == TRIES {
            remember(&self.failed, shas.iter().map(|sha| (user, *sha)));
        } else {
            told.tries += 1;
            self.told.borrow_mut().push(told);
            return true;
        }
        false
    }
}

/// Adds entries to a set, and clears the set first if it would become too large.
fn remember<T: Ord>(known: &RefCell<BTreeSet<T>>, more: impl ExactSizeIterator<Item = T>) {
    let mut known = known.borrow_mut();
    if known.len() + more.len() > REMEMBERED {
        known.clear();
    }
    known.extend(more);
}

/// Called after each turn of the session in `slot`, if it runs scripts by their SHA-1. `is_news`: it has new ones.
pub(crate) fn report_scripts(worker: &Rc<Worker>, slot: u32, ledger: &Ledger, is_news: bool) {
    let (supply, texts) = (&worker.back.supply, &worker.shared().scripts);
    // Sessions report again in each round: for other servers, or because this worker has learned the text of a script.
    let round = supply.asked.get().wrapping_add(texts.learned());
    let is_asked = worker.relays.borrow_mut().runs_scripts(slot, round);
    if (is_news || is_asked) && supply.hear(ledger, texts) && !supply.at_work.replace(true) {
        tokio::task::spawn_local(supply_all(worker.clone()));
    }
}

/// Reads the possible next masters. If there are new ones, forgets which scripts the previous ones had, and sessions
/// have to report their scripts again.
pub(crate) fn follow_successors(worker: &Worker) {
    let (supply, to) = (&worker.back.supply, worker.shared().successors());
    if !Arc::ptr_eq(&to, &supply.to.borrow()) {
        supply.brought.borrow_mut().clear();
        supply.failed.borrow_mut().clear();
        supply.told.borrow_mut().clear();
        supply.to.replace(to);
        ask_for_scripts(worker);
    }
}

fn ask_for_scripts(worker: &Worker) {
    worker.back.supply.asked.update(|asked| asked.wrapping_add(1));
    worker.relays.borrow_mut().begin_asking();
}

async fn supply_all(worker: Rc<Worker>) {
    let supply = &worker.back.supply;
    let mut pause = GATHER;
    loop {
        tokio::time::sleep(pause).await;
        pause = GATHER;
        let all = supply.told.take();
        if all.is_empty() {
            break;
        }
        for told in all {
            if supply_one(&worker, told).await {
                pause = AGAIN;
            }
        }
    }
    supply.at_work.set(false);
    if supply.missed.take() {
        ask_for_scripts(&worker);
        worker.desk().bell.notify_one();
    }
}

/// Loads the scripts of one user. Returns whether to retry.
async fn supply_one(worker: &Worker, mut told: Told) -> bool {
    let supply = &worker.back.supply;
    let known = worker.shared().scripts.known_of(&told.shas);
    told.shas.retain(|sha| known.contains(sha));
    let to = supply.to.borrow().clone();
    let mut done = true;
    for (addr, _) in to.iter() {
        let brought = tokio::time::timeout(LONGEST, load(worker, *addr, &told.login, &known)).await;
        let brought = brought == Ok(Some(()));
        tracing::debug!(to = %addr, scripts = known.len(), brought, "scripts for the next master");
        done &= brought;
    }
    // If the possible next masters have changed, sessions report the scripts again.
    Arc::ptr_eq(&to, &supply.to.borrow()) && supply.is_again(told, done)
}

/// Loads missing scripts into one server. If that fails, some of them may have been loaded.
async fn load(worker: &Worker, to: RedisAddr, login: &Setup, shas: &[Sha]) -> Option<()> {
    let stream = socket::connect(to).await.ok()?;
    let talk = Talk::new(&stream, worker);
    talk.ask((&login.0, login.1)).await.ok()?;
    talk.bring_scripts(shas).await.ok()
}
