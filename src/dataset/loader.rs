//! Loads a file into the local Redis. The sidecar answers as the master from which Redis copies, because Redis takes
//! a whole data set only from its own disk or from a master.

use std::io;

use hive_election::{HexId, RedisAddr};
use hive_redis::rdb::{self, RdbChunk, RdbVersion};
use hive_redis::{LocalRedisStatus, MemoryInfo, RedisController, RedisSettings, Rescuer};
use hive_resp::RequestParser;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::timing::{ACCEPT_RETRY_DELAY, LOADER_CONNECT_TIMEOUT, LOADER_STALL_TIMEOUT};

/// Loads files into the local Redis.
#[derive(Clone)]
pub struct RdbLoader {
    pub settings: RedisSettings,
    /// `None` without `--rescue-dir`.
    pub(crate) rescuer: Option<Rescuer>,
    status: watch::Receiver<LocalRedisStatus>,
}

/// Where the local Redis gets a file.
pub struct FakeMaster {
    listener: TcpListener,
    settings: RedisSettings,
}

/// The local Redis, which waits for the answer to its request for a copy.
pub struct PsyncRequest {
    pub stream: TcpStream,
    /// The request: `PSYNC`, a replication id and an offset.
    pub psync: Vec<String>,
}

impl RdbLoader {
    pub fn new(redis: &RedisController) -> RdbLoader {
        RdbLoader {
            settings: redis.settings().clone(),
            rescuer: redis.rescuer(),
            status: redis.status(),
        }
    }

    /// Whether the local Redis can load this file. `all_lost`: there is no other data, so a Redis that refuses some writes is
    /// better than an empty one.
    ///
    /// # Errors
    ///
    /// Why not, as a sentence that says what to do.
    pub fn check_loadable(
        &self,
        file: &rdb::RdbMetadata,
        is_last_resort: bool,
    ) -> Result<(), String> {
        let status = self.status.borrow();
        let server = status.version.unwrap_or_default();
        if !rdb::can_read_file(server, status.valkey, file.version) {
            let format = match file.version {
                RdbVersion::Redis(version) => format!("Redis format {version}"),
                RdbVersion::Valkey(version) => format!("Valkey format {version}"),
            };
            return Err(format!(
                "the file has {format}, which the Redis of this node ({server}) cannot read: \
                 use the version that wrote the file, or a newer one"
            ));
        }
        match file.used_memory {
            Some(memory) if exceeds_maxmemory(memory, &status.memory, is_last_resort) => {
                Err(format!(
                    "the data of the file takes {} MiB of memory, and maxmemory of this node is {} MiB: raise it",
                    memory.div_ceil(1 << 20),
                    status.memory.max >> 20
                ))
            }
            _ => Ok(()),
        }
    }

    /// Opens the address from which Redis will copy.
    ///
    /// # Errors
    ///
    /// Why that is not possible, as a sentence.
    pub async fn listen(&self) -> Result<FakeMaster, String> {
        let listener = TcpListener::bind((RedisAddr::LOADER_IP, 0)).await;
        let listener = listener.map_err(|error| format!("cannot listen for Redis: {error}"))?;
        Ok(FakeMaster { listener, settings: self.settings.clone() })
    }
}

impl FakeMaster {
    /// Its address.
    ///
    /// # Errors
    ///
    /// An error of the system.
    pub fn addr(&self) -> io::Result<RedisAddr> {
        self.listener.local_addr().map(|addr| RedisAddr::new(addr.ip(), addr.port()))
    }

    /// Sends a file to the Redis that connects, and waits until Redis disconnects. The data gets this replication id.
    /// `mark` ends the file: random, so that its data does not contain it.
    ///
    /// # Errors
    ///
    /// Why Redis does not have all of it, as the end of a sentence.
    pub async fn send_rdb(
        self,
        replid: HexId,
        eof_mark: HexId,
        mut chunks: mpsc::Receiver<RdbChunk>,
    ) -> Result<(), String> {
        let closed_error = |error: io::Error| format!("Redis has closed the connection: {error}");
        let mut redis = self.accept_replica().await?.stream;
        let header = format!("+FULLRESYNC {replid} 0\r\n$EOF:{eof_mark}\r\n");
        redis.write_all(header.as_bytes()).await.map_err(closed_error)?;
        loop {
            match chunks.recv().await {
                Some(RdbChunk::Bytes(bytes)) => {
                    let sent = timeout(LOADER_STALL_TIMEOUT, redis.write_all(&bytes)).await;
                    sent.map_err(|_| "Redis reads nothing".to_owned())?.map_err(closed_error)?;
                }
                Some(RdbChunk::End) => {
                    redis.write_all(eof_mark.to_string().as_bytes()).await.map_err(closed_error)?;
                    break;
                }
                // Without the mark Redis discards it.
                None => return Err("the file did not arrive completely".to_owned()),
            }
        }
        let mut discard = [0; 1024];
        // Redis acknowledges every second once it has loaded the file. An error is an end too.
        while redis.read(&mut discard).await.is_ok_and(|count| count > 0) {}
        Ok(())
    }

