//! Copies settings that clients change at run time on the master to every Redis that may be the
//! next master.
//!
//! The sidecar of the master reads the settings every second, and once more when writes are paused
//! for a switchover. Differences to the values at the start were made at run time. They are copied
//! at once, so that they are not lost if the master dies. Users and the settings that belong to one server are only compared.

mod list;
mod memory;
mod users;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{RedisAddr, RedisRole, RunId, Version};
use hive_net::lock;
use hive_status::problem::{Code, Problem};
use list::{ALL, CARRIED, common};
use memory::{Memory, Seen, Successor};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use users::Question;

use super::values::{Values, read, set};
use crate::client::{Answer, Dialer, Link, short};
use crate::connection::attend::{Attended, Interrupted};
use crate::connection::keeper::{Charge, Keeper};
use crate::info::Info;
use crate::timing::{
    SETTINGS_COMPARED, SETTINGS_READ, SUCCESSOR_LAST_VISIT, SUCCESSOR_VISIT, SUCCESSORS_COMPARED,
};

/// Maximum number of names in a problem.
const NAMED: usize = 10;

/// The possible next masters, as the node sets them.
pub(crate) type Successors = Arc<Mutex<Vec<Successor>>>;

/// The state of the connection task of the local Redis.
#[derive(Default)]
pub(crate) struct Carry {
    pub successors: Successors,
    run: Option<RunId>,
    memory: Memory,
    /// When the settings were last read.
    looked: Option<Instant>,
    /// When the users were last read.
    listed: Option<Instant>,
    /// When the possible next masters were last compared.
    compared: Option<Instant>,
    visits: BTreeMap<Successor, AbortOnDropHandle<Option<Visited>>>,
    /// What the rights allow to ask about users. This is checked once for each run of Redis.
    question: Option<Question>,
}

/// What a possible next master accepted, and its values of settings that are not copied.
struct Visited {
    taken: Values,
    seen: Option<Seen>,
}

impl Carry {
    /// What a change of the master would change for clients.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        let found = self.memory.differences();
        let told = [(Code::SettingsStay, &found.settings), (Code::UsersDiffer, &found.users)];
        told.into_iter().filter(|(_, all)| !all.is_empty()).map(|(code, all)| {
            let named: Vec<&str> = all.iter().take(NAMED).map(String::as_str).collect();
            Problem::new(code, &[&short(&named.join(", "))])
        })
    }

    /// The local Redis is a replica. If it becomes master again, it compares at once.
    fn rest(&mut self) {
        self.memory.rest();
        self.visits.clear();
        (self.listed, self.compared) = (None, None);
    }

    fn is_due(last: Option<Instant>, every: Duration) -> bool {
        last.is_none_or(|last| last.elapsed() >= every)
    }

    fn successors(&self) -> Vec<Successor> {
        lock(&self.successors).clone()
    }

    /// Processes the results of finished visits.
    async fn take_visits(&mut self) {
        let finished = self.visits.iter().filter(|(_, visit)| visit.is_finished());
        for at in finished.map(|(at, _)| *at).collect::<Vec<_>>() {
            if let Some(visit) = self.visits.remove(&at)
                && let Ok(Some(visited)) = visit.await
            {
                note(&mut self.memory, at, visited);
            }
        }
    }
}

fn note(memory: &mut Memory, at: Successor, visited: Visited) {
    memory.took(at, visited.taken);
    if let Some(seen) = visited.seen {
        memory.compare(at, seen);
    }
}

