//! An exhaustive model of docs/internals/safety.md. It is written from that page and not from the
//! program, so that it is a second opinion. Read `rules.rs` beside the page.
//!
//! `cargo test -p hive-safety-model -- --nocapture --test-threads=1` prints the number of states of
//! each search, and each counterexample. `--include-ignored` adds the long searches.

mod changes;
mod check;
mod replication;
mod rules;
mod state;

use changes::Change;
use check::{Goal, find, play};
use replication::Replication::{Fenced, Supervised, Unfenced};
use rules::Rule::{self, *};
use rules::Step::*;
use state::{Hive, Member, NEW_K, State};

const fn hive<const D: usize>(k: u8, change: Change) -> Hive<D> {
    Hive {
        k,
        epochs: 2,
        other_writes: 0,
        losses: Some(1),
        failed_elections: false,
        replication: Supervised,
        change,
        without: None,
    }
}

// A rule is switched off within bounds that a test also searches with all rules, so that the
// counterexample is due to that rule.
const THREE: Hive<3> = Hive { epochs: 3, losses: None, ..hive(1, Change::None) };
const THREE_FAILING: Hive<3> = Hive { epochs: 2, other_writes: 1, failed_elections: true, ..THREE };
const FENCED: Hive<3> = Hive { replication: Fenced, ..hive(1, Change::None) };
const UNFENCED: Hive<3> = Hive { replication: Unfenced, ..FENCED };
const FIVE: Hive<5> = Hive { epochs: 3, ..hive(2, Change::None) };
const RAISE_K: Hive<5> = Hive { losses: Some(2), ..hive(1, Change::K(2)) };
const LOWER_K: Hive<5> = Hive { losses: Some(2), ..hive(2, Change::K(1)) };
const ADD: Hive<4> = hive(1, Change::Add(1));
const REMOVE: Hive<4> = hive(1, Change::Remove(1));

fn loses_w<const D: usize>(hive: &Hive<D>, state: &State<D>) -> bool {
    hive.loss(state).is_some()
}

/// The model keeps one stream of writes for each epoch, so no epoch may begin twice either.
fn assert_safe_from<const D: usize>(hive: Hive<D>, from: Vec<State<D>>) {
    if let Some(run) =
        find(hive, from, |hive, state| loses_w(hive, state) || state.shared.began_twice)
    {
        panic!("a counterexample for {hive:?}:\n{}", run.text);
    }
}

fn assert_safe<const D: usize>(hive: Hive<D>) {
    assert_safe_from(hive, hive.running());
}

fn reach<const D: usize>(hive: Hive<D>, from: Vec<State<D>>, goal: Goal<D>) -> State<D> {
    let run = find(hive, from, goal).unwrap_or_else(|| panic!("no run of {hive:?} gets there"));
    println!("{}", run.text);
    run.end
}

fn without<const D: usize>(hive: Hive<D>, rule: Rule) -> Hive<D> {
    Hive { without: Some(rule), ..hive }
}

fn assert_needed<const D: usize>(hive: Hive<D>, rules: &[Rule]) {
    for &rule in rules {
        reach(without(hive, rule), hive.running(), loses_w);
    }
}

mod with_all_rules {
    use super::*;

    #[test]
    fn three_members_lose_no_write() {
        assert_safe(THREE);
        assert_safe(THREE_FAILING);
        assert_safe_from(THREE, vec![THREE.new_hive()]);
    }

    #[test]
    #[ignore = "long"]
    fn three_members_lose_no_write_in_longer_runs() {
        assert_safe(Hive { other_writes: 1, ..THREE });
        assert_safe(Hive { failed_elections: true, ..THREE });
        assert_safe(Hive { epochs: 4, losses: Some(2), ..THREE });
    }

    #[test]
    fn no_write_is_lost_while_redis_copies_by_itself() {
        assert_safe(FENCED);
        assert_safe(UNFENCED);
    }

