//! The nodes of a Redis Cluster in `dev`: how they start, and their table.

use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use hive_cluster::status::{ClusterStatus, NodeState};
use hive_local::cluster::{ClusterNode, LocalCluster, LocalClusterOptions};
use hive_local::node_processes::NodeProcesses;
use hive_local::nodes::{HTTP_PORT, LoopbackNetwork, NodePart, REDIS_PORT};
use hive_net::lock;

use super::console::{Console, DevNodes, REFRESH_INTERVAL};
use super::endpoint::EndpointTargets;
use super::screen::{DevView, kill_command};
use crate::cli::args::DevArgs;
use crate::cli::node_api::fetch_cluster_status;
use crate::cli::terminal::{Column, text_column};

const COLUMNS: [Column; 7] = [
    text_column("node", 0, 0),
    text_column("address", 0, 1),
    text_column("name", 0, 0),
    text_column("redis", 0, 0),
    text_column("slots", 0, 0),
    text_column("keys", 0, 2),
    text_column("end it with", 0, 3),
];

struct DevCluster {
    cluster: LocalCluster,
    /// The latest answer of the first of `sidecars`.
    status: Arc<Mutex<Option<ClusterStatus>>>,
    sidecars: EndpointTargets,
    endpoint: EndpointTargets,
}

pub(super) fn run(
    args: &DevArgs,
    (exe, redis_server): (PathBuf, PathBuf),
    network: LoopbackNetwork,
    endpoint: EndpointTargets,
    console: Console,
) -> io::Result<()> {
    let (shards, persistence) = (args.shards.unwrap_or(1), args.persistence == "aof");
    let options = LocalClusterOptions {
        exe,
        redis_server,
        nodes_per_shard: args.nodes,
        addresses: args.nodes * shards,
        redis_conf: "cluster-node-timeout 2000".to_owned(),
        env: Vec::from_iter(persistence.then(|| "REDIS_APPENDFSYNC=everysec".into())),
        sidecar_args: args.hive_arg.clone(),
    };
    let mut cluster = LocalCluster::in_network(options, shards.into(), network)?;
    (0..cluster.nodes.len()).try_for_each(|index| cluster.start(index, NodePart::Both))?;
    let (port, ip) = (args.base_port, cluster.ip(1));
    let (exe, dir) = (cluster.options.exe.display(), cluster.dir().display());
    let banner = [
        format!("a Redis Cluster of {shards} shards; its files are in {dir}"),
        format!("  endpoint  127.0.0.1:{port}   try: redis-cli -c -p {port} SET key value"),
        format!("  web page: http://{ip}:{HTTP_PORT}/"),
        format!(
            "  move a master: {exe} switchover --shard 0 --http {ip}:{HTTP_PORT} --secret-file {dir}/secret"
        ),
    ];
    let mut nodes = DevCluster {
        cluster,
        status: Arc::default(),
        sidecars: EndpointTargets::default(),
        endpoint,
    };
    let (status, sidecars) = (nodes.status.clone(), nodes.sidecars.clone());
    console.runtime.spawn(async move {
        loop {
            let answer = match sidecars.get().first() {
                Some(addr) => fetch_cluster_status(&addr.to_string()).await,
                None => None,
            };
            *lock(&status) = answer;
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    });
    console.run(&mut nodes, &banner, persistence)
}

impl DevNodes for DevCluster {
    fn nodes(&mut self) -> Vec<(Ipv4Addr, &mut NodeProcesses)> {
        self.cluster.nodes.iter_mut().map(|node| (node.ip, &mut **node)).collect()
    }

    fn start(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.cluster.start(usize::from(host) - 1, part)
    }

    fn refresh(&mut self) -> DevView {
        let (sidecars, status) = (self.sidecars(HTTP_PORT), lock(&self.status).clone());
        self.sidecars.set(sidecars);
        // A closed Redis refuses the connection, and the endpoint then tries the next one.
        let servers = self.nodes().into_iter().filter_map(|(ip, node)| {
            node.is_awake(NodePart::Redis).then_some((ip, REDIS_PORT).into())
        });
        let servers = servers.collect();
        self.endpoint.set(servers);
        let rows: Vec<_> =
            self.cluster.nodes.iter_mut().map(|it| row_cells(it, status.as_ref())).collect();
        let summary = |[node, address, name, redis, ..]: &[String; 7]| {
            format!("node {node} {address}: {name} ({redis})")
        };
        let mut view = DevView::new(&COLUMNS, &rows, rows.iter().map(summary).collect());
        let headline = status.map_or("no sidecar answers".to_owned(), |it| it.headline());
        view.table.insert(0, headline.clone());
        view.summaries.push(headline);
        view
    }
}

fn row_cells(node: &mut ClusterNode, status: Option<&ClusterStatus>) -> [String; 7] {
    let shard = status.and_then(|it| it.shards.iter().find(|it| it.shard == node.shard));
    let reported = shard.and_then(|it| it.nodes.iter().find(|it| it.address == node.ip));
    let reported = reported.filter(|_| node.is_awake(NodePart::Both));
    let redis = match reported {
        Some(it) => it.state.to_string(),
        None if node.is_frozen(NodePart::Both) => "frozen".to_owned(),
        None if !node.is_running(NodePart::Redis) => "down".to_owned(),
        None if !node.is_running(NodePart::Sidecar) => "up, no sidecar".to_owned(),
        None => "up".to_owned(),
    };
    let slots = shard.filter(|_| reported.is_some_and(|it| it.state == NodeState::Master));
    [
        node.ip.octets()[3].to_string(),
        node.ip.to_string(),
        node.name.clone(),
        redis,
        slots.map_or("-".to_owned(), |it| it.slots.to_string()),
        reported.map_or("-".to_owned(), |it| it.keys.to_string()),
        kill_command(&node.pids()),
    ]
}
