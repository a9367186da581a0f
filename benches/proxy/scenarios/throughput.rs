//! Throughput, latency and CPU time for small requests, large values, short connections and
//! pub/sub.
//!
//! A short connection costs redis-hive four more socket options than the other proxies. They detect
//! a vanished master.

use std::io;
use std::time::Instant;

use super::{LoadResults, RunParams, run_metered, run_steady_load};
use crate::report::{
    CONNECTIONS, CPU_BYTES, CPU_CONNECTIONS, CPU_MESSAGES, CPU_REQUESTS, MEGABYTES, MESSAGES,
    Measurement, P99, P999, REDIS_CONNECTIONS, REQUESTS,
};
use crate::support::exchange;
use crate::support::exchange::{
    Exchange, SMALL_VALUE_BYTES, append_bulk, encode_request, open_connection,
};
use crate::support::load::{LoadGenerator, RunResult};
use crate::systems::System;

pub const MANY_CLIENTS: usize = 50;
const VERY_MANY_CLIENTS: usize = 500;

/// One connection, one request at a time.
pub fn latency(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    measure_get_and_set(
        params,
        system,
        &LoadSpec { name: "1 connection", connections: 1, depth: 1, reports_p999: true },
    )
}

/// Many connections, one request at a time on each.
pub fn many_connections(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    for (name, connections) in
        [("50 connections", MANY_CLIENTS), ("500 connections", VERY_MANY_CLIENTS)]
    {
        measurements.extend(measure_get_and_set(
            params,
            system,
            &LoadSpec { name, connections, depth: 1, reports_p999: false },
        )?);
    }
    Ok(measurements)
}

/// Like [`many_connections`], to compare hives with and without a lease.
pub fn lease(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let name = "50 connections, lease";
    measure_get_and_set(
        params,
        system,
        &LoadSpec { name, connections: MANY_CLIENTS, depth: 1, reports_p999: false },
    )
}

/// Many connections, several requests at a time on each.
pub fn pipeline(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    for (name, depth) in [("pipeline 16", 16), ("pipeline 64", 64)] {
        let load = LoadSpec { name, connections: MANY_CLIENTS, depth, reports_p999: false };
        measurements.extend(measure_get_and_set(params, system, &load)?);
    }
    Ok(measurements)
}

struct LoadSpec {
    name: &'static str,
    connections: usize,
    depth: usize,
    reports_p999: bool,
}

fn measure_get_and_set(
    params: &RunParams,
    system: &mut System,
    load: &LoadSpec,
) -> io::Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    for (command, exchange) in
        [("GET", Exchange::get(SMALL_VALUE_BYTES)), ("SET", Exchange::set(SMALL_VALUE_BYTES))]
    {
        let exchange = exchange.pipelined(load.depth);
        let mut run = run_steady_load(params, system, load.connections, &exchange)?;
        let requests = (run.result.exchanges * exchange.request_count) as f64;
        let results = LoadResults::new(format!("{}, {command}", load.name))
            .add(&REQUESTS, requests / run.result.seconds)
            .add_latency(&mut run.result);
        let results = if load.reports_p999 {
            results.add(&P999, run.result.quantile(0.999))
        } else {
            results
        };
        let results = results.add_cpu(&run, &CPU_REQUESTS, requests / 1e6);
        measurements.extend(results.measurements);
    }
    Ok(measurements)
}

pub const BULK_CONNECTIONS: usize = 8;
pub const VALUE_SIZES: [(&str, usize); 2] = [("64 KiB", 64 * 1024), ("1 MiB", 1024 * 1024)];

/// Several connections, each with one large value at a time.
pub fn large_values(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    for (name, bytes) in VALUE_SIZES {
        for (command, exchange) in [("GET", Exchange::get(bytes)), ("SET", Exchange::set(bytes))] {
            let mut run = run_steady_load(params, system, BULK_CONNECTIONS, &exchange)?;
            let transferred = run.result.exchanges as f64 * bytes as f64;
            let results = LoadResults::new(format!("{name}, {command}"))
                .add(&MEGABYTES, transferred / 1e6 / run.result.seconds)
                .add_latency(&mut run.result)
                .add_cpu(&run, &CPU_BYTES, transferred / 1e9);
            measurements.extend(results.measurements);
        }
    }
    Ok(measurements)
}

/// Each of these clients is a thread.
const CONNECTING_CLIENTS: usize = 8;

/// Each client connects, sends a PING and closes, again and again.
pub fn short_connections(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let (addr, redis) = (system.addr, system.redis);
    let accepted = || exchange::info_number(redis, "total_connections_received");
    let before = accepted()?;
    let mut run = run_metered(system, || {
        let start = Instant::now();
        let client = || -> io::Result<Vec<u32>> {
            let ping = Exchange::ping();
            let mut latencies = Vec::new();
            while start.elapsed() < params.duration {
                let started = Instant::now();
                ping.run_on(&mut exchange::open_connection(addr)?)?;
                latencies.push(u32::try_from(started.elapsed().as_nanos()).unwrap_or(u32::MAX));
            }
            Ok(latencies)
        };
        let all: io::Result<Vec<Vec<u32>>> = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..CONNECTING_CLIENTS).map(|_| scope.spawn(client)).collect();
            let joined = clients.into_iter().map(|client| client.join());
            joined.map(|client| client.map_err(|_| io::Error::other("a panic"))?).collect()
        });
        let latencies = all?.concat();
        let seconds = start.elapsed().as_secs_f64();
        Ok(RunResult { exchanges: latencies.len() as u64, seconds, latencies })
    })?;
    let connections = run.result.exchanges as f64;
    // The second `INFO` has used a connection too.
    let accepted = accepted()?.saturating_sub(before + 1) as f64;
    let results = LoadResults::new("connect, PING, close")
        .add(&CONNECTIONS, connections / run.result.seconds)
        .add_latency(&mut run.result)
        .add(&REDIS_CONNECTIONS, accepted / connections);
    Ok(results.add_cpu(&run, &CPU_CONNECTIONS, connections / 1e6).measurements)
}

const SUBSCRIBERS: usize = 50;
/// The publisher sends this many messages at once, and then waits until every subscriber has them.
const BATCH: usize = 32;
const MESSAGE: &[u8] = b"a message of thirty-two bytes...";

/// The publisher and all subscribers connect through the proxy.
pub fn pubsub(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    // Each system uses its own channel, because the previous proxy may still have subscribers at
    // the same Redis.
    let channel = format!("{:_<12}", system.name).into_bytes();
    let (publish, delivery) = (publish_exchange(&channel), delivery_exchange(&channel));
    let mut subscribers = LoadGenerator::connect(system.addr, SUBSCRIBERS)?;
    subscribers.run_times(&subscribe_exchange(&channel), 0)?;
    let mut publisher = open_connection(system.addr)?;
    let mut round = || -> io::Result<RunResult> {
        // The publisher reads its replies last, so that the subscribers need not wait for that.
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

/// The messages that every subscriber receives, as an exchange without a request.
fn delivery_exchange(channel: &[u8]) -> Exchange {
    let reply = encode_request(&[b"message", channel, MESSAGE]);
    Exchange { request: Vec::new(), reply, request_count: 1 }.pipelined(BATCH)
}
