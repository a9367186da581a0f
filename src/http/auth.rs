//! Decides who may send a request that is not public.
//!
//! A request that changes something or copies the data must carry the secret of the hive as a
//! bearer token. For `GET /clients` and `GET /import` a view secret is enough. If the hive has no
//! secret, only requests from within the pod pass: the client must have connected to a loopback
//! address.
//!
//! A request with an `Origin` header is always refused, because any web page in a local browser can
//! reach a loopback address.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hive_net::LogLimiter;
use hive_secrets::{Keyring, Secrets};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderMap, ORIGIN};
use tokio::time::Instant;

use crate::response::{HttpResponse, refusal_response};
use crate::server::HttpContext;

/// The minimum interval between two log lines about requests without the secret.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Checks the bearer tokens of requests against the current secrets.
#[derive(Clone)]
pub struct Authorizer {
    /// The secrets of the hive (`--secret-file`), which allow every request.
    pub keyring: Keyring,
    /// The secrets of `--view-secret-file`, which only allow requests that read.
    view_keyring: Keyring,
    refusal_log: Arc<LogLimiter<()>>,
}

impl Authorizer {
    pub fn new(keyring: Keyring, view_keyring: Keyring) -> Authorizer {
        Authorizer {
            keyring,
            view_keyring,
            refusal_log: Arc::new(LogLimiter::new(REFUSAL_LOG_INTERVAL)),
        }
    }

    /// Authorizes a request that only reads, for which a view secret is enough. The error is the
    /// response that refuses the request.
    pub fn authorize_view(
        &self,
        context: &HttpContext,
        headers: &HeaderMap,
    ) -> Result<(), Box<HttpResponse>> {
        let is_viewer =
            bearer_token(headers).is_some_and(|it| self.view_keyring.secrets().accepts(it));
        if is_viewer && !headers.contains_key(ORIGIN) {
            return Ok(());
        }
        self.authorize(context, headers)
    }

    /// Authorizes a request that changes something or copies the data. The error is the response
    /// that refuses the request.
    pub fn authorize(
        &self,
        context: &HttpContext,
        headers: &HeaderMap,
    ) -> Result<(), Box<HttpResponse>> {
        let (secrets, view_secrets) = (self.keyring.secrets(), self.view_keyring.secrets());
        check_access(context.local, headers, &secrets, &view_secrets).map_err(|(code, reason)| {
            if code == StatusCode::UNAUTHORIZED {
                self.log_refusal(context);
            }
            Box::new(refusal_response(code, &reason))
        })
    }

    fn log_refusal(&self, context: &HttpContext) {
        let Some(suppressed) = self.refusal_log.try_log((), Instant::now()) else { return };
        let from = context.remote.map_or_else(String::new, |ip| ip.to_canonical().to_string());
        tracing::warn!(
            event = "http_refused",
            count = suppressed + 1,
            from,
            "refused HTTP requests without the secret"
        );
    }
}

/// Authorizes a request to a process that has no secrets, so only loopback connections pass. The
/// error is the response that refuses the request.
pub fn authorize_without_secret(
    context: &HttpContext,
    headers: &HeaderMap,
) -> Result<(), Box<HttpResponse>> {
    let no_secrets = Secrets::default();
    let result = check_access(context.local, headers, &no_secrets, &no_secrets);
    result.map_err(|(code, reason)| Box::new(refusal_response(code, &reason)))
}

/// Checks whether a request is allowed: it must have no `Origin` header, and must carry one of
/// `secrets`. If `secrets` is empty, `local`, the address to which the client connected, must be a
/// loopback address instead. `view_secrets` only serves to give a clearer error.
fn check_access(
    local: Option<SocketAddr>,
    headers: &HeaderMap,
    secrets: &Secrets,
    view_secrets: &Secrets,
) -> Result<(), (StatusCode, String)> {
    let reason = if headers.contains_key(ORIGIN) {
        "requests with an Origin header come from web pages and are refused"
    } else if !secrets.is_empty() {
        if bearer_token(headers).is_some_and(|token| secrets.accepts(token)) {
            return Ok(());
        }
        if bearer_token(headers).is_some_and(|token| view_secrets.accepts(token)) {
            let reason = "this is a view secret, which changes nothing and copies no data: the \
                          request needs the secret of the hive (--secret-file)";
            return Err((StatusCode::FORBIDDEN, reason.to_owned()));
        }
        let reason = "the request needs the secret of the hive (Authorization: Bearer): run \
                      redis-hive with the same --secret-file or HIVE_SECRET as this node";
        return Err((StatusCode::UNAUTHORIZED, reason.to_owned()));
    } else if local.is_some_and(|local| local.ip().to_canonical().is_loopback()) {
        return Ok(());
    } else {
        "without a secret, this request is only allowed on a loopback address: run redis-hive in \
         the pod (kubectl exec), or forward the port to it (kubectl port-forward)"
    };
    Err((StatusCode::FORBIDDEN, reason.to_owned()))
}

/// The bearer token, if the request has exactly one `Authorization` header.
pub fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let mut values = headers.get_all(AUTHORIZATION).into_iter();
    let (Some(value), None) = (values.next(), values.next()) else { return None };
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("Bearer").then_some(token.trim())
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    const SECRET: &str = "the-secret-of-this-test";
    const VIEW_SECRET: &str = "the-view-secret-of-this-test";

    fn is_allowed(local: &str) -> bool {
        let no_secrets = Secrets::default();
        check_access(local.parse().ok(), &HeaderMap::new(), &no_secrets, &no_secrets).is_ok()
    }

    #[test]
    fn only_a_loopback_destination_is_trusted() {
        for local in ["127.0.0.1:6391", "127.7.7.7:1", "[::1]:6391", "[::ffff:127.0.0.1]:6391"] {
            assert!(is_allowed(local), "{local}");
        }
        for local in ["10.0.0.1:6391", "[fd00::1]:6391", "[::ffff:10.0.0.1]:6391", "unknown"] {
            assert!(!is_allowed(local), "{local}");
        }
    }

    fn check_headers(lines: &[&str]) -> Result<(), StatusCode> {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(AUTHORIZATION, HeaderValue::from_str(line).expect("a value"));
        }
        let secrets = Secrets::parse(SECRET).expect("a secret");
        let local = "127.0.0.1:6391".parse().ok();
        let view_secrets = Secrets::parse(VIEW_SECRET).expect("a secret");
        check_access(local, &headers, &secrets, &view_secrets).map_err(|(code, _)| code)
    }

    #[test]
    fn with_a_secret_nothing_else_grants_access() {
        let right = format!("Bearer {SECRET}");
        assert_eq!(check_headers(&[&right]), Ok(()));
        assert_eq!(check_headers(&[&format!("bearer  {SECRET}")]), Ok(()));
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
            assert_eq!(check_headers(lines), Err(StatusCode::UNAUTHORIZED), "{lines:?}");
        }
        assert_eq!(check_headers(&[&right[..right.len() - 1]]), Err(StatusCode::UNAUTHORIZED));
        assert_eq!(check_headers(&[&format!("Bearer {VIEW_SECRET}")]), Err(StatusCode::FORBIDDEN));
    }
}