    /// Waits for the Redis, up to its request for a copy.
    pub async fn accept_replica(&self) -> Result<PsyncRequest, String> {
        let deadline = Instant::now() + LOADER_CONNECT_TIMEOUT;
        loop {
            let reason = match timeout_at(deadline, self.listener.accept()).await {
                Ok(Ok((stream, _))) => match timeout_at(deadline, self.handshake(stream)).await {
                    Ok(Ok(redis)) => return Ok(redis),
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => "it sent no request for a copy".to_owned(),
                },
                Ok(Err(error)) => {
                    sleep(ACCEPT_RETRY_DELAY).await;
                    error.to_string()
                }
                Err(_) => "it did not connect: it must run in the same pod".to_owned(),
            };
            if Instant::now() >= deadline {
                return Err(format!("Redis cannot copy from its sidecar: {reason}"));
            }
            tracing::debug!("no replica: {reason}");
        }
    }

    /// Answers the commands before `PSYNC`. With a password, only a Redis that knows it gets the data.
    async fn handshake(&self, mut stream: TcpStream) -> io::Result<PsyncRequest> {
        let mut requests = RequestParser::default();
        let access = &self.settings.access;
        let mut authenticated = !access.has_password();
        loop {
            let Some(args) = requests.next_request().map_err(io::Error::other)? else {
                if stream.read_buf(&mut requests.buffer).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                continue;
            };
            let reply = match args.first().map(|arg| arg.to_ascii_uppercase()).as_deref() {
                Some(b"PSYNC") if authenticated => {
                    let args = args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned());
                    return Ok(PsyncRequest { stream, psync: args.collect() });
                }
                Some(b"PING") => "+PONG\r\n",
                Some(b"AUTH") => {
                    let password = args.last().map(|arg| String::from_utf8_lossy(arg));
                    authenticated |= password.is_some_and(|password| access.accepts(&password));
                    if authenticated { "+OK\r\n" } else { "-WRONGPASS wrong password\r\n" }
                }
                Some(b"REPLCONF") if authenticated => "+OK\r\n",
                _ if authenticated => "-ERR unknown command\r\n",
                _ => "-NOAUTH Authentication required.\r\n",
            };
            stream.write_all(reply.as_bytes()).await?;
        }
    }
}

/// Whether data that took this much memory is too large for this server. A file states all memory of the server that wrote it.
/// That of a full one is a little above `maxmemory`, because it includes buffers. So a server that evicts keys accepts a tenth
/// more, and any other one only if `all_lost`: it may refuse writes then.
fn exceeds_maxmemory(memory: u64, server: &MemoryInfo, is_last_resort: bool) -> bool {
    let MemoryInfo { max, evicts, .. } = *server;
    let tolerance = if evicts || is_last_resort { max / 10 } else { 0 };
    max > 0 && memory > max + tolerance
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cache_takes_slightly_more_than_its_limit() {
        let server = |max, evicts| MemoryInfo { max, evicts, ..MemoryInfo::default() };
        let (cache, store) = (server(512 << 20, true), server(512 << 20, false));
        assert!(
            !exceeds_maxmemory(513 << 20, &cache, false)
                && exceeds_maxmemory(600 << 20, &cache, false)
        );
        assert!(
            !exceeds_maxmemory(512 << 20, &store, false)
                && exceeds_maxmemory(513 << 20, &store, false)
        );
        assert!(!exceeds_maxmemory(513 << 20, &store, true), "all data is lost otherwise");
        assert!(!exceeds_maxmemory(u64::MAX, &server(0, false), false), "no limit");
    }
}
