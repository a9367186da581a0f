//! A connection to the master: sends the requests of many clients together, and gives each its replies.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use hive_resp::{Replies, Reply};
use tokio::net::TcpStream;

use crate::back::{UpstreamError, UpstreamMaster};
use crate::front::PooledClient;
use crate::socket;
use crate::worker::LATE_REPLY_TIMEOUT;

/// Size from which a batch is sent, in bytes; the sockets have room for more.
const MAX_BATCH_BYTES: usize = 64 * 1024;
/// Rest of a value, in bytes, for which other clients do not wait.
const LARGE_VALUE_BYTES: u64 = 1024 * 1024;
/// Receives before other tasks get their turn.
const MAX_READS_PER_POLL: usize = 16;
/// Clients that get their replies before other tasks get their turn. It takes less than a millisecond.
const MAX_INLINE_DELIVERIES: usize = 64;

/// Clients with a piece to send, and the task that sends.
#[derive(Default)]
pub(super) struct SendQueue {
    ready: RefCell<VecDeque<Rc<PooledClient>>>,
    waker: RefCell<Option<Waker>>,
    closed: Cell<bool>,
}

impl SendQueue {
    /// Sends the client's piece with the next batch, after the other sessions had their turn.
    pub(super) fn push(&self, client: Rc<PooledClient>) {
        self.ready.borrow_mut().push_back(client);
        self.wake();
    }

    pub(super) fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.closed.get()
    }

    /// Ends the connection, which no session uses.
    pub(super) fn close(&self) {
        self.closed.set(true);
        self.wake();
    }

    /// The connection only waits for the replies to what it has sent. The waiting clients get another one.
    fn retire(&self) {
        self.closed.set(true);
        self.ready.take().iter().for_each(|client| client.handle_connection_lost(false));
    }

    /// There is no connection for the waiting clients.
    pub(super) fn fail_all(&self, error: UpstreamError) {
        self.closed.set(true);
        self.ready.take().iter().for_each(|client| client.handle_connect_error(error));
    }
}

/// The side of the master.
pub(super) struct Multiplexer<'a> {
    queue: &'a SendQueue,
    master: UpstreamMaster<'a>,
    stream: TcpStream,
    /// The clients that get the next replies, in order.
    pending: VecDeque<PendingReplies>,
    scanner: Replies,
    /// The beginning of an incomplete reply.
    partial_reply: Vec<u8>,
    /// Requests before each batch, and the number of their replies.
    batch_prefix: (Vec<u8>, u32),
    batch: Vec<u8>,
    /// Number of bytes of the batch that were sent.
    sent_bytes: usize,
    /// Clients whose replies are complete.
    answered: Vec<Rc<PooledClient>>,
    /// Others need not wait behind a large value: Redis accepts another connection like this one.
    pub(super) may_retire: bool,
}

struct PendingReplies {
    /// `None`: the replies are dropped.
    client: Option<Rc<PooledClient>>,
    /// Number of replies to come.
    remaining: u64,
}

/// The connection is closed, broken, or belongs to an old master.
struct ConnectionLost;

