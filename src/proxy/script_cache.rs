//! A cache of the Lua scripts that clients have sent. With it, a session that runs a script by its
//! SHA-1 can continue on a master that has never seen the script.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use hive_net::lock;
use sha1_smol::Sha1;

/// Memory limit for texts and their index.
const MAX_SCRIPT_CACHE_BYTES: usize = 1024 * 1024;
/// Longest text that is cached, so that one script cannot evict all others.
const MAX_SCRIPT_BYTES: usize = MAX_SCRIPT_CACHE_BYTES / 4;
/// Approximate memory that a cached script needs besides its text.
const SCRIPT_OVERHEAD_BYTES: usize = 250;
/// Limit on the SHA-1s that are remembered as missing, because clients can invent any number.
const MAX_MISSING_SCRIPTS: usize = 1024;

/// A script's SHA-1 as Redis writes it: 40 lower-case hex digits.
pub(crate) type ScriptSha = [u8; 40];

/// The cache that all workers share. When it is full, the least recently used scripts are evicted.
#[derive(Default)]
pub(crate) struct ScriptCache {
    /// Hashes script texts for the lookup in the cache. Most texts that clients send are cached
    /// already, and this hash finds them at a fifth of the cost of SHA-1. Its keys are random, so
    /// that a client cannot construct two texts with the same hash.
    hasher: RandomState,
    lru: Mutex<ScriptLru>,
    /// Counts the scripts that were missing and have arrived since.
    resolved_misses: AtomicU32,
}

impl ScriptCache {
    /// Caches the text of a script and returns its SHA-1. `None` if the text is too long.
    pub(crate) fn insert(&self, text: &[u8]) -> Option<ScriptSha> {
        if text.len() > MAX_SCRIPT_BYTES {
            return None;
        }
        let key = self.hasher.hash_one(text);
        if let Some(script) = lock(&self.lru).touch(key) {
            return Some(script.sha);
        }
        // SHA-1 is slow, so it is computed without the lock, which every worker may need.
        let sha = script_sha(text);
        let mut lru = lock(&self.lru);
        lru.insert(key, sha, text.into());
        if lru.missing.remove(&sha) {
            self.resolved_misses.fetch_add(1, Ordering::Relaxed);
        }
        Some(sha)
    }

    pub(crate) fn get(&self, sha: &ScriptSha) -> Option<Arc<[u8]>> {
        let mut lru = lock(&self.lru);
        let key = lru.by_sha.get(sha).copied()?;
        lru.touch(key).map(|script| script.text.clone())
    }

    pub(crate) fn contains_all(&self, shas: &[ScriptSha]) -> bool {
        if shas.is_empty() {
            return true;
        }
        let lru = lock(&self.lru);
        shas.iter().all(|sha| lru.by_sha.contains_key(sha))
    }

    /// Returns the scripts that are cached, and remembers the others as missing.
    pub(crate) fn filter_cached<'a>(
        &self,
        shas: impl IntoIterator<Item = &'a ScriptSha>,
    ) -> Vec<ScriptSha> {
        let mut lru = lock(&self.lru);
        let (cached, missing): (Vec<ScriptSha>, Vec<ScriptSha>) =
            shas.into_iter().copied().partition(|sha| lru.by_sha.contains_key(sha));
        for sha in missing {
            if lru.missing.len() >= MAX_MISSING_SCRIPTS {
                lru.missing.pop_first();
            }
            lru.missing.insert(sha);
        }
        cached
    }

    /// A counter that grows whenever a client sends a script that [`ScriptCache::filter_cached`]
    /// had found missing.
    pub(crate) fn resolved_misses(&self) -> u32 {
        self.resolved_misses.load(Ordering::Relaxed)
    }
}

#[derive(Default)]
struct ScriptLru {
    scripts: HashMap<u64, CachedScript>,
    by_sha: HashMap<ScriptSha, u64>,
    /// Scripts that were requested and are missing.
    missing: BTreeSet<ScriptSha>,
    /// The key of each script by its `last_use`, so that the first entry is evicted next.
    by_last_use: BTreeMap<u64, u64>,
    use_counter: u64,
    bytes: usize,
}

struct CachedScript {
    text: Arc<[u8]>,
    sha: ScriptSha,
    last_use: u64,
}

impl ScriptLru {
    /// Marks a script as the most recently used one, if it is cached.
    fn touch(&mut self, key: u64) -> Option<&CachedScript> {
        self.use_counter += 1;
        let script = self.scripts.get_mut(&key)?;
        self.by_last_use.remove(&std::mem::replace(&mut script.last_use, self.use_counter));
        self.by_last_use.insert(self.use_counter, key);
        Some(script)
    }

