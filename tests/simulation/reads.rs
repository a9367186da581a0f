//! `--sync-reads`: clients read too, and what they have seen must last (INV-47).

use hive_election::Id;

use crate::history::WriteId;
use crate::redis::{Asks, Request};
use crate::world::{Event, World};

impl World {
    /// One read through this host's route.
    pub fn try_read(&mut self, host: usize) {
        self.try_request(host, Asks::Read { known: self.clients.known });
    }

    /// A read takes no notice of paused writes, nor of the role of the Redis.
    pub fn execute_read(&mut self, request: Request, at: usize) {
        let there = &self.hosts[at];
        let serves = there.stranger.is_none() && there.redis.serves(self.now);
        let (run, data) = (there.redis.run_id, there.redis.data);
        let Some(write) = self.all.newest(data).filter(|_| serves) else {
            self.clients.errors += 1;
            return;
        };
        let delay = self.net.delay(&mut self.rng);
        self.after(delay, Event::Ack { request, from: at, run, write });
    }

    /// A client reads the data as it was after this write.
    pub fn was_read(&mut self, host: usize, run: Id, write: WriteId, known: Option<WriteId>) {
        let seen = self.all.place(write);
        if let Some(known) = known.filter(|known| !self.all.is_prefix(self.all.place(*known), seen))
        {
            self.violated("INV-47", host, || {
                format!("a client reads write {write} of {run:?}, and not {known}, which was known before")
            });
        }
    }
}
