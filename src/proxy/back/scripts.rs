//! The texts of Lua scripts that clients sent. A session that runs a script by its SHA-1 can
//! continue on a master that has never seen it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use hive_net::lock;
use sha1_smol::Sha1;

/// Memory limit for texts and their index.
const MOST: usize = 1024 * 1024;
/// Longest text that is kept, so that one text cannot replace all others.
const LONGEST: usize = MOST / 4;
/// Approximate memory of a script besides its text.
const BESIDE: usize = 250;
/// Maximum number of missing texts to look for.
const WANTED: usize = 1024;

/// A script's SHA-1 as Redis writes it: 40 lower-case hex digits.
pub(crate) type Sha = [u8; 40];

/// Shared by all threads. The least recently used scripts are removed first.
#[derive(Default)]
pub(crate) struct Scripts {
    /// Most texts are already known. They are recognised by this hash, which costs a fifth of
    /// SHA-1. It has random keys, so that nobody can construct two texts with the same hash.
    hasher: RandomState,
    store: Mutex<Store>,
    /// Number of missing texts that have arrived.
    learned: AtomicU32,
}

#[derive(Default)]
struct Store {
    scripts: HashMap<u64, Script>,
    by_sha: HashMap<Sha, u64>,
    /// Scripts that were requested and are missing.
    wanted: BTreeSet<Sha>,
    /// Scripts by the time of their last use, oldest first.
    order: BTreeMap<u64, u64>,
    uses: u64,
    bytes: usize,
}

struct Script {
    text: Arc<[u8]>,
    sha: Sha,
    used: u64,
}

impl Scripts {
    /// Keeps a text, in the form in which it was sent to a master. Returns its SHA-1, unless it is too long.
    pub(crate) fn offer(&self, text: &[u8]) -> Option<Sha> {
        if text.len() > LONGEST {
            return None;
        }
        let key = self.hasher.hash_one(text);
        if let Some(script) = lock(&self.store).touch(key) {
            return Some(script.sha);
        }
        // Computed without the lock, which every thread may need.
        let sha = sha(text);
        let mut store = lock(&self.store);
        store.put(key, sha, text.into());
        if store.wanted.remove(&sha) {
            self.learned.fetch_add(1, Ordering::Relaxed);
        }
        Some(sha)
    }

    /// The text with this SHA-1.
    pub(crate) fn get(&self, sha: &Sha) -> Option<Arc<[u8]>> {
        let mut store = lock(&self.store);
        let key = store.by_sha.get(sha).copied()?;
        store.touch(key).map(|script| script.text.clone())
    }

    /// Whether all of these scripts are known.
    pub(crate) fn have(&self, shas: &[Sha]) -> bool {
        if shas.is_empty() {
            return true;
        }
        let store = lock(&self.store);
        shas.iter().all(|sha| store.by_sha.contains_key(sha))
    }

    /// The known ones of these scripts. The missing ones are looked for.
    pub(crate) fn known_of<'a>(&self, shas: impl IntoIterator<Item = &'a Sha>) -> Vec<Sha> {
        let mut store = lock(&self.store);
        let (known, wanted): (Vec<Sha>, Vec<Sha>) =
            shas.into_iter().copied().partition(|sha| store.by_sha.contains_key(sha));
        for sha in wanted {
            if store.wanted.len() >= WANTED {
                store.wanted.pop_first();
            }
            store.wanted.insert(sha);
        }
        known
    }

    /// Changes when a text arrives that was missing in [`Scripts::known_of`].
    pub(crate) fn learned(&self) -> u32 {
        self.learned.load(Ordering::Relaxed)
    }
}

impl Store {
    /// Records the use of a script, if it is known.
    fn touch(&mut self, key: u64) -> Option<&Script> {
        self.uses += 1;
        let script = self.scripts.get_mut(&key)?;
        self.order.remove(&std::mem::replace(&mut script.used, self.uses));
        self.order.insert(self.uses, key);
        Some(script)
    }

