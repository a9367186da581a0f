//! The rules of docs/internals/safety.md, each on one node. The simulator only notices a broken rule
//! if a seed turns it into a lost write, whereas these tests try each condition by itself.
//! `tests/mutants` shows whether they leave one out.

use alloc::format;
use alloc::sync::Arc;

use crate::CopyCount::{Counts, Lost, LostUntil};
use crate::examples::{copy, default_settings, node_id};
use crate::frame::{Heartbeat, MarkerAck};
use crate::rules::recorded_count;
use crate::*;

const STREAM: ReplId = HexId([9; 20]);
const OTHER: HexId = HexId([7; 20]);

/// Asserts that `holds` is true for `start`, and false after any one of the `changes`.
#[track_caller]
pub(crate) fn each_prevents<T>(
    start: impl Fn() -> T,
    holds: impl Fn(T) -> bool,
    changes: &[fn(&mut T)],
) {
    assert!(holds(start()), "it does not hold without a change");
    for (index, change) in changes.iter().enumerate() {
        let mut state = start();
        change(&mut state);
        assert!(!holds(state), "it still holds after the change with the index {index}");
    }
}

fn term(epoch: u64) -> Term {
    Term::from_number(epoch)
}

fn members(count: u8) -> Vec<Member> {
    (1..=count).map(|host| Member { name: format!("n{host}"), witness: false }).collect()
}

fn list_members(heartbeat: &mut Heartbeat, count: u8) {
    let membership = Arc::make_mut(&mut heartbeat.membership);
    (membership.members, membership.quorum) = (members(count), u32::from(count / 2 + 1));
}

/// A copy with the term 3. The local copy of a [`member`] has the offset 1000.
pub(crate) fn copy_at(host: u8, offset: u64) -> DataCopy {
    let mut copy = copy(host, None);
    copy.info.offset = offset;
    DataCopy { offset, lineage: Some(STREAM), term: Some(term(3)), ..copy }
}

fn copy_of(heartbeat: &mut Heartbeat) -> &mut DataCopy {
    heartbeat.copy.as_mut().unwrap()
}

/// The member `n1` of `d` in epoch 3, before its sidecar has used the state in its Redis.
fn restarted(d: u8, k: u32, leader: u8) -> Election {
    let (members, quorum) = (members(d), u32::from(d / 2 + 1));
    let settings = Settings { members, quorum, sync_replicas: k, ..default_settings() };
    let mut node =
        Election::new(settings, Clocks { now: Time(0), boot: Time(0), wall: WallTime(0) });
    node.facts.join_leader(leader);
    node.facts.local.raise_term(Some(term(3)));
    node.lease.start_from_votes(&node.facts, Time(0));
    let (tolerated_losses, required_copies, last_write) = (k, k, term(3));
    let sync = StoredSyncState {
        lost: false,
        only_copy: false,
        tolerated_losses,
        required_copies,
        last_write,
    };
    let copy = node.facts.local.copy_to_store();
    node.store(|it| (it.epoch, it.copy, it.sync) = (Epoch(3), copy, Some(sync)));
    node
}

/// That member with a copy that counts. It hears all other members.
pub(crate) fn member(d: u8, k: u32, leader: u8) -> Election {
    let mut node = restarted(d, k, leader);
    assert!(
        node.sync.recover_copy_state(&node.facts) && !node.sync.recover_copy_state(&node.facts)
    );
    (2..=d).for_each(|host| node.hear(host, |_| {}));
    node
}

impl Election {
    /// Receives a heartbeat of a member that is in the same state as this one, but for `change`.
    pub(crate) fn hear(&mut self, host: u8, change: impl FnOnce(&mut Heartbeat)) {
        let k = self.facts.settings.sync_replicas;
        self.facts.hear_member(host, |it| {
            (it.sync.replicas, it.sync.tolerated_losses, it.sync.required_copies) = (k, k, k);
            (it.epoch, it.sync.stored_epoch) = (Epoch(3), Epoch(3));
            (it.copy, it.counts_stored_copies) = (Some(copy_at(host, 1000)), true);
            it.heard_peers = it.heard_peers.repeat(2);
            change(it);
        });
        self.sync.refresh_enabled(&self.facts);
    }

