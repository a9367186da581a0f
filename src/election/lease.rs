//! ELECTION 8: with `--quorum N > 1` no write is acknowledged without a lease, and leases of
//! different leaders never overlap. Leases use the boot-time clock, which never stops.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::frame::{Order, State};
use crate::io::{Action, Dialled, RedisOrder, RedisView, Target};
use crate::timing::{LEASE_PAUSE_MS, LED_KNOWN};
use crate::types::{Incarnation, NodeId, NodeRole, RedisAddr, Time};
use crate::{Core, Role};

/// Number of sent frames whose times are remembered.
const SENT: usize = 1024;

/// What is remembered for leases, all on the boot-time clock.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// When the newest own frames were made.
    sent: VecDeque<(u64, Time)>,
    /// Whose lease this is.
    of: Option<(NodeId, Incarnation)>,
    /// When it ends.
    until: Time,
    /// The last lease that the proxies received.
    said: Option<Time>,
    /// The end that was last stated to others.
    spoken: Time,
    /// The route that all threads must have first.
    after: u64,
    /// The leaders that were heard, and until when each may have a lease because of this node.
    led: BTreeMap<NodeId, (Incarnation, crate::Epoch, Time)>,
    /// The same for the receiver of the last vote.
    granted: Option<(NodeId, crate::Epoch, Time)>,
    /// When this node started, or has recovered its state.
    born: Time,
}

impl Lease {
    /// For a node that has just started: it may have voted a moment ago, before its restart.
    pub fn born_at(boot: Time) -> Lease {
        Lease { born: boot, ..Lease::default() }
    }
}

impl Core {
    /// Whether leases are needed at all.
    pub(super) fn needs_quorum(&self) -> bool {
        self.set.quorum > 1
    }

    /// Remembers when a frame was made.
    pub(super) fn note_sent(&mut self, number: u64) {
        if self.needs_quorum() {
            self.lease.sent.push_back((number, self.clock.boot()));
            if self.lease.sent.len() > SENT {
                self.lease.sent.pop_front();
            }
        }
    }

    /// When the own frame with this number was made, or an older one.
    fn sent_at(&self, number: u64) -> Option<Time> {
        let at = self.lease.sent.partition_point(|(sent, _)| *sent <= number);
        self.lease.sent.get(at.checked_sub(1)?).map(|(_, at)| *at)
    }

    /// A frame of a leader arrived. It may hold a lease with the vote of this node.
    pub(super) fn note_led(&mut self, from: NodeId, incarnation: Incarnation, state: &State) {
        if let Some(follows) = state.follows
            && self.needs_quorum()
            && state.role == NodeRole::Leader
            && follows.leadership.leader == from
        {
            let epoch = follows.leadership.epoch;
            let (boot, until) = (self.clock.boot(), self.bound_until(state));
            self.lease.led.retain(|_, (_, _, until)| boot.since(*until) < LED_KNOWN);
            self.lease.led.insert(from, (incarnation, epoch, until));
        }
    }

    /// How long a lease of the node with this state may last. Its `--peer-timeout` can differ from the own one while the
    /// setting is changed node by node.
    fn bound_until(&self, state: &State) -> Time {
        let theirs = Duration::from_millis(state.peer_timeout_ms.into());
        self.clock.boot() + self.set.peer_timeout.max(theirs)
    }

    /// This node granted a vote.
    pub(super) fn note_granted(&mut self, to: NodeId, epoch: crate::Epoch) {
        let until = self.peers.state(to, self.now()).map(|state| self.bound_until(state));
        let until = until.unwrap_or_else(|| self.clock.boot() + self.set.peer_timeout);
        self.lease.granted = Some((to, epoch, until));
    }

    /// A consent was handed back.
    pub(super) fn free_grant(&mut self, from: NodeId, epoch: crate::Epoch) {
        self.lease.granted.take_if(|(to, granted, _)| *to == from && *granted == epoch);
    }

