use hive_status::Diagnosis;
use hive_status::journal::Phase;
use hive_status::problem::{Code, Problem, by_cause};

use super::super::changes::epochs;
use super::*;

fn status() -> Status {
    let json = include_str!("../../../../tests/support/status.json");
    serde_json::from_str(json).expect("the example is a status")
}

fn addr(host: u8) -> Option<SocketAddr> {
    Some(SocketAddr::from(([10, 0, 0, host], 6379)))
}

fn change(epoch: u64, kind: &str, from: u8, to: u8) -> Transition {
    Transition {
        epoch,
        at: format!("2026-11-21T06:00:0{epoch}.000Z"),
        kind: kind.to_owned(),
        from: addr(from),
        to: addr(to),
        leader: Some([10, 0, 0, to].into()),
        took_ms: Some(12),
        ..Transition::default()
    }
}

fn failover() -> Transition {
    Transition {
        cause: "leader_silent".to_owned(),
        why: "10.0.0.3:6390 is silent or gone".to_owned(),
        held_us: Some(30_500),
        bytes_given_up: Some(120),
        phases: vec![
            Phase { name: "ask".to_owned(), us: 40_000 },
            Phase { name: "promote".to_owned(), us: 5_000 },
        ],
        offers: vec![Offer {
            node: [10, 0, 0, 1].into(),
            state: Some("complete".to_owned()),
            offset: 99,
            keys: 7,
            priority: 100,
        }],
        votes: vec![Vote {
            by: [10, 0, 0, 2].into(),
            to: [10, 0, 0, 1].into(),
            epoch: 7,
            granted: true,
            why: String::new(),
        }],
        ..change(7, "failover", 3, 1)
    }
}

#[test]
fn copies_of_writes_are_told_with_the_last_wait() {
    let why = "10.0.0.2 does not answer".to_owned();
    let last_wait = Some(CopyWait { since: "6:00".to_owned(), until: None, why });
    let (needed, in_force, confirm_us) = (1, true, Some(700));
    let sync = SyncStatus { needed, in_force, confirm_us, last_wait, ..SyncStatus::default() };
    assert_eq!(
        copies(&sync),
        "A write is acknowledged when 1 replica has it; 0 confirm writes now, the last time in 0.7 ms. \
         Writes have waited since 6:00: 10.0.0.2 does not answer."
    );
    assert!(copies(&SyncStatus::default()).contains("not yet in force"));
}

#[test]
fn a_failover_is_told_in_sentences() {
    let text = explain(&status(), &[failover()], None).expect("it is known");
    assert_eq!(
        text,
        "The master is 10.0.0.1:6379 since 2026-11-21T06:00:07.000Z, epoch 7 (asked\n\
         10.0.0.2).\n\
         Epoch 7 began with a failover (unplanned) at 2026-11-21T06:00:07.000Z: the\n\
         master moved from 10.0.0.3:6379 to 10.0.0.1:6379. The leader is 10.0.0.1.\n\
         Why: 10.0.0.3:6390 is silent or gone.\n\
         Candidates: 10.0.0.1 with a complete copy, offset 99, 7 keys, priority 100.\n\
         10.0.0.2 voted for 10.0.0.1 in epoch 7.\n\
         It took 45.0 ms (asking for reachable nodes 40.0 ms, promoting Redis 5.0 ms).\n\
         Clients of this node waited for 30.5 ms.\n\
         Lost: 120 bytes that the old master had reported and the new one does not have.\n"
    );
}

#[test]
fn without_a_master_the_reason_comes_first() {
    let mut status = status();
    status.master = None;
    let quorum = Problem::new(Code::NoQuorum, &[&"10.0.0.2", &"only 1 node is reachable"]);
    let found = by_cause(vec![Problem::new(Code::NoLeader, &[]), quorum]);
    status.diagnosis = found.iter().map(Diagnosis::from).collect();
    let text = explain(&status, &[failover()], None).expect("it is known").replace('\n', " ");
    let first = "10.0.0.2 knows no master now: 10.0.0.2 cannot lead without a quorum: only 1 node is \
                 reachable. What to do: restore the missing nodes";
    assert!(text.starts_with(first), "{text}");
}

#[test]
fn who_requested_a_planned_change_is_told() {
    let requested = |epoch, cause: &str, reason: &str| Transition {
        cause: cause.to_owned(),
        reason: reason.to_owned(),
        ..change(epoch, REQUESTED, 1, 1)
    };
    let all = [
        change(7, "switchover", 3, 1),
        requested(7, "", "Bob at 10.0.0.8 requested a pause of failovers: paused"),
        requested(7, "planned", "Ada at 10.0.0.9 requested a switchover: 10.0.0.1 leads"),
        change(8, "switchover", 1, 3),
    ];
    let text = |epoch| explain(&status(), &all, Some(epoch)).expect("it is known");
    assert!(text(7).contains("\nAda at 10.0.0.9 requested a switchover: 10.0.0.1 leads.\n"));
    assert!(!text(7).contains("Bob") && !text(8).contains("requested"));
}

