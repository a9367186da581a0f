//! The state of a connection.

use std::sync::Arc;

use hive_resp::{ReplyWriter, RespVersion};

use crate::commands::SentinelCommand;
use crate::events::SentinelEvent;
use crate::subscriptions::SentinelSubscriptions;
use crate::{SentinelCounters, SentinelShared, Topology, commands};

/// Maximum size of text from a client in an error.
const MAX_QUOTED_BYTES: usize = 128;

/// A client.
pub(super) struct SentinelSession {
    pub shared: Arc<SentinelShared>,
    /// Its number, from 1.
    pub id: u64,
    pub protocol: RespVersion,
    /// `CLIENT SETNAME`
    pub name: Vec<u8>,
    pub subscriptions: SentinelSubscriptions,
    /// The connection ends after the current reply.
    pub closing: bool,
}

impl SentinelSession {
    /// The state before the first request.
    pub fn new(shared: Arc<SentinelShared>, id: u64) -> SentinelSession {
        SentinelSession {
            shared,
            id,
            protocol: RespVersion::default(),
            name: Vec::new(),
            subscriptions: SentinelSubscriptions::default(),
            closing: false,
        }
    }

    /// Answers a request with at least one argument.
    pub fn handle_request(&mut self, request: &[Vec<u8>], out: &mut Vec<u8>) {
        SentinelCounters::increment(&self.shared.counters.commands);
        let mut reply = ReplyWriter { out, protocol: self.protocol };
        let Some((name, args)) = request.split_first() else { return };
        let Some(command) = find_command(commands::COMMANDS, name) else {
            return reply_unknown_command(name, args, &mut reply);
        };
        if !command.accepts_arg_count(request.len()) {
            return reply_wrong_arity(command.name, &mut reply);
        }
        let subscribed = self.protocol == RespVersion::Resp2 && self.subscriptions.is_subscribed();
        if subscribed && !command.allowed_while_subscribed {
            let name = command.name;
            return reply.error(&format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context"
            ));
        }
        (command.handler)(self, args, &mut reply);
    }

    /// Sends an event, if the client has subscribed to it.
    pub fn write_event(&self, event: &SentinelEvent, out: &mut Vec<u8>) {
        self.subscriptions.write_event(event, &mut ReplyWriter { out, protocol: self.protocol });
    }

    /// The current topology.
    pub fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.shared.topology.borrow())
    }

    /// Answers a request with a subcommand, which is the first of `args`.
    pub fn handle_subcommand(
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

/// The beginning of text from a client.
pub(super) fn truncate_for_error(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_QUOTED_BYTES)])
}
