//! The third layer, last part: what the node sends to its Redis, its proxies, its peers and people.

pub(crate) mod heartbeat;
pub(crate) mod markers;
pub(crate) mod orders;
pub(crate) mod proxy_routes;
pub(crate) mod reconcile;
pub(crate) mod report;
