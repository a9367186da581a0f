use std::time::Duration;

use hive_election::events::CopySummary;
use hive_election::examples::{election_status, node_id, redis_addr};
use hive_election::{CopyState, HexId, Incarnation, Leadership, Master, WallTime};

use super::*;

fn master(host: u8) -> Master {
    Master {
        addr: redis_addr(host),
        run_id: HexId([host; 20]),
        replid: HexId::NONE,
        lineage: HexId::NONE,
    }
}

/// Another leader, after this master.
pub fn new_leader(host: u8, old_master: Option<u8>) -> NewLeader {
    let (leader, incarnation) = (node_id(host), Incarnation(1));
    NewLeader {
        leadership: Leadership { epoch: Epoch(1), leader, incarnation, master: master(host) },
        previous_master: old_master.map(master),
        planned: false,
        cause: Cause::LeaderSilent,
        duration: Duration::from_millis(60),
    }
}

pub fn event(kind: EventKind, reason: &str) -> Event {
    Event { at: WallTime(0), epoch: Epoch(1), kind, reason: reason.to_owned() }
}

/// A journal with these events, each with its time in milliseconds.
fn journal_with(events: impl IntoIterator<Item = (u64, EventKind)>) -> JournalRecorder {
    let me = node_id(9).ip;
    let mut journal = JournalRecorder::new(Pages::new(String::new()), me, NodeNames::default());
    for (ms, kind) in events {
        journal.record_events(vec![event(kind, "so")], &election_status(1, 1), Time(ms * 1000));
    }
    journal
}

fn kinds(journal: &JournalRecorder) -> Vec<(String, Option<u64>)> {
    journal.last_entries(99).into_iter().map(|entry| (entry.kind, entry.bytes_given_up)).collect()
}

fn served(host: u8, held: Option<u64>) -> EventKind {
    EventKind::ClientsServed { master: redis_addr(host), held_for: held.map(Duration::from_millis) }
}

#[test]
fn the_kind_of_a_change_depends_on_the_master_and_the_plan() {
    let planned = NewLeader { planned: true, cause: Cause::Planned, ..new_leader(2, Some(1)) };
    let journal = journal_with([
        (0, EventKind::FollowedLeader(new_leader(1, None))),
        (1, EventKind::BecameLeader(planned)),
        (2, EventKind::Paused { on: true }),
        (3, EventKind::Paused { on: false }),
        (4, EventKind::SteppedDown { cause: Cause::RedisLost, lost_bytes: None }),
        (5, EventKind::FollowedLeader(new_leader(3, Some(2)))),
        (6, EventKind::BecameLeader(NewLeader { planned: true, ..new_leader(3, Some(3)) })),
    ]);
    let kinds = kinds(&journal).into_iter().map(|(kind, _)| kind).collect::<Vec<_>>();
    let expected = ["follows", "switchover", "paused", "resumed", "resigned", "failover", "leads"];
    assert_eq!(kinds, expected);
}