    fn store(&mut self, change: impl FnOnce(&mut StoredMetadata)) {
        let mut metadata = self.facts.local_metadata().unwrap_or_default();
        change(&mut metadata);
        self.facts.record_metadata(HexId([1; 20]), Some(metadata), true);
    }

    fn read_info(&mut self, change: impl FnOnce(&mut ReplicationInfo)) {
        let mut info = self.facts.local.info().unwrap();
        change(&mut info);
        self.facts.local.record_info(info, self.facts.now());
    }

    /// Gives the node a volume whose record describes its copy, but for `change`.
    fn mount(&mut self, change: impl FnOnce(&mut Record)) {
        let (term, epoch) = (term(3), Epoch(3));
        let mut record = Record {
            position: Position { lineage: STREAM, replid: STREAM, term, offset: 1000, epoch },
            was_master: false,
            site_takeovers: 0,
            last_write: term,
            tolerated_losses: self.facts.settings.sync_replicas,
            members: self.facts.membership.data_members().cloned().collect(),
            writes: WriteLevel::Written,
            counts_until: Some(epoch),
        };
        change(&mut record);
        (self.facts.settings.persistence, self.facts.volume) = (true, Default::default());
        self.facts.volume.record_fsync_policy(true);
        self.facts.record_volume_read(HexId([1; 20]), Some(record));
    }

    pub(crate) fn with(mut self, change: impl FnOnce(&mut Election)) -> Election {
        change(&mut self);
        self
    }

    pub(crate) fn lose_leader(&mut self) {
        self.facts.record_role(NodeRole::Candidate, None);
    }

    fn lose_memory(&mut self) {
        self.sync.record(CountEvent::MemoryLost);
    }

    fn set_term(&mut self, epoch: u64) {
        self.facts.local.record_loaded(STREAM, STREAM, term(epoch));
    }

    fn marker(&self) -> Marker {
        let Leadership { epoch, incarnation, master, .. } = self.facts.leadership().unwrap();
        Marker { node: node_id(3), incarnation, epoch, run_id: master.run_id, number: 7 }
    }

    fn confirmation(&self, marker: Marker, stream: ReplId) -> Option<MarkerAck> {
        let ack = self.sync.acknowledge(&self.facts, &self.lease, &marker, stream);
        ack.filter(|_| self.sync.accepts_marker(&self.facts, &marker))
    }

    fn confirms(self) -> bool {
        self.confirmation(self.marker(), STREAM).is_some()
    }

    /// Whether this node and these voters meet rule 3a.
    fn wins_with(&self, voters: &[u8]) -> bool {
        let has_voted = |node| voters.iter().any(|host| node_id(*host) == node);
        let vote_of = |node| has_voted(node).then_some(self.facts.heartbeat(node)?.copy);
        self.sync.voter_shortage_reason(&self.facts, Epoch(3), vote_of).is_none()
    }

    /// For how many copies replies wait, and on how many elections rely.
    fn refreshed_k(&mut self) -> (u32, u32) {
        self.sync.refresh_required_copies(&self.facts);
        (self.sync.copies_needed(&self.facts), self.sync.tolerated_losses())
    }

    fn refreshed_count(&mut self) -> CopyCount {
        self.sync.refresh_copy_counted(&self.facts, false);
        self.sync.state(&self.facts).copy
    }
}

// --- Rule 1: a member keeps what it has said ---

