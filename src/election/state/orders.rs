//! The orders of this node to its own Redis, and what became of them.

use core::time::Duration;

use crate::io::RedisOrder;
use crate::timing::{ORDER_RETRY_DELAY, ORDER_TIMEOUT, RESCUE_TIMEOUT};
use crate::types::{ReplicationInfo, RunId, Time};

/// An order that has not ended.
#[derive(Clone, Copy, Debug)]
struct SentOrder {
    id: u64,
    order: RedisOrder,
    sent_at: Time,
}

/// The order to the own Redis that is out, and the results that later orders depend on.
#[derive(Debug, Default)]
pub struct OrderTracker {
    last_id: u64,
    pending: Option<SentOrder>,
    /// The last order that was refused or failed, and when.
    last_failure: Option<(RedisOrder, Time)>,
    promotion_failed_at: Option<Time>,
    writes_paused: bool,
    /// The copy that was saved before it is overwritten: run and offset.
    rescued: Option<(RunId, u64)>,
    min_replicas: Option<(RunId, u32)>,
}

impl OrderTracker {
    /// The number of an order that is not for the own Redis, or that its sender keeps itself.
    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Notes an order to the own Redis, which replaces an earlier order. Returns its number.
    pub fn record_sent(&mut self, order: RedisOrder, now: Time) -> u64 {
        let id = self.next_id();
        self.pending = Some(SentOrder { id, order, sent_at: now });
        id
    }

    /// The order that is out.
    pub fn pending(&self) -> Option<RedisOrder> {
        self.pending.map(|pending| pending.order)
    }

    /// An order of a switchover went to the own Redis and replaced an earlier order.
    pub fn record_switchover_order(&mut self, order: RedisOrder) {
        self.pending = None;
        match order {
            RedisOrder::PauseWrites { .. } => self.writes_paused = true,
            RedisOrder::ResumeWrites => self.writes_paused = false,
            _ => {}
        }
    }

    /// The own Redis is gone, and with it all that was ordered.
    pub fn record_redis_gone(&mut self) {
        (self.pending, self.writes_paused) = (None, false);
    }

    /// Abandons an order that has had no result for too long.
    pub fn expire_pending(&mut self, now: Time) {
        let timeout = |pending: &SentOrder| {
            if pending.order == RedisOrder::Rescue { RESCUE_TIMEOUT } else { ORDER_TIMEOUT }
        };
        self.pending.take_if(|pending| now.since(pending.sent_at) >= timeout(pending));
    }

    /// The order with this number has ended. Returns it and when it was sent, or `None` if another one replaced it.
    pub fn complete(&mut self, id: u64, succeeded: bool, now: Time) -> Option<(RedisOrder, Time)> {
        let SentOrder { order, sent_at, .. } = self.pending.take_if(|pending| pending.id == id)?;
        if !succeeded {
            self.last_failure = Some((order, now));
        }
        // One that is refused is not repeated for ever: the pause ends by itself.
        if order == RedisOrder::ResumeWrites {
            self.writes_paused = false;
        }
        Some((order, sent_at))
    }

    /// Whether this order may be given now. What is being saved is not to be disturbed.
    pub fn may_send(&self, order: RedisOrder, now: Time) -> bool {
        let pending = self.pending();
        !self.failed_within(order, ORDER_RETRY_DELAY, now)
            && pending != Some(RedisOrder::Rescue)
            && pending != Some(order)
    }

    /// Whether this order was the last one that was refused or failed, within this time.
    pub fn failed_within(&self, order: RedisOrder, window: Duration, now: Time) -> bool {
        self.last_failure.is_some_and(|(failed, at)| failed == order && now.since(at) < window)
    }

    /// The own Redis could not be promoted, or must not be for a while.
    pub fn record_promotion_failure(&mut self, now: Time) {
        self.promotion_failed_at = Some(now);
    }

    /// Whether that was within this time.
    pub fn promotion_failed_within(&self, window: Duration, now: Time) -> bool {
        self.promotion_failed_at.is_some_and(|at| now.since(at) < window)
    }

    /// The writes of the own Redis are, or may be, paused (6, 8).
    pub fn mark_writes_paused(&mut self) {
        self.writes_paused = true;
    }

    /// Whether the writes of the own Redis may be paused.
    pub fn are_writes_paused(&self) -> bool {
        self.writes_paused
    }

    /// This copy was saved, or could not be.
    pub fn set_rescued(&mut self, copy: Option<ReplicationInfo>) {
        self.rescued = copy.map(|copy| (copy.run_id, copy.offset));
    }

    /// Whether exactly this copy was saved, or could not be.
    pub fn is_rescued(&self, copy: &ReplicationInfo) -> bool {
        self.rescued == Some((copy.run_id, copy.offset))
    }

    /// The newest setting for the master: its run, and the number of replicas that a write needs.
    pub fn min_replicas(&self) -> Option<(RunId, u32)> {
        self.min_replicas
    }

    /// Notes that setting; `None`: this node does not lead.
    pub fn set_min_replicas(&mut self, setting: Option<(RunId, u32)>) {
        self.min_replicas = setting;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DETACH: RedisOrder = RedisOrder::Detach;

    #[test]
    fn only_the_newest_order_ends() {
        let mut orders = OrderTracker::default();
        let old = orders.record_sent(DETACH, Time(0));
        let new = orders.record_sent(RedisOrder::ResumeWrites, Time(0));
        assert_eq!(orders.complete(old, true, Time(1)), None);
        assert_eq!(orders.pending(), Some(RedisOrder::ResumeWrites));
        assert_eq!(orders.complete(new, true, Time(1)), Some((RedisOrder::ResumeWrites, Time(0))));
        assert_eq!(orders.pending(), None);
    }

    #[test]
    fn a_refused_order_waits_before_it_is_repeated() {
        let mut orders = OrderTracker::default();
        assert!(orders.may_send(DETACH, Time(0)));
        let id = orders.record_sent(DETACH, Time(0));
        assert!(!orders.may_send(DETACH, Time(0)), "it is out");
        orders.complete(id, false, Time(0));
        assert!(!orders.may_send(DETACH, Time(0)));
        assert!(orders.may_send(RedisOrder::ResumeWrites, Time(0)), "another one does not wait");
        assert!(orders.may_send(DETACH, Time(0) + ORDER_RETRY_DELAY));
    }

    #[test]
    fn nothing_disturbs_a_save_and_it_may_take_long() {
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
        assert!(orders.are_writes_paused());
        let id = orders.record_sent(RedisOrder::ResumeWrites, Time(0));
        orders.complete(id, false, Time(0));
        assert!(!orders.are_writes_paused(), "even if it was refused");
        orders.mark_writes_paused();
        orders.record_redis_gone();
        assert!(!orders.are_writes_paused());
    }
}
