//! The node's side of the Sentinel port (`--sentinel-port`): publishes the election's view as a
//! Sentinel topology, and disconnects the clients that Sentinel has sent directly to a Redis that
//! is no longer the master.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use hive_config::{Announce, Config};
use hive_election::{
    ElectionStatus, Incarnation, NodeId, PeerState, RedisAddr, RedisRole, ReplicationInfo, Route,
};
use hive_net::ShortLimit;
use hive_proxy::ClientLister;
use hive_redis::DirectClients;
use hive_redis::client::{RedisAccess, StreamingError};
use hive_secrets::Keyring;
use hive_sentinel::{
    RedisPasswordCheck, SentinelLimits, SentinelServer, Topology, TopologyInstance, TopologyMaster,
    TopologyReplica,
};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::status::redis_socket_addr;

/// The length of the Sentinel port's accept queue.
const SENTINEL_BACKLOG: i32 = 1024;
/// How long after a switchover the old leader is still announced, so that its proxy can answer the
/// requests that it has held. A stopping node accepts clients for longer than that.
const ANNOUNCE_DELAY: ShortLimit = ShortLimit::from_millis(500);
/// How long after a change of the master the clients that are connected directly to the old master
/// are disconnected. Proxies may wait half a second for its late replies, and must not be cut off.
const DIRECT_CLOSE_DELAY: Duration = Duration::from_millis(700);
/// Pause before a Redis that does not answer is asked for its clients again.
const DIRECT_CLOSE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Keeps the topology of the Sentinel port up to date.
pub(super) struct SentinelAnnouncer {
    sentinel: SentinelServer,
    builder: TopologyBuilder,
}

impl SentinelAnnouncer {
    /// Opens the Sentinel port; `None` without `--sentinel-port`.
    pub fn start(
        config: &Config,
        me: NodeId,
        incarnation: Incarnation,
        hive_name: String,
        keyring: Keyring,
        access: RedisAccess,
    ) -> anyhow::Result<Option<SentinelAnnouncer>> {
        let Some(sentinel_config) = &config.sentinel else { return Ok(None) };
        let listener = hive_net::open_listener(config.bind, sentinel_config.port, SENTINEL_BACKLOG)
            .map_err(|error| {
                anyhow::anyhow!("--sentinel-port {}: cannot listen: {error}", sentinel_config.port)
            })?;
        let settings = hive_sentinel::SentinelSettings {
            name: sentinel_config.name.clone(),
            id: sentinel_id(&hive_name, me),
            run_id: format!("{:040x}", incarnation.0),
            quorum: config.quorum,
            down_after: config.timing.peer_timeout,
            failover_timeout: config.timing.hold_timeout,
            keyring,
            redis_password: RedisPasswordCheck::new(move |password| access.accepts(password)),
            limits: SentinelLimits::default(),
        };
        let builder = TopologyBuilder {
            me,
            redis: (!config.witness).then(|| RedisAddr::new(me.ip, config.redis.port())),
            priority: config.priority,
            hive_name,
            announce: sentinel_config.announce,
            sentinel_port: sentinel_config.port,
            proxy_port: config.proxy_port,
            read_port: config.read_port,
            announced: AnnouncedNode::default(),
        };
        Ok(Some(SentinelAnnouncer { sentinel: hive_sentinel::start(listener, settings)?, builder }))
    }

    pub fn publish(&mut self, view: &ElectionStatus) {
        self.sentinel.publish(self.builder.build(view, Instant::now()));
    }

    /// When the topology must be published again. All nodes have to name a new leader at the same
    /// moment, because a client may get `+switch-master` from one node and then ask another.
    pub fn deadline(&self) -> Option<Instant> {
        self.builder.announced.kept_until
    }
}

/// The node whose write port is announced as the master with `--sentinel-announce proxy`.
///
/// That is the leader, because it is alive even if the master's sidecar is not, and all nodes name
/// the same one. But when go-redis learns of another address, it closes its connections and repeats
/// their open requests, which the proxy executes too. So the old leader, whose write port keeps
/// working, stays announced during a switchover and for [`ANNOUNCE_DELAY`] afterwards.
#[derive(Default)]
struct AnnouncedNode {
    node: Option<NodeId>,
    was_holding: bool,
    kept_until: Option<Instant>,
}

