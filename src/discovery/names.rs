//! Completes short names to absolute names.

use crate::resolv_conf::ResolvConf;

/// The rules for short names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DnsSearch {
    /// The domains to try, in this order, without final dots.
    pub domains: Vec<String>,
    /// A name with at least this many dots is first tried unchanged.
    pub ndots: usize,
}

impl DnsSearch {
    /// The rules in `/etc/resolv.conf`.
    pub fn system() -> DnsSearch {
        let conf = ResolvConf::system();
        DnsSearch { domains: conf.domains, ndots: conf.ndots }
    }
}

/// The absolute name, with its final dot, that a service most likely means.
///
/// It only depends on the name and the search list, so that all nodes of a namespace get the same
/// result whatever DNS answers: it is the name of the hive. This candidate is also asked first.
pub fn absolute_name(service: &str, search: &DnsSearch) -> String {
    candidate_names(service, search).swap_remove(0)
}

/// All possible absolute names of a service, the most likely first; at least 1, at most 8.
///
/// A name of the form `SERVICE.NAMESPACE.svc.…` is the most likely. Then comes the order of the DNS
/// rules.
pub(super) fn candidate_names(service: &str, search: &DnsSearch) -> Vec<String> {
    let service = service.to_ascii_lowercase();
    if service.ends_with('.') {
        return vec![service];
    }
    let as_given = format!("{service}.");
    let completed = search.domains.iter().map(|domain| format!("{service}.{domain}."));
    let mut all: Vec<String> = completed.take(7).collect();
    if service.matches('.').count() >= search.ndots.max(1) {
        all.insert(0, as_given);
    } else {
        all.push(as_given);
    }
    // A stable sort. Of two names of Services, the shorter one has no repeated suffix.
    all.sort_by_key(|name| if is_kubernetes_service(name) { (0, name.len()) } else { (1, 0) });
    let mut unique = Vec::new();
    all.retain(|name| {
        let is_new = !unique.contains(name);
        unique.push(name.clone());
        is_new && name.len() <= 254
    });
    if all.is_empty() { vec![format!("{service}.")] } else { all }
}

/// Whether this looks like the name of a Service in a Kubernetes cluster.
fn is_kubernetes_service(absolute: &str) -> bool {
    let labels: Vec<&str> = absolute.trim_end_matches('.').split('.').collect();
    let svc_labels = labels.iter().filter(|label| **label == "svc").count();
    labels.len() > 3 && labels.get(2) == Some(&"svc") && svc_labels == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> DnsSearch {
        let domains = ["shop.svc.cluster.local", "svc.cluster.local", "cluster.local"];
        DnsSearch { domains: domains.map(str::to_owned).to_vec(), ndots: 5 }
    }

    #[test]
    fn every_way_to_write_a_service_gives_the_same_name() {
        for spelling in [
            "redis",
            "REDIS",
            "redis.shop",
            "redis.shop.svc",
            "redis.shop.svc.cluster.local",
            "redis.shop.svc.cluster.local.",
        ] {
            let name = absolute_name(spelling, &cluster());
            assert_eq!(name, "redis.shop.svc.cluster.local.", "{spelling}");
        }
    }

    #[test]
    fn outside_a_cluster_the_resolver_s_order_counts() {
        let search = DnsSearch { domains: vec!["example.org".to_owned()], ndots: 1 };
        assert_eq!(candidate_names("redis", &search), ["redis.example.org.", "redis."]);
        assert_eq!(candidate_names("a.b", &search), ["a.b.", "a.b.example.org."]);
        assert_eq!(candidate_names("redis", &DnsSearch::default()), ["redis."]);
        assert_eq!(candidate_names("redis.", &search), ["redis."]);
    }
}
