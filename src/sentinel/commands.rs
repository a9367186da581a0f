//! All commands except `SENTINEL`.

use hive_resp::{ReplyWriter, RespVersion};

use crate::session::{SentinelSession, truncate_for_error};
use crate::subscriptions::{SentinelSubscriptions, SubscriptionKind};
use crate::{COMPATIBLE_VERSION, asks, info};

/// Maximum length of the name of a connection.
const MAX_CLIENT_NAME_BYTES: usize = 256;
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

/// A command or a subcommand.
pub(super) struct SentinelCommand {
    /// In lower case.
    pub name: &'static str,
    /// Number of arguments including the name; negative: the minimum.
    pub arity: i32,
    /// Whether a subscribed client may use it in RESP2.
    pub allowed_while_subscribed: bool,
    /// Receives the arguments after the name.
    pub handler: fn(&mut SentinelSession, &[Vec<u8>], &mut ReplyWriter<'_>),
}

impl SentinelCommand {
    /// A command that a subscribed client may not use.
    pub const fn new(
        name: &'static str,
        arity: i32,
        handler: fn(&mut SentinelSession, &[Vec<u8>], &mut ReplyWriter<'_>),
    ) -> SentinelCommand {
        SentinelCommand { name, arity, allowed_while_subscribed: false, handler }
    }

    const fn allow_while_subscribed(self) -> SentinelCommand {
        SentinelCommand { allowed_while_subscribed: true, ..self }
    }

    /// Whether this number of arguments is valid.
    pub fn accepts_arg_count(&self, arg_count: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { arg_count >= arity } else { arg_count == arity }
    }
}

/// The most frequent ones come first.
pub(super) const COMMANDS: &[SentinelCommand] = &[
    SentinelCommand::new("sentinel", -2, asks::handle_sentinel),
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
    SentinelCommand::new("info", -1, info::handle_info),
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
    ];

fn handle_ping(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    if args.len() > 1 {
        return reply.error("ERR wrong number of arguments for 'ping' command");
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

/// Whether it is a secret of the hive or the password of Redis.
fn is_known_password(session: &SentinelSession, password: &[u8]) -> bool {
    let settings = &session.shared.settings;
    std::str::from_utf8(password).is_ok_and(|password| {
        settings.keyring.secrets().accepts(password) || (settings.redis_password.0)(password)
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

/// The value is ignored, but clients expect the command to succeed.
fn handle_setinfo(_: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    let option = &args[0];
    if ["lib-name", "lib-ver"].iter().any(|known| known.as_bytes().eq_ignore_ascii_case(option)) {
        reply.simple("OK");
    } else {
        reply.error(&format!("ERR Unrecognized option '{}'", truncate_for_error(option)));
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

/// Name, arity, flags, three positions of keys, categories, tips, key specifications, subcommands.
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