/// An election as the new leader sees it.
#[test]
fn a_failover_is_recorded_with_its_phases_votes_and_cost() {
    let offer = |host, offset| CopySummary {
        node: node_id(host),
        state: Some(CopyState::Complete),
        offset,
        keys: 7,
        priority: 100,
    };
    let answered = |offset| EventKind::VoteAnswered {
        voter: node_id(3),
        candidate: node_id(2),
        refusal: None,
        copy: Some(offer(3, offset)),
    };
    let mut journal = journal_with([
        (0, EventKind::FollowedLeader(new_leader(1, None))),
        (0, served(1, None)),
        (100, EventKind::LeaderLost { cause: Cause::LeaderSilent }),
        (100, EventKind::Phase(Phase::Campaign)),
        (140, EventKind::Phase(Phase::Vote)),
        (140, EventKind::VotesRequested { copies: vec![offer(2, 900), offer(3, 800)] }),
        (150, answered(900)),
        (150, EventKind::Phase(Phase::Freeze)),
        (155, EventKind::Phase(Phase::Promote)),
        (160, EventKind::BecameLeader(new_leader(2, Some(1)))),
        (161, served(2, Some(11))),
    ]);
    let entry = journal.entries.entries_after(1).pop().expect("an entry");
    assert_eq!((entry.kind.as_str(), entry.cause.as_str()), ("failover", "leader_silent"));
    assert_eq!(
        (entry.from, entry.to),
        (Some(redis_socket_addr(redis_addr(1))), Some(redis_socket_addr(redis_addr(2))))
    );
    assert_eq!((entry.why.as_str(), entry.took_ms, entry.held_us), ("so", Some(60), Some(11_000)));
    let phases: Vec<_> = entry.phases.iter().map(|it| (it.name.as_str(), it.us)).collect();
    let expected = [
        ("ask", 40_000),
        ("consent", 10_000),
        ("freeze", 5_000),
        ("promote", 5_000),
        ("open", 1_000),
    ];
    assert_eq!(phases, expected);
    assert_eq!(entry.offers.iter().map(|it| it.offset).collect::<Vec<_>>(), [900, 900]);
    assert!(entry.votes.len() == 1 && entry.votes[0].granted && entry.votes[0].by == node_id(3).ip);

    let lost = event(EventKind::BytesLost { bytes: 100 }, "");
    journal.record_events(vec![lost], &election_status(1, 1), Time(170_000));
    assert_eq!(journal.last_entries(1)[0].bytes_given_up, Some(100));
    let counters = journal.counters();
    assert_eq!(
        (counters.lost_bytes, counters.failovers.count(), counters.holds.count()),
        (100, 1, 1)
    );
    let changes: Vec<_> = counters.changes.iter().filter(|(.., count)| *count > 0).collect();
    assert_eq!(
        changes,
        [&("follows", Cause::LeaderSilent, 1), &("failover", Cause::LeaderSilent, 1)]
    );
}

/// The estimate at the time of the election did not include writes that no node had heard of.
#[test]
fn lost_bytes_of_a_split_brain_replace_the_estimate() {
    let journal = journal_with([
        (0, EventKind::SteppedDown { cause: Cause::SplitBrain, lost_bytes: Some(2_707) }),
        (1, EventKind::FollowedLeader(new_leader(2, Some(1)))),
        (2, EventKind::BytesLost { bytes: 7 }),
        (3, EventKind::BytesLost { bytes: 2_707 }),
    ]);
    let lost = |kind: &str| (kind.to_owned(), Some(2_707));
    assert_eq!(kinds(&journal), [lost("resigned"), lost("failover")]);
    assert_eq!(journal.counters().lost_bytes, 2_707, "nothing counts twice");
}

/// Nothing of a switchover that was undone is left for the next change, and nothing of a leader that was lost before
/// clients were served.
#[test]
fn an_entry_has_the_phases_of_its_own_change() {
    let journal = journal_with([
        (0, EventKind::BecameLeader(new_leader(1, None))),
        (1, served(1, None)),
        (10, EventKind::Phase(Phase::Prepare)),
        (20, EventKind::Phase(Phase::Hold)),
        (30, EventKind::SwitchoverRolledBack),
        (31, served(1, Some(10))),
        (40, EventKind::LeaderLost { cause: Cause::LeaderSilent }),
        (40, EventKind::Phase(Phase::Campaign)),
        (45, EventKind::FollowedLeader(new_leader(2, Some(1)))),
        (49, EventKind::LeaderLost { cause: Cause::LeaderSilent }),
        (49, EventKind::Phase(Phase::Campaign)),
        (51, EventKind::FollowedLeader(new_leader(3, Some(2)))),
    ]);
    assert_eq!(journal.counters().holds.count(), 1);
    let phases =
        journal.last_entries(9).into_iter().map(|entry| (entry.phases.len(), entry.held_us));
    assert_eq!(phases.collect::<Vec<_>>(), [(1, None), (1, None), (1, None)]);
    assert_eq!(journal.last_entries(1)[0].phases[0].us, 2_000);
}
