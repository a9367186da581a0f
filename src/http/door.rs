//! Who may send which request.
//!
//! Requests that change something or copy the data must have the secret of the hive as a bearer token. If there is no
//! secret, only requests from within the pod are allowed: the connection must use a loopback address, and the
//! request must not have an `Origin` header, because a web page in a local browser could also reach
//! that address. For `GET /clients` and `GET /import` a view secret is enough.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hive_net::Limiter;
use hive_secrets::{Keyring, Secrets};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderMap, ORIGIN};
use tokio::time::Instant;

use crate::Answer;
use crate::asks::refused;
use crate::serve::Visit;

/// Minimum interval between log lines about requests without the secret.
const COMPLAIN_EVERY: Duration = Duration::from_secs(60);

/// Checks the secrets of requests.
#[derive(Clone)]
pub struct Door {
    /// The secrets of the hive.
    pub keyring: Keyring,
    viewers: Keyring,
    /// For log lines about refused requests.
    refused: Arc<Limiter<()>>,
}

impl Door {
    pub fn new(keyring: Keyring, viewers: Keyring) -> Door {
        Door { keyring, viewers, refused: Arc::new(Limiter::new(COMPLAIN_EVERY)) }
    }

    /// Whether a request that only looks is allowed; otherwise the answer that refuses it.
    pub fn admit_viewer(&self, visit: &Visit, headers: &HeaderMap) -> Result<(), Box<Answer>> {
        let viewer = bearer(headers).is_some_and(|it| self.viewers.secrets().accepts(it));
        if viewer && !headers.contains_key(ORIGIN) {
            return Ok(());
        }
        self.admit(visit, headers)
    }

    /// Whether a request that changes something or copies the data is allowed; otherwise the answer that refuses
    /// it.
    pub fn admit(&self, visit: &Visit, headers: &HeaderMap) -> Result<(), Box<Answer>> {
        let (secrets, viewers) = (self.keyring.secrets(), self.viewers.secrets());
        admit(visit.local, headers, &secrets, &viewers).map_err(|(code, why)| {
            if code == StatusCode::UNAUTHORIZED {
                self.complain(visit);
            }
            Box::new(refused(code, &why))
        })
    }

    /// Logs requests without the secret, at most once a minute.
    fn complain(&self, visit: &Visit) {
        let Some(untold) = self.refused.due((), Instant::now()) else { return };
        let from = visit.remote.map_or_else(String::new, |ip| ip.to_canonical().to_string());
        tracing::warn!(
            event = "http_refused",
            count = untold + 1,
            from,
            "refused HTTP requests without the secret"
        );
    }
}

/// Whether a request that looks is allowed where there are no secrets; otherwise the answer that refuses it.
pub fn admit_without_secret(visit: &Visit, headers: &HeaderMap) -> Result<(), Box<Answer>> {
    let none = Secrets::default();
    let admitted = admit(visit.local, headers, &none, &none);
    admitted.map_err(|(code, why)| Box::new(refused(code, &why)))
}

/// Whether the request is allowed; otherwise the answer that refuses it.
fn admit(
    local: Option<SocketAddr>,
    headers: &HeaderMap,
    secrets: &Secrets,
    viewers: &Secrets,
) -> Result<(), (StatusCode, String)> {
    let why = if headers.contains_key(ORIGIN) {
        "requests with an Origin header come from web pages and are refused"
    } else if !secrets.is_empty() {
        if bearer(headers).is_some_and(|bearer| secrets.accepts(bearer)) {
            return Ok(());
        }
        if bearer(headers).is_some_and(|bearer| viewers.accepts(bearer)) {
            let why = "this is a view secret, which changes nothing and copies no data: the request needs the \
                       secret of the hive (--secret-file)";
            return Err((StatusCode::FORBIDDEN, why.to_owned()));
        }
        let why = "the request needs the secret of the hive (Authorization: Bearer): run redis-hive with \
                   the same --secret-file or HIVE_SECRET as this node";
        return Err((StatusCode::UNAUTHORIZED, why.to_owned()));
    } else if local.is_some_and(|local| local.ip().to_canonical().is_loopback()) {
        return Ok(());
    } else {
        "without a secret, this request is only allowed on a loopback address: run redis-hive in \
         the pod (kubectl exec), or forward the port to it (kubectl port-forward)"
    };
    Err((StatusCode::FORBIDDEN, why.to_owned()))
}

/// The bearer token, if the request has exactly one `Authorization` header.
pub fn bearer(headers: &HeaderMap) -> Option<&str> {
    let mut given = headers.get_all(AUTHORIZATION).into_iter();
    let (Some(only), None) = (given.next(), given.next()) else { return None };
    let (scheme, bearer) = only.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("Bearer").then_some(bearer.trim())
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    const SECRET: &str = "the-secret-of-this-test";
    const VIEW: &str = "the-view-secret-of-this-test";

    fn admitted(local: &str) -> bool {
        let none = Secrets::default();
        admit(local.parse().ok(), &HeaderMap::new(), &none, &none).is_ok()
    }

    #[test]
    fn only_a_loopback_destination_is_trusted() {
        for local in ["127.0.0.1:6391", "127.7.7.7:1", "[::1]:6391", "[::ffff:127.0.0.1]:6391"] {
            assert!(admitted(local), "{local}");
        }
        for local in ["10.0.0.1:6391", "[fd00::1]:6391", "[::ffff:10.0.0.1]:6391", "unknown"] {
            assert!(!admitted(local), "{local}");
        }
    }

    fn with(lines: &[&str]) -> Result<(), StatusCode> {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(AUTHORIZATION, HeaderValue::from_str(line).expect("a value"));
        }
        let secrets = Secrets::parse(SECRET).expect("a secret");
        let local = "127.0.0.1:6391".parse().ok();
        let viewers = Secrets::parse(VIEW).expect("a secret");
        admit(local, &headers, &secrets, &viewers).map_err(|(code, _)| code)
    }

    #[test]
    fn with_a_secret_it_alone_counts() {
        let right = format!("Bearer {SECRET}");
        assert_eq!(with(&[&right]), Ok(()));
        assert_eq!(with(&[&format!("bearer  {SECRET}")]), Ok(()));
        let wrong: [&[&str]; 7] = [
            &[],
            &[""],
            &["Bearer"],
            &["Bearer "],
            &[SECRET],
            &[&format!("Basic {SECRET}")],
            &[&right, &right],
        ];
        for lines in wrong {
            assert_eq!(with(lines), Err(StatusCode::UNAUTHORIZED), "{lines:?}");
        }
        assert_eq!(with(&[&right[..right.len() - 1]]), Err(StatusCode::UNAUTHORIZED));
        assert_eq!(with(&[&format!("Bearer {VIEW}")]), Err(StatusCode::FORBIDDEN));
    }
}
