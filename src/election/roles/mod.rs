//! The third layer, first part: the roles. Only they change the role of this node.

pub(crate) mod candidate;
pub(crate) mod follower;
pub(crate) mod leader;
pub(crate) mod new_epoch;
pub(crate) mod role;
pub(crate) mod role_change;
pub(crate) mod split_brain;
pub(crate) mod startup;
pub(crate) mod voter;
