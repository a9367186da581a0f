//! `--users-file`: gives the local Redis the users of the file, and removes all others. Redis does
//! not replicate users, so each sidecar does this for its own Redis, before it opens it.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use hive_redis::UsersFile;
use hive_redis::client::{RedisConnection, RedisReply};
use tokio::sync::watch;

use crate::identity::ClusterName;
use crate::local_redis::{NoReply, query};

pub(crate) struct Users {
    name: ClusterName,
    own_user: Option<String>,
    file: watch::Receiver<Arc<UsersFile>>,
    /// The newest version of the file without an error, which a restarted Redis gets.
    last_good: Option<Arc<UsersFile>>,
    /// The connection on which the present version of the file was applied.
    applied_on: Weak<RedisConnection>,
    error: Option<String>,
}

impl Users {
    pub fn start(path: PathBuf, name: ClusterName, own_user: Option<String>) -> Users {
        let file = UsersFile::watch(path, own_user.clone());
        Users { name, own_user, file, last_good: None, applied_on: Weak::new(), error: None }
    }

    pub fn warning(&self) -> Option<String> {
        self.error.as_ref().map(|error| format!("--users-file: {error}"))
    }

    /// Applies the file if it or the connection is new. After an error no user is removed.
    pub async fn apply(&mut self, redis: &Arc<RedisConnection>) -> Result<(), NoReply> {
        if self.file.has_changed().unwrap_or(false) {
            self.applied_on = Weak::new();
        }
        if self.applied_on.ptr_eq(&Arc::downgrade(redis)) {
            return Ok(());
        }
        let newest = self.file.borrow_and_update().clone();
        let mut error = newest.errors.first().cloned();
        let file = self.last_good.clone().filter(|_| error.is_some()).unwrap_or(newest);
        let mut listed = vec!["default"];
        listed.extend(self.own_user.as_deref());
        for (user, command) in file.commands() {
            listed.push(user);
            // An error of Redis may quote a password, so it is not shown.
            if self.name.shard_of_user(user).is_some() {
                error.get_or_insert(format!("the user {user} belongs to the replication"));
            } else if !matches!(query(redis, &command).await?, RedisReply::Text(_)) {
                error.get_or_insert(format!("Redis refuses the rules of the user {user}"));
            }
        }
        if error.is_none() {
            if let RedisReply::List(users) = query(redis, &["ACL", "USERS"]).await? {
                let unlisted = users.iter().filter(|user| !listed.contains(&user.as_str()));
                for user in unlisted.filter(|user| self.name.shard_of_user(user).is_none()) {
                    query(redis, &["ACL", "DELUSER", user]).await?;
                }
            }
            self.last_good = Some(file.clone());
        }
        (self.error, self.applied_on) = (error, Arc::downgrade(redis));
        Ok(())
    }
}
