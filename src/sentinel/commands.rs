//! The commands of the Sentinel port: the state of a client, the tables of commands, and their
//! replies. Errors have the wording of Redis where it has one, because client libraries match on
//! it.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use hive_resp::{ReplyWriter, RespVersion};
use tokio::sync::{broadcast, watch};

use crate::pubsub::{SentinelEvent, SentinelSubscriptions, SubscriptionKind};
use crate::settings::SentinelSettings;
use crate::topology::{
    InstanceFields, Topology, TopologyMaster, master_fields, replica_fields, sentinel_fields,
};

/// The maximum length of a client's argument that an error repeats.
const MAX_QUOTED_BYTES: usize = 128;
/// The maximum length of a name from `CLIENT SETNAME`.
const MAX_CLIENT_NAME_BYTES: usize = 256;
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const NO_SUCH_MASTER: &str = "ERR No such master with that name";
const USE_FLAGS_HINT: &str =
    "settings are flags of `redis-hive run`; `redis-hive check` tests them";
const ONE_MASTER_HINT: &str =
    "a hive has one master, which it finds itself; --sentinel-name sets its name";
/// The version of Redis Sentinel whose replies this port imitates. `HELLO` and `INFO` report it.
const COMPATIBLE_VERSION: &str = "7.0.15";

/// State that all connections share.
pub(crate) struct SentinelShared {
    pub(crate) settings: SentinelSettings,
    /// The port of the listener.
    pub(crate) port: u16,
    pub(crate) topology: watch::Receiver<Arc<Topology>>,
    pub(crate) events: broadcast::Sender<Arc<SentinelEvent>>,
    pub(crate) started_at: Instant,
    pub(crate) counters: SentinelCounters,
}

/// Counters for `INFO`.
#[derive(Debug, Default)]
pub(crate) struct SentinelCounters {
    pub(crate) clients: AtomicU64,
    /// The number of connections since the start, which is also the id of the newest client.
    pub(crate) connections: AtomicU64,
    pub(crate) commands: AtomicU64,
    pub(crate) rejected: AtomicU64,
}

impl SentinelCounters {
    pub(crate) fn increment(counter: &AtomicU64) -> u64 {
        counter.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// The state of one client.
pub(crate) struct SentinelSession {
    shared: Arc<SentinelShared>,
    /// The reply to `CLIENT ID`, from 1.
    id: u64,
    protocol: RespVersion,
    /// The name from `CLIENT SETNAME`.
    name: Vec<u8>,
    pub(crate) subscriptions: SentinelSubscriptions,
    /// Whether the connection ends after the current reply.
    pub(crate) closing: bool,
}

impl SentinelSession {
    pub(crate) fn new(shared: Arc<SentinelShared>, id: u64) -> SentinelSession {
        SentinelSession {
            shared,
            id,
            protocol: RespVersion::default(),
            name: Vec::new(),
            subscriptions: SentinelSubscriptions::default(),
            closing: false,
        }
    }

    /// Appends the reply to `request`, a command name and its arguments, to `out`.
    pub(crate) fn handle_request(&mut self, request: &[Vec<u8>], out: &mut Vec<u8>) {
        SentinelCounters::increment(&self.shared.counters.commands);
        let mut reply = ReplyWriter { out, protocol: self.protocol };
        let Some((name, args)) = request.split_first() else { return };
        let Some(command) = find_command(COMMANDS, name) else {
            return reply_unknown_command(name, args, &mut reply);
        };
        if !command.accepts_arg_count(request.len()) {
            return reply_wrong_arity(command.name, &mut reply);
        }
        let subscribed = self.protocol == RespVersion::Resp2 && self.subscriptions.is_subscribed();
        if subscribed && !command.allowed_while_subscribed {
            let name = command.name;
            return reply.error(&format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / \
                 QUIT / RESET are allowed in this context"
            ));
        }
        (command.handler)(self, args, &mut reply);
    }

    /// Appends an event to `out`, if the client has subscribed to it.
    pub(crate) fn write_event(&self, event: &SentinelEvent, out: &mut Vec<u8>) {
        self.subscriptions.write_event(event, &mut ReplyWriter { out, protocol: self.protocol });
    }

    fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.shared.topology.borrow())
    }

    /// Answers a command such as `SENTINEL` or `CLIENT`, whose subcommand is the first of `args`.
    fn handle_subcommand(
        &mut self,
        container: &str,
        commands: &[SentinelCommand],
        args: &[Vec<u8>],
        reply: &mut ReplyWriter<'_>,
    ) {
        let Some((name, rest)) = args.split_first() else { return };
        match find_command(commands, name) {
            None => {
                let help = container.to_uppercase();
                let name = truncate_for_error(name);
                reply.error(&format!("ERR unknown subcommand '{name}'. Try {help} HELP."));
            }
            Some(command) if !command.accepts_arg_count(args.len() + 1) => {
                reply_wrong_arity(&format!("{container}|{}", command.name), reply);
            }
            Some(command) => (command.handler)(self, rest, reply),
        }
    }
}

