//! The orders of this node to its own Redis, and what became of them.

use core::time::Duration;

use crate::io::RedisOrder;
use crate::timing::{ORDER_AGAIN, ORDER_LOST, SAVE_LOST};
use crate::types::{Passport, RunId, Time};

/// An order that has not ended.
#[derive(Clone, Copy, Debug)]
struct Out {
    id: u64,
    order: RedisOrder,
    since: Time,
}

/// The order to the own Redis that is out, and the results that later orders depend on.
#[derive(Debug, Default)]
pub struct Orders {
    last_id: u64,
    out: Option<Out>,
    /// The last order that was refused or failed, and when.
    rebuffed: Option<(RedisOrder, Time)>,
    failed_promotion: Option<Time>,
    writes_paused: bool,
    /// The copy that was saved before it is overwritten: run and offset.
    rescued: Option<(RunId, u64)>,
    min_replicas: Option<(RunId, u32)>,
}

impl Orders {
    /// The number of an order that is not for the own Redis, or that its sender keeps itself.
    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Notes an order to the own Redis, which replaces an earlier order. Returns its number.
    pub fn send(&mut self, order: RedisOrder, now: Time) -> u64 {
        let id = self.next_id();
        self.out = Some(Out { id, order, since: now });
        id
    }

    /// The order that is out.
    pub fn out(&self) -> Option<RedisOrder> {
        self.out.map(|out| out.order)
    }

    /// An order of a switchover went to the own Redis and replaced an earlier order.
    pub fn replaced_by(&mut self, order: RedisOrder) {
        self.out = None;
        match order {
            RedisOrder::PauseWrites { .. } => self.writes_paused = true,
            RedisOrder::ResumeWrites => self.writes_paused = false,
            _ => {}
        }
    }

    /// The own Redis is gone, and with it all that was ordered.
    pub fn redis_lost(&mut self) {
        (self.out, self.writes_paused) = (None, false);
    }

    /// Abandons an order that has had no result for too long.
    pub fn forget_lost(&mut self, now: Time) {
        let limit = |out: &Out| {
            if out.order == RedisOrder::Rescue { SAVE_LOST } else { ORDER_LOST }
        };
        self.out.take_if(|out| now.since(out.since) >= limit(out));
    }

    /// The order with this number has ended. Returns it and when it was sent, or `None` if another one replaced it.
    pub fn ended(&mut self, id: u64, done: bool, now: Time) -> Option<(RedisOrder, Time)> {
        let Out { order, since, .. } = self.out.take_if(|out| out.id == id)?;
        if !done {
            self.rebuffed = Some((order, now));
        }
        // One that is refused is not repeated for ever: the pause ends by itself.
        if order == RedisOrder::ResumeWrites {
            self.writes_paused = false;
        }
        Some((order, since))
    }

    /// Whether this order may be given now. What is being saved is not to be disturbed.
    pub fn may_send(&self, order: RedisOrder, now: Time) -> bool {
        let out = self.out();
        !self.refused_within(order, ORDER_AGAIN, now)
            && out != Some(RedisOrder::Rescue)
            && out != Some(order)
    }

    /// Whether this order was the last one that was refused or failed, within this time.
    pub fn refused_within(&self, order: RedisOrder, span: Duration, now: Time) -> bool {
        self.rebuffed.is_some_and(|(failed, at)| failed == order && now.since(at) < span)
    }

    /// The own Redis could not be promoted, or must not be for a while.
    pub fn promotion_failed(&mut self, now: Time) {
        self.failed_promotion = Some(now);
    }

    /// Whether that was within this time.
    pub fn promotion_failed_within(&self, span: Duration, now: Time) -> bool {
        self.failed_promotion.is_some_and(|at| now.since(at) < span)
    }

    /// The writes of the own Redis are, or may be, paused (6, 8).
    pub fn pause_writes(&mut self) {
        self.writes_paused = true;
    }

    /// Whether the writes of the own Redis may be paused.
    pub fn are_writes_paused(&self) -> bool {
        self.writes_paused
    }

    /// This copy was saved, or could not be.
    pub fn rescued(&mut self, copy: Option<Passport>) {
        self.rescued = copy.map(|copy| (copy.run_id, copy.offset));
    }

    /// Whether exactly this copy was saved, or could not be.
    pub fn is_rescued(&self, copy: &Passport) -> bool {
        self.rescued == Some((copy.run_id, copy.offset))
    }

    /// The newest setting for the master: its run, and the number of replicas that a write needs.
    pub fn min_replicas(&self) -> Option<(RunId, u32)> {
        self.min_replicas
    }

    /// Notes that setting; `None`: this node does not lead.
    pub fn set_min_replicas(&mut self, told: Option<(RunId, u32)>) {
        self.min_replicas = told;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARK: RedisOrder = RedisOrder::Park;

    #[test]
    fn only_the_newest_order_ends() {
        let mut orders = Orders::default();
        let old = orders.send(PARK, Time(0));
        let new = orders.send(RedisOrder::ResumeWrites, Time(0));
        assert_eq!(orders.ended(old, true, Time(1)), None);
        assert_eq!(orders.out(), Some(RedisOrder::ResumeWrites));
        assert_eq!(orders.ended(new, true, Time(1)), Some((RedisOrder::ResumeWrites, Time(0))));
        assert_eq!(orders.out(), None);
    }

    #[test]
    fn a_refused_order_waits_before_it_is_repeated() {
        let mut orders = Orders::default();
        assert!(orders.may_send(PARK, Time(0)));
        let id = orders.send(PARK, Time(0));
        assert!(!orders.may_send(PARK, Time(0)), "it is out");
        orders.ended(id, false, Time(0));
        assert!(!orders.may_send(PARK, Time(0)));
        assert!(orders.may_send(RedisOrder::ResumeWrites, Time(0)), "another one does not wait");
        assert!(orders.may_send(PARK, Time(0) + ORDER_AGAIN));
    }

    #[test]
    fn nothing_disturbs_a_save_and_it_may_take_long() {
        let mut orders = Orders::default();
        orders.send(RedisOrder::Rescue, Time(0));
        assert!(!orders.may_send(PARK, Time(0)));
        orders.forget_lost(Time(0) + ORDER_LOST);
        assert_eq!(orders.out(), Some(RedisOrder::Rescue));
        orders.forget_lost(Time(0) + SAVE_LOST);
        assert_eq!(orders.out(), None);
    }

    #[test]
    fn a_pause_of_writes_ends_with_the_order_or_with_redis() {
        let mut orders = Orders::default();
        orders.replaced_by(RedisOrder::PauseWrites { ms: 1 });
        orders.replaced_by(PARK);
        assert!(orders.are_writes_paused());
        let id = orders.send(RedisOrder::ResumeWrites, Time(0));
        orders.ended(id, false, Time(0));
        assert!(!orders.are_writes_paused(), "even if it was refused");
        orders.pause_writes();
        orders.redis_lost();
        assert!(!orders.are_writes_paused());
    }
}