impl Keeper {
    /// Reads and copies the settings of the local Redis, which has just answered.
    pub(crate) async fn carry_over(&mut self) -> Result<(), Interrupted> {
        let (Charge::Local(_), Some(run), Some(passport)) = (&self.charge, self.run, self.passport)
        else {
            return Ok(());
        };
        self.carry.take_visits().await;
        let master = passport.role == RedisRole::Master;
        if !master {
            self.carry.rest();
        }
        let Some(link) = self.link.clone().filter(|_| !passport.loading) else { return Ok(()) };
        if self.carry.run != Some(run) {
            return self.begin_run(run, link, passport.version).await;
        }
        if self.carry.question.is_none() {
            self.learn_rights(link.clone()).await?;
        }
        let rights = self.carry.question.unwrap_or(Question::Nothing);
        if !master || !Carry::is_due(self.carry.looked, SETTINGS_READ) {
            return Ok(());
        }
        let list = Carry::is_due(self.carry.listed, SETTINGS_COMPARED);
        let question = if list { rights } else { Question::Nothing };
        let names = if list { ALL } else { CARRIED };
        let look = async move { look(&link, passport.version, names, question).await };
        let Some(seen) = self.ask(look).await?.flatten() else { return Ok(()) };
        self.carry.looked = Some(Instant::now());
        self.note_master(seen, question);
        if list {
            self.carry.listed = Some(Instant::now());
        }
        let compare = list
            && (self.carry.memory.has_news()
                || Carry::is_due(self.carry.compared, SUCCESSORS_COMPARED));
        self.visit_successors(compare.then_some((rights, passport.version)));
        Ok(())
    }

    /// Remembers how another run of the local Redis was started, and gives it back what the one before had been given.
    async fn begin_run(
        &mut self,
        run: RunId,
        link: Arc<Link>,
        version: Version,
    ) -> Result<(), Interrupted> {
        // Soon, because what clients change before counts as configuration.
        let asked = link.clone();
        let look = async move { look(&asked, version, ALL, Question::Nothing).await };
        let Some(first) = self.ask(look).await?.flatten() else { return Ok(()) };
        let lost = self.carry.memory.begin_run(first);
        (self.carry.run, self.carry.question) = (Some(run), None);
        if !lost.is_empty() {
            let asked = link.clone();
            self.ask(async move { give(&asked, lost).await }).await?;
        }
        self.learn_rights(link).await
    }

    /// A named user has only the documented rights, and Redis logs every refusal.
    async fn learn_rights(&mut self, link: Arc<Link>) -> Result<(), Interrupted> {
        let question = match self.dialer.access.username() {
            None | Some("default") => Question::Rules,
            Some(_) => Question::Names,
        };
        let read = async move { users::read(&link, question).await };
        let users = self.ask(read).await?.flatten();
        self.carry.question = users.map(|users| Question::answered(&users));
        Ok(())
    }

    fn note_master(&mut self, seen: Seen, question: Question) {
        let seen = self.carry.memory.complete(seen, question != Question::Nothing);
        self.carry.memory.see(seen);
    }

    /// Gives every possible next master what it lacks, beside everything else. `compare`: also compares the rest with what this
    /// version has.
    fn visit_successors(&mut self, compare: Option<(Question, Version)>) {
        let successors = self.carry.successors();
        self.carry.memory.keep(&successors);
        self.carry.visits.retain(|at, _| successors.contains(at));
        if compare.is_some() && !successors.is_empty() {
            self.carry.memory.begin_comparison();
            self.carry.compared = Some(Instant::now());
        }
        for at in successors {
            let owed = self.carry.memory.owed(at);
            if at.1 == self.carry.run.unwrap_or(at.1)
                || self.carry.visits.contains_key(&at)
                || (owed.is_empty() && compare.is_none())
            {
                continue;
            }
            let dialer = self.dialer_to(at.0, "settings");
            let visit = timeout(SUCCESSOR_VISIT, visit(dialer, at, owed, compare));
            let visit = tokio::spawn(async move { visit.await.unwrap_or(None) });
            self.carry.visits.insert(at, AbortOnDropHandle::new(visit));
        }
    }

    /// A connection to another Redis of the hive, for a short question.
    pub(crate) fn dialer_to(&self, at: RedisAddr, purpose: &str) -> Dialer {
        let client_name = format!("{}-{purpose}", self.dialer.client_name);
        let access = self.dialer.access.clone();
        Dialer { endpoint: at.into(), access, who: None, client_name }
    }

