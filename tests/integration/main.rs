//! Single parts of a node over real sockets, and the commands as processes.

pub(crate) mod cli;
pub(crate) mod config;
pub(crate) mod corpus;
pub(crate) mod discovery;
pub(crate) mod http;
pub(crate) mod linear;
pub(crate) mod peer;
pub(crate) mod released_api;
pub(crate) mod resp;
pub(crate) mod sentinel;
