//! The subscriptions of a client.

use hive_resp::ReplyWriter;

use crate::events::SentinelEvent;
use crate::glob;

/// Maximum number of channels and patterns together.
const MAX_SUBSCRIPTIONS: usize = 64;
/// Maximum length of a channel or pattern.
const MAX_CHANNEL_BYTES: usize = 256;

/// Channels or patterns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SubscriptionKind {
    /// `SUBSCRIBE`
    Channel,
    /// `PSUBSCRIBE`
    Pattern,
}

/// Channels and patterns without duplicates, in the order of their subscription.
#[derive(Debug, Default)]
pub(super) struct SentinelSubscriptions {
    channels: Vec<Vec<u8>>,
    patterns: Vec<Vec<u8>>,
}

impl SentinelSubscriptions {
    /// Whether there are any.
    pub fn is_subscribed(&self) -> bool {
        self.count() > 0
    }

    /// Adds subscriptions, and confirms each one.
    pub fn subscribe(
        &mut self,
        kind: SubscriptionKind,
        names: &[Vec<u8>],
        reply: &mut ReplyWriter<'_>,
    ) {
        for name in names {
            if !self.list_mut(kind).contains(name) {
                if self.count() >= MAX_SUBSCRIPTIONS || name.len() > MAX_CHANNEL_BYTES {
                    reply.error(&format!(
                        "ERR a client has at most {MAX_SUBSCRIPTIONS} subscriptions of {MAX_CHANNEL_BYTES} bytes"
                    ));
                    return;
                }
                self.list_mut(kind).push(name.clone());
            }
            let command =
                if kind == SubscriptionKind::Channel { "subscribe" } else { "psubscribe" };
            self.write_confirmation(command, Some(name), reply);
        }
    }

    /// Removes these subscriptions, or all if none is named, and confirms each one.
    pub fn unsubscribe(
        &mut self,
        kind: SubscriptionKind,
        names: &[Vec<u8>],
        reply: &mut ReplyWriter<'_>,
    ) {
        let command =
            if kind == SubscriptionKind::Channel { "unsubscribe" } else { "punsubscribe" };
        let names = if names.is_empty() { self.list_mut(kind).clone() } else { names.to_vec() };
        if names.is_empty() {
            self.write_confirmation(command, None, reply);
        }
        for name in names {
            self.list_mut(kind).retain(|subscribed| *subscribed != name);
            self.write_confirmation(command, Some(&name), reply);
        }
    }

    /// Sends an event once for each matching subscription.
    pub fn write_event(&self, event: &SentinelEvent, reply: &mut ReplyWriter<'_>) {
        let channel = event.channel.as_bytes();
        if self.channels.iter().any(|subscribed| subscribed == channel) {
            reply.push(3);
            reply.bulk("message");
            reply.bulk(channel);
            reply.bulk(&event.message);
        }
        for pattern in self.patterns.iter().filter(|pattern| glob::glob_matches(pattern, channel)) {
            reply.push(4);
            reply.bulk("pmessage");
            reply.bulk(pattern);
            reply.bulk(channel);
            reply.bulk(&event.message);
        }
    }

    fn count(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    fn list_mut(&mut self, kind: SubscriptionKind) -> &mut Vec<Vec<u8>> {
        match kind {
            SubscriptionKind::Channel => &mut self.channels,
            SubscriptionKind::Pattern => &mut self.patterns,
        }
    }

    fn write_confirmation(
        &self,
        command: &str,
        name: Option<&Vec<u8>>,
        reply: &mut ReplyWriter<'_>,
    ) {
        reply.push(3);
        reply.bulk(command);
        match name {
            Some(name) => reply.bulk(name),
            None => reply.null(),
        }
        reply.integer(self.count() as i64);
    }
}
