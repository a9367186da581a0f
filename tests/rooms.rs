//! Checks which modules of `src/` use which others, by the names in their source.

#[path = "rooms/names.rs"]
mod names;

use std::path::{Path, PathBuf};

use names::{code, paths, tokens};

/// A room: where it is, and what it may name.
struct Room {
    /// Below `src/`: a directory, or a file with a directory of the same name beside it.
    place: &'static str,
    /// The rooms that it uses. It names no other one.
    uses: &'static [&'static str],
    /// Other paths that may not occur, as they would be written after `use`.
    never: &'static [&'static [&'static str]],
}

/// What only the driver of the election and its messages need.
const MACHINE: [&str; 9] = [
    "crate::election::events",
    "crate::election::frame",
    "crate::election::io",
    "crate::election::Core",
    "crate::election::Frame",
    "crate::election::Message",
    "crate::election::Action",
    "crate::election::Input",
    "crate::election::Clocks",
];

/// Rooms that connect the election with the world. They do not know each other.
const ADAPTERS: [&str; 6] = ["discovery", "http", "peer", "proxy", "redis", "sentinel"];
/// What several rooms need. They know no room above them.
const BELOW: [&str; 7] = ["backup", "client", "dates", "net", "problem", "resp", "secrets"];

/// Every file of `src/` is in one of these.
const ROOMS: &[Room] = &[
    Room {
        place: "election",
        uses: &[],
        never: &[&[
            "tokio",
            "std::net",
            "std::time",
            "std::thread",
            "std::env",
            "std::fs",
            "std::io",
            "tracing",
            "serde",
            "redis",
        ]],
    },
    Room { place: "discovery", uses: &["config", "election", "net"], never: &[&["redis"]] },
    Room { place: "peer", uses: &["election", "net", "secrets"], never: &[&["redis", "hyper"]] },
    Room {
        place: "client",
        uses: &["dates", "election", "net", "problem", "resp", "secrets"],
        never: &[&MACHINE, &["hyper"]],
    },
    Room {
        place: "redis",
        uses: &["backup", "client", "dates", "election", "net", "problem", "resp"],
        never: &[&["hyper"]],
    },
    Room {
        place: "proxy",
        uses: &["election", "net", "resp"],
        never: &[&MACHINE, &["redis", "hyper"]],
    },
    Room { place: "resp", uses: &[], never: &[&["tokio", "redis"]] },
    Room {
        place: "http",
        uses: &["backup", "dates", "election", "net", "problem", "secrets"],
        never: &[&["redis"]],
    },
    Room {
        place: "sentinel",
        uses: &["election", "net", "resp", "secrets"],
        never: &[&MACHINE, &["redis", "hyper"]],
    },
    Room { place: "config", uses: &["backup", "client", "election", "secrets"], never: &[] },
    Room { place: "secrets", uses: &["problem"], never: &[&["redis", "hyper"]] },
    Room { place: "net", uses: &[], never: &[&["redis", "hyper"]] },
    Room { place: "dates", uses: &[], never: &[&["tokio"]] },
    Room { place: "backup", uses: &["dates"], never: &[&["redis", "hyper"]] },
    Room { place: "problem", uses: &[], never: &[&["tokio"]] },
    Room { place: "routes", uses: &["election", "net"], never: &[&MACHINE, &["redis", "hyper"]] },
    Room {
        place: "beside",
        uses: &[
            "config",
            "discovery",
            "election",
            "http",
            "net",
            "proxy",
            "routes",
            "secrets",
            "traffic",
        ],
        never: &[&[
            "redis",
            "hyper",
            "crate::election::frame",
            "crate::election::Core",
            "crate::election::Frame",
            "crate::election::Message",
        ]],
    },
    Room {
        place: "node",
        uses: &[
            "backup",
            "client",
            "config",
            "discovery",
            "election",
            "http",
            "net",
            "peer",
            "problem",
            "proxy",
            "redis",
            "routes",
            "secrets",
            "sentinel",
            "traffic",
        ],
        never: &[],
    },
    Room {
        place: "cli",
        uses: &[
            "backup",
            "beside",
            "client",
            "config",
            "discovery",
            "election",
            "http",
            "net",
            "node",
            "problem",
            "redis",
            "secrets",
        ],
        never: &[],
    },
    Room { place: "traffic", uses: &["http", "proxy"], never: &[&["redis", "hyper"]] },
    Room { place: "main", uses: &["cli"], never: &[] },
    Room { place: "lib", uses: &[], never: &[] },
];

