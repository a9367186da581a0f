//! Describes a hive that waits for missing members: for which ones, what the disks in reach hold, and
//! when it starts by itself, or what `redis-hive start-without` would lose. A person decides about
//! data by these sentences.

use hive_election_api::{DataCopy, ElectionStatus, WaitKind};

use crate::problem::{Code, Loss, Problem, StartWithout};

/// Only the node with the best copy notes that it waits for disks, so the other nodes find that out
/// from the same facts.
pub(crate) fn awaited_disks_problem(view: &ElectionStatus, own_name: &str) -> Option<Problem> {
    let peers = view.peers.iter().filter(|peer| peer.reachable && peer.redis_responsive);
    let peers = peers.filter_map(|peer| Some((peer.membership.name.as_str(), peer.copy?)));
    let own = view.copy.filter(|_| view.redis_responsive).map(|copy| (own_name, copy));
    let mut disks: Vec<(&str, DataCopy)> = peers.chain(own).collect();
    disks.sort_by_key(|(name, _)| *name);
    let has_conflict = !view.conflict.is_empty();
    let is_complete = view.volume.as_ref().is_some_and(|volume| volume.missing.is_empty());
    if view.leadership.is_some()
        || (has_conflict && is_complete)
        || disks.iter().any(|(_, copy)| copy.is_running())
    {
        return None;
    }
    let contents: Vec<String> = disks.iter().map(|(name, it)| describe_disk(name, it)).collect();
    let contents = if contents.is_empty() { "none".to_owned() } else { contents.join("; ") };
    let missing = view.volume.as_ref().map_or(&[][..], |volume| &volume.missing);
    if missing.is_empty() {
        let has_record = disks.iter().any(|(_, it)| it.has_data());
        let with_keys = disks.iter().filter(|(_, it)| !has_record && it.info.keys > 0).count();
        let reason = match (view.wait_reason.kind, with_keys) {
            (WaitKind::Disks | WaitKind::NewestDisk, 1..) => &view.wait_reason.text,
            (_, 2..) if is_complete => "several volumes have data of unknown age",
            _ => return None,
        };
        return Some(Problem::new(Code::DisksUnranked, &[&reason, &contents]));
    }
    let (members, arguments) = (missing.join(" and "), missing.join(" "));
    if let Some(left) = view.volume.as_ref().and_then(|volume| volume.starts_in) {
        let time = match left.as_secs() {
            0 if disks.iter().any(|(_, it)| it.info.loading) => {
                "as soon as the available volumes are loaded".to_owned()
            }
            seconds => format!("in {seconds} s"),
        };
        return Some(
            Problem::new(Code::StartsSoon, &[&time, &members, &contents]).with_members(missing),
        );
    }
    // If the records proved that these disks have every acknowledged write, the hive would start by
    // itself. The settings prove nothing: the writes may have been made under other ones.
    let recorded = disks.iter().filter_map(|(name, copy)| Some((name, copy, copy.stored?)));
    let loss = match recorded.max_by_key(|(_, copy, stored)| (copy.term, copy.offset, *stored)) {
        None => Loss::All,
        Some((name, _, stored)) if stored.was_master => Loss::AfterMaster(name.to_string()),
        Some((name, ..)) => Loss::AfterReplica(name.to_string()),
    };
    let lost = match &loss {
        Loss::All => "all that is missing, which may be all data".to_owned(),
        Loss::AfterMaster(name) => {
            format!("only the writes of a master that has replaced {name}, if there was one")
        }
        Loss::AfterReplica(name) => {
            format!("all writes that had not reached {name}, the best available replica")
        }
    };
    let problem = Problem::new(Code::WaitsForDisks, &[&members, &contents, &arguments, &lost]);
    let offer = StartWithout { members: missing.to_vec(), loss };
    Some(problem.with_members(missing).with_offers(vec![offer]))
}