impl AnnouncedNode {
    /// `leader` is the leader that has announced the master of the current route.
    fn update(&mut self, view: &ElectionStatus, leader: Option<NodeId>, now: Instant) {
        let is_holding = matches!(view.route, Route::HoldAtMaster { .. });
        if std::mem::replace(&mut self.was_holding, is_holding) || is_holding {
            self.kept_until = Some(now + ANNOUNCE_DELAY.get());
        }
        self.kept_until.take_if(|until| now >= *until);
        let is_reachable = |node| {
            node == view.me || view.peers.iter().any(|peer| peer.node == node && peer.reachable)
        };
        if self.kept_until.is_none() || !self.node.is_some_and(is_reachable) {
            self.node = leader;
        }
    }
}

/// Builds the topology. It takes the ports of the other nodes from this node's flags, because all
/// nodes use the same ports.
struct TopologyBuilder {
    me: NodeId,
    /// The local Redis; `None` for a witness.
    redis: Option<RedisAddr>,
    priority: u32,
    hive_name: String,
    announce: Announce,
    sentinel_port: u16,
    proxy_port: u16,
    read_port: Option<u16>,
    announced: AnnouncedNode,
}

impl TopologyBuilder {
    fn build(&mut self, view: &ElectionStatus, now: Instant) -> Topology {
        Topology {
            master: self.master(view, now),
            replicas: self
                .local_replica(view)
                .into_iter()
                .chain(view.peers.iter().filter_map(|peer| self.peer_replica(peer)))
                .collect(),
            sentinels: view.peers.iter().map(|peer| self.peer_sentinel(peer)).collect(),
        }
    }

    /// The master to which this node forwards clients.
    fn master(&mut self, view: &ElectionStatus, now: Instant) -> Option<TopologyMaster> {
        let (Route::Forward { epoch, master, run_id }
        | Route::HoldAtMaster { epoch, master, run_id }) = view.route
        else {
            // The master is lost, so the next leader is announced without a delay.
            self.announced = AnnouncedNode::default();
            return None;
        };
        let leader = view.leadership.filter(|it| it.epoch == epoch).map(|it| it.leader);
        let addr = match self.announce {
            Announce::Master => leader.map(|_| redis_socket_addr(master))?,
            Announce::Proxy => {
                self.announced.update(view, leader, now);
                SocketAddr::new(self.announced.node?.ip, self.proxy_port)
            }
        };
        let instance = sentinel_instance(addr, run_id.to_string(), true, Duration::ZERO);
        Some(TopologyMaster { instance, redis: master, epoch: epoch.0 })
    }

    fn local_replica(&self, view: &ElectionStatus) -> Option<TopologyReplica> {
        let info = view.copy.map(|copy| copy.info);
        Some(self.to_replica(ObservedReplica {
            redis: self.redis?,
            node_ip: self.me.ip,
            connected: true,
            redis_answers: view.redis_responsive,
            info,
            silent_for: Duration::ZERO,
            priority: self.priority,
        }))
    }

    fn peer_replica(&self, peer: &PeerState) -> Option<TopologyReplica> {
        Some(self.to_replica(ObservedReplica {
            redis: peer.redis?,
            node_ip: peer.node.ip,
            connected: peer.reachable,
            redis_answers: peer.redis_responsive,
            info: peer.copy.map(|copy| copy.info),
            silent_for: peer.silent_for,
            priority: peer.priority,
        }))
    }

    /// Announces a Redis at its own address or, with `--sentinel-announce proxy`, at its node's
    /// read port.
    fn to_replica(&self, observed: ObservedReplica) -> TopologyReplica {
        let addr = match (self.announce, self.read_port) {
            (Announce::Proxy, Some(port)) => SocketAddr::new(observed.node_ip, port),
            _ => redis_socket_addr(observed.redis),
        };
        let info = observed.info;
        let up = observed.connected && observed.redis_answers && info.is_some();
        let id = info.map(|info| info.run_id.to_string()).unwrap_or_default();
        let instance = sentinel_instance(addr, id, up, observed.silent_for);
        TopologyReplica {
            redis: observed.redis,
            sidecar_reachable: observed.connected,
            link_up: up && info.is_some_and(|info| info.link_up),
            link_changed_at: instance.changed_at,
            instance,
            upstream: info.and_then(|info| info.upstream),
            priority: observed.priority,
            offset: info.map_or(0, |info| info.offset),
        }
    }

