//! The last requests that a worker forwarded, in one ring buffer for all its sessions. If an old
//! master did not execute a request, it can be sent to the new one, unless newer requests have
//! overwritten it.

use crate::ledger::RetrySpan;

/// Size of the ring. Memory is only used as far as it was ever needed.
const RETRY_BUFFER_BYTES: usize = 256 * 1024;
/// Requests that arrive in a longer piece are not remembered.
const MAX_RETRY_CHUNK_BYTES: usize = 4 * 1024;

const _: () = assert!(
    RETRY_BUFFER_BYTES.is_power_of_two()
        && MAX_RETRY_CHUNK_BYTES <= RETRY_BUFFER_BYTES
        && MAX_RETRY_CHUNK_BYTES <= RetrySpan::MAX_LEN
);

/// One for each worker.
pub(crate) struct RetryBuffer {
    ring: Box<[u8]>,
    /// Position of the next piece. It only grows, starting from the size of the ring.
    write_position: u64,
}

impl RetryBuffer {
    pub(crate) fn new() -> RetryBuffer {
        RetryBuffer {
            ring: vec![0; RETRY_BUFFER_BYTES].into_boxed_slice(),
            write_position: RETRY_BUFFER_BYTES as u64,
        }
    }

    /// Remembers a piece, unless it is too long.
    #[inline]
    pub(crate) fn push(&mut self, chunk: &[u8]) -> Option<RetrySpan> {
        if chunk.len() > MAX_RETRY_CHUNK_BYTES {
            return None;
        }
        let until_end = RETRY_BUFFER_BYTES - ring_offset(self.write_position);
        if chunk.len() > until_end {
            // A piece is never split at the end of the ring.
            self.write_position += until_end as u64;
        }
        let offset = ring_offset(self.write_position);
        self.ring.get_mut(offset..offset + chunk.len())?.copy_from_slice(chunk);
        let span = RetrySpan::new(self.write_position, chunk.len());
        self.write_position += chunk.len() as u64;
        span
    }

    /// The piece with this mark, if it was not overwritten.
    pub(crate) fn get(&self, span: RetrySpan) -> Option<&[u8]> {
        if self.write_position - span.start() > RETRY_BUFFER_BYTES as u64 {
            return None;
        }
        let offset = ring_offset(span.start());
        self.ring.get(offset..offset + span.len())
    }
}

fn ring_offset(position: u64) -> usize {
    position as usize % RETRY_BUFFER_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_stays_until_newer_ones_fill_the_ring() {
        let mut buffer = RetryBuffer::new();
        let chunks: Vec<Vec<u8>> = (0..1000)
            .map(|n| format!("{n:0width$}", width = 1 + n * 7 % MAX_RETRY_CHUNK_BYTES).into())
            .collect();
        let mut spans: Vec<RetrySpan> = Vec::new();
        for (n, chunk) in chunks.iter().enumerate() {
            spans.push(buffer.push(chunk).unwrap());
            let mut newer = 0;
            for (span, chunk) in spans.iter().zip(&chunks[..=n]).rev() {
                newer += chunk.len();
                match buffer.get(*span) {
                    Some(stored) => assert_eq!(stored, chunk),
                    None => assert!(
                        newer > RETRY_BUFFER_BYTES - MAX_RETRY_CHUNK_BYTES,
                        "{newer} bytes were newer"
                    ),
                }
                assert!(newer <= RETRY_BUFFER_BYTES || buffer.get(*span).is_none());
            }
        }
        assert_eq!(buffer.get(spans[0]), None);
    }

    #[test]
    fn an_oversized_chunk_is_not_stored() {
        let mut buffer = RetryBuffer::new();
        let span = buffer.push(b"PING").unwrap();
        (0..100).for_each(|_| assert_eq!(buffer.push(&[0; MAX_RETRY_CHUNK_BYTES + 1]), None));
        assert_eq!(buffer.get(span), Some(&b"PING"[..]));
        assert_eq!(
            buffer.push(&[1; MAX_RETRY_CHUNK_BYTES]).and_then(|span| buffer.get(span)),
            Some(&[1; MAX_RETRY_CHUNK_BYTES][..])
        );
    }
}
