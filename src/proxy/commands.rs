//! What the proxy knows about each Redis command: its effect on the session, whether it writes, and
//! whether it may use a pooled connection.
//!
//! The tables were written from `COMMAND DOCS` and the sources of Redis 6.2 to 8.8 and Valkey 9.1.
//! `tests/proxy/commands.rs` reports every command of a server that they do not cover yet.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::LazyLock;

use CommandEffect::*;

/// The effect of a request on its session. `subcommand` is only called for commands that have
/// subcommands.
pub fn command_effect<'a>(
    command: &[u8],
    subcommand: impl FnOnce() -> Option<Cow<'a, [u8]>>,
) -> CommandEffect {
    let index = COMMAND_HASH.indices[hash_slot(hash_key(command), COMMAND_HASH.multiplier)];
    let Some((name, effect)) = COMMAND_EFFECTS.get(usize::from(index)) else { return NoEffect };
    if !command.eq_ignore_ascii_case(name.as_bytes()) {
        return NoEffect;
    }
    let subcommands =
        COMMAND_EFFECTS[usize::from(index) + 1..].iter().map_while(|(full_name, effect)| {
            let rest = full_name.strip_prefix(name)?.strip_prefix(' ')?;
            Some((rest, effect))
        });
    let mut subcommands = subcommands.peekable();
    if subcommands.peek().is_none() {
        return *effect;
    }
    let subcommand = subcommand().unwrap_or_default();
    let entry = subcommands
        .find(|(subcommand_name, _)| subcommand.eq_ignore_ascii_case(subcommand_name.as_bytes()));
    *entry.map_or(effect, |(_, effect)| effect)
}

/// Fast check that a command has no effect on its session. `true` is certain. After `false` the
/// command may still have no effect, and only [`command_effect`] knows.
#[inline]
pub(crate) fn is_plain_command(command: &[u8]) -> bool {
    let key = hash_key(command);
    let index = COMMAND_HASH.indices[hash_slot(key, COMMAND_HASH.multiplier)];
    COMMAND_HASH.keys.get(usize::from(index)).is_none_or(|other| *other != key)
}

/// How a request may use the pool. `None` if it needs a dedicated connection.
pub(crate) fn poolable_kind<'a>(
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

/// Whether later requests may depend on the connection that executed this request, in a way that
/// the session state does not track. `CLIENT` and `HELLO` report the id of the connection, and an
/// unknown command can be a renamed `SELECT` or the login of a module.
pub(crate) fn pins_connection<'a>(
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

/// What a request may do with the stored data. An unknown command counts as a write.
pub fn data_access<'a>(
    name: &[u8],
    subcommand: impl FnOnce() -> Option<Cow<'a, [u8]>>,
) -> DataAccess {
    match command_flags(name) {
        CommandFlags { dataless: true, .. } => DataAccess::None,
        CommandFlags { read_only: true, .. } | CommandFlags { module_read: true, .. } => {
            DataAccess::Read
        }
        // Functions are stored and replicated like keys.
        _ if name.eq_ignore_ascii_case(b"FUNCTION") => {
            match &subcommand().unwrap_or_default().to_ascii_uppercase()[..] {
                b"HELP" | b"KILL" | b"STATS" => DataAccess::None,
                b"DUMP" | b"LIST" => DataAccess::Read,
                _ => DataAccess::Write,
            }
        }
        _ => DataAccess::Write,
    }
}

/// What a request may do with the stored data. With `--sync-replicas` the reply to a write waits
/// for replicas, and with `--sync-reads` also the reply to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataAccess {
    None,
    Read,
    Write,
}

