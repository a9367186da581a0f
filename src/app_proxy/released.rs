//! Nodes of an older version do not send routes: reads the master from their `/status`.

use std::time::Duration;

use hive_election::Id;
use hive_status::{RouteKind, Status};

use crate::routes::{Master, Notice, Server, Way};

/// Converts a status that was requested at this time. When the master changes, all sessions are closed, because a status
/// does not show which of them could continue.
pub(super) fn notice(status: &str, asked: u64) -> Option<Notice> {
    let status: Status = serde_json::from_str(status).ok()?;
    let lease = status.lease_ms.map(Duration::from_millis);
    Some(Notice {
        route: way(&status),
        hive: status.name,
        // Unknown.
        started: 0,
        silence_ms: 0,
        number: 0,
        lease: lease.map(|left| asked.saturating_add(left.as_micros() as u64)),
        moves: None,
        successors: Vec::new(),
    })
}

fn way(status: &Status) -> Way {
    let (RouteKind::Forward, Some(addr)) = (status.route, status.master) else {
        return Way::Hold;
    };
    let run_id = status.master_server().and_then(|redis| redis.run_id.as_ref());
    let run_id = run_id.and_then(|run_id| Id::parse(run_id)).unwrap_or_default();
    Way::Forward(Master { epoch: status.epoch, server: Server { addr, run_id } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_master_is_found_in_a_status() {
        let text = include_str!("../../tests/support/status.json");
        let found = notice(text, 7).expect("a status");
        let status: Status = serde_json::from_str(text).expect("a status");
        let master = found.route.master().expect("a master");
        assert_eq!((Some(master.server.addr), master.epoch), (status.master, status.epoch));
        assert!(!master.server.run_id.is_none());
        assert_eq!(notice("{}", 7), None);
    }
}
