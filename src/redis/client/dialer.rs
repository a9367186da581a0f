//! Opens connections and logs in.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use hive_election::RedisAddr;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::access::{Credentials, RedisAccess, ServerKind};
use super::answer::{BusyReason, RedisReply};
use super::link::RedisConnection;
use super::tls::refusal;

/// Connect timeout. After it the address counts as silent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The kernel aborts a connection whose data stays unacknowledged for this long.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of addresses of a name that are tried.
const MAX_RESOLVED_ADDRESSES: usize = 16;

/// The address of a Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// An IP address, or a name that is resolved for every connection.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl From<RedisAddr> for Endpoint {
    fn from(addr: RedisAddr) -> Endpoint {
        Endpoint { host: addr.ip.to_string(), port: addr.port }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// A byte stream, with or without TLS.
pub trait AsyncReadWrite: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> AsyncReadWrite for T {}

pub type RedisStream = Box<dyn AsyncReadWrite>;

/// Everything that is needed to open a connection.
#[derive(Clone, Debug)]
pub struct Connector {
    pub endpoint: Endpoint,
    pub access: RedisAccess,
    /// The server for reports about accepted credentials and certificates; `None`: no reports.
    pub server: Option<ServerKind>,
    /// For `CLIENT SETNAME`.
    pub client_name: String,
}

/// Why a connection could not be opened.
#[derive(Clone, Debug, PartialEq)]
pub enum ConnectError {
    /// Nothing listens there.
    Refused,
    /// No answer, no route, or the name does not resolve.
    Unreachable,
    /// TLS or the login failed.
    Failed(RedisReply),
}

impl Connector {
    /// Opens a connection and logs in, with the newest credentials first and then with the previous
    /// ones. If all are refused, returns the refusal of the newest.
    pub async fn connect(&self) -> Result<Arc<RedisConnection>, ConnectError> {
        self.try_all_credentials(|credentials| async move { self.connect_with(&credentials).await })
            .await
    }

    /// The same, and asks for `INFO`. The login and the question take one round trip together, because servers at other
    /// sites are far away.
    pub async fn connect_and_info(
        &self,
    ) -> Result<(Arc<RedisConnection>, RedisReply), ConnectError> {
        self.try_all_credentials(|credentials| async move {
            self.connect_and_info_with(&credentials).await
        })
        .await
    }

    async fn try_all_credentials<T, F>(
        &self,
        connect: impl Fn(Arc<Credentials>) -> F,
    ) -> Result<T, ConnectError>
    where
        F: Future<Output = Result<T, ConnectError>>,
    {
        let mut first_refusal = None;
        for credentials in self.access.candidates() {
            match connect(credentials).await {
                Err(
                    refusal @ ConnectError::Failed(
                        RedisReply::Denied(_) | RedisReply::TlsRefused(_),
                    ),
                ) => _ = first_refusal.get_or_insert(refusal),
                result => return result,
            }
        }
        Err(first_refusal.unwrap_or(ConnectError::Unreachable))
    }

    /// Opens a connection and logs in with these credentials. The TLS handshake has no timeout of its
    /// own, like a command.
    pub async fn connect_with(
        &self,
        credentials: &Arc<Credentials>,
    ) -> Result<Arc<RedisConnection>, ConnectError> {
        let connection =
            RedisConnection::new(self.open_stream(credentials).await?, credentials.clone());
        self.log_in(&connection, credentials).await?;
        Ok(connection)
    }

    /// As [`Connector::connect_and_info`], with these credentials.
    pub async fn connect_and_info_with(
        &self,
        credentials: &Arc<Credentials>,
    ) -> Result<(Arc<RedisConnection>, RedisReply), ConnectError> {
        let connection =
            RedisConnection::new(self.open_stream(credentials).await?, credentials.clone());
        let info_query = async { Ok(connection.info().await) };
        let ((), pipelined_reply) =
            tokio::try_join!(biased; self.log_in(&connection, credentials), info_query)?;
        let reply = if connection.login().used_fallback_password() {
            connection.info().await
        } else {
            pipelined_reply
        };
        Ok((connection, reply))
    }

    /// Logs in and names the connection, in one round trip. If the first password is refused, everything that was sent
    /// behind it has to be sent again.
    async fn log_in(
        &self,
        connection: &RedisConnection,
        credentials: &Arc<Credentials>,
    ) -> Result<(), ConnectError> {
        let command = ["CLIENT", "SETNAME", &self.client_name];
        let login = async {
            let refusal = connection.authenticate(credentials).await;
            refusal.map_or(Ok(()), |refusal| Err(ConnectError::Failed(refusal)))
        };
        let set_name = async { Ok(connection.query(&command).await) };
        let ((), pipelined_reply) = tokio::try_join!(biased; login, set_name)?;
        match if connection.login().used_fallback_password() { connection.query(&command).await } else { pipelined_reply } {
            RedisReply::Denied(text) if !text.starts_with("NOAUTH") => Ok(()),
            fatal @ (RedisReply::Disconnected
            | RedisReply::Unexpected
            | RedisReply::TlsRefused(_)
            | RedisReply::ProtectedMode
            | RedisReply::Denied(_)
            // No Redis answers so, only the nodes of a hive without a master: they close the connection.
            | RedisReply::Busy(BusyReason::MaxClients | BusyReason::MasterDown)) => Err(ConnectError::Failed(fatal)),
            // The name is only for people, so other errors are ignored.
            _ => Ok(()),
        }
    }

    /// Opens the byte stream of a connection.
    async fn open_stream(&self, credentials: &Credentials) -> Result<RedisStream, ConnectError> {
        let socket = self.open_socket().await?;
        let Some(tls) = &credentials.tls else { return Ok(Box::new(socket)) };
        let handshake = tls.handshake(&self.endpoint.host, socket).await;
        let (stream, certificate) = handshake.map_err(|error| {
            ConnectError::Failed(match refusal::explain_tls_error(&error) {
                Some(refusal) => RedisReply::TlsRefused(refusal.to_string()),
                None => RedisReply::Disconnected,
            })
        })?;
        if let (Some(server), Some(validity)) = (self.server, certificate) {
            self.access.record_certificate(server, &self.endpoint, validity);
        }
        Ok(Box::new(stream))
    }

    /// Opens the socket of a connection.
    async fn open_socket(&self) -> Result<TcpStream, ConnectError> {
        let stream = timeout(CONNECT_TIMEOUT, self.connect_tcp()).await;
        let stream = stream.unwrap_or(Err(ConnectError::Unreachable))?;
        // These calls only fail on a dead socket, which the next read detects.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
        // Data that the other kernel does not acknowledge must not arrive later, when a partition
        // heals: an old order could then decide between two masters. This does not affect a stopped
        // Redis. Its kernel acknowledges the data, and Redis executes the order when it wakes.
        let _ = SockRef::from(&stream).set_tcp_user_timeout(Some(TCP_USER_TIMEOUT));
        Ok(stream)
    }

    async fn connect_tcp(&self) -> Result<TcpStream, ConnectError> {
        let Endpoint { host, port } = &self.endpoint;
        let addresses: Vec<SocketAddr> = match host.parse::<IpAddr>() {
            Ok(ip) => vec![SocketAddr::new(ip, *port)],
            Err(_) => match lookup_host((host.as_str(), *port)).await {
                Ok(resolved) => resolved.take(MAX_RESOLVED_ADDRESSES).collect(),
                Err(_) => return Err(ConnectError::Unreachable),
            },
        };
        match TcpStream::connect(addresses.as_slice()).await {
            Ok(stream) => Ok(stream),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Err(ConnectError::Refused)
            }
            Err(_) => Err(ConnectError::Unreachable),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Over a network the error arrives after the first command was sent.
    #[tokio::test]
    async fn the_refusal_of_a_hive_without_a_master_is_the_result() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let port = listener.local_addr().expect("an address").port();
        let endpoint = Endpoint { host: "127.0.0.1".to_owned(), port };
        let client_name = "test".to_owned();
        let connector =
            Connector { endpoint, access: RedisAccess::none(), server: None, client_name };
        let refused = tokio::spawn(async move { connector.connect().await.map(|_| ()) });
        let (mut client, _) = listener.accept().await.expect("a client");
        client.read_u8().await.expect("a command");
        client.write_all(b"-MASTERDOWN no master\r\n").await.expect("an error");
        client.shutdown().await.expect("the end");
        let stale = ConnectError::Failed(RedisReply::Busy(BusyReason::MasterDown));
        assert_eq!(refused.await.expect("it ends"), Err(stale));
    }

    /// The first contact with a server that follows this script: when it has received the text on the left, it sends the one
    /// on the right.
    async fn connect_to_mock(
        password: &str,
        script: &[(&str, &str)],
    ) -> Result<RedisReply, ConnectError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let port = listener.local_addr().expect("an address").port();
        let endpoint = Endpoint { host: "127.0.0.1".to_owned(), port };
        let password = (!password.is_empty()).then(|| password.to_owned().into());
        let access = RedisAccess::fixed(None, password);
        let connector =
            Connector { endpoint, access, server: None, client_name: "test".to_owned() };
        let serve = async {
            let (mut client, _) = listener.accept().await.expect("a client");
            for (expected, replies) in script {
                let mut received = Vec::new();
                while !received.ends_with(format!("{expected}\r\n").as_bytes()) {
                    client.read_buf(&mut received).await.expect("commands");
                }
                client.write_all(replies.as_bytes()).await.expect("answers");
            }
            std::future::pending::<()>().await
        };
        let client_task = async { connector.connect_and_info().await.map(|(_, info)| info) };
        let client_task = async {
            tokio::select! { result = client_task => result, () = serve => unreachable!("it never ends") }
        };
        timeout(Duration::from_secs(10), client_task)
            .await
            .expect("no answer is waited for in vain")
    }

    #[tokio::test]
    async fn the_login_and_the_first_query_take_one_round_trip() {
        let info_reply = Ok(RedisReply::Text("facts".to_owned()));
        let denied = |text: &str| Err(ConnectError::Failed(RedisReply::Denied(text.to_owned())));
        let script = |replies| [("INFO", replies)];
        assert_eq!(connect_to_mock("", &script("+OK\r\n+facts\r\n")).await, info_reply);
        assert_eq!(connect_to_mock("new", &script("+OK\r\n+OK\r\n+facts\r\n")).await, info_reply);
        let loading =
            connect_to_mock("new", &script("+OK\r\n+OK\r\n-LOADING Redis is loading\r\n")).await;
        assert_eq!(loading, Ok(RedisReply::Busy(BusyReason::Loading)));
        // Nothing else is waited for.
        assert_eq!(
            connect_to_mock("new", &script("-WRONGPASS no\r\n")).await,
            denied("WRONGPASS no")
        );
        assert_eq!(connect_to_mock("", &script("-NOAUTH no\r\n")).await, denied("NOAUTH no"));
        let full = connect_to_mock("new", &script("-ERR max number of clients reached\r\n")).await;
        assert_eq!(full, Err(ConnectError::Failed(RedisReply::Busy(BusyReason::MaxClients))));
    }

    #[tokio::test]
    async fn after_a_refused_password_everything_is_sent_again() {
        let script = [
            ("INFO", "-WRONGPASS no\r\n-NOAUTH no\r\n-NOAUTH no\r\n"),
            ("old", "+OK\r\n"),
            ("test", "+OK\r\n"),
            ("INFO", "+facts\r\n"),
        ];
        assert_eq!(
            connect_to_mock("new\nold", &script).await,
            Ok(RedisReply::Text("facts".to_owned()))
        );
    }
}
