//! Which Redis can load the copies of which other one. An older server refuses the format of a
//! newer one, discards its data, and asks for a copy again at once.

use hive_election::Version;

use crate::info::RedisInfo;
use crate::rdb;

/// The newest format in this table. An unknown version may have a newer one.
const NEWEST_RDB_VERSION: u32 = 14;

/// The highest format version that a server writes and reads; `None`: this version is too new to be known here.
fn max_rdb_version(version: Version, valkey: bool) -> Option<u32> {
    Some(match (valkey, version.major, version.minor) {
        // Valkey writes this format for replicas that do not announce a newer one, and reads no
        // newer format of Redis.
        (true, ..) => 11,
        (false, ..7, _) => 9,
        (false, 7, 0 | 1) => 10,
        (false, 7, 2 | 3) => 11,
        (false, 7, _) | (false, 8, ..=5) => 12,
        (false, 8, 6 | 7) => 13,
        (false, 8, 8 | 9) => NEWEST_RDB_VERSION,
        (false, ..) => return None,
    })
}

/// Whether this server can read a file. An unknown version is believed to.
pub fn can_read_file(server: Version, valkey: bool, file: rdb::RdbVersion) -> bool {
    match file {
        rdb::RdbVersion::Redis(version) => {
            max_rdb_version(server, valkey).is_none_or(|newest| version <= newest)
        }
        // Valkey writes this format since version 9.
        rdb::RdbVersion::Valkey(_) => valkey && server.major >= 9,
    }
}

/// Whether `replica` can load the copies of `master`, as far as it is known.
pub fn can_load_from(replica: &RedisInfo, master: &RedisInfo) -> bool {
    is_rdb_compatible(rdb_version_of(replica), rdb_version_of(master))
}

fn rdb_version_of(info: &RedisInfo) -> Option<u32> {
    max_rdb_version(info.replication.version, info.valkey)
}

fn is_rdb_compatible(replica: Option<u32>, master: Option<u32>) -> bool {
    master.unwrap_or(NEWEST_RDB_VERSION) <= replica.unwrap_or(u32::MAX)
}

/// Whether the format is the likely reason if `replica` fails to load the copies of `master`: that one is newer, and its format
/// is not known here.
pub(crate) fn may_be_too_old(replica: &RedisInfo, master: &RedisInfo) -> bool {
    rdb_version_of(master).is_none() && replica.replication.version < master.replication.version
}

/// Product and version of the server.
pub fn server_label(info: &RedisInfo) -> String {
    let product = if info.valkey { "Valkey" } else { "Redis" };
    format!("{product} {}", info.replication.version)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As real servers did it: master, replica, and whether the copy was loaded.
    #[test]
    fn an_older_server_does_not_load_the_copy_of_a_newer_one() {
        let server = |valkey: bool, major, minor| {
            max_rdb_version(Version { major, minor, patch: 0 }, valkey)
        };
        let (redis, valkey) = (false, true);
        for (master, replica, can_load) in [
            (server(redis, 8, 2), server(redis, 7, 0), false),
            (server(redis, 8, 2), server(valkey, 9, 1), false),
            (server(redis, 8, 2), server(valkey, 8, 1), false),
            (server(valkey, 9, 1), server(redis, 7, 0), false),
            (server(valkey, 8, 1), server(redis, 7, 0), false),
            (server(redis, 7, 0), server(redis, 6, 2), false),
            (server(redis, 8, 4), server(redis, 8, 2), true),
            (server(redis, 8, 6), server(redis, 8, 4), false),
            (server(redis, 8, 8), server(redis, 8, 6), false),
            (server(valkey, 9, 1), server(valkey, 8, 1), true),
            (server(valkey, 9, 1), server(redis, 8, 2), true),
            (server(redis, 7, 0), server(redis, 8, 2), true),
            (server(redis, 7, 0), server(valkey, 9, 1), true),
        ] {
            assert_eq!(is_rdb_compatible(replica, master), can_load, "{master:?} {replica:?}");
        }
        let unknown = server(redis, 99, 0);
        assert!(
            is_rdb_compatible(unknown, unknown) && is_rdb_compatible(unknown, server(redis, 8, 8))
        );
        assert!(is_rdb_compatible(server(redis, 8, 8), unknown), "its format may be the same");
        assert!(
            !is_rdb_compatible(server(redis, 8, 6), unknown)
                && !is_rdb_compatible(server(valkey, 9, 1), unknown)
        );
    }
}