    /// Every other node is announced as a Sentinel.
    fn peer_sentinel(&self, peer: &PeerState) -> TopologyInstance {
        let addr = SocketAddr::new(peer.node.ip, self.sentinel_port);
        let id = sentinel_id(&self.hive_name, peer.node);
        sentinel_instance(addr, id, peer.reachable, peer.silent_for)
    }
}

/// The state of the local Redis or of a peer's Redis.
struct ObservedReplica {
    redis: RedisAddr,
    node_ip: IpAddr,
    /// The node of this Redis is reachable.
    connected: bool,
    /// The Redis answers its sidecar.
    redis_answers: bool,
    info: Option<ReplicationInfo>,
    silent_for: Duration,
    priority: u32,
}

fn sentinel_instance(
    addr: SocketAddr,
    id: String,
    up: bool,
    silent_for: Duration,
) -> TopologyInstance {
    let now = Instant::now();
    let last_heard_at = now.checked_sub(silent_for).unwrap_or(now);
    TopologyInstance { addr, id, up, last_heard_at, changed_at: now }
}

/// The `SENTINEL MYID` of a node. Every node computes the same id, also after a restart at the same
/// address.
fn sentinel_id(hive_name: &str, node: NodeId) -> String {
    sha1_smol::Sha1::from(format!("{hive_name} {node}")).digest().to_string()
}

/// With `--sentinel-announce master`, clients connect to the master's Redis directly. When it
/// becomes a replica, they would get `READONLY` errors forever. So they are disconnected, as
/// Sentinel does it, and then ask for the new master.
pub(super) struct DirectClientCloser {
    clients: DirectClients,
    /// Lists the clients of the read endpoint, whose connections to this Redis must stay.
    readers: Option<ClientLister>,
    local_redis: RedisAddr,
    tenure: MasterTenure,
    /// The task that disconnects clients. It is cancelled if the local Redis becomes master again.
    task: Option<AbortOnDropHandle<()>>,
}

impl DirectClientCloser {
    /// `local_redis` is the address of the local Redis as routes name it.
    pub fn new(
        clients: DirectClients,
        readers: Option<ClientLister>,
        local_redis: RedisAddr,
    ) -> DirectClientCloser {
        DirectClientCloser {
            clients,
            readers,
            local_redis,
            tenure: MasterTenure::default(),
            task: None,
        }
    }

    /// Notes whether the new route names another Redis as the master.
    pub fn handle_route(&mut self, route: &Route) {
        self.tenure.replaced =
            matches!(route, Route::Forward { master, .. } if *master != self.local_redis);
    }

    /// Takes the role that the local Redis reported last, and starts to disconnect its clients
    /// after a demotion. Must be called within a tokio runtime.
    pub fn handle_role(&mut self, role: RedisRole) {
        if role == RedisRole::Master {
            self.task = None;
        }
        if self.tenure.should_disconnect(role) {
            let task = disconnect_direct_clients(self.clients.clone(), self.readers.clone());
            self.task = Some(AbortOnDropHandle::new(tokio::spawn(task)));
        }
    }
}

/// Detects when the local Redis has stopped being the master and another Redis has replaced it.
#[derive(Default)]
struct MasterTenure {
    /// The local Redis is a master, or was one and still has the clients from that time.
    was_master: bool,
    /// The Sentinel port announces another master.
    replaced: bool,
}

impl MasterTenure {
    /// Whether the direct clients of the local Redis must be disconnected now. Returns `true` once
    /// each time that this Redis has been replaced as the master.
    fn should_disconnect(&mut self, role: RedisRole) -> bool {
        match role {
            RedisRole::Master => {
                self.was_master = true;
                false
            }
            RedisRole::Replica => self.replaced && std::mem::take(&mut self.was_master),
        }
    }
}

