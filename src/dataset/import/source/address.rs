//! The address of a server outside of the hive, as people write it.

use std::fmt;

use hive_redis::client::Endpoint;

const DEFAULT_REDIS_PORT: u16 = 6379;
const DEFAULT_SENTINEL_PORT: u16 = 26379;

/// Where a server outside of the hive is. Contains no password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalAddress {
    /// The server, or a Sentinel that knows it.
    pub endpoint: Endpoint,
    /// The name under which Sentinel knows the master; `None`: `endpoint` is the server.
    pub master_name: Option<String>,
    /// The ACL user; `None`: the default one.
    pub username: Option<String>,
    /// `rediss`
    pub tls: bool,
}

impl ExternalAddress {
    /// Reads `redis://[USER@]HOST[:PORT]`, or `redis+sentinel://HOST[:PORT]/NAME`; with `rediss` for TLS.
    ///
    /// # Errors
    ///
    /// What is wrong, and how to write it. Contains no part of a password.
    pub fn parse(text: &str) -> Result<ExternalAddress, String> {
        let usage = "write redis://HOST:PORT";
        let (scheme, rest) = text.trim().split_once("://").ok_or(usage)?;
        let (tls, sentinel) = match scheme {
            "redis" => (false, false),
            "rediss" => (true, false),
            "redis+sentinel" => (false, true),
            "rediss+sentinel" => (true, true),
            _ => return Err(format!("{scheme}:// is unknown: {usage}")),
        };
        let (user, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if user.contains(':') {
            return Err(
                "other users of the machine can read a password in a command: leave it out of the \
                        address, and use --password-file or HIVE_IMPORT_PASSWORD"
                    .to_owned(),
            );
        }
        if user.contains('%') {
            return Err("write the name of the user as it is, without %".to_owned());
        }
        let (host_port, path) = rest.split_once('/').unwrap_or((rest, ""));
        let master_name = match (sentinel, path) {
            (true, "") => {
                return Err(
                    "add the name of the master: redis+sentinel://HOST:PORT/mymaster".to_owned()
                );
            }
            (true, name) => Some(name.to_owned()),
            (false, "" | "0") => None,
            (false, _) => {
                return Err(
                    "all databases are imported: leave out what follows the port".to_owned()
                );
            }
        };
        let default_port = if sentinel { DEFAULT_SENTINEL_PORT } else { DEFAULT_REDIS_PORT };
        let endpoint = parse_endpoint(host_port, default_port).ok_or(usage)?;
        let username = Some(user).filter(|user| !user.is_empty()).map(str::to_owned);
        Ok(ExternalAddress { endpoint, master_name, username, tls })
    }
}

fn parse_endpoint(host_port: &str, default_port: u16) -> Option<Endpoint> {
    let (host, port) = match host_port.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => host_port.find(':').map_or((host_port, ""), |at| host_port.split_at(at)),
    };
    let port = match port.strip_prefix(':') {
        Some(port) => port.parse().ok()?,
        None if port.is_empty() => default_port,
        None => return None,
    };
    let is_host_char = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    let is_valid_host = !host.is_empty() && host.chars().all(is_host_char);
    is_valid_host.then(|| Endpoint { host: host.to_owned(), port })
}

impl ExternalAddress {
    /// The address with the name of the user, as [`ExternalAddress::parse`] reads it.
    pub fn to_string_with_user(&self) -> String {
        let text = self.to_string();
        match &self.username {
            Some(user) => text.replacen("://", &format!("://{user}@"), 1),
            None => text,
        }
    }
}

impl fmt::Display for ExternalAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "rediss" } else { "redis" };
        match &self.master_name {
            None => write!(f, "{scheme}://{}", self.endpoint),
            Some(name) => write!(f, "{scheme}+sentinel://{}/{name}", self.endpoint),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        for (text, expected) in [
            ("redis://old", "redis://old:6379"),
            ("redis://app@old:7000/0", "redis://old:7000"),
            ("rediss://[fd00::1]", "rediss://[fd00::1]:6379"),
            (" redis://10.0.0.1:1/ ", "redis://10.0.0.1:1"),
            ("redis+sentinel://watch/mymaster", "redis+sentinel://watch:26379/mymaster"),
        ] {
            let parsed = ExternalAddress::parse(text).map(|address| address.to_string());
            assert_eq!(parsed.as_deref(), Ok(expected), "{text}");
        }
        let parsed = ExternalAddress::parse("redis://app@old").expect("an address");
        assert_eq!(parsed.username.as_deref(), Some("app"));
        assert_eq!(ExternalAddress::parse(&parsed.to_string_with_user()), Ok(parsed));
    }

    #[test]
    fn a_wrong_address_is_refused_with_the_right_form_and_without_a_password() {
        for (text, advice) in [
            ("old:6379", "redis://HOST:PORT"),
            ("http://old", "redis://HOST:PORT"),
            ("redis://", "redis://HOST:PORT"),
            ("redis://old:x", "redis://HOST:PORT"),
            ("redis://[::1]x", "redis://HOST:PORT"),
            ("redis://o ld", "redis://HOST:PORT"),
            ("redis://old/3", "all databases"),
            ("redis+sentinel://watch", "/mymaster"),
            ("redis://:hunter2@old", "--password-file"),
            ("redis://app:hun@ter2@old:6379", "--password-file"),
        ] {
            let reason = ExternalAddress::parse(text).expect_err(text);
            assert!(reason.contains(advice) && !reason.contains("ter2"), "{text}: {reason}");
        }
    }
}
