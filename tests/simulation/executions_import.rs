//! Executions about a server outside of the hive whose data a replica follows until the cutover (ELECTION 2.12).

use std::time::Duration;

use hive_election::{Ask, RedisAddr, RedisOrder, Verdict};

use crate::executions_sync::{one_copy, two_copies};
use crate::history::Data;
use crate::hosts::REDIS_PORT;
use crate::scenario::{A, B, C, execution, plain};
use crate::world::{Config, MS, SEC, World};

const OLD: RedisAddr = RedisAddr { ip: RedisAddr::FILE, port: REDIS_PORT };

impl World {
    /// Clients write to the old server.
    fn old_writes(&mut self, old: usize, writes: usize) -> Data {
        for _ in 0..writes {
            let redis = &mut self.hosts[old].redis;
            self.all.write(&mut redis.data);
            redis.wrote(100);
        }
        self.feed_all(old);
        self.hosts[old].redis.data
    }

    /// The Redis of this host follows a server with ten keys. Returns the host of that server, and the token.
    fn import(&mut self, host: usize) -> (usize, u64) {
        let (old, _) = self.file(10);
        self.in_sync(host);
        let token = self.ask(host, Ask::Import { from: OLD });
        (old, token)
    }

    fn follows(&mut self, host: usize, data: Data) {
        self.expect(5 * SEC, "it has all data of the old server", |w| {
            w.hosts[host].redis.data == data && !w.hosts[host].redis.loading()
        });
    }

    fn ask_cutover(&mut self, host: usize) -> u64 {
        let replid = self.hosts[host].redis.replid;
        self.ask(host, Ask::Cutover { replid, trial: false })
    }

    fn cut_over(&mut self, host: usize) -> Option<Verdict> {
        let token = self.ask_cutover(host);
        self.expect(SEC, "it is answered", |w| w.verdict(token).is_some());
        self.verdict(token)
    }
}

/// The copy has no rank while it changes, whatever happens in the hive, and the highest one after the cutover.
#[test]
fn x66_a_replica_follows_an_old_server_until_the_cutover() {
    execution(3, plain, |w| {
        w.settled();
        w.write_some(A, 30);
        let (old, token) = w.import(B);
        let data = w.old_writes(old, 200);
        w.follows(B, data);
        w.write_some(A, 5);
        w.always(3 * SEC, "the master stays", |w| w.is_master(A));
        assert_eq!(w.verdict(token), None);
        let data = w.old_writes(old, 20);
        w.follows(B, data);
        w.run_for(300 * MS);
        assert_eq!(w.cut_over(B), Some(Verdict::Done));
        w.expect(SEC, "the copy counts", |w| w.verdict(token) == Some(Verdict::Done));
        w.restored(data);
        assert!(w.is_master(B));
        w.ends_with(5 * SEC, data);
    });
}

/// The old server may be lost by then, so its data stays, also if no leader takes it before the request has failed.
#[test]
fn imported_data_is_not_given_up() {
    let quorum = |config: &mut Config| config.quorum = 2;
    execution(3, quorum, |w| {
        w.settled_together();
        let (old, token) = w.import(B);
        let data = w.old_writes(old, 200);
        w.follows(B, data);
        w.run_for(300 * MS);
        [A, C].into_iter().for_each(|host| w.part(host, B, true, true));
        assert_eq!(w.cut_over(B), Some(Verdict::Done));
        w.expect(SEC, "the copy counts", |w| w.verdict(token) == Some(Verdict::Done));
        w.moment(3 * SEC);
        w.ask(B, Ask::EndRestore);
        w.moment(SEC);
        w.mend();
        w.restored(data);
        w.ends_with(15 * SEC, data);
    });
}

/// With `--sync-replicas` the other replica confirms the writes meanwhile, and the cutover needs no other setting.
#[test]
fn x90_an_import_with_sync_replicas() {
    execution(3, one_copy, |w| {
        w.settled_in_sync();
        let old = w.agreed_master().expect("a master");
        let (busy, other) = ((old + 1) % 3, (old + 2) % 3);
        w.write_some(old, 30);
        let (server, token) = w.import(busy);
        let data = w.old_writes(server, 200);
        w.follows(busy, data);
        w.run_for(SEC);
        let before = w.all.acknowledged();
        w.start_writer(old);
        w.run_for(SEC);
        assert!(w.all.acknowledged() > before + 20, "the hive works");
        w.moment(300 * MS);
        assert_eq!(w.cut_over(busy), Some(Verdict::Done));
        w.expect(SEC, "the copy counts", |w| w.verdict(token) == Some(Verdict::Done));
        w.expect(3 * SEC, "its node leads", |w| w.is_master(busy));
        w.moment(SEC);
        w.crash_both(other);
        w.moment(SEC);
        w.start_both(other);
        w.restored(data);
        w.ends_whole_by_itself(10 * SEC);
    });
}

