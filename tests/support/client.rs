//! Connections to a Redis or a proxy, with credentials, TLS, and timeouts on every operation.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use redis::{Connection, IntoConnectionInfo, RedisResult, TlsCertificates};

/// A client gives up its connection if a reply takes longer than this.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The credentials for Redis.
#[derive(Clone)]
pub enum Auth {
    None,
    /// `requirepass`.
    Password(String),
    /// An ACL user; the default user is disabled.
    User {
        name: String,
        password: String,
    },
}

impl Auth {
    /// The arguments of a Redis that requires these credentials.
    pub fn redis_args(&self) -> Vec<String> {
        let args = match self {
            Auth::None => return Vec::new(),
            Auth::Password(password) => format!("--requirepass {password} --masterauth {password}"),
            Auth::User { name, password } => format!(
                "--user default off ~* &* +@all --user {name} on >{password} ~* &* +@all \
                 --masteruser {name} --masterauth {password}"
            ),
        };
        args.split(' ').map(str::to_owned).collect()
    }

    /// The arguments of a sidecar that uses these credentials. Writes the password file into `dir`.
    pub fn sidecar_args(&self, dir: &Path) -> Vec<String> {
        let (user, password) = match self {
            Auth::None => return Vec::new(),
            Auth::Password(password) => (None, password),
            Auth::User { name, password } => (Some(format!("--redis-username={name}")), password),
        };
        let file = dir.join("password");
        std::fs::write(&file, password).expect("a file");
        user.into_iter().chain([format!("--redis-password-file={}", file.display())]).collect()
    }
}

/// The credentials for tests that need any password.
pub fn password_auth() -> Auth {
    Auth::Password("correct-horse".into())
}

/// How a client connects. The default is plain text without credentials.
#[derive(Clone)]
pub struct ClientConfig {
    pub auth: Auth,
    pub tls: Option<TlsCertificates>,
    pub connect_timeout: Duration,
    /// The limit for each read and write.
    pub timeout: Duration,
    /// Skips `CLIENT SETINFO`, so that the caller's command is the first one on the connection and
    /// connecting needs no reply.
    pub skip_handshake: bool,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            auth: Auth::None,
            tls: None,
            connect_timeout: CLIENT_TIMEOUT,
            timeout: CLIENT_TIMEOUT,
            skip_handshake: false,
        }
    }
}

impl ClientConfig {
    /// Sets both timeouts.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { connect_timeout: timeout, timeout, ..self }
    }

    /// Connects and logs in.
    pub fn connect(&self, addr: SocketAddr) -> RedisResult<Connection> {
        let login = match &self.auth {
            Auth::None => String::new(),
            Auth::Password(password) => format!(":{password}@"),
            Auth::User { name, password } => format!("{name}:{password}@"),
        };
        let scheme = if self.tls.is_some() { "rediss" } else { "redis" };
        let mut info = format!("{scheme}://{login}{addr}/").into_connection_info()?;
        if self.skip_handshake {
            let settings = info.redis_settings().clone().set_skip_set_lib_name();
            info = info.set_redis_settings(settings);
        }
        let client = match &self.tls {
            None => redis::Client::open(info)?,
            Some(tls) => redis::Client::build_with_tls(info, tls.clone())?,
        };
        let connection = client.get_connection_with_timeout(self.connect_timeout)?;
        connection.set_read_timeout(Some(self.timeout))?;
        connection.set_write_timeout(Some(self.timeout))?;
        Ok(connection)
    }
}

/// Connects in plain text and logs in.
pub fn connect(addr: SocketAddr, auth: &Auth) -> RedisResult<Connection> {
    ClientConfig { auth: auth.clone(), ..ClientConfig::default() }.connect(addr)
}

/// Connects in plain text without credentials. No operation takes longer than `timeout`.
pub fn connect_with_timeout(addr: SocketAddr, timeout: Duration) -> RedisResult<Connection> {
    ClientConfig::default().with_timeout(timeout).connect(addr)
}
