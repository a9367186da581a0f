//! Decodes the replies of a Redis within a memory limit, and classifies its errors by what the
//! caller can do about them.

use std::collections::BTreeMap;
use std::string::FromUtf8Error;

use hive_resp::{Replies, Reply};
use redis::Value;

/// The maximum size of a reply in memory; `INFO` has about 8 KiB. A longer bulk string is
/// truncated, and any other longer reply does not come from a Redis.
const MAX_REPLY_BYTES: usize = 1 << 20;
/// How much is kept of the beginning and of the end of a truncated string. `INFO` can have any
/// length, because `errorstats` has no limit. Its replication state is before that section, and the
/// number of keys after it.
const TRUNCATED_EDGE_BYTES: usize = MAX_REPLY_BYTES / 4;
/// The codes of the errors about credentials and permissions. They never quote the arguments of the
/// command, so they are safe to show.
const DENIED_CODES: [&str; 3] = ["NOAUTH", "WRONGPASS", "NOPERM"];

#[derive(Clone, Debug, PartialEq)]
pub enum RedisReply {
    /// A string: `OK`, or the body of `INFO`.
    Text(String),
    /// A number, as from `PUBLISH`.
    Integer(i64),
    /// No value, as from `XREAD` of a stream that does not exist.
    Nil,
    /// A list of strings, as from `CONFIG GET`.
    List(Vec<String>),
    /// A list of maps, as from `FUNCTION LIST`. Only the values that are strings are kept.
    Maps(Vec<BTreeMap<String, String>>),
    /// Redis is alive, but cannot execute the command now: try again.
    Busy(BusyReason),
    /// Redis is in protected mode, and accepts connections only from its own machine or pod.
    ProtectedMode,
    /// The credentials were refused, or a permission is missing (`NOAUTH`, `WRONGPASS`, `NOPERM`).
    Denied(String),
    /// This node or Redis refused the TLS connection, with the reason.
    TlsRefused(String),
    /// Any other error of Redis.
    Error(String),
    /// Any other reply, a list that is too long, or bytes that are not a reply.
    Unexpected,
    /// The connection ended before the reply.
    Disconnected,
}

/// Why a running Redis cannot execute a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BusyReason {
    /// `-BUSY`
    Script,
    /// `-LOADING`
    Loading,
    /// Redis has as many connections as `maxclients` allows.
    MaxClients,
    /// `-MASTERDOWN`: a replica has no link to its master, and may not serve stale data.
    MasterDown,
}

impl RedisReply {
    /// Parses the bytes of one complete reply.
    fn parse(reply: &[u8]) -> RedisReply {
        redis::parse_redis_value(reply).map_or(RedisReply::Unexpected, RedisReply::from_value)
    }

    fn from_value(value: Value) -> RedisReply {
        let text = |item| match RedisReply::from_value(item) {
            RedisReply::Text(text) => Some(text),
            _ => None,
        };
        match value {
            Value::Int(number) => RedisReply::Integer(number),
            Value::Nil => RedisReply::Nil,
            Value::Okay => RedisReply::Text("OK".to_owned()),
            Value::SimpleString(text) => RedisReply::Text(text),
            Value::BulkString(bytes) => {
                // `from_utf8` is many times faster, and each marker costs an `INFO`.
                let lossy = |it: FromUtf8Error| String::from_utf8_lossy(it.as_bytes()).into_owned();
                RedisReply::Text(String::from_utf8(bytes).unwrap_or_else(lossy))
            }
            Value::Array(items) if matches!(items.first(), Some(Value::Array(_))) => {
                let map = |item: Value| {
                    let mut words = item.into_sequence().unwrap_or_default().into_iter().map(text);
                    let pairs = std::iter::from_fn(|| words.next().zip(words.next()));
                    pairs.filter_map(|(name, value)| name.zip(value)).collect()
                };
                RedisReply::Maps(items.into_iter().map(map).collect())
            }
            Value::Array(items) => {
                let texts: Option<_> = items.into_iter().map(text).collect();
                texts.map_or(RedisReply::Unexpected, RedisReply::List)
            }
            Value::ServerError(error) => match error.details() {
                Some(details) => RedisReply::from_error(&format!("{} {details}", error.code())),
                None => RedisReply::from_error(error.code()),
            },
            _ => RedisReply::Unexpected,
        }
    }

