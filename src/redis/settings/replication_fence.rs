//! The replication fence: a replica can only copy the stream that its node has approved (ELECTION 2.15).
//!
//! Redis reconnects to the address of its master by itself, and copies whatever runs there. So a master has
//! a *stream user*, an ACL user whose name ends in its replication id, and its replicas log in as that user.
//! Any other server refuses the login, which ends the handshake before the replica has discarded its data.
//! Only the name is the fence: the user has the passwords of the hive's own user.
//!
//! A master may lack the stream user, because its sidecar is older or lacks the rights. Its replicas then
//! use the *plain login*, as the hive's own user. They never do so merely because a login has failed.

use std::time::Duration;

use hive_election_api::{RedisRole, ReplId, RunId};
use tokio::time::{Instant, timeout};

use super::try_get_setting;
use crate::client::{Connector, RedisConnection, RedisReply};
use crate::info::info_field;
use crate::probe::DUAL_CHANNEL_SETTING;
use crate::task_context::{TaskContext, WaitInterrupted};
use crate::timing::{
    CREDENTIAL_CHECK_INTERVAL, REPLY_TIMEOUT, SETTINGS_CHECK_INTERVAL, SETTINGS_READ_INTERVAL,
};

/// What the user of the hive needs for the fence.
pub const FENCE_RIGHTS: &str = "+acl|users +acl|list +acl|setuser +acl|deluser";
const STREAM_USER_PREFIX: &str = "redis-hive-stream-";
const STREAM_USER_RIGHTS: [&str; 3] = ["+psync", "+replconf", "+ping"];
/// A replica only logs in if it has some password. A user without a password accepts any.
const ANY_PASSWORD: &str = "none";

/// The part of a connection task that keeps the fence.
#[derive(Default)]
pub(crate) struct ReplicationFence {
    /// The stream whose user this Redis was last given, or was searched for if it is the watched master.
    users: Repetition<(RunId, Option<ReplId>)>,
    /// The approved stream for which the login was last set, and whether its master had the user.
    login: Repetition<(RunId, Option<ReplId>, Option<bool>)>,
}

/// A step that is repeated when its input changes, and at intervals, which undoes changes by hand.
struct Repetition<T>(Option<(T, Instant)>);

impl<T> Default for Repetition<T> {
    fn default() -> Self {
        Repetition(None)
    }
}

impl<T: PartialEq> Repetition<T> {
    fn is_due(&self, input: &T) -> bool {
        self.0.as_ref().is_none_or(|(last, due_at)| last != input || Instant::now() >= *due_at)
    }

    /// Redis logs each command that it denies, so a step that was not allowed is rarely repeated.
    fn record(&mut self, input: T, is_allowed: bool, interval: Duration) {
        let delay = if is_allowed { interval } else { CREDENTIAL_CHECK_INTERVAL };
        self.0 = Some((input, Instant::now() + delay));
    }
}

impl ReplicationFence {
    /// Whether a new master has its stream user must be known before the election learns of that master, and
    /// orders the local Redis to follow it. Later readings must not delay the answer to a probe.
    pub async fn read_new_master(
        &mut self,
        context: &mut TaskContext,
    ) -> Result<(), WaitInterrupted> {
        match context.replication.and_then(|info| context.registry.is_fenced(info.replid)) {
            Some(_) => Ok(()),
            None => self.read_master(context).await,
        }
    }

    async fn read_master(&mut self, context: &mut TaskContext) -> Result<(), WaitInterrupted> {
        let is_free = !context.is_local() && context.pending_order.is_none();
        let info = context.replication.filter(|it| is_free && it.role == RedisRole::Master);
        let Some((info, connection)) = info.zip(context.connection.clone()) else { return Ok(()) };
        let input = (info.run_id, Some(info.replid));
        if !self.users.is_due(&input) {
            return Ok(());
        }
        // A Redis that has just stopped being the master of this stream must not make a replica drop the fence.
        let commands = [vec!["ACL", "USERS"], vec!["INFO", "replication"]];
        let replies =
            context.try_query(connection.query_all(&commands)).await?.ok_or(WaitInterrupted)?;
        if let Some([users, RedisReply::Text(after)]) = replies.as_deref()
            && info_field(after, "role") == Some("master")
            && info_field(after, "master_replid").and_then(ReplId::parse) == Some(info.replid)
            && let Some(is_allowed) = is_allowed(users)
        {
            let has_user = matches!(users, RedisReply::List(names) if names.contains(&stream_user(info.replid)));
            context.registry.record_master_fence(info.replid, has_user);
            self.users.record(input, is_allowed, SETTINGS_READ_INTERVAL);
        }
        Ok(())
    }

