//! `GET /route`: proxies beside applications receive the route of this node.
//!
//! The request upgrades the connection, which this server then hands over. It no longer counts towards the limit of HTTP
//! connections. If the node has a client secret, the request must contain it, or the secret of the hive.

use bytes::Bytes;
use hive_http::door::bearer_token;
use hive_http::serve::HttpContext;
use hive_http::{HttpResponse, build_response, text_response};
use hive_secrets::{Keyring, Secrets};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, CONNECTION, HeaderMap, HeaderValue, UPGRADE, WWW_AUTHENTICATE};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// The path of the request.
pub const ROUTE_PATH: &str = "/route";
/// The protocol of the upgrade.
pub const ROUTE_PROTOCOL: &str = "redis-hive-route";

/// An upgraded connection, and the bytes that were already read from it.
pub type UpgradedConnection = (std::net::TcpStream, Bytes);

/// The receiver of upgraded connections, and the client secrets.
#[derive(Clone, Debug)]
pub struct RouteEndpoint {
    /// `None`: upgrades are refused.
    pub connections: mpsc::Sender<UpgradedConnection>,
    /// If there are none, no secret is needed.
    pub client_keyring: Keyring,
}

impl RouteEndpoint {
    /// Answers the request. `hive` are the secrets of the hive, which are accepted too.
    pub fn handle(
        &self,
        context: &HttpContext,
        headers: &HeaderMap,
        hive_secrets: &Secrets,
    ) -> HttpResponse {
        let secrets = self.client_keyring.secrets();
        let is_accepted = |token| secrets.accepts(token) || hive_secrets.accepts(token);
        if !secrets.is_empty() && !bearer_token(headers).is_some_and(is_accepted) {
            let reason = match headers.contains_key(AUTHORIZATION) {
                true => "the client secret is not one that this node accepts\n",
                false => "this node wants a client secret (Authorization: Bearer)\n",
            };
            let mut refusal = text_response(StatusCode::UNAUTHORIZED, reason);
            refusal.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            return refusal;
        }
        let protocol = headers.get(UPGRADE).and_then(|name| name.to_str().ok());
        let wants_upgrade = protocol.is_some_and(|name| name.eq_ignore_ascii_case(ROUTE_PROTOCOL));
        let mut response = match wants_upgrade {
            true => {
                context.mark_upgraded();
                build_response(StatusCode::SWITCHING_PROTOCOLS, "text/plain", Bytes::new())
            }
            false => {
                text_response(StatusCode::UPGRADE_REQUIRED, "this is for `redis-hive proxy`\n")
            }
        };
        response.headers_mut().insert(UPGRADE, HeaderValue::from_static(ROUTE_PROTOCOL));
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
        response
    }

    /// Hands over an upgraded connection. It is closed if the channel is full.
    pub fn hand_over(&self, stream: TcpStream, buffered: Bytes) {
        if let Ok(stream) = stream.into_std() {
            let _ = self.connections.try_send((stream, buffered));
        }
    }
}
