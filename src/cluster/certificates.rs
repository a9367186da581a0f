//! Makes the local Redis reload its certificates when their files change. Redis reads them only at
//! its start, so the whole cluster would stop on the day that they expire.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use blake2::{Blake2s256, Digest};
use hive_redis::client::{RedisConnection, RedisReply, TlsFiles};
use hive_secrets::{RELOAD_INTERVAL, read_small_file, reload_periodically};
use tokio::sync::watch;

use crate::local_redis::{NoReply, query};

/// `CONFIG SET` of this setting reloads all files, even if the value stays the same.
const SETTING: &str = "tls-cert-file";
const MAX_FILE_BYTES: usize = 1 << 20;

pub(crate) struct Certificates {
    /// A hash of all files.
    content: watch::Receiver<[u8; 32]>,
    /// The connection on which Redis was told of the present content.
    reloaded_on: Weak<RedisConnection>,
    is_refused: bool,
}

impl Certificates {
    pub fn start(files: TlsFiles) -> Certificates {
        let pair = files.pair.into_iter().flat_map(|(cert, key)| [cert, key]);
        let paths: Vec<PathBuf> = pair.chain([files.ca]).collect();
        let hash = move || -> [u8; 32] {
            let files = paths.iter().flat_map(|path| read_small_file(path, MAX_FILE_BYTES));
            files
                .fold(Blake2s256::new(), |hash, bytes| hash.chain_update(&*bytes))
                .finalize()
                .into()
        };
        let (sender, content) = watch::channel(hash());
        let has_changed = |old: &mut [u8; 32], new| std::mem::replace(old, new) != new;
        tokio::spawn(reload_periodically(RELOAD_INTERVAL, sender, hash, has_changed));
        Certificates { content, reloaded_on: Weak::new(), is_refused: false }
    }

    pub fn warning(&self) -> Option<String> {
        let text = "--redis-cert: Redis refuses the new certificates and keeps the old ones: its \
                    log names the wrong file";
        self.is_refused.then(|| text.to_owned())
    }

    /// Reloads if the files or the connection are new. The files may have changed while no sidecar
    /// was running.
    pub async fn apply(&mut self, redis: &Arc<RedisConnection>) -> Result<(), NoReply> {
        if self.content.borrow_and_update().has_changed() {
            self.reloaded_on = Weak::new();
        }
        if self.reloaded_on.ptr_eq(&Arc::downgrade(redis)) {
            return Ok(());
        }
        if let RedisReply::List(words) = query(redis, &["CONFIG", "GET", SETTING]).await?
            && let [_, path] = &words[..]
        {
            let reply = query(redis, &["CONFIG", "SET", SETTING, path]).await?;
            self.is_refused = !matches!(reply, RedisReply::Text(_));
        }
        self.reloaded_on = Arc::downgrade(redis);
        Ok(())
    }
}
