//! The read endpoint. It forwards to the local Redis while it has a route to it, and otherwise
//! redirects its clients to the proxy of the write endpoint.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use hive_election::Route;
use hive_proxy::ProxySettings;

use crate::support::*;

const MASTER: &[u8] = b"+master\r\n";
const COPY: &[u8] = b"+copy\r\n";

/// The two proxies of a node, and two servers that answer [`MASTER`] and [`COPY`].
struct Endpoints {
    write: TestProxy,
    read: TestProxy,
    master: TestServer,
    copy: TestServer,
}

impl Endpoints {
    fn start() -> Endpoints {
        Endpoints::start_with(|_| {}, 1_000)
    }

    /// `configure` changes the settings of the write endpoint.
    fn start_with(configure: impl FnOnce(&mut ProxySettings), max_readers: usize) -> Endpoints {
        let write = TestProxy::start_with(configure);
        let read = write.start_read_endpoint(|settings| {
            (settings.threads, settings.max_clients) = (1, max_readers);
            // A client that the read endpoint held by mistake would never be served.
            settings.hold_timeout = HOUR;
        });
        Endpoints { write, read, master: named_server(MASTER), copy: named_server(COPY) }
    }

    fn route_writes_to_master(&self) {
        self.write.set_route(forward_route(1, self.master.addr));
    }

    fn route_reads_to_copy(&self) {
        self.read.set_route(forward_route(0, self.copy.addr));
    }

    /// Waits until the write endpoint has this many clients, of which `redirected` are readers, and
    /// the read endpoint has `local` clients.
    #[track_caller]
    fn await_clients(&self, clients: u64, redirected: u64, local: u64) {
        self.write.wait_for("the clients of the write endpoint", |c| {
            (c.clients, c.redirected_readers) == (clients, redirected)
        });
        self.read.wait_for("the clients of the read endpoint", |c| c.clients == local);
        // The sum of both endpoints is updated last.
        self.write.settle();
        self.read.settle();
    }
}

/// A server that answers every request with `name`.
fn named_server(name: &'static [u8]) -> TestServer {
    TestServer::start(move |mut stream| {
        let mut buffer = [0; 1024];
        while let Ok(1..) = stream.read(&mut buffer) {
            if stream.write_all(name).is_err() {
                return;
            }
        }
    })
}

#[track_caller]
fn expect_served_by(mut client: &TcpStream, server_name: &[u8]) {
    client.write_all(b"who\r\n").unwrap();
    expect_bytes(client, server_name);
}

#[test]
fn readers_reach_the_local_copy_if_there_is_a_route_and_else_the_master() {
    let endpoints = Endpoints::start();
    endpoints.route_writes_to_master();
    let early = endpoints.read.client();
    expect_served_by(&early, MASTER);
    endpoints.route_reads_to_copy();
    let local = endpoints.read.client();
    expect_served_by(&local, COPY);
    expect_served_by(&early, MASTER);
    endpoints.await_clients(1, 1, 1);
    endpoints.read.set_route(Route::Hold);
    expect_reset(&local);
    let later_client = endpoints.read.client();
    expect_served_by(&later_client, MASTER);
    expect_served_by(&early, MASTER);
    drop((early, later_client));
    endpoints.await_clients(0, 0, 0);
    assert_eq!(
        endpoints.write.counters().accepted_total,
        0,
        "the read endpoint accepted the readers"
    );
    assert_eq!(endpoints.read.counters().accepted_total, 3);
}

#[test]
fn readers_do_not_wait_for_a_copy_that_refuses_connections() {
    let endpoints = Endpoints::start();
    endpoints.route_writes_to_master();
    endpoints.read.set_route(forward_route(0, reserved_addr()));
    let clients: Vec<_> = (0..20).map(|_| endpoints.read.client()).collect();
    clients.iter().for_each(|client| expect_served_by(client, MASTER));

    let counters = endpoints.read.counters();
    assert_eq!((counters.held, counters.refused_total), (0, 0));
}

#[test]
fn without_any_route_a_reader_is_held_by_the_write_endpoint() {
    let endpoints = Endpoints::start();
    let client = endpoints.read.client();
    (&client).write_all(b"early\r\n").unwrap();
    endpoints.write.wait_for("the reader is held", |c| (c.held, c.redirected_readers) == (1, 1));
    assert_eq!(endpoints.read.counters().held, 0);
    endpoints.route_writes_to_master();
    expect_bytes(&client, MASTER);

    let started = Instant::now();
    let endpoints = Endpoints::start_with(set_short_hold_timeout, 1_000);
    let text = read_all(&endpoints.read.client());
    assert_hold_timed_out(&text, "no_master", started);
}

