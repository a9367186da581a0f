//! The connection to one node, over which it sends its route.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hive_http::client;
use hive_http::client::Fetched;
use hive_net::let_others_read;
use hive_secrets::Keyring;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::released;
use crate::routes::api::{PATH, PROTOCOL};
use crate::routes::{Heard, Line, Notice, SIGN_EVERY, Sign, boot_time};

/// Polling interval for nodes of an older version, which do not send changes.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// Polling interval if the route has a lease: a lease lasts for at most 0.6 s.
const POLL_LEASED: Duration = Duration::from_millis(150);
/// The longest `--peer-timeout`.
const SILENCE_MAX: Duration = Duration::from_secs(3600);
/// Maximum length of a line.
const LINE_MAX: usize = 64 << 10;
/// Number of answers that are kept to relate the clocks.
const HEARD_MAX: usize = 8;

/// What a link reports. All times are on the [`boot_time`] of this machine.
#[derive(Debug)]
pub(super) enum News {
    /// The route of the node. `live`: the node sends every change.
    Notice { notice: Notice, live: bool },
    /// The new end of the lease.
    Lease(u64),
    /// The number of connections that clients may still open to the master.
    Free(u64),
    /// The link has ended.
    Ended(End),
}

/// Why a link has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The node refuses the client secret, with this reason.
    Secret(String),
    /// The node cannot be reached, closed the connection, was silent, or is not a redis-hive node.
    Lost(String),
}

/// Settings of all links.
#[derive(Clone)]
pub(super) struct Settings {
    pub secrets: Keyring,
    /// A link ends when the node is silent for this long.
    pub silence: Duration,
    pub news: mpsc::Sender<(SocketAddr, News)>,
}

/// Reports the route of the node at this address until the link ends. `obeyed` is sent to the node: the number of its
/// newest held route for which this proxy holds its clients.
pub(super) async fn follow(addr: SocketAddr, settings: Settings, obeyed: watch::Receiver<u64>) {
    let end = listen(addr, &settings, obeyed).await;
    report(addr, &settings, News::Ended(end)).await;
}

async fn report(addr: SocketAddr, settings: &Settings, news: News) {
    // The receiver lives as long as the process.
    let _ = settings.news.send((addr, news)).await;
}

async fn listen(addr: SocketAddr, settings: &Settings, mut obeyed: watch::Receiver<u64>) -> End {
    let (answer, stream) = match within(addr, settings, open(addr, settings)).await {
        Ok(opened) => opened,
        Err(end) => return end,
    };
    match answer.code {
        101 => {
            let read = stream.buffer().to_vec();
            let mut stream = stream.into_inner();
            // Without this, Nagle's algorithm delays lines by 40 ms.
            let _ = stream.set_nodelay(true);
            let (reader, writer) = stream.split();
            let (sign_at, clocks, last) = (Instant::now(), Clocks::default(), None);
            let mut link = Link { reader, writer, read, sign_at, obeyed: 0, clocks, last };
            loop {
                match link.next(settings.silence, &mut obeyed).await {
                    Ok(Some(news)) => report(addr, settings, news).await,
                    Ok(None) => {}
                    Err(why) => return End::Lost(format!("{addr} {why}")),
                }
            }
        }
        401 => End::Secret(format!("{addr}: {}", answer.body.trim())),
        // An older version has no such page.
        404 => loop {
            let notice = match ask_status(addr, settings).await {
                Ok(notice) => notice,
                Err(end) => return end,
            };
            let pause = if notice.lease.is_some() { POLL_LEASED } else { POLL_EVERY };
            report(addr, settings, News::Notice { notice, live: false }).await;
            sleep(pause).await;
        },
        _ => foreign(addr),
    }
}

/// Asks the node to send its route on this connection.
async fn open(
    addr: SocketAddr,
    settings: &Settings,
) -> io::Result<Option<(Fetched, BufReader<TcpStream>)>> {
    let secrets = settings.secrets.secrets();
    let secret = secrets.first().map(|secret| secret.text());
    let first = format!("GET {PATH} HTTP/1.1");
    let headers = format!("Upgrade: {PROTOCOL}\r\nConnection: upgrade\r\n");
    let sent = client::send(&addr.to_string(), &first, &headers, "", secret).await?;
    let mut stream = BufReader::new(sent);
    Ok(client::answer(&mut stream).await?.map(|answer| (answer, stream)))
}

/// Waits for an exchange with the node. `None` means that something else listens there.
async fn within<T>(
    addr: SocketAddr,
    settings: &Settings,
    exchange: impl Future<Output = io::Result<Option<T>>>,
) -> Result<T, End> {
    match timeout(settings.silence, exchange).await {
        Ok(Ok(Some(done))) => Ok(done),
        Ok(Ok(None)) => Err(foreign(addr)),
        Ok(Err(error)) => Err(End::Lost(format!("{addr}: {error}"))),
        Err(_) => Err(End::Lost(format!("{addr} does not answer"))),
    }
}

fn foreign(addr: SocketAddr) -> End {
    End::Lost(format!("{addr} is no node of redis-hive"))
}

async fn ask_status(addr: SocketAddr, settings: &Settings) -> Result<Notice, End> {
    let asked = boot_time();
    let at = addr.to_string();
    let answer = within(addr, settings, client::ask(&at, "GET", "/status", "", None)).await?;
    released::notice(&answer.body, asked).ok_or_else(|| foreign(addr))
}

