//! A client that does not read.

use std::io::{self, Write as _};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use super::idle::stable_memory_kib;
use super::{LoadResults, RunParams};
use crate::load::LoadGenerator;
use crate::meter;
use crate::report::{MEMORY_GROWTH, Measurement};
use crate::systems::System;
use crate::talk::{self, Exchange};

/// Bytes of the reply.
const UNREAD_REPLY_BYTES: usize = 200_000_000;

/// How much a fresh proxy grows while the reply to one client is not read; then all of it is.
pub fn unread_reply(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    static EXCHANGE: OnceLock<Exchange> = OnceLock::new();
    let exchange = EXCHANGE.get_or_init(|| Exchange::get(UNREAD_REPLY_BYTES));
    if talk::value_length(system.redis, UNREAD_REPLY_BYTES)? != UNREAD_REPLY_BYTES as u64 {
        Exchange::set(UNREAD_REPLY_BYTES).run_once(system.redis)?;
    }
    system.restart()?;
    // What a reply that is read takes is not of interest here.
    LoadGenerator::connect(system.addr, 1)?.run_times(&Exchange::get(1024 * 1024), 20)?;
    let before = stable_memory_kib(system)?;
    let pids = system.processes();
    let mut client = talk::open_connection(system.addr)?;
    client.write_all(&exchange.request)?;
    let (sent_at, mut peak) = (Instant::now(), before);
    while sent_at.elapsed() < params.duration.max(Duration::from_secs(1)) {
        peak = peak.max(meter::resident_kib(&pids)?);
        std::thread::sleep(Duration::from_millis(5));
    }
    exchange.read_reply(&mut client)?;
    Ok(LoadResults::new("200 MB that are not read")
        .add(&MEMORY_GROWTH, (peak - before) / 1024.0)
        .measurements)
}
