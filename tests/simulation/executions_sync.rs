//! Executions with `--sync-replicas`: what was acknowledged is in enough copies, and no election forgets it.

use hive_election::frame::Confirm;
use hive_election::{Ask, Epoch, Frame, Input, Marker, Message, NodeRole, SyncView};

use crate::network::Weather;
use crate::scenario::{A, B, C, execution};
use crate::world::{Config, MS, SEC, World};

/// Three members, and a write needs one copy besides the master's.
pub fn one_copy(config: &mut Config) {
    config.quorum = 2;
    config.members = 3;
    config.sync = 1;
    config.write_every = 8 * MS;
}

pub fn two_copies(config: &mut Config) {
    one_copy(config);
    config.sync = 2;
}

pub fn lost_ones_do_not_count(config: &mut Config) {
    one_copy(config);
    config.preferred = true;
}

impl World {
    /// All start at once, and writes are confirmed.
    pub fn settled_in_sync(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.start_both(host));
        self.expect(30 * SEC, "all follow", |w| w.agreed().is_some() && w.equal());
        self.expect(10 * SEC, "writes are confirmed", |w| {
            (0..w.hosts.len()).all(|host| w.sync_seen_by(host).in_force)
        });
        self.run_for(1_500 * MS);
    }

    pub fn sync_seen_by(&self, host: usize) -> SyncView {
        self.running(host).core.view().sync.unwrap_or_default()
    }

    /// One of these leads; the others follow in this order.
    fn led_by(&mut self, hosts: [usize; 3]) -> [usize; 3] {
        let leader = self.agreed().expect("the test waited for that");
        let mut order = hosts.to_vec();
        order.retain(|host| *host != leader);
        [leader, order[0], order[1]]
    }

    /// Waits until one of these leads; the other one comes second.
    fn elected_of(&mut self, one: usize, two: usize) -> (usize, usize) {
        let leads = |w: &World, host: usize| w.role(host) == Some(NodeRole::Leader);
        self.expect(8 * SEC, "another one leads", |w| leads(w, one) || leads(w, two));
        if leads(self, one) { (one, two) } else { (two, one) }
    }

    fn acknowledges(&mut self, host: usize) -> bool {
        let before = self.all.acknowledged();
        for _ in 0..10 {
            self.try_write(host);
            self.run_for(30 * MS);
        }
        self.all.acknowledged() > before
    }
}

#[test]
fn x70_a_copy_that_was_given_up_does_not_lead() {
    execution(3, lost_ones_do_not_count, |w| {
        w.hosts[C].witness = true;
        w.settled_in_sync();
        let leader = w.agreed().expect("they agree");
        let other = A + B - leader;
        w.write_some(leader, 10);
        w.late_frames(other, leader, 300 * MS);
        w.stop(other);
        w.expect(10 * SEC, "it ends", |w| w.hosts[other].hive.is_none());
        w.expect(5 * SEC, "the leader goes on alone", |w| w.sync_seen_by(leader).needed == 0);
        w.write_some(leader, 20);
        // Its Redis has the old copy still, which lacks what was acknowledged since.
        w.isolate(leader, true, true);
        w.start_hive(other);
        w.always(6 * SEC, "an old copy does not lead", |w| w.role(other) != Some(NodeRole::Leader));
        w.mend();
        w.ends_whole(15 * SEC);
    });
}

/// B and C elect a leader without A. One of them restarts empty, on the side of A.
fn lost_copy_joins_an_old_leader(w: &mut World) {
    w.settled_in_sync();
    let [old, one, two] = w.led_by([A, B, C]);
    w.write_some(old, 10);
    w.part_groups(&[old], &[one, two]);
    let (new, other) = w.elected_of(one, two);
    w.expect(8 * SEC, "its writes are confirmed", |w| w.sync_seen_by(new).confirming > 0);
    w.write_some(new, 20);
    w.crash_both(other);
    w.mend();
    w.part_groups(&[new], &[old, other]);
    w.start_both(other);
    w.start_writer(old);
    w.run_for(8 * SEC);
    w.mend();
    w.ends_whole(20 * SEC);
}

#[test]
fn x71_a_lost_copy_does_not_count_for_an_old_leader() {
    execution(3, one_copy, lost_copy_joins_an_old_leader);
}

