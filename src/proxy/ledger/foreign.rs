//! Requests that a moved session must not send to its new master, because they mean something else
//! there.

use hive_resp::args;

use crate::commands::{Does, Thing};

/// Maximum number of remembered cursors. The oldest are forgotten first.
const CURSORS_MAX: usize = 64;

/// The SCAN cursors that the current master has given to this session.
#[derive(Debug, Default)]
pub(super) struct Cursors(Vec<u64>);

impl Cursors {
    /// Remembers the cursor in the reply to a command of the SCAN family. `lead` is the beginning
    /// of that reply.
    pub(super) fn note(&mut self, lead: &[u8]) {
        let text = first_element(lead).and_then(|line| std::str::from_utf8(line).ok());
        let Some(cursor) = text.and_then(|text| text.parse().ok()) else { return };
        if !self.0.contains(&cursor) {
            if self.0.len() == CURSORS_MAX {
                self.0.remove(0);
            }
            self.0.push(cursor);
        }
    }

    /// Whether this request refers to something that only exists on another server.
    pub(super) fn name_another_server(&self, does: Does, request: &[u8]) -> bool {
        let has = |names: &[&str]| {
            let mut words = args(request).skip(2);
            words.any(|word| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes())))
        };
        match does {
            Does::Names(Thing::Always) => true,
            Does::Names(Thing::With(words)) => has(words),
            Does::Names(Thing::Address(words)) => has(words) || args(request).count() == 3,
            Does::Tracks => has(&["REDIRECT"]),
            Does::Scans(at) => args(request).nth(at).is_some_and(|word| !self.knows(&word)),
            _ => false,
        }
    }

    fn knows(&self, cursor: &[u8]) -> bool {
        let cursor = std::str::from_utf8(cursor).ok().and_then(|text| text.parse().ok());
        cursor.is_some_and(|cursor: u64| cursor == 0 || self.0.contains(&cursor))
    }

    /// Forgets the cursors, because their master is no longer used.
    pub(super) fn forget(&mut self) {
        self.0 = Vec::new();
    }
}

/// The first element of an array that begins with a bulk string.
pub(super) fn first_element(lead: &[u8]) -> Option<&[u8]> {
    let mut lines = lead.split(|&byte| byte == b'\n').map(|line| line.trim_ascii_end());
    lines.nth(1).filter(|line| line.starts_with(b"$"))?;
    lines.next()
}
