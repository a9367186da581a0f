//! Tracks which route all endpoints already use.

use super::settings::Endpoint;

/// The latest route that each endpoint has confirmed. Numbers only grow.
#[derive(Debug)]
pub(super) struct Confirms {
    write: u64,
    read: u64,
    beside: u64,
    told: u64,
}

impl Confirms {
    /// `reads`: whether there is a read endpoint.
    pub fn new(reads: bool) -> Confirms {
        Confirms { write: 0, read: if reads { 0 } else { u64::MAX }, beside: 0, told: 0 }
    }

    /// Records that an endpoint uses this route. Returns the latest route that all endpoints use,
    /// if it has changed.
    pub fn take(&mut self, endpoint: Endpoint, id: u64) -> Option<u64> {
        let place = match endpoint {
            Endpoint::Write => &mut self.write,
            Endpoint::Read => &mut self.read,
            Endpoint::Beside => &mut self.beside,
        };
        *place = id.max(*place);
        let all = self.write.min(self.read).min(self.beside);
        let news = all > self.told;
        self.told = all;
        news.then_some(all)
    }
}

#[cfg(test)]
mod tests {
    use Endpoint::{Beside, Read, Write};

    use super::*;

    #[test]
    fn all_endpoints_have_to_confirm() {
        let mut confirms = Confirms::new(true);
        let steps = [
            (Write, 1, None),
            (Read, 1, None),
            (Beside, 1, Some(1)),
            // What the read endpoint changes by itself has no number.
            (Read, 0, None),
            (Read, 3, None),
            (Beside, 3, None),
            (Write, 2, Some(2)),
            (Write, 3, Some(3)),
            (Write, 3, None),
        ];
        for (endpoint, id, told) in steps {
            assert_eq!(confirms.take(endpoint, id), told, "{endpoint:?} {id}");
        }
    }

    #[test]
    fn the_write_endpoint_alone_is_enough_where_there_is_no_other() {
        let mut confirms = Confirms::new(false);
        assert_eq!(confirms.take(Beside, 7), None);
        assert_eq!(confirms.take(Write, 7), Some(7));
    }
}
