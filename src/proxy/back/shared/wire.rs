//! A connection to the master: sends the requests of many clients together, and gives each its replies.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use hive_resp::{Replies, Reply};
use tokio::net::TcpStream;

use crate::back::{Failed, Master};
use crate::front::Guest;
use crate::socket;
use crate::worker::LAST_REPLIES;

/// Size from which a batch is sent, in bytes; the sockets have room for more.
const BATCH: usize = 64 * 1024;
/// Rest of a value, in bytes, for which other clients do not wait.
const LARGE: u64 = 1024 * 1024;
/// Receives before other tasks get their turn.
const TURN: usize = 16;
/// Clients that get their replies before other tasks get their turn. It takes less than a millisecond.
const HANDED_OUT: usize = 64;

/// Clients with a piece to send, and the task that sends.
#[derive(Default)]
pub(super) struct Queue {
    ready: RefCell<VecDeque<Rc<Guest>>>,
    waker: RefCell<Option<Waker>>,
    closed: Cell<bool>,
}

impl Queue {
    /// Sends the client's piece with the next batch, after the other sessions had their turn.
    pub(super) fn send(&self, guest: Rc<Guest>) {
        self.ready.borrow_mut().push_back(guest);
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
        self.ready.take().iter().for_each(|guest| guest.is_lost(false));
    }

    /// There is no connection for the waiting clients.
    pub(super) fn refuse(&self, why: Failed) {
        self.closed.set(true);
        self.ready.take().iter().for_each(|guest| guest.is_refused(why));
    }
}

/// The side of the master.
pub(super) struct Wire<'a> {
    queue: &'a Queue,
    master: Master<'a>,
    stream: TcpStream,
    /// The clients that get the next replies, in order.
    asked: VecDeque<Asked>,
    replies: Replies,
    /// The beginning of an incomplete reply.
    part: Vec<u8>,
    /// Requests before each batch, and the number of their replies.
    before: (Vec<u8>, u32),
    batch: Vec<u8>,
    /// Number of bytes of the batch that were sent.
    sent: usize,
    /// Clients whose replies are complete.
    answered: Vec<Rc<Guest>>,
    /// Others need not wait behind a large value: Redis accepts another connection like this one.
    pub(super) may_retire: bool,
}

struct Asked {
    /// `None`: the replies are dropped.
    guest: Option<Rc<Guest>>,
    /// Number of replies to come.
    left: u64,
}

/// The connection is closed, broken, or belongs to an old master.
struct Lost;

