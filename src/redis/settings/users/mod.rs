//! `--users-file`: gives the local Redis the users of a file, and removes all others.
//!
//! Redis does not replicate users, so each node applies the file to its own Redis: before a
//! new Redis process gets clients, whenever the file changes, and at intervals, which undoes
//! changes by hand. A file with an error changes no user. Only a Redis that has none of its users
//! yet gets the last good version of the file, or else the good lines, so that one typo does not
//! lock out all applications after a restart.

mod file;

use std::path::PathBuf;
use std::sync::Arc;

use file::User;
pub use file::UsersFile;
use hive_election_api::RunId;
use hive_status::problem::{Code, Problem};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::client::{RedisConnection, RedisReply, sanitize_text};
use crate::task_context::TaskContext;
use crate::timing::SETTINGS_CHECK_INTERVAL;

/// The user that `start-redis.sh` creates for the exporter, with another password in each pod.
pub(super) const EXPORTER_USER: &str = "redis-hive-exporter";
/// Rules are tested on this user, which is switched off and deleted in the same batch.
const TRIAL_USER: &str = "redis-hive-trial";

/// Applies the file to one Redis process after another.
pub struct UserSync {
    file: watch::Receiver<Arc<UsersFile>>,
    own_user: Option<String>,
    /// The beginning of the names of further users that the file can neither change nor remove.
    reserved_prefix: Option<String>,
    /// The newest version of the file that a Redis has accepted as a whole.
    last_good: Option<Arc<UsersFile>>,
    last_attempt: Option<Attempt>,
}

struct Attempt {
    run_id: String,
    file: Arc<UsersFile>,
    at: Instant,
    error: Option<String>,
    /// This Redis process has never had a whole version of the file.
    lacks_users: bool,
}

impl UserSync {
    /// `own_user` is `--redis-username`. Must be called within a tokio runtime.
    pub fn start(path: PathBuf, own_user: Option<&str>, reserved_prefix: Option<String>) -> Self {
        let own_user = own_user.map(str::to_owned);
        let file = UsersFile::watch(path, own_user.clone());
        UserSync { file, own_user, reserved_prefix, last_good: None, last_attempt: None }
    }

    /// The first error of the file.
    pub fn problem(&self) -> Option<Problem> {
        let attempt = self.last_attempt.as_ref()?;
        let code = if attempt.lacks_users { Code::UsersMissing } else { Code::UsersFile };
        Some(Problem::new(code, &[attempt.error.as_ref()?]))
    }

    fn last_attempt_at(&self, run_id: &str) -> Option<&Attempt> {
        self.last_attempt.as_ref().filter(|last| last.run_id == run_id)
    }

    /// Whether the file or the Redis process is new, or the interval has passed.
    pub fn is_due(&self, run_id: &str) -> bool {
        self.last_attempt_at(run_id).is_none_or(|last| {
            last.file != *self.file.borrow() || last.at.elapsed() >= SETTINGS_CHECK_INTERVAL
        })
    }

    /// Applies the file if that is due. Returns `false` if a new process did not reply, so that it
    /// must not get clients yet.
    pub(crate) async fn advance(&mut self, context: &mut TaskContext, run_id: RunId) -> bool {
        let run_id = run_id.to_string();
        let is_known = self.last_attempt_at(&run_id).is_some();
        // An order goes first, because clients may be waiting for it.
        if !self.is_due(&run_id) || (is_known && context.pending_order.is_some()) {
            return true;
        }
        let Some(connection) = context.connection.clone() else { return false };
        let Ok(Some(Some(()))) = context.try_query(self.apply(&connection, &run_id)).await else {
            return is_known;
        };
        context
            .registry
            .set_users_problem(self.problem().filter(|it| it.code == Code::UsersMissing));
        true
    }

    /// Returns `None` if Redis does not reply. The caller sets the time limit.
    pub async fn apply(&mut self, connection: &RedisConnection, run_id: &str) -> Option<()> {
        let file = self.file.borrow().clone();
        let last = self.last_attempt_at(run_id);
        let fallback = last.is_none().then(|| self.last_good.as_deref().unwrap_or(&file));
        let is_repeated = last.is_some_and(|last| last.file == file && last.error.is_none());
        let is_reserved = |name: &str| {
            is_reserved(name, self.own_user.as_deref())
                || self.reserved_prefix.as_ref().is_some_and(|prefix| name.starts_with(prefix))
        };
        let outcome = apply(connection, &file, is_repeated, fallback, is_reserved).await?;
        let (error, lacks_users) = match outcome {
            Outcome::Applied { removed: 0 } if is_repeated => (None, false),
            Outcome::Applied { removed } => {
                let users = file.users.len();
                tracing::info!(
                    event = "users_applied",
                    users,
                    removed,
                    "applied --users-file to Redis"
                );
                for warning in &file.warnings {
                    let what = format!("--users-file: {warning}");
                    tracing::warn!(event = "setting_warning", what, "a setting needs attention");
                }
                self.last_good = Some(file.clone());
                (None, false)
            }
            Outcome::Unchanged(error) => (Some(error), last.is_some_and(|last| last.lacks_users)),
            Outcome::FellBack(error) => (Some(error), self.last_good.is_none()),
        };
        let (run_id, at) = (run_id.to_owned(), Instant::now());
        self.last_attempt = Some(Attempt { run_id, file, at, error, lacks_users });
        Some(())
    }
}

