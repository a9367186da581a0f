//! The backup of a cluster: one RDB file for each shard, in a new directory that is either
//! complete or absent. The files are not of one moment.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use anyhow::{Context, anyhow, bail, ensure};
use hive_http::response::{HttpResponse, download_response, json_response, refusal_response};
use hive_http::server::HttpContext;
use hive_redis::FILE_FINISH_TIMEOUT;
use hive_redis::client::Connector;
use hive_redis::rdb::{RdbChunk, RdbWriter, Retention, TEMP_SUFFIX, into_stream, receive_rdb};
use hive_status::{format_compact_utc, parse_compact_utc};
use hyper::StatusCode;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::decider::TURN;
use crate::identity::Shard;
use crate::peers::{ReportClient, survey_cluster};
use crate::report::Report;
use crate::rules::Wait;
use crate::settings::{ClusterSettings, connector};
use crate::slots::{SLOT_COUNT, Slots};
use crate::table::Node;

pub const SOURCES_PATH: &str = "/backup/sources";
pub const SHARD_PATH: &str = "/backup/shard";
/// Redis sends no copy while it rewrites its AOF. After this time the sidecar answers 503, and the
/// command tries again.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a backup waits for its sources. A healthy master may be silent for a moment, as in the
/// fork for its own file.
const SOURCES_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes a backup below `dir` with files from the servers, and then deletes the old backups of
/// this cluster there. Returns the directories of the new backup and of an old one that pruning
/// has spared. It first waits up to `retry_for` for the sidecars.
///
/// # Errors
///
/// There is no new backup, or an old one cannot be deleted.
pub async fn run(
    settings: &ClusterSettings,
    dir: &Path,
    retention: Option<Retention>,
    retry_for: Duration,
) -> anyhow::Result<(PathBuf, Option<PathBuf>)> {
    let access = settings.read_access().map_err(|error| anyhow!(error))?;
    let receive = async |_, ip, path| {
        let connector = connector(SocketAddr::new(ip, settings.redis_port), &access);
        receive_file(connector, path).await
    };
    let (name, client) = (settings.name.as_str(), &ReportClient::new(settings));
    let sources = async || wait_for_sources(settings, client, retry_for.max(SOURCES_TIMEOUT)).await;
    let path = write(name, dir, sources, receive).await?;
    let spared = retention.map_or(Ok(None), |it| prune(dir, &prefix(name), it, &path));
    Ok((path, spared.context("cannot delete an old backup")?))
}

fn prefix(cluster: &str) -> String {
    format!("{}-", cluster.replace('/', "_"))
}

/// Writes a backup of this cluster below `dir`, and returns its directory. `receive` writes the file
/// of a shard, whose source has this address.
///
/// # Errors
///
/// There is no new backup.
pub async fn write(
    cluster: &str,
    dir: &Path,
    find_sources: impl AsyncFn() -> anyhow::Result<Vec<Source>>,
    receive: impl AsyncFn(usize, IpAddr, PathBuf) -> Result<u64, String>,
) -> anyhow::Result<PathBuf> {
    let name = prefix(cluster) + &format_compact_utc(SystemTime::now());
    let (draft, path) = (dir.join(format!("{name}{TEMP_SUFFIX}")), dir.join(name));
    fs::create_dir(&draft).with_context(|| format!("cannot write to {}", dir.display()))?;
    let written = async {
        let sources = find_sources().await?;
        for (shard, Source { ip, .. }) in sources.iter().enumerate() {
            let file = draft.join(format!("shard-{shard}-of-{}.rdb", sources.len()));
            receive(shard, *ip, file).await.map_err(|it| anyhow!("shard {shard} at {ip}: {it}"))?;
        }
        // Keys that moved to a shard after its file was written would be in no file, and the keys
        // of a batch that was under way in two.
        let masters = |sources: Vec<Source>| sources.into_iter().map(|it| it.master);
        let is_unchanged = masters(find_sources().await?).eq(masters(sources));
        ensure!(is_unchanged, "a master or its slots changed meanwhile: try again");
        fs::rename(&draft, &path)?;
        Ok(fs::File::open(dir)?.sync_all()?)
    };
    if let Err(error) = written.await {
        let _ = fs::remove_dir_all(&draft);
        return Err(error.context("there is no new backup"));
    }
    Ok(path)
}

/// The node that sends the file of a shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct Source {
    ip: IpAddr,
    /// The epoch and the slots of its master, and the number of batches that this one has started.
    master: (u64, Slots, u64),
}

/// Serves an authorized request for [`SOURCES_PATH`], or with `shard` for [`SHARD_PATH`]. So a
/// command needs no login at Redis, and no route to other nodes.
pub(crate) async fn serve(
    settings: &ClusterSettings,
    client: &ReportClient,
    context: &HttpContext,
    shard: Option<&str>,
) -> anyhow::Result<HttpResponse> {
    let (_waiting, deadline) =
        (context.mark_waiting(), tokio::time::Instant::now() + FIRST_BYTE_TIMEOUT);
    let sources = wait_for_sources(settings, client, SOURCES_TIMEOUT).await?;
    let Some(shard) = shard else { return Ok(json_response(StatusCode::OK, &sources)) };
    let source = shard.parse().ok().and_then(|shard: usize| sources.get(shard));
    let addr = (source.context("there is no such shard")?.ip, settings.redis_port).into();
    let connector = connector(addr, &settings.read_access().map_err(|error| anyhow!(error))?);
    let (sender, begun) = oneshot::channel();
    let pass_on = move |_, chunks| sender.send(chunks).map_err(|_| String::new());
    let transfer = tokio::spawn(receive_rdb(connector, FILE_FINISH_TIMEOUT, pass_on));
    match tokio::time::timeout_at(deadline, begun).await {
        Ok(Ok(chunks)) => Ok(download_response(context, into_stream(chunks))),
        Ok(Err(_)) => Err(anyhow!(transfer.await?.err().unwrap_or_default())),
        Err(_) => {
            transfer.abort();
            let reason = "Redis has not begun to send a copy yet: try again";
            Ok(refusal_response(StatusCode::SERVICE_UNAVAILABLE, reason))
        }
    }
}