#[test]
fn a_promise_is_only_reported_when_redis_and_the_volume_have_it() {
    let is_stored = |it: Election| it.sync.has_stored_epoch(&it.facts, Epoch(3));
    let start = || member(3, 1, 2).with(|it| it.mount(|_| {}));
    each_prevents(
        start,
        is_stored,
        &[
            |it| it.store(|it| it.epoch = Epoch(2)),
            |it| it.mount(|it| it.counts_until = Some(Epoch(2))),
            Election::lose_memory,
        ],
    );
    let has_to_wait = |it: Election| !it.sync.has_stored_epoch(&it.facts, Epoch(4));
    each_prevents(
        start,
        has_to_wait,
        &[
            |it| it.facts.settings.sync_replicas = 0,
            |it| it.facts.settings.witness = true,
            |it| it.facts.local.record_unresponsive(true, Time(0)),
        ],
    );
}

#[test]
fn a_write_is_only_confirmed_when_the_volume_has_recorded_it() {
    let is_sent = |mut it: Election| {
        it.handle_marker(it.marker(), STREAM, 1000);
        !it.actions.is_empty()
    };
    each_prevents(|| member(3, 1, 2), is_sent, &[|it| it.mount(|it| it.position.offset = 999)]);
    each_prevents(
        || member(3, 1, 2).with(|it| it.mount(|_| {})),
        is_sent,
        &[
            |it| it.mount(|it| it.position.replid = OTHER),
            |it| it.mount(|it| it.position.epoch = Epoch(2)),
            |it| it.mount(|it| it.position.term = term(2)),
            |it| it.mount(|it| it.last_write = term(2)),
            |it| it.facts.volume.record_erased(),
        ],
    );
}

#[test]
fn a_newer_marker_replaces_those_of_its_node_that_the_record_under_way_lacks() {
    let mut node = member(3, 1, 2).with(|it| it.mount(|it| it.position.offset = 0));
    let mut record = node.facts.volume.record().unwrap().clone();
    record.position.offset = 10;
    node.facts.volume.record_order(1, VolumeOrder::Write(record), Time(0));
    for (host, offset) in [(2, 10), (2, 11), (3, 12), (2, 13)] {
        node.handle_marker(Marker { node: node_id(host), ..node.marker() }, STREAM, offset);
    }
    assert!(node.recorder.take_markers().iter().map(|it| it.2).eq([10, 12, 13]));
}

#[test]
fn after_a_restart_a_copy_only_counts_if_redis_or_the_volume_proves_it() {
    let counts = |mut it: Election| it.sync.recover_copy_state(&it.facts) && it.sync.copy_counts();
    let start = || restarted(3, 1, 2).with(|it| it.hear(2, |_| {})).with(|it| it.mount(|_| {}));
    each_prevents(
        start,
        counts,
        &[
            |it| it.store(|it| it.sync.as_mut().unwrap().lost = true),
            |it| it.read_info(|it| it.replid = OTHER),
            |it| it.store(|it| it.sync = None),
            |it| it.read_info(|it| it.has_backlog = false),
        ],
    );
    let decides = |mut it: Election| it.sync.recover_copy_state(&it.facts);
    each_prevents(start, decides, &[|it| it.read_info(|it| it.loading = true)]);
    let from_volume = || start().with(|it| it.facts.record_metadata(HexId([1; 20]), None, true));
    each_prevents(
        from_volume,
        counts,
        &[
            |it| it.mount(|it| it.counts_until = None),
            |it| it.mount(|it| it.members.truncate(2)),
            |it| it.facts.volume.record_fsync_policy(false),
            |it| it.facts.settings.sync_preferred = true,
            |it| it.facts.settings.waits_for_all_volumes = true,
            |it| it.hear(3, |it| it.counts_stored_copies = false),
            |it| it.hear(3, |it| copy_of(it).lineage = Some(OTHER)),
        ],
    );
}

