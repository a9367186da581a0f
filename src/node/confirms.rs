//! Tracks which route all endpoints already use.

use super::settings::ClientEndpoint;

/// The latest route that each endpoint has confirmed. Numbers only grow.
#[derive(Debug)]
pub(super) struct RouteAcks {
    write: u64,
    read: u64,
    app_proxies: u64,
    reported: u64,
}

impl RouteAcks {
    /// `reads`: whether there is a read endpoint.
    pub fn new(has_read_endpoint: bool) -> RouteAcks {
        RouteAcks {
            write: 0,
            read: if has_read_endpoint { 0 } else { u64::MAX },
            app_proxies: 0,
            reported: 0,
        }
    }

    /// Records that an endpoint uses this route. Returns the latest route that all endpoints use,
    /// if it has changed.
    pub fn record(&mut self, endpoint: ClientEndpoint, id: u64) -> Option<u64> {
        let latest = match endpoint {
            ClientEndpoint::Write => &mut self.write,
            ClientEndpoint::Read => &mut self.read,
            ClientEndpoint::AppProxies => &mut self.app_proxies,
        };
        *latest = id.max(*latest);
        let applied_by_all = self.write.min(self.read).min(self.app_proxies);
        let advanced = applied_by_all > self.reported;
        self.reported = applied_by_all;
        advanced.then_some(applied_by_all)
    }
}

#[cfg(test)]
mod tests {
    use ClientEndpoint::{AppProxies, Read, Write};

    use super::*;

    #[test]
    fn all_endpoints_have_to_confirm() {
        let mut acks = RouteAcks::new(true);
        let steps = [
            (Write, 1, None),
            (Read, 1, None),
            (AppProxies, 1, Some(1)),
            // What the read endpoint changes by itself has no number.
            (Read, 0, None),
            (Read, 3, None),
            (AppProxies, 3, None),
            (Write, 2, Some(2)),
            (Write, 3, Some(3)),
            (Write, 3, None),
        ];
        for (endpoint, id, expected) in steps {
            assert_eq!(acks.record(endpoint, id), expected, "{endpoint:?} {id}");
        }
    }

    #[test]
    fn the_write_endpoint_alone_is_enough_where_there_is_no_other() {
        let mut acks = RouteAcks::new(false);
        assert_eq!(acks.record(AppProxies, 7), None);
        assert_eq!(acks.record(Write, 7), Some(7));
    }
}
