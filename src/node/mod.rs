//! A node: the process that runs beside one Redis. This is the only module that knows all crates.
//! It connects them, and leaves every decision about the master to the election.
//!
//! | module | what it holds |
//! |---|---|
//! | `start` | turns the flags into the settings of each part, and starts the parts |
//! | `event_loop` | feeds inputs to the election, and executes its actions |
//! | `pending_requests` | admin requests that wait for the election's answer |
//! | `marker_publisher` | `--sync-replicas`: publishes the markers that confirm writes |
//! | `read_endpoint` | `--read-port`: chooses between the local Redis and the master |
//! | `maxclients_budget` | limits clients so that a Redis keeps free connections |
//! | `sentinel` | `--sentinel-port`: the topology, and the clients of a demoted master |
//! | `shutdown` | the phases between SIGTERM and the exit |
//! | [`http_routes`] | the HTTP routes and the secret that each one needs |
//! | `status_snapshot` | the state of all parts, from which the next three modules work |
//! | `status`, `problems`, `metrics` | `/status`, its list of problems, and `/metrics` |
//! | `problem_log` | a log line for each problem that begins or ends |
//! | `journal` | turns the election's events into log lines, journal entries and counters |

mod event_loop;
pub mod http_routes;
mod journal;
mod marker_publisher;
mod maxclients_budget;
mod metrics;
mod outages;
mod pending_requests;
mod problem_log;
mod problems;
mod read_endpoint;
mod refused_clients;
mod sentinel;
mod shutdown;
mod start;
mod status;
mod status_snapshot;
mod stored_history;

use event_loop::Node;
use hive_config::Config;
pub(crate) use start::{discovery_settings, redis_access};
pub(crate) use status::installation;
use tokio_util::task::AbortOnDropHandle;

/// Runs a node until SIGTERM or SIGINT. A second signal ends it at once.
///
/// # Errors
///
/// The node cannot start, for example because a port is in use, its own address is unknown, or
/// there is no name server. The error names the flag. All tasks have ended by then.
pub async fn run(mut config: Config) -> anyhow::Result<()> {
    config.apply_first_release_fields();
    let Some(mut node) = Node::start(config).await? else { return Ok(()) };
    // Before tokio continues with the main future of a runtime, it polls the kernel once more. In a
    // task, the event loop saves that system call for each marker and acknowledgement.
    let event_loop = AbortOnDropHandle::new(tokio::spawn(async move {
        node.run_until_stopped().await;
        node.shut_down().await;
    }));
    Ok(event_loop.await?)
}
