//! Applications that write through a Service, and repeat a write that fails.

use std::time::Duration;

use hive_test_support::client::{Auth, ClientConfig};
use hive_test_support::service::Endpoints;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::{WriteHistory, WriterGroup, WriterOptions};

/// The short timeout for connecting leaves time to try another pod if one has vanished.
pub fn application_client(password: &str) -> ClientConfig {
    ClientConfig {
        auth: Auth::Password(password.to_owned()),
        connect_timeout: Duration::from_secs(1),
        timeout: TIMEOUT,
        ..ClientConfig::default()
    }
}

/// Starts `count` applications that write keys beginning with `name` through the Service.
pub fn start_applications(
    count: usize,
    name: &str,
    service: &Endpoints,
    password: &str,
) -> WriterGroup {
    let options = WriterOptions {
        endpoints: service.clone(),
        // A pod that loses its network first resets no connection. Only the timeout ends a write to it.
        client: ClientConfig { timeout: TIMEOUT / 4, ..application_client(password) },
        write_interval: Duration::from_millis(2),
        reconnect_delay: Duration::from_millis(20),
        retry_for: TIMEOUT,
        ..WriterOptions::new(&[])
    };
    WriterGroup::spawn(name, &options, count)
}

/// Stops the applications, and fails the test if a write has failed for all of [`TIMEOUT`].
/// `benches/failover` measures how long the outages are.
pub fn stop_applications(description: &str, writers: WriterGroup) -> Vec<WriteHistory> {
    let histories = writers.stop_each();
    for history in &histories {
        println!(
            "{description}: {} writes, {} retries, the longest outage was {:?}",
            history.acked.len(),
            history.errors.len(),
            history.longest_outage
        );
        assert_eq!(history.abandoned, [""; 0], "{description}");
    }
    histories
}
