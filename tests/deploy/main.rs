//! What is in `deploy/`, held against schemas, rules and the programs that read it.

mod alive;
mod clone;
mod compose;
mod docs;
use hive_test_support::metrics as documented;
mod helm;
use hive_test_support::markdown;
mod monitoring;
use hive_test_support::ports;
mod real;
mod release;
mod render;
mod rollout;
mod rotation;
mod rules;
mod schemas;
mod scripts;
mod settings;
mod start;
mod statefulset;
mod stop;
use hive_test_support as support;
