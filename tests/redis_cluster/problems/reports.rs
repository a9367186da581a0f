//! Hand-made reports that go through the real rules and the real status. No action has an effect,
//! so a fault stays as the test has made it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hive_cluster::decider::{Decider, TURN};
use hive_cluster::identity::{ClusterName, Shard};
use hive_cluster::report::{Link, MigrationSide, REPORT_VERSION, RedisState, Report, Server};
use hive_cluster::slots::{Slots, layout};
use hive_cluster::status::{ClusterStatus, LocalKnowledge};
use hive_cluster::table::{Health, Node, Role, Table};
use hive_cluster::{FetchError, Survey};
use hive_status::advice::{Installation, KnownNode};
use hive_status::node_names::NodeNames;
use hive_status::problem::Code;

const NODES_PER_SHARD: usize = 2;
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// More than any rule waits with that node timeout.
const MAX_TURNS: usize = 100;

/// Three shards. Pod `2 * I` is the master `shop-I-0`, and the next pod is its replica `shop-I-1`.
pub struct Reports {
    pub is_without_dns: bool,
    pub pods: Vec<Pod>,
    now: Duration,
}

pub struct Pod {
    pub report: Report,
    /// Why the others do not get the report.
    pub error: Option<FetchError>,
    decider: Decider,
}

fn name() -> ClusterName {
    ClusterName::new("shop")
}

fn address(pod: usize) -> IpAddr {
    [10, 0, 0, pod as u8 + 1].into()
}

fn node(pod: usize) -> Node {
    let id = |pod: usize| name().node_id((pod / 2) as Shard, pod as u64);
    let is_master = pod.is_multiple_of(2);
    Node {
        id: id(pod),
        ip: Some(address(pod)),
        hostname: None,
        role: if is_master { Role::Master } else { Role::Replica(Some(id(pod - 1))) },
        epoch: pod as u64 / 2 + 1,
        slots: if is_master { layout(3)[pod / 2].clone() } else { Slots::default() },
        health: Health::Reachable,
    }
}

fn server(pod: usize) -> Server {
    let (myself, others) = (node(pod), (0..6).filter(|it| *it != pod).map(node).collect());
    Server {
        open: true,
        cluster_ok: true,
        node_timeout: NODE_TIMEOUT,
        keys: 10,
        offset: 100,
        link: if myself.is_master() { Link::Never } else { Link::Up(0) },
        replid: Some(format!("stream-{}", pod / 2)),
        current_epoch: 3,
        master_ip: myself.master().map(|_| address(pod - 1)),
        caught_up: None,
        record: None,
        ends_at_record: false,
        promotion_offset: None,
        is_rescued: false,
        withheld: None,
        refusal: None,
        electable: true,
        has_timer: true,
        rewriting_aof: false,
        is_flushed: false,
        fsync: None,
        replica_lag: 0,
        acknowledging: None,
        slots_offset: 0,
        migration_starter: Some(MigrationSide::Target),
        migrating: false,
        admitted: Vec::new(),
        batches: 0,
        batch_error: None,
        data_bytes: 1 << 20,
        free_bytes: None,
        libraries: Some(Default::default()),
        redirects: None,
        dns_may_be_stale: false,
        table: Table { myself, others, marked_slot: None },
    }
}

impl Reports {
    pub fn healthy() -> Reports {
        let pod = |pod: usize| Pod {
            report: Report {
                version: REPORT_VERSION,
                cluster: "shop".into(),
                member: format!("shop-{}-{}", pod / 2, pod % 2),
                ip: address(pod),
                machine: format!("worker-{}", pod % 3),
                shard: (pod / 2) as Shard,
                shards: 3,
                stopping: false,
                redis: RedisState::Running(server(pod).into()),
                waiting: None,
                warning: None,
                notes: Vec::new(),
                problems: Vec::new(),
                has_just_changed: false,
                has_tls: None,
                data_set: Default::default(),
                master_change: None,
            },
            error: None,
            decider: Decider::new(name(), NODES_PER_SHARD, Duration::from_secs(1)),
        };
        let mut reports =
            Reports { is_without_dns: false, pods: (0..6).map(pod).collect(), now: Duration::ZERO };
        let status = reports.settle();
        assert!(status.is_healthy() && status.diagnosis.is_empty(), "{status}");
        reports
    }

