//! Client threads that send pipelines of small requests as fast as they are answered.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

const PIPELINE_DEPTH: usize = 16;
/// A connection without a reply for this long counts as lost.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub struct Endpoint {
    pub addr: SocketAddr,
    /// Whether the clients send SET instead of GET.
    pub is_writable: bool,
}

/// The totals of all clients so far.
#[derive(Default)]
pub struct LoadCounters {
    pub requests: AtomicU64,
    pub errors: AtomicU64,
}

pub struct BusyClients {
    pub counters: Arc<LoadCounters>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl BusyClients {
    /// Starts the threads, each with one connection to every endpoint.
    pub fn start(threads: usize, endpoints: &[Endpoint]) -> BusyClients {
        let (counters, stop) = (Arc::<LoadCounters>::default(), Arc::<AtomicBool>::default());
        let client = |number: usize| {
            let (counters, stop, endpoints) = (counters.clone(), stop.clone(), endpoints.to_vec());
            std::thread::spawn(move || run_client(number, &endpoints, &counters, &stop))
        };
        let threads = (0..threads).map(client).collect();
        BusyClients { counters, stop, threads }
    }
}

impl Drop for BusyClients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn run_client(number: usize, endpoints: &[Endpoint], counters: &LoadCounters, stop: &AtomicBool) {
    let name = format!("{:08}", number % 100_000_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$8\r\n{name}\r\n$8\r\n{name}\r\n").repeat(PIPELINE_DEPTH);
    let get = "*2\r\n$3\r\nGET\r\n$4\r\nnone\r\n".repeat(PIPELINE_DEPTH);
    // `+OK` and `$-1` are equally long.
    let mut replies = [0; 5 * PIPELINE_DEPTH];
    let mut connections: Vec<Option<TcpStream>> = endpoints.iter().map(|_| None).collect();
    while !stop.load(Ordering::Relaxed) {
        for (endpoint, connection) in endpoints.iter().zip(&mut connections) {
            let requests = if endpoint.is_writable { &set } else { &get };
            if let Err(error) = send(endpoint.addr, connection, requests.as_bytes()) {
                record_lost_connection(connection, &error, counters);
            }
        }
        for connection in &mut connections {
            let Some(stream) = connection else { continue };
            match stream.read_exact(&mut replies) {
                Ok(()) => {
                    counters.requests.fetch_add(PIPELINE_DEPTH as u64, Ordering::Relaxed);
                }
                Err(error) => record_lost_connection(connection, &error, counters),
            }
        }
    }
}

fn send(addr: SocketAddr, connection: &mut Option<TcpStream>, bytes: &[u8]) -> io::Result<()> {
    let stream = match connection {
        Some(stream) => stream,
        None => {
            let stream = TcpStream::connect_timeout(&addr, TIMEOUT)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.set_write_timeout(Some(TIMEOUT))?;
            connection.insert(stream)
        }
    };
    stream.write_all(bytes)
}

fn record_lost_connection(
    connection: &mut Option<TcpStream>,
    error: &io::Error,
    counters: &LoadCounters,
) {
    if counters.errors.fetch_add(1, Ordering::Relaxed) < 10 {
        eprintln!("    a client lost its connection: {error}");
    }
    *connection = None;
    std::thread::sleep(Duration::from_millis(10));
}