/// A row in a table of commands or subcommands.
struct SentinelCommand {
    /// The name of the command, in lower case.
    name: &'static str,
    /// The number of arguments including the name, as in Redis: a negative number is a minimum.
    arity: i32,
    /// Whether a RESP2 client may use the command while it has subscriptions.
    allowed_while_subscribed: bool,
    /// Receives the arguments after the name. Their number was already checked against `arity`.
    handler: fn(&mut SentinelSession, &[Vec<u8>], &mut ReplyWriter<'_>),
}

impl SentinelCommand {
    /// A command that a subscribed client may not use.
    const fn new(
        name: &'static str,
        arity: i32,
        handler: fn(&mut SentinelSession, &[Vec<u8>], &mut ReplyWriter<'_>),
    ) -> SentinelCommand {
        SentinelCommand { name, arity, allowed_while_subscribed: false, handler }
    }

    const fn allow_while_subscribed(self) -> SentinelCommand {
        SentinelCommand { allowed_while_subscribed: true, ..self }
    }

    /// `arg_count` includes the name of the command.
    fn accepts_arg_count(&self, arg_count: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { arg_count >= arity } else { arg_count == arity }
    }
}

/// The table is searched in order, so the most frequent commands come first.
const COMMANDS: &[SentinelCommand] = &[
    SentinelCommand::new("sentinel", -2, |s, args, r| {
        s.handle_subcommand("sentinel", SENTINEL_SUBCOMMANDS, args, r)
    }),
    SentinelCommand::new("ping", -1, handle_ping).allow_while_subscribed(),
    SentinelCommand::new("subscribe", -2, |s, args, r| {
        s.subscriptions.subscribe(SubscriptionKind::Channel, args, r)
    })
    .allow_while_subscribed(),
    SentinelCommand::new("psubscribe", -2, |s, args, r| {
        s.subscriptions.subscribe(SubscriptionKind::Pattern, args, r)
    })
    .allow_while_subscribed(),
    SentinelCommand::new("unsubscribe", -1, |s, args, r| {
        s.subscriptions.unsubscribe(SubscriptionKind::Channel, args, r)
    })
    .allow_while_subscribed(),
    SentinelCommand::new("punsubscribe", -1, |s, args, r| {
        s.subscriptions.unsubscribe(SubscriptionKind::Pattern, args, r)
    })
    .allow_while_subscribed(),
    SentinelCommand::new("hello", -1, handle_hello),
    SentinelCommand::new("auth", -2, handle_auth),
    SentinelCommand::new("client", -2, |s, args, r| {
        s.handle_subcommand("client", CLIENT_SUBCOMMANDS, args, r)
    }),
    SentinelCommand::new("info", -1, handle_info),
    SentinelCommand::new("role", 1, handle_role),
    SentinelCommand::new("command", -1, handle_command),
    SentinelCommand::new("quit", -1, handle_quit).allow_while_subscribed(),
    SentinelCommand::new("reset", 1, handle_reset).allow_while_subscribed(),
    SentinelCommand::new("publish", 3, handle_publish),
    SentinelCommand::new("shutdown", -1, handle_shutdown),
];

const CLIENT_SUBCOMMANDS: &[SentinelCommand] =
    &[
        SentinelCommand::new("id", 2, |s, _, r| r.integer(i64::try_from(s.id).unwrap_or(i64::MAX))),
        SentinelCommand::new("getname", 2, |s, _, r| {
            if s.name.is_empty() { r.null() } else { r.bulk(&s.name) }
        }),
        SentinelCommand::new("setname", 3, |s, args, r| {
            if set_client_name(s, &args[0], r) {
                r.simple("OK");
            }
        }),
        SentinelCommand::new("setinfo", 4, handle_setinfo),
        SentinelCommand::new("tracking", -3, handle_ignored_switch),
        SentinelCommand::new("no-evict", 3, handle_ignored_switch),
        SentinelCommand::new("no-touch", 3, handle_ignored_switch),
        SentinelCommand::new("capa", -3, |_, _, r| r.simple("OK")),
    ];

/// The table is searched in order, so the most frequent subcommands come first.
const SENTINEL_SUBCOMMANDS: &[SentinelCommand] = &[
    SentinelCommand::new("get-master-addr-by-name", 3, handle_get_master_addr),
    SentinelCommand::new("masters", 2, handle_masters),
    SentinelCommand::new("master", 3, handle_master),
    SentinelCommand::new("replicas", 3, handle_replicas),
    SentinelCommand::new("slaves", 3, handle_replicas),
    SentinelCommand::new("sentinels", 3, handle_sentinels),
    SentinelCommand::new("get-primary-addr-by-name", 3, handle_get_master_addr),
    SentinelCommand::new("primaries", 2, handle_masters),
    SentinelCommand::new("primary", 3, handle_master),
    SentinelCommand::new("ckquorum", 3, handle_ckquorum),
    SentinelCommand::new("myid", 2, |s, _, r| r.bulk(&s.shared.settings.id)),
    SentinelCommand::new("pending-scripts", 2, |_, _, r| r.array(0)),
    SentinelCommand::new("info-cache", -3, |_, _, r| r.array(0)),
    SentinelCommand::new("help", 2, handle_help),
    SentinelCommand::new("failover", -2, |_, _, r| {
        reply_unsupported(r, "use `redis-hive switchover [--to IP]`")
    }),
    SentinelCommand::new("set", -2, |_, _, r| reply_unsupported(r, USE_FLAGS_HINT)),
    SentinelCommand::new("config", -2, |_, _, r| reply_unsupported(r, USE_FLAGS_HINT)),
    SentinelCommand::new("monitor", -2, |_, _, r| reply_unsupported(r, ONE_MASTER_HINT)),
    SentinelCommand::new("remove", -2, |_, _, r| reply_unsupported(r, ONE_MASTER_HINT)),
    SentinelCommand::new("reset", -2, |_, _, r| {
        reply_unsupported(
            r,
            "nodes that leave DNS are removed automatically; `redis-hive status` lists all nodes",
        );
    }),
    SentinelCommand::new("flushconfig", -2, |_, _, r| {
        reply_unsupported(r, "redis-hive stores no configuration on disk")
    }),
    SentinelCommand::new("simulate-failure", -2, |_, _, r| {
        reply_unsupported(r, "use `redis-hive dev` to test failures");
    }),
    SentinelCommand::new("is-master-down-by-addr", -2, |_, _, r| {
        reply_unsupported(r, "nodes vote in their own protocol; see SENTINEL MASTERS");
    }),
    SentinelCommand::new("debug", -2, |_, _, r| reply_unsupported(r, USE_FLAGS_HINT)),
];

fn handle_get_master_addr(
    session: &mut SentinelSession,
    args: &[Vec<u8>],
    reply: &mut ReplyWriter<'_>,
) {
    let topology = session.topology();
    match topology.reachable_master().filter(|_| is_master_name(session, &args[0])) {
        Some(TopologyMaster { instance: node, .. }) => {
            reply.array(2);
            reply.bulk(node.addr.ip().to_string());
            reply.bulk(node.addr.port().to_string());
        }
        None => reply.null_array(),
    }
}

fn handle_masters(session: &mut SentinelSession, _: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    let topology = session.topology();
    reply.array(usize::from(topology.master.is_some()));
    if let Some(master) = &topology.master {
        write_fields(&master_fields(&session.shared.settings, &topology, master), reply);
    }
}

fn handle_master(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    let topology = session.topology();
    match topology.master.as_ref().filter(|_| is_master_name(session, &args[0])) {
        Some(master) => {
            write_fields(&master_fields(&session.shared.settings, &topology, master), reply);
        }
        None => reply.error(NO_SUCH_MASTER),
    }
}

fn handle_replicas(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    if !is_master_name(session, &args[0]) {
        return reply.error(NO_SUCH_MASTER);
    }
    let topology = session.topology();
    reply.array(topology.replicas.len());
    for replica in &topology.replicas {
        write_fields(&replica_fields(&session.shared.settings, &topology, replica), reply);
    }
}

fn handle_sentinels(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    if !is_master_name(session, &args[0]) {
        return reply.error(NO_SUCH_MASTER);
    }
    let topology = session.topology();
    reply.array(topology.sentinels.len());
    for node in &topology.sentinels {
        write_fields(&sentinel_fields(&session.shared.settings, node), reply);
    }
}

fn handle_ckquorum(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    if !is_master_name(session, &args[0]) {
        return reply.error(NO_SUCH_MASTER);
    }
    let reachable = session.topology().reachable_sentinels();
    if reachable >= session.shared.settings.quorum as usize {
        reply.simple(&format!(
            "OK {reachable} usable Sentinels. Quorum and failover authorization can be reached"
        ));
    } else {
        reply.error(&format!(
            "NOQUORUM {reachable} usable Sentinels. Not enough available Sentinels to reach the \
             specified quorum for this master"
        ));
    }
}

fn handle_help(_: &mut SentinelSession, _: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    reply.array(SENTINEL_SUBCOMMANDS.len() + 1);
    reply.simple(
        "SENTINEL <subcommand> of redis-hive; subcommands that would change something are refused:",
    );
    SENTINEL_SUBCOMMANDS
        .iter()
        .for_each(|subcommand| reply.simple(&subcommand.name.to_uppercase()));
}

fn is_master_name(session: &SentinelSession, name: &[u8]) -> bool {
    session.shared.settings.name.as_bytes() == name
}

fn write_fields(fields: &InstanceFields, reply: &mut ReplyWriter<'_>) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name);
        reply.bulk(value);
    }
}

fn handle_ping(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    if args.len() > 1 {
        return reply_wrong_arity("ping", reply);
    }
    let message = args.first();
    if session.subscriptions.is_subscribed() && !reply.is_resp3() {
        reply.array(2);
        reply.bulk("pong");
        return reply.bulk(message.map_or(&[][..], Vec::as_slice));
    }
    match message {
        Some(message) => reply.bulk(message),
        None => reply.simple("PONG"),
    }
}

/// `HELLO [2|3 [AUTH user password] [SETNAME name]]`
fn handle_hello(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    let mut protocol = session.protocol;
    if let Some(version) = args.first() {
        protocol = match version.as_slice() {
            b"2" => RespVersion::Resp2,
            b"3" => RespVersion::Resp3,
            other if other.iter().all(u8::is_ascii_digit) && !other.is_empty() => {
                return reply.error("NOPROTO unsupported protocol version");
            }
            _ => return reply.error("ERR Protocol version is not an integer or out of range"),
        };
    }
    let mut rest = args.get(1..).unwrap_or_default();
    while let Some((option, values)) = rest.split_first() {
        rest = match values {
            [user, password, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                if !authenticate(session, user, password) {
                    return reply.error(WRONG_PASSWORD);
                }
                rest
            }
            [name, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                if !set_client_name(session, name, reply) {
                    return;
                }
                rest
            }
            _ => {
                let option = truncate_for_error(option);
                return reply.error(&format!("ERR Syntax error in HELLO option '{option}'"));
            }
        };
    }
    (session.protocol, reply.protocol) = (protocol, protocol);
    reply.map(6);
    reply.bulk("server");
    reply.bulk("redis");
    reply.bulk("version");
    reply.bulk(COMPATIBLE_VERSION);
    reply.bulk("proto");
    reply.integer(if reply.is_resp3() { 3 } else { 2 });
    reply.bulk("id");
    reply.integer(i64::try_from(session.id).unwrap_or(i64::MAX));
    reply.bulk("mode");
    reply.bulk("sentinel");
    reply.bulk("modules");
    reply.array(0);
}

/// `AUTH [user] password`
fn handle_auth(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    let authenticated = match args {
        [password]
            if session.shared.settings.keyring.secrets().is_empty()
                && !is_known_password(session, password) =>
        {
            return reply.error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            );
        }
        [password] => authenticate(session, b"default", password),
        [user, password] => authenticate(session, user, password),
        _ => return reply.error("ERR syntax error"),
    };
    if authenticated { reply.simple("OK") } else { reply.error(WRONG_PASSWORD) }
}

