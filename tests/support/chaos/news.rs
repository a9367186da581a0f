//! What one client publishes and another one hears: each message at most once, and in order.

use std::collections::BTreeSet;

#[derive(Default)]
pub struct MessageOrderChecker {
    /// Their requests ended with an error. Redis may still execute them, after later ones.
    uncertain: BTreeSet<u64>,
    received: BTreeSet<u64>,
}

impl MessageOrderChecker {
    /// To be called before the next message is published.
    pub fn record_publish_error(&mut self, number: u64) {
        self.uncertain.insert(number);
    }

    /// Returns what is wrong with hearing this message now.
    pub fn record_message(&mut self, number: u64) -> Option<String> {
        let late = self.received.last().is_some_and(|last| *last > number);
        if !self.received.insert(number) {
            return Some(format!("message {number} came twice"));
        }
        (late && !self.uncertain.contains(&number)).then(|| format!("message {number} came late"))
    }
}

/// Fails if the rules above do not find what they have to.
pub fn self_check_message_order() -> Result<(), String> {
    let mut checker = MessageOrderChecker::default();
    checker.record_publish_error(2);
    let found: Vec<String> =
        [1, 4, 2, 3, 4, 5].into_iter().filter_map(|n| checker.record_message(n)).collect();
    if found != ["message 3 came late", "message 4 came twice"] {
        return Err(format!("messages are judged wrongly: {found:?}"));
    }
    Ok(())
}
