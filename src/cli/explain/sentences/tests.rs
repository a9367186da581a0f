use hive_status::Diagnosis;
use hive_status::journal::TransitionPhase;
use hive_status::problem::{Code, Problem, sort_by_cause};

use super::super::changes::format_epoch_range;
use super::*;

fn example_status() -> Status {
    let json = include_str!("../../../../tests/support/status.json");
    serde_json::from_str(json).expect("the example is a status")
}

fn addr(host: u8) -> Option<SocketAddr> {
    Some(SocketAddr::from(([10, 0, 0, host], 6379)))
}

fn transition(epoch: u64, kind: &str, from: u8, to: u8) -> Transition {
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
            TransitionPhase { name: "ask".to_owned(), us: 40_000 },
            TransitionPhase { name: "promote".to_owned(), us: 5_000 },
        ],
        offers: vec![CandidateCopy {
            node: [10, 0, 0, 1].into(),
            state: Some("complete".to_owned()),
            offset: 99,
            keys: 7,
            priority: 100,
        }],
        votes: vec![VoteRecord {
            by: [10, 0, 0, 2].into(),
            to: [10, 0, 0, 1].into(),
            epoch: 7,
            granted: true,
            why: String::new(),
        }],
        ..transition(7, "failover", 3, 1)
    }
}

#[test]
fn sync_replicas_are_described_with_the_last_wait() {
    let reason = "10.0.0.2 does not answer".to_owned();
    let last_wait = Some(SyncWait { since: "6:00".to_owned(), until: None, why: reason });
    let (needed, in_force, confirm_us) = (1, true, Some(700));
    let sync = SyncReplicasStatus {
        needed,
        in_force,
        confirm_us,
        last_wait,
        ..SyncReplicasStatus::default()
    };
    assert_eq!(
        describe_sync_replicas(&sync),
        "A write is acknowledged when 1 replica has it; 0 confirm writes now, the last time in 0.7 ms. \
         Writes have waited since 6:00: 10.0.0.2 does not answer."
    );
    assert!(describe_sync_replicas(&SyncReplicasStatus::default()).contains("not yet in force"));
}

#[test]
fn a_failover_is_explained_in_sentences() {
    let text = explain_change(&example_status(), &[failover()], None).expect("it is known");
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
    let mut status = example_status();
    status.master = None;
    let quorum = Problem::new(Code::NoQuorum, &[&"10.0.0.2", &"only 1 node is reachable"]);
    let diagnoses = sort_by_cause(vec![Problem::new(Code::NoLeader, &[]), quorum]);
    status.diagnosis = diagnoses.iter().map(Diagnosis::from).collect();
    let text =
        explain_change(&status, &[failover()], None).expect("it is known").replace('\n', " ");
    let first = "10.0.0.2 knows no master now: 10.0.0.2 cannot lead without a quorum: only 1 node is \
                 reachable. What to do: restore the missing nodes";
    assert!(text.starts_with(first), "{text}");
}

#[test]
fn the_requester_of_a_switchover_is_named() {
    let requested = |epoch, cause: &str, reason: &str| Transition {
        cause: cause.to_owned(),
        reason: reason.to_owned(),
        ..transition(epoch, KIND_REQUESTED, 1, 1)
    };
    let journal = [
        transition(7, "switchover", 3, 1),
        requested(7, "", "Bob at 10.0.0.8 requested a pause of failovers: paused"),
        requested(7, "planned", "Ada at 10.0.0.9 requested a switchover: 10.0.0.1 leads"),
        transition(8, "switchover", 1, 3),
    ];
    let text =
        |epoch| explain_change(&example_status(), &journal, Some(epoch)).expect("it is known");
    assert!(text(7).contains("\nAda at 10.0.0.9 requested a switchover: 10.0.0.1 leads.\n"));
    assert!(!text(7).contains("Bob") && !text(8).contains("requested"));
}