#[test]
fn a_copy_is_only_the_last_one_or_given_up_if_redis_has_stored_that() {
    let forget = |it: &mut Election| it.facts.record_metadata(HexId([1; 20]), None, true);
    for mut node in [restarted(3, 1, 2), restarted(3, 1, 2).with(forget)] {
        node.mount(|_| {});
        node.sync.recover_copy_state(&node.facts);
        assert!(!node.sync.state_to_store(&node.facts, false, false).unwrap().only_copy);
        node.hear(2, |_| {});
        node.facts.settings.sync_preferred = true;
        node.sync.refresh_copy_counted(&node.facts, true);
        assert!(node.sync.copy_counts());
    }
}

#[test]
fn a_record_allows_later_epochs_only_while_an_election_is_near() {
    let wanted = |it: &Election| recorded_count::wanted_epoch(&it.facts).map(|it| it.0);
    let mut node = restarted(3, 1, 2).with(|it| it.hear(3, |_| {})).with(|it| it.mount(|_| {}));
    node.facts.epochs.observe(Epoch(4));
    assert_eq!(wanted(&node), Some(4));
    node.hear(2, |it| it.stopping = true);
    assert_eq!(wanted(&node), Some(1004));
    node.lose_leader();
    node.hear(2, |_| {});
    assert_eq!(wanted(&node), Some(4), "n3 still has a leader");
    node.hear(3, |_| {});
    assert_eq!(wanted(&node), Some(1004));
    node.mount(|it| it.counts_until = Some(Epoch(9)));
    assert_eq!(wanted(&node), Some(9));
    node.facts.epochs.join(Epoch(Epoch::MAX.0 - 1000));
    assert_eq!(wanted(&node), None);
}

#[test]
fn a_loss_is_not_reported_while_the_volume_may_let_the_copy_count() {
    let start = || restarted(3, 1, 2).with(|it| it.facts.settings.persistence = true);
    each_prevents(
        start,
        |it| it.sync.state(&it.facts).copy == Counts,
        &[
            |it| it.mount(|it| it.counts_until = None),
            |it| it.facts.settings.persistence = false,
            |it| it.facts.settings.sync_preferred = true,
        ],
    );
}

#[test]
fn a_start_without_a_member_excuses_its_vote_and_ends_the_count_of_a_volume() {
    let mut node = member(3, 1, 2).with(Election::lose_leader);
    node.facts.name_members(["n3".into()].into());
    node.hear(2, |it| it.sync.copy = Lost);
    assert!(node.wins_with(&[2]) && !node.wins_with(&[]) && node.sync.copy_counts());
    node.mount(|_| {});
    node.hear(2, |_| {});
    assert!(!node.sync.copy_counts());
}

/// A node with the term 2, a millisecond after it has joined epoch 3.
fn in_new_epoch(leader: u8) -> Election {
    let mut node = restarted(3, 1, leader).with(|it| it.set_term(2));
    node.facts.advance_to(1);
    node.facts.refresh_term(node.facts.now(), false);
    node.facts.advance_to(2);
    node.with(|it| it.read_info(|it| it.offset = 1001))
}

fn takes_term(mut node: Election, confirmed_alone: bool) -> bool {
    node.facts.refresh_term(node.facts.now(), confirmed_alone);
    node.facts.local.term() > Some(term(2))
}

fn begin_epoch_now(node: &mut Election) {
    node.facts.role.record_epoch(Epoch(2), Time(0));
}

#[test]
fn a_replica_takes_the_term_when_it_has_what_the_master_had_in_that_epoch() {
    let start =
        || in_new_epoch(2).with(|it| it.hear(2, |_| {})).with(|it| it.facts.hear_member(3, |_| {}));
    each_prevents(
        start,
        |it| takes_term(it, false),
        &[
            |it| it.hear(2, |it| it.copy = Some(copy_at(2, 1002))),
            |it| it.hear(2, |it| copy_of(it).term = Some(term(4))),
            |it| it.hear(2, |it| copy_of(it).info.upstream = Some(RedisAddr::DETACHED)),
            |it| it.read_info(|it| (it.replid, it.replid2) = (OTHER, STREAM)),
            begin_epoch_now,
        ],
    );
}

