//! What commands do to data, and which of them may travel on a connection that many clients use.

use std::borrow::Cow;
use std::sync::LazyLock;

use super::{Does, SIZE, SLOTS, does, key, slot};

/// Requests that do not need a connection of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Changes nothing, so it can be asked again on another connection.
    Read,
    /// Changes data. Its reply is small.
    Write,
    /// Changes settings of the session, such as the user, and leaves the connection as another one with these
    /// settings.
    Setup,
}

/// Commands that change no data, sorted. Some of them change the session.
#[rustfmt::skip]
pub(crate) const READS: &[&str] = &[
    "ARCOUNT", "ARGET", "ARGETRANGE", "ARGREP", "ARINFO", "ARLASTITEMS", "ARLEN", "ARMGET", "ARNEXT", "AROP",
    "ARSCAN", "AUTH", "BITCOUNT", "BITFIELD_RO", "BITPOS", "CLIENT", "COMMAND", "DBSIZE", "DIGEST", "DISCARD",
    "DUMP", "ECHO", "EVALSHA_RO", "EVAL_RO", "EXISTS", "EXPIRETIME", "FCALL_RO", "GEODIST", "GEOHASH", "GEOPOS",
    "GEORADIUSBYMEMBER_RO", "GEORADIUS_RO", "GEOSEARCH", "GET", "GETBIT", "GETRANGE", "HELLO", "HEXISTS",
    "HEXPIRETIME", "HGET", "HGETALL", "HKEYS", "HLEN", "HMGET", "HPEXPIRETIME", "HPTTL", "HRANDFIELD", "HSCAN",
    "HSTRLEN", "HTTL", "HVALS", "INFO", "KEYS", "LASTSAVE", "LCS", "LINDEX", "LLEN", "LPOS", "LRANGE", "MEMORY",
    "MGET", "MULTI", "OBJECT", "PEXPIRETIME", "PING", "PSUBSCRIBE", "PTTL", "PUNSUBSCRIBE", "QUIT", "RANDOMKEY",
    "RESET", "ROLE", "SCAN", "SCARD", "SDIFF", "SELECT", "SINTER", "SINTERCARD", "SISMEMBER", "SLOWLOG", "SMEMBERS",
    "SMISMEMBER", "SORT_RO", "SRANDMEMBER", "SSCAN", "SSUBSCRIBE", "STRLEN", "SUBSCRIBE", "SUBSTR", "SUNION",
    "SUNSUBSCRIBE", "TIME", "TTL", "TYPE", "UNSUBSCRIBE", "UNWATCH", "VCARD", "VDIM", "VEMB", "VGETATTR", "VINFO",
    "VISMEMBER", "VLINKS", "VRANDMEMBER", "VRANGE", "VSIM", "WATCH", "XINFO", "XLEN", "XPENDING", "XRANGE", "XREAD",
    "XREVRANGE", "ZCARD", "ZCOUNT", "ZDIFF", "ZINTER", "ZINTERCARD", "ZLEXCOUNT", "ZMSCORE", "ZRANDMEMBER",
    "ZRANGE", "ZRANGEBYLEX", "ZRANGEBYSCORE", "ZRANK", "ZREVRANGE", "ZREVRANGEBYLEX", "ZREVRANGEBYSCORE",
    "ZREVRANK", "ZSCAN", "ZSCORE", "ZUNION",
];

/// Of these, the commands whose replies show no data, sorted. Clients send them to set up and check a connection.
const DATALESS: &[&str] = &[
    "AUTH", "CLIENT", "COMMAND", "DISCARD", "ECHO", "HELLO", "MULTI", "PING", "QUIT", "RESET",
    "SELECT", "UNWATCH", "WATCH",
];

/// Of the commands that change no data, those that need the session's own connection, sorted. Their replies depend on
/// the connection, they run code, or they may take long or be large, and would have to be repeated then.
const ALONE: &[&str] = &[
    "ARGREP", "AROP", "CLIENT", "COMMAND", "FCALL_RO", "KEYS", "LCS", "MEMORY", "SLOWLOG",
    "SORT_RO", "VSIM",
];

