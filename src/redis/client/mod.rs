//! Connections to Redis servers, and the credentials for them.
//!
//! A [`Connector`] opens a [`RedisConnection`] for commands with short replies, or a
//! [`StreamingConnection`] for replies that are too long for memory. [`RedisAccess`] has the
//! passwords and certificates.

mod access;
mod connection;
mod credential_files;
mod reply;
mod tls;

pub(crate) use access::ServerKind;
pub use access::{CredentialMetrics, RedisAccess};
pub(crate) use connection::InfoQueryResult;
pub use connection::{
    ConnectError, Connector, Endpoint, RedisConnection, RedisStream, StreamingConnection,
    StreamingError, protocol_error, replicaof_command,
};
pub(crate) use credential_files::RedisLogin;
pub use credential_files::{AccessSettings, PasswordList, PasswordSource, TlsFiles};
pub(crate) use reply::sanitize_text;
pub use reply::{BusyReason, RedisReply};
pub use tls::{CredentialsError, NO_TLS_MESSAGE};