    /// Keeps the stream user and the login of the local Redis up to date. A detached Redis keeps its user,
    /// because deleting a user closes its links, and a successor may still need the last bytes.
    pub async fn advance(&mut self, context: &mut TaskContext) -> Result<(), WaitInterrupted> {
        let Some(info) = context.replication.filter(|_| context.is_local()) else {
            return self.read_master(context).await;
        };
        if !info.is_detached() && self.users.is_due(&(info.run_id, served_stream(context))) {
            self.set_user(context, served_stream(context)).await?;
        }
        self.set_login(context).await
    }

    /// Comes before Redis follows a master or is promoted. Either may give it another stream, and a replica
    /// serves syncs too.
    pub async fn prepare_order(
        &mut self,
        context: &mut TaskContext,
    ) -> Result<(), WaitInterrupted> {
        self.set_user(context, None).await?;
        self.set_login(context).await
    }

    /// Gives a Redis that was just promoted its stream user. If that fails, the next poll does it.
    pub async fn admit_replicas(context: &mut TaskContext, connection: &RedisConnection) {
        let own_user = own_user(&context.connector, connection);
        let update = Box::pin(set_stream_user(connection, &own_user, served_stream(context)));
        context.wait_during_order(REPLY_TIMEOUT.get(), update).await;
    }

    /// Fails if Redis does not reply, so that no order goes on without this step.
    async fn set_user(
        &mut self,
        context: &mut TaskContext,
        stream: Option<ReplId>,
    ) -> Result<(), WaitInterrupted> {
        let Some((run_id, connection)) = context.run_id.zip(context.connection.clone()) else {
            return Ok(());
        };
        let own_user = own_user(&context.connector, &connection);
        let update = set_stream_user(&connection, &own_user, stream);
        let is_allowed = context.try_query(update).await?.flatten().ok_or(WaitInterrupted)?;
        let interval =
            if stream.is_some() { SETTINGS_READ_INTERVAL } else { SETTINGS_CHECK_INTERVAL };
        self.users.record((run_id, stream), is_allowed, interval);
        Ok(())
    }

    /// A new login leaves a link that is up as it is, and applies from the next one on.
    async fn set_login(&mut self, context: &mut TaskContext) -> Result<(), WaitInterrupted> {
        let approval = context.approval.filter(|(run_id, _)| context.run_id == Some(*run_id));
        let (Some((run_id, stream)), Some(connection)) = (approval, context.connection.clone())
        else {
            return Ok(());
        };
        let is_fenced = stream.and_then(|stream| context.registry.is_fenced(stream));
        if !self.login.is_due(&(run_id, stream, is_fenced)) {
            return Ok(());
        }
        let own_user = own_user(&context.connector, &connection);
        let is_connecting =
            context.replication.is_some_and(|it| it.is_attached() && !it.link_up && !it.syncing);
        let update = set_master_user(&connection, &own_user, stream, is_fenced, is_connecting);
        if let Some(is_allowed) = context.try_query(update).await?.ok_or(WaitInterrupted)? {
            self.login.record((run_id, stream, is_fenced), is_allowed, SETTINGS_CHECK_INTERVAL);
        }
        Ok(())
    }
}

pub(crate) fn is_stream_user(name: &str) -> bool {
    name.starts_with(STREAM_USER_PREFIX)
}

fn stream_user(stream: ReplId) -> String {
    format!("{STREAM_USER_PREFIX}{stream}")
}

/// The stream whose user this Redis should have. That user must not allow what the hive's own user may not do.
fn served_stream(context: &TaskContext) -> Option<ReplId> {
    let is_denied = context.is_local() && context.registry.lacks_replication_rights();
    context.replication.filter(|it| it.role == RedisRole::Master && !is_denied).map(|it| it.replid)
}

