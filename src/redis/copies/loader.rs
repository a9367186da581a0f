//! Loads a file into the local Redis. The sidecar answers as the master from which Redis copies, because Redis takes
//! a whole data set only from its own disk or from a master.

use std::io;

use hive_election::{Id, RedisAddr};
use hive_resp::SmallRequests;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::copy::receive;
use super::formats;
use super::shelf::{Room, Shelf};
use crate::board::Board;
use crate::facts::Facts;
use crate::info::Memory;
use crate::rdb::{Part, Version};
use crate::timing::{ACCEPT_AGAIN, FILE_ENDS, LOADER_AWAITED, LOADER_STALLED};
use crate::{RedisSettings, dialer, rdb};

/// Loads files into the local Redis.
#[derive(Clone)]
pub struct Loader {
    pub settings: RedisSettings,
    pub(crate) shelf: Option<Shelf>,
    pub(crate) board: Board,
    pub(crate) facts: watch::Receiver<Facts>,
}

/// Where the local Redis gets a file.
pub struct Source {
    listener: TcpListener,
    settings: RedisSettings,
}

/// The local Redis, which waits for the answer to its request for a copy.
pub struct Asking {
    pub stream: TcpStream,
    /// The request: `PSYNC`, a replication id and an offset.
    pub psync: Vec<String>,
}

impl Loader {
    /// Whether the local Redis can load this file. `all_lost`: there is no other data, so a Redis that refuses some writes is
    /// better than an empty one.
    ///
    /// # Errors
    ///
    /// Why not, as a sentence that says what to do.
    pub fn fits(&self, file: &rdb::Facts, all_lost: bool) -> Result<(), String> {
        let facts = self.facts.borrow();
        let server = facts.version.unwrap_or_default();
        if !formats::reads(server, facts.valkey, file.version) {
            let format = match file.version {
                Version::Redis(version) => format!("Redis format {version}"),
                Version::Valkey(version) => format!("Valkey format {version}"),
            };
            return Err(format!(
                "the file has {format}, which the Redis of this node ({server}) cannot read: \
                 use the version that wrote the file, or a newer one"
            ));
        }
        match file.memory {
            Some(memory) if exceeds(memory, &facts.memory, all_lost) => Err(format!(
                "the data of the file takes {} MiB of memory, and maxmemory of this node is {} MiB: raise it",
                memory.div_ceil(1 << 20),
                facts.memory.max >> 20
            )),
            _ => Ok(()),
        }
    }

    /// Whether there is a directory for copies that are discarded.
    pub fn saves(&self) -> bool {
        self.shelf.is_some()
    }

    /// Saves the present copy of the local Redis, and returns the path of the file. No other saved copy is deleted for it.
    ///
    /// # Errors
    ///
    /// Why it is not saved, as the end of a sentence.
    pub async fn save(&self) -> Result<String, String> {
        let (Some(shelf), Some(local)) = (self.shelf.clone(), self.settings.local.clone()) else {
            return Err("--rescue-dir is not set".to_owned());
        };
        let dialer = dialer(&self.settings, local, None, "rescue-");
        let writer = shelf.clone();
        let write = move |title, parts| writer.write(title, Room::Free, parts);
        let file = receive(dialer, FILE_ENDS, write).await?;
        let path = shelf.path(&file).display().to_string();
        self.board.rescued(file);
        Ok(path)
    }

    /// Opens the address from which Redis will copy.
    ///
    /// # Errors
    ///
    /// Why that is not possible, as a sentence.
    pub async fn open(&self) -> Result<Source, String> {
        let listener = TcpListener::bind((RedisAddr::FILE, 0)).await;
        let listener = listener.map_err(|error| format!("cannot listen for Redis: {error}"))?;
        Ok(Source { listener, settings: self.settings.clone() })
    }
}