/// A leader does without a copy that is lost, and hears late that it is in sync again.
pub fn lost_copy_comes_back(w: &mut World) {
    w.hosts[C].witness = true;
    w.settled_in_sync();
    let leader = w.agreed().expect("they agree");
    let other = A + B - leader;
    w.crash_redis(other);
    w.start_both(other);
    w.expect(10 * SEC, "one is enough", |w| w.sync_seen_by(leader).needed == 0);
    w.start_writer(leader);
    let mut left = 300;
    while w.hosts[other].hive.is_none() || w.sync_seen_by(other).confirming == 0 {
        w.late_frames(other, leader, 150 * MS);
        w.run_for(50 * MS);
        left -= 1;
        assert!(left > 0, "its copy counts again");
    }
    w.isolate(leader, true, true);
    w.run_for(500 * MS);
    w.crash_both(leader);
    w.mend();
    w.expect(15 * SEC, "the other one leads", |w| w.role(other) == Some(NodeRole::Leader));
    w.start_both(leader);
    w.ends_whole(20 * SEC);
}

#[test]
fn x76_a_lost_copy_does_not_count_too_early() {
    execution(3, lost_ones_do_not_count, lost_copy_comes_back);
}

/// The sidecar that confirms writes restarts before its Redis has stored in which epoch it did so. Then the old
/// master returns, with more bytes that nobody confirmed.
pub fn nothing_is_stored(w: &mut World) {
    w.settled_in_sync();
    let [old, one, two] = w.led_by([A, B, C]);
    w.part_groups(&[old], &[one, two]);
    for _ in 0..100 {
        w.try_write(old);
        w.run_for(2 * MS);
    }
    let (new, other) = w.elected_of(one, two);
    w.hosts[other].keeps_nothing = true;
    w.run_for(2 * SEC);
    w.write_some(new, 20);
    w.crash_hive(other);
    w.hosts[other].keeps_nothing = false;
    w.mend();
    w.part_groups(&[new], &[old, other]);
    w.start_hive(other);
    w.run_for(8 * SEC);
    w.mend();
    w.ends_whole(20 * SEC);
}

#[test]
fn x77_what_a_sidecar_confirmed_is_stored_before() {
    execution(3, one_copy, nothing_is_stored);
}

/// A marker of an older epoch is read late.
pub fn late_marker(w: &mut World) {
    w.settled_in_sync();
    let [leader, reader, asker] = w.led_by([A, B, C]);
    let led = w.running(leader).seen.leadership.expect("it leads");
    let (node, incarnation) = (w.running(asker).me, w.running(asker).incarnation);
    for (epoch, answers) in [(Epoch(led.epoch.0 - 1), 0), (led.epoch, 1)] {
        let run_id = led.master.run_id;
        let marker = Marker { node, incarnation, epoch, run_id, number: 1 << 40 };
        let (before, replid) = (w.checks.confirms, w.hosts[reader].redis.replid);
        let life = w.running(reader).life;
        w.deliver(reader, life, Input::Marker { marker, replid });
        w.run_for(100 * MS);
        assert_eq!(w.checks.confirms - before, answers, "of {epoch}, led is {}", led.epoch);
    }
}

#[test]
fn a_marker_of_an_older_epoch_confirms_nothing() {
    execution(3, one_copy, late_marker);
}

#[test]
fn x72_a_switchover_while_replies_wait() {
    execution(3, one_copy, |w| {
        w.settled_in_sync();
        w.start_writers();
        for _ in 0..4 {
            w.moment(SEC);
            let before = w.agreed_master();
            let host = w.rng.below(3);
            w.ask(host, Ask::Switchover { to: None });
            w.expect(10 * SEC, "another master takes over", |w| {
                w.agreed_master().is_some() && w.agreed_master() != before
            });
            assert!((A..=C).any(|host| w.acknowledges(host)), "writes go on");
        }
        w.ends_whole(10 * SEC);
    });
}

