//! Hives in network namespaces, under load, with a record of what their clients saw.

pub mod history;
pub mod hive;
pub mod monitor;
pub mod network;
pub mod registers;
pub mod workload;
