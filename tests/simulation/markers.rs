//! `--sync-replicas` beside the core: replies wait in the proxies, markers go to the master and down its
//! stream.

use hive_election::{Epoch, Input, Marker, Master};

use crate::history::{Data, WriteId};
use crate::redis::{Link, Request};
use crate::world::{Event, MS, Micros, World};

/// A marker that was not confirmed by then is sent again.
const AGAIN: Micros = 20 * MS;
/// How often something that cannot go on now is tried.
const LATER: Micros = 10 * MS;
/// A marker that no replica has read after so many tries is lost.
const TRIES: u32 = 400;

/// What the proxies of a hive wait for.
#[derive(Debug, Default)]
pub struct Waits {
    /// Whose replies wait; `None`: the core has not said it yet, so all do.
    master: Option<Option<(Epoch, Master)>>,
    /// The number of the newest marker.
    number: u64,
    replies: Vec<(u64, Reply)>,
    /// A marker is about to be sent.
    due: bool,
}

type Reply = (Request, hive_election::Id, WriteId);

/// A marker on its way down the stream of a master.
#[derive(Clone, Copy, Debug)]
pub struct Passing {
    pub marker: Marker,
    /// The Redis that executed it: host and life.
    from: (usize, u32),
    /// What that had then.
    data: Data,
    offset: u64,
    /// The Redis at which it is read: its life, and whether it has passed it on to its subscribers.
    life: u32,
    passed_on: bool,
    tries: u32,
}

impl World {
    /// A reply has come from the master.
    pub fn replied(&mut self, request: Request, run: hive_election::Id, write: WriteId) {
        let host = request.host;
        let Some(hive) = self.hosts[host].hive.as_mut() else { return };
        if self.config.sync == 0 || hive.waits.master == Some(None) {
            return self.acknowledge(host, run, write);
        }
        // If the next master has it, the reply may still go out then (INV-45).
        self.session_saw(host, run, write);
        let Some(hive) = self.hosts[host].hive.as_mut() else { return };
        let number = hive.waits.number + 1;
        hive.waits.replies.push((number, (request, run, write)));
        self.marker_due(host, 500);
    }

    fn marker_due(&mut self, host: usize, within: Micros) {
        let delay = self.rng.between(within / 2, within);
        let Some(hive) = self.hosts[host].hive.as_mut() else { return };
        if !std::mem::replace(&mut hive.waits.due, true) {
            let life = hive.life;
            self.after(delay, Event::SendMarker { host, life });
        }
    }

    pub fn await_copies(&mut self, host: usize, master: Option<(Epoch, Master)>) {
        let Some(hive) = self.hosts[host].hive.as_mut() else { return };
        hive.waits.master = Some(master);
        if master.is_none() {
            return self.confirmed(host, u64::MAX);
        }
        self.marker_due(host, MS);
    }

    /// One marker for all replies that came before it.
    pub fn send_marker(&mut self, host: usize, life: u32) {
        let Some(hive) = self.hive(host, life) else { return };
        hive.waits.due = false;
        if hive.frozen {
            return self.marker_due(host, AGAIN);
        }
        let Some(Some((epoch, master))) = hive.waits.master else {
            return self.marker_due(host, AGAIN);
        };
        hive.waits.number += 1;
        let (node, incarnation, number) = (hive.me, hive.incarnation, hive.waits.number);
        if !hive.waits.replies.is_empty() {
            self.marker_due(host, AGAIN);
        }
        let marker = Marker { node, incarnation, epoch, run_id: master.run_id, number };
        let Some(at) = self.host_at(master.addr.ip) else { return };
        let life = self.hosts[at].redis.life;
        let delay = self.net.delay(&mut self.rng);
        self.after(delay, Event::MarkerArrives { host, at, life, marker });
    }

    /// The master executes a marker: its own subscribers read it, and its replicas behind what it wrote before.
    pub fn marker_arrives(&mut self, host: usize, at: usize, life: u32, marker: Marker) {
        let redis = &self.hosts[at].redis;
        let there = redis.alive && redis.life == life && redis.run_id == marker.run_id;
        if !there || !self.net.serves(host, at) {
            return;
        }
        if redis.frozen || redis.busy(self.now) || redis.paused_until > self.now {
            return self.after(LATER, Event::MarkerArrives { host, at, life, marker });
        }
        let (data, offset, is_master) = (redis.data, redis.offset, redis.is_master());
        for reader in 0..self.hosts.len() {
            if reader != at && !is_master {
                continue;
            }
            let life = self.hosts[reader].redis.life;
            let from = (at, self.hosts[at].redis.life);
            let (passed_on, tries) = (reader == at, 0);
            let passing = Passing { marker, from, data, offset, life, passed_on, tries };
            let delay = self.net.delay(&mut self.rng);
            self.after(delay, Event::MarkerPasses { host: reader, passing });
        }
    }

    /// A replica comes to a marker in the stream, and its node reads it.
    pub fn marker_passes(&mut self, host: usize, mut passing: Passing) {
        let redis = &self.hosts[host].redis;
        passing.tries += 1;
        if !redis.alive || redis.life != passing.life || passing.tries > TRIES {
            return;
        }
        if !passing.passed_on && !redis.frozen {
            if redis.link != (Link::Up { from: passing.from }) {
                return;
            }
            let has = self.all.is_prefix(passing.data, redis.data);
            passing.passed_on = has && redis.offset >= passing.offset;
        }
        let reads = self.hosts[host].hive.as_ref().is_some_and(|hive| !hive.frozen);
        // The replication id is asked for when the marker is read, however late that is.
        if !passing.passed_on || !reads || redis.frozen || redis.busy(self.now) {
            return self.after(LATER, Event::MarkerPasses { host, passing });
        }
        let (marker, replid) = (passing.marker, redis.replid);
        let life = self.running(host).life;
        self.deliver(host, life, Input::Marker { marker, replid });
    }

    /// Replies that came before this marker go out, if their clients are still there.
    pub fn confirmed(&mut self, host: usize, number: u64) {
        let Some(hive) = self.hosts[host].hive.as_mut() else { return };
        let (go, wait) = std::mem::take(&mut hive.waits.replies)
            .into_iter()
            .partition(|(before, _)| *before <= number);
        hive.waits.replies = wait;
        let go: Vec<(u64, Reply)> = go;
        // With another master the connections of these clients are cut.
        let master = hive.waits.master.flatten().map(|(_, master)| master.run_id);
        for (_, (request, run, write)) in go {
            if master.is_none_or(|master| master == run) {
                self.release(request, run, write);
            }
        }
    }

    /// Members whose copy is not there: nothing runs, it is empty or comes in, or it does not count yet.
    pub fn copies_missing(&self) -> usize {
        let there = |host: &usize| {
            let redis = &self.hosts[*host].redis;
            let counts = redis.keeps_copy();
            redis.alive && redis.complete() && counts
        };
        let members = (0..self.config.members).filter(|host| !self.hosts[*host].witness);
        members.filter(|host| !there(host)).count()
    }

    /// Whether one more copy may be lost.
    pub fn may_lose_copy(&self, host: usize) -> bool {
        let redis = &self.hosts[host].redis;
        let gone = !redis.alive || !redis.keeps_copy();
        let most = self.config.sync as usize;
        self.config.sync == 0 || gone || self.copies_missing() < most
    }
}
