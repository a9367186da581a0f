//! The nodes of a hive in `dev`: how they start, and their table.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_local::node_processes::NodeProcesses;
use hive_local::nodes::{
    HTTP_PORT, LocalHive, LocalHiveOptions, LocalNode, LoopbackNetwork, NodePart, PROXY_PORT,
    READ_PORT, REDIS_PORT,
};
use hive_net::lock;
use hive_status::{Mode, ReportedCopyState, ReportedRedisRole, Status};
use tokio::time::{sleep, timeout};

use super::console::{Console, DevNodes, REFRESH_INTERVAL};
use super::endpoint::EndpointTargets;
use super::screen::{DevView, kill_command};
use crate::cli::args::DevArgs;
use crate::cli::node_api;
use crate::cli::terminal::{Column, text_column};

/// The timeout of a status request. It is short, so that the table soon shows that a node has
/// stopped answering.
const STATUS_TIMEOUT: Duration = Duration::from_millis(400);

const DEV_COLUMNS: [Column; 9] = [
    text_column("node", 0, 0),
    text_column("address", 0, 1),
    text_column("hive", 0, 0),
    text_column("epoch", 0, 0),
    text_column("redis", 0, 0),
    text_column("offset", 0, 4),
    text_column("lag", 0, 2),
    text_column("master", 0, 0),
    text_column("end it with", 0, 3),
];

/// The state of a node at one moment.
#[derive(Clone, Debug)]
struct DevNodeState {
    /// The number of the node, which is the last byte of its address.
    host: u8,
    ip: Ipv4Addr,
    redis_running: bool,
    sidecar_running: bool,
    /// Whether Redis or the sidecar is suspended with SIGSTOP.
    frozen: bool,
    pids: Vec<u32>,
    /// The latest answer to `/status`; `None` if there was none.
    status: Option<Status>,
}

type SharedStatuses = Arc<Mutex<Vec<Option<Status>>>>;

struct DevHive {
    hive: LocalHive,
    statuses: SharedStatuses,
    write: EndpointTargets,
    read: EndpointTargets,
}

pub(super) fn run(
    args: &DevArgs,
    (exe, redis_server): (PathBuf, PathBuf),
    network: LoopbackNetwork,
    (write, read): (EndpointTargets, EndpointTargets),
    console: Console,
) -> io::Result<()> {
    let is_persistent = args.mode.as_deref() == Some(Mode::Persistent.as_str());
    let persistence = is_persistent || args.persistence == "aof";
    let mut options = LocalHiveOptions::new(exe, redis_server);
    if is_persistent {
        options.redis_args.extend(["--appendfsync", "always"].map(String::from));
    }
    options.sidecar_args.clone_from(&args.hive_arg);
    options.persistence = persistence;
    let mut hive = LocalHive::in_network(options, network)?;
    hive.set_peers(1..=args.nodes);
    let statuses = Arc::new(Mutex::new(vec![None; args.nodes.into()]));
    for (index, host) in (1..=args.nodes).enumerate() {
        let member_args = member_args(args, host);
        let member_args: Vec<&str> = member_args.iter().map(String::as_str).collect();
        hive.start_with(host, &member_args, &[])
            .map_err(|error| io::Error::other(format!("node {host}: {error}")))?;
        console.runtime.spawn(poll_node_status(
            (hive.ip(host), HTTP_PORT).into(),
            index,
            statuses.clone(),
        ));
    }
    let banner = banner_lines(&hive, args.base_port);
    console.run(&mut DevHive { hive, statuses, write, read }, &banner, persistence)
}

impl DevNodes for DevHive {
    fn nodes(&mut self) -> Vec<(Ipv4Addr, &mut NodeProcesses)> {
        self.hive.nodes_mut().iter_mut().map(|node| (node.ip(), &mut **node)).collect()
    }

    fn start(&mut self, host: u8, part: NodePart) -> io::Result<()> {
        self.hive.restart(host, part)
    }

    fn refresh(&mut self) -> DevView {
        let (rows, sidecars) =
            (collect_rows(&mut self.hive, &self.statuses), self.sidecars(PROXY_PORT));
        self.write.set(sidecars);
        self.read.set(read_targets(&rows));
        let cells: Vec<_> = rows.iter().map(row_cells).collect();
        DevView::new(&DEV_COLUMNS, &cells, rows.iter().map(summary_line).collect())
    }
}

pub(super) fn syncs_writes(args: &DevArgs) -> bool {
    args.mode.as_deref().is_some_and(|mode| mode != Mode::Available.as_str())
}