async fn wait_for_sources(
    settings: &ClusterSettings,
    client: &ReportClient,
    limit: Duration,
) -> anyhow::Result<Vec<Source>> {
    let started = Instant::now();
    loop {
        match find_sources(settings, client).await {
            Err(_) if started.elapsed() < limit => tokio::time::sleep(TURN).await,
            result => return result,
        }
    }
}

/// For each shard a replica in sync, so that the master need not fork, or else the master.
async fn find_sources(
    settings: &ClusterSettings,
    client: &ReportClient,
) -> anyhow::Result<Vec<Source>> {
    let survey = survey_cluster(settings, client).await;
    let reports: Vec<&Report> = survey.values().flatten().collect();
    if reports.is_empty() {
        match survey.iter().find_map(|(ip, it)| Some((ip, it.as_ref().err()?))) {
            Some((ip, error)) => bail!("the sidecar at {ip} {error}"),
            None => bail!("--service lists no node"),
        }
    }
    let nodes = reports.iter().filter_map(|report| report.server()).flat_map(|it| it.table.nodes());
    let last_shard = nodes.filter(|node| node.has_slots()).map(|node| node.shard()).max();
    let open = |shard: Shard| {
        let members = reports.iter().filter(move |report| report.shard == shard);
        members.filter_map(|it| Some((it.ip, it.server().filter(|server| server.open)?)))
    };
    let mut sources = Vec::new();
    for shard in 0..=last_shard.unwrap_or(0) {
        let masters = open(shard).filter(|(_, server)| server.is_master());
        let Some((ip, master)) = masters.max_by_key(|(_, server)| server.table.myself.epoch) else {
            bail!("shard {shard} has no master: see `redis-hive status`");
        };
        if let Some(slot) = master.table.marked_slot {
            bail!("shard {shard} at {ip}: {}", Wait::MarkedSlot(slot));
        }
        ensure!(!master.migrating, "shard {shard} is being resized: try again afterwards");
        let Node { id, epoch, slots, .. } = master.table.myself.clone();
        let replica = open(shard).find(|(_, it)| {
            it.is_in_sync() && it.is_current() && it.table.myself.master() == Some(id)
        });
        let ip = replica.map_or(ip, |(ip, _)| ip);
        sources.push(Source { ip, master: (epoch, slots, master.batches) });
    }
    let slots = || sources.iter().map(|source| &source.master.1);
    let count: usize = slots().map(|it| usize::from(it.len())).sum();
    let is_complete =
        count == usize::from(SLOT_COUNT) && slots().collect::<Slots>() == Slots::all();
    ensure!(is_complete, "not every slot has exactly one master: see `redis-hive status`");
    Ok(sources)
}

async fn receive_file(connector: Connector, path: PathBuf) -> Result<u64, String> {
    let write = move |mut chunks: mpsc::Receiver<RdbChunk>| {
        let mut file = RdbWriter::create(path.clone())?;
        loop {
            match chunks.blocking_recv() {
                Some(RdbChunk::Bytes(bytes)) => file.write(&bytes)?,
                Some(RdbChunk::End) => return file.finish(&path),
                None => return Err(io::Error::other("the copy broke off")),
            }
        }
    };
    let write = move |_, chunks| write(chunks).map_err(|error| error.to_string());
    receive_rdb(connector, FILE_FINISH_TIMEOUT, write).await
}

/// Deletes the oldest backups, and older drafts that a killed command has left. `new` stays even if
/// the clock has gone back. Returns the backup that is spared.
fn prune(
    dir: &Path,
    prefix: &str,
    retention: Retention,
    new: &Path,
) -> io::Result<Option<PathBuf>> {
    let mut backups = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()?.strip_prefix(prefix));
        let name = name.unwrap_or_default();
        let time = name.strip_suffix(TEMP_SUFFIX).unwrap_or(name);
        if parse_compact_utc(time).is_none() || path == new {
            continue;
        }
        if time == name {
            backups.push(path);
        } else if path.as_path() < new {
            fs::remove_dir_all(path)?;
        }
    }
    backups.sort();
    backups.push(new.to_owned());
    let sizes = backups.iter().map(|backup| Ok((backup, file_sizes(backup)?)));
    let (expired, spared) = retention.select(sizes.collect::<io::Result<_>>()?);
    expired.into_iter().try_for_each(fs::remove_dir_all)?;
    Ok(spared.cloned())
}

fn file_sizes(backup: &Path) -> io::Result<Vec<u64>> {
    let mut files: Vec<PathBuf> = fs::read_dir(backup)?.flatten().map(|it| it.path()).collect();
    files.retain(|file| file.extension().is_some_and(|it| it == "rdb"));
    files.sort();
    files.iter().map(|file| Ok(file.metadata()?.len())).collect()
}