/// Without a secret the default user has no password, so any password is accepted, as in Redis.
fn authenticate(session: &SentinelSession, user: &[u8], password: &[u8]) -> bool {
    let no_password = session.shared.settings.keyring.secrets().is_empty();
    user == b"default" && (no_password || is_known_password(session, password))
}

/// Whether `password` is a secret of the hive or the password of Redis.
fn is_known_password(session: &SentinelSession, password: &[u8]) -> bool {
    let settings = &session.shared.settings;
    std::str::from_utf8(password).is_ok_and(|password| {
        settings.keyring.secrets().accepts(password) || settings.redis_password.accepts(password)
    })
}

fn set_client_name(
    session: &mut SentinelSession,
    name: &[u8],
    reply: &mut ReplyWriter<'_>,
) -> bool {
    let is_valid = name.len() <= MAX_CLIENT_NAME_BYTES && name.iter().all(u8::is_ascii_graphic);
    if is_valid {
        session.name = name.to_vec();
    } else {
        reply.error("ERR Client names cannot contain spaces, newlines or special characters.");
    }
    is_valid
}

/// `CLIENT SETINFO`. The value is ignored, but client libraries expect the command to succeed.
fn handle_setinfo(_: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    let option = &args[0];
    if ["lib-name", "lib-ver"].iter().any(|known| known.as_bytes().eq_ignore_ascii_case(option)) {
        reply.simple("OK");
    } else {
        reply.error(&format!("ERR Unrecognized option '{}'", truncate_for_error(option)));
    }
}

