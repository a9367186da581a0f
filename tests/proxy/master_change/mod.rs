//! Sessions that continue on another master (docs/endpoints.md, "Sessions").

mod consistency;
mod notifications;
mod pair;
mod repeated_requests;
mod scripts;
mod session_table;
mod switchover;
mod waiting_sessions;
