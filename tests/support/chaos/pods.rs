//! The processes of a pod, started in its namespace.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use redis_hive::cli::dev::nodes::{BOOT_FENCE, REDIS_PORT};
use redis_hive::cli::dev::process::ChildProcess;

use super::hive::service::SERVICE;
use super::hive::{HiveSettings, Pod};
use super::lab;
use crate::program::exe;

/// Connects; nothing on it takes longer than `wait`.
pub fn connect(addr: SocketAddr, timeout: Duration) -> redis::RedisResult<redis::Connection> {
    let client = redis::Client::open(format!("redis://{addr}/"))?;
    let connection = client.get_connection_with_timeout(timeout)?;
    connection.set_read_timeout(Some(timeout))?;
    connection.set_write_timeout(Some(timeout))?;
    Ok(connection)
}

/// Starts a pod's Redis: empty.
pub fn start_redis(settings: &HiveSettings, pod: &Pod) -> io::Result<ChildProcess> {
    let data = pod.dir.join("redis");
    let _ = std::fs::remove_dir_all(&data);
    std::fs::create_dir_all(&data)?;
    let mut args: Vec<OsString> = Vec::new();
    let mut push = |key: &str, value: &str| args.extend([key.into(), value.into()]);
    push("--port", &REDIS_PORT.to_string());
    push("--bind", "0.0.0.0");
    // Clients ask for it to know which server executed their command.
    push("--replica-announce-ip", &lab::node_ip(pod.host).to_string());
    push("--protected-mode", "no");
    push("--dir", &data.to_string_lossy());
    if pod.fenced {
        args.extend(BOOT_FENCE.iter().map(OsString::from));
    } else {
        // All but the replicaof and the stale data that go with it.
        args.extend(BOOT_FENCE.iter().skip(5).map(OsString::from));
    }
    launch(pod.host, &settings.server, args, pod.dir.join("redis.log"))
}

/// Starts a pod's sidecar.
pub fn start_sidecar(
    settings: &HiveSettings,
    pod: &Pod,
    dns: SocketAddr,
) -> io::Result<ChildProcess> {
    let mut args: Vec<OsString> = vec!["run".into()];
    let mut push = |key: &str, value: &str| args.extend([key.into(), value.into()]);
    push("--service", SERVICE);
    push("--dns-server", &dns.to_string());
    push("--advertise", &lab::node_ip(pod.host).to_string());
    push("--bind", "0.0.0.0");
    push("--log-format", "text");
    if let Ok(level) = std::env::var("HIVE_CHAOS_LOG") {
        push("--log-level", &level);
    }
    push("--pool-mode", if (settings.uses_shared_pool)(pod.host) { "shared" } else { "session" });
    args.extend(settings.sidecar_args.iter().chain(&pod.sidecar_args).map(OsString::from));
    launch(pod.host, &exe(), args, pod.dir.join("hive.log"))
}

/// Starts a program in a node's namespace; it dies with this process.
pub fn launch(
    host: u8,
    program: &Path,
    args: Vec<OsString>,
    log: PathBuf,
) -> io::Result<ChildProcess> {
    ChildProcess::start(&exe(), Path::new("ip"), lab::netns_args(host, program, args), log)
}
