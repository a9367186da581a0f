//! The documents match the program, and their links lead somewhere.

mod advice;
mod generated_tables;
mod help;
mod json;
mod links;
mod logs;
mod site;