/// The effect of a request on its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandEffect {
    /// The request gets one reply and leaves nothing behind in the connection.
    NoEffect,
    /// Changes a setting. The value follows the arguments of [`SessionSetting::prefix`].
    Set(SessionSetting),
    /// CLIENT CAPA announces that the client can follow redirections to another server. The proxy
    /// does not forward it, because the client must stay at the proxy.
    ClientCapa,
    /// CLIENT MAINT_NOTIFICATIONS asks for a notification when requests will take longer. The proxy
    /// sends those itself, because Redis and Valkey have none.
    MaintNotifications,
    /// CLIENT SETINFO: changes [`SessionSetting::LibName`] or [`SessionSetting::LibVer`].
    SetInfo,
    /// HELLO: changes [`SessionSetting::Protocol`], and other settings by its options.
    Hello,
    Multi,
    Exec,
    Discard,
    Watch,
    /// UNWATCH ends WATCH, unless a transaction has begun.
    Unwatch,
    /// RESET restores all settings except the name and version of the client library.
    Reset,
    /// Gets one reply for each channel, and messages from then on.
    Subscribe(ChannelKind),
    /// Gets one reply for each named channel, or for each subscription if no channel is named.
    Unsubscribe(ChannelKind),
    /// After MONITOR the server sends lines that answer no request.
    Monitor,
    /// CLIENT TRACKING. Its option REDIRECT names another client.
    Tracking,
    /// CLIENT REPLY can switch replies off.
    ClientReply,
    /// If it succeeds, the command changes the connection in a way that the proxy cannot repeat on
    /// another connection.
    Pin,
    /// Turns the connection into a replication link, without requests and replies.
    Replicate,
    /// Waits until replicas have the writes of this connection.
    Wait,
    /// The master closes the connection after the reply.
    Quit,
    /// Blocks until there is data, or until its timeout.
    Block(TimeoutArg),
    /// The argument after the command name is the text of a script.
    Eval,
    /// The argument after the command name is the SHA-1 of a script.
    EvalSha,
    /// The argument after SCRIPT LOAD is the text of a script, and the reply is its SHA-1.
    ScriptLoad,
    /// Refers to something that only exists on this server, such as a client id.
    ServerLocal(ServerLocalRef),
    /// The SCAN family, with the position of the cursor among the arguments (0 is the command
    /// name). A cursor other than 0 is only valid on the server that returned it.
    Scan(usize),
}

/// The settings that the proxy can repeat on a new connection, in the order in which it sends them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SessionSetting {
    /// The user and its password.
    Auth,
    /// The RESP version, set by HELLO.
    Protocol,
    Db,
    Name,
    LibName,
    LibVer,
    /// CLIENT NO-EVICT: Redis does not disconnect this client when memory is short.
    NoEvict,
    /// CLIENT NO-TOUCH: reads do not update the LRU or LFU state of keys.
    NoTouch,
}

impl SessionSetting {
    pub const ALL: [SessionSetting; 8] = [
        SessionSetting::Auth,
        SessionSetting::Protocol,
        SessionSetting::Db,
        SessionSetting::Name,
        SessionSetting::LibName,
        SessionSetting::LibVer,
        SessionSetting::NoEvict,
        SessionSetting::NoTouch,
    ];

    /// The request that changes this setting, without the value.
    pub fn prefix(self) -> &'static [&'static [u8]] {
        match self {
            SessionSetting::Auth => &[b"AUTH"],
            SessionSetting::Protocol => &[b"HELLO"],
            SessionSetting::Db => &[b"SELECT"],
            SessionSetting::Name => &[b"CLIENT", b"SETNAME"],
            SessionSetting::LibName => &[b"CLIENT", b"SETINFO", b"LIB-NAME"],
            SessionSetting::LibVer => &[b"CLIENT", b"SETINFO", b"LIB-VER"],
            SessionSetting::NoEvict => &[b"CLIENT", b"NO-EVICT"],
            SessionSetting::NoTouch => &[b"CLIENT", b"NO-TOUCH"],
        }
    }

    /// Whether a new connection has this value anyway, so that it need not be repeated.
    pub(crate) fn is_default(self, value: &[u8]) -> bool {
        match self {
            SessionSetting::Auth => false,
            SessionSetting::Protocol => value == b"2",
            SessionSetting::Db => value == b"0",
            SessionSetting::Name | SessionSetting::LibName | SessionSetting::LibVer => {
                value.is_empty()
            }
            SessionSetting::NoEvict | SessionSetting::NoTouch => value.eq_ignore_ascii_case(b"OFF"),
        }
    }
}

