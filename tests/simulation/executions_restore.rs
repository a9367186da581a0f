//! Executions about data that a file replaces (ELECTION 2.11): everybody takes it, and no election brings the old
//! data back.

use hive_election::{Ask, FirstData, RedisAddr, Verdict};

use crate::executions_sync::one_copy;
use crate::history::Data;
use crate::hosts::REDIS_PORT;
use crate::scenario::{A, B, C, D, execution, plain};
use crate::world::{Config, MS, SEC, World};

const E: usize = 4;
const FILE: RedisAddr = RedisAddr { ip: RedisAddr::FILE, port: REDIS_PORT };

impl World {
    /// A sidecar sends a file with so many keys. Returns its host and its content.
    pub fn file(&mut self, keys: usize) -> (usize, Data) {
        let at = self.hosts.len();
        self.add_host(at);
        (self.hosts[at].ip, self.hosts[at].listed) = (FILE.ip, false);
        self.start_redis(at);
        let mut data = self.all.found();
        (0..keys).for_each(|_| _ = self.all.write(&mut data));
        let redis = &mut self.hosts[at].redis;
        (redis.upstream, redis.data) = (None, data);
        redis.open_backlog(&mut self.rng);
        self.checks.restored = Some(self.all.root(data));
        (at, data)
    }

    fn restore(&mut self, host: usize, file: usize) -> u64 {
        self.in_sync(host);
        let replid = self.hosts[file].redis.replid;
        self.ask(host, Ask::Restore { from: FILE, replid })
    }

    pub fn in_sync(&mut self, host: usize) {
        self.expect(5 * SEC, "its copy is in sync", |w| {
            let hive = w.hosts[host].hive.as_ref();
            hive.and_then(|hive| hive.core.copy().0).is_some_and(|copy| copy.current)
        });
    }

    /// A replica loads a file with this content. Returns at any moment of it.
    fn restoring(&mut self) -> Data {
        self.settled();
        let (file, data) = self.file(10);
        self.restore(B, file);
        self.moment(1_500 * MS);
        data
    }

    /// A replica has loaded a file, and no other node reaches it.
    fn restored_apart(&mut self) {
        self.settled_together();
        let (file, _) = self.file(500);
        let token = self.restore(B, file);
        self.expect(2 * SEC, "it loads", |w| w.hosts[B].redis.loading());
        [A, C].into_iter().for_each(|host| self.part(host, B, true, true));
        self.expect(5 * SEC, "it is loaded", |w| w.verdict(token) == Some(Verdict::Done));
    }

    /// Clients write to the data that the hive has, which may be this by now. Returns the master and its data.
    fn written_meanwhile(&mut self, data: Data) -> (usize, Data) {
        let master = [A, B, C].into_iter().find(|at| self.routes_to(C, *at)).expect("a master");
        self.write_some(C, 20);
        let kept = self.data(master);
        if !self.all.is_prefix(data, kept) {
            self.checks.restored = None;
        }
        (master, kept)
    }

    pub fn restored(&mut self, data: Data) {
        self.expect(10 * SEC, "all have the data of the file", |w| {
            let has = |host: &crate::hosts::Host| w.all.is_prefix(data, host.redis.data);
            w.equal() && w.hosts.iter().filter(|host| host.hive.is_some()).all(has)
        });
    }
}

fn slow(config: &mut Config) {
    config.transfer = (300 * MS, 600 * MS);
    config.load = (300 * MS, 600 * MS);
}

#[test]
fn x56_every_node_takes_the_data_of_the_file_while_clients_write() {
    execution(3, plain, |w| {
        w.settled();
        w.write_some(A, 100);
        let (file, data) = w.file(10);
        let token = w.restore(B, file);
        w.write_some(A, 20);
        w.expect(5 * SEC, "it is loaded", |w| w.verdict(token) == Some(Verdict::Done));
        w.restored(data);
        assert!(w.is_master(B));
        w.write_some(C, 5);
        w.always(3 * SEC, "nothing changes any more", |w| w.is_master(B));
        w.ends_with(5 * SEC, data);
    });
}

