//! A connection whose answers are read piece by piece, for answers that are too long for memory,
//! and for copies.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use super::answer::{RedisReply, is_max_clients_error, sanitize_text};
use super::dialer::{ConnectError, Connector, RedisStream};

/// Maximum size of one read.
const STREAM_BUFFER_SIZE: usize = 64 << 10;
/// Maximum length of a line: an error, or the header of a longer answer.
const MAX_LINE_BYTES: usize = 4 << 10;

/// Why nothing was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamingError {
    /// Redis is alive but busy: try again.
    Busy,
    /// Redis answered with this error.
    Refused(String),
    /// The connection failed, made no progress, or received invalid data.
    Failed(String),
}

impl From<io::Error> for StreamingError {
    fn from(error: io::Error) -> StreamingError {
        StreamingError::Failed(error.to_string())
    }
}

/// See the module.
pub struct StreamingConnection {
    stream: BufReader<RedisStream>,
    idle_timeout: Duration,
}

impl StreamingConnection {
    /// Connects and logs in. `patience` is the maximum time for that, and later the maximum time without
    /// data.
    pub async fn open(
        connector: &Connector,
        idle_timeout: Duration,
    ) -> Result<StreamingConnection, StreamingError> {
        let connection = timeout(idle_timeout, connector.connect()).await;
        let connection =
            connection.unwrap_or(Err(ConnectError::Unreachable)).map_err(|error| match error {
                ConnectError::Failed(RedisReply::Busy(_)) => StreamingError::Busy,
                ConnectError::Failed(RedisReply::Denied(text)) => StreamingError::Refused(text),
                ConnectError::Failed(RedisReply::TlsRefused(reason)) => {
                    StreamingError::Failed(reason)
                }
                ConnectError::Failed(RedisReply::ProtectedMode) => {
                    StreamingError::Refused("protected mode is on".to_owned())
                }
                _ => unreachable_error(),
            })?;
        let stream = connection.into_stream().await.ok_or_else(unreachable_error)?;
        Ok(StreamingConnection {
            stream: BufReader::with_capacity(STREAM_BUFFER_SIZE, stream),
            idle_timeout,
        })
    }

    /// Sends a command and reads the first line of its answer, without the line end.
    pub async fn query(&mut self, args: &[&str]) -> Result<String, StreamingError> {
        self.stream.get_mut().write_all(&hive_resp::encode_request(args)).await?;
        // TLS has a buffer of its own.
        self.stream.get_mut().flush().await?;
        let line = self.read_line().await?;
        match line.strip_prefix('-') {
            None => Ok(line),
            Some(error)
                if error.starts_with("BUSY ")
                    || error.starts_with("LOADING ")
                    || is_max_clients_error(error) =>
            {
                Err(StreamingError::Busy)
            }
            Some(error) => Err(StreamingError::Refused(sanitize_text(error))),
        }
    }

    /// Requests a long string and returns its length. Its bytes and a line end follow.
    pub async fn query_bulk_len(&mut self, args: &[&str]) -> Result<usize, StreamingError> {
        let line = self.query(args).await?;
        let length = line.strip_prefix('$').and_then(|length| length.parse().ok());
        length.ok_or_else(protocol_error)
    }

    /// Requests a long string and passes it on piece by piece, until `done` returns `true`. Returns whether it did.
    pub async fn query_bulk_chunks(
        &mut self,
        args: &[&str],
        mut on_chunk: impl FnMut(&[u8]) -> bool,
    ) -> Result<bool, StreamingError> {
        let mut remaining = self.query_bulk_len(args).await?;
        while remaining > 0 {
            let chunk = self.fill_buf().await?;
            let count = chunk.len().min(remaining);
            if on_chunk(chunk.get(..count).unwrap_or_default()) {
                return Ok(true);
            }
            self.consume(count);
            remaining -= count;
        }
        Ok(false)
    }

    /// Requests a string of at most `max` bytes.
    pub async fn query_text(
        &mut self,
        args: &[&str],
        max: usize,
    ) -> Result<String, StreamingError> {
        let length = self.query_bulk_len(args).await?;
        if length > max {
            return Err(protocol_error());
        }
        let mut body = Vec::with_capacity(length);
        while body.len() < length + 2 {
            let chunk = self.fill_buf().await?;
            let count = chunk.len().min(length + 2 - body.len());
            body.extend(chunk.iter().take(count));
            self.consume(count);
        }
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// Reads a line that is not empty, because Redis sends empty lines while it prepares a copy.
    pub async fn read_line(&mut self) -> Result<String, StreamingError> {
        let mut line = Vec::new();
        loop {
            let chunk = self.fill_buf().await?;
            let end = chunk.iter().position(|byte| *byte == b'\n');
            let count = end.map_or(chunk.len(), |end| end + 1);
            line.extend_from_slice(chunk.get(..count).unwrap_or_default());
            self.consume(count);
            if line.len() > MAX_LINE_BYTES {
                return Err(protocol_error());
            }
            if end.is_some() {
                let text = String::from_utf8_lossy(&line);
                let text = text.trim_end_matches(['\r', '\n']);
                if !text.is_empty() {
                    return Ok(text.to_owned());
                }
                line.clear();
            }
        }
    }

    /// The available bytes, at least one. They stay available until [`StreamingConnection::consume`].
    pub async fn fill_buf(&mut self) -> Result<&[u8], StreamingError> {
        let idle_timeout = self.idle_timeout;
        match timeout(idle_timeout, self.stream.fill_buf()).await {
            Ok(Ok([])) => Err(StreamingError::Failed("Redis closed the connection".to_owned())),
            Ok(chunk) => Ok(chunk?),
            Err(_) => Err(StreamingError::Failed(format!("no byte came for {idle_timeout:?}"))),
        }
    }

    /// The longest time without a byte from now on.
    pub fn set_idle_timeout(&mut self, idle_timeout: Duration) {
        self.idle_timeout = idle_timeout;
    }

    /// The connection, with everything that was not consumed yet.
    pub fn into_stream(self) -> BufReader<RedisStream> {
        self.stream
    }

    /// Consumes this many of the available bytes.
    pub fn consume(&mut self, count: usize) {
        self.stream.consume(count);
    }
}

fn unreachable_error() -> StreamingError {
    StreamingError::Failed("it cannot be reached".to_owned())
}

/// The answer is not one of Redis.
pub fn protocol_error() -> StreamingError {
    StreamingError::Failed("this is not the answer of a Redis".to_owned())
}