impl<'a> Wire<'a> {
    /// Uses this connection to the master for the clients in the queue.
    pub(super) fn new(queue: &'a Queue, master: Master<'a>, stream: TcpStream) -> Wire<'a> {
        Wire {
            queue,
            master,
            stream,
            asked: VecDeque::new(),
            replies: Replies::default(),
            part: Vec::new(),
            before: Default::default(),
            batch: Vec::new(),
            sent: 0,
            answered: Vec::new(),
            may_retire: false,
        }
    }

    /// Sends this before all other requests. Nobody gets the reply.
    pub(super) fn begin_with(&mut self, request: &[u8]) {
        self.batch.extend_from_slice(request);
        self.asked.push_back(Asked { guest: None, left: 1 });
    }

    /// Sends these requests before each batch. Nobody gets their replies.
    pub(super) fn begin_batches(&mut self, requests: Vec<u8>, replies: u32) {
        self.before = (requests, replies);
    }

    /// Serves clients until the connection is lost.
    pub(super) async fn run(mut self) {
        let master = self.master;
        let too_late = async {
            master.replaced().await;
            tokio::time::sleep(LAST_REPLIES).await;
        };
        let served = poll_fn(|cx| match self.turn(cx) {
            Err(Lost) => Poll::Ready(()),
            Ok(()) => Poll::Pending,
        });
        tokio::select! {
            biased;
            () = served => {}
            () = too_late => {}
        }
        self.lose();
    }

    /// Serves the clients that are in the queue. Returns the connection, unless it is lost.
    pub(super) async fn run_once(mut self) -> Option<TcpStream> {
        let replaced = self.master.replaced();
        let served = poll_fn(|cx| match self.turn(cx) {
            Err(Lost) => Poll::Ready(false),
            Ok(()) if self.is_idle() => Poll::Ready(true),
            Ok(()) => Poll::Pending,
        });
        let is_done = tokio::select! {
            biased;
            is_done = served => is_done,
            // A master that has vanished never answers.
            () = replaced => false,
        };
        if is_done {
            return Some(self.stream);
        }
        self.lose();
        None
    }

    fn turn(&mut self, cx: &mut Context<'_>) -> Result<(), Lost> {
        self.queue.waker.borrow_mut().get_or_insert_with(|| cx.waker().clone());
        let served = self.receive(cx).and_then(|()| self.send(cx));
        // The master already works on the next requests.
        for (number, guest) in self.answered.drain(..).enumerate() {
            guest.is_answered(number < HANDED_OUT);
        }
        served
    }

    fn is_idle(&self) -> bool {
        self.asked.is_empty() && self.batch.is_empty() && self.queue.ready.borrow().is_empty()
    }

    fn lose(self) {
        let asked = self.asked.iter().filter_map(|asked| asked.guest.as_ref());
        asked.for_each(|guest| guest.is_lost(true));
        self.queue.retire();
    }

    /// Whether replies of an old master may still go out, because the next one has all that it had.
    fn is_heard_out(&self) -> bool {
        self.batch.is_empty()
            && self.master.worker.shared().routes.has_whole(self.master.generation)
    }

    /// Receives replies. From an old master these are the last ones.
    fn receive(&mut self, cx: &mut Context<'_>) -> Result<(), Lost> {
        if self.master.is_outdated() && !self.is_heard_out() {
            let worker = self.master.worker;
            let mut buffer = worker.buffer.borrow_mut();
            let received = socket::recv_now(&self.stream, &mut buffer).unwrap_or(0);
            self.deliver(buffer.get(..received).unwrap_or_default())?;
            return Err(Lost);
        }
        for _ in 0..TURN {
            match self.stream.poll_read_ready(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Err(Lost),
                Poll::Pending => return Ok(()),
            }
            let worker = self.master.worker;
            let mut buffer = worker.buffer.borrow_mut();
            match socket::recv(&self.stream, &mut buffer) {
                Ok(0) => return Err(Lost),
                Ok(received) => self.deliver(buffer.get(..received).unwrap_or_default())?,
                Err(error) if socket::is_retry(&error) => {}
                Err(_) => return Err(Lost),
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    /// Gives each client the replies to its requests.
    fn deliver(&mut self, mut input: &[u8]) -> Result<(), Lost> {
        while !input.is_empty() {
            let next = self.replies.next(input);
            // Any client can let Redis send messages to other connections (`CLIENT TRACKING`).
            if let Reply::Whole { end, frame } = next
                && frame.kind == b'>'
            {
                self.part.clear();
                input = input.get(end..).unwrap_or_default();
                continue;
            }
            // Anything else but replies means that their order is unknown.
            let asked = self.asked.front_mut().ok_or(Lost)?;
            match next {
                Reply::Whole { end, .. } => {
                    let (reply, rest) = input.split_at_checked(end).ok_or(Lost)?;
                    asked.guest.take_if(|guest| !guest.reply(&self.part, reply));
                    self.part.clear();
                    input = rest;
                    asked.left -= 1;
                    if asked.left == 0 {
                        self.answered.extend(asked.guest.take());
                        self.asked.pop_front();
                    }
                }
                Reply::Part { body } => {
                    if body > LARGE && self.may_retire && self.queue.is_open() {
                        self.queue.retire();
                    }
                    let size = (self.part.len() + input.len()).saturating_add(body as usize);
                    asked.guest.take_if(|guest| !guest.expect(size));
                    match asked.guest {
                        Some(_) => self.part.extend_from_slice(input),
                        None => self.part = Vec::new(),
                    }
                    return Ok(());
                }
                Reply::Lost => return Err(Lost),
            }
        }
        Ok(())
    }

    /// Sends what clients have given since the last turn.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), Lost> {
        if (!self.queue.is_open() || self.master.is_outdated()) && self.asked.is_empty() {
            return Err(Lost);
        }
        if self.master.is_outdated() {
            // It only waits for the last replies.
            return Ok(());
        }
        loop {
            if self.batch.is_empty() {
                if self.queue.is_open() {
                    self.gather();
                }
            } else if self.master.is_outdated() || !self.master.worker.shared().gate.is_open() {
                // The rest of a batch cannot wait for the gate.
                return Err(Lost);
            }
            if self.batch.is_empty() {
                return Ok(());
            }
            match self.stream.poll_write_ready(cx) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => return Err(Lost),
                Poll::Pending => return Ok(()),
            }
            let rest = self.batch.get(self.sent..).unwrap_or_default();
            self.sent += socket::send(&self.stream, rest).map_err(|_| Lost)?;
            if self.sent == self.batch.len() {
                self.batch.clear();
                self.sent = 0;
                self.master.pool().sent.set(self.master.worker.now());
            }
        }
    }

    /// Collects pieces for a batch. Each client may add one.
    fn gather(&mut self) {
        if self.before.1 > 0 && !self.queue.ready.borrow().is_empty() {
            self.batch.extend_from_slice(&self.before.0);
            self.asked.push_back(Asked { guest: None, left: self.before.1.into() });
        }
        while self.batch.len() < BATCH {
            let Some(guest) = self.queue.ready.borrow_mut().pop_front() else { return };
            if let Some(left) = guest.release(&mut self.batch) {
                self.asked.push_back(Asked { guest: Some(guest), left });
            }
        }
    }
}
