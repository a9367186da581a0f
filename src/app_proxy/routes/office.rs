//! The thread that sends routes to proxies beside applications.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::runtime::{self, LocalOptions};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::line::{Heard, Line, Notice, Sign, Way};
use super::waiting::Waiting;
use super::{Confirmed, boot_time};

/// Maximum number of proxies. Further connections are closed, and their proxies use another node.
const PROXIES_MAX: usize = 4096;
/// A proxy that is silent for this long is disconnected.
const SILENCE: Duration = Duration::from_secs(10);
/// Maximum number of reads between two lines of the node: more often means a flood.
const READS_MAX: u32 = 16;
/// Maximum length of a [`Sign`].
const SIGN_MAX: usize = 64;

/// How often a line is sent if the route does not change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// Without a lease.
    usual: Duration,
    /// With a lease, which lasts for 0.6 of the peer timeout.
    leased: Duration,
}

impl Pace {
    /// For proxies that use another node after this silence.
    pub fn of(silence: Duration) -> Pace {
        let least = Duration::from_millis(10);
        Pace { usual: (silence / 2).max(least), leased: (silence * 3 / 20).max(least) }
    }
}

/// A message of the control plane.
pub(super) enum Order {
    /// Send this to all proxies.
    Notice(Notice),
    /// The new end of the lease.
    Lease(Option<u64>),
    /// The number of connections that clients may still open to the master.
    Free(Option<u64>),
    /// Add this connection; the bytes were already read from it.
    Welcome(std::net::TcpStream, Bytes),
}

/// Starts the thread; it ends when the sender is dropped.
///
/// # Errors
///
/// The thread cannot be started.
pub(super) fn spawn(
    notice: Notice,
    pace: Pace,
    confirmed: Confirmed,
) -> io::Result<mpsc::UnboundedSender<Order>> {
    let (sender, orders) = mpsc::unbounded_channel();
    std::thread::Builder::new().name("hive-routes".to_owned()).spawn(move || {
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build_local(LocalOptions::default());
        match runtime {
            Ok(runtime) => runtime.block_on(run(orders, notice, pace, confirmed)),
            // The channel closes, and the connections of all proxies with it.
            Err(error) => tracing::debug!(%error, "no runtime for routes"),
        }
    })?;
    Ok(sender)
}

async fn run(
    mut orders: mpsc::UnboundedReceiver<Order>,
    mut notice: Notice,
    pace: Pace,
    confirmed: Confirmed,
) {
    let office = Rc::new(Office {
        news: watch::Sender::new(Arc::new(News::of(0, &notice))),
        waiting: Waiting::new(confirmed),
    });
    let (mut last, mut joined, mut free) = (Instant::now(), 0, None);
    loop {
        let every = if notice.lease.is_some() { pace.leased } else { pace.usual };
        let hold_ends = office.waiting.ends();
        tokio::select! {
            order = orders.recv() => match order {
                None => return,
                Some(Order::Notice(new)) => {
                    let other_route = new.number != notice.number;
                    notice = new;
                    office.announce(&notice, free);
                    last = Instant::now();
                    if other_route {
                        let held = matches!(notice.route, Way::Held(_));
                        office.waiting.begin(held.then_some(notice.number));
                    }
                }
                Some(Order::Lease(until)) => {
                    let sent = std::mem::replace(&mut notice.lease, until);
                    // A longer lease can wait for the next line, unless the last one has expired.
                    if until < sent || sent.is_none_or(|sent| sent <= boot_time()) {
                        office.repeat(until, free);
                        last = Instant::now();
                    }
                }
                // The next line brings it, unless proxies know nothing yet.
                Some(Order::Free(now)) => {
                    if std::mem::replace(&mut free, now).is_none() {
                        office.repeat(notice.lease, free);
                    }
                }
                Some(Order::Welcome(proxy, read)) => {
                    joined += 1;
                    office.welcome(joined, proxy, read);
                }
            },
            () = sleep_until(last + every) => {
                office.repeat(notice.lease, free);
                last = Instant::now();
            }
            () = sleep_until(hold_ends.unwrap_or(last)), if hold_ends.is_some() => {
                office.waiting.stop();
            }
        }
    }
}

/// Lines for the proxies, encoded once for all of them.
struct News {
    /// Number of the notice.
    count: u64,
    /// The newest notice.
    notice: Bytes,
    /// The line that followed it.
    after: Bytes,
}

impl News {
    fn of(count: u64, notice: &Notice) -> News {
        let notice = Line::Route(notice.clone()).encode().into();
        News { count, notice, after: Bytes::new() }
    }
}

/// State of all connections.
struct Office {
    news: watch::Sender<Arc<News>>,
    waiting: Waiting,
}

impl Office {
    fn announce(&self, notice: &Notice, free: Option<u64>) {
        let count = self.news.borrow().count + 1;
        let after = free.map(|free| Line::Free(free).encode().into()).unwrap_or_default();
        self.news.send_replace(Arc::new(News { after, ..News::of(count, notice) }));
    }

    /// Sends the lease and the number of free connections, or an empty line.
    fn repeat(&self, lease: Option<u64>, free: Option<u64>) {
        let lines = lease.map(Line::Lease).into_iter().chain(free.map(Line::Free));
        let lines: String = lines.map(|line| line.encode()).collect();
        let after = if lines.is_empty() { Bytes::from_static(b"\n") } else { lines.into() };
        self.news.send_modify(|news| {
            let News { count, notice, .. } = &**news;
            *news = Arc::new(News { count: *count, notice: notice.clone(), after });
        });
    }