#[test]
fn x73_two_nodes_with_one_name_confirm_nothing() {
    execution(3, two_copies, |w| {
        w.settled_in_sync();
        let [leader, _, other] = w.led_by([A, B, C]);
        w.write_some(leader, 10);
        let twin = w.new_pod_named(other);
        w.expect(10 * SEC, "neither counts", |w| w.sync_seen_by(leader).confirming == 1);
        assert!(!w.acknowledges(leader), "one copy is missing");
        w.retire(twin);
        w.expect(90 * SEC, "it counts again", |w| w.sync_seen_by(leader).confirming == 2);
        assert!(w.acknowledges(leader));
        w.ends_whole(20 * SEC);
    });
}

/// K grows from one to two while clients write and one node is behind. Then two copies are lost.
pub fn from_one_to_two(w: &mut World) {
    w.settled_in_sync();
    w.start_writers();
    for host in [A, B, C] {
        w.hosts[host].sync = 2;
        w.restart_with(host, 2, 3);
        w.expect(15 * SEC, "all follow", |w| w.agreed().is_some());
    }
    w.expect(10 * SEC, "it is in force", |w| {
        (A..=C).all(|host| w.sync_seen_by(host).needed == 2 && w.sync_seen_by(host).in_force)
    });
    w.expect(5 * SEC, "all confirm", |w| w.copies_missing() == 0);
    w.moment(SEC);
    let [leader, one, two] = w.led_by([A, B, C]);
    w.crash_both(leader);
    let second = if w.rng.chance(1, 2) { one } else { two };
    w.crash_both(second);
    w.run_for(3 * SEC);
    (A..=C).for_each(|host| w.start_both(host));
    w.ends_whole(30 * SEC);
}

/// K grows while one copy lags behind. Then the master is cut off, and the copy that confirmed its writes is lost.
pub fn one_copy_lags(w: &mut World) {
    w.settled_in_sync();
    let [leader, other, behind] = w.led_by([A, B, C]);
    [leader, other].iter().for_each(|host| w.part(*host, behind, false, true));
    w.write_some(leader, 30);
    for host in [A, B, C] {
        w.hosts[host].sync = 2;
        w.restart_with(host, 2, 3);
        w.expect(15 * SEC, "all have a leader", |w| {
            (A..=C).all(|host| w.running(host).seen.leadership.is_some())
        });
    }
    w.run_for(SEC);
    let led = w.running(behind).seen.leadership.expect("there is a leader");
    let has = |host: &usize| w.hosts[*host].redis.run_id == led.master.run_id;
    let master = (A..=C).find(has).expect("its Redis runs");
    w.isolate(master, true, true);
    let confirmed = A + B + C - master - behind;
    w.crash_redis(confirmed);
    w.start_both(confirmed);
    w.run_for(8 * SEC);
    w.mend();
    w.ends_whole(30 * SEC);
}

#[test]
fn x74_also_while_one_copy_lags() {
    execution(3, one_copy, one_copy_lags);
}

#[test]
fn x74_from_one_copy_to_two_under_writes() {
    execution(3, one_copy, from_one_to_two);
}

/// What the sidecars must not forget is kept in their Redis servers.
#[test]
fn x75_all_sidecars_restart_and_the_master_dies() {
    execution(3, one_copy, |w| {
        w.settled_in_sync();
        w.start_writers();
        w.moment(SEC);
        (A..=C).for_each(|host| w.crash_hive(host));
        w.moment(SEC);
        (A..=C).for_each(|host| w.start_hive(host));
        w.expect(15 * SEC, "all follow", |w| w.agreed().is_some());
        w.moment(2 * SEC);
        let master = w.agreed_master().expect("they agree");
        w.crash_both(master);
        w.expect(15 * SEC, "another one leads", |w| w.leaders() == 1);
        w.start_both(master);
        w.ends_whole(20 * SEC);
    });
}

/// The first start needs all data members, and a hive that lost a machine for good goes on.
#[test]
fn the_first_start_waits_for_all_data_members() {
    execution(3, one_copy, |w| {
        w.start_both(A);
        w.start_both(B);
        w.always(5 * SEC, "two are not enough", |w| w.leaders() == 0);
        w.start_both(C);
        w.expect(15 * SEC, "all follow", |w| w.agreed().is_some() && w.equal());
        w.ends_whole(5 * SEC);
    });
}

