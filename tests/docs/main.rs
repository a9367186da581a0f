//! The documents: links lead somewhere, what the program could write itself is as it would write it,
//! and what it says is explained.

mod json;
mod links;
use hive_test_support::logs as log_table;
mod logs;
use hive_test_support::markdown;
mod problems;
mod settings;