#[test]
fn only_the_route_of_the_write_endpoint_refuses_readers() {
    let endpoints = Endpoints::start();
    endpoints.read.set_route(refuse_route("read"));
    endpoints.write.set_route(refuse_route("write"));
    assert_eq!(read_all(&endpoints.read.client()), "-MASTERDOWN write\r\n");
}

#[test]
fn redirected_readers_count_as_clients_of_the_write_endpoint() {
    let endpoints = Endpoints::start_with(|settings| settings.max_clients = 2, 1_000);
    endpoints.route_writes_to_master();
    let (writer, reader) = (endpoints.write.client(), endpoints.read.client());
    expect_served_by(&writer, MASTER);
    expect_served_by(&reader, MASTER);
    assert_eq!(read_all(&endpoints.read.client()), MAX_CLIENTS_ERROR);
    drop(writer);
    endpoints.await_clients(1, 1, 0);
    expect_served_by(&endpoints.read.client(), MASTER);
}

#[test]
fn the_limit_on_clients_applies_to_both_endpoints_together() {
    let endpoints = Endpoints::start_with(|settings| settings.max_clients = 3, 3);
    endpoints.route_writes_to_master();
    endpoints.route_reads_to_copy();
    let local = [endpoints.read.client(), endpoints.read.client()];
    local.iter().for_each(|client| expect_served_by(client, COPY));
    let writer = endpoints.write.client();
    expect_served_by(&writer, MASTER);
    for full in [endpoints.read.client(), endpoints.write.client()] {
        assert_eq!(read_all(&full), MAX_CLIENTS_ERROR);
    }
    drop(local);
    endpoints.await_clients(1, 0, 0);
    endpoints.read.set_route(Route::Hold);
    // Redirected readers must not count twice.
    let readers = [endpoints.read.client(), endpoints.read.client()];
    readers.iter().for_each(|client| expect_served_by(client, MASTER));
    assert_eq!(read_all(&endpoints.read.client()), MAX_CLIENTS_ERROR);
}

/// Whether the end of file has arrived. Does not wait.
fn has_ended(client: &TcpStream) -> bool {
    client.set_nonblocking(true).unwrap();
    let ended = read_once(client) == Ok(0);
    client.set_nonblocking(false).unwrap();
    ended
}

/// An evicted reader connects again, and then reads from the local copy. Other clients stay.
#[test]
fn redirected_readers_are_evicted_a_few_at_a_time() {
    const REDIRECTED_READERS: u64 = 60;
    let endpoints = Endpoints::start();
    endpoints.route_writes_to_master();
    let writers: Vec<_> = (0..20).map(|_| endpoints.write.client()).collect();
    let readers: Vec<_> = (0..REDIRECTED_READERS).map(|_| endpoints.read.client()).collect();
    writers.iter().chain(&readers).for_each(|client| expect_served_by(client, MASTER));
    endpoints.route_reads_to_copy();
    endpoints.write.evict_redirected_readers(u32::MAX);
    endpoints.write.settle();
    readers.iter().for_each(|client| expect_served_by(client, MASTER));
    endpoints.write.evict_redirected_readers(2);
    endpoints
        .write
        .wait_for("some readers have left", |c| c.redirected_readers < REDIRECTED_READERS);
    readers
        .iter()
        .filter(|client| has_ended(client))
        .for_each(|_| expect_served_by(&endpoints.read.client(), COPY));
    assert!(
        endpoints.write.counters().redirected_readers > 0,
        "evicting all readers has a chance of 1 in 2^60"
    );
    endpoints.write.evict_redirected_readers(1);
    endpoints
        .write
        .wait_for("all readers have left", |c| (c.clients, c.redirected_readers) == (20, 0));
    readers.iter().for_each(expect_eof);
    writers.iter().for_each(|client| expect_served_by(client, MASTER));
    let counters = endpoints.write.counters();
    assert_eq!((counters.cut_total, counters.clients, counters.attached), (0, 20, 20));
}

#[test]
fn either_endpoint_may_stop_first() {
    let endpoints = Endpoints::start();
    endpoints.route_writes_to_master();
    let reader = endpoints.read.client();
    expect_served_by(&reader, MASTER);
    endpoints.read.shutdown();
    expect_served_by(&reader, MASTER);
    assert!(TcpStream::connect(endpoints.read.addr()).is_err());
    let endpoints = Endpoints::start();
    endpoints.write.shutdown();
    expect_closed(&endpoints.read.client());
}