    /// A frame of any kind came in from a leader: its lease may stand on the answer to it.
    pub(super) fn note_led_on(&mut self, from: NodeId) {
        let state = self.peers.state(from, self.clock.awake());
        let until = state.filter(|state| state.role == NodeRole::Leader);
        if let Some(until) = until.map(|state| self.bound_until(state))
            && let Some((_, _, before)) = self.lease.led.get_mut(&from)
        {
            *before = until;
        }
    }

    /// Whether the lease for the clients of this node has ended.
    pub(super) fn lease_lapsed(&self) -> bool {
        self.needs_quorum() && self.lease.until <= self.clock.boot()
    }

    /// Whether the lease of this node's own leadership is still valid.
    pub(super) fn own_lease_runs(&self) -> bool {
        self.needs_quorum()
            && !self.set.ablation.no_lease
            && self.lease.of == Some((self.set.me, self.set.incarnation))
            && self.lease.until > self.clock.boot()
    }

    /// When this node may vote for `node`; `None`: now. A node that led with its vote, or received
    /// its vote, may continue for a while without hearing from others.
    pub(super) fn may_vote_at(&self, node: NodeId) -> Option<Time> {
        if !self.needs_quorum() || self.set.ablation.no_lease {
            return None;
        }
        let led = self.lease.led.iter().filter(|(leader, (incarnation, epoch, _))| {
            let itself = **leader == node && self.incarnation_of(node) == Some(*incarnation);
            !itself && !self.gave_up_freely(**leader, *incarnation, *epoch)
        });
        let led = led.map(|(_, (_, _, until))| *until);
        let granted = self.lease.granted.filter(|(to, _, _)| *to != node);
        let born = self.lease.born + self.set.peer_timeout;
        let until = led.chain(granted.map(|(_, _, until)| until)).chain([born]).max()?;
        (until > self.clock.boot()).then_some(until)
    }

    fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        if node == self.set.me {
            return Some(self.set.incarnation);
        }
        self.peers.every().find(|(other, _)| *other == node).map(|(_, peer)| peer.incarnation)
    }

    /// A leader that stepped down without a successor had no lease any more, or its master accepts
    /// no writes.
    fn gave_up_freely(
        &self,
        leader: NodeId,
        incarnation: Incarnation,
        epoch: crate::Epoch,
    ) -> bool {
        self.resignations.all().any(|resignation| {
            resignation.leader == leader
                && resignation.incarnation == incarnation
                && resignation.epoch >= epoch
                && resignation.successor.is_none()
        })
    }

    /// All nodes that count. An address counts until its node has announced that it stops, refuses
    /// both ports, or has left DNS and is silent.
    fn all_nodes(&self) -> usize {
        let now = self.now();
        let mut all: BTreeSet<NodeId> = BTreeSet::new();
        for (addr, address) in self.roster.listed() {
            // A node with two addresses counts once, even while it is silent.
            let node = address.node.unwrap_or(addr);
            let redis = self.redis_at(addr);
            let gone = self.look.last(redis) == Some(RedisView::Gone);
            let refused = self.roster.outcome(addr) == Some(Dialled::Refused);
            if !(refused && gone) || self.peers.heard(node, now).is_some() {
                all.insert(node);
            }
        }
        all.extend(self.peers.states(now).map(|(node, _, _)| node));
        let stops = |node: &NodeId| {
            let peer = self.peers.every().find(|(other, _)| other == node).map(|(_, peer)| peer);
            peer.and_then(|peer| peer.state.as_ref()).is_some_and(|state| state.stopping)
        };
        all.retain(|node| *node != self.set.me && !stops(node));
        all.len() + usize::from(!self.stop.is_asked())
    }

    /// 8: why no node may lead with this quorum, if so: it must be more than half of all nodes.
    pub(super) fn quorum_too_small(&self) -> Option<String> {
        // Members that are listed by name were counted when the flags were read.
        if !self.needs_quorum() || self.counts_members() {
            return None;
        }
        let (all, quorum) = (self.all_nodes(), self.set.quorum as usize);
        (quorum * 2 <= all).then(|| {
            format!("--quorum {quorum} is not more than half of the {all} nodes: no node can lead")
        })
    }

    /// Why a claim has no chance now, if so; else nothing.
    pub(super) fn quorum_out_of_reach(&self) -> Option<String> {
        if let Some(why) = self.quorum_too_small() {
            return Some(why);
        }
        if !self.needs_quorum() {
            return None;
        }
        let (now, counted) = (self.now(), self.counted());
        let others = self.peers.reachable(now).filter(|(node, _, _)| counted.contains(node));
        let (have, quorum) = (others.count() + self.own_vote(), self.set.quorum as usize);
        let what = match self.counts_members() {
            true => format!("of the {} --members", self.members.own().members.len()),
            false => String::from("nodes"),
        };
        (have < quorum)
            .then(|| format!("{have} {what} are reachable, --quorum {quorum} are needed"))
    }

    /// Whether these consents, and the own one, are enough.
    pub(super) fn is_quorum(&self, granters: impl Iterator<Item = NodeId>) -> bool {
        let counted = self.counted();
        let consents = granters.filter(|node| counted.contains(node)).count() + self.own_vote();
        consents >= self.set.quorum as usize
    }

    /// The lease of a new leadership starts at the time of its vote request.
    pub(super) fn lease_from_claim(&mut self, sent: Time) {
        self.lease.of = Some((self.set.me, self.set.incarnation));
        self.lease.until = sent + self.set.lease_span();
    }

    /// An ordered leadership has what was left of the old lease, counted from the own frame that the
    /// old leader had heard when it said so.
    pub(super) fn lease_from_order(&mut self, order: &Order, echo: Option<u64>) {
        let base = echo.and_then(|number| self.sent_at(number)).unwrap_or_default();
        let rest = order.lease_ms.map_or(Duration::ZERO, |ms| Duration::from_millis(ms.into()));
        self.lease.of = Some((self.set.me, self.set.incarnation));
        self.lease.until = if rest.is_zero() { Time(0) } else { base + rest };
    }

    /// Updates the lease and informs the proxies. Called in every turn, and before every open
    /// route.
    pub(super) fn renew_lease(&mut self) {
        if !self.needs_quorum() {
            return;
        }
        self.refresh_lease();
        let until =
            if !self.route.is_confirmed(self.lease.after) { Time(0) } else { self.lease.until };
        let said = if self.set.ablation.no_lease { Time(u64::MAX >> 1) } else { until };
        if self.lease.said != Some(said) {
            self.lease.said = Some(said);
            self.out.push(Action::Lease(Some(said)));
        }
    }

    /// Nothing is passed on before all threads have the route with this number.
    pub(super) fn lease_after(&mut self, route_id: u64) {
        self.lease.after = route_id;
    }

    fn refresh_lease(&mut self) {
        let Some(leadership) = self.leadership() else { return };
        let key = (leadership.leader, leadership.incarnation);
        if self.lease.of != Some(key) {
            (self.lease.of, self.lease.until) = (Some(key), Time(0));
        }
        let until = match self.role.now() {
            Role::Leading(_) => self.lease_by_echoes(),
            _ => self.lease_by_statements(),
        };
        self.lease.until = self.lease.until.max(until.unwrap_or_default());
    }

    /// The newest own frame that enough followers have echoed.
    fn lease_by_echoes(&self) -> Option<Time> {
        let (leadership, counted) = (self.leadership()?, self.counted());
        let mut echoes: Vec<u64> = self
            .peers
            .states(self.now())
            .filter(|(node, _, state)| {
                counted.contains(node)
                    && state.follows.is_some_and(|f| {
                        f.leadership.leader == leadership.leader
                            && f.leadership.incarnation == leadership.incarnation
                            && f.leadership.epoch == leadership.epoch
                    })
            })
            .filter_map(|(_, _, state)| self.peers.echo(state))
            .collect();
        echoes.sort_unstable_by(|a, b| b.cmp(a));
        let others = (self.set.quorum as usize).saturating_sub(self.own_vote());
        let sent = match others.checked_sub(1) {
            Some(last) => self.sent_at(*echoes.get(last)?)?,
            None => self.clock.boot(),
        };
        Some(sent + self.set.lease_span())
    }

    /// What the leader, or a peer that follows it too, says is left, from the own frame it had heard.
    fn lease_by_statements(&self) -> Option<Time> {
        let leadership = self.leadership()?;
        let stated = self.peers.states(self.now()).filter_map(|(_, _, state)| {
            let follows = state.follows.filter(|f| {
                f.leadership.leader == leadership.leader
                    && f.leadership.incarnation == leadership.incarnation
            })?;
            let rest = follows.lease_ms.filter(|ms| *ms > 0)?;
            let sent = self.sent_at(self.peers.echo(state)?)?;
            Some(sent + Duration::from_millis(rest.into()))
        });
        stated.max()
    }

    /// Whether the lease has grown so much that the followers need it now. Their lease is as old as
    /// the newest frame that they have received.
    pub(super) fn lease_is_news(&self) -> bool {
        let leads = self.role.leads() && self.needs_quorum();
        leads && self.lease.until > self.lease.spoken + self.set.heartbeat / 2
    }

    /// A frame states the lease as it is.
    pub(super) fn lease_spoken(&mut self) {
        self.lease.spoken = self.lease.until;
    }

    /// What is left of the lease, for frames.
    pub(super) fn lease_ms(&self) -> Option<u32> {
        let left = self.lease_left()?;
        Some(u32::try_from(left.as_millis()).unwrap_or(u32::MAX))
    }

    /// What is left of the lease of the leadership there is.
    pub(super) fn lease_left(&self) -> Option<Duration> {
        let led = self.leadership().filter(|_| self.needs_quorum())?;
        let mine = self.lease.of == Some((led.leader, led.incarnation));
        Some(if mine { self.lease.until.since(self.clock.boot()) } else { Duration::ZERO })
    }

    /// Why a leader must step down: its lease has ended, or no node may lead.
    pub(super) fn lease_lost(&mut self) -> Option<String> {
        if !self.needs_quorum() || self.set.ablation.no_lease {
            return None;
        }
        self.refresh_lease();
        if self.lease_left().is_none_or(|left| left.is_zero()) {
            return Some(format!("its lease ended: fewer than {} nodes follow", self.set.quorum));
        }
        self.quorum_too_small()
    }

    /// The master accepts no writes after the end of its lease.
    pub(super) fn pause_master(&mut self) {
        let Some(leadership) = self.leadership() else { return };
        let own = leadership.master.addr == self.set.redis;
        let order = RedisOrder::PauseWrites { ms: LEASE_PAUSE_MS };
        if own {
            self.orders.pause_writes();
            return self.order_redis(order);
        }
        let (id, run_id) = (self.orders.next_id(), leadership.master.run_id);
        self.out.push(Action::Redis { id, at: Target::Watched, run_id, order });
    }

    /// When the lease ends, in time awake; or when this node may vote again.
    pub(super) fn next_of_lease(&self) -> Option<Time> {
        if !self.needs_quorum() {
            return None;
        }
        let boot = match self.role.now() {
            Role::Leading(_) => Some(self.lease.until),
            Role::Candidate(_) => self.may_vote_at(self.set.me),
            Role::Starting | Role::Following(_) => None,
        };
        boot.filter(|at| *at > self.clock.boot()).map(|at| self.now() + at.since(self.clock.boot()))
    }

    /// Whether a Redis at this address may still accept writes, as far as is known.
    pub(super) fn master_may_write(&self, master: RedisAddr) -> bool {
        if master == self.set.redis {
            let role = self.local.passport().map(|passport| passport.role);
            return !self.local.is_gone() && role != Some(crate::RedisRole::Replica);
        }
        self.copies.watched().is_none_or(|watched| {
            let demoted = watched
                .passport
                .is_some_and(|(passport, _)| passport.role == crate::RedisRole::Replica);
            !watched.gone && !demoted
        })
    }
}
