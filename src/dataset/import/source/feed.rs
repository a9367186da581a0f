//! Passes the data of a server outside of the hive on to the local Redis, which sees a master: first a whole copy, then
//! every write. Neither of the two needs to reach the other, or to know its password.

use hive_election::{Id, RedisAddr, ReplId};
use hive_redis::client::{Dialer, Stream, Wire, WireError, foreign};
pub(crate) use hive_redis::copies::loader::{Asking, Source};
use hive_redis::timing::{LOAD_RESTS, STREAM_AGAIN, STREAM_SILENT};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, copy, split};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::control::Control;
use super::emptied::{Emptied, ids};
use super::place::Place;
use super::{Info, OldServer, readable};

/// After this number of whole copies that the local Redis has not loaded, it will not load the next one either.
const TRIES: u32 = 3;
/// The size of one read.
const PIECE: usize = 64 << 10;

/// The way from the old server to the local Redis.
pub struct Feed {
    place: Place,
    /// The local Redis.
    local: Control,
    /// How many databases it has.
    databases: Option<u32>,
    source: Source,
    first: Option<Opened>,
    sent: watch::Sender<Sent>,
    tries: Tries,
    emptied: Option<Emptied>,
    /// The old server is not asked any more.
    alone: CancellationToken,
}

/// What the local Redis has been sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// The number of bytes.
    pub bytes: u64,
    /// The number of whole copies.
    pub copies: u32,
    /// The last of them that the local Redis has certainly loaded, because it asked for the writes after it; 0: none.
    pub loaded: u32,
    /// The replication id that the data has now. It changes when the server restarts or another one takes over.
    pub replid: ReplId,
    /// Why nothing is sent at present.
    pub broken: Option<String>,
    /// Why the local Redis gets no copy for a while, although the old server is there.
    pub refused: Option<String>,
}

/// A stream that the old server has begun.
struct Opened {
    stream: BufReader<Stream>,
    /// Its first line.
    title: String,
    replid: ReplId,
}

impl Opened {
    /// Whether it begins with a whole copy, and does not continue an earlier one.
    fn is_whole(&self) -> bool {
        self.title.starts_with("+FULLRESYNC")
    }
}

impl Sent {
    /// Whether the local Redis has certainly loaded the last whole copy.
    pub fn is_loaded(&self) -> bool {
        self.copies > 0 && self.loaded == self.copies
    }

    /// Notes with which replication id the local Redis asks for data. Only one that has loaded a copy knows the id of that copy.
    fn asked(&mut self, id: Option<ReplId>) {
        if self.copies > 0 && id == Some(self.replid) {
            self.loaded = self.copies;
        }
    }
}

/// Counts the whole copies in a row that the local Redis has not loaded.
#[derive(Debug, Default)]
struct Tries {
    failed: u32,
    /// It has closed the connection of the last one.
    refused: bool,
}

/// What follows a request of the local Redis.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// It gets the data.
    Send,
    /// The import waits, and then sends one more copy: Redis may still have an earlier one, which would be lost with the import.
    Rest,
    /// The import ends.
    End,
}

impl Tries {
    /// `lacks`: Redis asks for a whole copy. `has_copy`: it has loaded one before.
    fn next(&mut self, lacks: bool, has_copy: bool) -> Next {
        self.failed = if lacks { self.failed + u32::from(self.refused) } else { 0 };
        match has_copy {
            _ if self.failed < TRIES => Next::Send,
            false => Next::End,
            true => {
                *self = Tries { failed: TRIES - 1, refused: false };
                Next::Rest
            }
        }
    }
}

impl OldServer {
    /// Asks the server for its data. The local Redis will get it at `source`.
    ///
    /// # Errors
    ///
    /// Why the server does not send it, as a sentence.
    pub async fn feed(&self, source: Source) -> Result<Feed, String> {
        let first = open(&self.server.dialer, "?", "-1").await?;
        let local = Control::new(self.local.dialer.clone());
        let sent = watch::Sender::new(Sent { replid: first.replid, ..Sent::default() });
        Ok(Feed {
            place: self.place.clone(),
            local,
            databases: self.databases,
            source,
            first: Some(first),
            sent,
            tries: Tries::default(),
            emptied: None,
            alone: CancellationToken::new(),
        })
    }
}

