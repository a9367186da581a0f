//! The running relays of a worker, and the events that they wait for.

use std::hash::RandomState;
use std::task::Waker;

use crate::front::visit;

/// Number of relays woken at a time, for example when a generation ends. If ten thousand woke at once, relays
/// with data to send would wait until all others had disconnected from their old master.
const BATCH: usize = 32;

/// What the requests of a session wait for.
#[derive(Clone, Copy)]
pub(crate) enum Wait {
    /// The end of a hold.
    Hold,
    /// The gate.
    Gate,
}

/// What else a relay waits for, and what has happened to it.
#[derive(Clone, Copy)]
pub(crate) enum Flag {
    /// It moves bytes in one direction only, and is checked regularly for progress.
    HalfClosed,
    /// It waits for the last replies of an old master.
    HearsOut,
    /// The master has had its time for the last replies. (If another relay has this slot by now and its client has closed
    /// too, that relay waits for a shorter time.)
    Late,
    /// It waits for copies.
    Awaits,
    /// A redirected reader whose session ends with its next complete reply.
    SentHome,
}

/// The running relays of a worker, by slot.
#[derive(Default)]
pub(crate) struct Relays {
    slots: Vec<Option<Slot>>,
    free: Vec<u32>,
    /// Slots that wait, by [`Wait`].
    parked: [Vec<u32>; 2],
    /// The next slot to wake, while some still have to be woken.
    waking: Option<usize>,
    /// The same for relays whose sessions run scripts.
    asking: Option<usize>,
}

pub(super) struct Slot {
    waker: Waker,
    visitor: bool,
    /// The last round in which the session reported its scripts, if it runs any by their SHA-1.
    scripts: Option<u32>,
    /// By [`Wait`].
    parked: [bool; 2],
    /// By [`Flag`].
    flags: [bool; 5],
}

impl Relays {
    /// Reserves a slot for a relay, which is woken when the route changes.
    pub(super) fn enrol(&mut self, waker: Waker, visitor: bool) -> u32 {
        let (parked, flags) = Default::default();
        let slot = Some(Slot { waker, visitor, scripts: None, parked, flags });
        if let Some(index) = self.free.pop() {
            self.slots[index as usize] = slot;
            return index;
        }
        self.slots.push(slot);
        (self.slots.len() - 1) as u32
    }

    /// Frees the slot. Returns false if it was not in use.
    pub(super) fn leave(&mut self, slot: u32) -> bool {
        let old = self.slots.get_mut(slot as usize).and_then(Option::take);
        let Some(old) = old else { return false };
        self.free.push(slot);
        for (parked, _) in self.parked.iter_mut().zip(old.parked).filter(|(_, is_in)| *is_in) {
            parked.retain(|&other| other != slot);
        }
        true
    }

    /// Records that the session of this slot reports its scripts in this round. Returns whether it has not done so yet.
    pub(crate) fn runs_scripts(&mut self, slot: u32, round: u32) -> bool {
        self.get(slot).is_none_or(|slot| slot.scripts.replace(round) != Some(round))
    }

    /// Makes the requests of this slot wait. If they wait for the end of a hold, no wake-up is lost: the route that
    /// ends the hold wakes this thread after it has seen the hold. See [`super::Worker::stall`] for the gate.
    pub(crate) fn park(&mut self, slot: u32, wait: Wait) {
        let is_parked = |it: &mut Slot| std::mem::replace(&mut it.parked[wait as usize], true);
        if self.get(slot).is_some_and(|it| !is_parked(it)) {
            self.parked[wait as usize].push(slot);
        }
    }

    /// Wakes all slots whose requests waited for this.
    pub(super) fn wake_parked(&mut self, wait: Wait) {
        for slot in std::mem::take(&mut self.parked[wait as usize]) {
            if let Some(slot) = self.get(slot) {
                slot.parked[wait as usize] = false;
                slot.waker.wake_by_ref();
            }
        }
    }

    /// Whether any slot waits for the gate. Then other relays need not read data that they could not forward.
    pub(crate) fn is_stalled(&self) -> bool {
        !self.parked[Wait::Gate as usize].is_empty()
    }

    /// Sets or clears a flag of this slot. Returns whether it has changed.
    pub(super) fn set(&mut self, slot: u32, flag: Flag, to: bool) -> bool {
        self.get(slot).is_some_and(|it| std::mem::replace(&mut it.flags[flag as usize], to) != to)
    }

    /// The same, and wakes the relay.
    pub(super) fn wake_with(&mut self, slot: u32, flag: Flag, to: bool) {
        self.set(slot, flag, to);
        self.peek(slot).inspect(|slot| slot.waker.wake_by_ref());
    }

    pub(super) fn has(&self, slot: u32, flag: Flag) -> bool {
        self.peek(slot).is_some_and(|slot| slot.flags[flag as usize])
    }

    /// Wakes the relays that move bytes in one direction only.
    pub(super) fn wake_half_closed(&self) {
        let half = self.slots.iter().flatten().filter(|slot| slot.flags[Flag::HalfClosed as usize]);
        half.for_each(|slot| slot.waker.wake_by_ref());
    }

    /// Starts to wake all relays, a few at a time.
    pub(super) fn begin_waking(&mut self) {
        self.waking = Some(0);
    }

    /// The same for relays whose sessions run scripts.
    pub(crate) fn begin_asking(&mut self) {
        self.asking = Some(0);
    }

    /// Whether some relays still have to be woken.
    pub(super) fn is_waking(&self) -> bool {
        self.waking.is_some() || self.asking.is_some()
    }

    /// Wakes the next few relays.
    pub(super) fn wake_some(&mut self) {
        self.waking = self.waking.and_then(|from| self.wake_from(from, |_| true));
        self.asking = self.asking.and_then(|from| self.wake_from(from, |it| it.scripts.is_some()));
    }

    /// Whether the requests of this slot wait for the end of a hold, or for the gate.
    pub(super) fn is_held(&self, slot: u32) -> bool {
        self.peek(slot).is_some_and(|slot| slot.parked.contains(&true))
    }

    /// Wakes some relays, starting at this slot. Returns the slot at which to continue.
    pub(super) fn wake_from(&self, from: usize, is_meant: impl Fn(&Slot) -> bool) -> Option<usize> {
        let rest = self.slots.get(from..).unwrap_or_default();
        let some = rest.iter().take(BATCH).flatten().filter(|slot| is_meant(slot));
        some.for_each(|slot| slot.waker.wake_by_ref());
        (rest.len() > BATCH).then_some(from + BATCH)
    }

    /// Ends the sessions of 1 in `one_in` redirected readers as soon as they have no open requests.
    pub(super) fn send_home(&mut self, one_in: u32) {
        let dice = RandomState::new();
        for slot in 0..self.slots.len() as u32 {
            if self.peek(slot).is_some_and(|it| it.visitor) && visit::is_chosen(&dice, slot, one_in)
            {
                self.wake_with(slot, Flag::SentHome, true);
            }
        }
    }

    fn peek(&self, slot: u32) -> Option<&Slot> {
        self.slots.get(slot as usize)?.as_ref()
    }

    fn get(&mut self, slot: u32) -> Option<&mut Slot> {
        self.slots.get_mut(slot as usize)?.as_mut()
    }
}