/// The only file that may hold `unsafe`, should it ever exist.
const UNSAFE_ISLAND: &str = "proxy/front/splice.rs";

#[test]
fn no_room_names_what_it_must_not_know() {
    let mut found = Vec::new();
    for (file, text) in sources() {
        let room = room_of(&file)
            .unwrap_or_else(|| panic!("src/{file} belongs to no module that this test knows"));
        found.extend(violations(room, &text).into_iter().map(|what| format!("src/{file}: {what}")));
    }
    assert!(found.is_empty(), "walls are broken:\n{}", found.join("\n"));
}

#[test]
fn what_two_adapters_need_lies_below_them() {
    for room in ROOMS.iter().filter(|room| ADAPTERS.contains(&room.place)) {
        let known =
            |other: &&&str| BELOW.contains(*other) || ["config", "election"].contains(*other);
        let above: Vec<_> = room.uses.iter().filter(|other| !known(other)).collect();
        assert!(above.is_empty(), "{} uses {above:?}", room.place);
    }
    for room in ROOMS.iter().filter(|room| BELOW.contains(&room.place)) {
        let known = |other: &&&str| BELOW.contains(*other) || **other == "election";
        let above: Vec<_> = room.uses.iter().filter(|other| !known(other)).collect();
        assert!(above.is_empty(), "{} uses {above:?}", room.place);
    }
}

/// The two halves of the proxy: connections to the master know of clients only what a guest shows.
#[test]
fn connections_to_the_master_know_clients_only_as_guests() {
    let back = sources().into_iter().filter(|(file, _)| file.starts_with("proxy/back/"));
    let known = |path: &String| {
        !path.starts_with("crate::proxy::front") || path == "crate::proxy::front::Guest"
    };
    for (file, text) in back {
        let strange = paths(&tokens(&code(&text))).into_iter().find(|path| !known(path));
        assert_eq!(strange, None, "src/{file}");
    }
}

/// The other side of that wall: only the back half opens connections, and the rest knows only its interface.
#[test]
fn sessions_get_connections_only_from_the_interface_of_the_back_half() {
    let inside: Vec<_> = sources()
        .iter()
        .filter_map(|(file, _)| file.strip_prefix("proxy/back/")?.split(['/', '.']).next())
        .map(|module| format!("back::{module}::"))
        .collect();
    let strange = |text: &str| {
        paths(&tokens(&code(text))).into_iter().find(|path| {
            let opens =
                ["socket::connect", "TcpStream::connect"].iter().any(|it| path.ends_with(it));
            opens || inside.iter().any(|module| format!("{path}::").contains(module))
        })
    };
    for planted in [
        "use crate::proxy::back::{Own, shared};",
        "use super::back::talk::Talk;",
        "socket::connect(addr)",
    ] {
        assert!(strange(planted).is_some(), "{planted}");
    }
    for (file, text) in sources() {
        // The tests of the sockets connect to listeners of their own.
        let is_exempt = file.starts_with("proxy/back/") || file == "proxy/socket.rs";
        if file.starts_with("proxy/") && !is_exempt {
            assert_eq!(strange(&text), None, "src/{file}");
        }
    }
}

#[test]
fn unsafe_lives_on_its_island_only() {
    for (file, text) in sources() {
        let inside = file == UNSAFE_ISLAND;
        assert!(inside || !has_unsafe(&text), "src/{file} has `unsafe`");
    }
}

