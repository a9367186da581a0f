//! `SENTINEL` and its subcommands.

use hive_resp::ReplyWriter;

use crate::commands::SentinelCommand;
use crate::fields;
use crate::fields::InstanceFields;
use crate::session::SentinelSession;
use crate::topology::TopologyMaster;

const NO_SUCH_MASTER: &str = "ERR No such master with that name";

/// `SENTINEL ...`
pub(super) fn handle_sentinel(
    session: &mut SentinelSession,
    args: &[Vec<u8>],
    reply: &mut ReplyWriter<'_>,
) {
    session.handle_subcommand("sentinel", SENTINEL_SUBCOMMANDS, args, reply);
}

/// The most frequent ones come first.
const SENTINEL_SUBCOMMANDS: &[SentinelCommand] = &[
    SentinelCommand::new("get-master-addr-by-name", 3, handle_get_master_addr),
    SentinelCommand::new("masters", 2, handle_masters),
    SentinelCommand::new("master", 3, handle_master),
    SentinelCommand::new("replicas", 3, handle_replicas),
    SentinelCommand::new("slaves", 3, handle_replicas),
    SentinelCommand::new("sentinels", 3, handle_sentinels),
    SentinelCommand::new("ckquorum", 3, handle_ckquorum),
    SentinelCommand::new("myid", 2, |s, _, r| r.bulk(&s.shared.settings.id)),
    SentinelCommand::new("pending-scripts", 2, |_, _, r| r.array(0)),
    SentinelCommand::new("info-cache", -3, |_, _, r| r.array(0)),
    SentinelCommand::new("help", 2, handle_help),
    SentinelCommand::new("failover", -2, |_, _, r| {
        reply_unsupported(r, "use `redis-hive switchover [--to IP]`")
    }),
    SentinelCommand::new("set", -2, |_, _, r| reply_unsupported(r, USE_FLAGS_HINT)),
    SentinelCommand::new("config", -2, |_, _, r| reply_unsupported(r, USE_FLAGS_HINT)),
    SentinelCommand::new("monitor", -2, |_, _, r| reply_unsupported(r, ONE_MASTER_HINT)),
    SentinelCommand::new("remove", -2, |_, _, r| reply_unsupported(r, ONE_MASTER_HINT)),
    SentinelCommand::new("reset", -2, |_, _, r| {
        reply_unsupported(
            r,
            "nodes that leave DNS are removed automatically; `redis-hive status` lists all nodes",
        );
    }),
    SentinelCommand::new("flushconfig", -2, |_, _, r| {
        reply_unsupported(r, "redis-hive stores no configuration on disk")
    }),
    SentinelCommand::new("simulate-failure", -2, |_, _, r| {
        reply_unsupported(r, "use `redis-hive dev` to test failures");
    }),
    SentinelCommand::new("is-master-down-by-addr", -2, |_, _, r| {
        reply_unsupported(r, "nodes vote in their own protocol; see SENTINEL MASTERS");
    }),
    SentinelCommand::new("debug", -2, |_, _, r| reply_unsupported(r, USE_FLAGS_HINT)),
];

const USE_FLAGS_HINT: &str =
    "settings are flags of `redis-hive run`; `redis-hive check` tests them";
const ONE_MASTER_HINT: &str =
    "a hive has one master, which it finds itself; --sentinel-name sets its name";

fn reply_unsupported(reply: &mut ReplyWriter<'_>, hint: &str) {
    reply.error(&format!("ERR redis-hive cannot be controlled through Sentinel commands: {hint}"));
}

fn is_master_name(session: &SentinelSession, name: &[u8]) -> bool {
    session.shared.settings.name.as_bytes() == name
}

/// `GET-MASTER-ADDR-BY-NAME`
fn handle_get_master_addr(
    session: &mut SentinelSession,
    args: &[Vec<u8>],
    reply: &mut ReplyWriter<'_>,
) {
    let topology = session.topology();
    match topology.reachable_master().filter(|_| is_master_name(session, &args[0])) {
        Some(TopologyMaster { instance: node, .. }) => {
            reply.array(2);
            reply.bulk(node.addr.ip().to_string());
            reply.bulk(node.addr.port().to_string());
        }
        None => reply.null_array(),
    }
}

fn handle_masters(session: &mut SentinelSession, _: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    let topology = session.topology();
    reply.array(usize::from(topology.master.is_some()));
    if let Some(master) = &topology.master {
        write_fields(&fields::master_fields(&session.shared.settings, &topology, master), reply);
    }
}

fn handle_master(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    let topology = session.topology();
    match topology.master.as_ref().filter(|_| is_master_name(session, &args[0])) {
        Some(master) => {
            write_fields(
                &fields::master_fields(&session.shared.settings, &topology, master),
                reply,
            );
        }
        None => reply.error(NO_SUCH_MASTER),
    }
}

fn handle_replicas(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    if !is_master_name(session, &args[0]) {
        return reply.error(NO_SUCH_MASTER);
    }
    let topology = session.topology();
    reply.array(topology.replicas.len());
    for replica in &topology.replicas {
        write_fields(&fields::replica_fields(&session.shared.settings, &topology, replica), reply);
    }
}

/// `SENTINELS`
fn handle_sentinels(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    if !is_master_name(session, &args[0]) {
        return reply.error(NO_SUCH_MASTER);
    }
    let topology = session.topology();
    reply.array(topology.sentinels.len());
    for node in &topology.sentinels {
        write_fields(&fields::sentinel_fields(&session.shared.settings, node), reply);
    }
}

/// `CKQUORUM`
fn handle_ckquorum(session: &mut SentinelSession, args: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    if !is_master_name(session, &args[0]) {
        return reply.error(NO_SUCH_MASTER);
    }
    let reachable = session.topology().reachable_sentinels();
    if reachable >= session.shared.settings.quorum as usize {
        reply.simple(&format!(
            "OK {reachable} usable Sentinels. Quorum and failover authorization can be reached"
        ));
    } else {
        reply.error(&format!(
            "NOQUORUM {reachable} usable Sentinels. Not enough available Sentinels to reach the \
             specified quorum for this master"
        ));
    }
}

fn handle_help(_: &mut SentinelSession, _: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
    reply.array(SENTINEL_SUBCOMMANDS.len() + 1);
    reply.simple(
        "SENTINEL <subcommand> of redis-hive; subcommands that would change something are refused:",
    );
    SENTINEL_SUBCOMMANDS
        .iter()
        .for_each(|subcommand| reply.simple(&subcommand.name.to_uppercase()));
}

fn write_fields(fields: &InstanceFields, reply: &mut ReplyWriter<'_>) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name);
        reply.bulk(value);
    }
}
