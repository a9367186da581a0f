//! Transports the bytes of frames, encrypted or not.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};

use crate::seal::{CipherError, NoiseCipher};

/// A buffer that is larger than this is not kept.
const MAX_RETAINED_BUFFER: usize = 16 * 1024;
/// Size of a read.
const READ_CHUNK: usize = 4 * 1024;

/// Why the data has ended.
pub(super) enum StreamEnd {
    /// The other side closed the connection. If it was encrypted, an end record came first.
    Closed,
    /// An encrypted connection ended without an end record: somebody else may have cut it.
    Truncated,
    Broken(io::Error),
    Forged(CipherError),
}

/// The receiving side of a connection.
pub(super) struct LinkReader<'a> {
    half: ReadHalf<'a>,
    cipher: Option<&'a NoiseCipher>,
    ciphertext: BytesMut,
    saw_end_record: bool,
}

impl<'a> LinkReader<'a> {
    pub(super) fn new(half: ReadHalf<'a>, cipher: Option<&'a NoiseCipher>) -> LinkReader<'a> {
        LinkReader { half, cipher, ciphertext: BytesMut::new(), saw_end_record: false }
    }

    /// Waits for data and appends its frames, possibly incomplete ones, to `frames`. Returns the
    /// number of received bytes.
    pub(super) async fn receive(&mut self, frames: &mut BytesMut) -> Result<usize, StreamEnd> {
        let Some(cipher) = self.cipher else {
            return read_into(&mut self.half, frames).await?.ok_or(StreamEnd::Closed);
        };
        let Some(count) = read_into(&mut self.half, &mut self.ciphertext).await? else {
            return Err(if self.saw_end_record { StreamEnd::Closed } else { StreamEnd::Truncated });
        };
        if self.saw_end_record {
            return Err(StreamEnd::Forged(CipherError::DataAfterEnd));
        }
        self.saw_end_record =
            cipher.decrypt_all(&mut self.ciphertext, frames).map_err(StreamEnd::Forged)?;
        Ok(count)
    }
}

/// The sending side of a connection.
pub(super) struct LinkWriter<'a> {
    half: WriteHalf<'a>,
    cipher: Option<&'a NoiseCipher>,
    /// One buffer for all frames, so that they need no allocation.
    ciphertext: Vec<u8>,
}

impl<'a> LinkWriter<'a> {
    pub(super) fn new(half: WriteHalf<'a>, cipher: Option<&'a NoiseCipher>) -> LinkWriter<'a> {
        LinkWriter { half, cipher, ciphertext: Vec::new() }
    }

    /// Writes a frame. Returns the number of sent bytes.
    pub(super) async fn send(&mut self, frame: &[u8]) -> io::Result<usize> {
        let Some(cipher) = self.cipher else {
            self.half.write_all(frame).await?;
            return Ok(frame.len());
        };
        self.ciphertext.clear();
        self.ciphertext.shrink_to(MAX_RETAINED_BUFFER);
        cipher.encrypt(frame, &mut self.ciphertext).map_err(io::Error::other)?;
        self.half.write_all(&self.ciphertext).await?;
        Ok(self.ciphertext.len())
    }

    /// Sends the end record, and shuts down this direction.
    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        if self.cipher.is_some() {
            self.send(&[]).await?;
        }
        self.half.shutdown().await
    }
}

/// Appends received data; `None` at the end. The buffer shrinks again after large frames.
async fn read_into(
    half: &mut ReadHalf<'_>,
    buffer: &mut BytesMut,
) -> Result<Option<usize>, StreamEnd> {
    if buffer.is_empty() && buffer.capacity() > MAX_RETAINED_BUFFER {
        *buffer = BytesMut::new();
    }
    buffer.reserve(READ_CHUNK);
    match half.read_buf(buffer).await {
        Ok(0) => Ok(None),
        Ok(count) => Ok(Some(count)),
        Err(error) => Err(StreamEnd::Broken(error)),
    }
}