/// One of two nodes with a Redis is stopped. The leader loses its lease while the witness restarts, or its own sidecar
/// restarts.
pub fn leads_alone_again(w: &mut World, restarts_itself: bool) {
    w.hosts[C].witness = true;
    w.settled_in_sync();
    let leader = w.agreed().expect("they agree");
    let other = A + B - leader;
    w.stop(other);
    w.expect(10 * SEC, "it ends", |w| w.hosts[other].hive.is_none());
    w.expect(5 * SEC, "the leader continues alone", |w| w.sync_seen_by(leader).needed == 0);
    w.part(leader, other, true, true);
    let restarts = if restarts_itself { leader } else { C };
    w.crash_hive(restarts);
    w.run_for(2 * SEC);
    w.start_hive(restarts);
    w.expect(10 * SEC, "it leads again", |w| w.role(leader) == Some(NodeRole::Leader));
    w.run_for(4 * SEC);
    assert!(w.acknowledges(leader), "no other copy is waited for");
    w.write_some(leader, 20);
    w.isolate(leader, true, true);
    w.start_hive(other);
    w.always(6 * SEC, "an old copy does not lead", |w| w.role(other) != Some(NodeRole::Leader));
    w.mend();
    w.ends_whole(15 * SEC);
}

#[test]
fn x78_the_only_node_left_is_elected_again() {
    execution(3, lost_ones_do_not_count, |w| leads_alone_again(w, false));
}

#[test]
fn x78_also_when_its_own_sidecar_restarts() {
    execution(3, lost_ones_do_not_count, |w| leads_alone_again(w, true));
}

/// The stopped node returns at any moment, and may hear the leader before that hears it.
#[test]
fn x78_the_other_node_returns_unheard() {
    execution(3, lost_ones_do_not_count, |w| {
        w.hosts[C].witness = true;
        w.settled_in_sync();
        w.start_writers();
        let leader = w.agreed().expect("they agree");
        let other = A + B - leader;
        w.stop(other);
        w.expect(10 * SEC, "it ends", |w| w.hosts[other].hive.is_none());
        w.crash_hive(C);
        w.moment(2 * SEC);
        w.start_hive(other);
        for _ in 0..w.rng.below(40) {
            w.late_frames(other, leader, 300 * MS);
            w.run_for(50 * MS);
        }
        w.start_hive(C);
        w.moment(4 * SEC);
        w.isolate(leader, true, true);
        w.run_for(8 * SEC);
        w.mend();
        w.ends_whole(20 * SEC);
    });
}

/// The last message of a leader may be a confirmation, and its lease may stand on the answer to it.
#[test]
fn nobody_votes_within_a_peer_timeout_of_a_confirmation() {
    execution(3, one_copy, |w| {
        w.settled_in_sync();
        let [leader, voter, _] = w.led_by([A, B, C]);
        w.freeze_hive(leader, 3_600 * SEC);
        w.run_for(450 * MS);
        let (to, life) = (w.running(voter).incarnation, w.running(voter).life);
        let hive = w.running(leader);
        let epoch = hive.seen.leadership.expect("it leads").epoch;
        let (node, incarnation, number) = (hive.me, hive.incarnation, hive.said_number + 1_000);
        let message = Message::Confirm(Confirm { to, epoch, number: 0, needs: None });
        let frame = Box::new(Frame { node, incarnation, number, message });
        w.deliver(voter, life, Input::Frame(frame));
        w.crash_hive(leader);
        w.always(990 * MS, "no other node leads", |w| w.leaders() == 0);
        w.expect(5 * SEC, "another one leads then", |w| w.leaders() == 1);
    });
}

/// Orders and messages take up to a quarter of a second, so votes arrive late.
#[test]
fn x113_busy_machines_elect_a_leader() {
    execution(3, one_copy, |w| {
        w.settled_in_sync();
        let [leader, ..] = w.led_by([A, B, C]);
        let slow = 250 * MS;
        w.hosts.iter_mut().for_each(|host| host.order_delay = slow);
        w.net.weather = Weather { late: 700, late_by: slow, ..Weather::FAIR };
        w.crash_both(leader);
        w.moment(SEC);
        w.start_both(leader);
        w.expect(12 * SEC, "another one leads", |w| w.agreed().is_some());
    });
}