fn own_user(connector: &Connector, connection: &RedisConnection) -> String {
    let name = connector.access.username().filter(|_| connection.login().password().is_some());
    name.unwrap_or("default").to_owned()
}

/// Whether Redis has executed a command; `None` if it was busy or did not reply.
fn is_allowed(reply: &RedisReply) -> Option<bool> {
    match reply {
        RedisReply::Error(_) | RedisReply::Denied(_) => Some(false),
        RedisReply::Busy(_) | RedisReply::Disconnected => None,
        _ => Some(true),
    }
}

/// Gives the user for `stream` the passwords of `own_user`, and deletes all other stream users. Returns
/// whether Redis has allowed it, or `None` if it did not reply.
async fn set_stream_user(
    connection: &RedisConnection,
    own_user: &str,
    stream: Option<ReplId>,
) -> Option<bool> {
    let lines = match connection.query(&["ACL", "LIST"]).await {
        RedisReply::List(lines) => lines,
        other => return is_allowed(&other),
    };
    let has_password = connection.login().password().is_some();
    let passwords = passwords_of(&lines, own_user).filter(|it| has_password || *it == ["nopass"]);
    let wanted = stream.map(stream_user).zip(passwords);
    let names = lines.iter().filter_map(|line| line.split(' ').nth(1));
    let is_stale =
        |name: &&str| is_stream_user(name) && wanted.as_ref().is_none_or(|(it, _)| it != name);
    let stale: Vec<&str> = names.filter(is_stale).collect();
    let missing =
        wanted.as_ref().filter(|(name, it)| passwords_of(&lines, name).as_ref() != Some(it));
    if stale.is_empty() && missing.is_none() {
        return Some(true);
    }
    // No user has the bare prefix as its name. It tests the right, because a user that cannot be deleted later
    // would admit replicas to another stream.
    let delete = [&["ACL", "DELUSER", STREAM_USER_PREFIX][..], &stale].concat();
    let may_delete = is_allowed(&connection.query(&delete).await)?;
    let Some((name, passwords)) = missing.filter(|_| may_delete) else { return Some(may_delete) };
    let create = ["ACL", "SETUSER", name, "reset", "resetchannels", "on"];
    let mut create = [&create[..], passwords, &STREAM_USER_RIGHTS].concat();
    // Otherwise a replica only sends `SYNC` after a refused `PSYNC`, and would get a copy without an offset.
    let dual_channel = connection.query(&["CONFIG", "GET", DUAL_CHANNEL_SETTING]).await;
    create.extend(
        matches!(dual_channel, RedisReply::List(pair) if !pair.is_empty()).then_some("+sync"),
    );
    is_allowed(&connection.query(&create).await)
}

/// The hashes of a user's passwords, or `nopass`, from the lines of `ACL LIST`. `None` if that user is missing
/// or switched off.
fn passwords_of<'a>(lines: &'a [String], user: &str) -> Option<Vec<&'a str>> {
    let rules = lines.iter().find(|line| line.split(' ').nth(1) == Some(user))?.split(' ').skip(2);
    let is_on = rules.clone().any(|rule| rule == "on");
    is_on.then(|| rules.filter(|rule| *rule == "nopass" || rule.starts_with('#')).collect())
}

/// Sets `masteruser`. While it is not known whether the master `is_fenced`, Redis keeps its kind of login.
/// Returns whether Redis has allowed it, or `None` if this has to be repeated.
async fn set_master_user(
    connection: &RedisConnection,
    own_user: &str,
    stream: Option<ReplId>,
    is_fenced: Option<bool>,
    is_connecting: bool,
) -> Option<bool> {
    let Some(current) = try_get_setting(connection, "masteruser").await? else {
        return Some(false);
    };
    let was_fenced = is_stream_user(&current);
    let fenced = stream.filter(|_| is_fenced.unwrap_or(was_fenced)).map(stream_user);
    let wanted = fenced.as_deref().or(was_fenced.then_some(own_user));
    let Some(wanted) = wanted.filter(|wanted| *wanted != current) else { return Some(true) };
    let lacks_password = !was_fenced
        && connection.login().password().is_none()
        && try_get_setting(connection, "masterauth").await?.is_some_and(|it| it.is_empty());
    // If a password appears during the handshake, the replica waits for a reply that never comes.
    if lacks_password && is_connecting {
        return None;
    }
    // In one write, because a master refuses the password without the user.
    let mut commands = vec![vec!["CONFIG", "SET", "masteruser", wanted]];
    commands.extend(lacks_password.then(|| vec!["CONFIG", "SET", "masterauth", ANY_PASSWORD]));
    is_allowed(connection.query_all(&commands).await?.last()?)
}