/// `CLIENT TRACKING ON|OFF` and similar settings. They have no effect on a port without keys, but
/// libraries such as rueidis send them on every connection, and fail if one is refused.
fn handle_ignored_switch(_: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    match args[0].to_ascii_lowercase().as_slice() {
        b"on" | b"off" => reply.simple("OK"),
        _ => reply.error("ERR syntax error"),
    }
}

fn handle_role(session: &mut SentinelSession, _: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    reply.array(2);
    reply.bulk("sentinel");
    let has_master = session.topology().master.is_some();
    reply.array(usize::from(has_master));
    if has_master {
        reply.bulk(&session.shared.settings.name);
    }
}

/// `COMMAND`, `COMMAND COUNT`, `LIST`, `DOCS` and `INFO`
fn handle_command(_: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    let is_requested = |name: &[u8]| {
        let names = args.get(1..).unwrap_or_default();
        names.is_empty() || names.iter().any(|arg| arg.eq_ignore_ascii_case(name))
    };
    let requested: Vec<_> =
        COMMANDS.iter().filter(|command| is_requested(command.name.as_bytes())).collect();
    let arg = args.first().map(|arg| arg.to_ascii_lowercase()).unwrap_or_default();
    match arg.as_slice() {
        b"count" => reply.integer(COMMANDS.len() as i64),
        b"list" => {
            reply.array(COMMANDS.len());
            COMMANDS.iter().for_each(|command| reply.bulk(command.name));
        }
        b"docs" => {
            reply.map(requested.len());
            for command in requested {
                reply.bulk(command.name);
                reply.map(1);
                reply.bulk("summary");
                reply.bulk("As in Redis Sentinel.");
            }
        }
        b"" | b"info" => {
            reply.array(requested.len());
            requested.into_iter().for_each(|command| write_command_info(command, reply));
        }
        other => {
            let other = truncate_for_error(other);
            reply.error(&format!("ERR unknown subcommand '{other}'. Try COMMAND HELP."));
        }
    }
}

