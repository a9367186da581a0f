//! The state of a connection.

use std::sync::Arc;

use hive_resp::{Answer, Protocol};

use crate::commands::Command;
use crate::events::Event;
use crate::subscriptions::Subscriptions;
use crate::{Counters, Site, Topology, commands};

/// Maximum size of text from a client in an error.
const QUOTED_BYTES: usize = 128;

/// A client.
pub(super) struct Session {
    pub site: Arc<Site>,
    /// Its number, from 1.
    pub id: u64,
    pub protocol: Protocol,
    /// `CLIENT SETNAME`
    pub name: Vec<u8>,
    pub subscriptions: Subscriptions,
    /// The connection ends after the current reply.
    pub closing: bool,
}

impl Session {
    /// The state before the first request.
    pub fn new(site: Arc<Site>, id: u64) -> Session {
        Session {
            site,
            id,
            protocol: Protocol::default(),
            name: Vec::new(),
            subscriptions: Subscriptions::default(),
            closing: false,
        }
    }

    /// Answers a request with at least one argument.
    pub fn answer(&mut self, request: &[Vec<u8>], out: &mut Vec<u8>) {
        Counters::add(&self.site.counters.commands);
        let mut reply = Answer { out, protocol: self.protocol };
        let Some((name, args)) = request.split_first() else { return };
        let Some(command) = find(commands::ALL, name) else {
            return unknown(name, args, &mut reply);
        };
        if !command.takes(request.len()) {
            return wrong_number(command.name, &mut reply);
        }
        let subscribed = self.protocol == Protocol::Resp2 && self.subscriptions.any();
        if subscribed && !command.while_subscribed {
            let name = command.name;
            return reply.error(&format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context"
            ));
        }
        (command.answer)(self, args, &mut reply);
    }

    /// Sends an event, if the client has subscribed to it.
    pub fn tell(&self, event: &Event, out: &mut Vec<u8>) {
        self.subscriptions.tell(event, &mut Answer { out, protocol: self.protocol });
    }

    /// The current topology.
    pub fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.site.topology.borrow())
    }

    /// Answers a request with a subcommand, which is the first of `args`.
    pub fn answer_sub(
        &mut self,
        container: &str,
        commands: &[Command],
        args: &[Vec<u8>],
        reply: &mut Answer<'_>,
    ) {
        let Some((name, rest)) = args.split_first() else { return };
        match find(commands, name) {
            None => {
                let help = container.to_uppercase();
                let name = quoted(name);
                reply.error(&format!("ERR unknown subcommand '{name}'. Try {help} HELP."));
            }
            Some(command) if !command.takes(args.len() + 1) => {
                wrong_number(&format!("{container}|{}", command.name), reply);
            }
            Some(command) => (command.answer)(self, rest, reply),
        }
    }
}

fn find<'a>(commands: &'a [Command], name: &[u8]) -> Option<&'a Command> {
    commands.iter().find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

fn unknown(name: &[u8], args: &[Vec<u8>], reply: &mut Answer<'_>) {
    let mut told = String::new();
    for arg in args {
        if told.len() >= QUOTED_BYTES {
            break;
        }
        told += &format!("'{}' ", quoted(arg));
    }
    reply.error(&format!(
        "ERR unknown command '{}', with args beginning with: {told}",
        quoted(name)
    ));
}

fn wrong_number(name: &str, reply: &mut Answer<'_>) {
    reply.error(&format!("ERR wrong number of arguments for '{name}' command"));
}

/// The beginning of text from a client.
pub(super) fn quoted(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&bytes[..bytes.len().min(QUOTED_BYTES)])
}
