//! The commands of each action.

use hive_redis::client::RedisAccess;
use secrecy::ExposeSecret;

use super::{ENDPOINT_TYPE, FSYNC, NO_FAILOVER, RESIZE_MARKER};
use crate::report::{MigrationSide, Redirects};
use crate::rules::{Action, FailoverReason};
use crate::settings::NodeSettings;
use crate::slots::Slots;

pub(super) fn commands(
    action: &Action,
    settings: &NodeSettings,
    access: &RedisAccess,
) -> Vec<Vec<String>> {
    let NodeSettings { cluster, side_port, shard, .. } = settings;
    let words = |text: &str| -> Vec<String> { text.split_whitespace().map(Into::into).collect() };
    let port_setting = if cluster.access.tls.is_some() { "tls-port" } else { "port" };
    let port = cluster.redis_port;
    let lines = match action {
        Action::Meet { ip, .. } => {
            format!("CLUSTER MEET {ip} {port} {}", cluster.name.bus_port())
        }
        Action::SetElectable(true) => format!("CONFIG SET {NO_FAILOVER} no"),
        Action::SetElectable(false) => format!("CONFIG SET {NO_FAILOVER} yes"),
        Action::SetRedirects(Redirects::Names) => format!("CONFIG SET {ENDPOINT_TYPE} hostname"),
        Action::SetRedirects(Redirects::Addresses) => format!("CONFIG SET {ENDPOINT_TYPE} ip"),
        Action::SetFsyncAlways(true) => {
            format!("CONFIG SET {FSYNC} always {}", RESIZE_MARKER.join(" "))
        }
        Action::SetFsyncAlways(false) => {
            format!("CONFIG SET {FSYNC} everysec {} 1", RESIZE_MARKER[0])
        }
        Action::Close => format!(
            "CONFIG SET {port_setting} {side_port} {NO_FAILOVER} yes\nCLIENT KILL TYPE normal"
        ),
        Action::Record(_) | Action::Rescue | Action::CopyLibraries(_) => String::new(),
        Action::DismissSource(source) => {
            format!("ACL DELUSER {}", cluster.name.replication_user(*source))
        }
        Action::Release(slots) => format!("CLUSTER DELSLOTSRANGE {}", ranges(slots)),
        Action::Follow { master, discard, .. } => {
            format!("{}CLUSTER REPLICATE {master}", if *discard { "FLUSHALL ASYNC\n" } else { "" })
        }
        Action::OpenAsMaster { .. } | Action::OpenAsReplica => {
            format!("CONFIG SET {port_setting} {port}")
        }
        Action::Claim { add, release, .. } => {
            let change = |command, slots: &Slots| match slots.is_empty() {
                true => String::new(),
                false => format!("CLUSTER {command} {}\n", ranges(slots)),
            };
            change("DELSLOTSRANGE", release) + "CLUSTER BUMPEPOCH\n" + &change("ADDSLOTSRANGE", add)
        }
        Action::Failover(FailoverReason::MasterDead) => "CLUSTER FAILOVER FORCE".to_owned(),
        Action::Failover(FailoverReason::NoVote | FailoverReason::HalfSilent) => {
            "CLUSTER FAILOVER TAKEOVER".to_owned()
        }
        Action::Failover(_) => "CLUSTER FAILOVER".to_owned(),
        Action::Forget(id) => format!("CLUSTER FORGET {id}"),
        Action::AdmitSource(source) => {
            // Valkey sends slots as the replication user of the source, which must not be able
            // to copy this shard.
            let user = cluster.name.replication_user(*source);
            let mut command = words(&format!("ACL SETUSER {user} on ~* &* +@all -psync -sync"));
            let passwords = access.passwords();
            command.extend(passwords.iter().map(|it| format!(">{}", it.expose_secret())));
            command.extend(passwords.is_empty().then(|| "nopass".to_owned()));
            return vec![command];
        }
        Action::MoveSlots { slots, to, .. } if to.shard() == *shard => {
            format!("CLUSTER MIGRATION IMPORT {}", ranges(slots))
        }
        Action::MoveSlots { slots, to, .. } => {
            format!("CLUSTER MIGRATESLOTS SLOTSRANGE {} NODE {to}", ranges(slots))
        }
        Action::CancelMove(MigrationSide::Source, _) => "CLUSTER CANCELSLOTMIGRATIONS".to_owned(),
        Action::CancelMove(MigrationSide::Target, _) => "CLUSTER MIGRATION CANCEL ALL".to_owned(),
    };
    lines.lines().map(words).collect()
}

fn ranges(slots: &Slots) -> String {
    slots.ranges().map(|(first, last)| format!("{first} {last} ")).collect()
}
