//! Ports for programs that a test starts.

use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

use hive_net::{lock, random_u64};
use tokio::net::TcpSocket;

/// A port that the kernel chooses could be given to a client of another test before the program
/// listens there. These ports are below the range from which the kernel chooses, and so is the bus
/// port of a Redis Cluster node, which is 10,000 higher.
const PORTS: Range<u16> = 10_000..20_000;

/// Returns `N` consecutive ports on which nothing listens, and which no other test gets while this
/// process lives. The UDP port with the same number is the lock.
pub fn free_ports<const N: usize>() -> [u16; N] {
    static RESERVATIONS: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    loop {
        let first = PORTS.start + (random_u64() % (PORTS.len() - N) as u64) as u16;
        let ports = std::array::from_fn(|n| first + n as u16);
        if let Ok(sockets) = ports.into_iter().map(reserve).collect::<Result<Vec<_>, _>>() {
            lock(&RESERVATIONS).extend(sockets);
            return ports;
        }
    }
}

fn reserve(port: u16) -> std::io::Result<UdpSocket> {
    let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
    // The socket does not listen. A process that another thread starts has it until `exec`, and a
    // listener would keep the port from the program for that time.
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::UNSPECIFIED, port).into())?;
    Ok(reservation)
}
