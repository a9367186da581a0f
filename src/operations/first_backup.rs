//! `--restore-from`: an empty hive starts with the newest backup that any node has (ELECTION 2.13).
//!
//! Each node offers its newest usable backup in its heartbeats. The election compares the offers,
//! and the chosen node loads its file.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use hive_election_api::{
    AdminResult, BackupOffer, DataSource, FirstData, NodeId, OperationRequest, Outcome, Time,
};

use crate::restore::{RdbFile, load};
use crate::{Event, Node, Refusal, Replaced, conflict, failed, keys_or_reason};

/// How often the directory is read while the hive is empty.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after the first failed attempt to load a file. It doubles with each further failure,
/// because the file may be what makes Redis crash.
const LOAD_RETRY_DELAY: Duration = Duration::from_secs(2);
/// How many times [`LOAD_RETRY_DELAY`] doubles at most.
const MAX_RETRY_DOUBLINGS: u32 = 4;

/// A file in `--restore-from`. A newer backup is greater. With another length it is another backup,
/// so that a damaged file is tried again after an operator has replaced it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backup {
    /// In seconds since the Unix epoch.
    pub started_at: u64,
    pub name: String,
    pub bytes: u64,
}

/// The directory `--restore-from`.
pub trait BackupDirectory {
    type File: RdbFile;

    /// The backups of this hive. If there are none, also the names of other hives with backups.
    async fn list(&mut self) -> Result<(Vec<Backup>, Vec<String>), String>;
    fn file(&mut self, backup: &Backup) -> Self::File;
    /// The offer of a node that is too old to send it in heartbeats; `None` if it does not answer.
    async fn offer_of(&mut self, node: NodeId) -> Option<BackupOffer>;
    /// Shows the state of the search to operators. `None`: the hive has data.
    fn publish(&mut self, search: Option<&Search>);
}

/// What this node has found while the hive is empty.
#[derive(Debug)]
pub struct Search {
    pub offer: BackupOffer,
    pub other_hives: Vec<String>,
    /// The file that [`BackupOffer::failed_loads`] counts, and why it could not be loaded.
    pub failure: Option<String>,
    pub choice: FirstData,
}

/// Why a file could not be loaded, and when to try again.
struct LoadFailure {
    /// Only if the file is damaged is the next older backup used. An operator can fix other
    /// failures, such as too little memory, and an older backup would lose writes needlessly.
    damaged: bool,
    attempts: u32,
    reason: String,
    retry_at: Time,
}

/// Runs as long as the node, because all Redis servers may restart empty at any time.
pub async fn run(node: &impl Node, directory: &mut impl BackupDirectory) {
    let (mut failures, mut last_reason) = (BTreeMap::new(), String::new());
    loop {
        node.sleep(SEARCH_INTERVAL).await;
        if node.view().first_data.is_none() {
            failures.clear();
            last_reason.clear();
            directory.publish(None);
        } else if let Err((_, reason)) = start_hive(node, directory, &mut failures).await
            && reason != last_reason
        {
            node.report(Event::BackupAwaited(&reason));
            last_reason = reason;
        }
    }
}

/// Offers this node's backup, and starts the hive if the election has chosen this node for that.
///
/// # Errors
///
/// Why this node has not started the hive.
async fn start_hive(
    node: &impl Node,
    directory: &mut impl BackupDirectory,
    failures: &mut BTreeMap<Backup, LoadFailure>,
) -> Result<(), Refusal> {
    let (backups, other_hives) = directory.list().await.map_err(failed)?;
    failures.retain(|backup, _| backups.contains(backup));
    let is_usable = |backup: &Backup| failures.get(backup).is_none_or(|failure| !failure.damaged);
    let backup = backups.into_iter().filter(is_usable).max();
    let failure =
        backup.as_ref().map_or(failures.last_key_value(), |it| failures.get_key_value(it));
    let offer = BackupOffer {
        searching: false,
        started_at: backup.as_ref().map(|backup| backup.started_at),
        failed_loads: failure.map_or(0, |(_, failure)| failure.attempts),
        has_other_hives: !other_hives.is_empty(),
    };
    node.request(OperationRequest::OfferBackup { node: node.id(), offer }).await?;
    for released in node.view().without_backup_offer {
        let unknown = BackupOffer { searching: true, ..BackupOffer::default() };
        let offer = directory.offer_of(released).await.unwrap_or(unknown);
        node.request(OperationRequest::OfferBackup { node: released, offer }).await?;
    }
    let Some(choice) = node.view().first_data else { return Ok(()) };
    let failure = failure.map(|(backup, failure)| format!("{}: {}", backup.name, failure.reason));
    let search = Search { offer, other_hives, failure, choice };
    directory.publish(Some(&search));
    let reason = match (search.choice, backup) {
        (FirstData::Backup { node: chosen, .. }, Some(backup)) if chosen == node.id() => {
            return load_with_backoff(node, directory, backup, failures).await;
        }
        (FirstData::Disk(chosen), backup) if chosen == node.id() => {
            node.request(OperationRequest::StartWithoutBackup).await?;
            node.report(Event::DataKept { has_backup: backup.is_some() });
            return Ok(());
        }
        (FirstData::Empty, _) => {
            node.request(OperationRequest::StartWithoutBackup).await?;
            node.report(Event::NoBackup);
            return Ok(());
        }
        (FirstData::Unknown(reason), _) => reason,
        (FirstData::Disk(chosen), _) => format!("{} has data from its disk", chosen.ip),
        (FirstData::Backup { node, .. }, _) => format!("{} has the newest backup", node.ip),
        (FirstData::Damaged(node), _) => format!("{} only has damaged backups", node.ip),
        (FirstData::OtherHive(node), _) => {
            format!("{} only has backups of another hive, or lacks its download", node.ip)
        }
        (FirstData::BackupGone, _) => String::from("a node had a backup, and none has one now"),
    };
    Err(conflict(reason))
}

async fn load_with_backoff(
    node: &impl Node,
    directory: &mut impl BackupDirectory,
    backup: Backup,
    failures: &mut BTreeMap<Backup, LoadFailure>,
) -> Result<(), Refusal> {
    let cannot_load = |reason| Err(failed(format!("{} cannot be loaded: {reason}", backup.name)));
    let previous = failures.get(&backup);
    if let Some(failure) = previous.filter(|failure| node.now() < failure.retry_at) {
        return cannot_load(failure.reason.clone());
    }
    let attempts = previous.map_or(0, |failure| failure.attempts) + 1;
    let before = node.view();
    let mut file = directory.file(&backup);
    let loaded = match file.open().await {
        Ok((from, replid)) => load(node, &mut file, from, DataSource::Backup(replid)).await,
        Err(refusal) => Err(refusal),
    };
    let (result, reason) = match loaded {
        Ok(Outcome::Failed(reason)) => failed(reason),
        Ok(outcome) => {
            let keys = keys_or_reason(node, &outcome).map_err(conflict)?;
            let replaced = Replaced { keys, before, saved_file: None };
            node.report(Event::BackupLoaded(&backup.name, &replaced));
            return Ok(());
        }
        // The hive is not ready for the file, which is no fault of the file.
        Err((AdminResult::Conflict, reason)) => return Err(conflict(reason)),
        Err(refusal) => refusal,
    };
    let retry_at = node.now() + LOAD_RETRY_DELAY * (1 << (attempts - 1).min(MAX_RETRY_DOUBLINGS));
    let damaged = result == AdminResult::Ineligible;
    failures.insert(
        backup.clone(),
        LoadFailure { damaged, attempts, reason: reason.clone(), retry_at },
    );
    cannot_load(reason)
}
