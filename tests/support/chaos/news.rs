//! What one client publishes and another one hears: each message at most once, and in order.

use std::collections::BTreeSet;

#[derive(Default)]
pub struct News {
    /// Their requests ended with an error. Redis may still execute them, after later ones.
    unsure: BTreeSet<u64>,
    heard: BTreeSet<u64>,
}

impl News {
    /// To be called before the next message is published.
    pub fn failed(&mut self, number: u64) {
        self.unsure.insert(number);
    }

    /// Returns what is wrong with hearing this message now.
    pub fn heard(&mut self, number: u64) -> Option<String> {
        let late = self.heard.last().is_some_and(|last| *last > number);
        if !self.heard.insert(number) {
            return Some(format!("message {number} came twice"));
        }
        (late && !self.unsure.contains(&number)).then(|| format!("message {number} came late"))
    }
}

/// Fails if the rules above do not find what they have to.
pub fn self_check() -> Result<(), String> {
    let mut news = News::default();
    news.failed(2);
    let found: Vec<String> = [1, 4, 2, 3, 4, 5].into_iter().filter_map(|n| news.heard(n)).collect();
    if found != ["message 3 came late", "message 4 came twice"] {
        return Err(format!("messages are judged wrongly: {found:?}"));
    }
    Ok(())
}
