//! What clients do to the local Redis, for people. No rule depends on it.

use std::time::Instant;

use hive_redis::client::{RedisConnection, RedisReply};
use hive_redis::{
    CLIENT_COUNT_INTERVAL, ClientMemory, MemoryInfo, RedisInfo, Restarts, classify_reply,
    count_clients, describe_clients,
};
use hive_status::problem::{Code, Problem};

use super::replies::Fields;
use crate::report::{RedisState, Refusal, Report};

/// The probes and the sidecar use this many connections for a moment.
const TRANSIENT_CONNECTIONS: u64 = 2;

#[derive(Default)]
pub(crate) struct Load {
    client_memory: ClientMemory,
    memory: MemoryInfo,
    restarts: Restarts,
    /// Why Redis has answered this turn without executing a command.
    busy: Option<Problem>,
    /// Set at `maxclients`, with the time at which the clients were counted.
    full: Option<(Instant, Problem)>,
}

impl Load {
    pub(super) fn record_gone(&mut self) {
        self.restarts.observe(None, Instant::now());
    }

    pub(super) fn record_reply(&mut self, reply: &RedisReply) {
        let reason = matches!(reply, RedisReply::Busy(_)).then(|| classify_reply(reply).2);
        self.busy =
            reason.flatten().map(|(code, reason)| Problem::new(code, &[&"this node", &reason]));
    }

    pub(super) async fn record_info(
        &mut self,
        redis: &RedisConnection,
        text: &str,
        fields: &Fields<'_>,
    ) {
        let (Ok(info), now) = (RedisInfo::parse(text), Instant::now()) else { return };
        self.restarts.observe(Some(info.replication.run_id), now);
        self.client_memory.observe(&info, now);
        self.memory = info.memory;
        let kinds = ["connected_clients", "connected_slaves", "cluster_connections"];
        let used = kinds.iter().filter_map(|it| fields.number(it));
        let used = used.fold(TRANSIENT_CONNECTIONS, u64::saturating_add);
        let Some(max) = fields.number("maxclients").filter(|max| used >= *max) else {
            return self.full = None;
        };
        if self.full.as_ref().is_none_or(|(at, _)| now - *at >= CLIENT_COUNT_INTERVAL) {
            let problem = |clients: &str| {
                let reason = format!("it is at its maxclients of {max}{clients}");
                Some((now, Problem::new(Code::RedisFull, &[&"Redis", &reason])))
            };
            // A count that takes too long is not repeated in each turn.
            self.full = problem("");
            self.full = problem(&describe_clients("it", &count_clients(redis).await));
        }
    }

    /// Whether [`Load::add_to`] reports the cause of this refusal.
    pub fn explains(&self, refusal: Refusal) -> bool {
        refusal == Refusal::Memory && self.memory.is_full() && !self.memory.is_filled_by_data()
    }

    /// What is over, or does no harm now, is only a note.
    pub fn add_to(&mut self, report: &mut Report) {
        let full = self.full.clone().filter(|_| report.server().is_some()).map(|(_, it)| it);
        let busy = self.busy.take().filter(|_| report.redis == RedisState::Silent);
        let restarts =
            self.restarts.is_repeated().then(|| Problem::new(Code::RedisRestarts, &[&"this node"]));
        let refusal = report.server().filter(|it| it.is_master()).and_then(|it| it.refusal);
        let found = [
            (busy.or(full), true),
            (restarts, !report.is_open()),
            (self.client_memory.problem("this node"), refusal.is_some_and(|it| self.explains(it))),
        ];
        for (problem, does_harm) in found {
            match problem {
                Some(problem) if does_harm => report.add_problem(&problem),
                Some(problem) => report.add_note(&problem),
                None => {}
            }
        }
    }
}
