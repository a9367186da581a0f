//! Problems that a node reports to the others, for people. No decision depends on them.

use crate::words;

words! {
    /// A problem of a node, its Redis or its surroundings, which only that node can detect. The number of each is its
    /// bit on the wire (`proto/peer.md`, section 5).
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Trouble {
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

impl Trouble {
    fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// The lower bits are for problems, so that new ones do not move the notes.
const FIRST_NOTE: u32 = 16;

words! {
    /// A fact about the backups of a node, by which the nodes choose the writer of the next one.
    /// The election does not depend on it. The number of each is its bit above [`FIRST_NOTE`].
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum BackupNote {
        /// It could write one.
        Able = "able",
        /// It receives a copy, or is about to.
        Running = "running",
        /// It has one that is younger than `--backup-every`.
        Fresh = "fresh",
        /// It has one of any age.
        Kept = "kept",
    }
}

impl BackupNote {
    fn bit(self) -> u32 {
        1 << (FIRST_NOTE + self as u32)
    }
}

/// The bit of the note that every silent address belongs to a node that was replaced.
const ALL_REPLACED: u32 = 1 << 24;

/// A set of problems, and of notes. Unknown bits come from a newer node and are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Troubles(pub u32);

impl Troubles {
    /// Whether this is among them.
    pub fn has(self, trouble: Trouble) -> bool {
        self.0 & trouble.bit() != 0
    }

    /// The same problems with these notes.
    #[must_use]
    pub fn noting(self, notes: impl IntoIterator<Item = BackupNote>) -> Troubles {
        Troubles(notes.into_iter().fold(self.0, |bits, note| bits | note.bit()))
    }

    /// The notes about backups.
    pub fn notes(self) -> impl Iterator<Item = BackupNote> {
        BackupNote::ALL.into_iter().filter(move |note| self.0 & note.bit() != 0)
    }

    /// The same, with the note that all silent nodes were replaced if that is so.
    #[must_use]
    pub fn with_all_replaced(self, replaced: bool) -> Troubles {
        Troubles(if replaced { self.0 | ALL_REPLACED } else { self.0 })
    }

    /// Whether the node knows silent addresses, and has seen the replacement of each.
    pub fn all_replaced(self) -> bool {
        self.0 & ALL_REPLACED != 0
    }

    /// Those that are known, by their bits.
    pub fn known(self) -> impl Iterator<Item = Trouble> {
        Trouble::ALL.into_iter().filter(move |trouble| self.has(*trouble))
    }
}

impl FromIterator<Trouble> for Troubles {
    fn from_iter<I: IntoIterator<Item = Trouble>>(troubles: I) -> Troubles {
        Troubles(troubles.into_iter().fold(0, |bits, trouble| bits | trouble.bit()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_has_the_bit_of_its_place() {
        for (place, trouble) in Trouble::ALL.into_iter().enumerate() {
            assert_eq!([trouble].into_iter().collect::<Troubles>(), Troubles(1 << place));
        }
        assert_eq!(Trouble::ALL.into_iter().collect::<Troubles>(), Troubles(0x1ff));
    }

    #[test]
    fn notes_and_problems_have_bits_of_their_own() {
        let notes = Troubles::default().noting(BackupNote::ALL);
        assert_eq!(notes, Troubles(0xf_0000));
        assert_eq!(notes.known().count(), 0);
        assert!(notes.notes().eq(BackupNote::ALL));
        assert_eq!(Troubles(0x1ff).notes().count(), 0);
    }

    #[test]
    fn bits_of_a_newer_hive_say_nothing() {
        let newer = Troubles(!0xf_01ff);
        assert_eq!(newer.known().count(), 0);
        assert_eq!(newer.notes().count(), 0);
        assert!(Trouble::ALL.into_iter().all(|trouble| !newer.has(trouble)));
        let mut both = Troubles(newer.0 | 0b101).known();
        assert_eq!(both.next(), Some(Trouble::BootFence));
        assert_eq!(both.next(), Some(Trouble::Dns));
        assert_eq!(both.next(), None);
    }
}