/// The writes of the hive need both replicas, so none of them can follow another server.
#[test]
fn an_import_does_not_stop_writes() {
    execution(3, two_copies, |w| {
        w.settled_in_sync();
        let old = w.agreed_master().expect("a master");
        w.write_some(old, 30);
        let (_, token) = w.import((old + 1) % 3);
        w.expect(SEC, "it is refused", |w| w.verdict(token) == Some(Verdict::Unfit));
        w.checks.restored = None;
        w.ends_whole(5 * SEC);
    });
}

/// The master dies while a replica follows the old server: the hive goes on with its own data, and can still take over.
#[test]
fn x67_the_master_dies_during_an_import() {
    execution(3, plain, |w| {
        w.settled();
        w.write_some(A, 30);
        let kept = w.data(A);
        let (old, _) = w.import(B);
        let data = w.old_writes(old, 200);
        w.follows(B, data);
        w.moment(SEC);
        w.crash_both(A);
        w.expect(10 * SEC, "C leads with the data of the hive", |w| w.is_master(C));
        assert!(w.all.is_prefix(kept, w.data(C)));
        w.start_both(A);
        w.run_for(5 * SEC);
        assert!(w.is_master(C) && w.hosts[B].redis.data == data, "B still follows the old server");
        assert_eq!(w.cut_over(B), Some(Verdict::Done));
        w.restored(data);
        w.ends_with(10 * SEC, data);
    });
}

/// The import ends without a cutover, after the old server has died or because somebody wants that.
#[test]
fn x68_an_import_that_ends_early_changes_nothing() {
    execution(3, plain, |w| {
        w.settled();
        w.write_some(A, 30);
        let kept = w.data(A);
        let (old, token) = w.import(B);
        let data = w.old_writes(old, 200);
        w.follows(B, data);
        w.checks.restored = None;
        w.moment(SEC);
        w.crash_redis(old);
        w.moment(SEC);
        w.ask(B, Ask::EndRestore);
        w.expect(SEC, "it is answered", |w| w.verdict(token) == Some(Verdict::Failed));
        w.always(3 * SEC, "the master stays", |w| w.is_master(A));
        w.ends_with(5 * SEC, kept);
        assert_eq!(w.cut_over(B), Some(Verdict::Conflict));
    });
}

/// With two nodes the other one has the only copy of the old data. If it is lost, an empty Redis does not replace what
/// the hive is about to import.
#[test]
fn x69_two_nodes_and_the_master_dies_during_an_import() {
    execution(2, plain, |w| {
        w.settled();
        let (old, _) = w.import(B);
        let data = w.old_writes(old, 200);
        w.follows(B, data);
        w.moment(SEC);
        w.crash_both(A);
        w.run_for(2 * SEC);
        assert_eq!(w.cut_over(B), Some(Verdict::Done));
        w.expect(10 * SEC, "B leads", |w| w.is_master(B));
        w.start_both(A);
        w.restored(data);
        w.ends_with(10 * SEC, data);
    });
}

fn quorum(config: &mut Config) {
    config.quorum = 2;
}

impl World {
    /// Three nodes, and B has all data of the old server.
    fn about_to_cut_over(&mut self) -> Data {
        self.settled_together();
        self.write_some(A, 30);
        let (old, _) = self.import(B);
        let data = self.old_writes(old, 200);
        self.follows(B, data);
        self.run_for(SEC);
        data
    }
}

/// Writers of the old server wait for this, so it takes no election.
#[test]
fn x80_the_cutover_takes_milliseconds() {
    for tune in [plain, quorum] {
        execution(3, tune, |w| {
            let data = w.about_to_cut_over();
            let claims = w.checks.claims;
            w.ask_cutover(B);
            w.expect(60 * MS, "B is the master", |w| w.is_master(B));
            assert_eq!(w.checks.claims, claims, "nobody requests votes");
            w.restored(data);
            w.ends_with(5 * SEC, data);
        });
    }
}

