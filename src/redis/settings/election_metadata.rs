//! Stores the election's metadata (epoch, terms, lineage) in a Redis, so that a restarted sidecar
//! finds it again.
//!
//! The metadata is a text in a setting that has no effect outside of a Redis Cluster. It survives
//! `FLUSHALL` and changes of the role, and it is lost together with the data when Redis ends. Newer
//! sidecars must be able to read the text of older ones.

use std::fmt::Write as _;

use hive_election_api::{
    Epoch, HexId, Input, RunId, StoredCopy, StoredMetadata, StoredSyncState, Term,
};
use hive_status::problem::{Code, Problem};
use tokio::time::Instant;

use super::{set_setting, try_get_setting};
use crate::client::RedisConnection;
use crate::task_context::{TaskContext, WaitInterrupted, WaitResult};
use crate::timing::SETTINGS_CHECK_INTERVAL;

/// Settings without effect outside of Redis Cluster, in which the metadata can be stored as text.
/// Redis 6.2 lacks the first, and newer servers limit the length of the second.
const METADATA_SETTINGS: [&str; 2] = ["cluster-announce-hostname", "cluster-announce-ip"];
const METADATA_FORMAT: &str = "redis-hive-1";
/// The maximum length of a host name. Redis refuses a longer text.
const MAX_METADATA_LEN: usize = 255;
/// In the stored text, the field `.sync-A-B-C` has this value as `A` if
/// `StoredSyncState::only_copy` is set. Otherwise `A` is 1 if `lost` is set, and 0 if not.
const SYNC_ONLY_COPY: u32 = 2;
/// How often reading the metadata is attempted if commands for the task keep interrupting it.
const MAX_READ_ATTEMPTS: u32 = 8;

/// The id of a lineage is written in base 32, because its 40 hex digits would not fit into
/// `MAX_METADATA_LEN` beside the other fields.
const ID_RADIX: u32 = 32;
/// This many bytes give exactly [`ID_GROUP_DIGITS`] digits in base 32.
const ID_GROUP_BYTES: usize = 5;
const ID_GROUP_DIGITS: usize = 8;

/// The part of a connection task that reads and stores the metadata.
#[derive(Default)]
pub(crate) struct MetadataStore {
    /// The Redis process whose metadata was read.
    read_run: Option<RunId>,
    /// The Redis process that has refused to store metadata, and when.
    refusal: Option<(RunId, Instant)>,
}

impl MetadataStore {
    /// Reads and reports the metadata of a new Redis process. The election needs the metadata
    /// before the first state of that process. Returns `false` if the task has to end.
    pub async fn read_once(&mut self, context: &mut TaskContext, run_id: RunId) -> bool {
        for _ in 0..MAX_READ_ATTEMPTS {
            let is_due = self.read_run != Some(run_id);
            let Some(connection) = context.connection.clone().filter(|_| is_due) else { break };
            match context.await_reply(read_text(&connection)).await {
                WaitResult::Done(Some(text)) => {
                    self.read_run = Some(run_id);
                    let metadata = parse_metadata(&text, run_id);
                    context.configured_min_replicas = metadata.map(|_| parse_min_replicas(&text));
                    let is_local = context.is_local();
                    context.send_input(Input::MetadataRead { run_id, metadata, is_local }).await;
                }
                WaitResult::Interrupted => {}
                WaitResult::Done(None) | WaitResult::TimedOut => break,
                WaitResult::Stopped => return false,
            }
        }
        true
    }

    /// Stores the pending metadata if it is for the connected Redis process. A refusal is reported,
    /// and the attempt repeated later: a restarted sidecar would find no metadata there, and so
    /// could rank its copy only by its size.
    pub async fn store_pending(
        &mut self,
        context: &mut TaskContext,
    ) -> Result<(), WaitInterrupted> {
        let (Some((run_id, metadata)), Some(connection)) =
            (context.pending_metadata, context.connection.clone())
        else {
            return Ok(());
        };
        let refused_at = self.refusal.filter(|(it, _)| *it == run_id).map(|(_, at)| at);
        if context.run_id != Some(run_id)
            || refused_at.is_some_and(|at| at.elapsed() < SETTINGS_CHECK_INTERVAL)
        {
            return Ok(());
        }
        let min_replicas = context.configured_min_replicas.unwrap_or(0);
        let text = with_min_replicas(encode_metadata(run_id, &metadata), min_replicas);
        let write = write_metadata(&connection, &text);
        let Some(result) = context.try_query(write).await?.flatten() else { return Ok(()) };
        if let Err(reason) = result {
            tracing::debug!(%reason, "this Redis does not keep the term of its copy");
            // The node of a watched master reports the refusal itself.
            if context.is_local() {
                context.registry.add_warning(Problem::new(Code::MetadataRefused, &[&reason]));
            }
            self.refusal = Some((run_id, Instant::now()));
            return Ok(());
        }
        if self.refusal.take().is_some() && context.is_local() {
            context.registry.remove_warnings(|problem| problem.code == Code::MetadataRefused);
        }
        if metadata.sync.is_some() && context.is_local() {
            let metadata = Some(metadata);
            context.send_input(Input::MetadataRead { run_id, metadata, is_local: true }).await;
        }
        context.pending_metadata = None;
        Ok(())
    }
}