#[test]
fn a_master_takes_the_term_when_a_replica_is_in_sync_or_none_is_needed() {
    let start = || in_new_epoch(1).with(|it| it.facts.hear_member(2, |_| {}));
    each_prevents(
        start,
        |it| takes_term(it, false),
        &[
            |it| it.facts.hear_member(2, |it| copy_of(it).in_sync = false),
            |it| it.facts.hear_member(2, |it| it.copy = Some(copy(2, Some(3)))),
            |it| it.facts.hear_member(2, |it| it.following = None),
            |it| it.facts.hear_member(2, |it| it.redis_responsive = false),
            begin_epoch_now,
        ],
    );
    assert!(takes_term(in_new_epoch(1), true));
}

#[test]
fn redis_may_only_copy_the_approved_stream_unless_it_is_the_master_or_paused() {
    let published = |node: &mut Election| {
        node.publish_approved_stream();
        let Action::ApproveStream { stream, .. } = node.actions.pop()? else { return None };
        Some(stream)
    };
    let mut node = member(3, 1, 1);
    assert_eq!(published(&mut node), Some(None));
    node.read_info(|it| it.role = RedisRole::Replica);
    node.facts.approve_stream(&node.facts.master().unwrap(), None);
    assert_eq!([published(&mut node), published(&mut node)], [Some(Some(STREAM)), None]);
    node.pause.start(None, node_id(1));
    assert_eq!(published(&mut node), Some(None));
    assert_eq!(published(&mut restarted(3, 1, 2)), None, "an earlier approval stays");
}

// --- Rule 2: an epoch has one master, and a vote is a promise ---

#[test]
fn each_member_gets_its_own_epochs_above_all_promises() {
    let mut node = member(3, 1, 2);
    for (promise, epochs) in [(3, [6, 4, 5]), (4, [6, 7, 5]), (5, [6, 7, 8])] {
        node.facts.epochs.observe(Epoch(promise));
        assert_eq!([1, 2, 3].map(|it| node.sync.next_epoch(&node.facts, node_id(it)).0), epochs);
    }
}

#[test]
fn a_member_only_confirms_writes_of_its_master_in_the_epoch_of_its_promise() {
    let node = member(3, 1, 2);
    each_prevents::<Marker>(
        || node.marker(),
        |it| node.confirmation(it, STREAM).is_some(),
        &[
            |it| it.epoch = Epoch(2),
            |it| it.run_id = OTHER,
            |it| it.number = Marker::WITHOUT_WRITES,
        ],
    );
    let accepts = |it: Election| it.sync.accepts_marker(&it.facts, &node.marker());
    each_prevents(
        || member(3, 1, 2),
        accepts,
        &[|it| it.facts.epochs.join(Epoch(4)), Election::lose_leader],
    );
}

// --- Rule 3: an epoch begins with enough voters ---

#[test]
fn an_epoch_needs_d_minus_k_members_that_count_or_all_members() {
    assert!(member(3, 0, 2).wins_with(&[]), "the rule only applies with --sync-replicas");
    for (d, k) in [(3, 1), (5, 1), (5, 2), (5, 3)] {
        let (mut node, all) = (member(d, k, 2), Vec::from_iter(2..=d));
        let enough = &all[k as usize..];
        assert!(node.wins_with(enough) && !node.wins_with(&enough[1..]), "{d} {k}");
        all.iter().for_each(|host| node.hear(*host, |it| it.sync.copy = Lost));
        assert!(node.wins_with(&all) && !node.wins_with(&all[1..]), "{d} {k}");
    }
}

#[test]
fn an_election_uses_the_smallest_k_of_its_voters() {
    each_prevents::<Election>(
        || member(5, 2, 2),
        |it| it.wins_with(&[2, 3]),
        &[
            |it| it.hear(3, |it| it.sync.tolerated_losses = 1),
            |it| it.hear(3, |it| it.sync.replicas = 1),
        ],
    );
}

