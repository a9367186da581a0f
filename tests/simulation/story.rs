//! The story of one run, for people: a line per event that means something.

use crate::world::Micros;

#[derive(Debug, Default)]
pub struct RunLog {
    enabled: bool,
    lines: Vec<String>,
}

/// Longer stories lose their middle: the end is what a reader wants.
const MAX_LOG_LINES: usize = 4_000;

impl RunLog {
    /// A story that is written down only if `told`: most runs need none.
    pub fn new(enabled: bool) -> RunLog {
        RunLog { enabled, lines: Vec::new() }
    }

    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    pub fn record(&mut self, now: Micros, host_name: &str, message: impl FnOnce() -> String) {
        if self.enabled && self.lines.len() < MAX_LOG_LINES {
            self.lines.push(format!("{:>10.4}  {host_name:<9} {}", now as f64 / 1e6, message()));
        }
    }

    pub fn text(&self) -> String {
        self.lines.join("\n")
    }
}

/// Hosts are called A, B, C and so on.
pub fn host_name(host: usize) -> &'static str {
    ["A", "B", "C", "D", "E", "F", "G", "H", "I", "J", "K", "L"].get(host).copied().unwrap_or("?")
}

impl Drop for RunLog {
    /// A failed assertion ends the run in the middle: what was told until then is still wanted.
    fn drop(&mut self) {
        if std::thread::panicking() && self.enabled {
            println!("{}", self.text());
        }
    }
}
