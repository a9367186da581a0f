//! What nodes and proxies beside applications report about their clients.

mod figures;
mod list;

pub use figures::write_metrics;
pub use list::start_client_lister as start_lists;
