//! Each problem that a hive reports is one of a cluster too, or this list says why not. A new
//! problem does not compile until it is listed.

use hive_status::problem::Code;
use hive_test_support::files::repo_root;

use crate::harness::{Cluster, VOLUMES, options};

/// A part of the source that reports it in a cluster, or the reason why none does.
fn in_cluster(code: Code) -> Result<&'static str, &'static str> {
    use Code::*;
    match code {
        NoLeader | MasterSilent | CannotLead => Ok("slots take NO writes"),
        NoLease | NoQuorum => Ok("without a majority no master takes writes"),
        WaitsForDisks | WaitsForNode | NoCopies => Ok("any may have the best copy"),
        MasterRefuses | MisConf | DiskFails => Ok("refuses writes with MISCONF"),
        NoReplicas => Ok("refuses writes with NOREPLICAS"),
        MemoryFull => Ok("refuses writes with OOM"),
        OtherHistory | LineageConflict => Ok("so it stays apart"),
        RedisLogin | RedisRelogin => Ok("Redis refuses the sidecar"),
        RedisTls => Ok("TLS to Redis fails"),
        RedisOld => Ok("this Redis is too old"),
        RedisCluster => Ok("Redis is not in cluster mode"),
        RedisUnusable | SettingUnknown => Ok("Redis refuses a command"),
        RedisCannotStart => Ok("Code::RedisCannotStart"),
        DataNotLoaded => Ok("load.examine("),
        LoadIncomplete => Ok("Code::LoadIncomplete"),
        ReplayDenied => Ok("Code::ReplayDenied"),
        UnsafeSetting => Ok("Code::UnsafeSetting"),
        RedisAbsent => Ok("Redis does not run"),
        RedisUnreachable | RedisHangs | RedisCloses | RedisBusy | RedisFull | RedisSilent => {
            Ok("Redis does not answer")
        }
        RedisProtected | RedisClosed => Ok("Redis is in protected mode"),
        RedisBound | RedisIsolated | NodeDeaf | LinkCut => {
            Ok("this node has not met all others yet")
        }
        PeerLogin | CopyRights | MasterAuth => Ok("refuses the password with which this Redis"),
        UsersMissing | UsersFile => Ok("UserSync::problem"),
        PeerRefused => Ok("has another secret"),
        NodeSilent | MemberMissing | MemberTwice | NoCopy | OneCopy => Ok("copies in service"),
        DiskFull => Ok("the volume has no room"),
        RewriteFails => Ok("the last rewrite of the AOF failed"),
        NotRecorded => Ok("the copy cannot be recorded"),
        ResyncFails | CopyFormat | CopyEnds | SyncQueued | DataFlushed => {
            Ok("the sync with the master is not complete")
        }
        CopyBehind | CopyLags => Ok("this replica lacks recent writes"),
        Stopping => Ok("the node stops"),
        SameMachine => Ok("the death of the machine"),
        NoBootFence | MissingFlag => Ok("start Redis with the start-redis.sh"),
        RedisOpen => Ok("Redis accepts clients without a login"),
        FileUnusable | CertificateEnds | CertificatesUnread => Ok("credential_problems"),
        SecretFile => Ok("secret_problem"),
        RedisElsewhere | DiskElsewhere | SettingsElsewhere | LoginElsewhere
        | SecretFileElsewhere => Ok("&report.warning"),

        ClientsRefused | ClientsHeld => Err("clients connect to Redis, not to the sidecar"),
        WritesWait | WritesUnconfirmed | WritesUnrecorded | SyncRights | SyncPending | DiskSlow => {
            Err("no write waits for a replica or a record")
        }
        HandedOver | StandbyBehind | OldServerClosed | Paused => {
            Err("a cluster has no standby site, import or pause")
        }
        MembersConflict | MembersPending | MemberUnlisted | DisksUnranked | NoEpoch
        | StartsSoon | WaitsForMembers | RankedByOffset | MetadataRefused | BusyThreshold
        | SettingRefused => Err("it belongs to the election"),
        RescueBlocks | RescueUnpaused | RescueFails | RescuedWrites | RescuedElsewhere => {
            Err("Cluster starts a full sync by itself, so no copy can be rescued before it")
        }
        OtherBackups | BackupAwaited | BackupFails | BackupAhead | BackupElsewhere => {
            Err("a job writes the backups, and fails by itself")
        }
        SettingsStay | UsersDiffer | Persistent => Err("settings come from the start script alone"),
        NewLoginRefused | OldLoginUsed | LoginEnds => Err("a new password takes a rollout"),
        WaitsForDns | DnsFailing | TooManyAddresses => {
            Err("the tables of Cluster list the nodes too")
        }
        NoSecret => Err("the sidecar does not start without one"),
        ClocksDiffer | VersionsDiffer | ServersDiffer | MemoryShort => {
            Err("reports lack that figure, and no rule depends on it")
        }
        CopySkips => Err("the sidecar does not count the writes that a running replica skips"),
    }
}

#[test]
fn each_problem_of_a_hive_is_reported_in_a_cluster_or_listed() {
    let mut source = String::new();
    let mut paths =
        ["src/cluster", "src/redis/volume/shard_volume.rs"].map(|it| repo_root().join(it)).to_vec();
    while let Some(path) = paths.pop() {
        match std::fs::read_dir(&path) {
            Ok(entries) => paths.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => source += &std::fs::read_to_string(path).unwrap(),
        }
    }
    let texts = Code::entries().iter().filter_map(|entry| in_cluster(entry.code).ok());
    assert_eq!(texts.filter(|text| !source.contains(text)).collect::<Vec<_>>(), [""; 0]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_setting_that_loses_writes_is_a_problem() {
    let Some(options) = options(&[VOLUMES]) else { return };
    let mut cluster = Cluster::formed(options);
    cluster.query::<()>(0, &["CONFIG", "SET", "appendfsync", "no"]).unwrap();
    cluster.wait_for_problem("shard0-0: Redis has `appendfsync no`");
}
