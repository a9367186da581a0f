//! Lists the clients of all endpoints for the HTTP server.

use hive_http::clients::{
    ClientListEntry, ClientListRequest, ClientsEndpoint, ClientsSnapshot, UserClientCount,
};
use hive_proxy::{ClientLister, DedicatedReason};
use tokio::sync::mpsc;

/// Number of requests that wait.
const LIST_QUEUE_SIZE: usize = 4;

/// Answers requests until the HTTP server ends. The event loop has no part in it.
pub fn start_client_lister(write: ClientLister, read: Option<ClientLister>) -> ClientsEndpoint {
    let (request_tx, mut requests) = mpsc::channel::<ClientListRequest>(LIST_QUEUE_SIZE);
    tokio::spawn(async move {
        while let Some(ClientListRequest { limit, reply }) = requests.recv().await {
            let mut listing = write.list(limit).await;
            if let Some(read) = &read {
                listing.merge(read.list(limit).await);
                listing.sort_and_truncate(limit);
            }
            let users =
                listing.users.into_iter().map(|(user, clients)| UserClientCount { user, clients });
            let response = ClientsSnapshot {
                total: listing.total,
                users: users.collect(),
                clients: listing.clients.into_iter().map(to_http_client).collect(),
            };
            // The client may have disconnected.
            let _ = reply.send(response);
        }
    });
    ClientsEndpoint(request_tx)
}

fn to_http_client(client: hive_proxy::ClientInfo) -> ClientListEntry {
    ClientListEntry {
        addr: client.addr,
        endpoint: if client.via_read_port { "read" } else { "write" }.to_owned(),
        user: client.user,
        name: client.name,
        library: client.library,
        version: client.version,
        db: client.db,
        state: client.state.as_str().to_owned(),
        age_s: client.age.into(),
        idle_s: client.idle.into(),
        bytes_up: client.bytes_up,
        bytes_down: client.bytes_down,
        connection: client.dedicated.map_or("shared", DedicatedReason::as_str).to_owned(),
    }
}
