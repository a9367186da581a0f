//! Connections to Redis servers, and the credentials for them.
//!
//! A [`Connector`] opens a [`RedisConnection`], for short questions, or a [`StreamingConnection`], for answers that are too long for
//! memory. [`RedisAccess`] has the passwords and certificates.

mod access;
mod answer;
mod certificate;
mod dialer;
mod link;
mod tls;
mod wire;

pub use access::{
    AccessSettings, CredentialMetrics, PasswordList, PasswordSource, RedisAccess, TlsFiles,
};
pub(crate) use access::{Credentials, RedisLogin, ServerKind};
pub use answer::{BusyReason, RedisReply, sanitize_text};
pub use dialer::{ConnectError, Connector, Endpoint, RedisStream};
pub use link::RedisConnection;
pub use tls::CredentialsError;
pub use tls::refusal::NO_TLS_MESSAGE;
pub use wire::{StreamingConnection, StreamingError, protocol_error};
