//! The meaning of replies.

use redis::Value;

/// The answer to a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// A string: `OK`, or the body of `INFO`.
    Text(String),
    /// A list of strings, from `CONFIG GET`.
    List(Vec<String>),
    /// Redis is alive, but cannot execute the command now: try again.
    Busy(Busy),
    /// Protected mode: it accepts connections only from its own machine or pod.
    Protected,
    /// The credentials were refused, or a right is missing (`NOAUTH`, `WRONGPASS`, `NOPERM`).
    Denied(String),
    /// This node or Redis refused the TLS connection, with the reason.
    Untrusted(String),
    /// Any other error of Redis.
    Error(String),
    /// Another reply of Redis, such as a number, or something that is no reply.
    Foreign,
    /// The connection ended before the answer.
    Broken,
}

/// Why a living Redis cannot execute a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Busy {
    /// `-BUSY`
    Script,
    /// `-LOADING`
    Loading,
    /// It has as many connections as `maxclients` allows.
    Full,
    /// `-MASTERDOWN`: its data is stale, and it may not serve stale data.
    Stale,
}

impl Answer {
    /// Reads a complete reply.
    pub(super) fn read(reply: &[u8]) -> Answer {
        redis::parse_redis_value(reply).map_or(Answer::Foreign, Answer::of)
    }

    fn of(value: Value) -> Answer {
        match value {
            Value::Okay => Answer::Text("OK".to_owned()),
            Value::SimpleString(text) => Answer::Text(text),
            Value::BulkString(bytes) => Answer::Text(String::from_utf8_lossy(&bytes).into_owned()),
            Value::Array(items) => {
                let text = |item| match Answer::of(item) {
                    Answer::Text(text) => Some(text),
                    _ => None,
                };
                let texts: Option<_> = items.into_iter().map(text).collect();
                texts.map_or(Answer::Foreign, Answer::List)
            }
            Value::ServerError(error) => match error.details() {
                Some(details) => Answer::error(&format!("{} {details}", error.code())),
                None => Answer::error(error.code()),
            },
            _ => Answer::Foreign,
        }
    }

    /// The meaning of an error of Redis.
    fn error(error: &str) -> Answer {
        let text = short(error);
        match code(error) {
            "BUSY" => Answer::Busy(Busy::Script),
            "LOADING" => Answer::Busy(Busy::Loading),
            "MASTERDOWN" => Answer::Busy(Busy::Stale),
            "ERR" if is_full(error) => Answer::Busy(Busy::Full),
            "DENIED" => Answer::Protected,
            code if DENIED.contains(&code) => Answer::Denied(text),
            _ => Answer::Error(text),
        }
    }
}

/// Errors that never contain the arguments of the command.
const DENIED: [&str; 3] = ["NOAUTH", "WRONGPASS", "NOPERM"];

/// The first word of an error.
fn code(error: &str) -> &str {
    error.split(' ').next().unwrap_or_default()
}

/// Shortens a text from Redis for messages: 200 characters, without control characters.
pub fn short(text: &str) -> String {
    text.chars().take(200).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Whether Redis refuses a connection with this error because `maxclients` is reached.
pub(super) fn is_full(error: &str) -> bool {
    error.starts_with("ERR max number of clients")
}

/// The error of `AUTH`, for messages. If `AUTH` is renamed, Redis quotes the arguments of the
/// unknown command, which include the password. So the text of such an error is left out.
pub(super) fn login_refusal(error: String) -> String {
    if DENIED.contains(&code(&error)) {
        return error;
    }
    "AUTH failed with an error that may quote the password and is not shown: is a password set in \
     Redis, and has AUTH its own name there?"
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_told_apart() {
        let text = |text: &str| Answer::Text(text.to_owned());
        let list = |words: &[&str]| Answer::List(words.iter().map(|it| (*it).to_owned()).collect());
        for (reply, meaning) in [
            ("+OK\r\n", text("OK")),
            ("$0\r\n\r\n", text("")),
            ("$6\r\na\r\nb\r\n\r\n", text("a\r\nb\r\n")),
            ("$-1\r\n", Answer::Foreign),
            (":1\r\n", Answer::Foreign),
            ("*0\r\n", list(&[])),
            ("*2\r\n$4\r\nsave\r\n$0\r\n\r\n", list(&["save", ""])),
            ("*1\r\n:1\r\n", Answer::Foreign),
            ("*1\r\n$-1\r\n", Answer::Foreign),
            ("-LOADING Redis is loading\r\n", Answer::Busy(Busy::Loading)),
            ("-ERR max number of clients reached\r\n", Answer::Busy(Busy::Full)),
            ("-DENIED Redis is running in protected mode\r\n", Answer::Protected),
            (
                "-NOAUTH Authentication required.\r\n",
                Answer::Denied("NOAUTH Authentication required.".to_owned()),
            ),
            ("-ERR no\r\n", Answer::Error("ERR no".to_owned())),
        ] {
            assert_eq!(Answer::read(reply.as_bytes()), meaning, "{reply}");
        }
    }

    #[test]
    fn an_error_that_may_quote_the_password_is_kept_back() {
        for told in ["WRONGPASS invalid username-password pair", "NOAUTH Authentication required."]
        {
            assert_eq!(login_refusal(told.to_owned()), told);
        }
        for quoting in [
            "ERR unknown command 'AUTH', with args beginning with: 'hive' 'sesame' ",
            "ERR unknown command `AUTH`, with args beginning with: `sesame`, ",
            "WRONGPASSWORD sesame",
            "sesame",
        ] {
            assert!(!login_refusal(quoting.to_owned()).contains("sesame"), "{quoting}");
        }
    }
}