/// The targets of SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE, whose subscriptions are counted separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelKind {
    Plain,
    Pattern,
    Shard,
}

/// Where a blocking command has its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutArg {
    /// The argument at this position, where 0 is the name of the command; in seconds.
    At(usize),
    /// The last argument, in seconds.
    Last,
    /// After the option BLOCK, in milliseconds. Without this option the command does not block.
    BlockOption,
}

/// When a request refers to something that only one server has, such as a client id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerLocalRef {
    Always,
    /// If the request has one of these options.
    WithOption(&'static [&'static str]),
    /// If the request has one of these options, or only an address (`CLIENT KILL ip:port`).
    WithOptionOrAddress(&'static [&'static str]),
}

/// The kinds of requests that need no dedicated connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PoolableKind {
    /// Changes nothing, so it can be sent again on another connection if its reply is too large.
    Read,
    /// Changes data, and has a small reply.
    Write,
    /// Changes a setting of the session, such as the user or the database.
    Setup,
}

/// Sorted by name. The entry of a command also applies to its subcommands that have no entry.
/// Commands that are missing here have no effect on the session.
#[rustfmt::skip]
pub const COMMAND_EFFECTS: &[(&str, CommandEffect)] = &[
    ("AUTH", Set(SessionSetting::Auth)),
    ("BLMOVE", Block(TimeoutArg::Last)),
    ("BLMOVEM", Block(TimeoutArg::At(5))), // Since 8.10.
    ("BLMPOP", Block(TimeoutArg::At(1))),
    ("BLPOP", Block(TimeoutArg::Last)),
    ("BRPOP", Block(TimeoutArg::Last)),
    ("BRPOPLPUSH", Block(TimeoutArg::Last)),
    ("BZMOVE", Block(TimeoutArg::At(4))), // Since 8.12.
    ("BZMPOP", Block(TimeoutArg::At(1))),
    ("BZPOPMAX", Block(TimeoutArg::Last)),
    ("BZPOPMIN", Block(TimeoutArg::Last)),
    ("CLIENT", Pin),
    ("CLIENT CACHING", NoEffect), // Refused unless tracking is on.
    ("CLIENT CAPA", ClientCapa),
    ("CLIENT GETNAME", NoEffect),
    ("CLIENT GETREDIR", NoEffect),
    ("CLIENT HELP", NoEffect),
    ("CLIENT ID", NoEffect),
    ("CLIENT IMPORT-SOURCE", Pin),
    ("CLIENT INFO", NoEffect),
    ("CLIENT KILL", ServerLocal(ServerLocalRef::WithOptionOrAddress(&["ID", "ADDR", "LADDR", "NOT-ID", "NOT-ADDR", "NOT-LADDR"]))),
    ("CLIENT LIST", ServerLocal(ServerLocalRef::WithOption(&["ID", "NOT-ID"]))),
    ("CLIENT MAINT_NOTIFICATIONS", MaintNotifications),
    ("CLIENT NO-EVICT", Set(SessionSetting::NoEvict)),
    ("CLIENT NO-TOUCH", Set(SessionSetting::NoTouch)),
    ("CLIENT PAUSE", NoEffect),
    ("CLIENT REPLY", ClientReply),
    ("CLIENT SETINFO", SetInfo),
    ("CLIENT SETNAME", Set(SessionSetting::Name)),
    ("CLIENT TRACKING", Tracking),
    ("CLIENT TRACKINGINFO", NoEffect),
    ("CLIENT UNBLOCK", ServerLocal(ServerLocalRef::Always)),
    ("CLIENT UNPAUSE", NoEffect),
    ("CLUSTER", NoEffect),
    ("CLUSTER SYNCSLOTS", Replicate),
    ("CLUSTERSCAN", Scan(1)),
    ("DEBUG", Pin),
    ("DISCARD", Discard),
    ("EVAL", Eval),
    ("EVALSHA", EvalSha),
    ("EVALSHA_RO", EvalSha),
    ("EVAL_RO", Eval),
    ("EXEC", Exec),
    ("FT.CURSOR", ServerLocal(ServerLocalRef::Always)), // From the search module.
    ("HELLO", Hello),
    ("HIMPORT", NoEffect),
    ("HIMPORT PREPARE", Pin), // Since 8.10. Stores field names in the connection.
    ("HSCAN", Scan(2)),
    ("MONITOR", Monitor),
    ("MULTI", Multi),
    ("PSUBSCRIBE", Subscribe(ChannelKind::Pattern)),
    ("PSYNC", Replicate),
    ("PUNSUBSCRIBE", Unsubscribe(ChannelKind::Pattern)),
    ("QUIT", Quit),
    ("REPLCONF", Replicate),
    ("RESET", Reset),
    ("SCAN", Scan(1)),
    ("SCRIPT", NoEffect),
    ("SCRIPT DEBUG", Pin),
    ("SCRIPT LOAD", ScriptLoad),
    ("SELECT", Set(SessionSetting::Db)),
    ("SSCAN", Scan(2)),
    ("SSUBSCRIBE", Subscribe(ChannelKind::Shard)),
    ("SUBSCRIBE", Subscribe(ChannelKind::Plain)),
    ("SUNSUBSCRIBE", Unsubscribe(ChannelKind::Shard)),
    ("SYNC", Replicate),
    ("UNSUBSCRIBE", Unsubscribe(ChannelKind::Plain)),
    ("UNWATCH", Unwatch),
    ("WAIT", Wait),
    ("WAITAOF", Wait),
    ("WATCH", Watch),
    ("XREAD", Block(TimeoutArg::BlockOption)),
    ("XREADGROUP", Block(TimeoutArg::BlockOption)),
    ("ZSCAN", Scan(2)),
];

