//! Hives in network namespaces, under load, with a record of what their clients saw.

pub mod history;
pub mod hive;
pub mod lab;
pub mod linear;
pub mod load;
pub mod net;
pub mod news;
pub mod pods;
pub mod questions;
pub mod registers;
pub mod watch;
