//! The documents: links lead somewhere, what the program could write itself is as it would write it,
//! and what it says is explained.

mod json;
mod links;
mod logs;
mod problems;
mod settings;