/// Commands that change no data, sorted. Some of them change the session.
#[rustfmt::skip]
const READ_COMMANDS: &[&str] = &[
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

/// The reads of the modules in the image of Redis 8, sorted. The flag `readonly` of a module is no
/// proof, because `FT.ALIASADD`, `FT.DICTADD` and `CF.COMPACT` have had it too.
#[rustfmt::skip]
const MODULE_READ_COMMANDS: &[&str] = &[
    "BF.CARD", "BF.EXISTS", "BF.INFO", "BF.MEXISTS", "BF.SCANDUMP", "CF.COUNT", "CF.EXISTS", "CF.INFO",
    "CF.MEXISTS", "CF.SCANDUMP", "CMS.INFO", "CMS.QUERY", "FT.AGGREGATE", "FT.CURSOR", "FT.DICTDUMP", "FT.EXPLAIN",
    "FT.EXPLAINCLI", "FT.INFO", "FT.PROFILE", "FT.SEARCH", "FT.SPELLCHECK", "FT.SUGGET", "FT.SUGLEN", "FT.SYNDUMP",
    "FT.TAGVALS", "FT._LIST", "JSON.ARRINDEX", "JSON.ARRLEN", "JSON.GET", "JSON.MGET", "JSON.OBJKEYS",
    "JSON.OBJLEN", "JSON.RESP", "JSON.STRLEN", "JSON.TYPE", "TDIGEST.BYRANK", "TDIGEST.BYREVRANK", "TDIGEST.CDF",
    "TDIGEST.INFO", "TDIGEST.MAX", "TDIGEST.MIN", "TDIGEST.QUANTILE", "TDIGEST.RANK", "TDIGEST.REVRANK",
    "TDIGEST.TRIMMED_MEAN", "TOPK.INFO", "TOPK.LIST", "TOPK.QUERY", "TS.GET", "TS.INFO", "TS.MGET", "TS.MRANGE",
    "TS.MREVRANGE", "TS.QUERYINDEX", "TS.RANGE", "TS.REVRANGE",
];

/// Commands that neither change nor show keys, sorted. They set up a connection, or observe and
/// administer the server. Their replies must not wait for markers, because a server whose writes
/// are paused publishes none.
#[rustfmt::skip]
const DATALESS_COMMANDS: &[&str] = &[
    "ACL", "AUTH", "BGREWRITEAOF", "BGSAVE", "CLIENT", "COMMAND", "CONFIG", "DISCARD", "ECHO", "FAILOVER", "HELLO",
    "INFO", "LASTSAVE", "LATENCY", "LOLWUT", "MODULE", "MONITOR", "MULTI", "PING", "PSYNC", "PUBSUB", "QUIT",
    "READONLY", "READWRITE", "REPLCONF", "REPLICAOF", "RESET", "ROLE", "SAVE", "SCRIPT", "SELECT", "SHUTDOWN",
    "SLAVEOF", "SYNC", "TIME", "UNWATCH", "WATCH",
];
/// The read commands that need a dedicated connection, sorted. Their replies depend on the
/// connection, or they run code, or they are too expensive to repeat when a reply turns out too
/// large for the pool.
const DEDICATED_READ_COMMANDS: &[&str] = &[
    "ARGREP", "AROP", "CLIENT", "COMMAND", "FCALL_RO", "KEYS", "LCS", "MEMORY", "SLOWLOG",
    "SORT_RO", "VSIM",
];

/// Commands that change data and have small replies, sorted. Writes that return a value are left
/// out: they cannot be repeated, so a large value would have to wait in memory for its client.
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

/// Further commands that applications use, sorted. They need a dedicated connection, but leave no
/// state behind in it.
#[rustfmt::skip]
const OTHER_KNOWN_COMMANDS: &[&str] = &[
    "ACL", "BITFIELD", "CONFIG", "FCALL", "FLUSHALL", "FLUSHDB", "FUNCTION", "GEORADIUS", "GEORADIUSBYMEMBER",
    "GETDEL", "GETEX", "GETSET", "HGETDEL", "HGETEX", "LMOVE", "LMPOP", "LPOP", "MOVE", "PUBSUB", "RESTORE", "RPOP",
    "RPOPLPUSH", "SCRIPT", "SORT", "SPOP", "VADD", "VREM", "VSETATTR", "XACKDEL", "XAUTOCLAIM", "XCLAIM", "XDELEX",
    "XGROUP", "XSETID", "ZMPOP", "ZPOPMAX", "ZPOPMIN",
];

/// Number of slots in both hash tables, a power of two. It is much larger than the number of
/// commands, so that a command without an entry nearly always finds an empty slot.
const HASH_TABLE_SIZE: usize = 1024;
const EMPTY_SLOT: u8 = u8::MAX;

/// Finds a command in [`COMMAND_EFFECTS`] with one lookup, because no two commands share a slot.
struct PerfectHash {
    multiplier: u64,
    indices: [u8; HASH_TABLE_SIZE],
    /// The [`hash_key`] of each entry, which is faster to compare than its name.
    keys: [u64; COMMAND_EFFECTS.len()],
}

static COMMAND_HASH: PerfectHash = build_perfect_hash();

const _: () = assert!(COMMAND_EFFECTS.len() < EMPTY_SLOT as usize);

/// Tries multipliers until every command has its own slot.
const fn build_perfect_hash() -> PerfectHash {
    let mut multiplier: u64 = 0x9e37_79b9_7f4a_7c15;
    loop {
        let (mut indices, mut keys) = ([EMPTY_SLOT; HASH_TABLE_SIZE], [0; COMMAND_EFFECTS.len()]);
        let mut index = 0;
        while index < COMMAND_EFFECTS.len() {
            let name = COMMAND_EFFECTS[index].0.as_bytes();
            if !has_space(name) {
                keys[index] = hash_key(name);
                let slot = hash_slot(keys[index], multiplier);
                if indices[slot] != EMPTY_SLOT {
                    break;
                }
                indices[slot] = index as u8;
            }
            index += 1;
        }
        if index == COMMAND_EFFECTS.len() {
            return PerfectHash { multiplier, indices, keys };
        }
        multiplier = multiplier.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(2);
    }
}

const fn has_space(name: &[u8]) -> bool {
    let mut at = 0;
    while at < name.len() {
        if name[at] == b' ' {
            return true;
        }
        at += 1;
    }
    false
}

/// Packs the first and last bytes of a name and its length into a number, ignoring case. Different
/// names may have the same key.
const fn hash_key(name: &[u8]) -> u64 {
    let key = match name {
        [a, b, c, d, .., w, x, y, z] => u64::from_le_bytes([*a, *b, *c, *d, *w, *x, *y, *z]),
        [a, b, .., y, z] => u32::from_le_bytes([*a, *b, *y, *z]) as u64,
        [a, ..] => *a as u64,
        [] => 0,
    };
    (key | 0x2020_2020_2020_2020).wrapping_add(name.len() as u64)
}

const fn hash_slot(key: u64, multiplier: u64) -> usize {
    (key.wrapping_mul(multiplier) >> (u64::BITS - HASH_TABLE_SIZE.ilog2())) as usize
}

/// Which of the command lists in this file, such as [`READ_COMMANDS`], contain a command.
#[derive(Clone, Copy, Default)]
struct CommandFlags {
    read_only: bool,
    module_read: bool,
    dataless: bool,
    needs_dedicated: bool,
    poolable_write: bool,
    other: bool,
}

/// A hash table of the commands in all lists, with their flags. It exists for speed, because every
/// pooled request is looked up. If the slot of a name is taken, the name goes into the next free
/// slot.
static COMMAND_FLAGS: LazyLock<Vec<Option<(&str, CommandFlags)>>> = LazyLock::new(|| {
    let mut index = vec![None; HASH_TABLE_SIZE];
    let lists = [READ_COMMANDS, POOLABLE_WRITE_COMMANDS, OTHER_KNOWN_COMMANDS, DATALESS_COMMANDS];
    for name in lists.into_iter().flatten().chain(MODULE_READ_COMMANDS).collect::<BTreeSet<_>>() {
        let is_in = |list: &[&str]| list.contains(name);
        let flags = CommandFlags {
            read_only: is_in(READ_COMMANDS),
            module_read: is_in(MODULE_READ_COMMANDS),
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

/// The slots of [`COMMAND_FLAGS`] in which a name may be, in the order in which they are tried.
fn probe_sequence(name: &[u8]) -> impl Iterator<Item = usize> {
    let first = hash_slot(hash_key(name), COMMAND_HASH.multiplier);
    (first..first + HASH_TABLE_SIZE).map(|slot| slot % HASH_TABLE_SIZE)
}

fn command_flags(name: &[u8]) -> CommandFlags {
    let mut entries = probe_sequence(name).map_while(|slot| COMMAND_FLAGS[slot]);
    let entry = entries.find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
    entry.map(|(_, flags)| flags).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind_of(args: &str) -> Option<PoolableKind> {
        let mut args = args.split(' ').map(|arg| Cow::from(arg.as_bytes()));
        let first = args.next().expect("the request has a command");
        poolable_kind(&first, || args.next())
    }

    #[test]
    fn the_lists_are_sorted_and_agree_with_the_table_of_effects() {
        for names in [
            READ_COMMANDS,
            MODULE_READ_COMMANDS,
            DATALESS_COMMANDS,
            DEDICATED_READ_COMMANDS,
            POOLABLE_WRITE_COMMANDS,
            OTHER_KNOWN_COMMANDS,
        ] {
            assert!(names.is_sorted_by(|one, next| one < next), "{names:?}");
        }
        assert!(DEDICATED_READ_COMMANDS.iter().all(|name| READ_COMMANDS.contains(name)));
        assert!(
            READ_COMMANDS
                .iter()
                .all(|name| command_flags(name.to_lowercase().as_bytes()).read_only)
        );
        for name in POOLABLE_WRITE_COMMANDS {
            assert_eq!(kind_of(name), Some(PoolableKind::Write), "{name}");
            assert!(!READ_COMMANDS.contains(name), "{name}");
        }
    }

    #[test]
    fn unknown_commands_and_those_that_report_the_connection_pin_it() {
        let pins = |args: &str| {
            let mut args = args.split(' ').map(|arg| Cow::from(arg.as_bytes()));
            pins_connection(&args.next().expect("the request has a command"), || args.next())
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