    fn from_error(error: &str) -> RedisReply {
        let text = sanitize_text(error);
        match error_code(error) {
            "BUSY" => RedisReply::Busy(BusyReason::Script),
            "LOADING" => RedisReply::Busy(BusyReason::Loading),
            "MASTERDOWN" => RedisReply::Busy(BusyReason::MasterDown),
            "ERR" if is_max_clients_error(error) => RedisReply::Busy(BusyReason::MaxClients),
            "DENIED" => RedisReply::ProtectedMode,
            code if DENIED_CODES.contains(&code) => RedisReply::Denied(text),
            _ => RedisReply::Error(text),
        }
    }
}

fn error_code(error: &str) -> &str {
    error.split(' ').next().unwrap_or_default()
}

/// Shortens a text from Redis for messages: 200 characters, without control characters.
pub(crate) fn sanitize_text(text: &str) -> String {
    text.chars().take(200).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Whether Redis refuses a connection with this error because `maxclients` is reached.
pub(super) fn is_max_clients_error(error: &str) -> bool {
    error.starts_with("ERR max number of clients")
}

/// The error of `AUTH`, for messages. If `AUTH` is renamed, Redis quotes the arguments of the
/// unknown command, which include the password. So the text of such an error is left out.
pub(super) fn redact_auth_error(error: String) -> String {
    if DENIED_CODES.contains(&error_code(&error)) {
        return error;
    }
    "AUTH failed with an error that may quote the password and is not shown: is a password set in \
     Redis, and has AUTH its own name there?"
        .to_owned()
}

/// Collects the bytes of the reply that is being received.
#[derive(Default)]
pub(super) struct ReplyDecoder {
    scanner: Replies,
    /// The bytes so far. The middle of a string longer than [`MAX_REPLY_BYTES`] is left out.
    bytes: Vec<u8>,
    is_truncated: bool,
}

pub(super) enum DecodeResult {
    Reply(RedisReply),
    /// All input was consumed, and the reply is not complete yet.
    Incomplete,
    /// The input is not a reply of Redis, or the reply is too long.
    Invalid,
}

impl ReplyDecoder {
    /// Consumes `input` up to the end of the current reply.
    pub fn decode(&mut self, input: &mut &[u8]) -> DecodeResult {
        match self.scanner.next(input) {
            Reply::Complete { end, .. } => {
                let unread = *input;
                let (bytes, rest) = unread.split_at_checked(end).unwrap_or((unread, &[]));
                self.bytes.extend_from_slice(bytes);
                *input = rest;
                let mut raw_reply = std::mem::take(&mut self.bytes);
                if std::mem::take(&mut self.is_truncated) {
                    fix_bulk_length(&mut raw_reply);
                }
                DecodeResult::Reply(RedisReply::parse(&raw_reply))
            }
            Reply::Partial { .. } => {
                self.bytes.extend_from_slice(std::mem::take(input));
                if self.bytes.len() <= MAX_REPLY_BYTES {
                    return DecodeResult::Incomplete;
                }
                if self.bytes.first() != Some(&b'$') {
                    return DecodeResult::Invalid;
                }
                self.bytes.drain(TRUNCATED_EDGE_BYTES..self.bytes.len() - TRUNCATED_EDGE_BYTES);
                self.is_truncated = true;
                DecodeResult::Incomplete
            }
            Reply::Invalid => DecodeResult::Invalid,
        }
    }
}

/// Corrects the length in the header of a truncated bulk string.
fn fix_bulk_length(string: &mut Vec<u8>) {
    let body_start = string.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let length = string.len().saturating_sub(body_start + 2);
    string.splice(..body_start, format!("${length}\r\n").into_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_classified() {
        let text = |text: &str| RedisReply::Text(text.to_owned());
        let list =
            |items: &[&str]| RedisReply::List(items.iter().map(|it| (*it).to_owned()).collect());
        for (reply, expected) in [
            ("+OK\r\n", text("OK")),
            ("$0\r\n\r\n", text("")),
            ("$6\r\na\r\nb\r\n\r\n", text("a\r\nb\r\n")),
            ("$-1\r\n", RedisReply::Nil),
            ("*-1\r\n", RedisReply::Nil),
            (":1\r\n", RedisReply::Integer(1)),
            ("*0\r\n", list(&[])),
            ("*2\r\n$4\r\nsave\r\n$0\r\n\r\n", list(&["save", ""])),
            ("*1\r\n:1\r\n", RedisReply::Unexpected),
            ("*1\r\n$-1\r\n", RedisReply::Unexpected),
            ("-LOADING Redis is loading\r\n", RedisReply::Busy(BusyReason::Loading)),
            ("-ERR max number of clients reached\r\n", RedisReply::Busy(BusyReason::MaxClients)),
            ("-DENIED Redis is running in protected mode\r\n", RedisReply::ProtectedMode),
            (
                "-NOAUTH Authentication required.\r\n",
                RedisReply::Denied("NOAUTH Authentication required.".to_owned()),
            ),
            ("-ERR no\r\n", RedisReply::Error("ERR no".to_owned())),
        ] {
            assert_eq!(RedisReply::parse(reply.as_bytes()), expected, "{reply}");
        }
    }

    #[test]
    fn an_error_that_may_quote_the_password_is_redacted() {
        for error in ["WRONGPASS invalid username-password pair", "NOAUTH Authentication required."]
        {
            assert_eq!(redact_auth_error(error.to_owned()), error);
        }
        for quoting in [
            "ERR unknown command 'AUTH', with args beginning with: 'hive' 'sesame' ",
            "ERR unknown command `AUTH`, with args beginning with: `sesame`, ",
            "WRONGPASSWORD sesame",
            "sesame",
        ] {
            assert!(!redact_auth_error(quoting.to_owned()).contains("sesame"), "{quoting}");
        }
    }

    /// Decodes this input in chunks of this size.
    fn decode_replies(mut input: &[u8], size: usize) -> Vec<RedisReply> {
        let (mut decoder, mut replies) = (ReplyDecoder::default(), Vec::new());
        while !input.is_empty() {
            let (mut chunk, rest) = input.split_at(size.min(input.len()));
            input = rest;
            while !chunk.is_empty() {
                match decoder.decode(&mut chunk) {
                    DecodeResult::Reply(reply) => replies.push(reply),
                    DecodeResult::Incomplete => {}
                    DecodeResult::Invalid => return replies,
                }
            }
        }
        replies
    }

    #[test]
    fn replies_do_not_depend_on_chunking() {
        let text = |text: &str| RedisReply::Text(text.to_owned());
        let list = RedisReply::List(vec!["save".to_owned(), "$9\n".to_owned()]);
        let input =
            b"+OK\r\n$0\r\n\r\n*2\r\n$4\r\nsave\r\n$3\r\n$9\n\r\n-ERR no\r\n:7\r\nHTTP/1.1 400\r\n";
        let expected = [
            text("OK"),
            text(""),
            list,
            RedisReply::Error("ERR no".to_owned()),
            RedisReply::Integer(7),
        ];
        for size in 1..=input.len() {
            assert_eq!(decode_replies(input, size), expected, "chunks of {size}");
        }
    }

    #[test]
    fn a_long_string_is_truncated_in_the_middle() {
        for length in [MAX_REPLY_BYTES - 100, MAX_REPLY_BYTES + 1, 5 << 20] {
            let text = format!("begin{}end", "x".repeat(length - 8));
            let input = format!("${length}\r\n{text}\r\n+next\r\n");
            for size in [4 << 10, input.len()] {
                let replies = decode_replies(input.as_bytes(), size);
                let [RedisReply::Text(truncated), next] = &replies[..] else {
                    panic!("{length}: expected two replies")
                };
                assert!(truncated.starts_with("beginx") && truncated.ends_with("xend"));
                assert!(truncated.len() >= TRUNCATED_EDGE_BYTES * 2 - 100);
                assert_eq!(next, &RedisReply::Text("next".to_owned()));
            }
        }
        let list = "*3\r\n$9000000\r\n".to_owned() + &"x".repeat(2 * MAX_REPLY_BYTES);
        assert_eq!(decode_replies(list.as_bytes(), 4 << 10), [], "a list is not shortened");
    }
}
