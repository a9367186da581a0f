//! Decides whether a pod may receive traffic: pure functions over [`Status`].

use crate::{Readiness, Status};

/// How long a pod stays ready without a route. An election is no reason to remove pods from a
/// Service.
const MAX_ROUTELESS_MS: u64 = 30_000;

/// `/readyz`: whether a Service may send clients of the write endpoint to this pod.
///
/// # Errors
///
/// The reason why not, as a sentence.
pub fn check_ready(readiness: &Readiness) -> Result<(), String> {
    let Some(routeless_ms) = readiness.routeless_ms else {
        return Err("no master is known yet".to_owned());
    };
    if readiness.draining && routeless_ms > 0 {
        return Err("stopping, and no master is known".to_owned());
    }
    if routeless_ms >= MAX_ROUTELESS_MS {
        return Err(format!("no route to a live master for {} s", routeless_ms / 1000));
    }
    if !readiness.was_current {
        return Err("the local Redis has not been current since it started".to_owned());
    }
    if !readiness.usable {
        return Err(
            "no other node can use the local Redis: `redis-hive status` says why".to_owned()
        );
    }
    Ok(())
}

/// Whether the local Redis is in sync, and at most this many bytes behind.
///
/// # Errors
///
/// The reason why not, as a sentence.
pub fn check_ready_to_read(status: &Status, max_lag_bytes: Option<u64>) -> Result<(), String> {
    let redis = &status.redis;
    if !redis.up {
        return Err("the local Redis does not answer".to_owned());
    }
    if !redis.complete {
        return Err("the local Redis has no complete copy".to_owned());
    }
    if !redis.current {
        return Err("the local Redis is not in sync".to_owned());
    }
    match (max_lag_bytes, redis.lag_bytes) {
        (None, _) => Ok(()),
        (Some(_), None) => Err("the lag of the local Redis is unknown".to_owned()),
        (Some(max), Some(lag)) if lag > max => {
            Err(format!("the local Redis is {lag} bytes behind, allowed are {max}"))
        }
        (Some(_), Some(_)) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_ready(routeless_ms: Option<u64>, was_in_sync: bool, draining: bool) -> bool {
        check_ready(&Readiness { routeless_ms, was_current: was_in_sync, draining, usable: true })
            .is_ok()
    }

    #[test]
    fn a_redis_for_its_own_pod_alone_is_not_ready() {
        let readiness =
            Readiness { routeless_ms: Some(0), was_current: true, draining: false, usable: false };
        assert!(
            check_ready(&readiness).is_err_and(|reason| reason.contains("no other node can use"))
        );
    }

    #[test]
    fn ready_needs_a_route_and_a_copy_that_was_in_sync() {
        assert!(is_ready(Some(0), true, false));
        assert!(!is_ready(Some(0), false, false), "never current");
        assert!(!is_ready(None, true, false), "never a route");
    }

    #[test]
    fn an_election_does_not_make_a_pod_unready() {
        assert!(is_ready(Some(29_999), true, false));
        assert!(!is_ready(Some(30_000), true, false));
    }

    #[test]
    fn a_stopping_hive_is_ready_as_long_as_it_has_a_route() {
        assert!(is_ready(Some(0), true, true));
        assert!(!is_ready(Some(1), true, true));
    }
}