/// Two nodes were cut off, elected a leader of their own, and wrote more than the others ever had.
#[test]
fn x57_nodes_that_were_away_take_it_too() {
    execution(5, plain, |w| {
        w.settled();
        for host in [A, B, C] {
            w.part(host, D, true, true);
            w.part(host, E, true, true);
        }
        w.expect(10 * SEC, "two leaders", |w| w.leaders() == 2);
        w.write_some(D, 200);
        w.run_for(2 * SEC);
        // Their leader is replaced, so that they know later epochs too.
        let (old, other) = if w.is_master(D) { (D, E) } else { (E, D) };
        w.crash_hive(old);
        w.expect(5 * SEC, "the other one leads", |w| w.role(other).is_some() && w.leaders() == 2);
        w.start_hive(old);
        w.run_for(2 * SEC);
        let (file, data) = w.file(3);
        w.restore(B, file);
        w.expect(10 * SEC, "it is loaded", |w| w.is_master(B));
        w.moment(2 * SEC);
        w.mend();
        w.restored(data);
        w.ends_with(15 * SEC, data);
    });
}

/// The master dies at any moment of it: the file goes in nevertheless.
#[test]
fn x58_the_master_dies_while_a_replica_loads_the_file() {
    execution(3, slow, |w| {
        let data = w.restoring();
        w.crash_both(A);
        w.expect(20 * SEC, "the others have it", |w| w.equal() && w.is_master(B));
        w.start_both(A);
        w.restored(data);
        w.ends_with(10 * SEC, data);
    });
}

/// The file breaks off before its end: the hive keeps its data.
#[test]
fn x59_a_file_that_breaks_off_changes_nothing() {
    execution(3, slow, |w| {
        w.settled();
        w.write_some(A, 20);
        let kept = w.data(A);
        let (file, _) = w.file(10);
        let token = w.restore(B, file);
        w.moment(250 * MS);
        w.crash_redis(file);
        w.ask(B, Ask::EndRestore);
        w.expect(SEC, "it is answered", |w| w.verdict(token) == Some(Verdict::Failed));
        assert!(w.is_master(A));
        w.always(3 * SEC, "the master stays", |w| w.is_master(A));
        w.ends_with(5 * SEC, kept);
    });
}

/// A sidecar that restarts does not know that its Redis loads a file: what is there of it never wins.
#[test]
fn x65_the_sidecar_of_the_loading_redis_restarts() {
    execution(3, slow, |w| {
        w.settled();
        w.write_some(A, 5);
        let kept = w.data(A);
        let (file, _) = w.file(500);
        w.restore(B, file);
        w.expect(2 * SEC, "it loads", |w| w.hosts[B].redis.loading());
        w.crash_hive(B);
        w.crash_redis(file);
        w.moment(SEC);
        w.start_hive(B);
        w.always(3 * SEC, "the master stays", |w| w.is_master(A));
        w.checks.restored = None;
        w.ends_with(5 * SEC, kept);
    });
}

/// A pause begins at any moment of it. The data of the file is that of the hive by then, or never replaces it.
#[test]
fn x97_a_pause_begins_while_a_file_is_loaded() {
    execution(3, slow, |w| {
        w.settled();
        let (file, _) = w.file(10);
        let token = w.restore(B, file);
        w.moment(1_500 * MS);
        let asked = w.rng.below(3);
        w.ask(asked, Ask::Pause { lasting: None });
        w.run_for(3 * SEC);
        assert!(w.verdict(token).is_some(), "it is answered");
        let taken = w.is_master(B);
        let master = if taken { B } else { A };
        w.write_some(master, 20);
        let kept = w.data(master);
        w.always(3 * SEC, "the master stays", |w| w.is_master(master));
        if !taken {
            w.checks.restored = None;
        }
        w.ask(asked, Ask::Resume);
        w.ends_with(15 * SEC, kept);
    });
}

fn slow_with_quorum(config: &mut Config) {
    slow(config);
    config.quorum = 2;
}