#[test]
fn with_volumes_an_election_needs_half_of_the_members() {
    each_prevents::<Election>(
        || member(5, 3, 2),
        |it| it.wins_with(&[2]),
        &[|it| it.mount(|_| {}), |it| it.hear(3, |it| it.volume = Some(VolumeState::default()))],
    );
}

#[test]
fn a_vote_only_counts_with_a_complete_copy_and_a_stored_promise() {
    let start = || member(3, 1, 2).with(|it| it.facts.refresh_last_write());
    assert!(start().with(|it| it.hear(2, |it| copy_of(it).term = None)).wins_with(&[2]));
    let node = start().with(|it| it.hear(2, |it| it.copy = None));
    let vote_of = |voter| (voter == node_id(2)).then_some(Some(copy_at(2, 1000)));
    assert!(node.sync.voter_shortage_reason(&node.facts, Epoch(3), vote_of).is_some());
    each_prevents(
        start,
        |it| it.wins_with(&[2]),
        &[
            |it| it.hear(2, |it| it.sync.stored_epoch = Epoch(0)),
            |it| it.hear(2, |it| it.epoch = Epoch(2)),
            |it| it.hear(2, |it| it.abstains = true),
            |it| it.hear(2, |it| it.redis_responsive = false),
            |it| it.hear(2, |it| copy_of(it).state = CopyState::Empty),
            |it| it.hear(2, |it| copy_of(it).info.loading = true),
            |it| it.hear(2, |it| copy_of(it).term = Some(term(2).after_restore(Epoch(2)))),
            |it| it.store(|it| it.epoch = Epoch(2)),
            Election::lose_memory,
        ],
    );
}

#[test]
fn an_election_satisfies_the_member_lists_of_all_nodes_and_of_stored_copies() {
    let mut node = member(3, 1, 2).with(|it| it.hear(2, |it| list_members(it, 4)));
    assert!(!node.wins_with(&[2]) && node.wins_with(&[2, 3]));
    node.hear(2, |_| {});
    node.hear(4, |it| list_members(it, 4));
    node.mount(|it| it.members.push("n4".into()));
    assert!(node.wins_with(&[2]) && !node.wins_with(&[4]), "n4 is no member");
    node.hear(2, |it| copy_of(it).stored = Some(StoredRank::default()));
    assert!(!node.wins_with(&[2]) && node.wins_with(&[2, 3]));
}

#[test]
fn a_master_begins_an_epoch_with_followers_that_have_promised_it_and_rank_no_higher() {
    let start = || member(3, 1, 1).with(|it| it.hear(3, |it| it.following = None));
    let begins = |it: Election, epoch| it.sync.may_begin_epoch(&it.facts, Epoch(epoch), node_id(1));
    each_prevents(
        start,
        |it| begins(it, 3),
        &[
            |it| it.hear(2, |it| it.sync.stored_epoch = Epoch(2)),
            |it| it.hear(2, |it| it.epoch = Epoch(4)),
            |it| it.hear(2, |it| it.copy = Some(copy_at(2, 1001))),
        ],
    );
    let read_later =
        |it: &mut Heartbeat| (copy_of(it).offset, copy_of(it).info.link_up) = (1001, true);
    assert!(begins(start().with(|it| it.hear(2, read_later)), 3));
    for counts_until in [None, Some(Epoch(3))] {
        let mut node = start().with(|it| it.mount(|it| it.counts_until = counts_until));
        assert!(node.sync.may_begin_epoch(&node.facts, Epoch(0), node_id(1)));
        node.facts.volume.record_order(1, VolumeOrder::Void, Time(0));
        node.facts.advance_to(10_000);
        node.hear(2, |_| {});
        assert_eq!(begins(node, 0), counts_until.is_none(), "a stalled disk stores no promise");
    }
}

// --- Rule 4: a reply needs K + 1 confirmations ---

