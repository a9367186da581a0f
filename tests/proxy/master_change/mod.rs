//! Sessions that continue on another master (docs/reference/sessions.md).

mod consistency;
mod notifications;
mod pair;
mod repeated_requests;
mod scripts;
mod session_table;
mod switchover;
mod waiting_sessions;