/// Gives a Redis the plain login, over a connection of its own.
pub(crate) async fn restore_plain_login(connector: Connector) {
    let restore = async {
        let connection = connector.connect().await.ok()?;
        set_master_user(&connection, &own_user(&connector, &connection), None, None, false).await
    };
    let _ = timeout(REPLY_TIMEOUT.get(), restore).await;
}

/// Whether this connection has the [`FENCE_RIGHTS`]; `None` if Redis does not reply. It changes nothing:
/// Redis checks the right to a command first, and then refuses the invalid rule.
pub async fn may_manage_stream_users(connection: &RedisConnection) -> Option<bool> {
    let commands = [
        vec!["ACL", "USERS"],
        vec!["ACL", "LIST"],
        vec!["ACL", "DELUSER", STREAM_USER_PREFIX],
        vec!["ACL", "SETUSER", STREAM_USER_PREFIX, "no-such-rule"],
    ];
    let replies = connection.query_all(&commands).await?;
    let is_invalid =
        |reply: &RedisReply| matches!(reply, RedisReply::Error(text) if text.contains("modifier"));
    replies
        .iter()
        .try_fold(true, |all, reply| Some(all && (is_invalid(reply) || is_allowed(reply)?)))
}

/// These tests check which commands are sent. tests/redis checks what real servers make of them.
#[cfg(test)]
mod tests {
    use hive_election_api::examples::{INFO, replication_info};
    use hive_election_api::{HexId, RedisAddr};
    use hive_status::problem::{Code, Problem};

    use super::*;
    use crate::client::RedisAccess;
    use crate::mock_redis::MockRedis;
    use crate::task_context::TaskTarget;

    const USER: &str = "redis-hive-stream-0404040404040404040404040404040404040404";

    /// A local master with the stream of [`USER`], and a connection to it.
    async fn master(password: Option<&str>) -> (MockRedis, TaskContext) {
        let access = RedisAccess::fixed(password.map(|_| "hive".into()), password.map(Into::into));
        let (redis, mut context) = MockRedis::start(access).await;
        context.connection = context.connector.connect().await.ok();
        context.target = TaskTarget::Local { redis_timeout: Duration::ZERO };
        (context.run_id, context.replication) = (Some(INFO.run_id), Some(INFO));
        (redis, context)
    }

    fn changes(redis: &MockRedis) -> Vec<String> {
        let is_change = |it: &String| it.contains("USER ") || it.starts_with("CONFIG SET");
        redis.take_received().into_iter().filter(is_change).collect()
    }

    async fn advance(redis: &MockRedis, context: &mut TaskContext) -> Vec<String> {
        assert!(ReplicationFence::default().advance(context).await.is_ok());
        changes(redis)
    }

    #[tokio::test]
    async fn a_master_gets_a_user_for_its_stream_with_the_passwords_of_the_hive() {
        for (password, own_user, passwords) in [
            (Some("secret"), "user hive on #1 #2 +@all", Some("#1 #2")),
            (Some("secret"), "user hive off #1", None),
            (None, "user default on nopass", Some("nopass")),
            (None, "user default on #1", None),
        ] {
            let (redis, mut context) = master(password).await;
            redis.reply_list("ACL LIST", &["user redis-hive-stream-old on", own_user]);
            let mut expected = vec!["ACL DELUSER redis-hive-stream- redis-hive-stream-old".into()];
            let rights = STREAM_USER_RIGHTS.join(" ");
            expected.extend(
                passwords
                    .map(|it| format!("ACL SETUSER {USER} reset resetchannels on {it} {rights}")),
            );
            assert_eq!(advance(&redis, &mut context).await, expected);
            redis.reply("ACL DELUSER", "-NOPERM");
            let connection = context.connection.clone().unwrap();
            ReplicationFence::admit_replicas(&mut context, &connection).await;
            assert_eq!(changes(&redis), expected[..1], "the user could never be deleted");
        }
    }

