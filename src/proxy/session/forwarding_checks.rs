//! The checks that every session makes, in both pool modes, before it reads and before every write.
//!
//! Data is forwarded in three steps. [`ForwardFilter::poll_permit`] checks the route and the gate.
//! [`ForwardFilter::poll_confirmed`] makes replies wait for replicas.
//! [`ForwardFilter::inspect_and_measure`] lets the session state decide how many bytes may be sent,
//! which the code calls releasing them.

use std::sync::atomic::Ordering;
use std::task::Poll;

use hive_election_api::Time;

use super::{ClientSlot, ReconnectReason, SessionEnd};
use crate::protocol::{ReplyDecision, Rewrite, SessionState};
use crate::sync_replicas::MarkerWait;
use crate::worker::{BlockedOn, Worker};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// From the client to the master. A hold stops this direction.
    Requests,
    /// From the master to the client.
    Replies,
}

impl Direction {
    pub(super) fn end_on_read_error(self) -> SessionEnd {
        match self {
            Direction::Requests => SessionEnd::ClientGone,
            Direction::Replies => SessionEnd::UpstreamClosed,
        }
    }

    pub(super) fn end_on_write_error(self) -> SessionEnd {
        match self {
            Direction::Requests => SessionEnd::UpstreamClosed,
            Direction::Replies => SessionEnd::ClientGone,
        }
    }
}

/// Permission to forward data. It is only valid until the task yields.
pub(super) struct ForwardPermit {
    /// The time at which the gate was found open.
    pub(super) now: Time,
    /// Clients are held for a switchover.
    pub(super) held: bool,
    /// Replies to writes wait for replicas (`--sync-replicas`).
    pub(super) sync_replicas: bool,
}

/// What to do with data that the session state has inspected.
#[derive(Default)]
pub(super) struct ForwardDecision {
    /// Number of bytes, from the start of the data, that may be sent.
    pub(super) released: usize,
    /// Bytes of the current value that are still to come, and need no parsing.
    pub(super) body_remaining: u64,
    /// The session leaves its connection after the released bytes.
    pub(super) end: Option<SessionEnd>,
    /// The only reply says that a blocking command has timed out. It shows no data, so it does not
    /// count as the session's last reply.
    pub(super) block_timed_out: bool,
    /// A change that the proxy makes to the data directly after the released bytes. The data behind
    /// the change has to be inspected again.
    pub(super) rewrite: Option<Rewrite>,
}

/// Makes the checks for one direction of one session.
#[derive(Clone, Copy)]
pub(super) struct ForwardFilter<'a> {
    pub(super) worker: &'a Worker,
    pub(super) slot: &'a ClientSlot,
    /// Identifies the master to which the session is connected. The session may forward data only
    /// while the route has the same generation.
    generation: u64,
    pub(super) direction: Direction,
}

impl<'a> ForwardFilter<'a> {
    pub(super) fn new(slot: &'a ClientSlot, generation: u64, direction: Direction) -> Self {
        ForwardFilter { worker: slot.worker(), slot, generation, direction }
    }

