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

use super::access::{Access, Credentials, Who};
use super::answer::{Answer, Busy};
use super::link::Link;
use super::tls::refusal;

/// Connect timeout. After it the address counts as silent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The kernel aborts a connection whose data stays unacknowledged for this long.
const UNACKNOWLEDGED: Duration = Duration::from_secs(1);
/// Maximum number of addresses of a name that are tried.
const ADDRESSES_MAX: usize = 16;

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
pub trait Both: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Both for T {}

pub type Stream = Box<dyn Both>;

/// Everything that is needed to open a connection.
#[derive(Clone, Debug)]
pub struct Dialer {
    pub endpoint: Endpoint,
    pub access: Access,
    /// The server for reports about accepted credentials and certificates; `None`: no reports.
    pub who: Option<Who>,
    /// For `CLIENT SETNAME`.
    pub client_name: String,
}

/// Why a connection could not be opened.
#[derive(Clone, Debug, PartialEq)]
pub enum DialError {
    /// Nothing listens there.
    Refused,
    /// No answer, no route, or the name does not resolve.
    Unreachable,
    /// TLS or the login failed.
    Failed(Answer),
}

impl Dialer {
    /// Opens a connection and logs in, with the newest credentials first and then with the previous
    /// ones. If all are refused, returns the refusal of the newest.
    pub async fn enter(&self) -> Result<Arc<Link>, DialError> {
        self.try_all(|with| async move { self.enter_with(&with).await }).await
    }

    /// The same, and asks for `INFO`. The login and the question take one round trip together, because servers at other
    /// sites are far away.
    pub async fn contact(&self) -> Result<(Arc<Link>, Answer), DialError> {
        self.try_all(|with| async move { self.contact_with(&with).await }).await
    }

    async fn try_all<T, F>(&self, enter: impl Fn(Arc<Credentials>) -> F) -> Result<T, DialError>
    where
        F: Future<Output = Result<T, DialError>>,
    {
        let mut first = None;
        for with in self.access.choices() {
            match enter(with).await {
                Err(refusal @ DialError::Failed(Answer::Denied(_) | Answer::Untrusted(_))) => {
                    _ = first.get_or_insert(refusal)
                }
                entered => return entered,
            }
        }
        Err(first.unwrap_or(DialError::Unreachable))
    }

    /// Opens a connection and logs in with these credentials. The TLS handshake has no timeout of its
    /// own, like a command.
    pub async fn enter_with(&self, with: &Arc<Credentials>) -> Result<Arc<Link>, DialError> {
        let link = Link::new(self.stream(with).await?, with.clone());
        self.log_in(&link, with).await?;
        Ok(link)
    }

    /// As [`Dialer::contact`], with these credentials.
    pub async fn contact_with(
        &self,
        with: &Arc<Credentials>,
    ) -> Result<(Arc<Link>, Answer), DialError> {
        let link = Link::new(self.stream(with).await?, with.clone());
        let question = async { Ok(link.info().await) };
        let ((), early) = tokio::try_join!(biased; self.log_in(&link, with), question)?;
        let answer = if link.used().is_older() { link.info().await } else { early };
        Ok((link, answer))
    }

    /// Logs in and names the connection, in one round trip. If the first password is refused, everything that was sent
    /// behind it has to be sent again.
    async fn log_in(&self, link: &Link, with: &Arc<Credentials>) -> Result<(), DialError> {
        let name = ["CLIENT", "SETNAME", &self.client_name];
        let login = async {
            let refusal = link.authenticate(with).await;
            refusal.map_or(Ok(()), |refusal| Err(DialError::Failed(refusal)))
        };
        let naming = async { Ok(link.ask(&name).await) };
        let ((), early) = tokio::try_join!(biased; login, naming)?;
        match if link.used().is_older() { link.ask(&name).await } else { early } {
            Answer::Denied(text) if !text.starts_with("NOAUTH") => Ok(()),
            end @ (Answer::Broken
            | Answer::Foreign
            | Answer::Untrusted(_)
            | Answer::Protected
            | Answer::Denied(_)
            // No Redis answers so, only the nodes of a hive without a master: they close the connection.
            | Answer::Busy(Busy::Full | Busy::Stale)) => Err(DialError::Failed(end)),
            // The name is only for people, so other errors are ignored.
            _ => Ok(()),
        }
    }

    /// Opens the byte stream of a connection.
    async fn stream(&self, with: &Credentials) -> Result<Stream, DialError> {
        let socket = self.socket().await?;
        let Some(tls) = &with.tls else { return Ok(Box::new(socket)) };
        let wrapped = tls.wrap(&self.endpoint.host, socket).await;
        let (stream, shown) = wrapped.map_err(|error| {
            DialError::Failed(match refusal::explain(&error) {
                Some(refusal) => Answer::Untrusted(refusal.to_string()),
                None => Answer::Broken,
            })
        })?;
        if let (Some(who), Some(validity)) = (self.who, shown) {
            self.access.shown(who, &self.endpoint, validity);
        }
        Ok(Box::new(stream))
    }

