//! The read endpoint: when it uses the local Redis, and how clients return to it.
//!
//! Reads from a replica need no lease, because they may be stale anyway. When the local Redis is a
//! master, or may become one, the route and the lease of the write endpoint apply here too, and no
//! connection is closed. A master on another node is reached through the proxy of the write
//! endpoint.

use std::time::{Duration, Instant};

use hive_election::{Epoch, Keep, RedisAddr, RedisOrder, Route, Time};
use hive_proxy::{Counters, Proxy, ProxyError};

use super::judge::{Judge, Local, Place};
use super::room::{Present, Room, Share};
use crate::node::timing::{BATCH_EVERY, READ_GRACE};

/// The proxy of the read endpoint, and its current target.
pub(super) struct Reads {
    proxy: Proxy,
    local: RedisAddr,
    judge: Judge,
    /// The route and the lease of the write endpoint.
    write: Route,
    lease: Option<Time>,
    /// The current target.
    place: Place,
    route: Route,
    epoch: Epoch,
    next_batch: Instant,
    room: Room,
}

impl Reads {
    /// `local` is the address of the local Redis in the routes of the hive.
    pub fn new(proxy: Proxy, local: RedisAddr, peer_timeout: Duration) -> Reads {
        Reads {
            proxy,
            local,
            judge: Judge::new(peer_timeout + READ_GRACE),
            write: Route::Hold,
            lease: None,
            place: Place::Away,
            route: Route::Hold,
            epoch: Epoch::default(),
            next_batch: Instant::now(),
            room: Room::default(),
        }
    }

    /// The write endpoint has a new route. It is confirmed with `id`.
    pub fn routed(&mut self, id: u64, route: &Route, local: Option<Local>) {
        self.write = route.clone();
        if let Route::Forward { epoch, .. } | Route::Held { epoch, .. } = route {
            self.epoch = self.epoch.max(*epoch);
        }
        self.look(Some(id), local);
    }

    /// The write endpoint has a new lease.
    pub fn leased(&mut self, until: Option<Time>) {
        self.lease = until;
        if self.place != Place::Copy {
            self.proxy.lease(until);
        }
    }

    /// The local Redis is about to receive this order.
    pub fn ordered(&mut self, order: &RedisOrder, local: Option<Local>) {
        match order {
            RedisOrder::Promote { .. } => self.judge.promoted(true),
            RedisOrder::Park | RedisOrder::Follow(_) => self.judge.promoted(false),
            _ => return,
        }
        self.look(None, local);
    }

    /// Updates the target. Data is forwarded until `fresh` ([`Proxy::touch`]). `write` has the redirected readers.
    pub fn turn(&mut self, fresh: Time, local: Option<Local>, write: &Proxy) {
        self.look(None, local);
        self.proxy.touch(fresh);
        let now = Instant::now();
        if self.place != Place::Copy || now < self.next_batch {
            return;
        }
        if let Some(one_in) = self.judge.send_home(now)
            && write.counters().visitors > 0
        {
            self.next_batch = now + BATCH_EVERY;
            write.send_home(one_in);
        }
    }

    /// Limits the clients so that some connections of the local Redis stay free.
    pub fn make_room(&mut self, share: Share) {
        let here = Present::of(&self.proxy.counters());
        self.proxy.limit(self.room.limit(Instant::now(), here, share));
    }

    /// Whether new clients use the local Redis.
    pub fn is_local(&self) -> bool {
        matches!(self.route, Route::Forward { .. })
    }

    /// Whether the local Redis is the master of the write endpoint.
    pub fn is_at_master(&self) -> bool {
        self.place == Place::Master
    }

    /// The current counters, without redirected readers.
    pub fn counters(&self) -> Counters {
        self.proxy.counters()
    }

    /// Closes the listener, and every session as soon as it has no open requests.
    pub fn drain(&self) {
        self.proxy.stop_accepting();
        self.proxy.drain();
    }

    /// Ends the drain: accepts clients again.
    ///
    /// # Errors
    ///
    /// As [`Proxy::reopen`].
    pub fn reopen(&self) -> Result<(), ProxyError> {
        self.proxy.reopen()
    }

    /// Closes all clients.
    pub fn shutdown(&self) {
        self.proxy.shutdown();
    }

    /// Updates the target. `id`: the route of the write endpoint that this confirms, if there is a new one.
    fn look(&mut self, id: Option<u64>, local: Option<Local>) {
        let place = self.judge.judge(Instant::now(), local, &self.write);
        let here = local.map(|local| (self.epoch, self.local, local.run_id));
        let route = match (place, here) {
            (Place::Master, _) => self.write.clone(),
            // The write endpoint refuses them with the reason.
            _ if matches!(self.write, Route::Refuse { .. }) => Route::Hold,
            (Place::Copy, Some((epoch, master, run_id))) => {
                Route::Forward { epoch, master, run_id }
            }
            (Place::Waiting, Some((epoch, master, run_id))) => {
                Route::Held { epoch, master, run_id }
            }
            _ => Route::Hold,
        };
        if (place == Place::Away) != (self.place == Place::Away) {
            tracing::info!(
                event = "reads_moved",
                from = place.text(),
                "the read endpoint has a new source"
            );
        } else if place != self.place {
            tracing::debug!(from = place.text(), "the read endpoint has a new source");
        }
        self.place = place;
        if place != Place::Copy {
            self.proxy.lease(self.lease);
        }
        if route != self.route || id.is_some() {
            self.route = route.clone();
            // The numbers of routes begin with 1, so 0 confirms none.
            self.proxy.route(id.unwrap_or(0), route, Keep::None);
        }
        if place == Place::Copy {
            self.proxy.lease(None);
        }
    }
}
