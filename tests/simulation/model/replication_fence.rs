//! What `src/redis/settings/replication_fence.rs` does: the stream user of a master, and the login of its
//! replicas (ELECTION 2.15).

use hive_election::RedisOrder;

use crate::world::{SEC, World};

impl World {
    /// Whether the sidecar of this host knows the fence, and has the rights for it.
    fn keeps_fence(&self, host: usize) -> bool {
        let machine = &self.hosts[host];
        self.config.has_fence && !machine.old_version && !machine.ranks_by_term_only
    }

    /// Whether this master lets this replica log in. A sidecar that sends a file accepts every name.
    pub(crate) fn accepts_login(&self, master: usize, replica: usize) -> bool {
        let redis = &self.hosts[replica].redis;
        redis.master_user.is_none()
            || redis.master_user == self.hosts[master].redis.stream_user
            || redis.follows_loader()
    }

    /// Whether neither the fence nor a sidecar could keep this Redis from its present sync.
    pub(crate) fn is_unguarded(&self, host: usize) -> bool {
        !self.hosts[host].redis.has_fenced_link && !self.is_awake(host)
    }

    /// The sidecar of `host` has read its watched master.
    pub(crate) fn read_master_fence(&mut self, host: usize, master: usize) {
        let redis = &self.hosts[master].redis;
        let read =
            redis.is_master().then_some((redis.replid, redis.stream_user == Some(redis.replid)));
        if let Some(sidecar) = &mut self.hosts[host].sidecar {
            sidecar.master_fence = read.or(sidecar.master_fence);
        }
    }

    /// The sidecar of `host` has read this Redis, which is its own or one that it has just promoted.
    pub(crate) fn refresh_fence(&mut self, host: usize, server: usize) {
        let redis = &self.hosts[server].redis;
        if self.keeps_fence(host) && !redis.replication_info(self.now, 0).is_detached() {
            let stream = redis.is_master().then_some(redis.replid);
            if redis.stream_user != stream {
                self.delete_stream_user(server);
                self.hosts[server].redis.stream_user = stream;
            }
        }
        self.set_login(host, server);
    }

    /// The sidecar of `host` is about to send this order.
    pub(crate) fn prepare_fence(&mut self, host: usize, server: usize, order: RedisOrder) {
        if matches!(order, RedisOrder::Follow(_) | RedisOrder::Promote { .. }) {
            if self.keeps_fence(host) {
                self.delete_stream_user(server);
            }
            self.set_login(host, server);
        }
    }

    /// `ACL DELUSER` and `ACL LOAD` close the links of the user.
    pub fn delete_stream_user(&mut self, server: usize) {
        if self.hosts[server].redis.stream_user.take().is_some() {
            self.disconnect_replicas_if((server, self.hosts[server].redis.generation), |it| {
                it.has_fenced_link
            });
        }
    }

    fn set_login(&mut self, host: usize, server: usize) {
        let (keeps_fence, machine) = (self.keeps_fence(host), &mut self.hosts[host]);
        let (redis, Some(sidecar)) = (&mut machine.redis, &machine.sidecar) else { return };
        if let Some((_, stream)) =
            sidecar.approval.filter(|(run_id, _)| *run_id == redis.run_id && host == server)
        {
            let read = sidecar.master_fence.filter(|(read, _)| Some(*read) == stream);
            let is_fenced = read.map_or(redis.master_user.is_some(), |(_, has_user)| has_user);
            redis.master_user = stream.filter(|_| is_fenced && keeps_fence);
        }
    }

    /// INV-60: in a sound hive that can use the fence, every replica has it.
    pub(crate) fn check_fence(&mut self) {
        if !self.run_until(2 * SEC, |world| world.unfenced_replica().is_none())
            && let Some(host) = self.unfenced_replica()
        {
            self.record_violation("INV-60", host, || "its Redis could copy another stream".into());
        }
    }

    fn unfenced_replica(&self) -> Option<usize> {
        let can_fence = |host: &usize| {
            self.keeps_fence(*host) && self.is_awake(*host) && self.hosts[*host].redis.alive
        };
        let master = self.agreed_master().filter(|it| can_fence(it) && !self.any_paused())?;
        let stream = Some(self.hosts[master].redis.replid);
        self.own_hosts()
            .into_iter()
            .filter(can_fence)
            .find(|it| *it != master && self.hosts[*it].redis.master_user != stream)
    }
}