/// From the journals of several nodes, in any order.
#[test]
fn requesters_of_start_and_end_of_a_pause_or_import_are_named() {
    let requested = |second, request: &str, reason: &str| Transition {
        request: request.to_owned(),
        reason: reason.to_owned(),
        ..transition(second, KIND_REQUESTED, 1, 1)
    };
    let ada = requested(8, "pause", "Ada at 10.0.0.9 requested a pause of failovers: done");
    let bob = requested(9, "resume", "Bob at 10.0.0.8 requested the end of the pause: done");
    let old = requested(2, "resume", "Eve at 10.0.0.7 requested the end of the pause: done");
    let text = |journal: &[&Transition]| {
        let journal: Vec<_> = journal.iter().map(|it| (*it).clone()).chain([failover()]).collect();
        explain_change(&example_status(), &journal, None).expect("it is known")
    };
    let both = text(&[&bob, &old, &ada]);
    let (paused, resumed) = (both.find("Z: Ada at"), both.find("Z: Bob at"));
    assert!(paused.is_some() && paused < resumed && !both.contains("Eve"), "{both}");
    let one = text(&[&old, &ada]);
    assert!(one.contains("Z: Ada at 10.0.0.9 requested") && !one.contains("Eve"), "{one}");
    let started = requested(3, "import", "Ada at 10.0.0.9 began to import old:6379");
    let aborted = requested(4, "import-abort", "Bob at 10.0.0.8 aborted the import of old:6379");
    let both = text(&[&aborted, &started]);
    let (started, aborted) = (both.find("Z: Ada at"), both.find("Z: Bob at"));
    assert!(started.is_some() && started < aborted, "{both}");
}

/// Only the node that has the new data has the entry, with numbers of its own.
#[test]
fn every_node_names_the_requester_of_a_restore() {
    let restored = Transition {
        seq: 1,
        reason: "Ada at 10.0.0.9 restored dump.rdb: 7 keys".to_owned(),
        ..transition(7, "restored", 3, 1)
    };
    let journal = [Transition { seq: 40, ..failover() }, restored, transition(5, "restored", 3, 1)];
    let text = explain_change(&example_status(), &journal, None).expect("it is known");
    assert!(text.contains("\nRestored: Ada at 10.0.0.9 restored dump.rdb: 7 keys.\n"), "{text}");
    // This node started after that.
    let late_journal = [transition(9, "leads", 1, 1), journal[1].clone()];
    let names_requester = |epoch| {
        explain_change(&example_status(), &late_journal, epoch)
            .expect("it is known")
            .contains("Ada")
    };
    assert!(names_requester(None) && !names_requester(Some(9)));
}

#[test]
fn nodes_that_could_not_be_asked_are_named() {
    assert_eq!(describe_silent_nodes(&example_status(), &[]), "");
    let text = describe_silent_nodes(&example_status(), &[[10, 0, 0, 1].into()]);
    assert!(text.starts_with("Not included: requests to 10.0.0.1, whose"), "{text}");
}

#[test]
fn the_last_master_change_is_explained_unless_an_epoch_is_named() {
    let journal = [transition(5, "switchover", 1, 2), failover(), transition(8, "leads", 1, 1)];
    let selected_epoch = |epoch| select_transition(&journal, epoch).map(|it| it.epoch);
    assert_eq!(selected_epoch(None), Some(7));
    assert_eq!(selected_epoch(Some(8)), Some(8));
    assert_eq!(selected_epoch(Some(5)), Some(5));
    assert_eq!(selected_epoch(Some(6)), None);
    assert_eq!(format_epoch_range(&journal), "epochs 5 to 8");
    assert_eq!(format_epoch_range(&journal[..1]), "epoch 5");
    let text = explain_change(&example_status(), &journal, Some(8))
        .expect("it is known")
        .replace('\n', " ");
    assert!(text.contains("with the same master, 10.0.0.1:6379"), "{text}");
    assert!(text.contains("master is 10.0.0.1:6379 since 2026-11-21T06:00:07.000Z"), "{text}");
    let split = Transition {
        cause: "two_leaders".to_owned(),
        reason: "10.0.0.3:6390 stepped down: continuing in a new epoch".to_owned(),
        bytes_given_up: Some(2_707),
        ..transition(9, "leads", 1, 1)
    };
    let text = explain_change(&example_status(), &[failover(), split], None).expect("it is known");
    assert!(text.contains("Why: 10.0.0.3:6390 stepped down: "), "{text}");
    assert!(text.contains("Lost: 2707 bytes that only the other leader had."), "{text}");
    let stepped_down = Transition { kind: "resigned".to_owned(), ..transition(9, "", 1, 1) };
    assert_eq!(select_transition(&[stepped_down], None), None);
}

#[test]
fn control_characters_from_a_node_are_removed() {
    let hostile = Transition { why: "\x1b[2J".to_owned(), ..failover() };
    let text = explain_change(&example_status(), &[hostile], None).expect("it is known");
    assert!(
        !text.contains('\x1b') && text.lines().all(|line| line.chars().count() <= DEFAULT_WIDTH)
    );
}