    /// The part that a switchover waits for. Clients are held, so their settings are final. The
    /// rest continues in the background.
    pub(crate) async fn carry_last(&mut self, link: Arc<Link>) -> Attended<()> {
        let (Charge::Local(_), Some(passport)) = (&self.charge, self.passport) else {
            return Attended::Done(());
        };
        if self.carry.run != Some(passport.run_id) {
            return Attended::Done(());
        }
        let look = async move { look(&link, passport.version, CARRIED, Question::Nothing).await };
        match self.wait(SUCCESSOR_LAST_VISIT, look).await {
            Attended::Done(Some(seen)) => self.note_master(seen, Question::Nothing),
            Attended::Done(None) | Attended::Late => return Attended::Done(()),
            Attended::Interrupted => return Attended::Interrupted,
            Attended::Stop => return Attended::Stop,
        }
        self.carry.looked = Some(Instant::now());
        let successors = self.carry.successors().into_iter();
        let owed = successors.map(|at| (at, self.carry.memory.owed(at)));
        let owed: Vec<_> =
            owed.filter(|(at, it)| at.1 != passport.run_id && !it.is_empty()).collect();
        if owed.is_empty() {
            return Attended::Done(());
        }
        let visits = owed.into_iter().map(|(at, owed)| {
            let dialer = self.dialer_to(at.0, "settings");
            tokio::spawn(timeout(SUCCESSOR_LAST_VISIT, async move {
                (at, visit(dialer, at, owed, None).await)
            }))
        });
        let visits: Vec<_> = visits.collect();
        let all = async {
            let mut ended = Vec::new();
            for visit in visits {
                if let Ok(Ok((at, Some(visited)))) = visit.await {
                    ended.push((at, visited));
                }
            }
            ended
        };
        match self.wait(SUCCESSOR_LAST_VISIT * 2, all).await {
            Attended::Done(ended) => {
                ended.into_iter().for_each(|(at, it)| note(&mut self.carry.memory, at, it));
                Attended::Done(())
            }
            Attended::Late => Attended::Done(()),
            Attended::Interrupted => Attended::Interrupted,
            Attended::Stop => Attended::Stop,
        }
    }
}

/// Reads settings with these names, and what is asked about users. `None` without an answer.
async fn look(link: &Link, version: Version, names: &[&str], question: Question) -> Option<Seen> {
    // Without the right to read settings nothing is copied. The first contact has reported that.
    let values = read(link, version, names).await?.unwrap_or_default().into_iter();
    let values = values
        .map(|(name, value)| {
            let value = common(&name, value);
            (name, value)
        })
        .collect();
    let users = users::read(link, question).await?;
    Some(Seen { values, users })
}

/// Changes these settings. Refused ones count as accepted, because the same server would refuse
/// them again.
async fn give(link: &Link, values: Values) -> Option<Values> {
    for (name, value) in &values {
        if let Err(reason) = set(link, name, value).await? {
            tracing::warn!(
                event = "setting_not_copied",
                name,
                value = short(value),
                reason,
                "a possible next master refused a setting"
            );
        }
    }
    Some(values)
}

/// Sets the missing settings on a replica. `compare`: also reads its settings and users, to compare them with a master of this
/// version. `None` if it could not be asked, has restarted, or is a master now.
async fn visit(
    dialer: Dialer,
    at: Successor,
    owed: Values,
    compare: Option<(Question, Version)>,
) -> Option<Visited> {
    let (link, Answer::Text(text)) = dialer.contact().await.ok()? else { return None };
    let passport = Info::parse(&text).ok()?.passport;
    if passport.run_id != at.1 || passport.role != RedisRole::Replica {
        return None;
    }
    let names: Vec<&str> = owed.keys().map(String::as_str).collect();
    if !names.is_empty() {
        let names = names.join(", ");
        tracing::info!(
            event = "settings_copied", redis = %at.0, names,
            "copied settings to a possible next master"
        );
    }
    let taken = give(&link, owed).await?;
    let Some((question, version)) = compare else { return Some(Visited { taken, seen: None }) };
    // Another version writes the same rules in other words.
    let alike = (passport.version.major, passport.version.minor) == (version.major, version.minor);
    let question = if alike { question } else { question.without_rules() };
    let seen = look(&link, passport.version, ALL, question).await?;
    Some(Visited { taken, seen: Some(seen) })
}
