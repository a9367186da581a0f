//! Requests that a moved session must not send to its new master, because they mean something else
//! there.

use hive_resp::args;

use crate::commands::{CommandEffect, ServerLocalRef};

/// Maximum number of remembered cursors. The oldest are forgotten first.
const MAX_SCAN_CURSORS: usize = 64;

/// The SCAN cursors that the current master has given to this session.
#[derive(Debug, Default)]
pub(super) struct ScanCursors(Vec<u64>);

impl ScanCursors {
    /// Remembers the cursor in the reply to a command of the SCAN family. `lead` is the beginning
    /// of that reply.
    pub(super) fn record(&mut self, prefix: &[u8]) {
        let text = first_element(prefix).and_then(|line| std::str::from_utf8(line).ok());
        let Some(cursor) = text.and_then(|text| text.parse().ok()) else { return };
        if !self.0.contains(&cursor) {
            if self.0.len() == MAX_SCAN_CURSORS {
                self.0.remove(0);
            }
            self.0.push(cursor);
        }
    }

    /// Whether this request refers to something that only exists on another server.
    pub(super) fn is_foreign_request(&self, effect: CommandEffect, request: &[u8]) -> bool {
        let has_option = |names: &[&str]| {
            let mut options = args(request).skip(2);
            options.any(|arg| names.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes())))
        };
        match effect {
            CommandEffect::ServerLocal(ServerLocalRef::Always) => true,
            CommandEffect::ServerLocal(ServerLocalRef::WithOption(options)) => has_option(options),
            CommandEffect::ServerLocal(ServerLocalRef::WithOptionOrAddress(options)) => {
                has_option(options) || args(request).count() == 3
            }
            CommandEffect::Tracking => has_option(&["REDIRECT"]),
            CommandEffect::Scan(at) => {
                args(request).nth(at).is_some_and(|arg| !self.is_valid(&arg))
            }
            _ => false,
        }
    }

    fn is_valid(&self, cursor: &[u8]) -> bool {
        let cursor = std::str::from_utf8(cursor).ok().and_then(|text| text.parse().ok());
        cursor.is_some_and(|cursor: u64| cursor == 0 || self.0.contains(&cursor))
    }

    /// Forgets the cursors, because their master is no longer used.
    pub(super) fn clear(&mut self) {
        self.0 = Vec::new();
    }
}

/// The first element of an array that begins with a bulk string.
pub(super) fn first_element(prefix: &[u8]) -> Option<&[u8]> {
    let mut lines = prefix.split(|&byte| byte == b'\n').map(|line| line.trim_ascii_end());
    lines.nth(1).filter(|line| line.starts_with(b"$"))?;
    lines.next()
}
