//! Writes requests, and replies in RESP2 or RESP3.

use std::io::Write;

use zeroize::Zeroizing;

/// The longest line with a count or a length: the type byte, 20 digits and the line end.
const MAX_LENGTH_LINE_BYTES: usize = 23;

/// Encodes a request. It may contain a password, so the buffer is allocated once and wiped when it
/// is dropped: growing would leave copies in freed memory.
pub fn encode_request<W: AsRef<[u8]>>(args: &[W]) -> Zeroizing<Vec<u8>> {
    let args = || args.iter().map(AsRef::as_ref);
    let mut out = Zeroizing::new(Vec::with_capacity(max_request_len(args())));
    append_request(&mut out, args().count(), args());
    out
}

/// Upper bound for the size of a request with these arguments.
pub fn max_request_len<'a>(args: impl Iterator<Item = &'a [u8]>) -> usize {
    MAX_LENGTH_LINE_BYTES + args.map(|arg| MAX_LENGTH_LINE_BYTES + arg.len() + 2).sum::<usize>()
}

/// Appends a request with `count` arguments.
pub fn append_request<'a>(out: &mut Vec<u8>, count: usize, args: impl Iterator<Item = &'a [u8]>) {
    append_length(out, b'*', count);
    for arg in args {
        append_length(out, b'$', arg.len());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

fn append_length(out: &mut Vec<u8>, kind: u8, length: usize) {
    out.push(kind);
    out.extend_from_slice(length.to_string().as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// The version of the protocol that a client uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RespVersion {
    /// The default of a new connection.
    #[default]
    Resp2,
    /// After `HELLO 3`.
    Resp3,
}

/// Appends replies to `out`, in the form that the client's protocol version has for each type.
pub struct ReplyWriter<'a> {
    pub out: &'a mut Vec<u8>,
    pub protocol: RespVersion,
}

impl ReplyWriter<'_> {
    /// Writes a simple string such as `+OK`.
    pub fn simple(&mut self, text: &str) {
        self.write_line('+', text);
    }

    /// Writes an error. The first word of `text` is its code, such as `ERR`.
    pub fn error(&mut self, text: &str) {
        self.write_line('-', text);
    }

    pub fn integer(&mut self, number: i64) {
        self.write_line(':', number);
    }

    pub fn bulk(&mut self, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        self.write_line('$', bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    pub fn null(&mut self) {
        self.out.extend_from_slice(if self.is_resp3() { b"_\r\n" } else { b"$-1\r\n" });
    }

    pub fn null_array(&mut self) {
        self.out.extend_from_slice(if self.is_resp3() { b"_\r\n" } else { b"*-1\r\n" });
    }

    /// Starts an array. The caller writes its `len` elements next.
    pub fn array(&mut self, len: usize) {
        self.write_line('*', len);
    }

    /// Starts a map, which is a flat array in RESP2. The caller writes `len` keys next, each
    /// followed by its value.
    pub fn map(&mut self, len: usize) {
        if self.is_resp3() { self.write_line('%', len) } else { self.write_line('*', 2 * len) }
    }

    /// Starts a set, which is an array in RESP2. The caller writes its `len` elements next.
    pub fn set(&mut self, len: usize) {
        self.write_line(if self.is_resp3() { '~' } else { '*' }, len);
    }

    /// Starts a push message, which is an array in RESP2. The caller writes its `len` elements
    /// next.
    pub fn push(&mut self, len: usize) {
        self.write_line(if self.is_resp3() { '>' } else { '*' }, len);
    }

    /// Writes a text of several lines, such as the reply to INFO.
    pub fn verbatim(&mut self, text: &str) {
        if self.is_resp3() {
            self.write_line('=', text.len() + 4);
            self.out.extend_from_slice(b"txt:");
            self.out.extend_from_slice(text.as_bytes());
            self.out.extend_from_slice(b"\r\n");
        } else {
            self.bulk(text);
        }
    }

    pub fn is_resp3(&self) -> bool {
        self.protocol == RespVersion::Resp3
    }

    fn write_line(&mut self, kind: char, text: impl std::fmt::Display) {
        let start = self.out.len();
        // Writing to a Vec cannot fail.
        let _ = write!(self.out, "{kind}{text}");
        // An error may contain text from the client, and must stay on one line.
        for byte in self.out[start..].iter_mut().filter(|byte| byte.is_ascii_control()) {
            *byte = b' ';
        }
        self.out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_replies(protocol: RespVersion, write: impl Fn(&mut ReplyWriter<'_>)) -> String {
        let mut out = Vec::new();
        write(&mut ReplyWriter { out: &mut out, protocol });
        String::from_utf8(out).expect("the replies are UTF-8")
    }

    #[test]
    fn a_request_fits_into_its_buffer() {
        let args = [&b"SCRIPT"[..], b"LOAD", b"return\r\n1"];
        let written = encode_request(&args);
        assert_eq!(&written[..], b"*3\r\n$6\r\nSCRIPT\r\n$4\r\nLOAD\r\n$9\r\nreturn\r\n1\r\n");
        assert!(written.len() <= max_request_len(args.into_iter()));
    }

    #[test]
    fn both_protocols_are_written() {
        let write_all = |reply: &mut ReplyWriter<'_>| {
            reply.simple("OK");
            reply.error("ERR one\r\n+OK");
            reply.integer(-3);
            reply.bulk("a\r\n");
            reply.null();
            reply.null_array();
            reply.array(1);
            reply.map(2);
            reply.set(3);
            reply.push(4);
            reply.verbatim("b");
        };
        let start = "+OK\r\n-ERR one  +OK\r\n:-3\r\n$3\r\na\r\n\r\n";
        assert_eq!(
            encode_replies(RespVersion::Resp2, write_all),
            format!("{start}$-1\r\n*-1\r\n*1\r\n*4\r\n*3\r\n*4\r\n$1\r\nb\r\n")
        );
        assert_eq!(
            encode_replies(RespVersion::Resp3, write_all),
            format!("{start}_\r\n_\r\n*1\r\n%2\r\n~3\r\n>4\r\n=5\r\ntxt:b\r\n")
        );
    }
}
