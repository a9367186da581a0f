//! The order to the local Redis that is under way, and earlier results (ELECTION 7).

use core::time::Duration;

use crate::timers::{ORDER_RETRY_DELAY, ORDER_TIMEOUT, RESCUE_TIMEOUT};
use crate::{RedisOrder, ReplId, ReplicationInfo, RunId, Time};

/// The unanswered order to the local Redis, and the earlier results on which later orders depend.
#[derive(Debug, Default)]
pub(crate) struct OrderTracker {
    last_id: u64,
    pending: Option<SentOrder>,
    /// The last order that was refused or failed, and when.
    last_failure: Option<(RedisOrder, Time)>,
    /// When a promotion of the local Redis last failed, or this node stepped down for a better
    /// connected one. The node ranks last for a while after that.
    promotion_failed_at: Option<Time>,
    writes_paused: bool,
    /// The run id and offset of the copy that was last saved to `--rescue-dir`.
    rescued: Option<(RunId, u64)>,
    /// What the driver was last told of the stream that the local Redis may copy.
    approval: Option<(RunId, Option<ReplId>)>,
}

/// An order that has no result yet.
#[derive(Clone, Copy, Debug)]
struct SentOrder {
    id: u64,
    order: RedisOrder,
    sent_at: Time,
}

impl OrderTracker {
    /// Allocates an id for an order. Orders to the watched master and those of a switchover use it
    /// too.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Notes an order to the local Redis, which replaces any unanswered one. Returns its id.
    pub(crate) fn record_sent(&mut self, order: RedisOrder, now: Time) -> u64 {
        let id = self.next_id();
        self.pending = Some(SentOrder { id, order, sent_at: now });
        id
    }

    /// The unanswered order to the local Redis.
    pub(crate) fn pending(&self) -> Option<RedisOrder> {
        self.pending.map(|pending| pending.order)
    }

    /// Whether the local Redis is about to follow a master, whatever its last `INFO` says.
    pub(crate) fn is_attaching(&self) -> bool {
        matches!(self.pending(), Some(RedisOrder::Follow(_)))
    }

    /// Notes that a switchover has sent an order to the local Redis, which replaces any unanswered
    /// one.
    pub(crate) fn record_switchover_order(&mut self, order: RedisOrder) {
        self.pending = None;
        match order {
            RedisOrder::PauseWrites { .. } => self.writes_paused = true,
            RedisOrder::ResumeWrites => self.writes_paused = false,
            _ => {}
        }
    }

    /// Forgets the unanswered order and the pause of writes, which ended with the Redis process.
    pub(crate) fn record_redis_gone(&mut self) {
        (self.pending, self.writes_paused) = (None, false);
    }

    /// Abandons an order that has had no result for too long.
    pub(crate) fn expire_pending(&mut self, now: Time) {
        let timeout = |pending: &SentOrder| {
            if pending.order == RedisOrder::Rescue { RESCUE_TIMEOUT } else { ORDER_TIMEOUT }
        };
        self.pending.take_if(|pending| now.since(pending.sent_at) >= timeout(pending));
    }

    /// Records the result of the order with this id. Returns the order and when it was sent, or
    /// `None` if another order has replaced it.
    pub(crate) fn complete(
        &mut self,
        id: u64,
        has_failed: bool,
        now: Time,
    ) -> Option<(RedisOrder, Time)> {
        let SentOrder { order, sent_at, .. } = self.pending.take_if(|pending| pending.id == id)?;
        if has_failed {
            self.last_failure = Some((order, now));
        }
        // A failed `CLIENT UNPAUSE` is not repeated, because the pause ends by itself.
        if order == RedisOrder::ResumeWrites {
            self.writes_paused = false;
        }
        Some((order, sent_at))
    }

    /// Whether this order may be sent now: it is not already running, has not just failed, and
    /// would not abort a rescue.
    pub(crate) fn may_send(&self, order: RedisOrder, now: Time) -> bool {
        let pending = self.pending();
        !self.failed_within(order, ORDER_RETRY_DELAY, now)
            && pending != Some(RedisOrder::Rescue)
            && pending != Some(order)
    }

