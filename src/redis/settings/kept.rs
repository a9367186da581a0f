//! What the election keeps in a Redis: a text in a setting that has no effect outside of a Redis Cluster. It stays
//! through `FLUSHALL` and changes of the role, and is gone with the process.

use std::fmt::Write as _;

use hive_election::{Epoch, Id, Input, Kept, KeptCopy, KeptSync, RunId, Term};
use hive_status::problem::{Code, Problem};

use super::values;
use crate::client::Link;
use crate::connection::attend::{Attended, Interrupted};
use crate::connection::keeper::{Charge, Keeper};

/// The second one is for Redis 6.2, which lacks the first. Newer servers limit its length.
const SETTINGS: [&str; 2] = ["cluster-announce-hostname", "cluster-announce-ip"];
const FORMAT: &str = "redis-hive-1";
/// The most characters of a host name.
const TEXT_MAX: usize = 255;
/// The first number after `sync`: the copy counts, and no other one does. 0: it counts; 1: it does not.
const ALONE: u32 = 2;
/// How often the question is put again when something else comes in between.
const TRIES: u32 = 8;

/// The text to store in a Redis, valid for one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keep {
    pub run_id: RunId,
    pub kept: Kept,
}

/// `redis-hive-1.run-ID.epoch-7.copy-ID-6.next-ID-7.root-LINEAGE`, with `--sync-replicas` also `.sync-0-1-1`. A host name
/// has letters, digits, dots and hyphens. Readers ignore what they do not know.
fn write(run_id: RunId, kept: &Kept) -> String {
    let mut text = format!("{FORMAT}.run-{run_id}.epoch-{}", kept.epoch);
    for (name, copy) in [("copy", kept.copy), ("next", kept.next)] {
        if let Some(KeptCopy { replid, term, .. }) = copy {
            let _ = write!(text, ".{name}-{replid}-{}", term.number());
        }
    }
    if let Some(KeptSync { lost, alone, spared, needed }) = kept.sync {
        let counts = if alone { ALONE } else { u32::from(lost) };
        let _ = write!(text, ".sync-{counts}-{spared}-{needed}");
    }
    let root = |copy: Option<KeptCopy>| copy.and_then(|copy| copy.root);
    let (present, next) = (root(kept.copy), root(kept.next));
    // Nearly always both are the same. If there is room for one only, the present copy is about to be replaced.
    let roots = [("onto", next.filter(|_| next != present)), ("root", present)];
    for (name, root) in roots.into_iter().filter_map(|(name, root)| Some((name, root?))) {
        let field = format!(".{name}-{}", short(root));
        if text.len() + field.len() > TEXT_MAX {
            break;
        }
        text += &field;
    }
    text
}

/// `None`: not such a text, or one of another run, because `CONFIG REWRITE` saves it with the other settings.
fn parse(text: &str, run_id: RunId) -> Option<Kept> {
    let mut parts = text.split('.');
    if parts.next() != Some(FORMAT) {
        return None;
    }
    let fields: Vec<(&str, &str)> = parts.filter_map(|part| part.split_once('-')).collect();
    let find = |name| fields.iter().find(|(known, _)| *known == name).map(|(_, value)| *value);
    let epoch = |text: &str| text.parse().ok().map(Epoch).filter(|epoch| *epoch < Epoch::MAX);
    let copy = |name, root| {
        let (id, term) = find(name)?.split_once('-')?;
        Some(KeptCopy { replid: Id::parse(id)?, term: Term::of(term.parse().ok()?), root })
    };
    let same = find("run").and_then(Id::parse) == Some(run_id);
    let sync = || {
        let mut numbers = find("sync")?.split('-').map(|text| text.parse::<u32>().ok());
        let mut next = || numbers.next().flatten();
        let counts = next()?;
        let (lost, alone) = (![0, ALONE].contains(&counts), counts == ALONE);
        Some(KeptSync { lost, alone, spared: next()?, needed: next()? })
    };
    let root = find("root").and_then(long);
    let (copy, next) = (copy("copy", root), copy("next", find("onto").and_then(long).or(root)));
    let kept = Kept { epoch: epoch(find("epoch")?)?, copy, next, sync: sync() };
    same.then_some(kept)
}

/// The digits of a shortened id: five bits each.
const RADIX: u32 = 32;
/// So many bytes of an id make [`DIGITS`] whole digits.
const BYTES: usize = 5;
const DIGITS: usize = 8;

/// An id in 32 characters instead of 40.
fn short(id: Id) -> String {
    let digits = id.0.chunks_exact(BYTES).flat_map(|bytes| {
        let number = bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        (0..DIGITS).rev().map(move |at| (number >> (at * 5)) as u32 % RADIX)
    });
    digits.filter_map(|digit| char::from_digit(digit, RADIX)).collect()
}

fn long(text: &str) -> Option<Id> {
    let mut id = Id::NONE;
    let digits = text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let whole = digits && text.len() == id.0.len() / BYTES * DIGITS;
    for (at, bytes) in id.0.chunks_exact_mut(BYTES).enumerate().filter(|_| whole) {
        let digits = text.get(at * DIGITS..(at + 1) * DIGITS)?;
        let number = u64::from_str_radix(digits, RADIX).ok()?;
        bytes.copy_from_slice(number.to_be_bytes().get(size_of::<u64>() - BYTES..)?);
    }
    whole.then_some(id)
}

/// The text in the Redis of this run. The outer `None`: no answer came.
pub async fn read(link: &Link, run_id: RunId) -> Option<Option<Kept>> {
    for setting in SETTINGS {
        if let Some(text) = values::text_of(link, setting).await? {
            return Some(parse(&text, run_id));
        }
    }
    Some(None)
}

