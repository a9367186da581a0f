//! `--members` and `--member-name`: which nodes count for `--quorum`.

use hive_election::{Member, Place};

use crate::flags::Flags;
use crate::read::Reader;
use crate::{Config, Outside};

/// Nodes send each other the whole list.
const MEMBERS_MAX: usize = 64;
/// The longest name of a pod or of a machine in Kubernetes.
const PLACE_MAX: usize = 253;
const NAME_RULES: &str = "give 1 to 64 letters, digits, dots, dashes or underscores";

/// `--members`, sorted by name.
pub(super) fn members(read: &mut Reader<'_>, flags: &Flags) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for given in flags.members.iter().map(|given| given.trim()).filter(|given| !given.is_empty()) {
        let (name, witness) = match given.strip_suffix(":witness") {
            Some(name) => (name.to_ascii_lowercase(), true),
            None => (given.to_ascii_lowercase(), false),
        };
        let problem = if name.contains(':') {
            format!("'{given}': the only mark is :witness, for a node without a Redis")
        } else if !is_name(&name) {
            format!("'{given}' is no name of a node: {NAME_RULES}")
        } else if members.iter().any(|member| member.name == name) {
            format!("{name} is listed twice: each node needs its own name")
        } else {
            members.push(Member { name, witness });
            continue;
        };
        read.error("--members", problem);
    }
    if members.len() > MEMBERS_MAX {
        read.error("--members", format!("{} are too many: at most {MEMBERS_MAX}", members.len()));
    }
    members.sort_unstable();
    members
}

/// `--member-name`, else `--pod-name`, else the host name; empty if none can be used.
pub(super) fn own_name(read: &mut Reader<'_>, flags: &Flags, outside: &Outside) -> String {
    let given = read.optional("--member-name", flags.member_name.as_ref());
    if let Some(name) = given.filter(|name| !is_name(name)) {
        read.error("--member-name", format!("'{name}' is no name of a node: {NAME_RULES}"));
    }
    let pod = read.optional("--pod-name", flags.pod_name.as_ref()).filter(|name| is_name(name));
    let host = outside.host_name.as_deref().map(str::trim);
    let name = given.or(pod).or(host).filter(|name| is_name(name)).unwrap_or_default();
    name.to_ascii_lowercase()
}

/// `--pod-name` and `--machine-name`
pub(super) fn place(read: &mut Reader<'_>, flags: &Flags) -> Place {
    let mut name = |flag, given: &Option<String>| {
        let name = read.optional(flag, given.as_ref()).unwrap_or_default().to_owned();
        if name.len() > PLACE_MAX || !name.chars().all(fits) {
            let rules = "letters, digits, dots, dashes or underscores";
            read.error(flag, format!("'{name}': give at most {PLACE_MAX} {rules}"));
        }
        name
    };
    Place {
        pod: name("--pod-name", &flags.pod_name),
        machine: name("--machine-name", &flags.machine_name),
    }
}

fn is_name(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.chars().all(fits)
}

fn fits(c: char) -> bool {
    c.is_ascii_alphanumeric() || ".-_".contains(c)
}

/// `--sync-replicas` beside the list: every election has to know which copies there are.
fn judge_copies(read: &mut Reader<'_>, config: &Config) {
    let (replicas, flag) = (config.sync_replicas as usize, "--sync-replicas");
    if config.sync_reads && (replicas == 0 || config.quorum < 2) {
        read.error("--sync-reads", "it needs --sync-replicas 1 or more, and --quorum above 1");
    }
    if replicas == 0 || read.errors.iter().any(|error| [flag, "--members"].contains(&error.flag)) {
        return;
    }
    let holders = config.members.iter().filter(|member| !member.witness).count();
    if holders == 0 {
        read.error(
            flag,
            "it needs --members: the names of all nodes, and --quorum more than half of them",
        );
    } else if replicas >= holders {
        let most = holders - 1;
        let problem = format!("only {holders} --members have a Redis: give at most {most}");
        read.error(flag, problem);
    }
    if config.announces_master() {
        read.warnings.push(String::from(
            "--sentinel-announce master: these clients connect to Redis directly, and their writes are \
             acknowledged without --sync-replicas",
        ));
    }
}

/// Checks the list against the other flags, unless the list itself has an error.
pub(super) fn judge(read: &mut Reader<'_>, config: &Config) {
    judge_copies(read, config);
    let named = ["--members", "--member-name", "--quorum", "--witness"];
    if config.members.is_empty() || read.errors.iter().any(|error| named.contains(&error.flag)) {
        return;
    }
    let (all, quorum, name) = (config.members.len(), config.quorum as usize, &config.member_name);
    let enough = all / 2 + 1;
    if quorum < enough {
        let problem =
            format!("{quorum} is not more than half of the {all} --members: give {enough}");
        read.error("--quorum", problem);
    } else if quorum > all {
        let problem = format!("{quorum} is more than the {all} --members: give {enough}");
        read.error("--quorum", problem);
    }
    match config.members.iter().find(|member| member.name == *name) {
        _ if name.is_empty() => {
            read.error("--member-name", "this machine has no host name: give the node's name");
        }
        Some(member) if member.witness && !config.witness => read.error(
            "--members",
            format!("{name}, this node, is marked as a witness: give it --witness, or take the mark away"),
        ),
        Some(member) if !member.witness && config.witness => read.error(
            "--members",
            format!("{name}, this node, is a witness: write {name}:witness, or leave out --witness"),
        ),
        Some(_) => {}
        None => read.warnings.push(format!(
            "--members: {name}, this node, is not listed: it follows and copies, and does not count for \
             --quorum"
        )),
    }
}
