//! The third layer, second part: what an operator or a stop signal starts.

pub(crate) mod admin;
pub(crate) mod restore;
pub(crate) mod shutdown;
pub(crate) mod start_without;
pub(crate) mod switchover;