    #[test]
    #[ignore = "long"]
    fn no_write_is_lost_while_redis_copies_by_itself_in_longer_runs() {
        for replication in [Fenced, Unfenced] {
            assert_safe(Hive { replication, ..THREE });
            assert_safe(Hive { replication, ..THREE_FAILING });
            assert_safe(Hive { replication, epochs: 2, losses: Some(2), ..FIVE });
        }
    }

    #[test]
    #[ignore = "long"]
    fn five_members_lose_no_write() {
        assert_safe(FIVE);
        assert_safe(Hive { epochs: 2, other_writes: 1, losses: Some(2), ..FIVE });
        assert_safe(Hive { epochs: 2, losses: Some(2), failed_elections: true, ..FIVE });
    }

    #[test]
    #[ignore = "long"]
    fn a_change_of_k_loses_no_write() {
        for hive in [RAISE_K, LOWER_K] {
            assert_safe(hive);
            assert_safe(Hive { epochs: 3, losses: Some(0), ..hive });
        }
    }

    #[test]
    #[ignore = "long"]
    fn a_change_of_members_loses_no_write() {
        for hive in [ADD, REMOVE] {
            assert_safe(hive);
            assert_safe(Hive { epochs: 3, losses: Some(0), ..hive });
        }
    }
}

mod without_one_rule {
    use super::*;

    #[test]
    fn three_members_need_each_part_but_5a() {
        assert_needed(THREE, &[R1a, R1b, R1c, R2b, R3a, R3b, R4a, R4b, R4c, R5b]);
        assert_needed(Hive { losses: Some(0), ..THREE_FAILING }, &[R2a]);
        assert_safe(without(THREE, R5a));
    }

    /// The fence keeps every unknown log away, so only a hive without it shows the need for 1e.
    #[test]
    fn a_redis_that_copies_by_itself_needs_1d_and_1e() {
        assert_needed(FENCED, &[R1d]);
        assert_needed(UNFENCED, &[R1e]);
    }

    #[test]
    fn five_members_need_5a() {
        let hive = without(FIVE, R5a);
        let steps = [(1, Requests { epoch: 3 }), (2, Votes { epoch: 3 }), (2, LosesMemory)];
        reach(hive, vec![play(hive, hive.running()[0], &steps)], loses_w);
    }

    #[test]
    fn single_conditions_are_needed() {
        assert_needed(Hive { losses: Some(0), ..THREE }, &[CandidateKeepsPromise, TermIsEpoch]);
        assert_needed(THREE_FAILING, &[RestartEndsEpoch]);
        let hive = without(THREE_FAILING, HeardEachVoter);
        reach(hive, hive.running(), |_, state| state.shared.began_twice);
    }

    /// A candidate and its voter both forget a request, and the candidate repeats the number.
    #[test]
    #[ignore = "long"]
    fn a_vote_is_only_valid_for_its_request() {
        let steps = [
            (1, Requests { epoch: 3 }),
            (2, Votes { epoch: 3 }),
            (1, LosesMemory),
            (2, LosesMemory),
            (0, Requests { epoch: 2 }),
            (3, Votes { epoch: 2 }),
            (4, Votes { epoch: 2 }),
            (0, Begins),
        ];
        let hive = Hive { losses: Some(2), failed_elections: true, ..FIVE };
        let after_steps = |hive| vec![play(hive, hive.running()[0], &steps)];
        assert_safe_from(hive, after_steps(hive));
        let hive = without(hive, VoteNamesRequest);
        reach(hive, after_steps(hive), loses_w);
    }

    #[test]
    #[ignore = "long"]
    fn a_change_of_k_needs_its_safeguards() {
        assert_needed(RAISE_K, &[RepliesFirst, AllHaveSetting, CopiesFirst, ChangeIsConfirmed]);
        assert_needed(LOWER_K, &[StoreFirst, ChangeIsConfirmed]);
    }

