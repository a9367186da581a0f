//! Why a node neither leads nor follows: for people, and to distinguish the reasons.

use alloc::string::String;

/// What a node without a leader waits for, or what keeps it from leading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum WaitKind {
    /// Nothing that is known.
    #[default]
    Nothing,
    /// An answer of DNS, or one that lists this node.
    Dns,
    /// Another node, which holds or may hold data.
    Node,
    /// Its own Redis, or the end of a lease.
    LocalNode,
    /// More nodes in reach.
    Quorum,
    /// More copies in reach (8.3).
    Copies,
    /// A person has to choose between two data sets.
    LineageConflict,
    /// Epochs: there are none left.
    Epoch,
    /// The end of pause mode.
    Resume,
}

impl WaitKind {
    /// The reason, in words.
    pub(super) fn with_text(self, text: impl Into<String>) -> WaitReason {
        WaitReason { kind: self, text: text.into() }
    }
}

/// A reason, in words.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct WaitReason {
    /// Its kind.
    pub kind: WaitKind,
    /// For people; empty where there is none.
    pub text: String,
}
