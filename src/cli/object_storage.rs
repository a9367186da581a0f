//! `redis-hive object-storage`: makes the decisions of the charts' `object-storage.sh`, which moves
//! the files with rclone. The command is hidden, and changes together with that script.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{ArgAction, Subcommand};
use hive_redis::rdb::{RdbReader, Retention, SPARED_NOTE};
use hive_status::{ReportedCopyState, parse_compact_utc};
use serde::Deserialize;

use super::node_api::{fetch_cluster_status, fetch_status, normalize_addr};
use super::terminal::{print_error, print_line};

/// A backup without this file is unfinished.
const CHECKSUMS: &str = "SHA256SUMS";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) const HELP: &str = "\
Examples:
  redis-hive object-storage has-keys dump.rdb
  redis-hive object-storage has-data redis-hive-peers 30

Only the Helm charts use this command. It may change in any version.";

#[derive(Subcommand, Clone, Debug)]
pub enum ObjectStorageCommand {
    /// Copy this program to a file, from which the container of rclone runs it
    Install { file: PathBuf },
    /// Print whether any of these RDB files has keys
    HasKeys { files: Vec<PathBuf> },
    /// Print whether the sidecars at this name have data. Print false if none answers in time
    HasData { http: String, seconds: u64 },
    /// Print the files to delete after a new backup, given the output of `rclone lsjson`
    Expired {
        listing: PathBuf,
        new: String,
        keep: usize,
        #[arg(action = ArgAction::Set)]
        keep_largest: bool,
    },
}

pub(super) async fn run(command: ObjectStorageCommand) -> anyhow::Result<()> {
    let cannot_read = |file: &Path| format!("cannot read {}", file.display());
    match command {
        ObjectStorageCommand::Install { file } => {
            fs::copy(std::env::current_exe()?, &file)
                .with_context(|| format!("cannot copy the program to {}", file.display()))?;
        }
        ObjectStorageCommand::HasKeys { files } => {
            let mut found = false;
            for file in files {
                found |= has_keys(&file).with_context(|| cannot_read(&file))?;
            }
            print_line(&found.to_string());
        }
        ObjectStorageCommand::HasData { http, seconds } => {
            print_line(&has_data(&http, Duration::from_secs(seconds)).await.to_string());
        }
        ObjectStorageCommand::Expired { listing, new, keep, keep_largest } => {
            let objects = read_listing(&listing).with_context(|| cannot_read(&listing))?;
            print_expired(&objects, &new, Retention { keep, keep_largest });
        }
    }
    Ok(())
}

fn has_keys(file: &Path) -> anyhow::Result<bool> {
    Ok(RdbReader::open(File::open(file)?, false)?.may_have_keys()?)
}

/// Keeps asking while no sidecar answers, because some network plugins refuse the connections of a
/// new pod for its first seconds.
async fn has_data(http: &str, limit: Duration) -> bool {
    let (started, mut is_answered) = (Instant::now(), false);
    loop {
        for addr in tokio::net::lookup_host(normalize_addr(http)).await.into_iter().flatten() {
            match sidecar_has_data(&addr.to_string()).await {
                Some(true) => return true,
                answer => is_answered |= answer.is_some(),
            }
        }
        if is_answered || started.elapsed() >= limit {
            return false;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn sidecar_has_data(addr: &str) -> Option<bool> {
    let Some(hive) = fetch_status(addr).await else {
        return Some(fetch_cluster_status(addr).await?.has_all_slots());
    };
    let mut servers = hive.reachable_servers();
    Some(servers.any(|(_, it)| it.current || it.state == Some(ReportedCopyState::Complete)))
}

/// An entry of `rclone lsjson`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    path: String,
    /// -1 if the server does not know it.
    size: i64,
}

fn read_listing(file: &Path) -> anyhow::Result<Vec<Object>> {
    Ok(serde_json::from_slice(&fs::read(file)?)?)
}

/// Backups that are later than the new one, as after a wrong clock, neither push out good backups
/// nor are deleted. An unfinished upload is deleted once it is older than the newest `keep` backups.
fn print_expired(objects: &[Object], new: &str, retention: Retention) {
    let mut folders = BTreeMap::<&str, BTreeMap<&str, u64>>::new();
    for Object { path, size } in objects {
        let Some((folder, file)) = path.split_once('/') else { continue };
        let is_backup = folder.strip_prefix("backup-").and_then(parse_compact_utc).is_some();
        if is_backup && folder <= new && is_backup_file(file) {
            folders.entry(folder).or_default().insert(file, u64::try_from(*size).unwrap_or(0));
        }
    }
    // The checksums are sorted first. So they are also deleted first, and an interrupted deletion
    // leaves no backup that seems complete.
    let complete = folders.iter().filter(|(_, files)| files.contains_key(CHECKSUMS));
    let sizes = complete.clone().map(|(name, it)| (name, it.values().skip(1).copied().collect()));
    let (expired, spared) = retention.select(sizes.collect());
    let first_kept =
        complete.map(|(name, _)| name).find(|it| !expired.contains(it) && Some(*it) != spared);
    for (folder, files) in folders.iter().take_while(|(name, _)| Some(*name) < first_kept) {
        match Some(folder) == spared {
            true => print_error(&format!("{folder} {SPARED_NOTE}")),
            false => files.keys().for_each(|file| print_line(&format!("{folder}/{file}"))),
        }
    }
}

fn is_backup_file(name: &str) -> bool {
    let shard = || name.strip_prefix("shard-")?.strip_suffix(".rdb")?.split_once("-of-");
    let is_number = |text: &str| text.parse::<u16>().is_ok();
    [CHECKSUMS, "dump.rdb"].contains(&name)
        || shard().is_some_and(|(index, count)| is_number(index) && is_number(count))
}