    #[test]
    #[ignore = "long"]
    fn a_change_of_members_needs_its_safeguards() {
        assert_needed(ADD, &[OthersInSync, EachList, Listed, ListedInEpoch]);
        assert_needed(REMOVE, &[OthersInSync, EachList, Listed, ListedInEpoch, NewListCatchesUp]);
        let two_at_once = hive::<5>(1, Change::Add(2));
        reach(two_at_once, two_at_once.running(), loses_w);
    }

    /// The page states these conditions, and the other rules already prevent what they prevent.
    #[test]
    #[ignore = "long"]
    fn two_conditions_are_not_needed() {
        assert_safe(without(THREE, NoLaterPromise));
        assert_safe(without(RAISE_K, SmallestK));
        assert_safe(without(LOWER_K, SmallestK));
    }
}

/// A model that is stuck would lose no write either.
mod progress {
    use super::*;

    fn is_acknowledged<const D: usize>(_: &Hive<D>, state: &State<D>) -> bool {
        state.acknowledged().is_some()
    }

    #[test]
    fn a_new_hive_acknowledges_a_write() {
        reach(THREE, vec![THREE.new_hive()], is_acknowledged);
    }

    #[test]
    fn another_member_takes_over_after_a_reply() {
        let state = reach(THREE_FAILING, THREE_FAILING.running(), is_acknowledged);
        reach(THREE_FAILING, vec![state], |_, state| {
            let old_master_is_unaware = |old: &Member| old.leads == 1 && old.memory.promise == 1;
            state.newest_epoch() == 2 && state.count(old_master_is_unaware) == 1
        });
    }

    #[test]
    fn a_member_counts_again_and_confirms() {
        let state = play(THREE, THREE.running()[0], &[(1, LosesMemory)]);
        reach(THREE, vec![state], |_, state| {
            state.acknowledged().is_some() && state.members[2].memory.log == 0
        });
    }

    #[test]
    fn an_epoch_begins_after_a_power_cut_of_all() {
        let steps =
            [(0, WritesW), (1, Appends { epoch: 1 }), (0, WritesAnother), (0, CutsPowerOfAll)];
        let state = play(THREE_FAILING, THREE_FAILING.running()[0], &steps);
        assert!(state.acknowledged().is_some());
        assert_eq!(state.members[0].memory.log, 0b01, "only w was stored");
        reach(THREE_FAILING, vec![state], |_, state| state.newest_epoch() == 2);
    }

    #[test]
    fn the_fence_admits_a_replica_in_a_new_epoch_of_its_master() {
        let steps = [
            (0, Requests { epoch: 2 }),
            (1, Votes { epoch: 2 }),
            (0, Begins),
            (0, WritesW),
            (2, RedisSyncs { epoch: 2, offset: 1 }),
        ];
        let replica = play(FENCED, FENCED.running()[0], &steps).members[2];
        assert_eq!((replica.rank(), replica.memory.counts), ((1, 1), true));
    }

    #[test]
    fn k_changes() {
        for hive in [RAISE_K, LOWER_K] {
            reach(hive, hive.running(), |hive, state| {
                state.shared.markers[NEW_K].is_some_and(|marker| marker.is_confirmed)
                    && state.acknowledged().is_some_and(|w| w.k != hive.k)
                    && state.count(|member| member.k == hive.k) == 0
            });
        }
    }

    #[test]
    fn a_member_with_the_new_list_counts_again_and_an_extra_member_confirms() {
        for hive in [ADD, REMOVE] {
            // Only the master has the longer list before an addition, and all do before a removal.
            let state = hive.running()[if hive.change == ADD.change { 0b001 } else { 0b111 }];
            let state = play(hive, state, &[(1, GetsNewList { keeps_volume: false })]);
            reach(hive, vec![state], |_, state| {
                let [_, b, c, _] = state.members.map(|member| member.memory);
                state.acknowledged().is_some() && b.counts && b.log == 0 && c.log == 0
            });
        }
    }
}
