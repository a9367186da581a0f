//! The proxies that redis-hive is measured beside, and how they are set: as TCP proxies in front
//! of one Redis, with their defaults but for what so many connections need. twemproxy is no TCP proxy: it
//! parses requests, and its clients share one connection to Redis.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// One of them.
pub struct Peer {
    pub name: &'static str,
    program: &'static str,
    config: (&'static str, fn(&Place) -> String),
    arguments: fn(&Place, &Path) -> Vec<OsString>,
    version: &'static str,
}

/// It has one thread, and no pub/sub.
pub const TWEMPROXY: &str = "twemproxy";

/// What one is started for.
pub struct Place<'a> {
    /// Where it listens.
    pub listen: SocketAddr,
    pub redis: SocketAddr,
    /// An empty directory of its own.
    pub dir: &'a Path,
    pub threads: usize,
    /// Clients at a time.
    pub clients: usize,
    /// Descriptors that it may open.
    pub descriptors: u64,
}

pub const PEERS: [Peer; 4] = [
    Peer {
        name: "haproxy",
        program: "haproxy",
        config: ("haproxy.cfg", haproxy),
        arguments: |_, config| vec!["-db".into(), "-f".into(), config.into()],
        version: "-v",
    },
    Peer {
        name: "nginx",
        program: "nginx",
        config: ("nginx.conf", nginx),
        arguments: |place, config| {
            vec![
                "-p".into(),
                place.dir.into(),
                "-e".into(),
                "stderr".into(),
                "-c".into(),
                config.into(),
            ]
        },
        version: "-v",
    },
    Peer {
        name: "envoy",
        program: "envoy",
        config: ("envoy.yaml", envoy),
        arguments: |place, config| {
            let threads = place.threads.to_string();
            let words = ["--disable-hot-restart", "--log-level", "warn", "--concurrency", &threads];
            let words = words.into_iter().map(OsString::from);
            words.chain(["-c".into(), config.into()]).collect()
        },
        version: "--version",
    },
    Peer {
        name: TWEMPROXY,
        program: "nutcracker",
        config: ("nutcracker.yml", twemproxy),
        arguments: |place, config| {
            let (log, pid) = (place.dir.join("log"), place.dir.join("pid"));
            vec!["-c".into(), config.into(), "-o".into(), log.into(), "-p".into(), pid.into()]
        },
        version: "--version",
    },
];

impl Peer {
    /// Writes its configuration; the program and its arguments.
    ///
    /// # Errors
    ///
    /// It is not installed, or the file cannot be written.
    pub fn command(&self, place: &Place) -> io::Result<(PathBuf, Vec<OsString>)> {
        let program = self.installed()?;
        let (name, text) = &self.config;
        let config = place.dir.join(name);
        fs::write(&config, text(place))?;
        Ok((program, (self.arguments)(place, &config)))
    }

    /// The first number like 1.22.1 that it tells.
    pub fn version(&self) -> io::Result<String> {
        let output = Command::new(self.installed()?).arg(self.version).output()?;
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text);
        let is_number = |part: &&str| {
            part.starts_with(|c: char| c.is_ascii_digit()) && part.matches('.').count() == 2
        };
        let words = text.split([' ', '/', '-', '\n']);
        Ok(words.into_iter().find(is_number).unwrap_or("of unknown version").to_owned())
    }

    /// Its program in PATH.
    ///
    /// # Errors
    ///
    /// It is not installed.
    pub fn installed(&self) -> io::Result<PathBuf> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let dirs = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
        let found = dirs.map(|dir| dir.join(self.program)).find(|path| path.is_file());
        let missing = || {
            let text = format!("{}: not installed (benches/proxy/install)", self.program);
            io::Error::new(io::ErrorKind::NotFound, text)
        };
        found.ok_or_else(missing)
    }
}

/// The pipes are fewer than the default of a quarter of `maxconn`, which would not leave enough
/// descriptors; there are more than connections with bulk.
fn haproxy(place: &Place) -> String {
    let Place { listen, redis, threads, clients, .. } = place;
    format!(
        "global
    nbthread {threads}
    maxconn {clients}
    maxpipes 64

defaults
    mode tcp
    maxconn {clients}
    option splice-auto
    timeout connect 5s
    timeout client 1h
    timeout server 1h

frontend clients
    bind {listen}
    default_backend redis

backend redis
    server redis {redis}
"
    )
}

/// Every worker may get all connections: the kernel does not share them out evenly. Of two workers
/// each has a listener of its own.
fn nginx(place: &Place) -> String {
    let Place { listen, redis, dir, threads, clients, descriptors } = place;
    let dir = dir.display();
    let connections = 2 * clients + 64;
    let reuseport = if *threads > 1 { " reuseport" } else { "" };
    format!(
        "load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off;
user root;
worker_processes {threads};
worker_rlimit_nofile {descriptors};
pid {dir}/nginx.pid;
error_log stderr warn;

events {{
    worker_connections {connections};
}}

stream {{
    server {{
        listen {listen}{reuseport};
        proxy_pass {redis};
        proxy_timeout 1h;
    }}
}}
"
    )
}

/// By default there are at most 1024 connections to a cluster.
fn envoy(place: &Place) -> String {
    let Place { listen, redis, clients, .. } = place;
    format!(
        r#"static_resources:
  listeners:
  - address: {{ socket_address: {{ address: {}, port_value: {} }} }}
    filter_chains:
    - filters:
      - name: envoy.filters.network.tcp_proxy
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
          stat_prefix: redis
          cluster: redis
          idle_timeout: 0s
  clusters:
  - name: redis
    type: STATIC
    connect_timeout: 5s
    circuit_breakers:
      thresholds:
      - max_connections: {clients}
        max_pending_requests: {clients}
    load_assignment:
      cluster_name: redis
      endpoints:
      - lb_endpoints:
        - endpoint:
            address: {{ socket_address: {{ address: {}, port_value: {} }} }}
"#,
        listen.ip(),
        listen.port(),
        redis.ip(),
        redis.port()
    )
}

fn twemproxy(place: &Place) -> String {
    let Place { listen, redis, .. } = place;
    format!(
        "redis:
  listen: {listen}
  redis: true
  backlog: 4096
  servers:
  - {redis}:1
"
    )
}
