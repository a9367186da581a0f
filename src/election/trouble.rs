//! Problems that a node reports to the others, for people. No decision depends on them.

use crate::string_enum;

string_enum! {
    /// A problem of a node, its Redis or its surroundings, which only that node can detect. The number of each is its
    /// bit on the wire (`proto/peer.md`, section 5).
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum NodeProblem {
        /// Its Redis was started without the boot fence.
        BootFence = "boot_fence",
        /// A full copy may need more memory than its Redis can have.
        Memory = "memory",
        /// The last answer of DNS failed, wholly or in part.
        Dns = "dns",
        /// It has no secret, and others reach its peer port.
        NoSecret = "no_secret",
        /// Its secrets cannot be read anew.
        SecretFile = "secret_file",
        /// Passwords or certificates for Redis are refused, end soon or cannot be read anew.
        Credentials = "credentials",
        /// Its Redis has settings that need care.
        Settings = "settings",
        /// Its Redis cannot be used, or does not come to its copy.
        Redis = "redis",
        /// It cannot write backups.
        Backup = "backup",
    }
}

impl NodeProblem {
    fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// The lower bits are for problems, so that new ones do not move the notes.
const FIRST_BACKUP_BIT: u32 = 16;

string_enum! {
    /// A fact about the backups of a node, by which the nodes choose the writer of the next one.
    /// The election does not depend on it. The number of each is its bit above [`FIRST_BACKUP_BIT`].
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum BackupFlag {
        /// It could write one.
        Capable = "able",
        /// It receives a copy, or is about to.
        Running = "running",
        /// It has one that is younger than `--backup-every`.
        Fresh = "fresh",
        /// It has one of any age.
        Exists = "kept",
    }
}

impl BackupFlag {
    fn bit(self) -> u32 {
        1 << (FIRST_BACKUP_BIT + self as u32)
    }
}

/// The bit of the note that every silent address belongs to a node that was replaced.
const ALL_REPLACED_BIT: u32 = 1 << 24;

/// A set of problems, and of notes. Unknown bits come from a newer node and are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct NodeProblems(pub u32);

impl NodeProblems {
    /// Whether this is among them.
    pub fn contains(self, problem: NodeProblem) -> bool {
        self.0 & problem.bit() != 0
    }

    /// The same problems with these notes.
    #[must_use]
    pub fn with_backup_flags(self, flags: impl IntoIterator<Item = BackupFlag>) -> NodeProblems {
        NodeProblems(flags.into_iter().fold(self.0, |bits, flag| bits | flag.bit()))
    }

    /// The notes about backups.
    pub fn backup_flags(self) -> impl Iterator<Item = BackupFlag> {
        BackupFlag::ALL.into_iter().filter(move |flag| self.0 & flag.bit() != 0)
    }

    /// The same, with the note that all silent nodes were replaced if that is so.
    #[must_use]
    pub fn with_all_replaced(self, replaced: bool) -> NodeProblems {
        NodeProblems(if replaced { self.0 | ALL_REPLACED_BIT } else { self.0 })
    }

    /// Whether the node knows silent addresses, and has seen the replacement of each.
    pub fn all_replaced(self) -> bool {
        self.0 & ALL_REPLACED_BIT != 0
    }

    /// Those that are known, by their bits.
    pub fn iter(self) -> impl Iterator<Item = NodeProblem> {
        NodeProblem::ALL.into_iter().filter(move |problem| self.contains(*problem))
    }
}

impl FromIterator<NodeProblem> for NodeProblems {
    fn from_iter<I: IntoIterator<Item = NodeProblem>>(problems: I) -> NodeProblems {
        NodeProblems(problems.into_iter().fold(0, |bits, problem| bits | problem.bit()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_has_the_bit_of_its_index() {
        for (index, problem) in NodeProblem::ALL.into_iter().enumerate() {
            assert_eq!([problem].into_iter().collect::<NodeProblems>(), NodeProblems(1 << index));
        }
        assert_eq!(NodeProblem::ALL.into_iter().collect::<NodeProblems>(), NodeProblems(0x1ff));
    }

    #[test]
    fn backup_flags_and_problems_use_separate_bits() {
        let flags = NodeProblems::default().with_backup_flags(BackupFlag::ALL);
        assert_eq!(flags, NodeProblems(0xf_0000));
        assert_eq!(flags.iter().count(), 0);
        assert!(flags.backup_flags().eq(BackupFlag::ALL));
        assert_eq!(NodeProblems(0x1ff).backup_flags().count(), 0);
    }

    #[test]
    fn bits_of_a_newer_version_are_ignored() {
        let newer = NodeProblems(!0xf_01ff);
        assert_eq!(newer.iter().count(), 0);
        assert_eq!(newer.backup_flags().count(), 0);
        assert!(NodeProblem::ALL.into_iter().all(|problem| !newer.contains(problem)));
        let mut both = NodeProblems(newer.0 | 0b101).iter();
        assert_eq!(both.next(), Some(NodeProblem::BootFence));
        assert_eq!(both.next(), Some(NodeProblem::Dns));
        assert_eq!(both.next(), None);
    }
}
