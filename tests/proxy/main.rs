//! Tests of the proxy alone, without a hive: the test sets the routes, and the masters are fake
//! servers or real ones. `HIVE_TEST_POOL_MODE=shared` runs them with `--pool-mode shared`.
//!
//! No result may depend on who gets the CPU. So a test never limits how long something takes.
//! Instead it extends the proxy's own limit to [`support::HOUR`], and shows that the event still
//! comes. Before it checks that something has not happened, it calls `TestProxy::settle`.

mod commands;
mod forwarding;
mod gate;
mod hold;
mod lifecycle;
mod limits;
mod master_change;
mod monitoring;
mod pool;
mod read_endpoint;
mod routes;
mod session_state;
mod splice;
mod support;
mod sync_replicas;
mod tls;
mod trailing_markers;
