//! What is in `deploy/`, held against schemas, rules and the programs that read it.

mod alive;
mod clone;
mod compose;
mod docs;
mod helm;
mod monitoring;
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