    pub fn server(&mut self, pod: usize) -> &mut Server {
        match &mut self.pods[pod].report.redis {
            RedisState::Running(server) => server,
            state => panic!("pod {pod} has no running Redis: {state:?}"),
        }
    }

    /// The pod vanishes, and the others have noticed that.
    pub fn kill(&mut self, pod: usize) {
        self.pods[pod].error = Some(FetchError::NoAnswer);
        for other in 0..self.pods.len() {
            let server = self.server(other);
            let entry = server.table.others.iter_mut().find(|it| it.id == node(pod).id);
            entry.into_iter().for_each(|it| it.health = Health::Silent);
            if server.master_ip == Some(address(pod)) {
                server.link = Link::Down(1);
            }
        }
    }

    /// The Redis of the pod has started again from its volume.
    pub fn restart(&mut self, pod: usize) {
        let server = self.server(pod);
        (server.open, server.link, server.electable) = (false, Link::Never, false);
    }

    /// The Redis of the pod has started for the first time.
    pub fn make_new(&mut self, pod: usize) {
        self.restart(pod);
        let id = name().node_id((pod / 2) as Shard, 100 + pod as u64);
        let myself =
            Node { id, role: Role::Master, epoch: 0, slots: Slots::default(), ..node(pod) };
        let server = self.server(pod);
        (server.keys, server.master_ip) = (0, None);
        server.table = Table { myself, others: Vec::new(), marked_slot: None };
    }

    pub fn want_shards(&mut self, shards: Shard) {
        self.pods.iter_mut().for_each(|pod| pod.report.shards = shards);
    }

    /// One turn of all sidecars that answer. Returns the status of the first one.
    pub fn turn(&mut self) -> ClusterStatus {
        self.now += TURN;
        let mut reports: Vec<Report> = self.pods.iter().map(|pod| pod.report.clone()).collect();
        for (pod, report) in self.pods.iter_mut().zip(&mut reports) {
            pod.decider.observe(self.now, report);
        }
        let answering: Vec<usize> =
            (0..reports.len()).filter(|it| self.pods[*it].error.is_none()).collect();
        let mut survey = Survey::new();
        for (index, pod) in self.pods.iter_mut().enumerate() {
            let others: Vec<&Report> =
                answering.iter().filter(|it| **it != index).map(|it| &reports[*it]).collect();
            let mut report = reports[index].clone();
            if let Some(wait) = pod.decider.turn(self.now, &report, &others).wait {
                report.add_wait(&wait.problem());
            }
            survey.insert(report.ip, pod.error.clone().map_or(Ok(report), Err));
        }
        let me = survey.values().flatten().next().expect("a sidecar answers");
        let machines = reports.iter().map(|it| (it.member.clone(), it.machine.clone()));
        let local = LocalKnowledge {
            machines: Arc::new(machines.collect()),
            is_without_dns: self.is_without_dns,
        };
        let names = NodeNames {
            member: me.member.clone(),
            pod: me.member.clone(),
            machine: me.machine.clone(),
        };
        let installation =
            Installation { me: KnownNode { ip: Some(me.ip), names }, ..Default::default() };
        ClusterStatus::new(me, NODES_PER_SHARD, &survey, &local, &installation)
    }

    /// The status after all waits that end by themselves.
    pub fn settle(&mut self) -> ClusterStatus {
        (0..MAX_TURNS).map(|_| self.turn()).last().expect("a turn")
    }

    #[track_caller]
    pub fn run_until(&mut self, code: Code) -> ClusterStatus {
        let has_code =
            |it: &ClusterStatus| it.diagnosis.iter().any(|it| it.code == code.entry().id);
        let found = (0..MAX_TURNS).map(|_| self.turn()).find(has_code);
        let Some(status) = found else { panic!("no {code:?} in {}", self.turn()) };
        status
    }
}
