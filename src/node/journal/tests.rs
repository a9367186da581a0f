use std::time::Duration;

use hive_election::events::Offer;
use hive_election::examples::{id_of, redis, view};
use hive_election::{CopyState, Id, Incarnation, Leadership, Master, Wall};

use super::*;

fn master(host: u8) -> Master {
    Master { addr: redis(host), run_id: Id([host; 20]), replid: Id::NONE, root: Id::NONE }
}

/// Another leader, after this master.
pub fn new(host: u8, before: Option<u8>) -> NewLeader {
    let (leader, incarnation) = (id_of(host), Incarnation(1));
    NewLeader {
        leadership: Leadership { epoch: Epoch(1), leader, incarnation, master: master(host) },
        before: before.map(master),
        planned: false,
        cause: Cause::Silent,
        took: Duration::from_millis(60),
    }
}

pub fn event(kind: EventKind, reason: &str) -> Event {
    Event { at: Wall(0), epoch: Epoch(1), kind, reason: reason.to_owned() }
}

/// A journal with these events, each with its time in milliseconds.
fn journal(events: impl IntoIterator<Item = (u64, EventKind)>) -> Journal {
    let me = id_of(9).ip;
    let mut journal = Journal::new(Pages::new(String::new()), me, Names::default());
    for (ms, kind) in events {
        journal.write(vec![event(kind, "so")], &view(1, 1), Time(ms * 1000));
    }
    journal
}

fn kinds(journal: &Journal) -> Vec<(String, Option<u64>)> {
    journal.last(99).into_iter().map(|entry| (entry.kind, entry.bytes_given_up)).collect()
}

fn served(host: u8, held: Option<u64>) -> EventKind {
    EventKind::ClientsServed { master: redis(host), held: held.map(Duration::from_millis) }
}

#[test]
fn the_kind_of_a_change_depends_on_the_master_and_the_plan() {
    let planned = NewLeader { planned: true, cause: Cause::Planned, ..new(2, Some(1)) };
    let journal = journal([
        (0, EventKind::Follows(new(1, None))),
        (1, EventKind::Leads(planned)),
        (2, EventKind::Paused { on: true }),
        (3, EventKind::Paused { on: false }),
        (4, EventKind::SteppedDown { cause: Cause::Redis, discards: None }),
        (5, EventKind::Follows(new(3, Some(2)))),
        (6, EventKind::Leads(NewLeader { planned: true, ..new(3, Some(3)) })),
    ]);
    let kinds = kinds(&journal).into_iter().map(|(kind, _)| kind).collect::<Vec<_>>();
    let expected = ["follows", "switchover", "paused", "resumed", "resigned", "failover", "leads"];
    assert_eq!(kinds, expected);
}

/// An election as the new leader sees it.
#[test]
fn a_failover_is_told_with_its_phases_votes_and_cost() {
    let offer = |host, offset| Offer {
        node: id_of(host),
        state: Some(CopyState::Complete),
        offset,
        keys: 7,
        priority: 100,
    };
    let answered = |offset| EventKind::Answered {
        by: id_of(3),
        to: id_of(2),
        refusal: None,
        offer: Some(offer(3, offset)),
    };
    let mut journal = journal([
        (0, EventKind::Follows(new(1, None))),
        (0, served(1, None)),
        (100, EventKind::LeaderLost { cause: Cause::Silent }),
        (100, EventKind::Phase(Phase::Ask)),
        (140, EventKind::Phase(Phase::Consent)),
        (140, EventKind::VotesRequested { offers: vec![offer(2, 900), offer(3, 800)] }),
        (150, answered(900)),
        (150, EventKind::Phase(Phase::Freeze)),
        (155, EventKind::Phase(Phase::Promote)),
        (160, EventKind::Leads(new(2, Some(1)))),
        (161, served(2, Some(11))),
    ]);
    let told = journal.pages.after(1).pop().expect("an entry");
    assert_eq!((told.kind.as_str(), told.cause.as_str()), ("failover", "leader_silent"));
    assert_eq!((told.from, told.to), (Some(socket(redis(1))), Some(socket(redis(2)))));
    assert_eq!((told.why.as_str(), told.took_ms, told.held_us), ("so", Some(60), Some(11_000)));
    let phases: Vec<_> = told.phases.iter().map(|it| (it.name.as_str(), it.us)).collect();
    let expected = [
        ("ask", 40_000),
        ("consent", 10_000),
        ("freeze", 5_000),
        ("promote", 5_000),
        ("open", 1_000),
    ];
    assert_eq!(phases, expected);
    assert_eq!(told.offers.iter().map(|it| it.offset).collect::<Vec<_>>(), [900, 900]);
    assert!(told.votes.len() == 1 && told.votes[0].granted && told.votes[0].by == id_of(3).ip);

    let lost = event(EventKind::BytesLost { bytes: 100 }, "");
    journal.write(vec![lost], &view(1, 1), Time(170_000));
    assert_eq!(journal.last(1)[0].bytes_given_up, Some(100));
    let counted = journal.counts();
    assert_eq!((counted.given_up, counted.failovers.count(), counted.holds.count()), (100, 1, 1));
    let changes: Vec<_> = counted.changes.iter().filter(|(.., count)| *count > 0).collect();
    assert_eq!(changes, [&("follows", Cause::Silent, 1), &("failover", Cause::Silent, 1)]);
}

/// The estimate at the time of the election did not include writes that no node had heard of.
#[test]
fn what_two_leaders_found_out_replaces_the_estimate() {
    let journal = journal([
        (0, EventKind::SteppedDown { cause: Cause::Rivals, discards: Some(2_707) }),
        (1, EventKind::Follows(new(2, Some(1)))),
        (2, EventKind::BytesLost { bytes: 7 }),
        (3, EventKind::BytesLost { bytes: 2_707 }),
    ]);
    let lost = |kind: &str| (kind.to_owned(), Some(2_707));
    assert_eq!(kinds(&journal), [lost("resigned"), lost("failover")]);
    assert_eq!(journal.counts().given_up, 2_707, "nothing counts twice");
}

/// Nothing of a switchover that was undone is left for the next change, and nothing of a leader that was lost before
/// clients were served.
#[test]
fn an_entry_has_the_phases_of_its_own_change() {
    let journal = journal([
        (0, EventKind::Leads(new(1, None))),
        (1, served(1, None)),
        (10, EventKind::Phase(Phase::Prepare)),
        (20, EventKind::Phase(Phase::Hold)),
        (30, EventKind::SwitchoverUndone),
        (31, served(1, Some(10))),
        (40, EventKind::LeaderLost { cause: Cause::Silent }),
        (40, EventKind::Phase(Phase::Ask)),
        (45, EventKind::Follows(new(2, Some(1)))),
        (49, EventKind::LeaderLost { cause: Cause::Silent }),
        (49, EventKind::Phase(Phase::Ask)),
        (51, EventKind::Follows(new(3, Some(2)))),
    ]);
    assert_eq!(journal.counts().holds.count(), 1);
    let phases = journal.last(9).into_iter().map(|entry| (entry.phases.len(), entry.held_us));
    assert_eq!(phases.collect::<Vec<_>>(), [(1, None), (1, None), (1, None)]);
    assert_eq!(journal.last(1)[0].phases[0].us, 2_000);
}