/// The restored copy is cut off from the others until its request has failed. What they wrote meanwhile stays.
#[test]
fn x98_no_leader_takes_the_restored_data_in_time() {
    execution(3, slow_with_quorum, |w| {
        w.restored_apart();
        w.write_some(A, 20);
        let kept = w.data(A);
        w.moment(3 * SEC);
        w.ask(B, Ask::EndRestore);
        w.moment(SEC);
        w.checks.restored = None;
        w.mend();
        w.ends_with(15 * SEC, kept);
    });
}

fn slow_and_in_sync(config: &mut Config) {
    one_copy(config);
    slow(config);
}

impl World {
    /// All copies are equal, and have every acknowledged write of their history: the old one or that of the file.
    pub fn ends_whole_by_itself(&mut self, within: u64) {
        self.stop_writers();
        self.expect(within, "all agree and are equal", |w| w.agreed().is_some() && w.equal());
        let master = self.agreed_master().expect("they agree");
        let lost = self.all.lost_of_own(self.data(master));
        assert_eq!(lost, 0, "acknowledged writes were lost");
    }
}

/// With `--sync-replicas` the file goes in too, and what is acknowledged afterwards is in enough copies.
#[test]
fn x88_a_file_is_restored_with_sync_replicas() {
    execution(3, slow_and_in_sync, |w| {
        w.settled_in_sync();
        let old = w.agreed_master().expect("a master");
        w.start_writers();
        w.run_for(500 * MS);
        let (file, data) = w.file(10);
        let token = w.restore((old + 1) % 3, file);
        w.expect(5 * SEC, "it is loaded", |w| w.verdict(token) == Some(Verdict::Done));
        w.expect(5 * SEC, "its node leads", |w| w.is_master((old + 1) % 3));
        let before = w.all.acknowledged();
        w.expect(5 * SEC, "writes are acknowledged", |w| w.all.acknowledged() > before + 20);
        w.moment(SEC);
        w.crash_both((old + 1) % 3);
        w.moment(2 * SEC);
        w.start_both((old + 1) % 3);
        w.stop_writers();
        w.restored(data);
        w.ends_whole_by_itself(15 * SEC);
    });
}

/// One node after the other dies at any moment of it. Then the hive has the old data or that of the file, and nothing of it that
/// was acknowledged is missing.
#[test]
fn x89_nodes_die_while_a_file_is_restored_with_sync_replicas() {
    execution(3, slow_and_in_sync, |w| {
        w.settled_in_sync();
        let old = w.agreed_master().expect("a master");
        w.start_writers();
        let (file, _) = w.file(10);
        w.restore((old + 1) % 3, file);
        for host in [old + 1, old, old + 2] {
            w.moment(2 * SEC);
            w.crash_both(host % 3);
            w.moment(SEC);
            w.start_both(host % 3);
            w.expect(20 * SEC, "all agree and are equal", |w| w.agreed().is_some() && w.equal());
        }
        w.ends_whole_by_itself(15 * SEC);
    });
}

fn from_backup(config: &mut Config) {
    config.restores = true;
    slow(config);
}

impl World {
    /// The sidecar of this host begins to load a backup into the empty hive.
    fn begin_with(&mut self, host: usize, file: usize) -> u64 {
        let replid = self.hosts[file].redis.replid;
        self.ask(host, Ask::Begin(FirstData::Backup { from: FILE, replid }))
    }
}

/// No empty node leads before the backups were compared. The node that loads one may die at any moment of it.
#[test]
fn x83_an_empty_hive_begins_with_a_backup() {
    execution(3, from_backup, |w| {
        (0..3).for_each(|host| w.start_both(host));
        w.always(12 * SEC, "nobody leads without data", |w| w.leaders() == 0);
        let (file, data) = w.file(50);
        w.begin_with(B, file);
        w.moment(1_500 * MS);
        w.crash_both(B);
        w.moment(SEC);
        w.start_both(B);
        w.run_for(3 * SEC);
        if w.agreed().is_none() {
            w.always(3 * SEC, "nobody leads without data", |w| w.leaders() == 0);
            w.begin_with(B, file);
        }
        w.restored(data);
        w.ends_with(10 * SEC, data);
    });
}