impl Feed {
    /// Where the local Redis gets the data.
    ///
    /// # Errors
    ///
    /// An error of the system.
    pub fn addr(&self) -> Result<RedisAddr, String> {
        self.source.addr().map_err(|error| error.to_string())
    }

    /// What has been sent.
    pub fn sent(&self) -> watch::Receiver<Sent> {
        self.sent.subscribe()
    }

    /// Leaves the local Redis alone with its copy when this is cancelled. It still waits for its master then: Redis 6.2 gives its
    /// copy up if the connection closes while it asks where to continue.
    pub fn alone(&self) -> CancellationToken {
        self.alone.clone()
    }

    /// Passes data on until the local Redis takes no more, and returns the reason. If the old server is away, or has
    /// restarted, the local Redis continues where it was, or gets a new copy.
    pub async fn run(mut self) -> String {
        loop {
            let mut asking = match self.source.replica().await {
                Ok(asking) => asking,
                Err(why) if self.first.is_some() => return why,
                // While it loads a copy it does not connect, and its copy may be the last one. If it ends, so does the import.
                Err(_) => continue,
            };
            let id = asking.psync.get(1);
            let lacks = id.is_some_and(|id| id == "?");
            self.sent.send_modify(|sent| sent.asked(id.and_then(|id| Id::parse(id))));
            let has_copy = self.sent.borrow().loaded > 0;
            let why = || "the local Redis does not load the copy: see its log".to_owned();
            match self.tries.next(lacks, has_copy) {
                Next::Send => {}
                Next::End => return why(),
                Next::Rest => {
                    self.sent.send_modify(|sent| sent.refused = Some(why()));
                    drop(asking);
                    sleep(LOAD_RESTS).await;
                    continue;
                }
            }
            let opened = match self.first.take() {
                Some(first) => first,
                None => match self.reopen(&mut asking).await {
                    Some(opened) => opened,
                    None => continue,
                },
            };
            let whole = opened.is_whole();
            self.sent.send_modify(|sent| {
                sent.copies += u32::from(whole);
                (sent.replid, sent.broken, sent.refused) = (opened.replid, None, None);
            });
            let relayed = relay(asking.stream, opened, &self.sent);
            let left = self.alone.run_until_cancelled(relayed).await;
            self.tries.refused = left == Some(true) && whole;
        }
    }

    /// Continues where the local Redis is, as soon as the old server allows that. `None`: the local Redis has left.
    async fn reopen(&mut self, asking: &mut Asking) -> Option<Opened> {
        let alone = self.alone.clone();
        loop {
            match alone.run_until_cancelled(self.again(&asking.psync)).await {
                Some(Ok(opened)) => return Some(opened),
                Some(Err(why)) => {
                    tracing::debug!("no data from the old server: {why}");
                    self.sent.send_modify(|sent| sent.broken = Some(why));
                }
                None => {}
            }
            sleep(STREAM_AGAIN).await;
            // As long as it gets empty lines, Redis waits for the answer.
            asking.stream.write_all(b"\n").await.ok()?;
        }
    }

    async fn again(&mut self, psync: &[String]) -> Result<Opened, String> {
        let [_, id, offset] = psync else { return Err("Redis names no offset".to_owned()) };
        let dialer = self.place.find().await?;
        if self.sent.borrow().loaded == 0 {
            return open(&dialer, id, offset).await;
        }
        let (there, here) = (Control::new(dialer.clone()).info().await?, self.local.info().await?);
        let ids = ids(&there);
        // Each request for a whole copy costs that server a fork, so none is sent in vain.
        if !ids.contains(&here.passport.replid) || self.emptied.is_some_and(|it| it.is(ids)) {
            self.replaces(&there, &here)?;
        }
        let opened = open(&dialer, id, offset).await?;
        if opened.is_whole() {
            if there.passport.replid != opened.replid {
                return Err("the old server is changing its role".to_owned());
            }
            self.replaces(&there, &here)?;
        }
        Ok(opened)
    }