    fn put(&mut self, key: u64, sha: Sha, text: Arc<[u8]>) {
        self.uses += 1;
        let used = self.uses;
        self.bytes += text.len() + BESIDE;
        self.order.insert(used, key);
        self.by_sha.insert(sha, key);
        // Another thread may have added it in the meantime.
        if let Some(old) = self.scripts.insert(key, Script { text, sha, used }) {
            self.order.remove(&old.used);
            self.bytes -= old.text.len() + BESIDE;
        }
        while self.bytes > MOST && self.drop_oldest() {}
    }

    fn drop_oldest(&mut self) -> bool {
        let Some((_, key)) = self.order.pop_first() else { return false };
        if let Some(script) = self.scripts.remove(&key) {
            self.by_sha.remove(&script.sha);
            self.bytes -= script.text.len() + BESIDE;
        }
        true
    }
}

fn sha(text: &[u8]) -> Sha {
    let mut hex = [b'0'; 40];
    let digest = Sha1::from(text).digest().bytes();
    for (two, byte) in hex.chunks_exact_mut(2).zip(digest) {
        for (digit, half) in two.iter_mut().zip([byte >> 4, byte & 15]) {
            *digit = if half < 10 { b'0' + half } else { b'a' + half - 10 };
        }
    }
    hex
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `SCRIPT LOAD "return 1"` answers.
    const RETURN_1: &Sha = b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

    #[test]
    fn a_text_is_found_by_the_sha_that_redis_gives_it() {
        let scripts = Scripts::default();
        assert!(scripts.get(RETURN_1).is_none());
        scripts.offer(b"return 1");
        assert_eq!(scripts.get(RETURN_1).as_deref(), Some(&b"return 1"[..]));
        assert!(scripts.have(&[*RETURN_1]) && !scripts.have(&[*RETURN_1, [b'0'; 40]]));
    }

    #[test]
    fn the_least_recently_used_go_first_and_the_bytes_stay_within_bounds() {
        let text = |n: usize| format!("{n:010000}").into_bytes();
        let scripts = Scripts::default();
        for n in 0..1_000 {
            scripts.offer(&text(n));
            assert!(scripts.get(&sha(&text(0))).is_some(), "in use all the time, after {n}");
            assert!(lock(&scripts.store).bytes <= MOST);
        }
        let kept: Vec<_> = (1..1_000).filter(|n| scripts.get(&sha(&text(*n))).is_some()).collect();
        assert_eq!(kept, (1_000 - kept.len()..1_000).collect::<Vec<_>>(), "the newest");
        assert!((95..105).contains(&kept.len()), "{}", kept.len());
        let store = lock(&scripts.store);
        assert_eq!(store.order.len(), store.scripts.len());
        assert_eq!(store.by_sha.len(), store.scripts.len());
        assert_eq!(store.bytes, store.scripts.len() * (10_000 + BESIDE));
    }

    #[test]
    fn who_asks_for_a_text_that_is_not_here_learns_when_it_is() {
        let scripts = Scripts::default();
        scripts.offer(b"return 2");
        assert_eq!(scripts.learned(), 0, "nobody has asked");
        assert!(scripts.known_of([RETURN_1]).is_empty());
        scripts.offer(b"return 1");
        assert_eq!(scripts.learned(), 1);
        assert_eq!(scripts.known_of([RETURN_1, &[b'0'; 40]]), [*RETURN_1]);
        for n in 0..2 * WANTED {
            scripts.known_of([&sha(&n.to_be_bytes())]);
        }
        assert_eq!(lock(&scripts.store).wanted.len(), WANTED);
    }

    #[test]
    fn the_same_again_takes_no_room_and_a_huge_one_is_not_kept() {
        let scripts = Scripts::default();
        (0..10).for_each(|_| assert!(scripts.offer(b"return 1").is_some()));
        let huge = vec![b'x'; LONGEST + 1];
        scripts.offer(&huge);
        assert!(scripts.get(&sha(&huge)).is_none());
        assert_eq!(lock(&scripts.store).bytes, 8 + BESIDE);
    }
}