/// Reports that a quorum with a running copy accepts no writes, because too few of its copies count
/// (ELECTION 8.3). Such a copy may be in sync, so no other problem explains why it confirms nothing.
pub(crate) fn awaited_members_problem(view: &ElectionStatus) -> Option<Problem> {
    let (sync, members) = (view.sync.as_ref()?, view.members.as_ref()?);
    let obstacle = sync.epoch_obstacle.as_ref()?;
    let peers = view.peers.iter().filter(|peer| peer.reachable && !peer.witness);
    let (present, silent): (Vec<_>, Vec<_>) =
        peers.partition(|peer| peer.redis_responsive && peer.copy.is_some());
    let own = (view.me.ip, view.copy.filter(|_| view.redis_responsive), sync.copy_counts);
    let present = present.iter().map(|peer| (peer.node.ip, peer.copy, peer.copy_counts));
    let copies: Vec<_> =
        present.chain([own]).filter_map(|(ip, copy, counts)| Some((ip, copy?, counts))).collect();
    let uncounted = copies.iter().filter(|(.., counts)| !counts).map(|(ip, ..)| ip.to_string());
    let uncounted = uncounted.collect::<Vec<_>>().join(" and ");
    let absent = members.absent.iter().filter(|member| !member.witness).map(|it| &*it.name);
    let missing: Vec<&str> = absent.chain(silent.iter().map(|it| &*it.membership.name)).collect();
    let stops_writes = match view.leadership {
        Some(_) => sync.confirming < sync.required_copies && !uncounted.is_empty(),
        None => copies.iter().any(|(_, copy, _)| copy.is_running()),
    };
    let effect = match &*uncounted {
        "" => String::new(),
        nodes => format!(". It does not count {nodes}, which is new or has restarted"),
    };
    (stops_writes && !missing.is_empty() && members.counted >= view.quorum as usize).then(|| {
        Problem::new(Code::WaitsForMembers, &[&missing.join(" and "), obstacle, &effect])
            .with_members(missing)
    })
}

/// What a list of volumes has in place of a number of keys that is not known yet.
pub const STILL_LOADING: &str = "data that is still loading";