/// What has become of the users of a Redis, with the first error of the file.
enum Outcome {
    Applied { removed: usize },
    Unchanged(String),
    FellBack(String),
}

/// Gives Redis the users of `file`. If that has an error and Redis has no user of `fallback`, Redis
/// gets those that it accepts, and loses none. The rules of a file that this Redis has accepted before
/// (`is_repeated`) are not tried first. Returns `None` if Redis does not reply.
async fn apply(
    connection: &RedisConnection,
    file: &UsersFile,
    is_repeated: bool,
    fallback: Option<&UsersFile>,
    is_reserved: impl Fn(&str) -> bool,
) -> Option<Outcome> {
    let untried = if is_repeated { &[] } else { file.users.as_slice() };
    let mut trials: Vec<_> = untried.iter().map(|user| set_user(TRIAL_USER, user)).collect();
    trials.iter_mut().for_each(|trial| trial.push("off"));
    trials.extend([vec!["ACL", "DELUSER", TRIAL_USER], vec!["ACL", "USERS"]]);
    let replies = query_unless_busy(connection, &trials).await?;
    let mut existing = match replies.last() {
        Some(RedisReply::List(names)) => names.iter().map(String::as_str).collect(),
        _ => Vec::new(),
    };
    existing.retain(|name| !is_reserved(name));
    let reserved = file.users.iter().find(|user| is_reserved(&user.name)).map(|user| {
        format!("line {}: {} belongs to the replication", user.line, sanitize_text(&user.name))
    });
    let error = file.errors.first().cloned().or(reserved);
    let error = error.or_else(|| first_refusal(untried, &replies));
    let is_new = |user: &User| !existing.contains(&user.name.as_str());
    let source = match (&error, fallback) {
        (None, _) => file,
        (Some(_), Some(fallback)) if fallback.users.iter().all(is_new) => fallback,
        (Some(error), _) => return Some(Outcome::Unchanged(error.clone())),
    };
    let users = source.users.iter().filter(|user| !is_reserved(&user.name));
    let mut commands: Vec<_> = users.map(|user| set_user(&user.name, user)).collect();
    existing.retain(|name| error.is_none() && file.users.iter().all(|user| user.name != *name));
    commands.extend(existing.iter().map(|name| vec!["ACL", "DELUSER", name]));
    let replies = query_unless_busy(connection, &commands).await?;
    let applied = Outcome::Applied { removed: existing.len() };
    Some(match error {
        Some(error) => Outcome::FellBack(error),
        None => first_refusal(&file.users, &replies).map_or(applied, Outcome::Unchanged),
    })
}

async fn query_unless_busy(
    connection: &RedisConnection,
    commands: &[Vec<&str>],
) -> Option<Vec<RedisReply>> {
    if commands.is_empty() {
        return Some(Vec::new());
    }
    let replies = connection.query_all(commands).await?;
    replies.iter().all(|reply| !matches!(reply, RedisReply::Busy(_))).then_some(replies)
}

/// Replaces all rules in one step, so the user's clients stay connected. Redis 6.2 allows all
/// channels after `reset`, and later versions none.
fn set_user<'a>(name: &'a str, user: &'a User) -> Vec<&'a str> {
    let rules = user.rules.iter().map(|rule| rule.as_str());
    ["ACL", "SETUSER", name, "reset", "resetchannels"].into_iter().chain(rules).collect()
}

/// Describes the first error among `replies`, which begin with one reply for each user. An error of
/// Redis quotes the refused word, and anybody can read problems. So only words that are clearly no
/// password are shown.
fn first_refusal(users: &[User], replies: &[RedisReply]) -> Option<String> {
    let (index, text) = replies.iter().enumerate().find_map(|(index, reply)| match reply {
        RedisReply::Error(text) | RedisReply::Denied(text) => Some((index, text)),
        _ => None,
    })?;
    let is_about_rules = !text.starts_with("NOPERM") && !text.starts_with("ERR unknown command");
    let Some(user) = users.get(index).filter(|_| is_about_rules) else {
        return Some(
            "the Redis user of the hive needs +acl|setuser +acl|deluser +acl|users".into(),
        );
    };
    let quoted = text.split_once("modifier '").and_then(|(_, rest)| rest.rsplit_once("': "));
    let detail = match quoted {
        Some((rule, reason)) if rule.starts_with(['+', '-', '~', '%', '&']) => {
            format!("`{rule}`: {reason}")
        }
        Some((rule, reason)) if rule.starts_with('(') => {
            format!("a selector, which needs Redis 7.0 and takes no password: {reason}")
        }
        Some((_, reason)) => format!("a word that may be a password: {reason}"),
        None if text.contains("Unmatched parenthesis") => "a selector without its `)`".to_owned(),
        None => "these rules".to_owned(),
    };
    Some(format!("line {}: user {}: Redis refuses {detail}", user.line, sanitize_text(&user.name)))
}

/// Whether the file can neither change nor remove this user. A wrong rule for `default` or for the
/// user of the hive would cut all nodes off from their servers at once.
fn is_reserved(name: &str, own_user: Option<&str>) -> bool {
    ["default", EXPORTER_USER, TRIAL_USER].contains(&name)
        || Some(name) == own_user
        || super::replication_fence::is_stream_user(name)
}
