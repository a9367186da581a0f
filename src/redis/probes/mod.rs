//! Single questions to Redis servers.

pub mod contact;
pub(super) mod outside;
pub(super) mod remote;
pub(super) mod rights;
pub(super) mod tended;
