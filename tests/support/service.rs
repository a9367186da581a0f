//! The endpoints of a Service, and the client that writers and workloads use to reach them.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use hive_net::lock;
use redis::{Connection, RedisResult};

use crate::client::ClientConfig;

/// The addresses to which a Service leads. Clones share the list.
#[derive(Clone, Default)]
pub struct Endpoints(Arc<Mutex<Vec<SocketAddr>>>);

impl Endpoints {
    pub fn new(addrs: &[SocketAddr]) -> Self {
        Self(Arc::new(Mutex::new(addrs.to_vec())))
    }

    pub fn add(&self, addr: SocketAddr) {
        self.remove(addr);
        lock(&self.0).push(addr);
    }

    /// Sends no new connections to this address. Open connections stay.
    pub fn remove(&self, addr: SocketAddr) {
        lock(&self.0).retain(|other| *other != addr);
    }

    pub fn pick(&self, turn: usize) -> Option<SocketAddr> {
        let all = lock(&self.0);
        all.get(turn % all.len().max(1)).copied()
    }
}

/// Has at most one connection, and opens each new one to the next endpoint.
pub struct ServiceClient {
    endpoints: Endpoints,
    config: ClientConfig,
    turn: usize,
    connection: Option<(SocketAddr, Connection)>,
}

impl ServiceClient {
    pub fn new(endpoints: &Endpoints, config: &ClientConfig, turn: usize) -> Self {
        Self { endpoints: endpoints.clone(), config: config.clone(), turn, connection: None }
    }

    /// Runs `operation`, and returns the endpoint with the result; `None` without endpoints. An error
    /// closes the connection, because a late reply would be taken for the reply to the next request.
    pub fn run<T>(
        &mut self,
        operation: impl FnOnce(&mut Connection) -> RedisResult<T>,
    ) -> Option<(SocketAddr, RedisResult<T>)> {
        let (addr, connection) = match self.connection.take() {
            Some((addr, open)) => (addr, Ok(open)),
            None => self.endpoints.pick(self.turn).map(|addr| (addr, self.config.connect(addr)))?,
        };
        let result = connection.and_then(|mut connection| {
            operation(&mut connection).inspect(|_| self.connection = Some((addr, connection)))
        });
        self.turn += usize::from(result.is_err());
        Some((addr, result))
    }

    /// Closes the connection. The next one goes to the endpoint of this turn.
    pub fn reconnect_at(&mut self, turn: usize) {
        (self.connection, self.turn) = (None, turn);
    }

    pub fn turn(&self) -> usize {
        self.turn
    }
}
