//! `GET /route`: proxies beside applications receive the route of this node.
//!
//! The request upgrades the connection, which this server then hands over. It no longer counts towards the limit of HTTP
//! connections. If the node has a client secret, the request must contain it, or the secret of the hive.

use bytes::Bytes;
use hive_http::door::bearer;
use hive_http::serve::Visit;
use hive_http::{Answer, answer, text};
use hive_secrets::{Keyring, Secrets};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, CONNECTION, HeaderMap, HeaderValue, UPGRADE, WWW_AUTHENTICATE};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// The path of the request.
pub const PATH: &str = "/route";
/// The protocol of the upgrade.
pub const PROTOCOL: &str = "redis-hive-route";

/// An upgraded connection, and the bytes that were already read from it.
pub type Upgraded = (std::net::TcpStream, Bytes);

/// The receiver of upgraded connections, and the client secrets.
#[derive(Clone, Debug)]
pub struct Upgrades {
    /// `None`: upgrades are refused.
    pub to: mpsc::Sender<Upgraded>,
    /// If there are none, no secret is needed.
    pub secrets: Keyring,
}

impl Upgrades {
    /// Answers the request. `hive` are the secrets of the hive, which are accepted too.
    pub fn answer(&self, visit: &Visit, headers: &HeaderMap, hive: &Secrets) -> Answer {
        let secrets = self.secrets.secrets();
        let known = |bearer| secrets.accepts(bearer) || hive.accepts(bearer);
        if !secrets.is_empty() && !bearer(headers).is_some_and(known) {
            let why = match headers.contains_key(AUTHORIZATION) {
                true => "the client secret is not one that this node accepts\n",
                false => "this node wants a client secret (Authorization: Bearer)\n",
            };
            let mut refused = text(StatusCode::UNAUTHORIZED, why);
            refused.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            return refused;
        }
        let protocol = headers.get(UPGRADE).and_then(|name| name.to_str().ok());
        let wanted = protocol.is_some_and(|name| name.eq_ignore_ascii_case(PROTOCOL));
        let mut changed = match wanted {
            true => {
                visit.upgrade();
                answer(StatusCode::SWITCHING_PROTOCOLS, "text/plain", Bytes::new())
            }
            false => text(StatusCode::UPGRADE_REQUIRED, "this is for `redis-hive proxy`\n"),
        };
        changed.headers_mut().insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
        changed.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
        changed
    }

    /// Hands over an upgraded connection. It is closed if the channel is full.
    pub fn pass_on(&self, stream: TcpStream, read: Bytes) {
        if let Ok(stream) = stream.into_std() {
            let _ = self.to.try_send((stream, read));
        }
    }
}