/// Reads the metadata of the Redis process with this run id. Returns `Some(None)` if it has none,
/// and `None` if Redis does not reply.
pub(crate) async fn read_metadata(
    connection: &RedisConnection,
    run_id: RunId,
) -> Option<Option<StoredMetadata>> {
    Some(parse_metadata(&read_text(connection).await?, run_id))
}

/// Reads the stored text, which may be empty. Returns `None` if Redis does not reply.
async fn read_text(connection: &RedisConnection) -> Option<String> {
    for setting in METADATA_SETTINGS {
        if let Some(text) = try_get_setting(connection, setting).await? {
            return Some(text);
        }
    }
    Some(String::new())
}

/// Adds the `min-replicas-to-write` with which Redis has started, if it has one. A restarted sidecar
/// could not tell it from a number that a leader has set.
fn with_min_replicas(text: String, replicas: u32) -> String {
    let longer = format!("{text}.min-{replicas}");
    if replicas > 0 && longer.len() <= MAX_METADATA_LEN { longer } else { text }
}

fn parse_min_replicas(text: &str) -> u32 {
    text.split('.').find_map(|field| field.strip_prefix("min-")?.parse().ok()).unwrap_or(0)
}

async fn write_metadata(connection: &RedisConnection, text: &str) -> Option<Result<(), String>> {
    let [setting, legacy_setting] = METADATA_SETTINGS;
    match set_setting(connection, setting, text).await? {
        Ok(()) => Some(Ok(())),
        Err(_) => set_setting(connection, legacy_setting, text).await,
    }
}

/// Writes `redis-hive-1.run-ID.epoch-7.copy-ID-6.next-ID-7.root-LINEAGE`, with `--sync-replicas`
/// also `.sync-0-1-1.w-0-7`, and after a site takeover `.over-1`.
/// The text must be a valid host name: letters, digits, dots and hyphens.
/// Readers ignore fields that they do not know.
fn encode_metadata(run_id: RunId, metadata: &StoredMetadata) -> String {
    let mut text = format!("{METADATA_FORMAT}.run-{run_id}.epoch-{}", metadata.epoch);
    for (name, copy) in [("copy", metadata.copy), ("next", metadata.next_copy)] {
        if let Some(StoredCopy { replid, term, .. }) = copy {
            let _ = write!(text, ".{name}-{replid}-{}", term.to_number());
        }
    }
    if let Some(sync) = metadata.sync {
        let StoredSyncState { lost, only_copy, tolerated_losses, required_copies, last_write } =
            sync;
        let sync_state = if only_copy { SYNC_ONLY_COPY } else { u32::from(lost) };
        let _ = write!(text, ".sync-{sync_state}-{tolerated_losses}-{required_copies}");
        if last_write != Term::default() {
            let _ = write!(text, ".w-{}-{}", last_write.data_version, last_write.epoch);
        }
    }
    // Abandoned data has no `copy`, so there is room for this.
    if metadata.is_abandoned {
        text += ".void-1";
    }
    let site_takeovers = format!(".over-{}", metadata.site_takeovers);
    if metadata.site_takeovers > 0 && text.len() + site_takeovers.len() <= MAX_METADATA_LEN {
        text += &site_takeovers;
    }
    let lineage = |copy: Option<StoredCopy>| copy.and_then(|copy| copy.lineage);
    let (current, next) = (lineage(metadata.copy), lineage(metadata.next_copy));
    // The current copy (`root`) and the next copy (`onto`) nearly always have the same lineage. If
    // they differ and only one fits into the text, the next copy's lineage is written, because the
    // current data is about to be replaced.
    let lineages = [("onto", next.filter(|_| next != current)), ("root", current)];
    for (name, lineage) in lineages.into_iter().filter_map(|(name, lineage)| Some((name, lineage?)))
    {
        let field = format!(".{name}-{}", encode_base32_id(lineage));
        if text.len() + field.len() > MAX_METADATA_LEN {
            break;
        }
        text += &field;
    }
    text
}

