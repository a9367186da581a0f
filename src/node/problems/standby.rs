//! Whether a standby site has what the first site has.

use std::net::IpAddr;

use hive_status::StandbyStatus;
use hive_status::problem::{Code, Problem};

use super::copies::{Holder, LAG_MIB, MIB};

/// Why it does not. `reason`: what only this node knows about it.
pub(super) fn of_standby(
    site: &StandbyStatus,
    reason: Option<&str>,
    holders: &[Holder],
) -> Option<Problem> {
    let importing = holders.iter().find(|holder| holder.imports());
    // While another node copies it, the end of an earlier import here is no problem.
    let reason = reason.filter(|_| site.copies || importing.is_none());
    let lag = site.lag_bytes.unwrap_or_default();
    let nodes: Vec<IpAddr> = importing.map(|holder| holder.ip).into_iter().collect();
    let why = match (reason, importing) {
        (Some(reason), _) => reason.to_owned(),
        (None, None) => "no node copies it now: `redis-hive import status` says why".to_owned(),
        (None, Some(holder)) if !holder.is_linked() => {
            format!("{} is still copying it, or has lost the connection to it", holder.ip)
        }
        (None, Some(_)) if lag > LAG_MIB * MIB => {
            format!("more than {LAG_MIB} MiB of its writes have not arrived")
        }
        (None, Some(_)) => return None,
    };
    Some(Problem::new(Code::StandbyBehind, &[&site.of, &why]).of(nodes))
}

#[cfg(test)]
mod tests {
    use hive_election::examples::{copy, id_of, view};
    use hive_election::{CopyState, RedisAddr, View};

    use super::super::copies::{holders, of_copies};
    use super::*;

    /// 10.0.0.1 leads and follows nothing; 10.0.0.2 copies the first site.
    fn site(linked: bool) -> View {
        let mut view = View { copy: Some(copy(1, None)), redis_answers: true, ..view(1, 1) };
        view.peers.truncate(1);
        if let Some(copy) = &mut view.peers[0].copy {
            (copy.state, copy.current) = (CopyState::Blank, false);
            copy.passport.upstream = Some(RedisAddr::new(RedisAddr::FILE, 7000));
            copy.passport.link_up = linked;
        }
        view
    }

    fn found(view: &View, lag_bytes: Option<u64>, reason: Option<&str>) -> Vec<String> {
        let of = "redis://first:6379".to_owned();
        let standby = StandbyStatus { of, copies: reason == Some("no route"), lag_bytes };
        let holders = holders(view, id_of(1).ip);
        let problems = of_copies(&holders, view, &[], true).into_iter();
        let all = problems.chain(of_standby(&standby, reason, &holders));
        all.map(|problem| problem.to_string()).collect()
    }

    #[test]
    fn a_site_that_follows_the_first_one_is_healthy() {
        assert_eq!(found(&site(true), None, None), [""; 0]);
        assert_eq!(found(&site(true), Some(LAG_MIB * MIB), None), [""; 0]);
        assert_eq!(found(&site(true), None, Some("the local Redis has ended")), [""; 0]);
    }

    #[test]
    fn a_copy_that_stops_or_lags_is_reported_by_every_node() {
        let behind = |view: &View, lag, reason| {
            let found = found(view, lag, reason);
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(found[0].starts_with("the copy of redis://first:6379 is not current: "));
            found[0].clone()
        };
        assert!(behind(&site(false), None, None).contains("10.0.0.2 is still copying it"));
        assert!(behind(&site(true), Some((LAG_MIB + 1) * MIB), None).contains("more than 64 MiB"));
        assert!(behind(&site(true), None, Some("no route")).ends_with("no route"));
        let mut nobody = site(true);
        nobody.peers.clear();
        assert!(behind(&nobody, None, None).ends_with("says why"));
    }
}