    fn welcome(self: &Rc<Office>, id: u64, proxy: std::net::TcpStream, read: Bytes) {
        if self.waiting.proxies() >= PROXIES_MAX {
            return;
        }
        // Without this, Nagle's algorithm delays lines by 40 ms.
        let Ok(stream) = proxy.set_nodelay(true).and_then(|()| TcpStream::from_std(proxy)) else {
            return;
        };
        self.waiting.join(id);
        let office = self.clone();
        tokio::task::spawn_local(async move {
            office.serve(id, &stream, read.to_vec()).await;
            office.waiting.leave(id);
        });
    }

    /// Serves a proxy until it closes, sends too much, or reads too slowly. It then connects again.
    async fn serve(&self, id: u64, stream: &TcpStream, mut read: Vec<u8>) {
        let (mut news, mut seen) = (self.news.subscribe(), None);
        news.mark_changed();
        let (mut reads, mut signed) = (0, Instant::now());
        if stream.writable().await.is_err() {
            return;
        }
        loop {
            tokio::select! {
                changed = news.changed() => {
                    if changed.is_err() || signed.elapsed() >= SILENCE {
                        return;
                    }
                    let now = news.borrow_and_update().clone();
                    let is_new = seen.replace(now.count) != Some(now.count);
                    let sent = !is_new || send(stream, &now.notice);
                    if !(sent && send(stream, &now.after)) {
                        return;
                    }
                    reads = 0;
                }
                ready = stream.readable() => {
                    reads += 1;
                    if ready.is_err() || reads > READS_MAX || !receive(stream, &mut read) {
                        return;
                    }
                    let Some(sign) = newest(&mut read) else { continue };
                    signed = Instant::now();
                    self.waiting.signed(id, sign.number);
                    let heard = Heard { sign: sign.at, at: boot_time() };
                    if !send(stream, Line::Heard(heard).encode().as_bytes()) {
                        return;
                    }
                }
            }
        }
    }
}

/// Returns whether the socket buffer had room for all bytes. If not, the proxy does not read.
fn send(to: &TcpStream, bytes: &[u8]) -> bool {
    bytes.is_empty() || to.try_write(bytes).is_ok_and(|sent| sent == bytes.len())
}

/// Reads waiting bytes. Returns `false` at the end of the connection.
fn receive(from: &TcpStream, read: &mut Vec<u8>) -> bool {
    let mut buffer = [0; SIGN_MAX];
    match from.try_read(&mut buffer) {
        Ok(0) => false,
        Ok(count) => {
            read.extend_from_slice(buffer.get(..count).unwrap_or_default());
            true
        }
        Err(error) => error.kind() == io::ErrorKind::WouldBlock,
    }
}

/// Removes all complete lines and parses the last one.
fn newest(read: &mut Vec<u8>) -> Option<Sign> {
    let end = read.iter().rposition(|byte| *byte == b'\n');
    let lines: Vec<u8> = read.drain(..end.map_or(0, |end| end + 1)).collect();
    if read.len() > SIGN_MAX {
        read.clear();
    }
    Sign::parse(std::str::from_utf8(&lines).ok()?.lines().last()?)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    fn notice() -> Notice {
        Notice {
            hive: "shop".to_owned(),
            started: 1,
            silence_ms: 1000,
            number: 1,
            route: Way::Hold,
            lease: None,
            moves: None,
            successors: Vec::new(),
        }
    }

    /// Connects to the thread like a proxy.
    fn connect(thread: &mpsc::UnboundedSender<Order>) -> TcpStream {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let proxy = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        let (node, _) = listener.accept().expect("connected");
        node.set_nonblocking(true).expect("set");
        assert!(thread.send(Order::Welcome(node, Bytes::new())).is_ok());
        proxy.set_read_timeout(Some(Duration::from_secs(10))).expect("set");
        proxy
    }

    fn thread() -> mpsc::UnboundedSender<Order> {
        let pace = Pace::of(Duration::from_secs(1));
        spawn(notice(), pace, Arc::new(|_| {})).expect("a thread")
    }

    #[test]
    fn a_proxy_hears_the_route_and_an_answer_to_its_sign() {
        let thread = thread();
        let mut proxy = connect(&thread);
        let mut lines = BufReader::new(proxy.try_clone().expect("a clone")).lines();
        let mut next = || loop {
            let line = lines.next().expect("it goes on").expect("text");
            if !line.is_empty() {
                return serde_json::from_str::<Line>(&line).expect(&line);
            }
        };
        assert_eq!(next(), Line::Route(notice()));
        proxy.write_all(b"12 0\n").expect("sent");
        assert!(matches!(next(), Line::Heard(Heard { sign: 12, .. })));
        let changed = Notice { number: 2, lease: Some(u64::MAX), ..notice() };
        assert!(thread.send(Order::Notice(changed.clone())).is_ok());
        assert_eq!(next(), Line::Route(changed));
        assert_eq!(next(), Line::Lease(u64::MAX), "it is renewed");
    }

    #[test]
    fn a_proxy_that_floods_is_closed_and_others_stay() {
        let thread = thread();
        let (mut flood, calm) = (connect(&thread), connect(&thread));
        let closed = (0..1_000_000).any(|_| flood.write_all(b"1 0\n").is_err());
        assert!(closed, "a million signs were taken");
        let mut line = String::new();
        BufReader::new(calm).read_line(&mut line).expect("it is served");
        assert!(line.starts_with("{\"route\":"), "{line}");
    }
}