/// Commands that change data and have small replies, sorted. Those that return a value are missing: a large one
/// would have to wait in memory for its client.
#[rustfmt::skip]
const WRITES: &[&str] = &[
    "APPEND", "BITOP", "COPY", "DECR", "DECRBY", "DEL", "DELEX", "DELIFEQ", "EXPIRE", "EXPIREAT", "GEOADD",
    "GEOSEARCHSTORE", "HDEL", "HEXPIRE", "HEXPIREAT", "HINCRBY", "HINCRBYFLOAT", "HMSET", "HPERSIST", "HPEXPIRE",
    "HPEXPIREAT", "HSET", "HSETEX", "HSETNX", "INCR", "INCRBY", "INCRBYFLOAT", "LINSERT", "LPUSH", "LPUSHX", "LREM",
    "LSET", "LTRIM", "MSET", "MSETEX", "MSETNX", "PERSIST", "PEXPIRE", "PEXPIREAT", "PFADD", "PFCOUNT", "PFMERGE",
    "PSETEX", "PUBLISH", "RENAME", "RENAMENX", "RPUSH", "RPUSHX", "SADD", "SDIFFSTORE", "SET", "SETBIT", "SETEX",
    "SETNX", "SETRANGE", "SINTERSTORE", "SMOVE", "SPUBLISH", "SREM", "SUNIONSTORE", "TOUCH", "UNLINK", "XACK",
    "XADD", "XDEL", "XTRIM", "ZADD", "ZDIFFSTORE", "ZINCRBY", "ZINTERSTORE", "ZRANGESTORE", "ZREM",
    "ZREMRANGEBYLEX", "ZREMRANGEBYRANK", "ZREMRANGEBYSCORE", "ZUNIONSTORE",
];

/// Further commands that applications use, sorted. They need the session's own connection, and leave nothing behind in it.
#[rustfmt::skip]
const OTHERS: &[&str] = &[
    "ACL", "BITFIELD", "CONFIG", "FCALL", "FLUSHALL", "FLUSHDB", "FUNCTION", "GEORADIUS", "GEORADIUSBYMEMBER",
    "GETDEL", "GETEX", "GETSET", "HGETDEL", "HGETEX", "LMOVE", "LMPOP", "LPOP", "MOVE", "PUBSUB", "RESTORE", "RPOP",
    "RPOPLPUSH", "SCRIPT", "SORT", "SPOP", "VADD", "VREM", "VSETATTR", "XACKDEL", "XAUTOCLAIM", "XCLAIM", "XDELEX",
    "XGROUP", "XSETID", "ZMPOP", "ZPOPMAX", "ZPOPMIN",
];

/// The lists that have a command.
#[derive(Clone, Copy, Default)]
struct Listed {
    reads: bool,
    dataless: bool,
    alone: bool,
    writes: bool,
    other: bool,
}

/// A hash table of all lists, because each shared request is looked up. A name whose slot is taken is in the next free one.
static INDEX: LazyLock<Vec<Option<(&str, Listed)>>> = LazyLock::new(|| {
    let mut index = vec![None; SIZE];
    for name in READS.iter().chain(WRITES).chain(OTHERS) {
        let is_in = |list: &[&str]| list.contains(name);
        let listed = Listed {
            reads: is_in(READS),
            dataless: is_in(DATALESS),
            alone: is_in(ALONE),
            writes: is_in(WRITES),
            other: is_in(OTHERS),
        };
        if let Some(free) = slots(name.as_bytes()).find(|at| index[*at].is_none()) {
            index[free] = Some((*name, listed));
        }
    }
    index
});

/// The places of [`INDEX`] at which a name may be, in order.
fn slots(name: &[u8]) -> impl Iterator<Item = usize> {
    let first = slot(key(name), SLOTS.multiplier);
    (first..first + SIZE).map(|at| at % SIZE)
}

fn listed(name: &[u8]) -> Listed {
    let mut entries = slots(name).map_while(|at| INDEX[at]);
    let found = entries.find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
    found.map(|(_, listed)| listed).unwrap_or_default()
}

/// Whether this command changes no data. One that is not known may.
pub fn reads(name: &[u8]) -> bool {
    listed(name).reads
}

/// Whether the reply to this command may show data.
pub fn shows_data(name: &[u8]) -> bool {
    !listed(name).dataless
}

