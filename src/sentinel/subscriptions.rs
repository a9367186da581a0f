//! The subscriptions of a client.

use hive_resp::Answer;

use crate::events::Event;
use crate::glob;

/// Maximum number of channels and patterns together.
const MAX: usize = 64;
/// Maximum length of a channel or pattern.
const MAX_BYTES: usize = 256;

/// Channels or patterns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// `SUBSCRIBE`
    Channel,
    /// `PSUBSCRIBE`
    Pattern,
}

/// Channels and patterns without duplicates, in the order of their subscription.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    channels: Vec<Vec<u8>>,
    patterns: Vec<Vec<u8>>,
}

impl Subscriptions {
    /// Whether there are any.
    pub fn any(&self) -> bool {
        self.count() > 0
    }

    /// Adds subscriptions, and confirms each one.
    pub fn add(&mut self, kind: Kind, names: &[Vec<u8>], reply: &mut Answer<'_>) {
        for name in names {
            if !self.list(kind).contains(name) {
                if self.count() >= MAX || name.len() > MAX_BYTES {
                    reply.error(&format!(
                        "ERR a client has at most {MAX} subscriptions of {MAX_BYTES} bytes"
                    ));
                    return;
                }
                self.list(kind).push(name.clone());
            }
            let word = if kind == Kind::Channel { "subscribe" } else { "psubscribe" };
            self.say(word, Some(name), reply);
        }
    }

    /// Removes these subscriptions, or all if none is named, and confirms each one.
    pub fn remove(&mut self, kind: Kind, names: &[Vec<u8>], reply: &mut Answer<'_>) {
        let word = if kind == Kind::Channel { "unsubscribe" } else { "punsubscribe" };
        let names = if names.is_empty() { self.list(kind).clone() } else { names.to_vec() };
        if names.is_empty() {
            self.say(word, None, reply);
        }
        for name in names {
            self.list(kind).retain(|known| *known != name);
            self.say(word, Some(&name), reply);
        }
    }

    /// Sends an event once for each matching subscription.
    pub fn tell(&self, event: &Event, reply: &mut Answer<'_>) {
        let channel = event.channel.as_bytes();
        if self.channels.iter().any(|known| known == channel) {
            reply.push(3);
            reply.bulk("message");
            reply.bulk(channel);
            reply.bulk(&event.message);
        }
        for pattern in self.patterns.iter().filter(|pattern| glob::fits(pattern, channel)) {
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

    fn list(&mut self, kind: Kind) -> &mut Vec<Vec<u8>> {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
        }
    }

    fn say(&self, word: &str, name: Option<&Vec<u8>>, reply: &mut Answer<'_>) {
        reply.push(3);
        reply.bulk(word);
        match name {
            Some(name) => reply.bulk(name),
            None => reply.null(),
        }
        reply.integer(self.count() as i64);
    }
}