/// All servers have restarted, and one has loaded its data from its disk. The nodes before it in the ranking are empty.
#[test]
fn an_empty_hive_begins_with_data_from_a_disk() {
    execution(3, from_backup, |w| {
        (0..3).for_each(|host| w.start_both(host));
        w.run_for(3 * SEC);
        let (_, data) = w.file(50);
        w.hosts[C].redis.data = data;
        w.always(3 * SEC, "nobody leads without a decision", |w| w.leaders() == 0);
        w.ask(C, Ask::Begin(FirstData::Disk));
        w.restored(data);
        w.ends_with(10 * SEC, data);
    });
}

/// The hive waits for a node that cannot be reached, without a limit, and says what ends that.
#[test]
fn an_empty_hive_names_the_node_whose_backups_it_waits_for() {
    execution(3, from_backup, |w| {
        [A, B].into_iter().for_each(|host| w.part(host, C, true, true));
        [A, B].into_iter().for_each(|host| w.start_both(host));
        w.run_for(15 * SEC);
        let hive = w.hosts[A].hive.as_ref().expect("it runs");
        let text = hive.core.view().waiting.text;
        assert!(text.contains("is silent") && text.contains("remove its address"), "{text}");
    });
}

/// A node with data was cut off and forgotten by DNS. It returns while a backup is loaded, or a moment later: its data stays.
#[test]
fn a_backup_does_not_replace_data() {
    execution(3, from_backup, |w| {
        (0..3).for_each(|host| w.start_both(host));
        w.run_for(3 * SEC);
        (0..3).for_each(|host| _ = w.ask(host, Ask::Begin(FirstData::Nothing)));
        w.expect(10 * SEC, "they begin without data", |w| w.agreed().is_some() && w.equal());
        let old = w.agreed_master().expect("a master");
        w.write_some(old, 100);
        let kept = w.data(old);
        w.hosts[old].listed = false;
        let others = [A, B, C].into_iter().filter(|host| *host != old);
        for host in others.clone() {
            w.part(old, host, true, true);
            w.crash_both(host);
        }
        w.run_for(2 * SEC);
        others.clone().for_each(|host| w.start_both(host));
        w.run_for(5 * SEC);
        let (file, _) = w.file(10);
        w.checks.restored = None;
        w.begin_with(others.clone().next_back().expect("a node"), file);
        w.moment(2 * SEC);
        w.hosts[old].listed = true;
        w.mend();
        w.ends_with(15 * SEC, kept);
    });
}

/// Clients write to the data that the hive has. The node that was to replace it wakes later.
#[test]
fn x114_the_node_that_loads_a_file_is_suspended() {
    execution(3, slow, |w| {
        let data = w.restoring();
        w.freeze_hive(B, 30 * SEC);
        w.run_for(5 * SEC);
        let (master, kept) = w.written_meanwhile(data);
        w.run_for(25 * SEC);
        w.always(3 * SEC, "the master stays", |w| w.is_master(master));
        w.ends_with(15 * SEC, kept);
    });
}

/// The sidecar ends before a leader has taken the restored copy. It returns when clients have written to the present data.
#[test]
fn x115_the_sidecar_beside_the_restored_copy_restarts() {
    execution(3, slow_with_quorum, |w| {
        w.restored_apart();
        w.moment(SEC);
        w.crash_hive(B);
        w.write_some(A, 20);
        let kept = w.data(A);
        w.checks.restored = None;
        w.mend();
        w.moment(3 * SEC);
        w.start_hive(B);
        w.ends_with(15 * SEC, kept);
    });
}

/// The same at any moment of the restore: the hive keeps the data to which clients wrote while the sidecar was away.
#[test]
fn x115_the_restoring_sidecar_restarts_at_any_moment() {
    execution(3, slow, |w| {
        let data = w.restoring();
        w.crash_hive(B);
        w.run_for(3 * SEC);
        let (_, kept) = w.written_meanwhile(data);
        w.start_hive(B);
        w.run_for(3 * SEC);
        w.ends_with(15 * SEC, kept);
    });
}