/// The durable mode and volumes need a list of members and a quorum. All nodes share one host name,
/// so each gets a name of its own.
fn member_args(args: &DevArgs, host: u8) -> Vec<String> {
    let has = |flag: &str| args.hive_arg.iter().any(|arg| arg.split('=').next() == Some(flag));
    if !(syncs_writes(args)
        || args.persistence == "aof"
        || has("--sync-replicas")
        || has("--members"))
    {
        return Vec::new();
    }
    let name = |host: u8| format!("node-{host}");
    let names: Vec<String> = (1..=args.nodes).map(name).collect();
    let defaults = [
        ("--member-name", name(host)),
        ("--members", names.join(",")),
        ("--quorum", (args.nodes / 2 + 1).to_string()),
    ];
    let sync = syncs_writes(args).then(|| ("--sync-replicas", "1".to_owned()));
    let missing = defaults.into_iter().chain(sync).filter(|(flag, _)| !has(flag));
    missing.map(|(flag, value)| format!("{flag}={value}")).collect()
}

fn collect_rows(hive: &mut LocalHive, statuses: &SharedStatuses) -> Vec<DevNodeState> {
    let latest = lock(statuses).clone();
    let row = |(node, status): (&mut LocalNode, Option<Status>)| DevNodeState {
        host: node.host(),
        ip: node.ip(),
        redis_running: node.is_running(NodePart::Redis),
        sidecar_running: node.is_running(NodePart::Sidecar),
        frozen: node.is_frozen(NodePart::Both),
        pids: node.pids(),
        status,
    };
    hive.nodes_mut().iter_mut().zip(latest).map(row).collect()
}

/// The Redis servers whose copy is in sync, or all running Redis servers if no node reports such a
/// copy.
fn read_targets(rows: &[DevNodeState]) -> Vec<SocketAddr> {
    let is_in_sync =
        |r: &DevNodeState| r.status.as_ref().is_some_and(|status| status.redis.current);
    let pick = |any_copy: bool| -> Vec<SocketAddr> {
        let is_eligible = |r: &&DevNodeState| {
            r.redis_running && !r.frozen && (any_copy || (r.sidecar_running && is_in_sync(r)))
        };
        rows.iter().filter(is_eligible).map(|r| (r.ip, REDIS_PORT).into()).collect()
    };
    let in_sync = pick(false);
    if in_sync.is_empty() { pick(true) } else { in_sync }
}

/// Keeps `statuses[index]` up to date with the status of the node at `addr`.
async fn poll_node_status(addr: SocketAddr, index: usize, statuses: SharedStatuses) {
    loop {
        let status =
            timeout(STATUS_TIMEOUT, node_api::fetch_status(&addr.to_string())).await.ok().flatten();
        if let Some(slot) = lock(&statuses).get_mut(index) {
            // While node 1 is down, another node answers at its address (`HttpStandIn`).
            *slot = status.filter(|status| status.node == addr.ip());
        }
        sleep(REFRESH_INTERVAL).await;
    }
}

fn banner_lines(hive: &LocalHive, port: u16) -> Vec<String> {
    let nodes = hive.nodes();
    let list = |port: u16| {
        let addrs = nodes.iter().map(|n| format!("{}:{port}", n.ip()));
        addrs.collect::<Vec<_>>().join(" ")
    };
    let mut lines = vec![
        format!("{} nodes; their files are in {}", nodes.len(), hive.dir().display()),
        format!("  write endpoint  127.0.0.1:{port}   try: redis-cli -p {port} SET key value"),
        format!("  read endpoint   127.0.0.1:{}   try: redis-cli -p {0} GET key", port + 1),
        format!("  write ports of the nodes: {}", list(PROXY_PORT)),
        format!("  read ports of the nodes: {}", list(READ_PORT)),
        format!("  status ports of the nodes: {}", list(HTTP_PORT)),
    ];
    if let Some(first) = nodes.first() {
        let (exe, ip) = (hive.options().exe.display(), first.ip());
        lines.push(format!("  web page: http://{ip}:{HTTP_PORT}/"));
        lines.push(format!("  move the master: {exe} switchover --http {ip}:{HTTP_PORT}"));
        let flags = format!("--peer {ip} --advertise {ip} --bind {ip} --redis {ip}:{REDIS_PORT}");
        lines.push(format!("  check a node: {exe} check {flags}"));
    }
    lines
}

/// The line about a node for outputs other than a terminal. It is printed whenever it changes, so
/// it omits offsets, which change with every write.
fn summary_line(row: &DevNodeState) -> String {
    let cells = row_cells(row);
    let [node, address, sidecar, epoch, redis, _, _, master, _] = &cells;
    format!("node {node} {address}: hive {sidecar}, epoch {epoch}, redis {redis}, master {master}")
}

