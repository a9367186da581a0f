//! Who requests a change, and why: `by` and `reason` in the query of a `POST`.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// Maximum length of a name, in characters. Longer ones are cut off.
const MAX_NAME_CHARS: usize = 64;
/// Maximum length of a reason, in characters.
const MAX_REASON_CHARS: usize = 256;

/// The author of a request for a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requester {
    /// The name that was given (`--by`), or empty. Nobody checks it.
    pub by: String,
    /// The address of the client.
    pub address: Option<IpAddr>,
    /// The reason that was given (`--reason`), or empty.
    pub reason: String,
}

impl Requester {
    /// Shortens the texts of a request that came from this address.
    pub fn new(by: &str, reason: &str, address: Option<IpAddr>) -> Requester {
        Requester {
            by: sanitize(by, MAX_NAME_CHARS),
            address: address.map(|ip| ip.to_canonical()),
            reason: sanitize(reason, MAX_REASON_CHARS),
        }
    }
}

impl fmt::Display for Requester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.by.is_empty() { "somebody" } else { &self.by };
        write!(f, "{name}")?;
        if let Some(address) = self.address {
            write!(f, " at {address}")?;
        }
        if !self.reason.is_empty() {
            write!(f, " ({})", self.reason)?;
        }
        Ok(())
    }
}

/// On one line, without control characters.
fn sanitize(text: &str, max: usize) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let line = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    line.chars().take(max).collect()
}