/// Writes the ten elements of `COMMAND INFO`: name, arity, flags, three key positions, categories,
/// tips, key specifications and subcommands.
fn write_command_info(command: &SentinelCommand, reply: &mut ReplyWriter<'_>) {
    reply.array(10);
    reply.bulk(command.name);
    reply.integer(command.arity.into());
    reply.set(3);
    ["loading", "stale", "sentinel"].iter().for_each(|flag| reply.simple(flag));
    (0..3).for_each(|_| reply.integer(0));
    reply.set(0);
    (0..3).for_each(|_| reply.array(0));
}

fn handle_quit(session: &mut SentinelSession, _: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    session.closing = true;
    reply.simple("OK");
}

fn handle_reset(session: &mut SentinelSession, _: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    session.subscriptions = SentinelSubscriptions::default();
    session.name.clear();
    (session.protocol, reply.protocol) = (RespVersion::Resp2, RespVersion::Resp2);
    reply.simple("RESET");
}

fn handle_publish(_: &mut SentinelSession, _: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    reply.error("ERR Only HELLO messages are accepted by Sentinel instances.");
}

fn handle_shutdown(_: &mut SentinelSession, _: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    reply
        .error("ERR nothing can be stopped from here: delete the pod, or send SIGTERM to the hive");
}

