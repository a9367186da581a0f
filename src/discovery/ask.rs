//! Sends a question to the DNS servers, in the order of `resolv.conf`.
//!
//! As in glibc, the next server is asked if one refuses, fails or does not answer. But the wait is
//! a quarter of a second instead of five, and earlier servers may still answer.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use hickory_proto::op::Query;
use hickory_proto::rr::{Name, RecordType};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::Failure;
use crate::exchange::{Family, exchange};
use crate::resolv_conf::ResolvConf;

/// After this time without an answer the next server is asked too.
const NEXT_SERVER: Duration = Duration::from_millis(250);
/// After this time without an answer, a server no longer delays a negative answer of a later one.
/// It may be the only one that knows the zone, so negative answers wait for it. Addresses never
/// wait.
const PRECEDENCE: Duration = Duration::from_millis(600);
/// After this time the question is sent anew. As with glibc, a slow server has this long to answer.
const LIFETIME: Duration = Duration::from_secs(5);

/// The servers, and how to ask them.
#[derive(Clone, Debug)]
pub(super) struct Servers {
    list: Vec<SocketAddr>,
    no_aaaa: bool,
    tcp: bool,
}

impl Servers {
    /// Only these servers.
    pub fn given(list: Vec<SocketAddr>) -> Servers {
        Servers { list, no_aaaa: false, tcp: false }
    }

    /// The servers of a `resolv.conf`.
    pub fn of(conf: ResolvConf) -> Servers {
        Servers { list: conf.servers, no_aaaa: conf.no_aaaa, tcp: conf.tcp }
    }

    /// The addresses of one family for an absolute name. Takes at most [`LIFETIME`].
    pub async fn ask(self, name: String, kind: RecordType) -> Family {
        if self.no_aaaa && kind == RecordType::AAAA {
            return Err(Failure::NoAddress);
        }
        // An invalid name does not exist.
        let name = Name::from_str(&name).map_err(|_| Failure::NoSuchName)?;
        let query = Query::query(name, kind);
        let mut answers: Vec<Option<Family>> = vec![None; self.list.len()];
        let mut next = self.list.iter().enumerate();
        let mut exchanges = JoinSet::new();
        let begun = Instant::now();
        while begun.elapsed() < LIFETIME {
            if let Some((rank, server)) = next.next() {
                let asked = exchange(*server, query.clone(), self.tcp);
                exchanges.spawn(async move { (rank, asked.await) });
            }
            match timeout(NEXT_SERVER, exchanges.join_next()).await {
                Ok(Some(Ok((_, Ok(addresses))))) => return Ok(addresses),
                Ok(Some(Ok((rank, failure)))) => {
                    if let Some(answer) = answers.get_mut(rank) {
                        *answer = Some(failure);
                    }
                }
                Ok(Some(Err(_))) | Err(_) => {}
                Ok(None) => break, // All have answered, and none knows.
            }
            if let Some(denial) = denial(&answers, begun.elapsed() >= PRECEDENCE) {
                return Err(denial);
            }
        }
        let failures = answers.into_iter().flatten().filter_map(Result::err);
        Err(failures.max_by_key(|why| *why != Failure::Silence).unwrap_or(Failure::Silence))
    }
}

/// The negative answer of the first server that has one. The servers before it must have failed, or
/// been silent for longer than `long`.
fn denial(answers: &[Option<Family>], long: bool) -> Option<Failure> {
    let decisive = answers.iter().find(|answer| match answer {
        None => !long,
        Some(answer) => !matches!(answer, Err(Failure::ServerFailure | Failure::Silence)),
    });
    decisive?.as_ref()?.as_ref().err().copied()
}

/// Combines the two families of a name: the addresses, or why there are none.
///
/// A DNS server without support for AAAA answers with NXDOMAIN, SERVFAIL or nothing. So an error of
/// one family does not matter if the other one has addresses. If A records do not exist for a name,
/// the name does not exist.
pub(super) fn together(a: Family, aaaa: Family) -> Family {
    match (a, aaaa) {
        (Ok(mut addresses), other) | (other @ Err(_), Ok(mut addresses)) => {
            addresses.extend(other.into_iter().flatten());
            addresses.sort_unstable();
            addresses.dedup();
            Ok(addresses)
        }
        (Err(Failure::NoSuchName), Err(_)) => Err(Failure::NoSuchName),
        (Err(Failure::NoAddress), Err(why)) | (Err(why), Err(_)) => Err(why),
    }
}

/// Whether one of these addresses belongs to this node: `own`, or any address of this machine if
/// that is not known yet. Loopback addresses do not count, because some DNS servers return them for
/// every name.
pub(super) fn lists_us(addresses: &[IpAddr], own: Option<IpAddr>) -> bool {
    addresses.iter().any(|ip| match own {
        Some(own) => *ip == own,
        None => !ip.is_loopback() && hive_net::is_local(*ip),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_waits_for_the_servers_before_it() {
        use Failure::{NoSuchName, ServerFailure, Silence};
        let (no, fails) = (Some(Err(NoSuchName)), Some(Err(ServerFailure)));
        assert_eq!(denial(&[no.clone(), None], false), Some(NoSuchName));
        assert_eq!(denial(&[None, no.clone()], false), None);
        assert_eq!(denial(&[None, no.clone()], true), Some(NoSuchName));
        assert_eq!(denial(&[fails.clone(), no.clone()], false), Some(NoSuchName));
        assert_eq!(denial(&[Some(Err(Silence)), None, no], false), None);
        assert_eq!(denial(&[fails, None], true), None);
    }

    #[test]
    fn one_family_is_enough() {
        use Failure::{NoAddress, NoSuchName, ServerFailure, Silence};
        let some = || Ok(vec![IpAddr::from([10, 0, 0, 1])]);
        for failure in [NoAddress, NoSuchName, ServerFailure, Silence] {
            assert_eq!(together(some(), Err(failure)), some());
            assert_eq!(together(Err(failure), some()), some());
            assert_eq!(together(Err(NoSuchName), Err(failure)), Err(NoSuchName));
            assert_eq!(together(Err(NoAddress), Err(failure)), Err(failure));
            assert_eq!(together(Err(ServerFailure), Err(failure)), Err(ServerFailure));
        }
    }
}
