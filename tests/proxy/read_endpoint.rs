//! The read endpoint: at the local Redis while there is a route to it, else at the write endpoint's.

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hive_election::{MovePolicy, Route};
use hive_proxy::{Proxy, ProxyCounters, ProxySettings};
use hive_test_support::settings::proxy_settings;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;

use crate::support::*;

/// Both endpoints, a master and a local copy. Each server identifies itself.
struct BothEndpoints {
    write: TestProxy,
    read: Proxy,
    master: TestServer,
    copy: TestServer,
}

impl BothEndpoints {
    fn start() -> BothEndpoints {
        BothEndpoints::start_with(|_| {})
    }

    fn start_with(configure: impl FnOnce(&mut ProxySettings)) -> BothEndpoints {
        BothEndpoints::add_read_endpoint(TestProxy::start_with(configure), 1000)
    }

    fn add_read_endpoint(write: TestProxy, max_clients: usize) -> BothEndpoints {
        let settings = ProxySettings { threads: 1, max_clients, ..proxy_settings() };
        let read = hive_proxy::start_read_proxy(settings, Arc::new(|_| {}), &write.proxy)
            .expect("it starts");
        BothEndpoints {
            write,
            read,
            master: named_server(b"+master\r\n"),
            copy: named_server(b"+copy\r\n"),
        }
    }

    fn client(&self) -> TcpStream {
        dial(self.read.addresses()[0])
    }

    fn route_reads_to_copy(&self) {
        self.read.set_route(0, forward_route(0, self.copy.addr), MovePolicy::None);
    }

    fn hold_reads(&self) {
        self.read.set_route(0, Route::Hold, MovePolicy::None);
    }

    fn wait_for(&self, description: &str, done: impl Fn(ProxyCounters, ProxyCounters) -> bool) {
        wait::until(description, || done(self.write.proxy.counters(), self.read.counters()));
    }
}

/// Answers every request with its name.
fn named_server(name: &'static [u8]) -> TestServer {
    TestServer::start(move |mut stream| {
        let mut buffer = [0; 1024];
        while let Ok(1..) = std::io::Read::read(&mut stream, &mut buffer) {
            if stream.write_all(name).is_err() {
                return;
            }
        }
    })
}

fn expect_served_by(mut client: &TcpStream, server_name: &[u8]) {
    client.write_all(b"who\r\n").expect("write");
    expect_bytes(client, server_name);
}

#[test]
fn it_leads_to_the_copy_while_there_is_a_route_and_else_to_the_master() {
    let endpoints = BothEndpoints::start();
    endpoints.write.set_route(forward_route(1, endpoints.master.addr));
    let early = endpoints.client();
    expect_served_by(&early, b"+master\r\n");
    endpoints.route_reads_to_copy();
    let local = endpoints.client();
    expect_served_by(&local, b"+copy\r\n");
    expect_served_by(&early, b"+master\r\n");
    endpoints.wait_for("one each", |write, read| {
        (write.clients, write.redirected_readers, read.clients) == (1, 1, 1)
    });
    endpoints.hold_reads();
    expect_reset(&local);
    let later_client = endpoints.client();
    expect_served_by(&later_client, b"+master\r\n");
    expect_served_by(&early, b"+master\r\n");
    drop((early, later_client));
    endpoints.wait_for("all are gone", |write, read| {
        (write.clients, write.redirected_readers, read.clients) == (0, 0, 0)
    });
    assert_eq!(endpoints.write.proxy.counters().accepted_total, 0, "visitors came by another door");
    assert_eq!(endpoints.read.counters().accepted_total, 3);
}

/// Nobody waits for a copy that takes no connection: not the first client, and not those after it.
#[test]
fn a_copy_that_refuses_costs_no_time() {
    let endpoints = BothEndpoints::start();
    endpoints.write.set_route(forward_route(1, endpoints.master.addr));
    let unused_addr = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
    endpoints.read.set_route(0, forward_route(0, unused_addr), MovePolicy::None);
    let started = Instant::now();
    let clients: Vec<_> = (0..20).map(|_| endpoints.client()).collect();
    clients.iter().for_each(|client| expect_served_by(client, b"+master\r\n"));
    assert!(started.elapsed() < TIMEOUT / 4, "{:?}", started.elapsed());
    let counters = endpoints.read.counters();
    assert_eq!((counters.held, counters.refused_total), (0, 0));
}

/// Data that a client sent before there was a route is not lost.
#[test]
fn without_any_route_it_is_held_and_then_served() {
    let endpoints = BothEndpoints::start();
    let client = endpoints.client();
    (&client).write_all(b"early\r\n").unwrap();
    endpoints
        .wait_for("it is held there", |write, _| (write.held, write.redirected_readers) == (1, 1));
    assert_eq!(endpoints.read.counters().held, 0);
    endpoints.write.set_route(forward_route(1, endpoints.master.addr));
    expect_bytes(&client, b"+master\r\n");
    let endpoints =
        BothEndpoints::start_with(|settings| settings.hold_timeout = Duration::from_millis(100));
    let text = read_all(&endpoints.client());
    assert!(text.starts_with("-MASTERDOWN no master has been known"), "{text}");
}