    /// Whether a whole copy of the server may replace the one that the local Redis has, which may be the last one.
    fn replaces(&mut self, there: &Info, here: &Info) -> Result<(), String> {
        let readable = readable(there, here, self.databases);
        readable.map_err(|why| format!("the old server has changed: {why}"))?;
        let had = here.passport.keys;
        self.emptied = Emptied::find(self.emptied, ids(there), there.passport.keys, had);
        let Some(Emptied { keys, .. }) = self.emptied else { return Ok(()) };
        Err(format!(
            "the old server has lost data: it returned with {keys} keys, and the copy has {had}. The copy is kept. To copy \
             that server anew, run `redis-hive import abort` and start again"
        ))
    }
}

/// Asks for everything behind this offset. No port is announced, so that nothing connects to the local Redis.
async fn open(dialer: &Dialer, id: &str, offset: &str) -> Result<Opened, String> {
    let opened = async {
        let mut wire = Wire::open(dialer, STREAM_SILENT).await?;
        wire.ask(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await?;
        let title = wire.ask(&["PSYNC", id, offset]).await?;
        let mut words = title.split(' ');
        let replid = match (words.next(), words.next()) {
            (Some("+FULLRESYNC"), Some(replid)) => Id::parse(replid),
            (Some("+CONTINUE"), replid) => Id::parse(replid.unwrap_or(id)),
            _ => None,
        };
        Ok(Opened { replid: replid.ok_or_else(foreign)?, title, stream: wire.into_stream() })
    };
    opened.await.map_err(|error| {
        let at = &dialer.endpoint;
        match error {
            WireError::Busy => format!("{at}: it is busy"),
            WireError::Broken(why) => format!("{at}: {why}"),
            WireError::Refused(why) => format!("{at} sends no copy: {why}"),
        }
    })
}

/// Passes bytes on in both directions until one side has ended. Returns whether that was the local Redis.
async fn relay(redis: TcpStream, opened: Opened, sent: &watch::Sender<Sent>) -> bool {
    let (mut from_redis, mut to_redis) = split(redis);
    let (mut from_old, mut to_old) = split(opened.stream);
    let down = async {
        let mut piece = vec![0; PIECE];
        if to_redis.write_all(format!("{}\r\n", opened.title).as_bytes()).await.is_err() {
            return true;
        }
        while let Ok(Ok(count @ 1..)) = timeout(STREAM_SILENT, from_old.read(&mut piece)).await {
            sent.send_modify(|sent| sent.bytes += count as u64);
            if to_redis.write_all(piece.get(..count).unwrap_or_default()).await.is_err() {
                return true;
            }
        }
        false
    };
    let up = async {
        if copy(&mut from_redis, &mut to_old).await.is_err() {
            // The old server may have closed the connection behind data that is still to be read.
            std::future::pending::<()>().await;
        }
    };
    tokio::select! { left = down => left, () = up => true }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: ReplId = Id([1; 20]);
    const NEW: ReplId = Id([2; 20]);

    #[test]
    fn only_a_redis_that_knows_the_id_of_its_copy_has_loaded_it() {
        let mut sent = Sent { replid: OLD, ..Sent::default() };
        sent.asked(Some(OLD));
        assert!(!sent.is_loaded() && sent.loaded == 0, "nothing was sent");
        sent.copies = 1;
        // It still has the data of the hive, or none.
        for id in [Some(NEW), None] {
            sent.asked(id);
            assert!(!sent.is_loaded());
        }
        sent.asked(Some(OLD));
        assert!(sent.is_loaded());
        (sent.copies, sent.replid) = (2, NEW);
        sent.asked(None);
        assert!(!sent.is_loaded() && sent.loaded == 1, "it still has the first copy");
    }

    #[test]
    fn an_import_ends_only_if_there_is_no_earlier_copy() {
        let after = |refusals, has_copy| {
            let mut tries = Tries::default();
            assert_eq!(tries.next(true, has_copy), Next::Send);
            let found = (0..refusals).map(|_| {
                tries.refused = true;
                tries.next(true, has_copy)
            });
            found.collect::<Vec<_>>()
        };
        assert_eq!(after(3, false), [Next::Send, Next::Send, Next::End]);
        // After each pause it gets one more.
        let rests = [Next::Send, Next::Send, Next::Rest, Next::Rest];
        assert_eq!(after(4, true), rests);
        let mut loaded = Tries { failed: 2, refused: true };
        assert_eq!(loaded.next(false, true), Next::Send);
        assert_eq!(loaded.failed, 0);
    }
}
