//! The flags for TLS to Redis, which depend on each other.

use std::path::PathBuf;

use hive_redis::client::TlsFiles;

use crate::Outside;
use crate::flags::Flags;
use crate::read::FlagReader;

pub(super) fn parse_redis_tls(
    reader: &mut FlagReader<'_>,
    flags: &Flags,
    outside: &Outside,
) -> Option<TlsFiles> {
    let tls_flags = [
        ("--redis-ca", &flags.redis_ca),
        ("--redis-cert", &flags.redis_cert),
        ("--redis-key", &flags.redis_key),
        ("--redis-tls-server-name", &flags.redis_tls_server_name),
    ];
    let [ca, cert, key, server_name] = tls_flags
        .map(|(flag, text)| (flag, reader.optional(flag, text.as_ref()).map(str::to_owned)));
    if !reader.boolean("--redis-tls", flags.redis_tls.as_ref()) {
        for (flag, _) in [ca, cert, key, server_name].iter().filter(|(_, text)| text.is_some()) {
            reader.warnings.push(format!("{flag} is not used without --redis-tls"));
        }
        return None;
    }
    for (flag, problem) in &outside.redis_tls {
        reader.add_error(flag, problem.clone());
    }
    if ca.1.is_none() {
        reader.add_error(
            "--redis-ca",
            "TLS needs the CA that signed the certificates of Redis (PEM)",
        );
    }
    let pair = match (cert.1, key.1) {
        (Some(cert), Some(key)) => Some((PathBuf::from(cert), PathBuf::from(key))),
        (Some(_), None) => {
            reader.add_error("--redis-key", "--redis-cert needs its key");
            None
        }
        (None, Some(_)) => {
            reader.add_error("--redis-cert", "--redis-key needs its certificate");
            None
        }
        (None, None) => None,
    };
    Some(TlsFiles { ca: PathBuf::from(ca.1?), pair, server_name: server_name.1 })
}
