//! `--members` and `--member-name`: which nodes count for `--quorum`.

use hive_election::{Member, Place};

use crate::flags::Flags;
use crate::read::FlagReader;
use crate::{Config, Outside};

/// Nodes send each other the whole list.
const MAX_MEMBERS: usize = 64;
/// The longest name of a pod or of a machine in Kubernetes.
const MAX_KUBERNETES_NAME_LEN: usize = 253;
const MEMBER_NAME_RULES: &str = "give 1 to 64 letters, digits, dots, dashes or underscores";

/// `--members`, sorted by name.
pub(super) fn parse_members(reader: &mut FlagReader<'_>, flags: &Flags) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for entry in flags.members.iter().map(|entry| entry.trim()).filter(|entry| !entry.is_empty()) {
        let (name, witness) = match entry.strip_suffix(":witness") {
            Some(name) => (name.to_ascii_lowercase(), true),
            None => (entry.to_ascii_lowercase(), false),
        };
        let problem = if name.contains(':') {
            format!("'{entry}': the only mark is :witness, for a node without a Redis")
        } else if !is_member_name(&name) {
            format!("'{entry}' is no name of a node: {MEMBER_NAME_RULES}")
        } else if members.iter().any(|member| member.name == name) {
            format!("{name} is listed twice: each node needs its own name")
        } else {
            members.push(Member { name, witness });
            continue;
        };
        reader.add_error("--members", problem);
    }
    if members.len() > MAX_MEMBERS {
        reader.add_error(
            "--members",
            format!("{} are too many: at most {MAX_MEMBERS}", members.len()),
        );
    }
    members.sort_unstable();
    members
}

/// `--member-name`, else `--pod-name`, else the host name; empty if none can be used.
pub(super) fn parse_member_name(
    reader: &mut FlagReader<'_>,
    flags: &Flags,
    outside: &Outside,
) -> String {
    let explicit = reader.optional("--member-name", flags.member_name.as_ref());
    if let Some(name) = explicit.filter(|name| !is_member_name(name)) {
        reader.add_error(
            "--member-name",
            format!("'{name}' is no name of a node: {MEMBER_NAME_RULES}"),
        );
    }
    let pod =
        reader.optional("--pod-name", flags.pod_name.as_ref()).filter(|name| is_member_name(name));
    let host = outside.host_name.as_deref().map(str::trim);
    let name = explicit.or(pod).or(host).filter(|name| is_member_name(name)).unwrap_or_default();
    name.to_ascii_lowercase()
}

/// `--pod-name` and `--machine-name`
pub(super) fn parse_place(reader: &mut FlagReader<'_>, flags: &Flags) -> Place {
    let mut name = |flag, value: &Option<String>| {
        let name = reader.optional(flag, value.as_ref()).unwrap_or_default().to_owned();
        if name.len() > MAX_KUBERNETES_NAME_LEN || !name.chars().all(is_name_char) {
            let rules = "letters, digits, dots, dashes or underscores";
            reader.add_error(
                flag,
                format!("'{name}': give at most {MAX_KUBERNETES_NAME_LEN} {rules}"),
            );
        }
        name
    };
    Place {
        pod: name("--pod-name", &flags.pod_name),
        machine: name("--machine-name", &flags.machine_name),
    }
}

fn is_member_name(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.chars().all(is_name_char)
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || ".-_".contains(c)
}

/// `--sync-replicas` beside the list: every election has to know which copies there are.
fn validate_sync_replicas(reader: &mut FlagReader<'_>, config: &Config) {
    let (replicas, flag) = (config.sync_replicas as usize, "--sync-replicas");
    if config.sync_reads && (replicas == 0 || config.quorum < 2) {
        reader
            .add_error("--sync-reads", "it needs --sync-replicas 1 or more, and --quorum above 1");
    }
    if replicas == 0 || reader.errors.iter().any(|error| [flag, "--members"].contains(&error.flag))
    {
        return;
    }
    let data_members = config.members.iter().filter(|member| !member.witness).count();
    if data_members == 0 {
        reader.add_error(
            flag,
            "it needs --members: the names of all nodes, and --quorum more than half of them",
        );
    } else if replicas >= data_members {
        let max = data_members - 1;
        let problem = format!("only {data_members} --members have a Redis: give at most {max}");
        reader.add_error(flag, problem);
    }
    if config.announces_master() {
        reader.warnings.push(String::from(
            "--sentinel-announce master: these clients connect to Redis directly, and their writes are \
             acknowledged without --sync-replicas",
        ));
    }
}

/// Checks the list against the other flags, unless the list itself has an error.
pub(super) fn validate_members(reader: &mut FlagReader<'_>, config: &Config) {
    validate_sync_replicas(reader, config);
    let related_flags = ["--members", "--member-name", "--quorum", "--witness"];
    if config.members.is_empty()
        || reader.errors.iter().any(|error| related_flags.contains(&error.flag))
    {
        return;
    }
    let (total, quorum, name) = (config.members.len(), config.quorum as usize, &config.member_name);
    let majority = total / 2 + 1;
    if quorum < majority {
        let problem =
            format!("{quorum} is not more than half of the {total} --members: give {majority}");
        reader.add_error("--quorum", problem);
    } else if quorum > total {
        let problem = format!("{quorum} is more than the {total} --members: give {majority}");
        reader.add_error("--quorum", problem);
    }
    match config.members.iter().find(|member| member.name == *name) {
        _ if name.is_empty() => {
            reader.add_error("--member-name", "this machine has no host name: give the node's name");
        }
        Some(member) if member.witness && !config.witness => reader.add_error(
            "--members",
            format!("{name}, this node, is marked as a witness: give it --witness, or take the mark away"),
        ),
        Some(member) if !member.witness && config.witness => reader.add_error(
            "--members",
            format!("{name}, this node, is a witness: write {name}:witness, or leave out --witness"),
        ),
        Some(_) => {}
        None => reader.warnings.push(format!(
            "--members: {name}, this node, is not listed: it follows and copies, and does not count for \
             --quorum"
        )),
    }
}
