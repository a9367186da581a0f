//! Stands for the room that the table belongs to.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use commands::{COMMAND_EFFECTS, ChannelKind, CommandEffect, SessionSetting, is_read_only};
use hive_proxy::commands;
use hive_test_support::prerequisites::{SERVER_NAMES, installed_servers};
use hive_test_support::redis_server::RedisServer;

/// Commands that somebody has looked at, and that leave nothing behind in the connection.
const REVIEWED: &str = include_str!("reviewed.txt");
/// Lines for what none of the servers here has: of modules, of Redis Enterprise, since Redis 8.10.
const NOT_ON_TEST_SERVERS: [&str; 6] =
    ["BLMOVEM", "BZMOVE", "CLIENT MAINT_NOTIFICATIONS", "FT.CURSOR", "HIMPORT", "HIMPORT PREPARE"];
fn command_effect(args: &str) -> CommandEffect {
    let mut args = args.split(' ').map(|arg| Cow::from(arg.as_bytes()));
    let first = args.next().expect("a word");
    commands::command_effect(&first, || args.next())
}

#[test]
fn every_table_entry_is_found_in_either_case() {
    for (name, expected) in COMMAND_EFFECTS {
        let mixed: String = name
            .char_indices()
            .map(|(at, c)| if at % 2 == 0 { c.to_ascii_lowercase() } else { c })
            .collect();
        for name in [name.to_string(), name.to_lowercase(), mixed] {
            assert_eq!(command_effect(&name), *expected, "{name}");
            assert_eq!(command_effect(&format!("{name} more")), *expected, "{name}");
        }
    }
}

#[test]
fn commands_without_a_table_entry_have_no_effect() {
    for line in REVIEWED.lines() {
        assert_eq!(command_effect(line), CommandEffect::NoEffect, "{line}");
    }
    for name in
        ["", "G", "GE", "GET", "MULT", "MULTI\r", "XMULTI", "MULTIX", "\u{e9}XEC", "EVALSHA\0RO"]
    {
        assert_eq!(command_effect(name), CommandEffect::NoEffect, "{name}");
    }
    // An underscore is no upper case.
    assert_eq!(command_effect("EVAL\u{7f}RO"), CommandEffect::NoEffect);
    assert_eq!(command_effect("CLIENT SOMETHING"), CommandEffect::Pin);
    assert_eq!(command_effect("CLIENT"), CommandEffect::Pin);
    assert_eq!(command_effect("SCRIPT SOMETHING"), CommandEffect::NoEffect);
}

#[test]
fn the_lists_are_sorted_and_without_doubles() {
    let lines: Vec<&str> = COMMAND_EFFECTS.iter().map(|(name, _)| *name).collect();
    let reviewed: Vec<&str> = REVIEWED.lines().collect();
    for list in [&lines, &reviewed] {
        assert!(list.is_sorted_by(|one, next| one < next), "{list:?}");
    }
    let both: Vec<_> = lines.iter().filter(|name| reviewed.contains(name)).collect();
    assert!(both.is_empty(), "{both:?}");
}

#[test]
fn settings_are_in_order() {
    assert!(SessionSetting::ALL.is_sorted());
    for (number, setting) in SessionSetting::ALL.into_iter().enumerate() {
        assert_eq!(setting as usize, number);
        let prefix = setting.prefix().iter().map(|arg| String::from_utf8_lossy(arg));
        let effect = command_effect(&prefix.collect::<Vec<_>>().join(" "));
        let expected = match setting {
            SessionSetting::Protocol => CommandEffect::Hello,
            SessionSetting::LibName | SessionSetting::LibVer => CommandEffect::SetInfo,
            setting => CommandEffect::Set(setting),
        };
        assert_eq!(effect, expected);
    }
    assert_eq!(
        [ChannelKind::Plain as usize, ChannelKind::Pattern as usize, ChannelKind::Shard as usize],
        [0, 1, 2]
    );
}

/// A command that a new server has may set something in the connection: read what it does, and give
/// it a line in `src/proxy/commands.rs` or in `tests/commands/reviewed.txt`.
#[test]
fn every_command_of_every_server_was_reviewed() {
    let (mut unknown, mut server_command_names) = (BTreeSet::new(), BTreeSet::new());
    let mut servers = 0;
    for (name, binary) in installed_servers() {
        servers += 1;
        for (command, flags) in server_commands(&binary) {
            let has_entry = COMMAND_EFFECTS.iter().any(|(line, _)| *line == command);
            if !has_entry && !REVIEWED.lines().any(|line| line == command) {
                unknown.insert(format!("{command} ({name}, {flags:?})"));
            }
            assert_flags_match(&command, &flags);
            server_command_names.insert(command);
        }
    }
    assert!(unknown.is_empty(), "nobody has looked at {unknown:#?}");
    if servers == SERVER_NAMES.len() {
        let lines = COMMAND_EFFECTS.iter().map(|(name, _)| *name).chain(REVIEWED.lines());
        let gone: Vec<_> = lines.filter(|name| !server_command_names.contains(*name)).collect();
        assert_eq!(gone, NOT_ON_TEST_SERVERS, "no server has these");
    }
}

/// What a server says of a command in general terms is what the table says.
fn assert_flags_match(command: &str, flags: &[String]) {
    let has_flag = |flag: &str| flags.iter().any(|it| it == flag);
    let effect = command_effect(command);
    if has_flag("blocking") {
        assert!(matches!(effect, CommandEffect::Block(_) | CommandEffect::Wait), "{command}");
    }
    if has_flag("pubsub") && !command.starts_with("PUBSUB") && !command.ends_with("PUBLISH") {
        assert!(
            matches!(effect, CommandEffect::Subscribe(_) | CommandEffect::Unsubscribe(_)),
            "{command}"
        );
    }
    let first = command.split(' ').next().unwrap_or_default();
    assert!(!is_read_only(first.as_bytes()) || !has_flag("write"), "{command} changes data");
    if has_flag("no_auth") && command != "QUIT" {
        assert!(
            matches!(effect, CommandEffect::Set(_) | CommandEffect::Hello | CommandEffect::Reset),
            "{command}"
        );
    }
}

/// All commands and subcommands by their names in upper case, with their flags.
fn server_commands(binary: &Path) -> BTreeMap<String, Vec<String>> {
    fn collect_commands(commands: &redis::Value, found: &mut BTreeMap<String, Vec<String>>) {
        let redis::Value::Array(commands) = commands else { return };
        for command in commands {
            let redis::Value::Array(fields) = command else { continue };
            let name: String = redis::from_redis_value_ref(&fields[0]).expect("a name");
            let flags = redis::from_redis_value_ref(&fields[2]).expect("flags");
            found.insert(name.replace('|', " ").to_uppercase(), flags);
            if let Some(subcommands) = fields.get(9) {
                collect_commands(subcommands, found);
            }
        }
    }
    let server = RedisServer::master(binary);
    let mut found = BTreeMap::new();
    collect_commands(&server.query(&["COMMAND"]), &mut found);
    assert!(found.len() > 200, "{} commands", found.len());
    found
}