async fn store(link: &Link, text: &str) -> Option<Result<(), String>> {
    let [setting, older] = SETTINGS;
    match values::set(link, setting, text).await? {
        Ok(()) => Some(Ok(())),
        Err(_) => values::set(link, older, text).await,
    }
}

impl Keeper {
    /// Reads the text of a new run before anything else is reported of it. `false`: the keeper was stopped.
    pub(crate) async fn read_kept(&mut self, run_id: RunId) -> bool {
        for _ in 0..TRIES {
            let Some(link) = self.link.clone().filter(|_| self.kept_of != Some(run_id)) else {
                return true;
            };
            let ask = async move { read(&link, run_id).await };
            match self.await_answer(ask).await {
                Attended::Done(Some(kept)) => {
                    self.kept_of = Some(run_id);
                    let own = matches!(self.charge, Charge::Local(_));
                    self.send(Input::Kept { run_id, kept, own }).await;
                }
                Attended::Interrupted => {}
                Attended::Done(None) | Attended::Late => return true,
                Attended::Stop => return false,
            }
        }
        true
    }

    /// Stores the wanted text in this run. If Redis refuses, this is not repeated: a restarted sidecar then knows no
    /// terms, and copies are compared by offset.
    pub(crate) async fn set_kept(&mut self) -> Result<(), Interrupted> {
        let Some(keep) = self.keep.filter(|keep| self.run == Some(keep.run_id)) else {
            return Ok(());
        };
        let refused = self.keeps_nothing == Some(keep.run_id);
        let Some(link) = self.link.clone().filter(|_| !refused) else { return Ok(()) };
        let text = write(keep.run_id, &keep.kept);
        let set = async move { store(&link, &text).await };
        let Some(result) = self.ask(set).await?.flatten() else { return Ok(()) };
        if let Err(reason) = result {
            tracing::debug!(%reason, "this Redis does not keep the term of its copy");
            if keep.kept.sync.is_some() {
                let redis = format!("The Redis at {}", self.dialer.endpoint);
                let parts: [&dyn std::fmt::Display; 3] = [&redis, &SETTINGS[0], &reason];
                self.board.warn(Problem::new(Code::SettingRefused, &parts));
            }
            self.keeps_nothing = Some(keep.run_id);
        } else if keep.kept.sync.is_some() && matches!(self.charge, Charge::Local(_)) {
            let kept = Some(keep.kept);
            self.send(Input::Kept { run_id: keep.run_id, kept, own: true }).await;
        }
        self.keep = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(byte: u8) -> Id {
        Id([byte; 20])
    }

    fn copy(byte: u8, term: Term, root: Option<Id>) -> Option<KeptCopy> {
        Some(KeptCopy { replid: id(byte), term, root })
    }

    #[test]
    fn what_is_written_is_read_for_the_same_run_only() {
        let (here, there) = (Some(id(200)), Some(id(9)));
        let restored = Term { restores: 2, epoch: Epoch(7) };
        let whole = Kept {
            epoch: Epoch(7),
            copy: copy(2, Term::of(6), here),
            next: copy(3, restored, here),
            sync: Some(KeptSync { lost: true, alone: false, spared: 1, needed: 2 }),
        };
        for kept in [
            whole,
            Kept { copy: copy(2, Term::of(6), None), next: None, ..whole },
            Kept { next: copy(3, Term::of(7), there), sync: None, ..whole },
            Kept { copy: copy(2, Term::of(6), None), next: copy(3, restored, there), ..whole },
            Kept { copy: None, next: None, sync: None, ..whole },
            Kept {
                sync: Some(KeptSync { lost: false, alone: true, spared: 1, needed: 1 }),
                ..whole
            },
        ] {
            let text = write(id(1), &kept);
            assert_eq!(parse(&text, id(1)), Some(kept), "{text}");
            assert_eq!(parse(&text, id(9)), None, "{text}");
        }
        for strange in
            ["", "10.0.0.1", "redis-hive-1", "redis-hive-1.run-.epoch-1", "redis-hive-2.run"]
        {
            assert_eq!(parse(strange, id(1)), None);
        }
    }

    /// A sidecar of an older version wrote it.
    #[test]
    fn a_text_without_a_lineage_is_read() {
        let text = format!("redis-hive-1.run-{}.epoch-7.copy-{}-6", id(1), id(2));
        let kept = parse(&text, id(1)).and_then(|kept| kept.copy);
        assert_eq!(kept, copy(2, Term::of(6), None));
        for strange in ["", "0", &"z".repeat(32), &"é".repeat(16), &"+1234567".repeat(4)] {
            assert_eq!(long(strange), None, "{strange}");
        }
    }

    /// Servers refuse a longer one.
    #[test]
    fn the_longest_text_fits_a_host_name() {
        let most = Epoch(u64::MAX);
        let sync = Some(KeptSync { lost: true, alone: false, spared: u32::MAX, needed: u32::MAX });
        let (old, new) = (Term::of(u64::MAX), Term { restores: 999, epoch: Epoch(999_999_999) });
        let kept = |epoch, term, sync| {
            let copy = copy(255, term, Some(id(255)));
            let text = write(id(255), &Kept { epoch, copy, next: copy, sync });
            assert!(text.len() <= TEXT_MAX, "{}", text.len());
            assert!(text.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c)), "{text}");
            text
        };
        kept(most, old, sync);
        let sync = Some(KeptSync { lost: true, alone: false, spared: 99, needed: 99 });
        assert!(kept(new.epoch, new, sync).contains(".root-"), "a lineage fits after 999 restores");
    }
}
