//! What commands do: to the session that sends them here, to data in [`data`].
//!
//! It was written from `COMMAND DOCS` and the sources of Redis 6.2 to 8.8 and Valkey 9.1.
//! `tests/commands.rs` reports every command of a server that is not covered yet.

mod data;

use std::borrow::Cow;

pub use data::{Kind, binds, kind, reads, shows_data};

/// The effect of a request on its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Does {
    /// No effect after its reply.
    Nothing,
    /// Changes a setting. Its value follows the words of [`Setting::prefix`].
    Sets(Setting),
    /// CLIENT CAPA: names what the client understands, such as redirections to another server. Behind a proxy there are none.
    Declares,
    /// CLIENT MAINT_NOTIFICATIONS: asks for notifications while requests take longer. The proxy sends them, as Redis and
    /// Valkey have none.
    Notifies,
    /// CLIENT SETINFO: changes [`Setting::LibName`] or [`Setting::LibVer`].
    SetsInfo,
    /// HELLO: changes [`Setting::Protocol`], and other settings by its options.
    Hello,
    /// MULTI: begins a transaction.
    Multi,
    /// EXEC: ends a transaction.
    Exec,
    /// DISCARD: ends a transaction.
    Discard,
    /// WATCH: begins optimistic locking.
    Watch,
    /// UNWATCH: ends it, unless a transaction has begun.
    Unwatch,
    /// RESET: undoes nearly all settings.
    Reset,
    /// One reply for each channel, and messages from then on.
    Subscribes(Channels),
    /// One reply for each named channel, or for each subscription if none is named.
    Unsubscribes(Channels),
    /// MONITOR: sends lines from then on.
    Monitors,
    /// CLIENT TRACKING. Its option REDIRECT names another client.
    Tracks,
    /// CLIENT REPLY: can switch replies off.
    Mutes,
    /// Unless it is refused, it changes the connection in a way that cannot be repeated.
    Binds,
    /// Turns the connection into a replication link, without requests and replies.
    Copies,
    /// Waits until replicas have the writes of this connection.
    Waits,
    /// The master closes the connection after the reply.
    Quits,
    /// Blocks until there is data, or until its timeout.
    Blocks(Timeout),
    /// Its second argument is the text of a script.
    Evals,
    /// Its second argument is the SHA-1 of a script.
    Runs,
    /// Its third argument is the text of a script, and the reply is the SHA-1.
    Loads,
    /// Refers to something that only exists on this server, such as a client id.
    Names(Thing),
    /// Number of arguments before its cursor. A cursor other than 0 is only valid on this server.
    Scans(usize),
}

/// Settings that can be repeated on a new connection, in the order in which that has to happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    /// The user and its password.
    Auth,
    /// RESP3.
    Protocol,
    /// The database.
    Db,
    /// The connection's name.
    Name,
    /// The client library's name.
    LibName,
    /// The client library's version.
    LibVer,
    /// Exempt from the eviction of clients.
    NoEvict,
    /// Reads do not count as use.
    NoTouch,
}

/// Kinds of channels, which are counted separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channels {
    /// By name.
    Plain,
    /// By a pattern.
    Pattern,
    /// Of a shard.
    Shard,
}

/// Where a blocking command has its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// The argument at this position, where 0 is the name of the command; in seconds.
    Word(usize),
    /// The last argument, in seconds.
    Last,
    /// After the option BLOCK, in milliseconds. Without this option the command does not block.
    Block,
}

/// When a request refers to something of this server only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Thing {
    /// Always.
    Always,
    /// If it contains one of these words.
    With(&'static [&'static str]),
    /// The same, or if its only argument is an address.
    Address(&'static [&'static str]),
}

use Does::*;

