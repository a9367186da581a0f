//! The checks that a direction of a session makes before it reads, and before every write.

use std::sync::atomic::Ordering;
use std::task::Poll;

use hive_election::Time;

use super::end::End;
use super::parted::Parted;
use crate::copies::Waits;
use crate::ledger::{Down, Edit, Ledger};
use crate::worker::{Seat, Wait, Worker};

/// The checks of one direction.
#[derive(Clone, Copy)]
pub(super) struct Pass<'a> {
    pub(super) worker: &'a Worker,
    /// The client's place, where it is measured.
    pub(super) seat: &'a Seat,
    /// The generation of this session: it may forward bytes only while this is the current one.
    pub(super) generation: u64,
    pub(super) slot: u32,
    pub(super) way: Way,
}

/// The direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// From the client to the master. A hold stops this direction.
    Requests,
    /// From the master to the client.
    Replies,
}

/// Permission to forward bytes now.
pub(super) struct Permit {
    /// The time, as the gate read it.
    pub(super) now: Time,
    /// Clients are held for a switchover.
    pub(super) held: bool,
    /// Replies wait for copies.
    pub(super) awaits: bool,
}

/// The decision of the session state about received bytes.
#[derive(Default)]
pub(super) struct Verdict {
    /// Number of bytes that may be sent.
    pub(super) clear: usize,
    /// Number of bytes after those that may be forwarded without parsing.
    pub(super) body: u64,
    /// The direction ends after the bytes that may be sent.
    pub(super) stop: Option<End>,
    /// These replies carry no data, so they may be sent although the lease has ended.
    pub(super) lapsed: bool,
    /// A change of the data behind the bytes that may be sent. The rest has to be inspected again.
    pub(super) edit: Option<Edit>,
}

impl Way {
    /// What it means that reading fails in this direction.
    pub(super) fn source_broke(self) -> End {
        if self == Way::Requests { End::Client } else { End::Master }
    }

    /// What it means that writing fails.
    pub(super) fn sink_broke(self) -> End {
        if self == Way::Requests { End::Master } else { End::Client }
    }
}