    /// Pending if there is no point in reading, because the data could not be forwarded now. The
    /// worker wakes the task when that changes.
    #[inline(always)]
    pub(super) fn poll_may_read(&self, state: &SessionState) -> Poll<()> {
        let stamp = self.worker.shared.routes.stamp();
        if stamp.is_held() && self.is_blocked_by_hold(state, false) {
            return Poll::Pending;
        }
        // Once this worker has acknowledged the hold of a switchover, the master may become a
        // replica and send `-UNBLOCKED` to its clients. The proxy cannot filter that error out of a
        // stream that it does not parse, such as TLS. So such a client receives nothing until it is
        // known whether the master changes.
        if self.direction == Direction::Replies && state.is_tunnel() && self.worker.has_acked_hold()
        {
            self.wake_after_hold();
            return Poll::Pending;
        }
        if self.worker.tasks.borrow().has_gate_waiters()
            && self.worker.block_on_gate(self.slot.task_id.get()).is_none()
        {
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Ready if data may be forwarded now. Pending while clients are held, while the gate is closed
    /// (the control plane is stalled or the lease has ended), or while the next request waits for
    /// earlier replies. Fails if the master has changed. `already_released` is set for bytes that
    /// the session state has inspected and approved before.
    #[inline(always)]
    pub(super) fn poll_permit(
        &self,
        state: &SessionState,
        already_released: bool,
    ) -> Poll<Result<ForwardPermit, SessionEnd>> {
        let shared = &*self.worker.shared;
        let stamp = shared.routes.stamp();
        if stamp.generation() != self.generation {
            return Poll::Ready(Err(SessionEnd::Reconnect(ReconnectReason::MasterChanged)));
        }
        let held = stamp.is_held();
        if held && self.is_blocked_by_hold(state, already_released) {
            return Poll::Pending;
        }
        if !already_released && self.is_blocked_by_replies(state) {
            return Poll::Pending;
        }
        match shared
            .gate
            .now_if_open()
            .or_else(|| self.worker.block_on_gate(self.slot.task_id.get()))
        {
            Some(now) => {
                Poll::Ready(Ok(ForwardPermit { now, held, sync_replicas: stamp.syncs_replicas() }))
            }
            None => Poll::Pending,
        }
    }

    /// Whether this data has to wait while clients are held for a switchover. If so, the task is
    /// woken when the hold ends. A hold stops new requests, but not the rest of a request or
    /// transaction that has begun. A session that is not parsed has no known boundaries, so it
    /// stops at any byte.
    #[cold]
    pub(super) fn is_blocked_by_hold(&self, state: &SessionState, already_released: bool) -> bool {
        let mid_request =
            || state.is_mid_request_or_transaction() || (already_released && !state.is_tunnel());
        let blocked = self.direction == Direction::Requests && !mid_request();
        if blocked {
            self.wake_after_hold();
        }
        blocked
    }

    fn wake_after_hold(&self) {
        self.worker.tasks.borrow_mut().block_on(self.slot.task_id.get(), BlockedOn::Hold);
    }

    /// Whether the next request has to wait for earlier replies, whose arrival wakes the task.
    pub(super) fn is_blocked_by_replies(&self, state: &SessionState) -> bool {
        self.direction == Direction::Requests && state.is_request_deferred()
    }

    /// Whether replies that were held back during a hold may be inspected again. If not, the task
    /// is woken when the hold ends.
    pub(super) fn is_hold_over(&self) -> bool {
        if self.direction == Direction::Requests {
            return false;
        }
        let held = self.worker.shared.routes.stamp().is_held();
        if held {
            self.wake_after_hold();
        }
        !held
    }

    /// With `--sync-replicas`, waits until enough replicas have the data that these replies show.
    /// Returns `false` after `--hold-timeout`.
    ///
    /// The first call stores the marker in `marker_wait`, and `now` must be later than the arrival
    /// of the replies. The worker wakes the task when the marker is confirmed, and regularly before
    /// that.
    pub(super) fn poll_confirmed(
        &self,
        state: &SessionState,
        marker_wait: &mut Option<MarkerWait>,
        replies: &[u8],
        now: Time,
    ) -> Poll<bool> {
        let shared = &*self.worker.shared;
        let must_wait =
            self.direction == Direction::Replies && shared.routes.stamp().syncs_replicas();
        if !must_wait || !state.needs_confirmation(replies, shared.settings.sync_reads) {
            return Poll::Ready(true);
        }
        let marker_wait = marker_wait.get_or_insert_with(|| self.slot.new_marker_wait(now));
        let is_confirmed = self.worker.check_marker(self.slot.task_id.get(), marker_wait.marker);
        let is_late = now.since(marker_wait.since) >= shared.settings.hold_timeout;
        let release =
            marker_wait.poll_release(is_confirmed, &shared.routes, self.generation, is_late);
        // After a change of the master, `master_change` deals with these replies.
        if shared.routes.generation() != self.generation {
            self.worker.schedule_recheck(self.slot.task_id.get());
            return Poll::Pending;
        }
        release
    }

    /// Appends a trailing marker to `requests`, which contain all outstanding requests of the
    /// session, and returns its number. `None` if this connection cannot publish markers.
    pub(super) fn append_marker(
        &self,
        state: &SessionState,
        requests: &mut Vec<u8>,
    ) -> Option<u64> {
        let (markers, active) =
            (&self.worker.shared.markers, &self.worker.route_tx.borrow().active);
        let run_id = active.route.run_id().filter(|_| active.generation == self.generation)?;
        markers.appender.get()?(markers, run_id, state.user(), requests)
    }

    /// Lets the session state inspect data that is about to be forwarded, updates the metrics, and
    /// enforces `--max-clients-per-user`.
    #[inline(always)]
    pub(super) fn inspect_and_measure(
        &self,
        state: &mut SessionState,
        input: &[u8],
        permit: &ForwardPermit,
    ) -> ForwardDecision {
        let (stats, requests) = (&self.slot.stats, &self.worker.counters().requests);
        stats.record_activity(permit.now);
        self.slot.trailing_marker.set(None);
        let is_reply = self.direction == Direction::Replies;
        let (outstanding, answered) = (state.outstanding(), state.answered());
        let is_sampled =
            !is_reply && self.worker.latency_sampler.should_sample() && outstanding == 0;
        if is_reply && let Some(latency) = stats.request_timer.take_elapsed(permit.now) {
            requests.record_latency(latency);
        }
        let decision = self.inspect(state, input, permit);
        if is_reply {
            requests.answered.add(state.answered().saturating_sub(answered));
        } else if is_sampled && state.has_only_plain_outstanding() {
            stats.request_timer.start(permit.now);
        }
        if self.worker.shared.users.is_enabled() && !self.check_user_limit(state) {
            let outstanding = if is_reply { outstanding } else { state.outstanding() };
            return ForwardDecision {
                end: Some(SessionEnd::OverUserLimit(outstanding)),
                ..ForwardDecision::default()
            };
        }
        decision
    }

    /// Lets the session state inspect the data, and stores the scripts and requests that another
    /// master may need.
    #[inline(always)]
    fn inspect(
        &self,
        state: &mut SessionState,
        input: &[u8],
        permit: &ForwardPermit,
    ) -> ForwardDecision {
        match self.direction {
            Direction::Requests => {
                let now = permit.now.0 / 1_000;
                state.set_low_memory(self.worker.is_low_on_memory());
                let before = permit.sync_replicas.then(|| state.request_position());
                let decision = if permit.held {
                    state.inspect_held_requests(input, now)
                } else {
                    state.inspect_requests(input, now)
                };
                if let Some(before) = before.filter(|_| decision.released > 0) {
                    let sent = input.get(..decision.released).unwrap_or_default();
                    let sync_reads = self.worker.shared.settings.sync_reads;
                    state.record_sync_requests(before, sent, sync_reads);
                }
                if let Some(from) = decision.first_script_at {
                    self.worker.cache_scripts(
                        input.get(from..decision.released).unwrap_or_default(),
                        state,
                    );
                }
                if decision.released > 0 || decision.rewrite.is_some() {
                    let may_move = self.worker.shared.settings.move_sessions;
                    let sent =
                        input.get(..decision.released).filter(|_| decision.retryable && may_move);
                    state.set_retry_span(
                        sent.and_then(|sent| self.worker.retry_buffer.borrow_mut().push(sent)),
                    );
                }
                let rewrite = match decision.rewrite {
                    Some(rewrite) if !self.may_accept_notifications(state) => {
                        Some(state.refuse_notifications(rewrite))
                    }
                    rewrite => rewrite,
                };
                ForwardDecision {
                    released: decision.released,
                    body_remaining: decision.body_remaining,
                    end: decision.cut.map(SessionEnd::Cut),
                    block_timed_out: false,
                    rewrite,
                }
            }
            Direction::Replies => {
                let decision = inspect_master_replies(self.worker, state, input, permit.held);
                let end = decision.cut.map(SessionEnd::Cut).or(decision
                    .not_executed
                    .then_some(SessionEnd::Reconnect(ReconnectReason::NotExecuted)));
                ForwardDecision {
                    released: decision.released,
                    body_remaining: decision.body_remaining,
                    end,
                    block_timed_out: decision.block_timed_out,
                    rewrite: decision.rewrite,
                }
            }
        }
    }

    /// Whether the proxy may answer `CLIENT MAINT_NOTIFICATIONS` itself. Its reply must not land in
    /// the middle of a message.
    fn may_accept_notifications(&self, state: &SessionState) -> bool {
        let shared = &self.worker.shared;
        shared.settings.notifications
            && !shared.has_legacy_node.load(Ordering::Relaxed)
            && state.reply_scanner().is_none()
    }

    /// Counts the client for its user, and returns `false` if that user has too many clients. The
    /// user is known after a login, or when a request is sent without a login.
    #[inline(never)]
    fn check_user_limit(&self, state: &SessionState) -> bool {
        let Some(user) = state.user_for_limit() else { return true };
        let user_permit = &self.slot.user_permit;
        let current = user_permit.take().filter(|name| name[..] == *user);
        let next = current.or_else(|| self.worker.shared.users.try_acquire(user));
        let is_allowed = next.is_some();
        user_permit.set(next);
        is_allowed
    }

    /// Tells the session state about bytes that went through a pipe without being parsed.
    pub(super) fn record_spliced(&self, state: &mut SessionState, bytes: usize) {
        self.slot.stats.record_activity(self.worker.now());
        match self.direction {
            Direction::Requests => state.skip_request_body(bytes as u64),
            Direction::Replies => state.skip_reply_body(bytes as u64),
        }
    }

    pub(super) fn record_sent(&self, bytes: usize) {
        let (stats, counters) = (&self.slot.stats, self.worker.counters());
        let (of_client, of_worker) = match self.direction {
            Direction::Requests => (&stats.bytes_up, &counters.bytes_up),
            Direction::Replies => (&stats.bytes_down, &counters.bytes_down),
        };
        of_client.add(bytes as u64);
        of_worker.add(bytes as u64);
    }
}

/// Lets the session state inspect replies, and counts the errors among them. If the master has
/// refused the outstanding requests in a switchover, copies those requests from the worker's retry
/// buffer for the next master. If they cannot be repeated, the client gets the master's errors.
#[inline(always)]
pub(super) fn inspect_master_replies(
    worker: &Worker,
    state: &mut SessionState,
    input: &[u8],
    held: bool,
) -> ReplyDecision {
    let scanner = state.reply_scanner();
    let decision = state.inspect_replies(input, held);
    if state.last_replies_had_error() {
        let sent = input.get(..decision.released).unwrap_or_default();
        worker.counters().requests.record_errors(scanner.unwrap_or_default(), sent);
    }
    let Some(span) = decision.not_executed.then(|| state.refused_span()).flatten() else {
        return decision;
    };
    if state.prepare_retry(worker.retry_buffer.borrow().get(span)) {
        return decision;
    }
    let rest = state.inspect_replies(input.get(decision.released..).unwrap_or_default(), held);
    ReplyDecision { released: decision.released + rest.released, ..rest }
}