impl Source {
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
    pub async fn send(
        self,
        replid: Id,
        mark: Id,
        mut parts: mpsc::Receiver<Part>,
    ) -> Result<(), String> {
        let broken = |error: io::Error| format!("Redis has closed the connection: {error}");
        let mut redis = self.replica().await?.stream;
        let title = format!("+FULLRESYNC {replid} 0\r\n$EOF:{mark}\r\n");
        redis.write_all(title.as_bytes()).await.map_err(broken)?;
        loop {
            match parts.recv().await {
                Some(Part::Bytes(bytes)) => {
                    let sent = timeout(LOADER_STALLED, redis.write_all(&bytes)).await;
                    sent.map_err(|_| "Redis reads nothing".to_owned())?.map_err(broken)?;
                }
                Some(Part::End) => {
                    redis.write_all(mark.to_string().as_bytes()).await.map_err(broken)?;
                    break;
                }
                // Without the mark Redis discards it.
                None => return Err("the file did not arrive completely".to_owned()),
            }
        }
        let mut unread = [0; 1024];
        // Redis acknowledges every second once it has loaded the file. An error is an end too.
        while redis.read(&mut unread).await.is_ok_and(|count| count > 0) {}
        Ok(())
    }

    /// Waits for the Redis, up to its request for a copy.
    pub async fn replica(&self) -> Result<Asking, String> {
        let until = Instant::now() + LOADER_AWAITED;
        loop {
            let why = match timeout_at(until, self.listener.accept()).await {
                Ok(Ok((stream, _))) => match timeout_at(until, self.greet(stream)).await {
                    Ok(Ok(redis)) => return Ok(redis),
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => "it sent no request for a copy".to_owned(),
                },
                Ok(Err(error)) => {
                    sleep(ACCEPT_AGAIN).await;
                    error.to_string()
                }
                Err(_) => "it did not connect: it must run in the same pod".to_owned(),
            };
            if Instant::now() >= until {
                return Err(format!("Redis cannot copy from its sidecar: {why}"));
            }
            tracing::debug!("no replica: {why}");
        }
    }

    /// Answers the commands before `PSYNC`. With a password, only a Redis that knows it gets the data.
    async fn greet(&self, mut stream: TcpStream) -> io::Result<Asking> {
        let mut requests = SmallRequests::default();
        let access = &self.settings.access;
        let mut known = !access.has_password();
        loop {
            let Some(words) = requests.next_request().map_err(io::Error::other)? else {
                if stream.read_buf(&mut requests.buffer).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                continue;
            };
            let answer = match words.first().map(|word| word.to_ascii_uppercase()).as_deref() {
                Some(b"PSYNC") if known => {
                    let words = words.iter().map(|word| String::from_utf8_lossy(word).into_owned());
                    return Ok(Asking { stream, psync: words.collect() });
                }
                Some(b"PING") => "+PONG\r\n",
                Some(b"AUTH") => {
                    let password = words.last().map(|word| String::from_utf8_lossy(word));
                    known |= password.is_some_and(|password| access.accepts(&password));
                    if known { "+OK\r\n" } else { "-WRONGPASS wrong password\r\n" }
                }
                Some(b"REPLCONF") if known => "+OK\r\n",
                _ if known => "-ERR unknown command\r\n",
                _ => "-NOAUTH Authentication required.\r\n",
            };
            stream.write_all(answer.as_bytes()).await?;
        }
    }
}

/// Whether data that took this much memory is too large for this server. A file states all memory of the server that wrote it.
/// That of a full one is a little above `maxmemory`, because it includes buffers. So a server that evicts keys accepts a tenth
/// more, and any other one only if `all_lost`: it may refuse writes then.
fn exceeds(memory: u64, server: &Memory, all_lost: bool) -> bool {
    let Memory { max, evicts, .. } = *server;
    let spare = if evicts || all_lost { max / 10 } else { 0 };
    max > 0 && memory > max + spare
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cache_takes_slightly_more_than_its_limit() {
        let server = |max, evicts| Memory { max, evicts, ..Memory::default() };
        let (cache, store) = (server(512 << 20, true), server(512 << 20, false));
        assert!(!exceeds(513 << 20, &cache, false) && exceeds(600 << 20, &cache, false));
        assert!(!exceeds(512 << 20, &store, false) && exceeds(513 << 20, &store, false));
        assert!(!exceeds(513 << 20, &store, true), "all data is lost otherwise");
        assert!(!exceeds(u64::MAX, &server(0, false), false), "no limit");
    }
}
