//! Parses requests for the ports that this process answers itself, such as the Sentinel port. The
//! size of a request is limited, and each byte is read only once, however the data is split.

use bytes::{Buf, BytesMut};

/// The arguments of a request. The first one is the name of the command.
type RequestArgs = Vec<Vec<u8>>;

/// Limit on the size of a request, which keeps an incomplete one below 20 KiB of memory. The
/// longest request that clients of Sentinel need is an `AUTH` with 1 KiB.
const MAX_SMALL_REQUEST_BYTES: usize = 8 * 1024;
/// Limit on the number of arguments, because each one costs memory besides its bytes.
const MAX_SMALL_REQUEST_ARGS: usize = 128;
/// Limit on a line with a count or a length. The longest valid ones are `*128` and `$8192`.
const MAX_HEADER_BYTES: usize = 32;

/// An invalid request, with the message that Redis would send. The rest of the connection cannot be
/// parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Protocol error: {0}")]
pub struct MalformedRequest(&'static str);

/// Collects received bytes and splits them into requests. Unlike [`crate::Requests`], it copies the
/// arguments and limits their size.
#[derive(Debug, Default)]
pub struct RequestParser {
    /// The caller appends received data here.
    pub buffer: BytesMut,
    /// How much of the buffer is known to have no line end, so that it is not searched again.
    scanned: usize,
    args: RequestArgs,
    /// Number of missing arguments.
    remaining_args: usize,
    /// The length of the current argument, once its header is parsed.
    arg_len: Option<usize>,
    /// How many bytes of the current request are parsed, for the limit on its size.
    consumed: usize,
}

impl RequestParser {
    /// Returns the next complete request, or `None` if more data is needed. Empty requests are
    /// skipped.
    ///
    /// # Errors
    ///
    /// The input is not a request, or is too large.
    pub fn next_request(&mut self) -> Result<Option<RequestArgs>, MalformedRequest> {
        loop {
            if self.remaining_args > 0 {
                if !self.parse_arg()? {
                    return Ok(None);
                }
                if self.remaining_args == 0 {
                    self.consumed = 0;
                    return Ok(Some(std::mem::take(&mut self.args)));
                }
            } else if self.buffer.first() == Some(&b'*') {
                let Some(count) = self.parse_header("too big mbulk count string")? else {
                    return Ok(None);
                };
                // A negative count is an empty request, which Redis ignores.
                let count = usize::try_from(count).unwrap_or(0);
                if count > MAX_SMALL_REQUEST_ARGS {
                    return Err(MalformedRequest("invalid multibulk length"));
                }
                self.remaining_args = count;
                self.consumed = if count == 0 { 0 } else { self.consumed };
            } else {
                let Some(line) =
                    self.parse_line(MAX_SMALL_REQUEST_BYTES, "too big inline request")?
                else {
                    return Ok(None);
                };
                self.consumed = 0;
                let is_space = |byte: &u8| byte.is_ascii_whitespace() || *byte == 0;
                let args = line[..].split(is_space).filter(|arg| !arg.is_empty());
                let args: RequestArgs = args.map(<[u8]>::to_vec).collect();
                if args.len() > MAX_SMALL_REQUEST_ARGS {
                    return Err(MalformedRequest("too big inline request"));
                }
                if !args.is_empty() {
                    return Ok(Some(args));
                }
            }
        }
    }

    /// Whether a request has begun and is not complete.
    pub fn is_partial(&self) -> bool {
        self.remaining_args > 0 || !self.buffer.is_empty()
    }

    /// Parses the next argument. Returns `false` if it is incomplete.
    fn parse_arg(&mut self) -> Result<bool, MalformedRequest> {
        let length = match self.arg_len {
            Some(length) => length,
            None => {
                if self.buffer.first().is_some_and(|first| *first != b'$') {
                    return Err(MalformedRequest("expected '$'"));
                }
                let Some(length) = self.parse_header("too big bulk count string")? else {
                    return Ok(false);
                };
                let length = usize::try_from(length).unwrap_or(usize::MAX);
                if length > MAX_SMALL_REQUEST_BYTES - self.consumed.min(MAX_SMALL_REQUEST_BYTES) {
                    return Err(MalformedRequest("invalid bulk length"));
                }
                *self.arg_len.insert(length)
            }
        };
        if self.buffer.len() < length + 2 {
            return Ok(false);
        }
        self.args.push(self.buffer.split_to(length).to_vec());
        // Redis does not check the two bytes after an argument either.
        self.buffer.advance(2);
        self.consumed += length + 2;
        (self.arg_len, self.remaining_args) = (None, self.remaining_args - 1);
        Ok(true)
    }

    /// Parses the number in a line such as `*3` or `$11`.
    fn parse_header(
        &mut self,
        too_long_message: &'static str,
    ) -> Result<Option<i64>, MalformedRequest> {
        let Some(line) = self.parse_line(MAX_HEADER_BYTES, too_long_message)? else {
            return Ok(None);
        };
        let number = std::str::from_utf8(&line[1..]).ok().and_then(|text| text.parse().ok());
        let message =
            if line[0] == b'*' { "invalid multibulk length" } else { "invalid bulk length" };
        number.map(Some).ok_or(MalformedRequest(message))
    }

    /// Takes the next line from the buffer, without its line end. `None` if it is incomplete.
    fn parse_line(
        &mut self,
        max: usize,
        too_long_message: &'static str,
    ) -> Result<Option<BytesMut>, MalformedRequest> {
        let end = self.buffer[self.scanned..].iter().position(|byte| *byte == b'\n');
        let Some(end) = end.map(|end| self.scanned + end) else {
            self.scanned = self.buffer.len();
            return if self.scanned > max {
                Err(MalformedRequest(too_long_message))
            } else {
                Ok(None)
            };
        };
        self.scanned = 0;
        if end > max {
            return Err(MalformedRequest(too_long_message));
        }
        let mut line = self.buffer.split_to(end + 1);
        self.consumed += line.len();
        line.truncate(end);
        if line.last() == Some(&b'\r') {
            line.truncate(end - 1);
        }
        Ok(Some(line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses all requests in `bytes`, which the parser receives `chunk_size` bytes at a time.
    fn parse_in_chunks(
        bytes: &[u8],
        chunk_size: usize,
    ) -> Result<Vec<Vec<String>>, MalformedRequest> {
        let mut parser = RequestParser::default();
        let mut parsed = Vec::new();
        for chunk in bytes.chunks(chunk_size) {
            parser.buffer.extend_from_slice(chunk);
            while let Some(request) = parser.next_request()? {
                let args = request.iter().map(|arg| String::from_utf8_lossy(arg).into_owned());
                parsed.push(args.collect());
            }
        }
        Ok(parsed)
    }

    #[test]
    fn requests_are_parsed_in_any_chunk_size() {
        let bytes =
            b"*2\r\n$4\r\nPING\r\n$3\r\na\r\n\r\n*0\r\n*-1\r\n\r\n  ping  you \n*1\r\n$0\r\n\r\n";
        let expected: Vec<Vec<&str>> = vec![vec!["PING", "a\r\n"], vec!["ping", "you"], vec![""]];
        for chunk_size in 1..=bytes.len() {
            assert_eq!(
                parse_in_chunks(bytes, chunk_size).expect("the requests are valid"),
                expected,
                "chunks of {chunk_size}"
            );
        }
    }

    #[test]
    fn malformed_requests_get_the_error_messages_of_redis() {
        for (bytes, expected) in [
            (&b"*129\r\n"[..], "invalid multibulk length"),
            (b"*9999999999999999999\r\n", "invalid multibulk length"),
            (b"*\xff\r\n", "invalid multibulk length"),
            (b"*\r\n", "invalid multibulk length"),
            (b"*1\r\n:1\r\n", "expected '$'"),
            (b"*1\r\n$-1\r\n", "invalid bulk length"),
            (b"*1\r\n$8193\r\n", "invalid bulk length"),
            (b"*128\r\n$8000\r\n", ""),
            (b"*1000000000000000000000000000000000", "too big mbulk count string"),
            (b"*1\r\n$1000000000000000000000000000000000", "too big bulk count string"),
        ] {
            let message =
                parse_in_chunks(bytes, 1).err().map_or(String::new(), |error| error.0.to_owned());
            assert_eq!(message, expected, "{}", String::from_utf8_lossy(bytes));
        }
    }

    #[test]
    fn a_request_is_never_larger_than_its_limit() {
        let arg = |length: usize| format!("${length}\r\n{}\r\n", "x".repeat(length));
        let fits = format!("*2\r\n{}{}", arg(4_000), arg(4_000));
        assert_eq!(
            parse_in_chunks(fits.as_bytes(), 1000).expect("the requests are valid").len(),
            1
        );
        let large = format!("*2\r\n{}{}", arg(5_000), arg(5_000));
        assert_eq!(
            parse_in_chunks(large.as_bytes(), 1000),
            Err(MalformedRequest("invalid bulk length"))
        );
        let line = "x".repeat(MAX_SMALL_REQUEST_BYTES + 1);
        assert_eq!(
            parse_in_chunks(line.as_bytes(), 1000),
            Err(MalformedRequest("too big inline request"))
        );
    }

    #[test]
    fn a_started_request_is_partial() {
        let mut parser = RequestParser::default();
        assert!(!parser.is_partial());
        parser.buffer.extend_from_slice(b"*1\r\n");
        assert_eq!(parser.next_request(), Ok(None));
        assert!(parser.buffer.is_empty() && parser.is_partial());
        parser.buffer.extend_from_slice(b"$1\r\nx\r\n");
        assert_eq!(parser.next_request(), Ok(Some(vec![b"x".to_vec()])));
        assert!(!parser.is_partial());
    }
}