#[test]
fn a_member_only_confirms_while_it_counts_and_has_stored_the_term_and_the_write() {
    for leader in [1, 2] {
        each_prevents(
            || member(3, 1, leader),
            Election::confirms,
            &[
                Election::lose_memory,
                |it| it.store(|it| it.sync.as_mut().unwrap().lost = true),
                |it| it.store(|it| it.sync.as_mut().unwrap().last_write = term(2)),
                |it| it.store(|it| it.copy.as_mut().unwrap().term = term(2)),
                |it| it.store(|it| it.copy.as_mut().unwrap().replid = OTHER),
            ],
        );
    }
    assert!(!member(3, 1, 1).with(|it| it.facts.advance_to(600)).confirms(), "the lease is over");
    assert!(!member(3, 1, 2).with(|it| it.set_term(2)).confirms());
    assert!(!member(3, 1, 2).with(|it| it.read_info(|it| it.loading = true)).confirms());
    let node = member(3, 1, 2).with(|it| it.store(|it| it.copy.as_mut().unwrap().replid = OTHER));
    assert_eq!(node.confirmation(node.marker(), OTHER), None);
}

#[test]
fn a_member_only_confirms_while_it_hears_a_majority_and_all_list_it() {
    each_prevents(
        || member(3, 1, 2),
        Election::confirms,
        &[
            |it| (2..=3).for_each(|host| it.hear(host, |it| it.abstains = true)),
            |it| it.hear(3, |it| _ = Arc::make_mut(&mut it.membership).members.remove(0)),
            |it| it.hear(4, |it| Arc::make_mut(&mut it.membership).name = "n1".into()),
        ],
    );
}

#[test]
fn the_master_demands_k_copies_and_names_the_members_that_are_none_of_them() {
    let demand = |node: &Election| {
        let ack = node.confirmation(node.marker(), STREAM).unwrap();
        (ack.required_copies, ack.lost_members.join(" "))
    };
    let mut node = member(4, 2, 1);
    node.hear(2, |it| list_members(it, 3));
    assert_eq!(demand(&node), (Some(2), "n4".into()));
    (2..=3).for_each(|host| node.hear(host, |it| it.sync.copy = LostUntil(Epoch(4))));
    assert_eq!(demand(&node), (Some(2), "".into()));
    node.facts.settings.sync_preferred = true;
    assert_eq!(demand(&node), (Some(1), "n2 n3".into()));
    let mut node = member(3, 1, 1).with(|it| it.facts.settings.sync_preferred = true);
    for (host, copies) in [(2, 1), (3, 0)] {
        node.hear(host, |it| (it.sync.copy, it.stopping) = (Lost, true));
        assert_eq!(demand(&node).0, Some(copies), "n{host} has stopped");
    }
    let replica = member(3, 1, 2).with(|it| it.hear(3, |it| it.sync.copy = LostUntil(Epoch(4))));
    assert_eq!(demand(&replica), (None, "".into()));
}

// --- Rule 5: a member that has lost its memory does not count until it has caught up ---

#[test]
fn a_member_without_memory_waits_until_its_earlier_votes_have_expired() {
    let start = || restarted(5, 2, 2).with(|it| it.facts.advance_to(999));
    each_prevents(
        start,
        |it| it.sync.may_have_open_vote(&it.facts),
        &[
            |it| it.facts.advance_to(1000),
            |it| it.facts.settings.sync_replicas = 1,
            |it| it.sync.record(CountEvent::Won),
        ],
    );
}

#[test]
fn a_lost_copy_asks_for_a_new_epoch_once_the_leader_hears_it() {
    let start = || member(3, 1, 2).with(Election::lose_memory);
    each_prevents(
        start,
        |mut it| it.refreshed_count() == LostUntil(Epoch(4)),
        &[
            |it| it.hear(2, |it| it.heard_peers.clear()),
            |it| it.facts.epochs.observe(Epoch(4)),
            |it| it.sync.record_redis_gone(),
        ],
    );
}