    /// Whether this is the last order that failed, and it failed within `window`.
    pub(crate) fn failed_within(&self, order: RedisOrder, window: Duration, now: Time) -> bool {
        self.last_failure.is_some_and(|(failed, at)| failed == order && now.since(at) < window)
    }

    pub(crate) fn promotion_failed_within(&self, window: Duration, now: Time) -> bool {
        self.promotion_failed_at.is_some_and(|at| now.since(at) < window)
    }

    /// Notes that this copy was saved to `--rescue-dir`, or that saving it failed. It is not tried
    /// again in either case.
    pub(crate) fn set_rescued(&mut self, copy: Option<ReplicationInfo>) {
        self.rescued = copy.map(|copy| (copy.run_id, copy.offset));
    }

    /// Whether saving this copy to `--rescue-dir` was already attempted, at the same offset.
    pub(crate) fn is_rescued(&self, copy: &ReplicationInfo) -> bool {
        self.rescued == Some((copy.run_id, copy.offset))
    }

    /// Notes the stream that this Redis may copy. Returns whether that has changed.
    pub(crate) fn record_approval(&mut self, run_id: RunId, stream: Option<ReplId>) -> bool {
        self.approval.replace((run_id, stream)) != Some((run_id, stream))
    }

    pub(crate) fn record_failed_promotion(&mut self, now: Time) {
        self.promotion_failed_at = Some(now);
    }

    pub(crate) fn forget_failed_promotion(&mut self) {
        self.promotion_failed_at = None;
    }

    pub(crate) fn record_writes_paused(&mut self) {
        self.writes_paused = true;
    }

    /// The local Redis is, or may be, under `CLIENT PAUSE` (rules 6, 8).
    pub(crate) fn are_writes_paused(&self) -> bool {
        self.writes_paused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DETACH: RedisOrder = RedisOrder::Detach;

    #[test]
    fn only_the_result_of_the_newest_order_counts() {
        let mut orders = OrderTracker::default();
        let old = orders.record_sent(DETACH, Time(0));
        let new = orders.record_sent(RedisOrder::ResumeWrites, Time(0));
        assert_eq!(orders.complete(old, false, Time(1)), None);
        assert_eq!(orders.pending(), Some(RedisOrder::ResumeWrites));
        assert_eq!(orders.complete(new, false, Time(1)), Some((RedisOrder::ResumeWrites, Time(0))));
        assert_eq!(orders.pending(), None);
    }

    #[test]
    fn a_refused_order_waits_before_it_is_repeated() {
        let mut orders = OrderTracker::default();
        assert!(orders.may_send(DETACH, Time(0)));
        let id = orders.record_sent(DETACH, Time(0));
        assert!(!orders.may_send(DETACH, Time(0)), "the order is still unanswered");
        orders.complete(id, true, Time(0));
        assert!(!orders.may_send(DETACH, Time(0)));
        assert!(
            orders.may_send(RedisOrder::ResumeWrites, Time(0)),
            "a different order does not wait"
        );
        assert!(orders.may_send(DETACH, Time(0) + ORDER_RETRY_DELAY));
    }

    #[test]
    fn no_order_interrupts_a_rescue_before_its_long_timeout() {
        let mut orders = OrderTracker::default();
        orders.record_sent(RedisOrder::Rescue, Time(0));
        assert!(!orders.may_send(DETACH, Time(0)));
        orders.expire_pending(Time(0) + ORDER_TIMEOUT);
        assert_eq!(orders.pending(), Some(RedisOrder::Rescue));
        orders.expire_pending(Time(0) + RESCUE_TIMEOUT);
        assert_eq!(orders.pending(), None);
    }

    #[test]
    fn a_pause_of_writes_ends_with_the_order_or_with_redis() {
        let mut orders = OrderTracker::default();
        orders.record_switchover_order(RedisOrder::PauseWrites { ms: 1 });
        orders.record_switchover_order(DETACH);
        assert!(orders.writes_paused);
        let id = orders.record_sent(RedisOrder::ResumeWrites, Time(0));
        orders.complete(id, true, Time(0));
        assert!(!orders.writes_paused, "a refused CLIENT UNPAUSE is not repeated");
        orders.writes_paused = true;
        orders.record_redis_gone();
        assert!(!orders.writes_paused);
    }
}
