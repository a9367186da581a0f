//! Describes a hive that waits for volumes: for which members, what the disks in reach hold, and
//! what `redis-hive start-without` would lose. A person decides about data by this sentence.

use hive_election::{CopyState, DataCopy, ElectionStatus, WaitKind};
use hive_status::problem::{Code, Problem};

/// Only the node with the best copy notes that it waits for disks, so the other nodes find that out
/// from the same facts. `fsync_always`: the local Redis has `appendfsync always`.
pub(super) fn awaited_disks_problem(
    view: &ElectionStatus,
    own_name: &str,
    fsync_always: bool,
) -> Option<Problem> {
    let peers = view.peers.iter().filter(|peer| peer.reachable && peer.redis_responsive);
    let peers = peers.filter_map(|peer| Some((peer.membership.name.as_str(), peer.copy?)));
    let own = view.copy.filter(|_| view.redis_responsive).map(|copy| (own_name, copy));
    let mut disks: Vec<(&str, DataCopy)> = peers.chain(own).collect();
    disks.sort_by_key(|(name, _)| *name);
    let is_running = |copy: &DataCopy| copy.state == CopyState::Complete && copy.stored.is_none();
    let has_conflict = view.volume.as_ref().is_some_and(|volume| !volume.conflict.is_empty());
    let is_complete = view.volume.as_ref().is_some_and(|volume| volume.missing.is_empty());
    if view.leadership.is_some()
        || (has_conflict && is_complete)
        || disks.iter().any(|(_, copy)| is_running(copy))
    {
        return None;
    }
    let contents: Vec<String> = disks.iter().map(|(name, it)| describe_disk(name, it)).collect();
    let contents = if contents.is_empty() { "none".to_owned() } else { contents.join("; ") };
    let missing = view.volume.as_ref().map_or(&[][..], |volume| &volume.missing);
    if missing.is_empty() {
        let reason = &view.wait_reason.text;
        return (view.wait_reason.kind == WaitKind::Disks)
            .then(|| Problem::new(Code::DisksUnranked, &[reason, &contents]));
    }
    // A disk without a record has lost what it had confirmed, like a missing one.
    let unusable = missing.len() + disks.iter().filter(|(_, it)| it.stored.is_none()).count();
    let is_tolerated = view.sync.is_some_and(|sync| unusable <= sync.replicas as usize);
    let recorded = disks.iter().filter_map(|(name, copy)| Some((name, copy, copy.stored?)));
    let loss = match recorded.max_by_key(|(_, copy, stored)| (copy.term, copy.offset, *stored)) {
        None => "all that is missing, which may be all data".to_owned(),
        Some(_) if is_tolerated && fsync_always => {
            "no write that was acknowledged with --sync-replicas and `appendfsync always`"
                .to_owned()
        }
        Some((name, _, stored)) if stored.was_master => {
            format!("only the writes of a master that has replaced {name}, if there was one")
        }
        Some((name, ..)) => format!(
            "the writes that {name} had not stored, and those of any later master: its master is missing"
        ),
    };
    let (members, arguments) = (missing.join(" and "), missing.join(" "));
    Some(Problem::new(Code::WaitsForDisks, &[&members, &contents, &arguments, &loss]))
}

fn describe_disk(name: &str, copy: &DataCopy) -> String {
    let keys = match copy.info.keys {
        _ if copy.info.loading => "data that is still loading".to_owned(),
        1 => "1 key".to_owned(),
        keys => format!("{keys} keys"),
    };
    match copy.stored {
        Some(stored) => {
            let role = if stored.was_master { "the master" } else { "a replica" };
            format!(
                "{name} has {keys}, up to offset {} as {role} in epoch {}",
                copy.offset, stored.epoch
            )
        }
        None if copy.info.keys == 0 && !copy.info.loading => format!("{name} is empty"),
        None => format!("{name} has {keys} without a record"),
    }
}

#[cfg(test)]
mod tests {
    use hive_election::examples::{copy, election_status, peer};
    use hive_election::{Epoch, Membership, PeerState, StoredRank, SyncStatus, VolumeStatus};

    use super::*;

    fn stored(host: u8, offset: u64, was_master: bool) -> Option<DataCopy> {
        let mut copy = copy(host, Some(3));
        (copy.offset, copy.info.keys) = (offset, 7);
        Some(DataCopy { stored: Some(StoredRank { epoch: Epoch(4), was_master }), ..copy })
    }

    /// The sentence of n1, which reaches n2 and misses n3.
    fn sentence(modify: fn(&mut ElectionStatus), fsync_always: bool) -> String {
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
        awaited_disks_problem(&view, "n1", fsync_always).map(String::from).unwrap_or_default()
    }

    fn empty(copy: &mut Option<DataCopy>) {
        copy.iter_mut()
            .for_each(|it| (it.state, it.stored, it.info.keys) = (CopyState::Empty, None, 0));
    }

    #[test]
    fn the_missing_member_the_disks_and_the_loss_are_named() {
        assert_eq!(
            sentence(|_| {}, false),
            "the hive waits for the disk of n3, which may have the newest data. In reach: n1 has 7 keys, \
             up to offset 900 as a replica in epoch 4; n2 has 7 keys, up to offset 950 as a replica in \
             epoch 4. `redis-hive start-without n3` would lose the writes that n2 had not stored, and \
             those of any later master: its master is missing"
        );
        let with_master = sentence(|it| it.copy = stored(1, 950, true), false);
        assert!(
            with_master.contains("only the writes of a master that has replaced n1"),
            "{with_master}"
        );
    }

    #[test]
    fn no_loss_is_promised_only_if_enough_disks_have_records() {
        assert!(sentence(|_| {}, true).contains("would lose no write"));
        assert!(sentence(|it| it.sync = None, true).contains("would lose the writes"));
        let one_empty = sentence(|it| empty(&mut it.copy), true);
        assert!(one_empty.contains("n1 is empty") && one_empty.contains("would lose the writes"));
        let both_empty = |it: &mut ElectionStatus| {
            empty(&mut it.copy);
            empty(&mut it.peers[0].copy);
        };
        assert!(sentence(both_empty, true).ends_with("may be all data"));
    }

    #[test]
    fn a_hive_with_a_running_copy_or_all_members_waits_for_no_disk() {
        assert_eq!(sentence(|it| it.copy = Some(copy(1, Some(3))), true), "");
        assert_eq!(sentence(|it| it.volume = Some(VolumeStatus::default()), true), "");
    }
}
