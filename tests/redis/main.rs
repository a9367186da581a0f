//! `hive-redis` against real servers, and the facts about Redis on which the election relies.

pub(crate) mod access;
pub(crate) mod driver;
pub(crate) mod facts;