/// By name. The entry of a command with subcommands applies to all subcommands without an entry.
#[rustfmt::skip]
pub const LINES: &[(&str, Does)] = &[
    ("AUTH", Sets(Setting::Auth)),
    ("BLMOVE", Blocks(Timeout::Last)),
    ("BLMOVEM", Blocks(Timeout::Word(5))), // Since 8.10.
    ("BLMPOP", Blocks(Timeout::Word(1))),
    ("BLPOP", Blocks(Timeout::Last)),
    ("BRPOP", Blocks(Timeout::Last)),
    ("BRPOPLPUSH", Blocks(Timeout::Last)),
    ("BZMOVE", Blocks(Timeout::Word(4))), // Since 8.12.
    ("BZMPOP", Blocks(Timeout::Word(1))),
    ("BZPOPMAX", Blocks(Timeout::Last)),
    ("BZPOPMIN", Blocks(Timeout::Last)),
    ("CLIENT", Binds),
    ("CLIENT CACHING", Nothing), // Refused unless tracking is on.
    ("CLIENT CAPA", Declares),
    ("CLIENT GETNAME", Nothing),
    ("CLIENT GETREDIR", Nothing),
    ("CLIENT HELP", Nothing),
    ("CLIENT ID", Nothing),
    ("CLIENT IMPORT-SOURCE", Binds),
    ("CLIENT INFO", Nothing),
    ("CLIENT KILL", Names(Thing::Address(&["ID", "ADDR", "LADDR", "NOT-ID", "NOT-ADDR", "NOT-LADDR"]))),
    ("CLIENT LIST", Names(Thing::With(&["ID", "NOT-ID"]))),
    ("CLIENT MAINT_NOTIFICATIONS", Notifies),
    ("CLIENT NO-EVICT", Sets(Setting::NoEvict)),
    ("CLIENT NO-TOUCH", Sets(Setting::NoTouch)),
    ("CLIENT PAUSE", Nothing),
    ("CLIENT REPLY", Mutes),
    ("CLIENT SETINFO", SetsInfo),
    ("CLIENT SETNAME", Sets(Setting::Name)),
    ("CLIENT TRACKING", Tracks),
    ("CLIENT TRACKINGINFO", Nothing),
    ("CLIENT UNBLOCK", Names(Thing::Always)),
    ("CLIENT UNPAUSE", Nothing),
    ("CLUSTER", Nothing),
    ("CLUSTER SYNCSLOTS", Copies),
    ("CLUSTERSCAN", Scans(1)),
    ("DEBUG", Binds),
    ("DISCARD", Discard),
    ("EVAL", Evals),
    ("EVALSHA", Runs),
    ("EVALSHA_RO", Runs),
    ("EVAL_RO", Evals),
    ("EXEC", Exec),
    ("FT.CURSOR", Names(Thing::Always)), // Of the search module.
    ("HELLO", Hello),
    ("HIMPORT", Nothing),
    ("HIMPORT PREPARE", Binds), // Since 8.10: field names that later ones of this connection use.
    ("HSCAN", Scans(2)),
    ("MONITOR", Monitors),
    ("MULTI", Multi),
    ("PSUBSCRIBE", Subscribes(Channels::Pattern)),
    ("PSYNC", Copies),
    ("PUNSUBSCRIBE", Unsubscribes(Channels::Pattern)),
    ("QUIT", Quits),
    ("REPLCONF", Copies),
    ("RESET", Reset),
    ("SCAN", Scans(1)),
    ("SCRIPT", Nothing),
    ("SCRIPT DEBUG", Binds),
    ("SCRIPT LOAD", Loads),
    ("SELECT", Sets(Setting::Db)),
    ("SSCAN", Scans(2)),
    ("SSUBSCRIBE", Subscribes(Channels::Shard)),
    ("SUBSCRIBE", Subscribes(Channels::Plain)),
    ("SUNSUBSCRIBE", Unsubscribes(Channels::Shard)),
    ("SYNC", Copies),
    ("UNSUBSCRIBE", Unsubscribes(Channels::Plain)),
    ("UNWATCH", Unwatch),
    ("WAIT", Waits),
    ("WAITAOF", Waits),
    ("WATCH", Watch),
    ("XREAD", Blocks(Timeout::Block)),
    ("XREADGROUP", Blocks(Timeout::Block)),
    ("ZSCAN", Scans(2)),
];

impl Setting {
    /// All, in their order.
    pub const ALL: [Setting; 8] = [
        Setting::Auth,
        Setting::Protocol,
        Setting::Db,
        Setting::Name,
        Setting::LibName,
        Setting::LibVer,
        Setting::NoEvict,
        Setting::NoTouch,
    ];