    fn insert(&mut self, key: u64, sha: ScriptSha, text: Arc<[u8]>) {
        self.use_counter += 1;
        let last_use = self.use_counter;
        self.bytes += text.len() + SCRIPT_OVERHEAD_BYTES;
        self.by_last_use.insert(last_use, key);
        self.by_sha.insert(sha, key);
        // Another worker may have added the script while its SHA-1 was computed.
        if let Some(old) = self.scripts.insert(key, CachedScript { text, sha, last_use }) {
            self.by_last_use.remove(&old.last_use);
            self.bytes -= old.text.len() + SCRIPT_OVERHEAD_BYTES;
        }
        while self.bytes > MAX_SCRIPT_CACHE_BYTES && self.evict_oldest() {}
    }

    fn evict_oldest(&mut self) -> bool {
        let Some((_, key)) = self.by_last_use.pop_first() else { return false };
        if let Some(script) = self.scripts.remove(&key) {
            self.by_sha.remove(&script.sha);
            self.bytes -= script.text.len() + SCRIPT_OVERHEAD_BYTES;
        }
        true
    }
}

fn script_sha(text: &[u8]) -> ScriptSha {
    let hex = Sha1::from(text).digest().to_string();
    hex.as_bytes().try_into().unwrap_or([b'0'; 40])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reply of Redis to `SCRIPT LOAD "return 1"`.
    const RETURN_1_SHA: &ScriptSha = b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

    #[test]
    fn a_text_is_found_by_the_sha_that_redis_gives_it() {
        let scripts = ScriptCache::default();
        assert!(scripts.get(RETURN_1_SHA).is_none());
        scripts.insert(b"return 1");
        assert_eq!(scripts.get(RETURN_1_SHA).as_deref(), Some(&b"return 1"[..]));
        assert!(
            scripts.contains_all(&[*RETURN_1_SHA])
                && !scripts.contains_all(&[*RETURN_1_SHA, [b'0'; 40]])
        );
    }

    #[test]
    fn the_least_recently_used_go_first_and_the_bytes_stay_within_bounds() {
        let text = |n: usize| format!("{n:010000}").into_bytes();
        let scripts = ScriptCache::default();
        for n in 0..1_000 {
            scripts.insert(&text(n));
            assert!(
                scripts.get(&script_sha(&text(0))).is_some(),
                "the used script stays after {n}"
            );
            assert!(lock(&scripts.lru).bytes <= MAX_SCRIPT_CACHE_BYTES);
        }
        let cached: Vec<_> =
            (1..1_000).filter(|n| scripts.get(&script_sha(&text(*n))).is_some()).collect();
        assert_eq!(
            cached,
            (1_000 - cached.len()..1_000).collect::<Vec<_>>(),
            "the newest scripts stay"
        );
        assert!((95..105).contains(&cached.len()), "{}", cached.len());
        let lru = lock(&scripts.lru);
        assert_eq!(lru.by_last_use.len(), lru.scripts.len());
        assert_eq!(lru.by_sha.len(), lru.scripts.len());
        assert_eq!(lru.bytes, lru.scripts.len() * (10_000 + SCRIPT_OVERHEAD_BYTES));
    }

    #[test]
    fn the_arrival_of_a_missing_script_is_counted() {
        let scripts = ScriptCache::default();
        scripts.insert(b"return 2");
        assert_eq!(scripts.resolved_misses(), 0, "no script was missing");
        assert!(scripts.filter_cached([RETURN_1_SHA]).is_empty());
        scripts.insert(b"return 1");
        assert_eq!(scripts.resolved_misses(), 1);
        assert_eq!(scripts.filter_cached([RETURN_1_SHA, &[b'0'; 40]]), [*RETURN_1_SHA]);
        for n in 0..2 * MAX_MISSING_SCRIPTS {
            scripts.filter_cached([&script_sha(&n.to_be_bytes())]);
        }
        assert_eq!(lock(&scripts.lru).missing.len(), MAX_MISSING_SCRIPTS);
    }

    #[test]
    fn duplicates_use_no_memory_and_huge_scripts_are_not_cached() {
        let scripts = ScriptCache::default();
        (0..10).for_each(|_| assert!(scripts.insert(b"return 1").is_some()));
        let huge = vec![b'x'; MAX_SCRIPT_BYTES + 1];
        scripts.insert(&huge);
        assert!(scripts.get(&script_sha(&huge)).is_none());
        assert_eq!(lock(&scripts.lru).bytes, 8 + SCRIPT_OVERHEAD_BYTES);
    }
}