/// If the route of the read endpoint refuses clients, they are still served by the write endpoint.
#[test]
fn only_the_write_endpoint_turns_clients_away() {
    let endpoints = BothEndpoints::start();
    endpoints.read.set_route(0, Route::Refuse { reason: "here".into() }, MovePolicy::None);
    endpoints.write.set_route(Route::Refuse { reason: "there".into() });
    assert_eq!(read_all(&endpoints.client()), "-MASTERDOWN there\r\n");
}

#[test]
fn redirected_readers_count_as_clients_of_the_write_endpoint() {
    let endpoints = BothEndpoints::start_with(|settings| settings.max_clients = 2);
    endpoints.write.set_route(forward_route(1, endpoints.master.addr));
    let (writer, reader) = (endpoints.write.client(), endpoints.client());
    expect_served_by(&writer, b"+master\r\n");
    expect_served_by(&reader, b"+master\r\n");
    assert_eq!(read_all(&endpoints.client()), "-ERR max number of clients reached\r\n");
    drop(writer);
    endpoints.wait_for("there is room", |write, _| write.clients == 1);
    expect_served_by(&endpoints.client(), b"+master\r\n");
}

/// A client with a seat at either endpoint takes it from both.
#[test]
fn both_endpoints_together_have_so_many_clients() {
    let write = TestProxy::start_with(|settings| settings.max_clients = 3);
    let endpoints = BothEndpoints::add_read_endpoint(write, 3);
    endpoints.write.set_route(forward_route(1, endpoints.master.addr));
    endpoints.route_reads_to_copy();
    let local = [endpoints.client(), endpoints.client()];
    local.iter().for_each(|client| expect_served_by(client, b"+copy\r\n"));
    let writer = endpoints.write.client();
    expect_served_by(&writer, b"+master\r\n");
    for full in [endpoints.client(), endpoints.write.client()] {
        assert_eq!(read_all(&full), "-ERR max number of clients reached\r\n");
    }
    drop(local);
    endpoints.wait_for("there is room", |_, read| read.clients == 0);
    endpoints.hold_reads();
    // Readers that are handed over must not count twice.
    let readers = [endpoints.client(), endpoints.client()];
    readers.iter().for_each(|client| expect_served_by(client, b"+master\r\n"));
    assert_eq!(read_all(&endpoints.client()), "-ERR max number of clients reached\r\n");
}

/// Nothing more comes; looks without waiting.
fn has_ended(client: &TcpStream) -> bool {
    client.set_nonblocking(true).unwrap();
    let ended = matches!(std::io::Read::read(&mut (&*client), &mut [0]), Ok(0));
    client.set_nonblocking(false).unwrap();
    ended
}

/// Readers are disconnected a few at a time, at request boundaries, and other clients stay.
#[test]
fn redirected_readers_are_sent_back_a_few_at_a_time() {
    const REDIRECTED_READERS: u64 = 60;
    let endpoints = BothEndpoints::start();
    endpoints.write.set_route(forward_route(1, endpoints.master.addr));
    let writer: Vec<_> = (0..20).map(|_| endpoints.write.client()).collect();
    let readers: Vec<_> = (0..REDIRECTED_READERS).map(|_| endpoints.client()).collect();
    writer.iter().chain(&readers).for_each(|client| expect_served_by(client, b"+master\r\n"));
    endpoints.route_reads_to_copy();
    endpoints.write.proxy.evict_redirected_readers(u32::MAX);
    readers.iter().for_each(|client| expect_served_by(client, b"+master\r\n"));
    endpoints.write.proxy.evict_redirected_readers(2);
    endpoints.wait_for("some have gone", |write, _| write.redirected_readers < REDIRECTED_READERS);
    readers
        .iter()
        .filter(|client| has_ended(client))
        .for_each(|_| expect_served_by(&endpoints.client(), b"+copy\r\n"));
    assert!(endpoints.write.proxy.counters().redirected_readers > 0, "2 to the power of -60");
    endpoints.write.proxy.evict_redirected_readers(1);
    endpoints.wait_for("all have gone", |write, _| write.redirected_readers == 0);
    readers.iter().for_each(expect_eof);
    writer.iter().for_each(|client| expect_served_by(client, b"+master\r\n"));
    let counters = endpoints.write.proxy.counters();
    assert_eq!((counters.cut_total, counters.clients, counters.attached), (0, 20, 20));
}

/// When a proxy stops, it hands over no more clients, and nothing hangs.
#[test]
fn it_may_end_before_and_after_the_write_endpoint() {
    let endpoints = BothEndpoints::start();
    endpoints.write.set_route(forward_route(1, endpoints.master.addr));
    let reader = endpoints.client();
    expect_served_by(&reader, b"+master\r\n");
    endpoints.read.shutdown();
    expect_served_by(&reader, b"+master\r\n");
    assert!(TcpStream::connect(endpoints.read.addresses()[0]).is_err());
    let endpoints = BothEndpoints::start();
    endpoints.write.proxy.shutdown();
    let late = endpoints.client();
    let end = std::io::Read::read(&mut (&late), &mut [0]);
    assert!(matches!(end, Ok(0) | Err(_)), "{end:?}");
}
