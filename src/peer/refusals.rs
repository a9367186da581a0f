//! Addresses that answer but are not peers, with the reason, for people.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;

use hive_net::lock;
use tokio::time::Instant;

use crate::timing::REJECTION_TTL;

/// Maximum number of addresses, which limits the memory.
const MAX_REJECTIONS: usize = 256;

#[derive(Default)]
pub(super) struct PeerRejections(Mutex<BTreeMap<IpAddr, PeerRejection>>);

struct PeerRejection {
    at: Instant,
    reason: String,
    /// The reason is only a guess, because the connection was closed without an answer.
    is_guess: bool,
}

impl PeerRejections {
    /// Records an address that is not a peer. A guess does not replace a known reason.
    pub fn record(&self, ip: IpAddr, reason: &str, is_guess: bool, now: Instant) {
        let mut by_ip = lock(&self.0);
        let has_reason =
            by_ip.get(&ip).is_some_and(|it| !it.is_guess && now - it.at < REJECTION_TTL);
        if is_guess && has_reason {
            return;
        }
        if by_ip.len() >= MAX_REJECTIONS {
            by_ip.retain(|_, rejection| now - rejection.at < REJECTION_TTL);
        }
        if by_ip.len() < MAX_REJECTIONS || by_ip.contains_key(&ip) {
            by_ip.insert(ip, PeerRejection { at: now, reason: reason.to_owned(), is_guess });
        }
    }

    /// The addresses of the last seconds.
    pub fn recent(&self, now: Instant) -> Vec<(IpAddr, String)> {
        let by_ip = lock(&self.0);
        let recent = by_ip.iter().filter(|(_, rejection)| now - rejection.at < REJECTION_TTL);
        recent.map(|(ip, rejection)| (*ip, rejection.reason.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_reason_outranks_a_guess_and_both_expire() {
        let (rejections, ip) = (PeerRejections::default(), IpAddr::from([10, 0, 0, 1]));
        let now = Instant::now();
        rejections.record(ip, "closed", true, now);
        rejections.record(ip, "another secret", false, now);
        rejections.record(ip, "closed", true, now);
        assert_eq!(rejections.recent(now), [(ip, "another secret".to_owned())]);
        assert!(rejections.recent(now + REJECTION_TTL).is_empty());
    }
}
