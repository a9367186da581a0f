//! The table of commands in `src/proxy/commands.rs`, checked against itself and against the
//! commands of real servers.

use std::borrow::Cow;
use std::collections::BTreeSet;

use hive_proxy::commands;
use hive_proxy::commands::{
    COMMAND_EFFECTS, ChannelKind, CommandEffect, DataAccess, SessionSetting, data_access,
};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::{server_names, tested_servers};

use crate::support::server_commands;

/// Commands that were checked and leave nothing behind in a connection, so the table omits them.
const REVIEWED: &str = include_str!("commands_without_effect.txt");
/// Entries for commands of modules and of Redis Enterprise.
const NOT_ON_TEST_SERVERS: [&str; 3] = ["BZMOVE", "CLIENT MAINT_NOTIFICATIONS", "FT.CURSOR"];
/// These commands, with their subcommands, are only on the servers that are tested on request.
const ONLY_ON_REQUEST: [&str; 6] =
    ["BACKUP", "BLMOVEM", "HIMPORT", "LMOVEM", "SDIFFCARD", "SUNIONCARD"];

fn command_effect(args: &str) -> CommandEffect {
    let mut args = args.split(' ').map(|arg| Cow::from(arg.as_bytes()));
    let first = args.next().unwrap();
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
    // This byte differs from an underscore only in the bit that distinguishes the cases.
    assert_eq!(command_effect("EVAL\u{7f}RO"), CommandEffect::NoEffect);
    assert_eq!(command_effect("CLIENT SOMETHING"), CommandEffect::Pin);
    assert_eq!(command_effect("CLIENT"), CommandEffect::Pin);
    assert_eq!(command_effect("SCRIPT SOMETHING"), CommandEffect::NoEffect);
}

#[test]
fn only_the_known_reads_of_modules_need_no_replica() {
    let access = |name: &str| data_access(name.as_bytes(), || None);
    for name in ["JSON.GET", "ft.search", "FT.CURSOR", "TS.RANGE", "BF.EXISTS"] {
        assert_eq!(access(name), DataAccess::Read, "{name}");
    }
    for name in ["JSON.SET", "FT.ALIASADD", "FT.DICTADD", "CF.COMPACT", "OTHER.GET"] {
        assert_eq!(access(name), DataAccess::Write, "{name}");
    }
}

#[test]
fn the_lists_are_sorted_and_have_no_duplicates() {
    let lines: Vec<&str> = COMMAND_EFFECTS.iter().map(|(name, _)| *name).collect();
    let reviewed: Vec<&str> = REVIEWED.lines().collect();
    for list in [&lines, &reviewed] {
        assert!(list.is_sorted_by(|one, next| one < next), "{list:?}");
    }
    let both: Vec<_> = lines.iter().filter(|name| reviewed.contains(name)).collect();
    assert!(both.is_empty(), "{both:?}");
}

#[test]
fn settings_and_channel_kinds_are_numbered_in_order() {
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

/// A command of a new server may leave state in the connection. If this test fails, read what the
/// command does, and add it to `src/proxy/commands.rs` or to `commands_without_effect.txt`.
#[test]
fn every_command_of_every_server_was_reviewed() {
    let (mut unknown, mut server_command_names) = (BTreeSet::new(), BTreeSet::new());
    let mut servers = 0;
    for (name, binary) in tested_servers() {
        servers += 1;
        for (command, flags) in server_commands(&RedisServer::master(&binary)) {
            let has_entry = COMMAND_EFFECTS.iter().any(|(line, _)| *line == command);
            if !has_entry && !REVIEWED.lines().any(|line| line == command) {
                unknown.insert(format!("{command} ({name}, {flags:?})"));
            }
            assert_flags_match(&command, &flags);
            server_command_names.insert(command);
        }
    }
    assert!(unknown.is_empty(), "these commands are not reviewed: {unknown:#?}");
    if servers == server_names("every").len() {
        let lines = COMMAND_EFFECTS.iter().map(|(name, _)| *name).chain(REVIEWED.lines());
        let lines = lines.filter(|name| !ONLY_ON_REQUEST.iter().any(|it| name.starts_with(it)));
        let gone: Vec<_> = lines.filter(|name| !server_command_names.contains(*name)).collect();
        assert_eq!(gone, NOT_ON_TEST_SERVERS, "entries that no server knows");
    }
}

/// Compares the table with the flags that a server reports for a command.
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
    let mut args = command.split(' ').map(|arg| Cow::from(arg.as_bytes()));
    let access = data_access(&args.next().unwrap(), || args.next());
    assert!(access == DataAccess::Write || !has_flag("write"), "{command} changes data");
    if has_flag("no_auth") && command != "QUIT" {
        assert!(
            matches!(effect, CommandEffect::Set(_) | CommandEffect::Hello | CommandEffect::Reset),
            "{command}"
        );
    }
}