fn row_cells(row: &DevNodeState) -> [String; 9] {
    let status = row.status.as_ref().filter(|_| row.sidecar_running && !row.frozen);
    let cell =
        |extract: fn(&Status) -> Option<String>| status.and_then(extract).unwrap_or("-".to_owned());
    let sidecar = match (row.sidecar_running, row.frozen, status) {
        (false, ..) => "down",
        (true, true, _) => "frozen",
        (true, false, None) => "no answer",
        (true, false, Some(status)) => status.role.as_str(),
    };
    let redis = status.map(|status| &status.redis);
    let role = redis.and_then(|redis| redis.role);
    let redis = match (role, redis) {
        _ if !row.redis_running => "down",
        (Some(ReportedRedisRole::Master), _) => "master",
        (Some(_), Some(redis)) if redis.current => "replica",
        (Some(_), Some(redis)) => match redis.state {
            Some(ReportedCopyState::Empty) => "replica (empty)",
            Some(ReportedCopyState::Syncing) => "replica (syncing)",
            _ => "replica (behind)",
        },
        _ => "up",
    };
    [
        row.host.to_string(),
        row.ip.to_string(),
        sidecar.to_owned(),
        cell(|status| Some(status.epoch.to_string())),
        redis.to_owned(),
        cell(|status| Some(status.redis.offset.to_string())),
        cell(|status| Some(status.redis.lag_bytes?.to_string())),
        cell(|status| Some(status.master?.to_string())),
        kill_command(&row.pids),
    ]
}

#[cfg(test)]
mod tests {
    use hive_status::ReportedRole;

    use super::*;
    use crate::cli::dev::screen::render_table;

    fn node_state(status: Option<Status>) -> DevNodeState {
        let ip = Ipv4Addr::new(127, 0, 0, 2);
        DevNodeState {
            host: 2,
            ip,
            redis_running: true,
            sidecar_running: true,
            frozen: false,
            pids: vec![10, 11],
            status,
        }
    }

    fn follower_status() -> Status {
        let json = include_str!("../../../tests/support/status.json");
        serde_json::from_str(json).expect("a status")
    }

    #[test]
    fn the_table_shows_the_status() {
        let lines =
            render_table(&DEV_COLUMNS, &[row_cells(&node_state(Some(follower_status())))], 200);
        let [header, line] = lines.as_slice() else { panic!("{lines:?}") };
        assert!(header.starts_with("node  address"));
        assert_eq!(
            line.split_whitespace().collect::<Vec<_>>(),
            [
                "2",
                "127.0.0.2",
                "follower",
                "7",
                "replica",
                "123456",
                "100",
                "10.0.0.1:6379",
                "kill",
                "-9",
                "10",
                "11"
            ]
        );
    }

    #[test]
    fn a_copy_that_is_not_in_sync_shows_its_state() {
        for (state, label) in [
            (ReportedCopyState::Empty, "empty"),
            (ReportedCopyState::Syncing, "syncing"),
            (ReportedCopyState::Complete, "behind"),
        ] {
            let mut status = follower_status();
            (status.redis.state, status.redis.current) = (Some(state), false);
            assert_eq!(row_cells(&node_state(Some(status)))[4], format!("replica ({label})"));
        }
    }

    /// Wrapping is switched off, so the end of a line that is too long would overwrite the last
    /// column.
    #[test]
    fn the_table_fits_the_terminal() {
        let mut status = follower_status();
        (status.role, status.epoch) = (ReportedRole::Candidate, 123_456);
        status.master = "127.0.19.1:6379".parse().ok();
        (status.redis.offset, status.redis.lag_bytes) = (123_456_789_012, Some(123_456_789));
        status.redis.current = false;
        let mut long = node_state(Some(status));
        long.pids = vec![4_194_303, 4_194_304];
        for max_width in [200, 100, 80, 40] {
            let lines = render_table(&DEV_COLUMNS, &[row_cells(&long)], max_width);
            assert!(
                lines.iter().all(|line| line.chars().count() <= max_width),
                "{max_width}: {lines:?}"
            );
        }
        let at_eighty = render_table(&DEV_COLUMNS, &[row_cells(&long)], 80).concat();
        assert!(at_eighty.contains("candidate") && at_eighty.contains("127.0.19.1:6379"));
        for help in crate::cli::dev::input::KEYS_HELP {
            assert!(help.len() <= 80, "{help}");
        }
    }

    /// The last status of a sidecar that is dead or frozen must not be shown as current.
    #[test]
    fn an_unresponsive_node_does_not_show_its_old_status() {
        let [mut gone, mut frozen, mut dead] =
            [(); 3].map(|()| node_state(Some(follower_status())));
        (gone.sidecar_running, frozen.frozen, dead.redis_running) = (false, true, false);
        let texts = [gone, frozen, node_state(None), dead].map(|it| summary_line(&it));
        insta::assert_snapshot!(texts.join("\n"));
    }
}