    /// Opens the socket of a connection.
    async fn socket(&self) -> Result<TcpStream, DialError> {
        let stream = timeout(CONNECT_TIMEOUT, self.tcp()).await;
        let stream = stream.unwrap_or(Err(DialError::Unreachable))?;
        // These calls only fail on a dead socket, which the next read detects.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
        // Data that the other kernel does not acknowledge must not arrive later, when a partition
        // heals: an old order could then decide between two masters. This does not affect a stopped
        // Redis. Its kernel acknowledges the data, and Redis executes the order when it wakes.
        let _ = SockRef::from(&stream).set_tcp_user_timeout(Some(UNACKNOWLEDGED));
        Ok(stream)
    }

    async fn tcp(&self) -> Result<TcpStream, DialError> {
        let Endpoint { host, port } = &self.endpoint;
        let addresses: Vec<SocketAddr> = match host.parse::<IpAddr>() {
            Ok(ip) => vec![SocketAddr::new(ip, *port)],
            Err(_) => match lookup_host((host.as_str(), *port)).await {
                Ok(found) => found.take(ADDRESSES_MAX).collect(),
                Err(_) => return Err(DialError::Unreachable),
            },
        };
        match TcpStream::connect(addresses.as_slice()).await {
            Ok(stream) => Ok(stream),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Err(DialError::Refused)
            }
            Err(_) => Err(DialError::Unreachable),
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
        let dialer = Dialer { endpoint, access: Access::none(), who: None, client_name };
        let refused = tokio::spawn(async move { dialer.enter().await.map(|_| ()) });
        let (mut client, _) = listener.accept().await.expect("a client");
        client.read_u8().await.expect("a command");
        client.write_all(b"-MASTERDOWN no master\r\n").await.expect("an error");
        client.shutdown().await.expect("the end");
        let stale = DialError::Failed(Answer::Busy(Busy::Stale));
        assert_eq!(refused.await.expect("it ends"), Err(stale));
    }

    /// The first contact with a server that follows this script: when it has received the text on the left, it sends the one
    /// on the right.
    async fn contact(password: &str, script: &[(&str, &str)]) -> Result<Answer, DialError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let port = listener.local_addr().expect("an address").port();
        let endpoint = Endpoint { host: "127.0.0.1".to_owned(), port };
        let password = (!password.is_empty()).then(|| password.to_owned().into());
        let access = Access::fixed(None, password);
        let dialer = Dialer { endpoint, access, who: None, client_name: "test".to_owned() };
        let serve = async {
            let (mut client, _) = listener.accept().await.expect("a client");
            for (awaited, answers) in script {
                let mut received = Vec::new();
                while !received.ends_with(format!("{awaited}\r\n").as_bytes()) {
                    client.read_buf(&mut received).await.expect("commands");
                }
                client.write_all(answers.as_bytes()).await.expect("answers");
            }
            std::future::pending::<()>().await
        };
        let contact = async { dialer.contact().await.map(|(_, info)| info) };
        let contact = async {
            tokio::select! { found = contact => found, () = serve => unreachable!("it never ends") }
        };
        timeout(Duration::from_secs(10), contact).await.expect("no answer is waited for in vain")
    }

    #[tokio::test]
    async fn the_login_and_the_first_question_take_one_round_trip() {
        let facts = Ok(Answer::Text("facts".to_owned()));
        let denied = |text: &str| Err(DialError::Failed(Answer::Denied(text.to_owned())));
        let all = |answers| [("INFO", answers)];
        assert_eq!(contact("", &all("+OK\r\n+facts\r\n")).await, facts);
        assert_eq!(contact("new", &all("+OK\r\n+OK\r\n+facts\r\n")).await, facts);
        let loading = contact("new", &all("+OK\r\n+OK\r\n-LOADING Redis is loading\r\n")).await;
        assert_eq!(loading, Ok(Answer::Busy(Busy::Loading)));
        // Nothing else is waited for.
        assert_eq!(contact("new", &all("-WRONGPASS no\r\n")).await, denied("WRONGPASS no"));
        assert_eq!(contact("", &all("-NOAUTH no\r\n")).await, denied("NOAUTH no"));
        let full = contact("new", &all("-ERR max number of clients reached\r\n")).await;
        assert_eq!(full, Err(DialError::Failed(Answer::Busy(Busy::Full))));
    }

    #[tokio::test]
    async fn after_a_refused_password_everything_is_sent_again() {
        let script = [
            ("INFO", "-WRONGPASS no\r\n-NOAUTH no\r\n-NOAUTH no\r\n"),
            ("old", "+OK\r\n"),
            ("test", "+OK\r\n"),
            ("INFO", "+facts\r\n"),
        ];
        assert_eq!(contact("new\nold", &script).await, Ok(Answer::Text("facts".to_owned())));
    }
}