/// The checker finds what it is for, however it is written.
#[test]
fn planted_violations_are_found() {
    let room = |place| ROOMS.iter().find(|room| room.place == place).expect(place);
    let planted = [
        ("election", "use std::time::Instant;"),
        ("election", "use std::{net::TcpStream, fmt};"),
        ("election", "let now = std::time::SystemTime::now();"),
        ("election", "use tokio::sync::mpsc;"),
        ("election", "tracing::info!(\"x\");"),
        ("election", "use crate::{election::Epoch, peer};"),
        ("election", "use ::tokio::spawn;"),
        ("discovery", "use crate::proxy::Proxy;"),
        ("discovery", "use super::redis::Info;"),
        ("peer", "use crate::\n    http::Http;"),
        ("peer", "use crate::{\n    election::{Input, NodeId},\n    redis::{self, Redis},\n};"),
        ("redis", "fn f(x: &crate::peer::Peers) {}"),
        ("redis", "use crate::peer as friends;"),
        ("proxy", "use crate::election::Input;"),
        ("proxy", "use crate::election::{Epoch, frame::Frame};"),
        ("proxy", "let c = redis::cmd(\"GET\");"),
        ("proxy", "use redis_hive::peer::Peers;"),
        ("http", "pub use crate::proxy::Counters;"),
        ("http", "extern crate redis;"),
        ("sentinel", "use crate::proxy::Route;"),
        ("sentinel", "use crate::election::{Core, RedisAddr};"),
    ];
    for (place, text) in planted {
        assert!(!violations(room(place), text).is_empty(), "{place}: {text}");
    }
    let fine = [
        ("election", "// tokio and std::time::Instant stay outside\nuse core::time::Duration;"),
        ("election", "/* crate::peer */ let text = \"use tokio::spawn\";"),
        ("election", "use super::types::{Epoch, NodeId};"),
        ("peer", "let redis_addr = peer.redis; self.redis::<u8>();"),
        ("redis", "use crate::election::{Input, RedisView}; use redis::cmd;"),
        ("proxy", "use crate::election::{Epoch, RedisAddr, Route};"),
        ("sentinel", "use crate::election::RedisAddr; let up = node.redis;"),
        ("http", "let redis = &status.redis; let redis: Vec<u8> = redis_of();"),
    ];
    for (place, text) in fine {
        assert_eq!(violations(room(place), text), [""; 0], "{place}: {text}");
    }
    assert!(has_unsafe("fn f() { unsafe { g() } }"));
    assert!(has_unsafe("pub unsafe fn f() {}"));
    assert!(!has_unsafe("#![forbid(unsafe_code)] // unsafe\nlet s = \"unsafe\";"));
}

/// All files of `src/`, by their path below it, with forward slashes.
fn sources() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut waiting: Vec<PathBuf> = vec![root.clone()];
    let mut found = Vec::new();
    while let Some(path) = waiting.pop() {
        if path.is_dir() {
            waiting.extend(
                std::fs::read_dir(&path).expect("src").map(|e| e.expect("an entry").path()),
            );
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let name = path.strip_prefix(&root).expect("below src").to_str().expect("text");
            found.push((name.replace('\\', "/"), std::fs::read_to_string(&path).expect("text")));
        }
    }
    assert!(found.len() > 10, "src/ was found");
    found
}

fn room_of(file: &str) -> Option<&'static Room> {
    let top = file.split('/').next()?;
    let top = top.strip_suffix(".rs").unwrap_or(top);
    ROOMS.iter().find(|room| room.place == top)
}

/// The forbidden paths that occur in a file's code.
fn violations(room: &Room, text: &str) -> Vec<String> {
    let is_at = |path: &str, place: &str| {
        path.strip_prefix(place).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    };
    let strange = |path: &str| {
        let other = |it: &&Room| is_at(path, &format!("crate::{}", it.place));
        let other = ROOMS.iter().find(other).map(|it| it.place);
        other.is_some_and(|other| other != room.place && !room.uses.contains(&other))
    };
    let mut found = paths(&tokens(&code(text)));
    found.retain(|path| {
        strange(path) || room.never.iter().copied().flatten().any(|never| is_at(path, never))
    });
    found.sort();
    found.dedup();
    found
}

fn has_unsafe(text: &str) -> bool {
    tokens(&code(text)).iter().any(|token| token == "unsafe")
}
