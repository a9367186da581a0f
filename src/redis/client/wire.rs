//! A connection whose answers are read piece by piece, for answers that are too long for memory,
//! and for copies.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use super::answer::{Answer, is_full, short};
use super::dialer::{DialError, Dialer, Stream};

/// Maximum size of one read.
const PIECE: usize = 64 << 10;
/// Maximum length of a line: an error, or the header of a longer answer.
const LINE: usize = 4 << 10;

/// Why nothing was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WireError {
    /// Redis is alive but busy: try again.
    Busy,
    /// Redis answered with this error.
    Refused(String),
    /// The connection failed, made no progress, or received invalid data.
    Broken(String),
}

impl From<io::Error> for WireError {
    fn from(error: io::Error) -> WireError {
        WireError::Broken(error.to_string())
    }
}

/// See the module.
pub struct Wire {
    stream: BufReader<Stream>,
    patience: Duration,
}

impl Wire {
    /// Connects and logs in. `patience` is the maximum time for that, and later the maximum time without
    /// data.
    pub async fn open(dialer: &Dialer, patience: Duration) -> Result<Wire, WireError> {
        let link = timeout(patience, dialer.enter()).await;
        let link = link.unwrap_or(Err(DialError::Unreachable)).map_err(|error| match error {
            DialError::Failed(Answer::Busy(_)) => WireError::Busy,
            DialError::Failed(Answer::Denied(text)) => WireError::Refused(text),
            DialError::Failed(Answer::Untrusted(reason)) => WireError::Broken(reason),
            DialError::Failed(Answer::Protected) => {
                WireError::Refused("protected mode is on".to_owned())
            }
            _ => unreachable(),
        })?;
        let stream = link.into_stream().await.ok_or_else(unreachable)?;
        Ok(Wire { stream: BufReader::with_capacity(PIECE, stream), patience })
    }

    /// Sends a command and reads the first line of its answer, without the line end.
    pub async fn ask(&mut self, words: &[&str]) -> Result<String, WireError> {
        self.stream.get_mut().write_all(&hive_resp::request(words)).await?;
        // TLS has a buffer of its own.
        self.stream.get_mut().flush().await?;
        let line = self.line().await?;
        match line.strip_prefix('-') {
            None => Ok(line),
            Some(error)
                if error.starts_with("BUSY ")
                    || error.starts_with("LOADING ")
                    || is_full(error) =>
            {
                Err(WireError::Busy)
            }
            Some(error) => Err(WireError::Refused(short(error))),
        }
    }

    /// Requests a long string and returns its length. Its bytes and a line end follow.
    pub async fn ask_bulk(&mut self, words: &[&str]) -> Result<usize, WireError> {
        let line = self.ask(words).await?;
        let length = line.strip_prefix('$').and_then(|length| length.parse().ok());
        length.ok_or_else(foreign)
    }

    /// Requests a long string and passes it on piece by piece, until `done` returns `true`. Returns whether it did.
    pub async fn read_bulk(
        &mut self,
        words: &[&str],
        mut done: impl FnMut(&[u8]) -> bool,
    ) -> Result<bool, WireError> {
        let mut left = self.ask_bulk(words).await?;
        while left > 0 {
            let piece = self.piece().await?;
            let count = piece.len().min(left);
            if done(piece.get(..count).unwrap_or_default()) {
                return Ok(true);
            }
            self.take(count);
            left -= count;
        }
        Ok(false)
    }

    /// Requests a string of at most `max` bytes.
    pub async fn ask_text(&mut self, words: &[&str], max: usize) -> Result<String, WireError> {
        let length = self.ask_bulk(words).await?;
        if length > max {
            return Err(foreign());
        }
        let mut body = Vec::with_capacity(length);
        while body.len() < length + 2 {
            let piece = self.piece().await?;
            let count = piece.len().min(length + 2 - body.len());
            body.extend(piece.iter().take(count));
            self.take(count);
        }
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// Reads a line that is not empty, because Redis sends empty lines while it prepares a copy.
    pub async fn line(&mut self) -> Result<String, WireError> {
        let mut line = Vec::new();
        loop {
            let piece = self.piece().await?;
            let end = piece.iter().position(|byte| *byte == b'\n');
            let count = end.map_or(piece.len(), |end| end + 1);
            line.extend_from_slice(piece.get(..count).unwrap_or_default());
            self.take(count);
            if line.len() > LINE {
                return Err(foreign());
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

    /// The available bytes, at least one. They stay available until [`Wire::take`].
    pub async fn piece(&mut self) -> Result<&[u8], WireError> {
        let patience = self.patience;
        match timeout(patience, self.stream.fill_buf()).await {
            Ok(Ok([])) => Err(WireError::Broken("Redis closed the connection".to_owned())),
            Ok(piece) => Ok(piece?),
            Err(_) => Err(WireError::Broken(format!("no byte came for {patience:?}"))),
        }
    }

    /// The longest time without a byte from now on.
    pub fn be_patient(&mut self, patience: Duration) {
        self.patience = patience;
    }

    /// The connection, with everything that was not consumed yet.
    pub fn into_stream(self) -> BufReader<Stream> {
        self.stream
    }

    /// Consumes this many of the available bytes.
    pub fn take(&mut self, count: usize) {
        self.stream.consume(count);
    }
}

fn unreachable() -> WireError {
    WireError::Broken("it cannot be reached".to_owned())
}

/// The answer is not one of Redis.
pub fn foreign() -> WireError {
    WireError::Broken("this is not the answer of a Redis".to_owned())
}