/// Waits for [`DIRECT_CLOSE_DELAY`], by which time other proxies have closed their connections.
/// Then disconnects all clients of the local Redis except those of the read endpoint.
async fn disconnect_direct_clients(clients: DirectClients, readers: Option<ClientLister>) {
    sleep(DIRECT_CLOSE_DELAY).await;
    loop {
        match try_disconnect(&clients, readers.as_ref()).await {
            Ok(0) => return,
            Ok(count) => {
                return tracing::info!(
                    event = "direct_clients_closed",
                    count,
                    "disconnected the direct clients of the old master"
                );
            }
            Err(StreamingError::Refused(reason)) => {
                let message = format!(
                    "cannot disconnect the direct clients of the old master, so they cannot \
                     write: {reason}"
                );
                return tracing::warn!(
                    event = "redis_warning",
                    what = message,
                    "Redis needs attention"
                );
            }
            Err(StreamingError::Busy | StreamingError::Failed(_)) => {
                sleep(DIRECT_CLOSE_RETRY_DELAY).await
            }
        }
    }
}

async fn try_disconnect(
    clients: &DirectClients,
    readers: Option<&ClientLister>,
) -> Result<usize, StreamingError> {
    let connected = clients.list().await?;
    // List the clients of the read endpoint after those of Redis. In the other order, a reader that
    // connects in between would look like a direct client and be disconnected.
    let sessions = match readers {
        Some(readers) => readers.list(usize::MAX).await.clients,
        None => Vec::new(),
    };
    let read_upstreams: BTreeSet<_> =
        sessions.iter().filter_map(|client| client.upstream).collect();
    connected.close_except(&read_upstreams).await
}

#[cfg(test)]
mod tests {
    use hive_election::examples::{election_status, node_id, redis_addr};

    use super::*;

    fn builder(announce: Announce, read_port: Option<u16>) -> TopologyBuilder {
        TopologyBuilder {
            me: node_id(1),
            redis: Some(redis_addr(1)),
            priority: 100,
            hive_name: "shop".to_owned(),
            announce,
            sentinel_port: 26379,
            proxy_port: 6380,
            read_port,
            announced: AnnouncedNode::default(),
        }
    }

    fn announced(
        announce: Announce,
        read_port: Option<u16>,
        view: &ElectionStatus,
    ) -> (String, Vec<String>) {
        let topology = builder(announce, read_port).build(view, Instant::now());
        let master = topology.master.map(|master| master.instance.addr.to_string());
        let replicas = topology.replicas.iter().map(|replica| replica.instance.addr.to_string());
        (master.unwrap_or_default(), replicas.collect())
    }

    #[test]
    fn servers_or_endpoints_are_announced() {
        let all_addresses =
            |port: u16| (1..=3).map(|host| format!("10.0.0.{host}:{port}")).collect();
        let view = election_status(2, 3);
        let servers = ("10.0.0.3:6379".to_owned(), all_addresses(6379));
        assert_eq!(announced(Announce::Master, Some(6381), &view), servers);
        // 10.0.0.2 is an acting leader: its proxy is alive, while the master's sidecar may be dead.
        let endpoints = ("10.0.0.2:6380".to_owned(), all_addresses(6381));
        assert_eq!(announced(Announce::Proxy, Some(6381), &view), endpoints);
        assert_eq!(announced(Announce::Proxy, None, &view).1, servers.1);
    }

    #[test]
    fn a_master_without_a_route_is_not_announced() {
        for route in [Route::Hold, Route::Refuse { reason: "no".to_owned() }] {
            let closed = ElectionStatus { route, ..election_status(2, 2) };
            assert_eq!(announced(Announce::Proxy, Some(6381), &closed).0, "");
        }
        let leaderless = ElectionStatus { leadership: None, ..election_status(2, 2) };
        assert_eq!(announced(Announce::Master, Some(6381), &leaderless).0, "");
    }

