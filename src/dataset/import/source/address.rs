//! The address of a server outside of the hive, as people write it.

use std::fmt;

use hive_redis::client::Endpoint;

const PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

/// Where a server outside of the hive is. Contains no password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldAddress {
    /// The server, or a Sentinel that knows it.
    pub endpoint: Endpoint,
    /// The name under which Sentinel knows the master; `None`: `endpoint` is the server.
    pub master_name: Option<String>,
    /// The ACL user; `None`: the default one.
    pub username: Option<String>,
    /// `rediss`
    pub tls: bool,
}

impl OldAddress {
    /// Reads `redis://[USER@]HOST[:PORT]`, or `redis+sentinel://HOST[:PORT]/NAME`; with `rediss` for TLS.
    ///
    /// # Errors
    ///
    /// What is wrong, and how to write it. Contains no part of a password.
    pub fn parse(text: &str) -> Result<OldAddress, String> {
        let usual = "write redis://HOST:PORT";
        let (scheme, rest) = text.trim().split_once("://").ok_or(usual)?;
        let (tls, sentinel) = match scheme {
            "redis" => (false, false),
            "rediss" => (true, false),
            "redis+sentinel" => (false, true),
            "rediss+sentinel" => (true, true),
            _ => return Err(format!("{scheme}:// is unknown: {usual}")),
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
        let (place, path) = rest.split_once('/').unwrap_or((rest, ""));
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
        let usual_port = if sentinel { SENTINEL_PORT } else { PORT };
        let endpoint = endpoint(place, usual_port).ok_or(usual)?;
        let username = Some(user).filter(|user| !user.is_empty()).map(str::to_owned);
        Ok(OldAddress { endpoint, master_name, username, tls })
    }
}

fn endpoint(place: &str, usual_port: u16) -> Option<Endpoint> {
    let (host, port) = match place.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => place.find(':').map_or((place, ""), |at| place.split_at(at)),
    };
    let port = match port.strip_prefix(':') {
        Some(port) => port.parse().ok()?,
        None if port.is_empty() => usual_port,
        None => return None,
    };
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    let named = !host.is_empty() && host.chars().all(plain);
    named.then(|| Endpoint { host: host.to_owned(), port })
}

impl OldAddress {
    /// The address with the name of the user, as [`OldAddress::parse`] reads it.
    pub fn with_user(&self) -> String {
        let text = self.to_string();
        match &self.username {
            Some(user) => text.replacen("://", &format!("://{user}@"), 1),
            None => text,
        }
    }
}

impl fmt::Display for OldAddress {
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
        for (text, shown) in [
            ("redis://old", "redis://old:6379"),
            ("redis://app@old:7000/0", "redis://old:7000"),
            ("rediss://[fd00::1]", "rediss://[fd00::1]:6379"),
            (" redis://10.0.0.1:1/ ", "redis://10.0.0.1:1"),
            ("redis+sentinel://watch/mymaster", "redis+sentinel://watch:26379/mymaster"),
        ] {
            let read = OldAddress::parse(text).map(|address| address.to_string());
            assert_eq!(read.as_deref(), Ok(shown), "{text}");
        }
        let read = OldAddress::parse("redis://app@old").expect("an address");
        assert_eq!(read.username.as_deref(), Some("app"));
        assert_eq!(OldAddress::parse(&read.with_user()), Ok(read));
    }

    #[test]
    fn a_wrong_address_is_refused_with_the_right_form_and_without_a_password() {
        for (text, cure) in [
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
            let why = OldAddress::parse(text).expect_err(text);
            assert!(why.contains(cure) && !why.contains("ter2"), "{text}: {why}");
        }
    }
}
