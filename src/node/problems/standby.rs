//! Whether a standby site has what the first site has.

use std::net::IpAddr;

use hive_status::StandbyStatus;
use hive_status::problem::{Code, Problem};

use super::copies::{MAX_LAG_MIB, MIB, RedisInstance};

/// Why it does not. `reason`: what only this node knows about it.
pub(super) fn standby_problem(
    standby: &StandbyStatus,
    reason: Option<&str>,
    instances: &[RedisInstance],
) -> Option<Problem> {
    let importing = instances.iter().find(|instance| instance.is_importing());
    // While another node copies it, the end of an earlier import here is no problem.
    let reason = reason.filter(|_| standby.copies || importing.is_none());
    let lag = standby.lag_bytes.unwrap_or_default();
    let nodes: Vec<IpAddr> = importing.map(|instance| instance.ip).into_iter().collect();
    let text = match (reason, importing) {
        (Some(reason), _) => reason.to_owned(),
        (None, None) => "no node copies it now: `redis-hive import status` says why".to_owned(),
        (None, Some(instance)) if !instance.is_linked() => {
            format!("{} is still copying it, or has lost the connection to it", instance.ip)
        }
        (None, Some(_)) if lag > MAX_LAG_MIB * MIB => {
            format!("more than {MAX_LAG_MIB} MiB of its writes have not arrived")
        }
        (None, Some(_)) => return None,
    };
    Some(Problem::new(Code::StandbyBehind, &[&standby.of, &text]).with_nodes(nodes))
}

#[cfg(test)]
mod tests {
    use hive_election::examples::{copy, election_status, node_id};
    use hive_election::{CopyState, ElectionStatus, RedisAddr};

    use super::super::copies::{copy_problems, redis_instances};
    use super::*;

    /// 10.0.0.1 leads and follows nothing; 10.0.0.2 copies the first site.
    fn standby_site(linked: bool) -> ElectionStatus {
        let mut view = ElectionStatus {
            copy: Some(copy(1, None)),
            redis_responsive: true,
            ..election_status(1, 1)
        };
        view.peers.truncate(1);
        if let Some(copy) = &mut view.peers[0].copy {
            (copy.state, copy.in_sync) = (CopyState::Empty, false);
            copy.info.upstream = Some(RedisAddr::new(RedisAddr::LOADER_IP, 7000));
            copy.info.link_up = linked;
        }
        view
    }

    fn problem_texts(
        view: &ElectionStatus,
        lag_bytes: Option<u64>,
        reason: Option<&str>,
    ) -> Vec<String> {
        let primary_site = "redis://first:6379".to_owned();
        let standby =
            StandbyStatus { of: primary_site, copies: reason == Some("no route"), lag_bytes };
        let instances = redis_instances(view, node_id(1).ip);
        let problems = copy_problems(&instances, view, &[], true).into_iter();
        let all = problems.chain(standby_problem(&standby, reason, &instances));
        all.map(|problem| problem.to_string()).collect()
    }

    #[test]
    fn a_site_that_follows_the_first_one_is_healthy() {
        assert_eq!(problem_texts(&standby_site(true), None, None), [""; 0]);
        assert_eq!(problem_texts(&standby_site(true), Some(MAX_LAG_MIB * MIB), None), [""; 0]);
        assert_eq!(
            problem_texts(&standby_site(true), None, Some("the local Redis has ended")),
            [""; 0]
        );
    }

    #[test]
    fn a_copy_that_stops_or_lags_is_reported_by_every_node() {
        let behind = |view: &ElectionStatus, lag, reason| {
            let texts = problem_texts(view, lag, reason);
            assert_eq!(texts.len(), 1, "{texts:?}");
            assert!(texts[0].starts_with("the copy of redis://first:6379 is not current: "));
            texts[0].clone()
        };
        assert!(behind(&standby_site(false), None, None).contains("10.0.0.2 is still copying it"));
        assert!(
            behind(&standby_site(true), Some((MAX_LAG_MIB + 1) * MIB), None)
                .contains("more than 64 MiB")
        );
        assert!(behind(&standby_site(true), None, Some("no route")).ends_with("no route"));
        let mut no_importer = standby_site(true);
        no_importer.peers.clear();
        assert!(behind(&no_importer, None, None).ends_with("says why"));
    }
}
