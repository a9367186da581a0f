//! Connections to Redis servers, and the credentials for them.
//!
//! A [`Dialer`] opens a [`Link`], for short questions, or a [`Wire`], for answers that are too long for
//! memory. [`Access`] has the passwords and certificates.

mod access;
mod answer;
mod certificate;
mod dialer;
mod link;
mod tls;
mod wire;

pub use access::{Access, AccessAges, AccessSettings, Password, Passwords, TlsFiles};
pub(crate) use access::{Credentials, Used, Who};
pub use answer::{Answer, Busy, short};
pub use dialer::{DialError, Dialer, Endpoint, Stream};
pub use link::Link;
pub use tls::AccessError;
pub use tls::refusal::NO_TLS;
pub use wire::{Wire, WireError, foreign};
