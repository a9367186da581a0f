//! A port on which the sidecar poses as the master of the local Redis. A running Redis accepts a
//! whole data set only from a master, so restores and imports send their data this way.

use std::io;
use std::time::Duration;

use hive_election_api::{HexId, RedisAddr};
use hive_redis::client::RedisAccess;
use hive_redis::rdb::RdbChunk;
use hive_resp::RequestParser;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The pause after `accept` failed, for example because no file descriptor is free.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long the local Redis may take to connect and send `PSYNC`. It tries once a second.
const REPLICA_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Sending a file is cancelled if Redis reads nothing for this long.
const REPLICA_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The listener from which the local Redis replicates during a restore or an import.
pub struct FakeMaster {
    listener: TcpListener,
    access: RedisAccess,
}

/// A connection of the local Redis, which has sent `PSYNC` and waits for the answer.
pub struct PsyncRequest {
    pub stream: TcpStream,
    /// The words of the request: `PSYNC`, a replication id and an offset.
    pub psync: Vec<String>,
}

impl FakeMaster {
    /// Listens on a free port of the loopback address. The local Redis has to log in with a
    /// password of `access`.
    pub async fn listen(access: &RedisAccess) -> Result<FakeMaster, String> {
        let listener = TcpListener::bind((RedisAddr::LOADER_IP, 0)).await;
        let listener = listener.map_err(|error| format!("cannot listen for Redis: {error}"))?;
        Ok(FakeMaster { listener, access: access.clone() })
    }

    /// The address for the `REPLICAOF` command to the local Redis.
    pub fn addr(&self) -> Result<RedisAddr, String> {
        let addr = self.listener.local_addr().map_err(|error| error.to_string())?;
        Ok(RedisAddr::new(addr.ip(), addr.port()))
    }

    /// Sends an RDB file as a full sync to the Redis that connects, and waits until Redis
    /// disconnects. The loaded data gets the replication id `replid`. `eof_mark` ends the transfer,
    /// and must be random so that the file does not contain it.
    ///
    /// # Errors
    ///
    /// Why Redis did not get the whole file, as the end of a sentence.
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
                    let sent = timeout(REPLICA_STALL_TIMEOUT, redis.write_all(&bytes)).await;
                    sent.map_err(|_| "Redis reads nothing".to_owned())?.map_err(closed_error)?;
                }
                Some(RdbChunk::End) => {
                    redis.write_all(eof_mark.to_string().as_bytes()).await.map_err(closed_error)?;
                    break;
                }
                // Without the EOF mark, Redis discards the incomplete file.
                None => return Err("the file did not arrive completely".to_owned()),
            }
        }
        let mut discard = [0; 1024];
        // Redis sends an acknowledgement every second once it has loaded the file. A read error
        // counts as a disconnect.
        while redis.read(&mut discard).await.is_ok_and(|count| count > 0) {}
        Ok(())
    }

    /// Waits until the local Redis has connected, logged in and sent `PSYNC`.
    pub async fn accept_replica(&self) -> Result<PsyncRequest, String> {
        let deadline = Instant::now() + REPLICA_CONNECT_TIMEOUT;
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

    /// Answers the commands before `PSYNC`. If the hive has a Redis password, a client must know it
    /// to get the data.
    async fn handshake(&self, mut stream: TcpStream) -> io::Result<PsyncRequest> {
        let mut requests = RequestParser::default();
        let mut authenticated = !self.access.has_password();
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
                    authenticated |=
                        password.is_some_and(|password| self.access.accepts(&password));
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