    #[tokio::test]
    async fn the_stream_user_is_deleted_before_redis_can_get_another_stream() {
        let ((redis, mut context), mut fence) = (master(None).await, ReplicationFence::default());
        redis
            .reply_list("ACL LIST", &["user default on nopass", &format!("user {USER} on nopass")]);
        let delete = [format!("ACL DELUSER redis-hive-stream- {USER}")];
        assert!(fence.advance(&mut context).await.is_ok() && changes(&redis).is_empty());
        assert!(fence.prepare_order(&mut context).await.is_ok() && changes(&redis) == delete);
        context.replication = Some(replication_info(1, Some(2)));
        assert_eq!(advance(&redis, &mut context).await, delete);
        context.replication.as_mut().unwrap().upstream = Some(RedisAddr::DETACHED);
        assert!(advance(&redis, &mut context).await.is_empty());
        context.replication = Some(INFO);
        context.registry.set_unreachable_problem(Some(Problem::new(Code::CopyRights, &[&"", &""])));
        assert_eq!(advance(&redis, &mut context).await, delete);
        redis.reply("ACL LIST", "-BUSY");
        assert!(fence.prepare_order(&mut context).await.is_err());
    }

    #[tokio::test]
    async fn a_replica_logs_in_for_the_approved_stream_unless_the_master_lacks_its_user() {
        let (old, fenced) = ("redis-hive-stream-old", &*format!("CONFIG SET masteruser {USER}"));
        for (password, current, is_fenced, link_up, expected) in [
            (None, "", Some(true), true, &[fenced, "CONFIG SET masterauth none"][..]),
            (None, "", Some(true), false, &[]),
            (Some("secret"), "hive", Some(true), false, &[fenced]),
            (None, old, None, false, &[fenced]),
            (None, old, Some(false), true, &["CONFIG SET masteruser default"]),
            (None, "", None, true, &[]),
            (None, USER, Some(true), true, &[]),
        ] {
            let (redis, mut context) = master(password).await;
            redis.reply_list("CONFIG GET masteruser", &["masteruser", current]);
            redis.reply_list("CONFIG GET masterauth", &["masterauth", ""]);
            context.replication.insert(replication_info(1, Some(2))).link_up = link_up;
            context.approval = Some((INFO.run_id, Some(INFO.replid)));
            is_fenced.inspect(|it| context.registry.record_master_fence(INFO.replid, *it));
            assert_eq!(advance(&redis, &mut context).await, expected, "{current} {is_fenced:?}");
        }
    }

    #[tokio::test]
    async fn only_the_watched_master_of_a_stream_shows_whether_that_stream_is_fenced() {
        for (role, stream, user, is_fenced) in [
            ("master", INFO.replid, USER, Some(true)),
            ("master", INFO.replid, "default", Some(false)),
            ("slave", INFO.replid, "default", None),
            ("master", HexId([7; 20]), "default", None),
        ] {
            let (redis, mut context) = master(None).await;
            redis.reply_list("ACL USERS", &[user]);
            redis.reply_text("INFO", &format!("role:{role}\r\nmaster_replid:{stream}\r\n"));
            for expected in [None, is_fenced] {
                assert!(ReplicationFence::default().read_new_master(&mut context).await.is_ok());
                assert_eq!(context.registry.is_fenced(INFO.replid), expected, "{role} {user}");
                context.target = TaskTarget::Watched(RedisAddr::DETACHED);
            }
        }
    }

    #[test]
    fn a_step_is_repeated_for_a_new_input_or_after_its_interval() {
        let mut step = Repetition::default();
        step.record(1, false, Duration::ZERO);
        assert!(!step.is_due(&1) && step.is_due(&2));
        step.record(1, true, Duration::ZERO);
        assert!(step.is_due(&1));
    }

    #[tokio::test]
    async fn redis_gets_the_plain_login_back_for_a_sidecar_without_the_fence() {
        let (redis, context) = MockRedis::start(RedisAccess::none()).await;
        redis.reply_list("CONFIG GET", &["masteruser", USER]);
        restore_plain_login(context.connector).await;
        assert_eq!(changes(&redis), ["CONFIG SET masteruser default"]);
    }
}
