//! The HTTP server: probes, status, metrics, events, the web page, and requests such as a switchover.
//!
//! The event loop in `node` publishes a [`Status`] and [`MetricsSource`] values, writes a [`JournalRecorder`], updates a [`Liveness`] and
//! answers requests ([`AdminCall`]). This module calls no other part of the program.

pub mod admin;
pub mod auth;
pub mod client;
pub mod events;
pub mod page;
pub mod response;
pub mod server;
