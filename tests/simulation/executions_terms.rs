//! Executions about parts of a hive that took writes apart: a term counts before an offset.

use hive_election::{Ask, NodeRole, Verdict};

use crate::scenario::{A, B, C, D, execution, plain};
use crate::world::{Config, MS, SEC, World};

const E: usize = 4;

/// A resync takes a second, so the leader can die while the old master still holds what it wrote alone.
pub fn slow_transfers(config: &mut Config) {
    config.transfer = (SEC, 1_200 * MS);
}

fn slow_with_quorum(config: &mut Config) {
    slow_transfers(config);
    config.quorum = 2;
}

impl World {
    /// The host among these that is master and leads.
    fn leader_of(&mut self, hosts: &[usize]) -> usize {
        let leads =
            |w: &World, host: usize| w.is_master(host) && w.role(host) == Some(NodeRole::Leader);
        self.expect(6 * SEC, "another one leads", |w| hosts.iter().any(|host| leads(w, *host)));
        hosts.iter().copied().find(|host| leads(self, *host)).expect("one leads")
    }

    /// Somebody moves the master between these two hosts. Returns where it is then.
    fn hand_over(&mut self, hosts: &[usize; 2]) -> usize {
        let from = self.leader_of(hosts);
        let to = hosts[0] + hosts[1] - from;
        self.run_for(SEC);
        self.in_sync(to);
        let ip = self.hosts[to].ip;
        let token = self.ask(from, Ask::Switchover { to: Some(ip) });
        self.expect(5 * SEC, "the master moves", |w| w.verdict(token) == Some(Verdict::Done));
        self.expect(5 * SEC, "the other one follows", |w| w.replicates(from, to));
        to
    }

    /// A is cut off and gets the longer copy. Returns the new leader of the others, and its replica.
    fn a_writes_more_alone(&mut self) -> (usize, usize) {
        self.settled();
        self.isolate(A, true, true);
        let leader = self.leader_of(&[B, C]);
        let other = B + C - leader;
        self.write_some(A, 300);
        self.expect(4 * SEC, "it has a replica", |w| w.replicates(other, leader));
        self.run_for(SEC);
        self.write_confirmed(leader, &[other], 60);
        (leader, other)
    }

    /// Writes of this master that all these replicas confirm.
    fn write_confirmed(&mut self, master: usize, replicas: &[usize], writes: usize) {
        self.write_some(master, writes);
        self.expect(SEC, "each write is confirmed", |w| {
            replicas.iter().all(|replica| w.replicates(*replica, master))
        });
    }
}

/// The master is cut off while its own clients write. Another one leads and takes fewer writes, each of which
/// a replica has. The old master returns, and the new one dies while that one resyncs.
pub fn confirmed_writes(w: &mut World) {
    let with_quorum = w.config.quorum > 1;
    if with_quorum {
        w.settled_together();
        // A tail that no other node has: alone it would not be let write any more.
        w.isolate(A, false, true);
        w.write_some(A, 300);
    } else {
        w.settled();
    }
    w.isolate(A, true, true);
    let leader = w.leader_of(&[B, C]);
    let other = B + C - leader;
    if !with_quorum {
        w.write_some(A, 300);
    }
    w.expect(4 * SEC, "it has a replica", |w| w.replicates(other, leader));
    w.run_for(SEC);
    w.write_confirmed(leader, &[other], 60);
    let kept = w.data(leader);
    assert!(w.hosts[A].redis.offset > w.hosts[leader].redis.offset);
    w.mend();
    w.moment(700 * MS);
    w.crash_both(leader);
    w.ends_with(15 * SEC, kept);
}

#[test]
fn x51_confirmed_writes_survive_one_missing_node_at_a_time() {
    execution(3, slow_transfers, confirmed_writes);
}

#[test]
fn x51_also_with_a_quorum() {
    execution(3, slow_with_quorum, confirmed_writes);
}

/// C leads alone and takes more bytes, while A and B confirm writes. A dies when C is back.
fn leads_itself(w: &mut World) {
    w.isolate(C, true, true);
    w.expect(6 * SEC, "C leads alone", |w| w.role(C) == Some(NodeRole::Leader));
    w.write_some(C, 300);
    w.run_for(2 * SEC);
    w.write_confirmed(A, &[B], 60);
    let kept = w.data(A);
    w.mend();
    if w.rng.chance(1, 2) {
        w.moment(700 * MS);
        w.crash_both(A);
    }
    w.ends_with(15 * SEC, kept);
}

#[test]
fn x52_a_replica_that_was_cut_off_leads_itself_and_returns_with_more_bytes() {
    execution(3, slow_transfers, |w| {
        w.settled();
        leads_itself(w);
    });
}

/// Its copy takes part in the epoch of A, which has never heard that.
#[test]
fn x87_a_replica_is_cut_off_right_after_its_first_sync() {
    execution(3, slow_transfers, |w| {
        w.settled_with(&[A, B]);
        w.start_both(C);
        w.expect(5 * SEC, "C has a copy", |w| w.replicates(C, A));
        w.moment(400 * MS);
        leads_itself(w);
    });
}

