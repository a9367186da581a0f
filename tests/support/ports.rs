//! Ports for programs that a test starts.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

/// Returns `N` consecutive ports on which nothing listens.
///
/// A port that the kernel chooses could be given to a client of another test before the program
/// listens there. These ports are below the range from which the kernel chooses, and so is the bus
/// port of a Redis Cluster node, which is 10,000 higher. Each test process starts its search at a
/// different port.
pub fn free_ports<const N: usize>() -> [u16; N] {
    const RANGE: std::ops::Range<u32> = 10_000..20_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        let offset = std::process::id() * 16 + NEXT.fetch_add(N as u32, Ordering::Relaxed);
        let first = RANGE.start + offset % (RANGE.end - RANGE.start);
        let ports = std::array::from_fn(|n| first as u16 + n as u16);
        if ports.iter().all(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).is_ok()) {
            return ports;
        }
    }
}
