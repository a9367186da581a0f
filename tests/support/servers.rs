//! Finds the servers of `tests/servers.txt` by their roles or names.
//!
//! - `HIVE_TEST_REDIS_SERVER` replaces the charts' defaults. It is a name or a path.
//! - `HIVE_TEST_SERVERS` lists the names or roles of [`tested_servers`], with commas between them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::files::repo_root;
use crate::prerequisites::{installed, skip};
use crate::process::run_for_stdout;

/// The servers that have this role or name, in the order of the table.
pub fn server_names(wanted: &str) -> Vec<&'static str> {
    static TABLE: LazyLock<String> = LazyLock::new(|| {
        std::fs::read_to_string(repo_root().join("tests/servers.txt")).expect("the table")
    });
    let name_if_wanted = |row: &'static str| {
        let mut columns = row.split_whitespace();
        let (name, roles) = (columns.next()?, columns.nth(1)?);
        (name == wanted || roles.split(',').any(|role| role == wanted)).then_some(name)
    };
    TABLE.lines().filter(|row| !row.starts_with('#')).filter_map(name_if_wanted).collect()
}

/// The program of the one server with this role or name, or why it is missing.
pub fn server_path(wanted: &str) -> Result<PathBuf, String> {
    let chosen = std::env::var("HIVE_TEST_REDIS_SERVER").ok();
    let wanted =
        chosen.as_deref().filter(|_| ["hive", "cluster"].contains(&wanted)).unwrap_or(wanted);
    if wanted.contains('/') {
        return Ok(repo_root().join(wanted));
    }
    let [name] = server_names(wanted)[..] else {
        panic!("tests/servers.txt has no single {wanted}")
    };
    installed("servers", name)
}

/// Like [`server_path`], but skips the test if the server is missing.
pub fn find_server(wanted: &str) -> Option<PathBuf> {
    server_path(wanted).map_err(skip).ok()
}

/// The server for tests that need any one.
pub fn find_redis() -> Option<PathBuf> {
    find_server("hive")
}

/// The names and programs with which a test that depends on the server is repeated. In the gate
/// these are the defaults of the two charts.
pub fn tested_servers() -> impl Iterator<Item = (&'static str, PathBuf)> {
    let wanted = std::env::var("HIVE_TEST_SERVERS").unwrap_or_else(|_| "hive,cluster".to_owned());
    let names: Vec<_> = wanted.split(',').flat_map(server_names).collect();
    assert!(!names.is_empty(), "HIVE_TEST_SERVERS: tests/servers.txt has no {wanted}");
    names.into_iter().filter_map(|name| {
        // This line tells which server has failed the test.
        println!("with {name}");
        Some((name, find_server(name)?))
    })
}

/// Those of the [`tested_servers`] that support volumes and Redis Cluster.
pub fn servers_with_volumes() -> impl Iterator<Item = (&'static str, PathBuf)> {
    tested_servers().filter(|(_, binary)| major_version(binary) >= 7)
}

/// "Redis" or "Valkey", and the major and minor version.
pub fn product_and_version(server: &Path) -> (String, [u32; 2]) {
    let text = run_for_stdout(Command::new(server).arg("--version"), b"");
    let (product, version) = text.split_once(" v=").expect(&text);
    let number = |index| version.split('.').nth(index)?.parse().ok();
    (product.replace(" server", ""), [0, 1].map(|index| number(index).expect(&text)))
}

pub fn major_version(server: &Path) -> u32 {
    product_and_version(server).1[0]
}

/// Makes a test of each function, which is called with the program of each of the
/// [`tested_servers`].
#[macro_export]
macro_rules! on_every_server {
    ($($test:ident),* $(,)?) => {
        mod every_server {
            $(
                #[test]
                fn $test() {
                    $crate::servers::tested_servers().for_each(|(_, binary)| super::$test(&binary));
                }
            )*
        }
    };
}
pub use on_every_server;