/// From the journals of several nodes, in any order.
#[test]
fn who_began_and_who_ended_a_pause_or_an_import_is_told() {
    let requested = |second, request: &str, reason: &str| Transition {
        request: request.to_owned(),
        reason: reason.to_owned(),
        ..change(second, REQUESTED, 1, 1)
    };
    let ada = requested(8, "pause", "Ada at 10.0.0.9 requested a pause of failovers: done");
    let bob = requested(9, "resume", "Bob at 10.0.0.8 requested the end of the pause: done");
    let old = requested(2, "resume", "Eve at 10.0.0.7 requested the end of the pause: done");
    let text = |all: &[&Transition]| {
        let all: Vec<_> = all.iter().map(|it| (*it).clone()).chain([failover()]).collect();
        explain(&status(), &all, None).expect("it is known")
    };
    let both = text(&[&bob, &old, &ada]);
    let (paused, resumed) = (both.find("Z: Ada at"), both.find("Z: Bob at"));
    assert!(paused.is_some() && paused < resumed && !both.contains("Eve"), "{both}");
    let one = text(&[&old, &ada]);
    assert!(one.contains("Z: Ada at 10.0.0.9 requested") && !one.contains("Eve"), "{one}");
    let begun = requested(3, "import", "Ada at 10.0.0.9 began to import old:6379");
    let aborted = requested(4, "import-abort", "Bob at 10.0.0.8 aborted the import of old:6379");
    let both = text(&[&aborted, &begun]);
    let (begun, aborted) = (both.find("Z: Ada at"), both.find("Z: Bob at"));
    assert!(begun.is_some() && begun < aborted, "{both}");
}

/// Only the node that has the new data has the entry, with numbers of its own.
#[test]
fn who_restored_is_told_by_every_node() {
    let restored = Transition {
        seq: 1,
        reason: "Ada at 10.0.0.9 restored dump.rdb: 7 keys".to_owned(),
        ..change(7, "restored", 3, 1)
    };
    let all = [Transition { seq: 40, ..failover() }, restored, change(5, "restored", 3, 1)];
    let text = explain(&status(), &all, None).expect("it is known");
    assert!(text.contains("\nRestored: Ada at 10.0.0.9 restored dump.rdb: 7 keys.\n"), "{text}");
    // This node started after that.
    let late = [change(9, "leads", 1, 1), all[1].clone()];
    let known = |epoch| explain(&status(), &late, epoch).expect("it is known").contains("Ada");
    assert!(known(None) && !known(Some(9)));
}

#[test]
fn nodes_that_could_not_be_asked_are_named() {
    assert_eq!(unheard(&status(), &[]), "");
    let text = unheard(&status(), &[[10, 0, 0, 1].into()]);
    assert!(text.starts_with("Not included: requests to 10.0.0.1, whose"), "{text}");
}

#[test]
fn the_last_move_is_told_unless_an_epoch_is_named() {
    let all = [change(5, "switchover", 1, 2), failover(), change(8, "leads", 1, 1)];
    let told = |epoch| chosen(&all, epoch).map(|it| it.epoch);
    assert_eq!(told(None), Some(7));
    assert_eq!(told(Some(8)), Some(8));
    assert_eq!(told(Some(5)), Some(5));
    assert_eq!(told(Some(6)), None);
    assert_eq!(epochs(&all), "epochs 5 to 8");
    assert_eq!(epochs(&all[..1]), "epoch 5");
    let text = explain(&status(), &all, Some(8)).expect("it is known").replace('\n', " ");
    assert!(text.contains("with the same master, 10.0.0.1:6379"), "{text}");
    assert!(text.contains("master is 10.0.0.1:6379 since 2026-11-21T06:00:07.000Z"), "{text}");
    let split = Transition {
        cause: "two_leaders".to_owned(),
        reason: "10.0.0.3:6390 stepped down: continuing in a new epoch".to_owned(),
        bytes_given_up: Some(2_707),
        ..change(9, "leads", 1, 1)
    };
    let text = explain(&status(), &[failover(), split], None).expect("it is known");
    assert!(text.contains("Why: 10.0.0.3:6390 stepped down: "), "{text}");
    assert!(text.contains("Lost: 2707 bytes that only the other leader had."), "{text}");
    let resigned = Transition { kind: "resigned".to_owned(), ..change(9, "", 1, 1) };
    assert_eq!(chosen(&[resigned], None), None);
}

#[test]
fn what_comes_from_elsewhere_steers_no_terminal() {
    let odd = Transition { why: "\x1b[2J".to_owned(), ..failover() };
    let text = explain(&status(), &[odd], None).expect("it is known");
    assert!(!text.contains('\x1b') && text.lines().all(|line| line.chars().count() <= WIDTH));
}