/// An open connection.
struct Link<'a> {
    reader: ReadHalf<'a>,
    writer: WriteHalf<'a>,
    /// Bytes that were read and not parsed yet.
    read: Vec<u8>,
    /// When the next sign must be sent.
    sign_at: Instant,
    /// The last number that was sent.
    obeyed: u64,
    clocks: Clocks,
    /// The last notice, with the times of the node.
    last: Option<Notice>,
}

impl Link<'_> {
    /// Waits for the next line. Returns its news, if it has any.
    async fn next(
        &mut self,
        silence: Duration,
        obeyed: &mut watch::Receiver<u64>,
    ) -> Result<Option<News>, &'static str> {
        // A node with a longer timeout sends fewer lines.
        let its_own = self.last.as_ref().map(|notice| Duration::from_millis(notice.silence_ms));
        let silent_at = Instant::now() + silence.max(its_own.unwrap_or_default().min(SILENCE_MAX));
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.read.drain(..=end).collect();
                return Ok(self.take(&line));
            }
            if self.read.len() > LINE_MAX {
                return Err("is no node of redis-hive");
            }
            tokio::select! {
                read = timeout_at(silent_at, self.reader.read_buf(&mut self.read)) => match read {
                    Ok(Ok(1..)) => {}
                    Ok(_) => return Err("closed the connection"),
                    Err(_) => {
                        // When a stopped process continues, its timers expire before it has read waiting data.
                        let_others_read().await;
                        if !self.reader.try_read_buf(&mut self.read).is_ok_and(|count| count > 0) {
                            return Err("is silent");
                        }
                    }
                },
                changed = obeyed.changed() => {
                    changed.map_err(|_| "is not needed any more")?;
                }
                () = sleep_until(self.sign_at) => {}
            }
            let number = *obeyed.borrow_and_update();
            if number != self.obeyed || self.sign_at <= Instant::now() {
                self.sign(number).await?;
            }
        }
    }

    async fn sign(&mut self, number: u64) -> Result<(), &'static str> {
        (self.sign_at, self.obeyed) = (Instant::now() + SIGN_EVERY, number);
        let sign = Sign { at: boot_time(), number }.to_string();
        // If the socket buffer is full, the node does not read.
        self.writer.writable().await.map_err(|_| "closed the connection")?;
        match self.writer.try_write(sign.as_bytes()) {
            Ok(sent) if sent == sign.len() => Ok(()),
            _ => Err("does not read"),
        }
    }

    /// Reports nothing before the clocks are related. Unknown lines of later versions are skipped.
    fn take(&mut self, line: &[u8]) -> Option<News> {
        match serde_json::from_slice(line).ok()? {
            Line::Route(notice) => {
                self.last = Some(notice);
                self.notice()
            }
            Line::Lease(until) => {
                self.last.as_mut()?.lease = Some(until);
                self.clocks.local(until).map(News::Lease)
            }
            Line::Free(free) => Some(News::Free(free)),
            Line::Heard(heard) => {
                let first = self.clocks.relate(heard);
                first.then(|| self.notice())?
            }
        }
    }

    fn notice(&self) -> Option<News> {
        let mut notice = self.last.clone()?;
        notice.started = self.clocks.local(notice.started)?;
        notice.lease = notice.lease.and_then(|until| self.clocks.local(until));
        if let Some(moves) = &mut notice.moves {
            moves.before = self.clocks.local(moves.before)?;
        }
        Some(News::Notice { notice, live: true })
    }
}

/// Relates the clock of a node to the clock of this machine.
#[derive(Default)]
struct Clocks(VecDeque<Heard>);

impl Clocks {
    /// Adds an answer of the node. Returns whether it is the first.
    fn relate(&mut self, heard: Heard) -> bool {
        if self.0.len() == HEARD_MAX {
            self.0.pop_front();
        }
        self.0.push_back(heard);
        self.0.len() == 1
    }

    /// Converts a time of the node. The result is never later than the real time: the node had read a sign before `at`, so
    /// that sign was sent earlier. The speed of the two clocks may differ by 0.1 %.
    fn local(&self, at: u64) -> Option<u64> {
        let before = self.0.iter().rev().find(|heard| heard.at <= at);
        let heard = before.or(self.0.front())?;
        Some(match at.checked_sub(heard.at) {
            Some(later) => heard.sign.saturating_add(later - later / 1000),
            None => {
                heard.sign.saturating_sub((heard.at - at).saturating_add((heard.at - at) / 999))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the node did something after it had read a sign, the converted time must not be before that sign: sessions that
    /// were idle when the clients were held may continue on the next master.
    #[test]
    fn moments_of_a_node_are_never_taken_for_later_than_they_were() {
        let mut clocks = Clocks::default();
        assert_eq!(clocks.local(5), None, "nothing is known yet");
        assert!(clocks.relate(Heard { sign: 1_000_000, at: 50_000_000 }));
        assert!(!clocks.relate(Heard { sign: 2_000_000, at: 51_000_400 }));
        assert_eq!(clocks.local(51_000_400), Some(2_000_000));
        assert_eq!(clocks.local(51_000_399), Some(1_999_399), "by the sign before");
        assert_eq!(clocks.local(52_000_400), Some(2_999_000));
        assert_eq!(clocks.local(49_000_000), Some(0), "more than a second before the first");
        assert_eq!(clocks.local(49_500_000), Some(500_000 - 500));
        for number in 0..100 {
            clocks.relate(Heard { sign: number, at: number });
        }
        assert_eq!(clocks.0.len(), HEARD_MAX);
    }
}
