//! `redis-hive check` in a cluster: whether a sidecar with these settings can work. It changes nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::local_redis::LocalRedis;
use crate::peers::{ReportClient, survey_cluster};
use crate::report::RedisState;
use crate::rules::Wait;
use crate::settings::NodeSettings;

/// A subject, and one sentence on it: an error if it needs a fix.
pub type Finding = (&'static str, Result<String, String>);

pub async fn run(settings: NodeSettings) -> Vec<Finding> {
    let settings = Arc::new(settings);
    let NodeSettings { cluster, shards, nodes_per_shard, .. } = &*settings;
    let mut findings = vec![("redis", check_redis(&settings).await)];
    let survey = survey_cluster(cluster, &ReportClient::new(cluster)).await;
    for (ip, error) in survey.iter().filter_map(|(ip, it)| Some((ip, it.as_ref().err()?))) {
        findings.push(("peer", Err(format!("the sidecar at {ip} {error}"))));
    }
    for shard in 0..*shards {
        let members = || survey.values().flatten().filter(|report| report.shard == shard);
        let names = members().map(|it| &it.member).collect::<BTreeSet<_>>().len();
        let machines = members().map(|it| &it.machine).collect::<BTreeSet<_>>();
        findings.push((
            "shard",
            match machines.first().filter(|machine| !machine.is_empty()) {
                _ if names < *nodes_per_shard => Err(format!(
                    "shard {shard}: {names} of {nodes_per_shard} members answer: start the others, \
                 each with a name of its own, and list them by --service or --peer"
                )),
                Some(machine) if names > 1 && machines.len() == 1 => Err(format!(
                    "shard {shard}: all copies are on {machine}: move one to another machine"
                )),
                _ => Ok(format!("shard {shard}: {names} members answer")),
            },
        ));
    }
    if *nodes_per_shard == 1 {
        findings.push((
            "layout",
            Err("a shard of one node has no failover: raise --nodes-per-shard".into()),
        ));
    }
    if *shards < 3 {
        findings.push(("layout", Err(
            "with fewer than 3 shards, no majority is left when a master's machine dies: add shards"
                .into(),
        )));
    }
    findings
}

async fn check_redis(settings: &Arc<NodeSettings>) -> Result<String, String> {
    let mut redis = LocalRedis::new(settings.clone(), settings.cluster.read_access()?);
    let state = redis.read(settings.shards).await;
    if let Some(problem) = redis.check_login(&state).await {
        return Err(format!("{problem}. {}", settings.installation.explain(&problem).advice));
    }
    let resizing = match state {
        RedisState::Gone => return Err(format!("{}: check --redis", Wait::RedisGone)),
        RedisState::Silent => return Err(format!("{}: check --redis-tls", Wait::RedisSilent)),
        RedisState::Unusable(reason) => return Err(reason),
        RedisState::Loading { .. } => "",
        RedisState::Running(server) if server.migration_starter.is_some() => ", and can resize",
        RedisState::Running(_) => "; a resize needs Valkey 9 or Redis 8.4",
    };
    let port = settings.cluster.name.bus_port();
    Ok(format!("Redis has the right settings, with the bus on port {port}{resizing}"))
}
