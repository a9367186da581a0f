//! Single parts of a node over real sockets, and the commands as processes.

mod cli;
mod config;
mod corpus;
mod discovery;
mod fake_node;
mod first_release_api;
mod http;
mod linearizability;
mod peer;
mod released_api;
mod resp;
mod sentinel;