impl<'a> Pass<'a> {
    /// The checks of one direction of this session.
    pub(super) fn new(seat: &'a Seat, generation: u64, way: Way) -> Pass<'a> {
        Pass { worker: seat.worker(), seat, generation, slot: seat.slot(), way }
    }

    /// Ready if bytes may be forwarded now. Otherwise pending until the hold ends, the gate
    /// opens, or earlier replies have come. Fails if the route has changed. `let_go`: the session state has
    /// already released these bytes.
    pub(super) fn ask(&self, ledger: &Ledger, let_go: bool) -> Poll<Result<Permit, End>> {
        let shared = self.worker.shared();
        let stamp = shared.routes.stamp();
        if stamp.generation() != self.generation {
            return Poll::Ready(Err(End::Part(Parted::Outdated)));
        }
        let held = stamp.is_held();
        if held && self.is_stopped_by_hold(ledger, let_go) {
            return Poll::Pending;
        }
        if !let_go && self.is_stopped_by_replies(ledger) {
            return Poll::Pending;
        }
        match shared.gate.reading().or_else(|| self.worker.stall(self.slot)) {
            Some(now) => Poll::Ready(Ok(Permit { now, held, awaits: stamp.awaits_copies() })),
            None => Poll::Pending,
        }
    }

    /// Whether replies that have just come, or wait already, may go out: the copies that `--sync-replicas`
    /// asks for have the data that they report. If not, the relay is woken when they have, and now and then before.
    /// `false`: they have waited for too long. `now`: the time, after they came.
    pub(super) fn ask_copies(
        &self,
        ledger: &Ledger,
        waits: &mut Option<Waits>,
        bytes: usize,
        now: Time,
    ) -> Poll<bool> {
        let shared = self.worker.shared();
        let awaits = self.way == Way::Replies && shared.routes.stamp().awaits_copies();
        if !awaits || !ledger.awaits(shared.settings.sync_reads) {
            return Poll::Ready(true);
        }
        let waits = waits.get_or_insert_with(|| {
            Waits::new(shared.copies.number(), now, &self.worker.held, bytes)
        });
        if self.worker.has_copies(self.slot, waits.number) {
            // Otherwise those of a later master may have confirmed it.
            if shared.routes.stamp().generation() == self.generation {
                return Poll::Ready(true);
            }
            self.worker.look_again(self.slot);
        } else if now.since(waits.since) >= shared.settings.hold_timeout {
            return Poll::Ready(false);
        }
        Poll::Pending
    }

    /// The same for replies of an old master: they had to wait for this marker, and came before this time. After a
    /// switchover the next master has the data that they report. So they go out when enough copies of its data have that too;
    /// `false`: the client gets errors instead.
    pub(super) fn ask_next_copies(&self, number: u64, since: Time) -> Poll<bool> {
        let shared = self.worker.shared();
        let confirmed =
            !shared.routes.stamp().awaits_copies() || self.worker.has_copies(self.slot, number);
        // The route is read after that, so that a later master cannot have confirmed it.
        let inherited = shared.routes.inherits(self.generation, since);
        let is_late = self.worker.now().since(since) >= shared.settings.hold_timeout;
        match inherited {
            Some(true) if confirmed => Poll::Ready(true),
            Some(true) | None if !is_late => {
                self.worker.look_again(self.slot);
                Poll::Pending
            }
            _ => Poll::Ready(false),
        }
    }

    /// Whether there may be messages among unconfirmed data. With `--sync-reads` the client must not get them, and no
    /// error can take their place.
    pub(super) fn shows_messages(&self, ledger: &Ledger) -> bool {
        self.worker.shared().settings.sync_reads && ledger.gets_messages()
    }

    /// Ready unless clients are held, or another relay already waits for the gate.
    pub(super) fn ask_to_read(&self, ledger: &Ledger) -> Poll<()> {
        let stamp = self.worker.shared().routes.stamp();
        if stamp.is_held() && self.is_stopped_by_hold(ledger, false) {
            return Poll::Pending;
        }
        // From now on the master may become a replica and announce that to its clients. In a
        // session that cannot be parsed, such an announcement cannot be found. So its client
        // receives nothing until it is known whether the master changes.
        if self.way == Way::Replies && ledger.is_tunnel() && self.worker.has_confirmed_hold() {
            self.worker.relays.borrow_mut().park(self.slot, Wait::Hold);
            return Poll::Pending;
        }
        if self.worker.relays.borrow().is_stalled() && self.worker.stall(self.slot).is_none() {
            return Poll::Pending;
        }
        if self.way == Way::Replies && stamp.awaits_copies() && self.worker.held.is_full() {
            self.worker.look_again(self.slot);
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// A hold stops new requests, but not the rest of a request that was partly forwarded, which
    /// would leave half a request at the master. In a session that cannot be parsed there are no
    /// known boundaries, so it stops at any byte.
    pub(super) fn is_stopped_by_hold(&self, ledger: &Ledger, let_go: bool) -> bool {
        let begun = || ledger.is_midway() || (let_go && !ledger.is_tunnel());
        let stopped = self.way == Way::Requests && !begun();
        if stopped {
            self.worker.relays.borrow_mut().park(self.slot, Wait::Hold);
        }
        stopped
    }

    /// Whether the next request waits for earlier replies. These wake the relay.
    pub(super) fn is_stopped_by_replies(&self, ledger: &Ledger) -> bool {
        self.way == Way::Requests && ledger.is_early()
    }

    /// Lets the session state inspect bytes that may be forwarded.
    pub(super) fn inspect(&self, ledger: &mut Ledger, input: &[u8], permit: &Permit) -> Verdict {
        match self.way {
            Way::Requests => {
                let now = permit.now.0 / 1_000;
                ledger.be_thrifty(self.worker.is_short());
                let before = permit.awaits.then(|| (ledger.sent(), ledger.has_begun()));
                let up = if permit.held {
                    ledger.finish(input, now)
                } else {
                    ledger.requests(input, now)
                };
                if let Some((before, begun)) = before.filter(|_| up.send > 0) {
                    let sent = input.get(..up.send).unwrap_or_default();
                    let reads_too = self.worker.shared().settings.sync_reads;
                    ledger.note_awaiting(before, begun, sent, reads_too);
                }
                if let Some(from) = up.scripts {
                    self.worker.learn(input.get(from..up.send).unwrap_or_default(), ledger);
                }
                if up.send > 0 || up.edit.is_some() {
                    let moves = self.worker.shared().settings.move_sessions;
                    let sent = input.get(..up.send).filter(|_| up.plain && moves);
                    ledger
                        .remember(sent.and_then(|sent| self.worker.recent.borrow_mut().note(sent)));
                }
                let is_mixed = || self.worker.shared().mixed.load(Ordering::Relaxed);
                let edit = match up.edit {
                    Some(edit) if is_mixed() => Some(ledger.refuse_notices(edit)),
                    edit => edit,
                };
                Verdict {
                    clear: up.send,
                    body: up.body,
                    stop: up.cut.map(End::Cut),
                    lapsed: false,
                    edit,
                }
            }
            Way::Replies => {
                let down = hear(self.worker, ledger, input, permit.held);
                let stop =
                    down.cut.map(End::Cut).or(down.undone.then_some(End::Part(Parted::Undone)));
                Verdict {
                    clear: down.send,
                    body: down.body,
                    stop,
                    lapsed: down.lapsed,
                    edit: down.edit,
                }
            }
        }
    }

    /// Whether replies that were held back may be sent, because the hold is over. Otherwise the
    /// task is woken when it is.
    pub(super) fn is_released(&self) -> bool {
        if self.way == Way::Requests {
            return false;
        }
        let held = self.worker.shared().routes.stamp().is_held();
        if held {
            self.worker.relays.borrow_mut().park(self.slot, Wait::Hold);
        }
        !held
    }

    /// Informs the session state about forwarded bytes that were not parsed.
    pub(super) fn skip(&self, ledger: &mut Ledger, bytes: usize) {
        self.seat.meter().touch(self.worker.now());
        match self.way {
            Way::Requests => ledger.skip_request(bytes as u64),
            Way::Replies => ledger.skip_reply(bytes as u64),
        }
    }

    /// Counts forwarded bytes.
    pub(super) fn count(&self, bytes: usize) {
        self.seat.meter().count(self.way, bytes as u64);
        let tally = self.worker.tally();
        let count = match self.way {
            Way::Requests => &tally.up,
            Way::Replies => &tally.down,
        };
        count.add(bytes as u64);
    }
}

/// Lets the session state inspect the last replies of a master, and returns requests that were not
/// executed to it.
pub(super) fn hear(worker: &Worker, ledger: &mut Ledger, said: &[u8], held: bool) -> Down {
    let scanner = ledger.scanner();
    let down = ledger.replies(said, held);
    if ledger.has_failed() {
        let sent = said.get(..down.send).unwrap_or_default();
        worker.tally().requests.failed(scanner.unwrap_or_default(), sent);
    }
    let Some(mark) = ledger.refused().filter(|_| down.undone) else { return down };
    if ledger.undo(worker.recent.borrow().get(mark)) {
        return down;
    }
    let rest = ledger.replies(said.get(down.send..).unwrap_or_default(), held);
    Down { send: down.send + rest.send, ..rest }
}
