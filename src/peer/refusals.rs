//! Addresses that answer but are not peers, with the reason, for people.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;

use hive_net::lock;
use tokio::time::Instant;

use crate::timing::REFUSAL_SHOWN;

/// Maximum number of addresses, which limits the memory.
const MAX: usize = 256;

#[derive(Default)]
pub(super) struct Refusals(Mutex<BTreeMap<IpAddr, Refusal>>);

struct Refusal {
    at: Instant,
    why: String,
    /// The reason is only a guess, because the connection was closed without an answer.
    guess: bool,
}

impl Refusals {
    /// Records an address that is not a peer. A guess does not replace a known reason.
    pub fn note(&self, ip: IpAddr, why: &str, guess: bool, now: Instant) {
        let mut all = lock(&self.0);
        let known = all.get(&ip).is_some_and(|it| !it.guess && now - it.at < REFUSAL_SHOWN);
        if guess && known {
            return;
        }
        if all.len() >= MAX {
            all.retain(|_, refusal| now - refusal.at < REFUSAL_SHOWN);
        }
        if all.len() < MAX || all.contains_key(&ip) {
            all.insert(ip, Refusal { at: now, why: why.to_owned(), guess });
        }
    }

    /// The addresses of the last seconds.
    pub fn fresh(&self, now: Instant) -> Vec<(IpAddr, String)> {
        let all = lock(&self.0);
        let fresh = all.iter().filter(|(_, refusal)| now - refusal.at < REFUSAL_SHOWN);
        fresh.map(|(ip, refusal)| (*ip, refusal.why.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_counts_more_than_a_guess_and_both_fade() {
        let (refusals, ip) = (Refusals::default(), IpAddr::from([10, 0, 0, 1]));
        let now = Instant::now();
        refusals.note(ip, "closed", true, now);
        refusals.note(ip, "another secret", false, now);
        refusals.note(ip, "closed", true, now);
        assert_eq!(refusals.fresh(now), [(ip, "another secret".to_owned())]);
        assert!(refusals.fresh(now + REFUSAL_SHOWN).is_empty());
    }
}
