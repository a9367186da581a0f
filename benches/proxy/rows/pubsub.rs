//! One publisher, many subscribers.

use std::io;
use std::time::Instant;

use super::{LoadResults, RunParams, run_metered};
use crate::load::{LoadGenerator, RunResult};
use crate::report::{CPU_MESSAGES, MESSAGES, Measurement, P99};
use crate::systems::System;
use crate::talk::{Exchange, append_bulk, encode_request, open_connection};

const SUBSCRIBERS: usize = 50;
/// Messages published at once; the next ones follow when everybody has got these.
const BATCH: usize = 32;
const MESSAGE: &[u8] = b"a message of thirty-two bytes...";

/// All through the same proxy, the publisher as well.
pub fn pubsub(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    // The proxy that was measured before may still have its subscribers at the same Redis.
    let channel = format!("{:_<12}", system.name).into_bytes();
    let (publish, delivery) = (publish_exchange(&channel), delivery_exchange(&channel));
    let mut subscribers = LoadGenerator::connect(system.addr, SUBSCRIBERS)?;
    subscribers.run_times(&subscribe_exchange(&channel), 0)?;
    let mut publisher = open_connection(system.addr)?;
    let mut round = || -> io::Result<RunResult> {
        // Nothing is read in between, so that the three of them take one turn.
        io::Write::write_all(&mut publisher, &publish.request)?;
        let result = subscribers.run_times(&delivery, 0)?;
        publish.read_reply(&mut publisher)?;
        Ok(result)
    };
    let warmup_start = Instant::now();
    while warmup_start.elapsed() < params.duration / 8 {
        round()?;
    }
    let mut run = run_metered(system, || {
        let start = Instant::now();
        let mut total = RunResult::default();
        while start.elapsed() < params.duration {
            let result = round()?;
            total.exchanges += result.exchanges;
            total.latencies.extend(result.latencies);
        }
        total.seconds = start.elapsed().as_secs_f64();
        Ok(total)
    })?;
    let messages = (run.result.exchanges * BATCH as u64) as f64;
    let results = LoadResults::new("pub/sub, 1 to 50")
        .add(&MESSAGES, messages / run.result.seconds)
        .add(&P99, run.result.quantile(0.99));
    Ok(results.add_cpu(&run, &CPU_MESSAGES, messages / 1e6).measurements)
}

fn subscribe_exchange(channel: &[u8]) -> Exchange {
    let mut reply = b"*3\r\n".to_vec();
    append_bulk(b"subscribe", &mut reply);
    append_bulk(channel, &mut reply);
    reply.extend_from_slice(b":1\r\n");
    Exchange { request: encode_request(&[b"SUBSCRIBE", channel]), reply, request_count: 1 }
}

fn publish_exchange(channel: &[u8]) -> Exchange {
    let request = encode_request(&[b"PUBLISH", channel, MESSAGE]);
    let reply = format!(":{SUBSCRIBERS}\r\n").into_bytes();
    Exchange { request, reply, request_count: 1 }.pipelined(BATCH)
}

/// What every subscriber gets, without asking.
fn delivery_exchange(channel: &[u8]) -> Exchange {
    let reply = encode_request(&[b"message", channel, MESSAGE]);
    Exchange { request: Vec::new(), reply, request_count: 1 }.pipelined(BATCH)
}