/// Parses the text that `encode_metadata` writes. Returns `None` for any other text, and for the
/// metadata of another Redis process: `CONFIG REWRITE` saves the text with the other settings, so
/// the text can outlive the data.
fn parse_metadata(text: &str, run_id: RunId) -> Option<StoredMetadata> {
    let mut parts = text.split('.');
    if parts.next() != Some(METADATA_FORMAT) {
        return None;
    }
    let fields: Vec<(&str, &str)> = parts.filter_map(|part| part.split_once('-')).collect();
    let find = |name| fields.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
    let epoch = |text: &str| text.parse().ok().map(Epoch).filter(|epoch| *epoch < Epoch::MAX);
    let copy = |name, lineage| {
        let (id, term) = find(name)?.split_once('-')?;
        Some(StoredCopy {
            replid: HexId::parse(id)?,
            term: Term::from_number(term.parse().ok()?),
            lineage,
        })
    };
    let same_run = find("run").and_then(HexId::parse) == Some(run_id);
    let last_write = || {
        let (restores, written_in) = find("w")?.split_once('-')?;
        Some(Term { data_version: restores.parse().ok()?, epoch: epoch(written_in)? })
    };
    let sync = || {
        let mut numbers = find("sync")?.split('-').map(|text| text.parse::<u32>().ok());
        let mut next = || numbers.next().flatten();
        let sync_state = next()?;
        let (lost, only_copy) =
            (![0, SYNC_ONLY_COPY].contains(&sync_state), sync_state == SYNC_ONLY_COPY);
        Some(StoredSyncState {
            lost,
            only_copy,
            tolerated_losses: next()?,
            required_copies: next()?,
            last_write: last_write().unwrap_or_default(),
        })
    };
    let lineage = find("root").and_then(decode_base32_id);
    let (copy, next) =
        (copy("copy", lineage), copy("next", find("onto").and_then(decode_base32_id).or(lineage)));
    let site_takeovers = find("over").and_then(|text| text.parse().ok()).unwrap_or(0);
    let epoch = epoch(find("epoch")?)?;
    let (sync, is_abandoned) = (sync(), find("void").is_some());
    let metadata =
        StoredMetadata { epoch, copy, next_copy: next, sync, site_takeovers, is_abandoned };
    same_run.then_some(metadata)
}

/// Writes an id in 32 characters instead of 40.
fn encode_base32_id(id: HexId) -> String {
    let digits = id.0.chunks_exact(ID_GROUP_BYTES).flat_map(|bytes| {
        let number = bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        (0..ID_GROUP_DIGITS).rev().map(move |index| (number >> (index * 5)) as u32 % ID_RADIX)
    });
    digits.filter_map(|digit| char::from_digit(digit, ID_RADIX)).collect()
}