    #[test]
    fn unreachable_nodes_are_announced_as_down() {
        let mut view = election_status(2, 2);
        (view.peers[0].reachable, view.peers[1].redis_responsive) = (false, false);
        let mut builder = builder(Announce::Master, None);
        let topology = builder.build(&view, Instant::now());
        let up = |replica: &TopologyReplica| {
            (replica.sidecar_reachable, replica.instance.up, replica.link_up)
        };
        let replicas: Vec<_> = topology.replicas.iter().map(up).collect();
        // The local Redis has not answered yet.
        let down = (true, false, false);
        assert_eq!(replicas, [down, (false, false, false), down]);
        let up: Vec<_> = topology.sentinels.iter().map(|node| node.up).collect();
        assert_eq!(up, [false, true, true]);
        assert_eq!(topology.sentinels[0].id, sentinel_id("shop", node_id(2)));
        assert_eq!(topology.sentinels[0].id.len(), 40);
        view.peers.remove(0);
        assert_eq!(builder.build(&view, Instant::now()).sentinels.len(), 2);
    }

    fn holding(leader: u8) -> ElectionStatus {
        let view = election_status(leader, leader);
        let Route::Forward { epoch, master, run_id } = view.route else { panic!("{view:?}") };
        ElectionStatus { route: Route::HoldAtMaster { epoch, master, run_id }, ..view }
    }

    /// Node 2 leads and begins a switchover. Each step has the time since then, the view at that
    /// time, and the node that must be announced.
    #[track_caller]
    fn assert_announced(announce: Announce, steps: &[(Duration, ElectionStatus, Option<u8>)]) {
        let (mut builder, start) = (builder(announce, None), Instant::now());
        builder.build(&holding(2), start);
        for (step, (elapsed, view, expected)) in steps.iter().enumerate() {
            let now = start + *elapsed;
            let ip = builder.build(view, now).master.map(|master| master.instance.addr.ip());
            assert_eq!(ip, expected.map(|host| node_id(host).ip), "step {step}");
            let deadline = builder.announced.kept_until;
            assert!(deadline.is_none_or(|at| at > now), "step {step}: the event loop would spin");
        }
    }

    #[test]
    fn the_old_leader_is_announced_until_it_has_answered_the_held_requests() {
        let delay = ANNOUNCE_DELAY.get();
        let steps = [
            (delay, ElectionStatus { leadership: None, ..holding(2) }, Some(2)),
            (2 * delay, holding(3), Some(2)),
            (4 * delay, election_status(3, 3), Some(2)),
            (5 * delay - Duration::from_millis(1), election_status(3, 3), Some(2)),
            (5 * delay, election_status(3, 3), Some(3)),
        ];
        assert_announced(Announce::Proxy, &steps);
    }

    #[test]
    fn an_address_that_may_not_take_writes_is_replaced_at_once() {
        let at_once = Duration::ZERO;
        assert_announced(Announce::Master, &[(at_once, election_status(3, 3), Some(3))]);
        let mut old_leader_died = election_status(3, 3);
        old_leader_died.peers[0].reachable = false;
        assert_announced(Announce::Proxy, &[(at_once, old_leader_died, Some(3))]);
        let master_died = ElectionStatus { route: Route::Hold, ..election_status(2, 2) };
        let failover = [(at_once, master_died, None), (at_once, holding(3), Some(3))];
        assert_announced(Announce::Proxy, &failover);
    }

    /// The order of the two events varies: in a switchover the old master becomes a replica before
    /// the route names the new master, and after a partition the route changes first.
    #[test]
    fn clients_leave_once_when_their_master_is_a_replica_and_another_one_is_known() {
        use RedisRole::{Master, Replica};
        let mut tenure = MasterTenure::default();
        for (step, (replaced, role, should_disconnect)) in [
            (true, Replica, false),
            (false, Master, false),
            (false, Replica, false),
            (true, Replica, true),
            (true, Replica, false),
            (false, Master, false),
            (true, Master, false),
            (true, Replica, true),
            (false, Replica, false),
            (true, Replica, false),
        ]
        .into_iter()
        .enumerate()
        {
            tenure.replaced = replaced;
            assert_eq!(tenure.should_disconnect(role), should_disconnect, "step {step}");
        }
    }
}
