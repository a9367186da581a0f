//! A TCP relay that delays every byte. It runs in a node's namespace, in front of the peer port and
//! Redis.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use hive_local::nodes::{PEER_PORT, REDIS_PORT};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The relay listens on the port of its target plus this number.
const PORT_OFFSET: u16 = 10_000;
/// If this many chunks are waiting, the relay stops reading.
const MAX_QUEUED_CHUNKS: usize = 1024;

/// The nftables rules that redirect connections from other nodes to the relay. The relay's own
/// connections are local, so the rules do not match them.
pub fn redirect_rules() -> String {
    let mut rules =
        "table ip chaos {\n chain in {\n  type nat hook prerouting priority -100;\n".to_owned();
    for port in [PEER_PORT, REDIS_PORT] {
        rules += &format!("  iifname eth0 tcp dport {port} redirect to :{}\n", port + PORT_OFFSET);
    }
    rules + " }\n}\n"
}

/// Relays to `ip` with `ms` milliseconds of delay in each direction, until the process is killed.
pub fn run_delay_relay(ms: &str, ip: &str) -> ExitCode {
    let (Ok(ms), Ok(ip)) = (ms.parse(), ip.parse::<Ipv4Addr>()) else { return ExitCode::FAILURE };
    let delay = Duration::from_millis(ms);
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return ExitCode::FAILURE;
    };
    let served = runtime.block_on(async {
        let peer = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PEER_PORT + PORT_OFFSET)).await?;
        let redis = TcpListener::bind((Ipv4Addr::UNSPECIFIED, REDIS_PORT + PORT_OFFSET)).await?;
        tokio::try_join!(
            serve(peer, (ip, PEER_PORT).into(), delay),
            serve(redis, (ip, REDIS_PORT).into(), delay)
        )
    });
    if let Err(e) = served {
        eprintln!("relay: {e}");
    }
    ExitCode::FAILURE
}

async fn serve(listener: TcpListener, to: SocketAddr, delay: Duration) -> std::io::Result<()> {
    loop {
        let (client, _) = listener.accept().await?;
        tokio::spawn(async move {
            let Ok(server) = TcpStream::connect(to).await else { return };
            let _ = (client.set_nodelay(true), server.set_nodelay(true));
            let (from_client, to_client) = client.into_split();
            let (from_server, to_server) = server.into_split();
            tokio::join!(
                copy_delayed(from_client, to_server, delay),
                copy_delayed(from_server, to_client, delay)
            );
        });
    }
}

/// Forwards each chunk after `delay`, in order.
async fn copy_delayed(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (queue, mut waiting) = mpsc::channel::<(Instant, Vec<u8>)>(MAX_QUEUED_CHUNKS);
    let read = async move {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            let chunk = buffer.get(..len).unwrap_or_default().to_vec();
            if queue.send((Instant::now() + delay, chunk)).await.is_err() {
                return;
            }
        }
    };
    let write = async move {
        while let Some((due, chunk)) = waiting.recv().await {
            tokio::time::sleep_until(due).await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
        let _ = to.shutdown().await;
    };
    tokio::join!(read, write);
}
