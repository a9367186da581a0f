//! Lists the clients of all endpoints for the HTTP server.

use hive_http::clients::{Client, Found, List, Lists, User};
use hive_proxy::{Lister, Own};
use tokio::sync::mpsc;

/// Number of requests that wait.
const WAITING: usize = 4;

/// Answers requests until the HTTP server ends. The event loop has no part in it.
pub fn start(write: Lister, read: Option<Lister>) -> Lists {
    let (lists, mut asked) = mpsc::channel::<List>(WAITING);
    tokio::spawn(async move {
        while let Some(List { limit, to }) = asked.recv().await {
            let mut all = write.list(limit).await;
            if let Some(read) = &read {
                all.add(read.list(limit).await);
                all.cut(limit);
            }
            let users = all.users.into_iter().map(|(user, clients)| User { user, clients });
            let found = Found {
                total: all.total,
                users: users.collect(),
                clients: all.clients.into_iter().map(shown).collect(),
            };
            // The client may have disconnected.
            let _ = to.send(found);
        }
    });
    Lists(lists)
}

fn shown(client: hive_proxy::Client) -> Client {
    Client {
        addr: client.addr,
        endpoint: if client.reads { "read" } else { "write" }.to_owned(),
        user: client.user,
        name: client.name,
        library: client.library,
        version: client.version,
        db: client.db,
        state: client.state.word().to_owned(),
        age_s: client.age.into(),
        idle_s: client.idle.into(),
        bytes_up: client.up,
        bytes_down: client.down,
        connection: client.own.map_or("shared", Own::word).to_owned(),
    }
}