/// `INFO [section...]`. Unknown sections are ignored, as in Redis.
fn handle_info(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    let is_requested = |section: &str| {
        let all = ["all", "default", "everything", section];
        let selects =
            |arg: &Vec<u8>| all.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes()));
        args.is_empty() || args.iter().any(selects)
    };
    let mut text = String::new();
    for (name, lines) in info_sections(session).iter().filter(|(name, _)| is_requested(name)) {
        let separator = if text.is_empty() { "" } else { "\r\n" };
        // Writing to a String cannot fail.
        let _ = write!(text, "{separator}# {name}\r\n");
        lines.iter().for_each(|(name, value)| {
            let _ = write!(text, "{name}:{value}\r\n");
        });
    }
    reply.verbatim(&text);
}

type InfoLines = Vec<(&'static str, String)>;

fn info_sections(session: &SentinelSession) -> [(&'static str, InfoLines); 4] {
    let shared = &session.shared;
    [
        ("Server", server_section(shared)),
        ("Clients", clients_section(shared)),
        ("Stats", stats_section(shared)),
        ("Sentinel", sentinel_section(session)),
    ]
}

fn server_section(shared: &SentinelShared) -> InfoLines {
    let uptime = shared.started_at.elapsed().as_secs();
    vec![
        ("redis_version", COMPATIBLE_VERSION.to_owned()),
        ("redis_mode", "sentinel".to_owned()),
        ("redis_hive_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("arch_bits", usize::BITS.to_string()),
        ("process_id", std::process::id().to_string()),
        ("run_id", shared.settings.run_id.clone()),
        ("tcp_port", shared.port.to_string()),
        ("uptime_in_seconds", uptime.to_string()),
        ("uptime_in_days", (uptime / 86_400).to_string()),
    ]
}

fn clients_section(shared: &SentinelShared) -> InfoLines {
    vec![
        ("connected_clients", shared.counters.clients.load(Ordering::Relaxed).to_string()),
        ("maxclients", shared.settings.limits.max_connections.to_string()),
        ("blocked_clients", "0".to_owned()),
    ]
}

fn stats_section(shared: &SentinelShared) -> InfoLines {
    let counters = &shared.counters;
    vec![
        ("total_connections_received", counters.connections.load(Ordering::Relaxed).to_string()),
        ("total_commands_processed", counters.commands.load(Ordering::Relaxed).to_string()),
        ("rejected_connections", counters.rejected.load(Ordering::Relaxed).to_string()),
    ]
}

fn sentinel_section(session: &SentinelSession) -> InfoLines {
    let topology = session.topology();
    let mut lines = vec![
        ("sentinel_masters", u8::from(topology.master.is_some()).to_string()),
        ("sentinel_tilt", "0".to_owned()),
        ("sentinel_tilt_since_seconds", "-1".to_owned()),
        ("sentinel_running_scripts", "0".to_owned()),
        ("sentinel_scripts_queue_length", "0".to_owned()),
        ("sentinel_simulate_failure_flags", "0".to_owned()),
    ];
    if let Some(master) = &topology.master {
        let status = if master.instance.up { "ok" } else { "odown" };
        let name = &session.shared.settings.name;
        let (address, slaves) = (master.instance.addr, topology.replicas.len());
        let sentinels = topology.sentinels.len() + 1;
        lines.push((
            "master0",
            format!(
                "name={name},status={status},address={address},slaves={slaves},\
                 sentinels={sentinels}"
            ),
        ));
    }
    lines
}

fn find_command<'a>(commands: &'a [SentinelCommand], name: &[u8]) -> Option<&'a SentinelCommand> {
    commands.iter().find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

fn reply_unknown_command(name: &[u8], args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    let mut quoted_args = String::new();
    for arg in args {
        if quoted_args.len() >= MAX_QUOTED_BYTES {
            break;
        }
        quoted_args += &format!("'{}' ", truncate_for_error(arg));
    }
    reply.error(&format!(
        "ERR unknown command '{}', with args beginning with: {quoted_args}",
        truncate_for_error(name)
    ));
}

fn reply_wrong_arity(name: &str, reply: &mut ReplyWriter<'_>) {
    reply.error(&format!("ERR wrong number of arguments for '{name}' command"));
}

fn reply_unsupported(reply: &mut ReplyWriter<'_>, hint: &str) {
    reply.error(&format!("ERR redis-hive cannot be controlled through Sentinel commands: {hint}"));
}

fn truncate_for_error(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_QUOTED_BYTES)])
}
