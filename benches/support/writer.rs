//! The client with which outages are measured. It sets a new key every 0.2 ms and waits 2 s for an
//! answer. Its outage is the longest time between two acknowledged writes that had not ended when
//! the fault began, including the pause before it reconnects.

use std::net::SocketAddr;
use std::time::Duration;

use hive_test_support::client::ClientConfig;
use hive_test_support::writer::WriterOptions;

/// The pause between an error and the next connection.
const RECONNECT_DELAY: Duration = Duration::from_millis(10);

/// Writes through the first of `addrs`, and through the next one after each error.
pub fn writer_options(addrs: &[SocketAddr]) -> WriterOptions {
    // A handshake would add a round trip to every outage.
    let client = ClientConfig { skip_handshake: true, ..ClientConfig::default() };
    WriterOptions {
        client: client.with_timeout(Duration::from_secs(2)),
        // This is the resolution of the measured gaps.
        write_interval: Duration::from_micros(200),
        reconnect_delay: RECONNECT_DELAY,
        ..WriterOptions::new(addrs)
    }
}