#[test]
fn a_lost_copy_counts_again_when_it_is_in_sync_in_that_epoch() {
    let start = |leader| {
        let node = member(5, 1, leader).with(Election::lose_memory);
        node.with(|it| it.sync.record(CountEvent::EpochRequested(Epoch(3))))
    };
    let counts = |mut it: Election| it.refreshed_count() == Counts;
    each_prevents(
        || start(2),
        counts,
        &[|it| it.set_term(2), |it| it.facts.epochs.observe(Epoch(4))],
    );
    let master = || start(1).with(|it| it.set_term(2));
    each_prevents(master, counts, &[|it| it.read_info(|it| it.role = RedisRole::Replica)]);
    let mut waiting = start(2).with(|it| it.facts.settings.sync_replicas = 2);
    assert_eq!(waiting.refreshed_count(), LostUntil(Epoch(4)));
    let stored_as_lost = |it: &mut Election| it.store(|it| it.sync.as_mut().unwrap().lost = true);
    assert!(counts(member(3, 1, 2).with(stored_as_lost)), "Redis only stores the count later");
}

// --- A change of K ---

#[test]
fn replies_wait_for_the_largest_k_and_elections_rely_on_the_smallest() {
    let k_with = |leader, change: fn(&mut Heartbeat)| {
        member(5, 2, leader).with(|it| it.hear(2, change)).refreshed_k()
    };
    assert_eq!(k_with(1, |it| it.sync.replicas = 3), (3, 2));
    assert_eq!(k_with(1, |it| it.sync.replicas = 1), (2, 1));
    assert_eq!(k_with(1, |it| it.sync.tolerated_losses = 3), (3, 2));
    assert_eq!(
        k_with(2, |it| (it.role, it.sync) = (NodeRole::Leader, SyncState::default())),
        (2, 0)
    );
    let mut node = member(5, 1, 1).with(|it| it.mount(|it| it.tolerated_losses = 2));
    assert_eq!(node.refreshed_k(), (2, 1), "a restart would bring the recorded K back");

    let mut node = member(5, 1, 1).with(|it| it.hear(5, |it| it.abstains = true));
    node.hear(2, |it| it.sync.required_copies = 2);
    assert_eq!(node.refreshed_k(), (2, 1), "the absent member may rely on the earlier K");
    node.hear(2, |_| {});
    assert_eq!(node.refreshed_k(), (2, 1));
}

#[test]
fn elections_rely_on_a_larger_k_only_when_the_earlier_writes_have_that_many_copies() {
    let start = || {
        let mut node = member(3, 1, 1).with(|it| it.facts.settings.sync_replicas = 2);
        (2..=3).for_each(|host| node.hear(host, |it| it.sync.tolerated_losses = 1));
        assert_eq!(node.refreshed_k(), (2, 1));
        node.facts.advance_to(1);
        node.with(|it| it.read_info(|_| {}))
    };
    each_prevents(
        start,
        |mut it| it.refreshed_k() == (2, 2),
        &[
            |it| it.hear(3, |it| it.copy = Some(copy_at(3, 999))),
            |it| it.hear(3, |it| it.copy = None),
            |it| it.hear(3, |it| copy_of(it).info.replid = OTHER),
            |it| it.hear(3, |it| copy_of(it).term = Some(term(2))),
            |it| it.hear(3, |it| it.sync.copy = Lost),
            |it| it.hear(3, |it| it.volume = Some(VolumeState::default())),
            |it| it.facts.settings.sync_replicas = 1,
        ],
    );
}

#[test]
fn a_member_without_memory_takes_the_smallest_k_that_it_hears() {
    let mut node = restarted(5, 3, 2);
    node.hear(2, |_| {});
    node.hear(3, |it| it.sync.replicas = 2);
    assert_eq!(node.sync.tolerated_losses(), 2);
    assert!(member(5, 2, 2).with(|it| it.hear(5, |it| it.sync.replicas = 1)).wins_with(&[2, 3]));
}
