//! The flags for TLS to Redis, which depend on each other.

use std::path::PathBuf;

use hive_redis::client::TlsFiles;

use crate::Outside;
use crate::flags::Flags;
use crate::read::Reader;

pub(super) fn redis_tls(
    read: &mut Reader<'_>,
    flags: &Flags,
    outside: &Outside,
) -> Option<TlsFiles> {
    let given = [
        ("--redis-ca", &flags.redis_ca),
        ("--redis-cert", &flags.redis_cert),
        ("--redis-key", &flags.redis_key),
        ("--redis-tls-server-name", &flags.redis_tls_server_name),
    ];
    let [ca, cert, key, server_name] =
        given.map(|(flag, text)| (flag, read.optional(flag, text.as_ref()).map(str::to_owned)));
    if !read.yes("--redis-tls", flags.redis_tls.as_ref()) {
        for (flag, _) in [ca, cert, key, server_name].iter().filter(|(_, text)| text.is_some()) {
            read.warnings.push(format!("{flag} is not used without --redis-tls"));
        }
        return None;
    }
    for (flag, problem) in &outside.redis_tls {
        read.error(flag, problem.clone());
    }
    if ca.1.is_none() {
        read.error("--redis-ca", "TLS needs the CA that signed the certificates of Redis (PEM)");
    }
    let pair = match (cert.1, key.1) {
        (Some(cert), Some(key)) => Some((PathBuf::from(cert), PathBuf::from(key))),
        (Some(_), None) => {
            read.error("--redis-key", "--redis-cert needs its key");
            None
        }
        (None, Some(_)) => {
            read.error("--redis-cert", "--redis-key needs its certificate");
            None
        }
        (None, None) => None,
    };
    Some(TlsFiles { ca: PathBuf::from(ca.1?), pair, server_name: server_name.1 })
}
