//! Nodes of an older version do not send routes: reads the master from their `/status`.

use std::time::Duration;

use hive_election::HexId;
use hive_status::{RouteKind, Status};

use crate::routes::{PublishedRoute, RouteMaster, RouteNotice, RouteServer};

/// Converts a status that was requested at this time. When the master changes, all sessions are closed, because a status
/// does not show which of them could continue.
pub(super) fn notice_from_status(status: &str, requested_at: u64) -> Option<RouteNotice> {
    let status: Status = serde_json::from_str(status).ok()?;
    let lease = status.lease_ms.map(Duration::from_millis);
    Some(RouteNotice {
        route: route_from_status(&status),
        hive: status.name,
        // Unknown.
        started: 0,
        silence_ms: 0,
        number: 0,
        lease: lease.map(|remaining| requested_at.saturating_add(remaining.as_micros() as u64)),
        moves: None,
        successors: Vec::new(),
    })
}

fn route_from_status(status: &Status) -> PublishedRoute {
    let (RouteKind::Forward, Some(addr)) = (status.route, status.master) else {
        return PublishedRoute::Hold;
    };
    let run_id = status.master_server().and_then(|redis| redis.run_id.as_ref());
    let run_id = run_id.and_then(|run_id| HexId::parse(run_id)).unwrap_or_default();
    PublishedRoute::Forward(RouteMaster {
        epoch: status.epoch,
        server: RouteServer { addr, run_id },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_master_is_found_in_a_status() {
        let text = include_str!("../../tests/support/status.json");
        let notice = notice_from_status(text, 7).expect("a status");
        let status: Status = serde_json::from_str(text).expect("a status");
        let master = notice.route.master().expect("a master");
        assert_eq!((Some(master.server.addr), master.epoch), (status.master, status.epoch));
        assert!(!master.server.run_id.is_none());
        assert_eq!(notice_from_status("{}", 7), None);
    }
}