/// The node with the only copy of the old data dies at any moment of the cutover: the hive has one data set afterwards.
#[test]
fn x81_the_importing_node_dies_in_the_cutover() {
    for tune in [plain, quorum] {
        execution(3, tune, |w| {
            w.about_to_cut_over();
            w.ask_cutover(B);
            w.moment(60 * MS);
            w.crash_both(B);
            w.expect(10 * SEC, "another node leads", |w| w.is_master(A) || w.is_master(C));
            w.start_both(B);
            w.expect(10 * SEC, "all have the same data", |w| w.agreed().is_some() && w.equal());
        });
    }
}

/// The master dies, or is cut off from the importing node, at any moment of the cutover.
#[test]
fn x82_the_master_is_lost_in_the_cutover() {
    for tune in [plain, quorum] {
        execution(3, tune, |w| {
            let data = w.about_to_cut_over();
            w.ask_cutover(B);
            w.moment(40 * MS);
            w.crash_both(A);
            w.expect(10 * SEC, "B leads", |w| w.is_master(B));
            w.start_both(A);
            w.restored(data);
            w.ends_with(10 * SEC, data);
        });
        execution(3, tune, |w| {
            let data = w.about_to_cut_over();
            w.ask_cutover(B);
            w.moment(40 * MS);
            w.part(A, B, true, true);
            w.run_for(3 * SEC);
            w.mend();
            w.restored(data);
            w.ends_with(15 * SEC, data);
        });
    }
}

/// Another hive takes over the data of this one (2.14). No node becomes master then, whatever dies, until people end the pause.
/// The hive takes its data back while a node is away. That one returns in a later pause, and still knows the handover.
#[test]
fn a_handover_of_an_earlier_pause_is_forgotten() {
    execution(3, plain, |w| {
        w.settled_together();
        w.write_some(A, 30);
        w.run_for(SEC);
        w.meddle(A, RedisOrder::Follow(RedisAddr::HANDED_OVER));
        w.run_for(3 * SEC);
        w.isolate(C, true, true);
        w.run_for(3 * SEC);
        w.ask(B, Ask::TakeBack);
        w.expect(10 * SEC, "a node leads", |w| [A, B].iter().any(|at| w.is_master(*at)));
        w.run_for(SEC);
        w.ask(B, Ask::Pause { lasting: None });
        w.run_for(SEC);
        w.mend();
        w.run_for(3 * SEC);
        let knows = |host: usize| {
            let hive = w.hosts[host].hive.as_ref().expect("it runs");
            (hive.core.view().paused, hive.core.view().handed_over)
        };
        assert_eq!([A, B, C].map(knows), [(true, false); 3]);
    });
}

#[test]
fn x85_a_hive_whose_data_is_taken_over_elects_no_master() {
    for tune in [plain, quorum] {
        execution(3, tune, |w| {
            w.settled_together();
            w.write_some(A, 30);
            w.run_for(SEC);
            let kept = w.data(A);
            w.meddle(A, RedisOrder::Follow(RedisAddr::HANDED_OVER));
            w.moment(SEC);
            w.crash_hive(C);
            w.run_for(100 * MS);
            w.always(5 * SEC, "nobody is master", |w| ![A, B, C].iter().any(|at| w.is_master(*at)));
            w.start_hive(C);
            w.run_for(5 * SEC);
            // The Redis that shows it may be away, and then others restart.
            w.crash_both(A);
            w.run_for(3 * SEC);
            w.crash_hive(C);
            w.start_hive(C);
            w.run_for(3 * SEC);
            for ask in [Ask::Resume, Ask::Pause { lasting: Some(Duration::from_secs(1)) }] {
                let token = w.ask(C, ask);
                w.expect(SEC, "refused", |w| w.verdict(token) == Some(Verdict::Conflict));
            }
            w.ask(B, Ask::TakeBack);
            w.expect(10 * SEC, "a node leads with the data", |w| {
                [A, B, C].iter().any(|at| w.is_master(*at) && w.data(*at) == kept)
            });
            w.always(3 * SEC, "the pause does not return", |w| {
                !w.hosts.iter().filter_map(|it| it.hive.as_ref()).any(|it| it.core.view().paused)
            });
        });
    }
}
