//! The other proxies and their configurations.
//!
//! Each is a TCP proxy in front of one Redis, with its defaults except for what many connections
//! need. Only twemproxy parses requests, and its clients share one connection to Redis.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

pub struct Competitor {
    pub name: &'static str,
    program: &'static str,
    config: (&'static str, fn(&LaunchParams) -> String),
    arguments: fn(&LaunchParams, &Path) -> Vec<OsString>,
    version_flag: &'static str,
}

/// twemproxy always has one thread, and does not support pub/sub.
pub const TWEMPROXY: &str = "twemproxy";

pub struct LaunchParams<'a> {
    pub listen: SocketAddr,
    pub redis: SocketAddr,
    /// An empty directory for the proxy's files.
    pub dir: &'a Path,
    pub threads: usize,
    /// The maximum number of clients.
    pub clients: usize,
    /// The limit on open files.
    pub descriptors: u64,
}

pub const COMPETITORS: [Competitor; 4] = [
    Competitor {
        name: "haproxy",
        program: "haproxy",
        config: ("haproxy.cfg", haproxy_config),
        arguments: |_, config| vec!["-db".into(), "-f".into(), config.into()],
        version_flag: "-v",
    },
    Competitor {
        name: "nginx",
        program: "nginx",
        config: ("nginx.conf", nginx_config),
        arguments: |params, config| {
            vec![
                "-p".into(),
                params.dir.into(),
                "-e".into(),
                "stderr".into(),
                "-c".into(),
                config.into(),
            ]
        },
        version_flag: "-v",
    },
    Competitor {
        name: "envoy",
        program: "envoy",
        config: ("envoy.yaml", envoy_config),
        arguments: |params, config| {
            let threads = params.threads.to_string();
            let args = ["--disable-hot-restart", "--log-level", "warn", "--concurrency", &threads];
            let args = args.into_iter().map(OsString::from);
            args.chain(["-c".into(), config.into()]).collect()
        },
        version_flag: "--version",
    },
    Competitor {
        name: TWEMPROXY,
        program: "nutcracker",
        config: ("nutcracker.yml", twemproxy_config),
        arguments: |params, config| {
            let (log, pid) = (params.dir.join("log"), params.dir.join("pid"));
            vec!["-c".into(), config.into(), "-o".into(), log.into(), "-p".into(), pid.into()]
        },
        version_flag: "--version",
    },
];

impl Competitor {
    /// Writes the configuration, and returns the program and its arguments.
    pub fn command(&self, params: &LaunchParams) -> io::Result<(PathBuf, Vec<OsString>)> {
        let program = self.find_program()?;
        let (name, text) = &self.config;
        let config = params.dir.join(name);
        fs::write(&config, text(params))?;
        Ok((program, (self.arguments)(params, &config)))
    }

    /// The first number of the form 1.22.1 that the program prints as its version.
    pub fn version(&self) -> io::Result<String> {
        let output = Command::new(self.find_program()?).arg(self.version_flag).output()?;
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text);
        let is_number = |part: &&str| {
            part.starts_with(|c: char| c.is_ascii_digit()) && part.matches('.').count() == 2
        };
        let tokens = text.split([' ', '/', '-', '\n']);
        Ok(tokens.into_iter().find(is_number).unwrap_or("of unknown version").to_owned())
    }

    /// Looks for the program in `PATH` and in `/usr/sbin`.
    pub fn find_program(&self) -> io::Result<PathBuf> {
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

/// By default, `maxpipes` is a quarter of `maxconn`, which would leave too few file descriptors. 64
/// is still more than the connections that transfer large values.
fn haproxy_config(params: &LaunchParams) -> String {
    let LaunchParams { listen, redis, threads, clients, .. } = params;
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

/// The kernel does not spread connections evenly, so each worker must be able to take all of them.
/// With several workers, each has a listener of its own.
fn nginx_config(params: &LaunchParams) -> String {
    let LaunchParams { listen, redis, dir, threads, clients, descriptors } = params;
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

/// By default, Envoy opens at most 1024 connections to a cluster.
fn envoy_config(params: &LaunchParams) -> String {
    let LaunchParams { listen, redis, clients, .. } = params;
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

fn twemproxy_config(params: &LaunchParams) -> String {
    let LaunchParams { listen, redis, .. } = params;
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
