//! `--sync-reads`: clients read too, and what they have seen must last (INV-47).

use hive_election::HexId;

use crate::history::WriteId;
use crate::redis::{ClientRequest, RequestKind};
use crate::world::{SimEvent, World};

impl World {
    /// One read through this host's route.
    pub fn try_read(&mut self, host: usize) {
        self.try_request(host, RequestKind::Read { known: self.clients.newest_known });
    }

    /// A read takes no notice of paused writes, nor of the role of the Redis.
    pub fn execute_read(&mut self, request: ClientRequest, server: usize) {
        let machine = &self.hosts[server];
        let is_serving = machine.foreign.is_none() && machine.redis.is_serving(self.now);
        let (run_id, data) = (machine.redis.run_id, machine.redis.data);
        let Some(write) = self.history.newest_write(data).filter(|_| is_serving) else {
            self.clients.errors += 1;
            return;
        };
        let delay = self.net.delay(&mut self.rng);
        self.schedule_in(delay, SimEvent::Ack { request, from: server, run_id, write });
    }

    /// A client reads the data as it was after this write.
    pub fn check_read(
        &mut self,
        host: usize,
        run_id: HexId,
        write: WriteId,
        known: Option<WriteId>,
    ) {
        let read_data = self.history.dataset_after(write);
        if let Some(known) = known
            .filter(|known| !self.history.is_prefix(self.history.dataset_after(*known), read_data))
        {
            self.record_violation("INV-47", host, || {
                format!("a client reads write {write} of {run_id:?}, and not {known}, which was known before")
            });
        }
    }
}
