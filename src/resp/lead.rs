//! Keeps the first bytes of a reply, with as little work as possible.

/// Maximum length.
const MAX_PREFIX_BYTES: usize = 48;

/// The first bytes of a frame that arrives in pieces. Empty if the frame arrived in one piece,
/// because the input has them then. This saves memory in idle sessions.
#[derive(Clone, Debug, Default)]
pub(super) struct FramePrefix(Option<Box<PrefixBuffer>>);

#[derive(Clone, Debug)]
struct PrefixBuffer {
    bytes: [u8; MAX_PREFIX_BYTES],
    length: usize,
    /// The length at which it is complete. It is less than [`MAX_PREFIX_BYTES`] once bytes were skipped.
    limit: usize,
}

impl FramePrefix {
    /// A frame starts.
    #[inline]
    pub(super) fn reset(&mut self) {
        self.0 = None;
    }

    /// The frame continues. These bytes of it will not be available later.
    pub(super) fn append(&mut self, bytes: &[u8]) {
        let buffer = self.buffer_mut();
        let free = buffer.bytes.get_mut(buffer.length..buffer.limit).unwrap_or_default();
        let count = free.len().min(bytes.len());
        if let (Some(free), Some(bytes)) = (free.get_mut(..count), bytes.get(..count)) {
            free.copy_from_slice(bytes);
        }
        buffer.length += count;
    }

    /// The frame continues with skipped bytes. What follows them does not belong to its beginning.
    pub(super) fn seal(&mut self) {
        let buffer = self.buffer_mut();
        buffer.limit = buffer.length;
    }

    /// The frame ends. Its rest is `input[from..end]`.
    #[inline]
    pub(super) fn finish(&mut self, input: &[u8], from: usize, end: usize) {
        if self.0.is_some() || from > 0 {
            self.append(input.get(from..end).unwrap_or_default());
        }
    }

    /// The first bytes of a frame that ended with `whole`.
    #[inline]
    pub(super) fn get<'a>(&'a self, frame: &'a [u8]) -> &'a [u8] {
        let bytes = match &self.0 {
            Some(buffer) => buffer.bytes.get(..buffer.length),
            None => frame.get(..frame.len().min(MAX_PREFIX_BYTES)),
        };
        bytes.unwrap_or_default()
    }

    fn buffer_mut(&mut self) -> &mut PrefixBuffer {
        let new_buffer = || {
            Box::new(PrefixBuffer {
                bytes: [0; MAX_PREFIX_BYTES],
                length: 0,
                limit: MAX_PREFIX_BYTES,
            })
        };
        self.0.get_or_insert_with(new_buffer)
    }
}