impl<'a> Multiplexer<'a> {
    /// Uses this connection to the master for the clients in the queue.
    pub(super) fn new(
        queue: &'a SendQueue,
        master: UpstreamMaster<'a>,
        stream: TcpStream,
    ) -> Multiplexer<'a> {
        Multiplexer {
            queue,
            master,
            stream,
            pending: VecDeque::new(),
            scanner: Replies::default(),
            partial_reply: Vec::new(),
            batch_prefix: Default::default(),
            batch: Vec::new(),
            sent_bytes: 0,
            answered: Vec::new(),
            may_retire: false,
        }
    }

    /// Sends this before all other requests. Nobody gets the reply.
    pub(super) fn send_first(&mut self, request: &[u8]) {
        self.batch.extend_from_slice(request);
        self.pending.push_back(PendingReplies { client: None, remaining: 1 });
    }

    /// Sends these requests before each batch. Nobody gets their replies.
    pub(super) fn set_batch_prefix(&mut self, requests: Vec<u8>, replies: u32) {
        self.batch_prefix = (requests, replies);
    }

    /// Serves clients until the connection is lost.
    pub(super) async fn run(mut self) {
        let master = self.master;
        let late_reply_timeout = async {
            master.wait_until_replaced().await;
            tokio::time::sleep(LATE_REPLY_TIMEOUT).await;
        };
        let serving = poll_fn(|cx| match self.poll_io(cx) {
            Err(ConnectionLost) => Poll::Ready(()),
            Ok(()) => Poll::Pending,
        });
        tokio::select! {
            biased;
            () = serving => {}
            () = late_reply_timeout => {}
        }
        self.fail_clients();
    }

    /// Serves the clients that are in the queue. Returns the connection, unless it is lost.
    pub(super) async fn run_once(mut self) -> Option<TcpStream> {
        let replaced = self.master.wait_until_replaced();
        let serving = poll_fn(|cx| match self.poll_io(cx) {
            Err(ConnectionLost) => Poll::Ready(false),
            Ok(()) if self.is_idle() => Poll::Ready(true),
            Ok(()) => Poll::Pending,
        });
        let is_done = tokio::select! {
            biased;
            is_done = serving => is_done,
            // A master that has vanished never answers.
            () = replaced => false,
        };
        if is_done {
            return Some(self.stream);
        }
        self.fail_clients();
        None
    }

    fn poll_io(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionLost> {
        self.queue.waker.borrow_mut().get_or_insert_with(|| cx.waker().clone());
        let result = self.receive(cx).and_then(|()| self.send(cx));
        // The master already works on the next requests.
        for (index, client) in self.answered.drain(..).enumerate() {
            client.handle_replies_complete(index < MAX_INLINE_DELIVERIES);
        }
        result
    }

    fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.batch.is_empty() && self.queue.ready.borrow().is_empty()
    }

    fn fail_clients(self) {
        let pending = self.pending.iter().filter_map(|pending| pending.client.as_ref());
        pending.for_each(|client| client.handle_connection_lost(true));
        self.queue.retire();
    }

    /// Whether replies of an old master may still go out, because the next one has all that it had.
    fn may_deliver_late_replies(&self) -> bool {
        self.batch.is_empty()
            && self.master.worker.shared().routes.is_lossless_since(self.master.generation)
    }

    /// Receives replies. From an old master these are the last ones.
    fn receive(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionLost> {
        if self.master.is_outdated() && !self.may_deliver_late_replies() {
            let worker = self.master.worker;
            let mut buffer = worker.buffer.borrow_mut();
            let received = socket::recv_now(&self.stream, &mut buffer).unwrap_or(0);
            self.dispatch_replies(buffer.get(..received).unwrap_or_default())?;
            return Err(ConnectionLost);
        }
        for _ in 0..MAX_READS_PER_POLL {
            match self.stream.poll_read_ready(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Err(ConnectionLost),
                Poll::Pending => return Ok(()),
            }
            let worker = self.master.worker;
            let mut buffer = worker.buffer.borrow_mut();
            match socket::recv(&self.stream, &mut buffer) {
                Ok(0) => return Err(ConnectionLost),
                Ok(received) => {
                    self.dispatch_replies(buffer.get(..received).unwrap_or_default())?
                }
                Err(error) if socket::is_retryable(&error) => {}
                Err(_) => return Err(ConnectionLost),
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    /// Gives each client the replies to its requests.
    fn dispatch_replies(&mut self, mut input: &[u8]) -> Result<(), ConnectionLost> {
        while !input.is_empty() {
            let scanned = self.scanner.next(input);
            // Any client can let Redis send messages to other connections (`CLIENT TRACKING`).
            if let Reply::Complete { end, frame } = scanned
                && frame.kind == b'>'
            {
                self.partial_reply.clear();
                input = input.get(end..).unwrap_or_default();
                continue;
            }
            // Anything else but replies means that their order is unknown.
            let pending = self.pending.front_mut().ok_or(ConnectionLost)?;
            match scanned {
                Reply::Complete { end, .. } => {
                    let (reply, rest) = input.split_at_checked(end).ok_or(ConnectionLost)?;
                    pending
                        .client
                        .take_if(|client| !client.handle_reply(&self.partial_reply, reply));
                    self.partial_reply.clear();
                    input = rest;
                    pending.remaining -= 1;
                    if pending.remaining == 0 {
                        self.answered.extend(pending.client.take());
                        self.pending.pop_front();
                    }
                }
                Reply::Partial { body_remaining } => {
                    if body_remaining > LARGE_VALUE_BYTES && self.may_retire && self.queue.is_open()
                    {
                        self.queue.retire();
                    }
                    let size = (self.partial_reply.len() + input.len())
                        .saturating_add(body_remaining as usize);
                    pending.client.take_if(|client| !client.accept_reply_bytes(size));
                    match pending.client {
                        Some(_) => self.partial_reply.extend_from_slice(input),
                        None => self.partial_reply = Vec::new(),
                    }
                    return Ok(());
                }
                Reply::Invalid => return Err(ConnectionLost),
            }
        }
        Ok(())
    }

    /// Sends what clients have given since the last turn.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionLost> {
        if (!self.queue.is_open() || self.master.is_outdated()) && self.pending.is_empty() {
            return Err(ConnectionLost);
        }
        if self.master.is_outdated() {
            // It only waits for the last replies.
            return Ok(());
        }
        loop {
            if self.batch.is_empty() {
                if self.queue.is_open() {
                    self.fill_batch();
                }
            } else if self.master.is_outdated() || !self.master.worker.shared().gate.is_open() {
                // The rest of a batch cannot wait for the gate.
                return Err(ConnectionLost);
            }
            if self.batch.is_empty() {
                return Ok(());
            }
            match self.stream.poll_write_ready(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Err(ConnectionLost),
                Poll::Pending => return Ok(()),
            }
            let rest = self.batch.get(self.sent_bytes..).unwrap_or_default();
            self.sent_bytes += socket::send(&self.stream, rest).map_err(|_| ConnectionLost)?;
            if self.sent_bytes == self.batch.len() {
                self.batch.clear();
                self.sent_bytes = 0;
                self.master.pool().last_batch_at.set(self.master.worker.now());
            }
        }
    }

    /// Collects pieces for a batch. Each client may add one.
    fn fill_batch(&mut self) {
        if self.batch_prefix.1 > 0 && !self.queue.ready.borrow().is_empty() {
            self.batch.extend_from_slice(&self.batch_prefix.0);
            self.pending
                .push_back(PendingReplies { client: None, remaining: self.batch_prefix.1.into() });
        }
        while self.batch.len() < MAX_BATCH_BYTES {
            let Some(client) = self.queue.ready.borrow_mut().pop_front() else { return };
            if let Some(remaining) = client.append_to_batch(&mut self.batch) {
                self.pending.push_back(PendingReplies { client: Some(client), remaining });
            }
        }
    }
}