    /// The words of the request that changes it, without the value.
    pub fn prefix(self) -> &'static [&'static [u8]] {
        match self {
            Setting::Auth => &[b"AUTH"],
            Setting::Protocol => &[b"HELLO"],
            Setting::Db => &[b"SELECT"],
            Setting::Name => &[b"CLIENT", b"SETNAME"],
            Setting::LibName => &[b"CLIENT", b"SETINFO", b"LIB-NAME"],
            Setting::LibVer => &[b"CLIENT", b"SETINFO", b"LIB-VER"],
            Setting::NoEvict => &[b"CLIENT", b"NO-EVICT"],
            Setting::NoTouch => &[b"CLIENT", b"NO-TOUCH"],
        }
    }

    /// Whether a new connection has this value anyway.
    pub(super) fn is_default(self, value: &[u8]) -> bool {
        match self {
            Setting::Auth => false,
            Setting::Protocol => value == b"2",
            Setting::Db => value == b"0",
            Setting::Name | Setting::LibName | Setting::LibVer => value.is_empty(),
            Setting::NoEvict | Setting::NoTouch => value.eq_ignore_ascii_case(b"OFF"),
        }
    }
}

/// Fast check for first words whose requests have no effect on their session. If it returns false,
/// [`does`] decides.
#[inline]
pub(super) fn is_plain(first: &[u8]) -> bool {
    let key = key(first);
    let line = SLOTS.indices[slot(key, SLOTS.multiplier)];
    SLOTS.keys.get(usize::from(line)).is_none_or(|other| *other != key)
}

/// The effect of a request with these first two words. `second` is only called if it matters.
pub fn does<'a>(first: &[u8], second: impl FnOnce() -> Option<Cow<'a, [u8]>>) -> Does {
    let slot = SLOTS.indices[slot(key(first), SLOTS.multiplier)];
    let Some((name, does)) = LINES.get(usize::from(slot)) else { return Nothing };
    if !first.eq_ignore_ascii_case(name.as_bytes()) {
        return Nothing;
    }
    let subcommands = LINES[usize::from(slot) + 1..].iter().map_while(|(line, does)| {
        let rest = line.strip_prefix(name)?.strip_prefix(' ')?;
        Some((rest, does))
    });
    let mut subcommands = subcommands.peekable();
    if subcommands.peek().is_none() {
        return *does;
    }
    let second = second().unwrap_or_default();
    let found = subcommands.find(|(word, _)| second.eq_ignore_ascii_case(word.as_bytes()));
    *found.map_or(does, |(_, does)| does)
}

/// Size of the hash table, a power of two. It is much larger than the number of commands, so that
/// other commands nearly always find an empty slot.
const SIZE: usize = 1024;
/// An empty slot.
const NONE: u8 = u8::MAX;

/// The position of each command in the table. No two commands share a slot.
struct Slots {
    multiplier: u64,
    indices: [u8; SIZE],
    /// One key for each entry.
    keys: [u64; LINES.len()],
}

static SLOTS: Slots = find_slots();

const _: () = assert!(LINES.len() < NONE as usize);

/// Tries multipliers until every command has its own slot.
const fn find_slots() -> Slots {
    let mut multiplier: u64 = 0x9e37_79b9_7f4a_7c15;
    loop {
        let (mut indices, mut keys) = ([NONE; SIZE], [0; LINES.len()]);
        let mut line = 0;
        while line < LINES.len() {
            let name = LINES[line].0.as_bytes();
            if !has_blank(name) {
                keys[line] = key(name);
                let slot = slot(keys[line], multiplier);
                if indices[slot] != NONE {
                    break;
                }
                indices[slot] = line as u8;
            }
            line += 1;
        }
        if line == LINES.len() {
            return Slots { multiplier, indices, keys };
        }
        multiplier = multiplier.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(2);
    }
}

const fn has_blank(name: &[u8]) -> bool {
    let mut at = 0;
    while at < name.len() {
        if name[at] == b' ' {
            return true;
        }
        at += 1;
    }
    false
}

/// A key from a name, ignoring case. Different names may have the same key.
const fn key(name: &[u8]) -> u64 {
    let key = match name {
        [a, b, c, d, .., w, x, y, z] => u64::from_le_bytes([*a, *b, *c, *d, *w, *x, *y, *z]),
        [a, b, .., y, z] => u32::from_le_bytes([*a, *b, *y, *z]) as u64,
        [a, ..] => *a as u64,
        [] => 0,
    };
    (key | 0x2020_2020_2020_2020).wrapping_add(name.len() as u64)
}

const fn slot(key: u64, multiplier: u64) -> usize {
    (key.wrapping_mul(multiplier) >> (u64::BITS - SIZE.ilog2())) as usize
}
