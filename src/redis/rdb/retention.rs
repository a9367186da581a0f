//! Which old backups are deleted. The rule is the same for a hive and a cluster, on a volume and in
//! a bucket.
//!
//! After a `FLUSHALL`, one write is enough for new backups, which would push out all that have the
//! data. So one backup from before such a collapse is spared. Only the sizes of the files are
//! compared, because they are known for backups of every version without a download.

/// Why a backup is spared, to follow its name in a message.
pub const SPARED_NOTE: &str = "is kept in addition to the newest backups, because the data has \
    since shrunk to less than half. If data was lost, restore this backup. Otherwise you can delete it";

#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// How many of the newest backups stay. At least one does.
    pub keep: usize,
    /// Whether the largest backup from before a collapse stays too.
    pub keep_largest: bool,
}

impl Retention {
    /// Takes the complete backups, oldest first, each with the sizes of its files in the order of
    /// their names. Returns the backups to delete, and the one that is spared.
    pub fn select<T>(self, mut backups: Vec<(T, Vec<u64>)>) -> (Vec<T>, Option<T>) {
        let kept = backups.split_off(backups.len().saturating_sub(self.keep.max(1)));
        let before_collapse = backups.iter().enumerate().filter(|(_, (_, old))| {
            self.keep_largest && kept.iter().any(|(_, new)| has_collapsed(old, new))
        });
        let largest = before_collapse.max_by_key(|(_, (_, sizes))| total(sizes)).map(|(at, _)| at);
        let spared = largest.map(|at| backups.remove(at).0);
        (backups.into_iter().map(|(backup, _)| backup).collect(), spared)
    }
}

/// One shard can lose its data alone. After a resize, only the sums can be compared.
fn has_collapsed(old: &[u64], new: &[u64]) -> bool {
    match old.len() == new.len() {
        true => old.iter().zip(new).any(|(old, new)| *new < old.div_ceil(2)),
        false => total(new) < total(old).div_ceil(2),
    }
}

fn total(sizes: &[u64]) -> u64 {
    sizes.iter().fold(0, |sum, size| sum.saturating_add(*size))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The positions of the backups that are left, if two are kept after each new one.
    fn survivors(keep_largest: bool, history: &[&[u64]]) -> Vec<usize> {
        let mut stored = Vec::new();
        for (at, sizes) in history.iter().enumerate() {
            stored.push((at, sizes.to_vec()));
            let (deleted, _) = Retention { keep: 2, keep_largest }.select(stored.clone());
            stored.retain(|(at, _)| !deleted.contains(at));
        }
        stored.into_iter().map(|(at, _)| at).collect()
    }

    #[test]
    fn only_the_largest_backup_from_before_a_collapse_is_spared() {
        assert_eq!(survivors(true, &[&[90], &[80], &[9], &[9], &[1], &[1]]), [0, 4, 5]);
        assert_eq!(survivors(true, &[&[90], &[90], &[9], &[9]]), [1, 2, 3], "the newer of equals");
        assert_eq!(survivors(false, &[&[90], &[80], &[9], &[9]]), [2, 3]);
    }

    #[test]
    fn nothing_is_spared_while_all_kept_backups_have_half_the_size() {
        assert_eq!(survivors(true, &[&[90], &[45], &[45]]), [1, 2]);
        assert_eq!(survivors(true, &[&[90], &[44], &[90]]), [0, 1, 2]);
        assert_eq!(survivors(true, &[&[90], &[44], &[90], &[90]]), [2, 3]);
    }

    #[test]
    fn the_loss_of_one_shard_is_a_collapse_and_a_resize_is_none() {
        assert_eq!(
            survivors(true, &[&[30; 3], &[60, 1, 60], &[60, 1, 60], &[70, 1, 70]]),
            [0, 2, 3]
        );
        assert_eq!(survivors(true, &[&[30; 3], &[10; 9], &[10; 9]]), [1, 2]);
        assert_eq!(survivors(true, &[&[30; 3], &[4; 9], &[4; 9]]), [0, 1, 2]);
    }
}
