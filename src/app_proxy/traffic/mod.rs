//! What nodes and proxies beside applications report about their clients.

mod figures;
mod list;

pub use figures::write as write_metrics;
pub use list::start as start_lists;
