//! What commands do to data, and which of them may travel on a connection that many clients use.

use std::borrow::Cow;
use std::sync::LazyLock;

use super::{COMMAND_HASH, CommandEffect, HASH_TABLE_SIZE, command_effect, hash_key, hash_slot};

/// Requests that do not need a connection of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolableKind {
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
pub(crate) const READ_COMMANDS: &[&str] = &[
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
const DATALESS_COMMANDS: &[&str] = &[
    "AUTH", "CLIENT", "COMMAND", "DISCARD", "ECHO", "HELLO", "MULTI", "PING", "QUIT", "RESET",
    "SELECT", "UNWATCH", "WATCH",
];

/// Of the commands that change no data, those that need the session's own connection, sorted. Their replies depend on
/// the connection, they run code, or they may take long or be large, and would have to be repeated then.
const DEDICATED_READ_COMMANDS: &[&str] = &[
    "ARGREP", "AROP", "CLIENT", "COMMAND", "FCALL_RO", "KEYS", "LCS", "MEMORY", "SLOWLOG",
    "SORT_RO", "VSIM",
];

/// Commands that change data and have small replies, sorted. Those that return a value are missing: a large one
/// would have to wait in memory for its client.
#[rustfmt::skip]
const POOLABLE_WRITE_COMMANDS: &[&str] = &[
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
const OTHER_KNOWN_COMMANDS: &[&str] = &[
    "ACL", "BITFIELD", "CONFIG", "FCALL", "FLUSHALL", "FLUSHDB", "FUNCTION", "GEORADIUS", "GEORADIUSBYMEMBER",
    "GETDEL", "GETEX", "GETSET", "HGETDEL", "HGETEX", "LMOVE", "LMPOP", "LPOP", "MOVE", "PUBSUB", "RESTORE", "RPOP",
    "RPOPLPUSH", "SCRIPT", "SORT", "SPOP", "VADD", "VREM", "VSETATTR", "XACKDEL", "XAUTOCLAIM", "XCLAIM", "XDELEX",
    "XGROUP", "XSETID", "ZMPOP", "ZPOPMAX", "ZPOPMIN",
];

/// The lists that have a command.
#[derive(Clone, Copy, Default)]
struct CommandFlags {
    read_only: bool,
    dataless: bool,
    needs_dedicated: bool,
    poolable_write: bool,
    other: bool,
}

/// A hash table of all lists, because each shared request is looked up. A name whose slot is taken is in the next free one.
static COMMAND_FLAGS: LazyLock<Vec<Option<(&str, CommandFlags)>>> = LazyLock::new(|| {
    let mut index = vec![None; HASH_TABLE_SIZE];
    for name in READ_COMMANDS.iter().chain(POOLABLE_WRITE_COMMANDS).chain(OTHER_KNOWN_COMMANDS) {
        let is_in = |list: &[&str]| list.contains(name);
        let flags = CommandFlags {
            read_only: is_in(READ_COMMANDS),
            dataless: is_in(DATALESS_COMMANDS),
            needs_dedicated: is_in(DEDICATED_READ_COMMANDS),
            poolable_write: is_in(POOLABLE_WRITE_COMMANDS),
            other: is_in(OTHER_KNOWN_COMMANDS),
        };
        if let Some(free) = probe_sequence(name.as_bytes()).find(|slot| index[*slot].is_none()) {
            index[free] = Some((*name, flags));
        }
    }
    index
});

/// The places of [`COMMAND_FLAGS`] at which a name may be, in order.
fn probe_sequence(name: &[u8]) -> impl Iterator<Item = usize> {
    let first = hash_slot(hash_key(name), COMMAND_HASH.multiplier);
    (first..first + HASH_TABLE_SIZE).map(|slot| slot % HASH_TABLE_SIZE)
}

fn command_flags(name: &[u8]) -> CommandFlags {
    let mut entries = probe_sequence(name).map_while(|slot| COMMAND_FLAGS[slot]);
    let entry = entries.find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
    entry.map(|(_, flags)| flags).unwrap_or_default()
}

/// Whether this command changes no data. One that is not known may.
pub fn is_read_only(name: &[u8]) -> bool {
    command_flags(name).read_only
}

/// Whether the reply to this command may show data.
pub fn may_return_data(name: &[u8]) -> bool {
    !command_flags(name).dataless
}

/// The kind of a request with these first two words. `None`: it needs the session's own connection. `second` is only
/// called if it matters.
pub fn poolable_kind<'a>(
    name: &[u8],
    subcommand: impl FnOnce() -> Option<Cow<'a, [u8]>>,
) -> Option<PoolableKind> {
    match (command_effect(name, subcommand), command_flags(name)) {
        (
            CommandEffect::Set(_)
            | CommandEffect::SetInfo
            | CommandEffect::MaintNotifications
            | CommandEffect::Hello,
            _,
        ) => Some(PoolableKind::Setup),
        (CommandEffect::NoEffect, CommandFlags { poolable_write: true, .. }) => {
            Some(PoolableKind::Write)
        }
        (CommandEffect::NoEffect, CommandFlags { read_only: true, needs_dedicated: false, .. }) => {
            Some(PoolableKind::Read)
        }
        _ => None,
    }
}

/// Whether later requests may depend on the connection that executed this one, in a way that the session state does not know.
/// `CLIENT` and `HELLO` report the id of the connection, and an unknown command can be a renamed `SELECT` or the login of a module.
pub fn pins_connection<'a>(
    name: &[u8],
    subcommand: impl FnOnce() -> Option<Cow<'a, [u8]>>,
) -> bool {
    match command_effect(name, subcommand) {
        CommandEffect::NoEffect => {
            let CommandFlags { read_only, poolable_write, other, .. } = command_flags(name);
            !(read_only || poolable_write || other) || name.eq_ignore_ascii_case(b"CLIENT")
        }
        CommandEffect::Hello
        | CommandEffect::Tracking
        | CommandEffect::ClientReply
        | CommandEffect::ServerLocal(_)
        | CommandEffect::Pin => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind_of(args: &str) -> Option<PoolableKind> {
        let mut args = args.split(' ').map(|arg| Cow::from(arg.as_bytes()));
        let first = args.next().expect("a word");
        poolable_kind(&first, || args.next())
    }

    #[test]
    fn the_lists_are_sorted_and_agree_with_the_table_of_effects() {
        for names in [
            READ_COMMANDS,
            DATALESS_COMMANDS,
            DEDICATED_READ_COMMANDS,
            POOLABLE_WRITE_COMMANDS,
            OTHER_KNOWN_COMMANDS,
        ] {
            assert!(names.is_sorted_by(|one, next| one < next), "{names:?}");
        }
        assert!(
            [DATALESS_COMMANDS, DEDICATED_READ_COMMANDS]
                .concat()
                .iter()
                .all(|name| READ_COMMANDS.contains(name))
        );
        assert!(READ_COMMANDS.iter().all(|name| is_read_only(name.to_lowercase().as_bytes())));
        for name in POOLABLE_WRITE_COMMANDS {
            assert_eq!(kind_of(name), Some(PoolableKind::Write), "{name}");
            assert!(!READ_COMMANDS.contains(name), "{name}");
        }
    }

    #[test]
    fn unknown_commands_and_those_that_report_the_connection_pin_it() {
        let pins = |args: &str| {
            let mut args = args.split(' ').map(|arg| Cow::from(arg.as_bytes()));
            pins_connection(&args.next().expect("a word"), || args.next())
        };
        for args in ["CLIENT ID", "client info", "HELLO", "CLIENT REPLY", "JSON.GET", "READONLY"] {
            assert!(pins(args), "{args}");
        }
        let tracked =
            ["MULTI", "EVAL", "BLPOP", "SCAN", "WAIT", "SELECT", "CLIENT SETNAME", "KEYS"];
        for args in tracked.iter().chain(OTHER_KNOWN_COMMANDS) {
            assert!(!pins(args), "{args}");
        }
        assert!(OTHER_KNOWN_COMMANDS.iter().all(|name| kind_of(name).is_none()));
    }

    #[test]
    fn only_known_commands_without_effect_on_the_connection_have_a_kind() {
        for (args, expected) in [
            ("get", Some(PoolableKind::Read)),
            ("ARGET", Some(PoolableKind::Read)),
            ("SET", Some(PoolableKind::Write)),
            ("auth", Some(PoolableKind::Setup)),
            ("HELLO", Some(PoolableKind::Setup)),
            ("SELECT", Some(PoolableKind::Setup)),
            ("CLIENT setname", Some(PoolableKind::Setup)),
            ("CLIENT SETINFO", Some(PoolableKind::Setup)),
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
            assert_eq!(kind_of(args), expected, "{args}");
        }
    }
}
