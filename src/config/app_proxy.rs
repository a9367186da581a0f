//! The settings of `redis-hive proxy`, the proxy that runs beside an application.

use std::net::SocketAddr;
use std::time::Duration;

use hive_secrets::SecretSource;

use crate::flag_values::{ConfigErrors, FlagReader};
use crate::flags::{BesideFlags, Outside};
use crate::shared::{self, Forwarding, ProcessConfig};

/// The settings of a proxy beside an application: every value is in range.
#[derive(Clone, Debug)]
pub struct AppProxyConfig {
    /// Headless Services that list the nodes, as given.
    pub services: Vec<String>,
    /// `--peer`: the HTTP addresses of nodes that are known without DNS.
    pub peers: Vec<SocketAddr>,
    /// The address to which the application connects.
    pub listen: SocketAddr,
    /// The address for `/metrics`, `/clients` and `/livez`; `None` switches the server off.
    pub http_listen: Option<SocketAddr>,
    /// The HTTP port of the nodes that DNS lists.
    pub http_port: u16,
    /// The client secrets. The proxy presents the first secret to the nodes.
    pub secrets: SecretSource,
    /// How long a node may be silent before the proxy connects to another node.
    pub peer_timeout: Duration,
    /// How long a client waits for a master before it receives an error.
    pub hold_timeout: Duration,
    /// Longest time that a stopping proxy waits for its clients.
    pub drain_timeout: Duration,
    pub forwarding: Forwarding,
    /// Maximum number of clients at the same time, at least one.
    pub max_clients: usize,
    pub process: ProcessConfig,
}

impl AppProxyConfig {
    /// Parses and validates the flags. Returns the settings and the warnings about them.
    ///
    /// # Errors
    ///
    /// All errors at once. Each names its flag and how to correct it.
    pub fn from_flags(
        flags: &BesideFlags,
        outside: &Outside,
    ) -> Result<(AppProxyConfig, Vec<String>), ConfigErrors> {
        let mut reader = FlagReader::new::<BesideFlags>(outside);
        let http_port = reader.port("--http-port", &flags.http_port);
        let listen = reader.text("--listen", &flags.listen);
        let listen = reader.socket_addr("--listen", &listen, Some(6379));
        let http_listen = flags.http_listen.as_ref().and_then(|text| match text.parse() {
            Ok(port @ 1_u16..) => Some(SocketAddr::from(([127, 0, 0, 1], port))),
            _ => reader.socket_addr("--http-listen", text, None),
        });
        let mut duration = |flag, text: &str, min_ms| {
            reader.duration(flag, text, Duration::from_millis(min_ms)..=shared::HOUR)
        };
        let peer_timeout = duration("--peer-timeout", &flags.peer_timeout, 20);
        let hold_timeout = duration("--hold-timeout", &flags.hold_timeout, 0);
        let drain_timeout = duration("--drain-timeout", &flags.drain_timeout, 0);
        let config = AppProxyConfig {
            services: shared::parse_services(&mut reader, &flags.service),
            peers: shared::parse_peers(&mut reader, &flags.peer, http_port)
                .into_iter()
                .map(|peer| SocketAddr::new(peer.ip, peer.port))
                .collect(),
            listen: listen.unwrap_or(SocketAddr::from(([127, 0, 0, 1], 6379))),
            http_listen,
            http_port,
            secrets: shared::parse_secrets(
                &mut reader,
                ["--client-secret-file", "HIVE_CLIENT_SECRET"],
                &flags.client_secret_file,
                &outside.client_secret,
            ),
            peer_timeout,
            hold_timeout,
            drain_timeout,
            forwarding: shared::parse_forwarding(&mut reader, &flags.forwarding, outside),
            max_clients: reader.number("--max-clients", &flags.max_clients, 1..=1_000_000) as usize,
            process: shared::parse_process_config(&mut reader, &flags.process, outside),
        };
        let has_no_peers = config.services.is_empty() && config.peers.is_empty();
        shared::require_service_or_peer(&mut reader, has_no_peers);
        Ok((config, reader.finish()?))
    }
}