/// The kind of a request with these first two words. `None`: it needs the session's own connection. `second` is only
/// called if it matters.
pub fn kind<'a>(name: &[u8], second: impl FnOnce() -> Option<Cow<'a, [u8]>>) -> Option<Kind> {
    match (does(name, second), listed(name)) {
        (Does::Sets(_) | Does::SetsInfo | Does::Notifies | Does::Hello, _) => Some(Kind::Setup),
        (Does::Nothing, Listed { writes: true, .. }) => Some(Kind::Write),
        (Does::Nothing, Listed { reads: true, alone: false, .. }) => Some(Kind::Read),
        _ => None,
    }
}

/// Whether later requests may depend on the connection that executed this one, in a way that the session state does not know.
/// `CLIENT` and `HELLO` report the id of the connection, and an unknown command can be a renamed `SELECT` or the login of a module.
pub fn binds<'a>(name: &[u8], second: impl FnOnce() -> Option<Cow<'a, [u8]>>) -> bool {
    match does(name, second) {
        Does::Nothing => {
            let Listed { reads, writes, other, .. } = listed(name);
            !(reads || writes || other) || name.eq_ignore_ascii_case(b"CLIENT")
        }
        Does::Hello | Does::Tracks | Does::Mutes | Does::Names(_) | Does::Binds => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind_of(words: &str) -> Option<Kind> {
        let mut words = words.split(' ').map(|word| Cow::from(word.as_bytes()));
        let first = words.next().expect("a word");
        kind(&first, || words.next())
    }

    #[test]
    fn the_lists_are_sorted_and_agree_with_the_table_of_effects() {
        for names in [READS, DATALESS, ALONE, WRITES, OTHERS] {
            assert!(names.is_sorted_by(|one, next| one < next), "{names:?}");
        }
        assert!([DATALESS, ALONE].concat().iter().all(|name| READS.contains(name)));
        assert!(READS.iter().all(|name| reads(name.to_lowercase().as_bytes())));
        for name in WRITES {
            assert_eq!(kind_of(name), Some(Kind::Write), "{name}");
            assert!(!READS.contains(name), "{name}");
        }
    }

    #[test]
    fn unknown_commands_and_those_that_report_the_connection_bind() {
        let binds = |words: &str| {
            let mut words = words.split(' ').map(|word| Cow::from(word.as_bytes()));
            binds(&words.next().expect("a word"), || words.next())
        };
        for words in ["CLIENT ID", "client info", "HELLO", "CLIENT REPLY", "JSON.GET", "READONLY"] {
            assert!(binds(words), "{words}");
        }
        let followed =
            ["MULTI", "EVAL", "BLPOP", "SCAN", "WAIT", "SELECT", "CLIENT SETNAME", "KEYS"];
        for words in followed.iter().chain(OTHERS) {
            assert!(!binds(words), "{words}");
        }
        assert!(OTHERS.iter().all(|name| kind_of(name).is_none()));
    }

    #[test]
    fn only_known_commands_without_effect_on_the_connection_have_a_kind() {
        for (words, expected) in [
            ("get", Some(Kind::Read)),
            ("ARGET", Some(Kind::Read)),
            ("SET", Some(Kind::Write)),
            ("auth", Some(Kind::Setup)),
            ("HELLO", Some(Kind::Setup)),
            ("SELECT", Some(Kind::Setup)),
            ("CLIENT setname", Some(Kind::Setup)),
            ("CLIENT SETINFO", Some(Kind::Setup)),
            ("CLIENT ID", None),
            ("CLIENT GETNAME", None),
            ("CLIENT LIST", None),
            ("CLIENT REPLY", None),
            ("CLIENT TRACKING", None),
            ("CLIENT", None),
            ("RESET", None),
            ("MULTI", None),
            ("WATCH", None),
            ("QUIT", None),
            ("SUBSCRIBE", None),
            ("BLPOP", None),
            ("XREAD", None),
            ("WAIT", None),
            ("EVAL", None),
            ("FCALL_RO", None),
            ("SCAN", None),
            ("GETDEL", None),
            ("KEYS", None),
            ("VSIM", None),
            ("JSON.GET", None),
            ("GETX", None),
            ("A_COMMAND_WITH_A_LONG_NAME", None),
        ] {
            assert_eq!(kind_of(words), expected, "{words}");
        }
    }
}