/// Both parts have replicas, so both have a new term: what more nodes hold counts before what is longer.
#[test]
fn x53_the_smaller_part_took_more_bytes() {
    execution(5, slow_transfers, |w| {
        w.settled();
        for a in [D, E] {
            [A, B, C].into_iter().for_each(|b| w.part(a, b, true, true));
        }
        let other = w.leader_of(&[D, E]);
        w.expect(4 * SEC, "it has a replica", |w| w.replicates(D + E - other, other));
        w.run_for(SEC);
        w.write_some(other, 300);
        w.write_confirmed(A, &[B, C], 60);
        let kept = w.data(A);
        w.mend();
        w.ends_with(15 * SEC, kept);
    });
}

/// The term of a copy outlives the sidecar that knew it: else a long tail would be as new as any.
pub fn restarted_sidecars(w: &mut World) {
    let (leader, _) = w.a_writes_more_alone();
    let kept = w.data(leader);
    let side = if w.rng.chance(1, 2) { vec![A] } else { vec![B, C] };
    side.iter().for_each(|host| w.crash_hive(*host));
    w.moment(SEC);
    side.iter().for_each(|host| w.start_hive(*host));
    w.moment(3 * SEC);
    w.mend();
    w.moment(700 * MS);
    if w.rng.chance(1, 2) {
        w.crash_both(leader);
    }
    w.ends_with(15 * SEC, kept);
}

#[test]
fn x54_all_sidecars_of_one_side_restart() {
    execution(3, slow_transfers, restarted_sidecars);
}

/// C is cut off while the master moves twice, so that no replication id shows any more that its copy is of the same
/// lineage. Then sidecars restart, and C's old copy has more keys than the present one.
pub fn old_copy_with_more_keys(w: &mut World) {
    if w.config.quorum > 1 {
        w.settled_together();
    } else {
        w.settled();
    }
    w.write_some(A, 300);
    w.expect(SEC, "all have all", World::equal);
    // The first stream has the name of the lineage.
    w.hand_over(&[A, B]);
    w.hand_over(&[A, B]);
    w.in_sync(C);
    w.isolate(C, true, true);
    if w.config.quorum == 1 {
        w.expect(6 * SEC, "C leads alone", |w| w.role(C) == Some(NodeRole::Leader));
        w.write_some(C, 20);
    }
    w.run_for(2 * SEC);
    w.hand_over(&[A, B]);
    let master = w.hand_over(&[A, B]);
    w.expire(master, 250);
    w.write_confirmed(master, &[A + B - master], 60);
    let kept = w.data(master);
    let side = if w.rng.chance(1, 2) { vec![C] } else { vec![A, B] };
    side.iter().for_each(|host| w.crash_hive(*host));
    w.moment(SEC);
    side.iter().for_each(|host| w.start_hive(*host));
    w.moment(4 * SEC);
    w.mend();
    w.ends_with(15 * SEC, kept);
}

#[test]
fn x95_an_old_copy_with_more_keys_returns() {
    execution(3, slow_transfers, old_copy_with_more_keys);
}

#[test]
fn x95_also_with_a_quorum() {
    execution(3, slow_with_quorum, old_copy_with_more_keys);
}

/// Every node is killed in turn, while some know no terms.
#[test]
fn x55_two_versions_in_one_hive() {
    execution(4, plain, |w| {
        (A..=D).for_each(|host| w.hosts[host].older = w.rng.chance(1, 2));
        w.settled();
        for host in A..=D {
            w.write_some(host, 20);
            w.expect(SEC, "all have all", World::equal);
            let before = w.highest_epoch();
            w.crash_both(host);
            w.expect(3 * SEC, "the others agree", |w| w.agreed().is_some());
            w.write_some((host + 1) % 4, 20);
            // It comes back as the newer version.
            w.hosts[host].older = false;
            w.start_both(host);
            w.expect(6 * SEC, "all agree", |w| w.agreed().is_some() && w.equal());
            let epochs = w.highest_epoch().0 - before.0;
            assert!(epochs < 8, "{epochs} epochs for one death");
        }
        w.ends_whole(3 * SEC);
    });
}

/// No node reports the term of the longer copy, but its Redis has it stored.
#[test]
fn x121_the_leader_with_the_older_term_is_only_heard_through_a_peer() {
    execution(3, slow_transfers, |w| {
        let (leader, other) = w.a_writes_more_alone();
        let kept = w.data(other);
        w.crash_hive(other);
        w.crash_both(leader);
        w.mend();
        w.part(A, other, true, false);
        w.start_both(leader);
        w.start_hive(other);
        w.run_for(300 * MS);
        // The restarted node still copies from A, so the term of A is as old as before.
        w.mend();
        w.ends_with(8 * SEC, kept);
    });
}
