//! The settings of `proxy`, which runs beside an application.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use hive_secrets::SecretSource;

use crate::flags::{ForwardingFlags, ProcessFlags};
use crate::reader::FlagReader;
use crate::{ConfigErrors, Forwarding, Outside, ProcessConfig};

/// The flags as text, which [`AppProxyConfig::from_flags`] validates.
#[derive(Args, Clone, Debug)]
pub struct BesideFlags {
    /// Name of the headless Service that lists all nodes, in DNS or /etc/hosts; may be repeated
    #[arg(long, env = "HIVE_SERVICE", value_name = "NAME", value_delimiter = ',')]
    pub service: Vec<String>,

    /// Address of a node, in addition to or instead of --service; can be repeated. The default port is
    /// --http-port
    #[arg(long, env = "HIVE_PEER", value_name = "IP[:PORT]", value_delimiter = ',')]
    pub peer: Vec<String>,

    /// Address on which the application connects
    #[arg(long, env = "HIVE_LISTEN", value_name = "IP:PORT", default_value = "127.0.0.1:6379")]
    pub listen: String,

    /// Port for /metrics, /clients and /livez of this proxy, on 127.0.0.1 if no address is given
    #[arg(long, env = "HIVE_HTTP_LISTEN", value_name = "[IP:]PORT")]
    pub http_listen: Option<String>,

    /// HTTP port of the nodes (their --http-port)
    #[arg(long, env = "HIVE_HTTP_PORT", value_name = "PORT", default_value = "6391")]
    pub http_port: String,

    /// File with the client secret, if the nodes have one; or set HIVE_CLIENT_SECRET. Changes are
    /// noticed at run time
    #[arg(long, env = "HIVE_CLIENT_SECRET_FILE", value_name = "FILE")]
    pub client_secret_file: Option<String>,

    /// If a node is silent for this long, another one is used. If the nodes have a longer
    /// --peer-timeout, theirs is used
    #[arg(long, env = "HIVE_PEER_TIMEOUT", value_name = "TIME", default_value = "1s")]
    pub peer_timeout: String,

    /// How long a client waits for a master before it receives an error
    #[arg(long, env = "HIVE_HOLD_TIMEOUT", value_name = "TIME", default_value = "10s")]
    pub hold_timeout: String,

    /// How long a stopping proxy serves its clients at most
    #[arg(long, env = "HIVE_DRAIN_TIMEOUT", value_name = "TIME", default_value = "15s")]
    pub drain_timeout: String,

    /// How clients are forwarded.
    #[command(flatten)]
    pub forwarding: ForwardingFlags,

    /// Maximum number of clients; further ones receive an error
    #[arg(long, env = "HIVE_MAX_CLIENTS", value_name = "N", default_value = "10000")]
    pub max_clients: String,

    /// The log and DNS.
    #[command(flatten)]
    pub process: ProcessFlags,
}

/// The settings of a proxy beside an application: every value is in range.
#[derive(Clone, Debug)]
pub struct AppProxyConfig {
    /// Headless Services that list the nodes, as given.
    pub services: Vec<String>,
    /// HTTP addresses of fixed nodes.
    pub peers: Vec<SocketAddr>,
    /// Where the application connects to.
    pub listen: SocketAddr,
    /// Where `/metrics`, `/clients` and `/livez` are served; `None`: nowhere.
    pub http_listen: Option<SocketAddr>,
    /// The HTTP port of the nodes that DNS lists.
    pub http_port: u16,
    /// The client secrets; the first one is sent.
    pub secrets: SecretSource,
    /// Silence after which another node is asked.
    pub peer_timeout: Duration,
    /// Longest time a client is held.
    pub hold_timeout: Duration,
    /// Longest time that a stopping proxy waits for its clients.
    pub drain_timeout: Duration,
    /// How clients are forwarded.
    pub forwarding: Forwarding,
    /// Clients served at the same time, at least one.
    pub max_clients: usize,
    /// The log and DNS.
    pub process: ProcessConfig,
}

impl AppProxyConfig {
    /// Validates the flags. The second value contains warnings.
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
            reader.duration(flag, text, Duration::from_millis(min_ms)..=crate::HOUR)
        };
        let peer_timeout = duration("--peer-timeout", &flags.peer_timeout, 20);
        let hold_timeout = duration("--hold-timeout", &flags.hold_timeout, 0);
        let drain_timeout = duration("--drain-timeout", &flags.drain_timeout, 0);
        let config = AppProxyConfig {
            services: crate::parse_services(&mut reader, &flags.service),
            peers: crate::parse_peers(&mut reader, &flags.peer, http_port)
                .into_iter()
                .map(|peer| SocketAddr::new(peer.ip, peer.port))
                .collect(),
            listen: listen.unwrap_or(SocketAddr::from(([127, 0, 0, 1], 6379))),
            http_listen,
            http_port,
            secrets: crate::parse_secrets(
                &mut reader,
                ["--client-secret-file", "HIVE_CLIENT_SECRET"],
                &flags.client_secret_file,
                &outside.client_secret,
            ),
            peer_timeout,
            hold_timeout,
            drain_timeout,
            forwarding: crate::parse_forwarding(&mut reader, &flags.forwarding, outside),
            max_clients: reader.number("--max-clients", &flags.max_clients, 1..=1_000_000) as usize,
            process: crate::parse_process_config(&mut reader, &flags.process, outside),
        };
        let has_no_peers = config.services.is_empty() && config.peers.is_empty();
        crate::require_service_or_peer(&mut reader, has_no_peers);
        let FlagReader { errors, warnings, .. } = reader;
        if errors.is_empty() { Ok((config, warnings)) } else { Err(ConfigErrors(errors)) }
    }
}