fn decode_base32_id(text: &str) -> Option<HexId> {
    let mut id = HexId::NONE;
    let digits = text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let is_valid = digits && text.len() == id.0.len() / ID_GROUP_BYTES * ID_GROUP_DIGITS;
    for (index, bytes) in id.0.chunks_exact_mut(ID_GROUP_BYTES).enumerate().filter(|_| is_valid) {
        let digits = text.get(index * ID_GROUP_DIGITS..(index + 1) * ID_GROUP_DIGITS)?;
        let number = u64::from_str_radix(digits, ID_RADIX).ok()?;
        bytes.copy_from_slice(number.to_be_bytes().get(size_of::<u64>() - ID_GROUP_BYTES..)?);
    }
    is_valid.then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(byte: u8) -> HexId {
        HexId([byte; 20])
    }

    fn copy(byte: u8, term: Term, lineage: Option<HexId>) -> Option<StoredCopy> {
        Some(StoredCopy { replid: id(byte), term, lineage })
    }

    #[test]
    fn metadata_round_trips_for_the_same_run_only() {
        let (lineage_a, lineage_b) = (Some(id(200)), Some(id(9)));
        let restored = Term { data_version: 2, epoch: Epoch(7) };
        let full = StoredMetadata {
            epoch: Epoch(7),
            site_takeovers: 1,
            is_abandoned: false,
            copy: copy(2, Term::from_number(6), lineage_a),
            next_copy: copy(3, restored, lineage_a),
            sync: Some(StoredSyncState {
                lost: true,
                only_copy: false,
                tolerated_losses: 1,
                required_copies: 2,
                last_write: Term { data_version: 1, epoch: Epoch(5) },
            }),
        };
        for metadata in [
            full,
            StoredMetadata { copy: copy(2, Term::from_number(6), None), next_copy: None, ..full },
            StoredMetadata {
                next_copy: copy(3, Term::from_number(7), lineage_b),
                sync: None,
                ..full
            },
            StoredMetadata {
                copy: copy(2, Term::from_number(6), None),
                next_copy: copy(3, restored, lineage_b),
                ..full
            },
            StoredMetadata { copy: None, next_copy: None, sync: None, ..full },
            StoredMetadata { copy: None, is_abandoned: true, ..full },
            StoredMetadata {
                sync: Some(StoredSyncState {
                    lost: false,
                    only_copy: true,
                    tolerated_losses: 1,
                    required_copies: 1,
                    last_write: Term::default(),
                }),
                ..full
            },
        ] {
            let text = encode_metadata(id(1), &metadata);
            assert_eq!(parse_metadata(&text, id(1)), Some(metadata), "{text}");
            assert_eq!(parse_metadata(&text, id(9)), None, "{text}");
        }
        for invalid in
            ["", "10.0.0.1", "redis-hive-1", "redis-hive-1.run-.epoch-1", "redis-hive-2.run"]
        {
            assert_eq!(parse_metadata(invalid, id(1)), None);
        }
    }

    /// The text has all fields that `215ae6a2` writes. A sidecar reads it after an upgrade, and
    /// writes it for that version in case of a rollback.
    #[test]
    fn the_text_of_the_released_version_keeps_its_meaning() {
        let (run, current, next, root) = (id(1), id(2), id(3), "040g2081".repeat(4));
        let text = format!(
            "redis-hive-1.run-{run}.epoch-7.copy-{current}-6.next-{next}-281474976710663\
             .sync-2-1-3.root-{root}"
        );
        let metadata = parse_metadata(&text, run).expect("the text is valid");
        let restored = Term { data_version: 1, epoch: Epoch(7) };
        assert_eq!(metadata.epoch, Epoch(7));
        assert_eq!(metadata.copy, copy(2, Term { data_version: 0, epoch: Epoch(6) }, Some(id(1))));
        assert_eq!(metadata.next_copy, copy(3, restored, Some(id(1))));
        let sync = metadata.sync.expect("the state of --sync-replicas");
        assert!(sync.only_copy && !sync.lost);
        assert_eq!((sync.tolerated_losses, sync.required_copies), (1, 3));
        assert_eq!(encode_metadata(run, &metadata), text);
    }

    /// Older sidecars write no lineage.
    #[test]
    fn a_text_without_a_lineage_is_read() {
        let text = format!("redis-hive-1.run-{}.epoch-7.copy-{}-6", id(1), id(2));
        let metadata = parse_metadata(&text, id(1)).and_then(|metadata| metadata.copy);
        assert_eq!(metadata, copy(2, Term::from_number(6), None));
        for invalid in ["", "0", &"z".repeat(32), &"é".repeat(16), &"+1234567".repeat(4)] {
            assert_eq!(decode_base32_id(invalid), None, "{invalid}");
        }
    }

    /// Redis refuses a text that is not a valid host name.
    #[test]
    fn the_longest_text_fits_a_host_name() {
        // `--members` has at most 64 names.
        let sync = Some(StoredSyncState {
            lost: true,
            only_copy: false,
            tolerated_losses: 63,
            required_copies: 63,
            last_write: Term::from_number(u64::MAX),
        });
        let (old, new) =
            (Term::from_number(u64::MAX), Term { data_version: 9, epoch: Epoch(9_999) });
        let metadata = |epoch, term, sync| {
            let copy = copy(255, term, Some(id(255)));
            let text = encode_metadata(
                id(255),
                &StoredMetadata {
                    epoch,
                    copy,
                    next_copy: copy,
                    sync,
                    site_takeovers: 0,
                    is_abandoned: false,
                },
            );
            assert!(text.len() <= MAX_METADATA_LEN, "{}", text.len());
            assert!(text.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c)), "{text}");
            text
        };
        metadata(Epoch::MAX, old, sync);
        let sync = Some(StoredSyncState {
            lost: true,
            only_copy: false,
            tolerated_losses: 9,
            required_copies: 9,
            last_write: new,
        });
        assert!(metadata(new.epoch, new, sync).contains(".root-"), "the lineage fits");
        let newer = Term { data_version: 999, epoch: Epoch(999_999_999) };
        assert!(metadata(newer.epoch, newer, None).contains(".root-"), "the lineage fits");
    }
}