fn describe_disk(name: &str, copy: &DataCopy) -> String {
    let keys = match copy.info.keys {
        _ if copy.info.loading => STILL_LOADING.to_owned(),
        1 => "1 key".to_owned(),
        keys => format!("{keys} keys"),
    };
    match copy.stored {
        Some(stored) => {
            let role = if stored.was_master { "the master" } else { "a replica" };
            format!(
                "{name} has {keys} and was {role} (election {}, offset {})",
                stored.epoch, copy.offset
            )
        }
        None if copy.info.keys == 0 && !copy.info.loading => format!("{name} is empty"),
        None => format!("{name} has {keys} of unknown age"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hive_election_api::examples::{copy, election_status, peer};
    use hive_election_api::{
        CopyShortage, CopyState, Epoch, Member, Membership, MembershipStatus, PeerState,
        StoredRank, SyncStatus, VolumeStatus,
    };

    use super::*;

    fn stored(host: u8, offset: u64, was_master: bool) -> Option<DataCopy> {
        let mut copy = copy(host, Some(3));
        (copy.offset, copy.info.keys) = (offset, 7);
        Some(DataCopy { stored: Some(StoredRank { epoch: Epoch(4), was_master }), ..copy })
    }

    /// The sentence of n1, which reaches n2 and misses n3.
    fn sentence(modify: fn(&mut ElectionStatus)) -> String {
        let membership = Membership { name: "n2".to_owned(), ..Membership::default() }.into();
        let mut view = ElectionStatus {
            leadership: None,
            redis_responsive: true,
            copy: stored(1, 900, false),
            peers: vec![PeerState { copy: stored(2, 950, false), membership, ..peer(2, Some(3)) }],
            volume: Some(VolumeStatus { missing: vec!["n3".to_owned()], ..Default::default() }),
            sync: Some(SyncStatus { replicas: 1, ..SyncStatus::default() }),
            ..election_status(3, 3)
        };
        modify(&mut view);
        awaited_disks_problem(&view, "n1").map(String::from).unwrap_or_default()
    }

    fn empty(copy: &mut Option<DataCopy>) {
        copy.iter_mut()
            .for_each(|it| (it.state, it.stored, it.info.keys) = (CopyState::Empty, None, 0));
    }

    #[test]
    fn the_missing_member_the_disks_and_the_loss_are_named() {
        let both_empty = |it: &mut ElectionStatus| {
            empty(&mut it.copy);
            empty(&mut it.peers[0].copy);
        };
        let texts = [
            sentence(|_| {}),
            sentence(|it| it.copy = stored(1, 950, true)),
            sentence(|it| empty(&mut it.copy)),
            sentence(both_empty),
        ];
        insta::assert_snapshot!(texts.join("\n"));
    }

    #[test]
    fn a_hive_that_starts_by_itself_names_the_time_and_no_command() {
        fn starts_in(view: &mut ElectionStatus, seconds: u64) {
            view.volume.iter_mut().for_each(|it| it.starts_in = Some(Duration::from_secs(seconds)));
        }
        let loads = |it: &mut ElectionStatus| {
            starts_in(it, 0);
            it.peers[0].copy.iter_mut().for_each(|copy| copy.info.loading = true);
        };
        let texts =
            [sentence(|it| starts_in(it, 12)), sentence(|it| starts_in(it, 0)), sentence(loads)];
        assert!(!texts.concat().contains("start-without"), "{texts:?}");
        insta::assert_snapshot!(texts.join("\n"));
    }

    /// n1 has the master, n2 is in sync but does not count, and n3 is missing.
    fn members_sentence(modify: fn(&mut ElectionStatus)) -> String {
        let absent = vec![Member { name: "n3".to_owned(), witness: false }];
        let mut view = ElectionStatus {
            quorum: 2,
            redis_responsive: true,
            copy: Some(copy(1, None)),
            peers: vec![PeerState { copy_counts: false, ..peer(2, Some(1)) }],
            members: Some(MembershipStatus { counted: 2, absent, ..Default::default() }),
            sync: Some(SyncStatus {
                required_copies: 1,
                copy_counts: true,
                epoch_obstacle: Some(CopyShortage { counting: 1, needed: 2, total: 3 }),
                ..SyncStatus::default()
            }),
            ..election_status(1, 1)
        };
        modify(&mut view);
        awaited_members_problem(&view).map(String::from).unwrap_or_default()
    }

    #[test]
    fn a_copy_that_does_not_count_is_named_with_the_member_that_it_waits_for() {
        let whole = members_sentence(|_| {});
        assert_eq!(members_sentence(|it| it.leadership = None), whole);
        // Nodes of old releases, and their records, make every epoch wait for all members.
        let all_count = |it: &mut ElectionStatus| {
            (it.leadership, it.peers[0].copy_counts) = (None, true);
        };
        insta::assert_snapshot!([whole, members_sentence(all_count)].join("\n"));
    }

    #[test]
    fn a_missing_member_is_not_blamed_if_writes_work_or_have_another_obstacle() {
        let changes: [fn(&mut ElectionStatus); 5] = [
            |it| it.sync.iter_mut().for_each(|sync| sync.confirming = 1),
            |it| it.sync.iter_mut().for_each(|sync| sync.epoch_obstacle = None),
            |it| it.peers[0].copy_counts = true,
            |it| it.quorum = 3,
            |it| (it.leadership, it.copy, it.peers[0].copy) = (None, stored(1, 9, true), None),
        ];
        assert_eq!(changes.map(members_sentence), [""; 5]);
    }

    #[test]
    fn a_hive_with_a_running_copy_or_all_members_waits_for_no_disk() {
        assert_eq!(sentence(|it| it.copy = Some(copy(1, Some(3)))), "");
        assert_eq!(sentence(|it| it.volume = Some(VolumeStatus::default())), "");
    }
}
