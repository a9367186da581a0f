//! The message, the meaning, the advice and the possible causes of every problem of a hive.
//!
//! `redis-hive status`, the web page, `/status`, the metrics and `docs/reference/problems.md` are all
//! made from this table. To add a problem, add a row, and report it with `Problem::new` where it is
//! detected. The module `advice` describes the notation of the steps.

use crate::cluster_problems::with_cluster_problems;
use crate::problem::{ProblemInfo, Severity};

// The steps that several problems share.

const FIND_MISSING_POD: &str = "\
    [kubernetes] Check the Kubernetes node and the pod. If the node is Ready, delete nothing: look for the cause in the events of the pod, and in your NetworkPolicies. If the node is only rebooting, wait:
    $ {kubectl for nodes} get node {machine}
    $ {describe}
    [elsewhere] Find out why {pod} is down, and start it again. If it is running, check that no firewall blocks it:
    $ {describe}";
const REPLACE_MACHINE: &str = "\
    [kubernetes] If the node is NotReady and will not return, confirm in your cloud or server console that it is powered off. Otherwise the old pod could run alongside its replacement, and there could be two masters. Only then take the node out of service and delete it, unless it has been deleted already. Kubernetes recreates its pods in about a minute:
    $ {kubectl for nodes} taint node {machine} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute
    $ {kubectl for nodes} delete node {machine}
    [kubernetes] Only if the new pod stays Pending because its volume was on a local disk of the deleted node, discard that volume. This loses any data that no other pod has, so if any writes are down, try to recover the disk first. The new pod copies the data from the other pods:
    $ {kubectl} delete pvc data-{pod} --wait=false
    $ {restart}
    [elsewhere] If its host is gone for good, first make sure that the host is powered off, because otherwise there could be two masters. Then start Redis and the sidecar on another host, with the same name and settings. This loses any data that only the old host had.";
const RESTORE_QUORUM: &str = "\
    Find the pods that are down, and bring them back. Do not lower `--quorum`, because that allows two masters:
    $ {list}
    If all pods are running, check that no firewall or NetworkPolicy blocks port 6390 between them.";
const MOVE_POD: &str = "\
    [kubernetes] Make sure that another Kubernetes node has room for a pod, because the scheduler then prefers that node. A pod whose volume is on a local disk cannot move.
    [kubernetes] Check that all pods are ready, and that {pod} is not the only pod with its data. Otherwise the next command would stop writes or lose data. Then delete {pod}, so that it is scheduled again:
    $ {restart}
    [elsewhere] While another Redis is in sync with {pod}, move {pod} from {machine} to another host.";
const ENLARGE_VOLUME: &str = "\
    [kubernetes] Enlarge the volume by raising `spec.resources.requests.storage`, if its StorageClass allows that. The volumes of the other pods are probably just as full:
    $ {kubectl} edit pvc data-{pod}
    [elsewhere] Enlarge the disk. The disks of the other pods are probably just as full.
    If you cannot, see what takes up the space. Never delete `appendonlydir`, which holds the current data. `rescued/` holds data that was saved before a full sync, and can include writes that exist nowhere else, so copy it to another disk before you delete it:
    $ {beside redis}du -h {data}";
const REPAIR_DNS: &str = "\
    Read the error of the lookup, and check that `--service` has the right DNS name:
    $ {sidecar log}
    [kubernetes] Check that the DNS servers of Kubernetes are running, and that no NetworkPolicy blocks port 53:
    $ {kubectl for nodes} -n kube-system get pods -l k8s-app=kube-dns";
const ASK_ITS_SIDECAR: &str = "\
    Ask the sidecar of {pod}, which knows the details, and follow its advice:
    $ {redis-hive} status --all";
const ALLOW_CONFIG: &str = "\
    Allow the Redis user of the sidecar to use `CONFIG`, and remove any `rename-command` from {redis config}. The manual has the complete ACL rule for this user.";
const CHECK_PERMISSIONS: &str = "\
    Give the Redis user of the sidecar all the permissions that it needs. The manual has the complete ACL rule.";
const REPAIR_FILE: &str = "\
    Correct the file before any pod restarts, on Kubernetes by updating the Secret that it comes from. The sidecar reads it again by itself.";
const LIST_POLICIES: &str = "\
    [kubernetes] Look for a NetworkPolicy that blocks this traffic:
    $ {kubectl} describe networkpolicy";
const FINISH_ROLLOUT: &str = "\
    Wait for the rollout to finish. If it is stuck, find the pod that is not ready, and repair it:
    $ {list}";
const RESTART_IN_TURN: &str = "\
    Restart the affected pods one at a time, each Redis together with its sidecar, and only while all replicas are in sync. A sidecar that stops hands the role of master to a replica first.";
const KILL_SCRIPT: &str = "\
    If a script does not end, stop it with this command. Redis refuses if the script has already written, and suggests a shutdown instead, which loses whatever is on neither a replica nor a volume:
    $ {redis-cli: SCRIPT KILL}";
const LEAVE_PROTECTED_MODE: &str = "\
    Do not restart this Redis, because it may hold the only copy of the data. If only trusted clients can reach it, turn protected mode off now, and add `--protected-mode no` to its start command once the replicas are in sync:
    $ {redis-cli: CONFIG SET protected-mode no}
    If the network is not trusted, give the user `default` a password instead, with `requirepass` or in the ACL file. Give the sidecars and your applications that password at the same time, or they are locked out.";
const CHECK_BUS: &str = "\
    If all pods are running, check that no firewall or NetworkPolicy blocks the port of the cluster bus between them. This command prints that port:
    [here] $ {redis-hive} check";

/// Declares [`Code`] and a [`ProblemInfo`] for each of its variants.
macro_rules! problems {
    ($(
        $code:ident $id:literal $severity:ident
        says $says:literal
        means $means:literal
        advice [$($advice:expr),+]
        $(see $see:literal)?
        $(because $($cause:ident)+)?
    ;)+) => {
        /// A kind of problem. Among those of one severity, the earlier one is shown first.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Code {
            $(#[doc = $says] $code,)+
        }

        const ENTRIES: &[ProblemInfo] = &[$(ProblemInfo {
            code: Code::$code,
            id: $id,
            severity: Severity::$severity,
            template: $says,
            meaning: $means,
            advice: &[$($advice),+],
            docs_link: concat!("" $(, $see)?),
            causes: &[$($(Code::$cause),+)?],
        },)+];

        impl Code {
            pub fn entry(self) -> &'static ProblemInfo {
                match self {
                    $(Code::$code => const { &ENTRIES[Code::$code as usize] },)+
                }
            }

            /// The whole table: first the rows of a hive, and then the rows of a cluster.
            pub fn entries() -> &'static [ProblemInfo] {
                ENTRIES
            }
        }
    };
}

// The most severe problem comes first, because the position in this table is its rank. A message has
// no full stop at its end, because it is also used inside other sentences.
with_cluster_problems! {
    // Outages: clients cannot write here.

    NoLeader "no-leader" Outage
        says "this sidecar knows no leader, so its clients cannot write"
        means "The sidecars have to elect a leader before any Redis becomes the master. Meanwhile, requests wait, and fail after `--hold-timeout`. The wait itself loses no data."
        advice ["Wait a few seconds, because an election normally takes no longer. If there is still no leader, look for pods that are down. Do not restart running pods, because their memory may hold the only copy of the data:",
            "$ {list}"]
        because HandedOver LineageConflict StartsSoon WaitsForDisks DisksUnranked NoQuorum WaitsForMembers NoCopies WaitsForDns WaitsForNode OtherBackups BackupAwaited CannotLead OtherHistory NoEpoch Paused RedisLogin WritesUnrecorded NotRecorded DiskSlow LinkCut;
    HandedOver "handed-over" Outage
        says "another hive has taken over the data of this one"
        means "The data was moved to another hive, by an import or by the promotion of a standby site. This hive now refuses all clients, so that the two hives cannot accept different writes. It still has its data as of the move."
        advice ["If the move was planned, point your applications at the other hive. Once you have checked the data there, you can uninstall this hive, or make it a standby site.",
            "Only if the other hive has failed, and you have made sure that no client can reach it even if it returns, let this hive serve clients again. It will not have the writes that the other hive accepted since the move:",
            "$ {redis-hive} resume --take-back"]
        see "operate/standby.md#go-back";
    ClientsRefused "clients-refused" Outage
        says "the sidecar {} refuses its clients"
        means "Applications that connect to this sidecar get an error, because it cannot forward them to a master. The refusal does not change any data."
        advice ["Find the reason in the error that your applications get, or in the log of the sidecar. Once you have fixed it, clients can connect again:",
            "$ {sidecar log}"]
        because HandedOver NoLeader NoLease Paused;
    ClientsHeld "clients-held" Outage
        says "clients of {} wait for a master"
        means "The sidecar keeps requests waiting while there is no master, as it does in every failover and switchover. It forwards them as soon as there is a master, or answers with an error after `--hold-timeout`. The wait itself loses no data."
        advice ["Wait a few seconds. If clients still wait, read why in the log of the sidecar:",
            "$ {sidecar log}"]
        because NoLeader NoLease Paused;
    NoLease "no-lease" Outage
        says "the leader has lost its quorum: it needs the support of {} sidecars, including itself"
        means "The leader has stopped forwarding requests to the master, because the sidecars that it cannot reach might elect a second master. This loses no data, and writes resume when enough sidecars are back."
        advice [RESTORE_QUORUM]
        because PeerRefused MemberTwice MembersConflict NodeSilent NodeDeaf LinkCut MemberUnlisted MemberMissing;
    StartsSoon "starts-soon" Outage
        says "the hive starts by itself {}, without the volume of {}. Available volumes: {}"
        means "All Redis servers had stopped, and are now starting from their volumes. The available volumes are known to have every acknowledged write, so no data is lost. The hive gives the missing pods 30 s to return before it starts without them."
        advice ["Wait. Meanwhile, you can find out why {pod} is down:",
            "$ {describe}"]
        see "operate/troubleshooting.md#the-hive-waits-for-a-disk"
        because NotRecorded;
    WaitsForDisks "waits-for-disks" Outage
        says "the hive waits for the volume of {}, which may have the newest data. Available volumes: {}. `redis-hive start-without {}` would lose {}"
        means "All Redis servers had stopped, and the hive has to start from the volume with the newest data. It cannot be sure that this is one of the available volumes, so it accepts no clients until the missing pods are back. Waiting loses no data."
        advice ["Find out why {pod} is down, and bring it back with its volume. The hive then starts by itself:",
            "$ {describe}",
            "If the missing pods cannot return soon, you can start without them, provided that the other pods are a quorum. This loses the writes that only the missing volumes have. First make sure that the missing pods really are stopped, and not just unreachable:",
            "[here] $ {redis-hive} start-without {members}"]
        see "operate/troubleshooting.md#the-hive-waits-for-a-disk"
        because DataNotLoaded LoadIncomplete DataFlushed RedisCannotStart RedisAbsent RedisSilent;
    DisksUnranked "disks-unranked" Outage
        says "the hive does not start: {}. Available volumes: {}"
        means "The sidecar normally keeps a state file on each volume, which says how recent the data is. These volumes have no such file, so the hive cannot tell which data is the newest. It changes nothing, and accepts no clients, until you choose."
        advice ["Decide which volume to keep, normally the volume of the last master. Compare the dates of the files in each pod, and take snapshots if you are not sure. For {pod}:",
            "$ {beside redis}ls -lR {data}",
            "Run this command with the other pods that have keys in place of UNWANTED. Their data is overwritten:",
            "$ {redis-hive} start-without UNWANTED"]
        see "operate/troubleshooting.md#the-hive-waits-for-a-disk";
    NoQuorum "no-quorum" Outage
        says "{} cannot lead without a quorum: {}"
        means "Too few sidecars reach each other to elect a leader, so clients cannot write. This protects the hive against having two masters. The running pods keep their data."
        advice [RESTORE_QUORUM]
        see "operate/troubleshooting.md#a-machine-died"
        because PeerRefused MemberTwice MembersConflict NodeSilent NodeDeaf LinkCut MemberUnlisted MemberMissing;
    WaitsForMembers "waits-for-members" Outage
        says "the hive waits for {}: {}{}"
        means "A Redis that is new or has restarted may be missing acknowledged writes, and {pod}, which does not respond, may have them. To lose none of these writes, the hive accepts no new ones until {pod} is back or has been replaced."
        advice [FIND_MISSING_POD,
            REPLACE_MACHINE]
        see "operate/troubleshooting.md#writes-wait-for-a-member"
        because PeerRefused MemberTwice MembersConflict NodeDeaf RedisSilent DataFlushed;
    NoCopies "no-copies" Outage
        says "{} cannot lead: {}"
        means "Some acknowledged writes may exist only on pods that are down. To avoid losing these writes, the hive elects no master among the remaining pods. Waiting loses no data."
        advice ["Find the pods that are down, and bring them back:",
            "$ {list}",
            "Only if their Kubernetes nodes are gone for good, replace the pods as the manual describes. That loses the writes that only they had."]
        see "operate/troubleshooting.md#a-machine-died"
        because WaitsForMembers PeerRefused MemberTwice MembersConflict NodeSilent NodeDeaf LinkCut MemberMissing;
    MasterSilent "master-silent" Outage
        says "the master {} does not answer this sidecar"
        means "Requests of clients hang, or get the error `-BUSY`. A master that hangs is replaced after `--redis-timeout`, but not while it runs a script, while failovers are paused, or if only this sidecar is cut off from it. No data has been lost so far."
        advice ["Ask the sidecar of the master what is wrong, and follow its advice:",
            "$ {redis-hive} status",
            "If that sidecar reports no problem, check that no firewall or NetworkPolicy blocks port 6379 between the two pods."]
        because RedisBusy RedisFull RedisHangs RedisLogin RedisSilent PeerLogin;
    WritesWait "writes-wait" Outage
        says "writes wait, because too few replicas confirm them: {} can, and a write needs {}"
        means "In this mode, a write is acknowledged only after enough replicas have it. Until they are in sync again, clients get the error `-NOREPLICAS` or `-UNCONFIRMED`. Writes that were acknowledged earlier are not affected."
        advice ["Look for pods that are down, and bring them back. If all pods are running, wait until the replicas have copied the data:",
            "$ {list}"]
        see "reference/guarantees.md#--sync-replicas"
        because NoLeader WaitsForMembers MemberTwice SyncQueued NodeSilent NodeDeaf LinkCut SyncRights CopySkips RedisSilent RedisIsolated DataFlushed CopyBehind MemberMissing;
    WritesUnconfirmed "writes-unconfirmed" Outage
        says "no replica has confirmed the writes of the clients of {} for {} s"
        means "In this mode, a write is acknowledged only after a replica has confirmed it. After `--hold-timeout`, clients get the error `-UNCONFIRMED`, which means that their write may or may not survive. Writes that were acknowledged earlier are not affected."
        advice ["Check whether the replicas are short of CPU:",
            "$ {load}",
            "Check that no firewall or NetworkPolicy blocks the ports 6379 (replication) and 6390 (between sidecars)."]
        see "reference/guarantees.md#--sync-replicas"
        because WritesWait NoLease MasterSilent SyncRights WritesUnrecorded MasterRefuses DiskSlow DiskElsewhere;
    MasterRefuses "master-refuses" Outage
        says "the master at {} refuses writes"
        means "Clients get an error such as `-OOM`, `-MISCONF` or `-NOREPLICAS` when they write, usually because the memory or the disk of the master is full. The data that is already stored is not affected."
        advice [ASK_ITS_SIDECAR]
        because MemoryFull MisConf NoReplicas WritesUnrecorded DiskFull DiskFails;
    WritesUnrecorded "writes-unrecorded" Outage
        says "writes wait until the data of {} is safely stored on its volume"
        means "With `appendfsync always`, a write is acknowledged only after it is on disk. After a full sync, Redis first has to write all its data to a new AOF, which takes a while. No acknowledged write is lost."
        advice ["Wait for Redis to finish. If this takes longer than writing your data to disk should, ask the sidecar of that Redis for the reason:",
            "$ {redis-hive} status"]
        because DiskFull DiskFails RewriteFails NotRecorded DiskSlow DiskElsewhere;
    NoReplicas "no-replicas" Outage
        says "too few replicas are connected to the master: it has {}, and a write needs {}"
        means "Clients get the error `-NOREPLICAS`, because the master is configured not to accept writes without replicas (by `--sync-replicas` or `min-replicas-to-write`). The data that is already stored is not affected."
        advice ["Look for pods that are down, and bring them back:",
            "$ {list}",
            "If all pods are running, check that no firewall or NetworkPolicy blocks port 6379 of the master."]
        because NodeSilent RedisSilent CopyBehind;
    MemoryFull "memory-full" Outage
        says "Redis has reached maxmemory: it refuses writes with OOM"
        means "Clients can read and delete keys, but cannot add data. No data is lost. A failover would not help, because the replicas hold the same data."
        advice ["[kubernetes] Delete keys that you no longer need, or raise the chart value `redis.resources.limits.memory` and upgrade the release. `maxmemory` grows with that limit, unless `redis.config` sets it. Do not raise `maxmemory` alone, because Redis needs the remaining memory for a full sync.",
            "[elsewhere] Delete keys that you no longer need, or raise `maxmemory` on every Redis. Keep it at half of the available memory, because Redis needs the rest for a full sync."]
        see "start/production.md#size-the-memory";
    WaitsForDns "waits-for-dns" Outage
        says "{} waits for DNS: {}"
        means "This sidecar finds the other pods through DNS, so it knows nothing about them yet. They may well be serving clients normally. No data is at risk, and this pod joins them as soon as DNS works."
        advice [REPAIR_DNS];
    WaitsForNode "waits-for-node" Outage
        says "{} waits for another sidecar: {}"
        means "This Redis does not become the master while another Redis might hold better data, because it would overwrite that data. Clients of this sidecar wait meanwhile."
        advice ["Wait a minute, because this is normal while pods start. If it lasts, check that all pods are running. Their sidecars must also have the same `--name` and secret:",
            "$ {list}"]
        because PeerRefused NodeSilent NodeDeaf LinkCut RedisElsewhere;
    OtherBackups "other-backups" Outage
        says "the hive is empty, and {} only has backups of another hive: {}"
        means "The hive is set to restore its newest backup when it starts empty, but the backup files carry the name of a different hive. You may have renamed the hive, so it accepts no clients until you decide. The backups are not changed."
        advice ["To restore the newest of these backups, set `--name` on all sidecars to the name in the message.",
            "To start without data instead, remove `--restore-from` (chart value `backup.restore`)."]
        see "operate/restore.md#after-the-loss-of-all-pods";
    BackupAwaited "backup-awaited" Outage
        says "the hive is empty, and cannot restore its newest backup: {}"
        means "The hive is set to restore its newest backup when it starts empty. It does not fall back to an older backup by itself, because that would lose writes, so clients wait. The backups are not changed."
        advice ["If the message says that the file is gone, look for a pod that is down, and bring it back with its backup volume:",
            "$ {list}",
            "If the message says that the file cannot be loaded, read why in the log of Redis. Usually Redis needs more memory, or the same modules and `databases` setting as before:",
            "$ {redis log}",
            "Only if the file is damaged, and you accept losing its newest writes, move it out of the backup directory. The hive then restores the backup before it.",
            "Only if you want to start without any data, remove `--restore-from` (chart value `backup.restore` or `backup.objectStorage.restoreFrom`)."]
        see "operate/restore.md#after-the-loss-of-all-pods";
    CannotLead "cannot-lead" Outage
        says "{} cannot lead: {}"
        means "The hive has no master, and this sidecar cannot become the leader for the reason given. Clients wait until that changes, or until another sidecar is elected. The wait itself loses no data."
        advice ["Wait a few seconds, or as long as Redis needs to load its data. If the problem lasts, read the log of Redis:",
            "$ {redis log}"]
        because OtherBackups BackupAwaited DataNotLoaded LoadIncomplete RedisCannotStart RedisLogin RedisTls RedisOld RedisCluster RedisUnusable RedisAbsent RedisUnreachable RedisHangs RedisCloses RedisFull RedisProtected RedisBound RedisClosed RedisBusy RedisSilent;
    OtherHistory "other-history" Outage
        says "{} does not replicate from the master: {}"
        means "This Redis and the master hold unrelated data, for example because two separate hives have found each other. Replication would overwrite the data of this Redis, so both keep their data until you decide."
        advice ["Look at the keys of this Redis, and decide whether you need them. If you do, copy them to the master first, for example with `MIGRATE`:",
            "$ {redis-cli}",
            "When you no longer need the data of this Redis, restart it. Without a volume, that destroys its data for good, and it then copies the master:",
            "$ {restart}"]
        see "operate/restore.md#restore-some-keys";
    NoEpoch "no-epoch" Outage
        says "{} cannot lead: the counter of elections (the epoch) has reached its limit"
        means "No further leader can be elected. Normal operation never gets near this limit, so someone has probably forged messages between the sidecars. The Redis servers still have their data."
        advice ["Do not restart the pods, because without volumes that destroys the data. First save the data to a file, and continue only if the command succeeds:",
            "$ {redis-hive} backup - >hive.rdb",
            "Install a new hive under another name, with a new secret, and restore that file, or your newest backup, into it. Remove this hive only after you have checked the data in the new one."]
        see "operate/restore.md";

    // Risks: one more failure may cost data or service.

    Paused "paused" Risk
        says "failovers are paused until {}"
        means "Someone has paused the hive, usually for maintenance. If the master or its sidecar fails during the pause, no replica takes over, and broken replication is not repaired. The pause itself loses no data."
        advice ["End the pause when the maintenance is done, or earlier if writes have stopped:",
            "$ {redis-hive} resume"]
        see "operate/maintenance.md#pause-failovers";
    LineageConflict "lineage-conflict" Risk
        says "the volumes hold different data sets: {}"
        means "The volumes contain unrelated data. One may be left over from an earlier installation, or the hive started empty while its volumes were unavailable. Until you choose, a running hive continues without the differing volume, and a stopped hive does not start."
        advice ["Decide which data to keep. The other data is saved to `rescued/` if its volume has room, and is then overwritten, so take a snapshot of the volumes if you are not sure.",
            "Run this command with the pods whose data you want to OVERWRITE in place of UNWANTED. The message above shows the names for each choice:",
            "$ {redis-hive} start-without UNWANTED"]
        see "operate/troubleshooting.md#the-volumes-hold-different-data-sets";
    RescueBlocks "rescue-blocks" Risk
        says "{} does not replicate from the master, because it cannot save its own data first"
        means "This Redis may hold acknowledged writes that the master does not have. The sidecar wants to save them to `rescued/` on the volume before a full sync overwrites them, but cannot write there. Until then, the hive has one replica fewer."
        advice [ENLARGE_VOLUME,
            "Only if you cannot make room and do not need these writes, discard the data of {pod} for good. It then copies the master:",
            "$ {redis-hive} start-without {members}"]
        see "operate/volumes.md#get-data-from-a-rescued-aof";
    RedisLogin "redis-login" Risk
        says "{}: Redis does not accept the credentials or their rights: {}"
        means "The sidecar cannot manage its Redis, because the password or the user is wrong, the user is missing a permission, or `AUTH` is renamed. The data in this Redis is untouched, but it cannot take over in a failover."
        advice ["Make sure that `--redis-password-file` (on Kubernetes, the key `redis-password` of the release's Secret) has the password of Redis, and that `--redis-username` names the right ACL user.",
            CHECK_PERMISSIONS]
        see "reference/redis.md#the-redis-user-of-the-hive";
    SyncRights "sync-rights" Risk
        says "{}: the Redis user of the sidecars may not use the channels of --sync-replicas: {}"
        means "The sidecars use Pub/Sub channels to confirm that a write has reached a replica. Without permission to use them, writes cannot be acknowledged. The data that is already stored is not affected."
        advice ["Check whether applications share the Redis user of the sidecars. The next step replaces the channels of that user, so append any channels that they need.",
            "Connect to each Redis, and run `ACL SETUSER USER +@pubsub resetchannels &redis-hive:*`, with the user of the sidecars in place of USER. Add the same rules to your ACL configuration. For {pod}:",
            "$ {redis-cli}"]
        see "reference/redis.md#the-redis-user-of-the-hive";
    RedisTls "redis-tls" Risk
        says "{}: no TLS connection to Redis: {}"
        means "The sidecar does not trust the certificate of its Redis, or Redis does not trust the certificate of the sidecar. The data in this Redis is untouched, but the sidecar cannot manage it."
        advice ["Correct the certificates. They must be valid now, be signed by the configured CA, and include the name that the sidecar expects. This command tests them:",
            "$ {redis-hive} check"]
        see "connect/tls.md";
    RedisOld "redis-old" Risk
        says "{} cannot be used: {}"
        means "Redis versions before 6.2 do not have the commands that a safe failover needs, so the sidecar leaves this Redis and its data alone."
        advice ["Upgrade this server to Redis 6.2 or later, or to Valkey. Save its data first if you need it."];
    RedisCluster "redis-cluster" Risk
        says "{} cannot be used: {}"
        means "This Redis runs in cluster mode, where the sidecar of a hive cannot set up replication. The sidecar leaves this Redis and its data alone."
        advice ["If this Redis is not part of a Redis Cluster that you need, start it with `--cluster-enabled no`. To run Redis Cluster with redis-hive instead, see the manual."]
        see "start/should-i-use-it.md#more-data-than-one-master-holds";
    RedisUnusable "redis-unusable" Risk
        says "{} cannot be used: {}"
        means "The sidecar does not understand the answers at this address. The server there is not Redis, expects TLS, or has the command `INFO` renamed. The sidecar has not changed any data."
        advice ["Set `--redis` to the address of the local Redis, set `--redis-tls` if Redis expects TLS, and remove any `rename-command` from {redis config}. Then test the connection:",
            "$ {redis-hive} check"];
    RedisCannotStart "redis-cannot-start" Risk
        says "Redis does not start: {}"
        means "Redis, or the script that starts it, has rejected its configuration or the files on its volume. These files are unchanged, but this Redis can be neither master nor replica until it starts."
        advice ["Read the whole error in the log of Redis. If it names a setting, correct that setting:",
            "$ {redis log}",
            "If it names a damaged file, take a snapshot of the volume before you try a repair, because `redis-check-aof --fix` drops all writes after the damage. While another pod is the master, it is simpler to give this pod an empty volume, as the manual describes."]
        see "operate/volumes.md#faults-of-disks"
        because DiskFull DiskFails;
    DataNotLoaded "data-not-loaded" Risk
        says "the volume has data that Redis does not load: {}. Redis only loads the AOF in {}"
        means "These files may contain newer data than the AOF, so this Redis is not allowed to become the master. If no other Redis is still running with the data, writes stay down until you decide. Nothing has been deleted."
        advice ["Compare the dates and sizes of the files:",
            "$ {beside redis}ls -lR {data}",
            "If the AOF has the data that you want, move the other files into the directory `rescued/` on the same volume, where they are kept but ignored. To load the other files instead, follow the manual."]
        see "operate/volumes.md#begin-with-existing-files";
    LoadIncomplete "load-incomplete" Risk
        says "Redis has skipped commands while loading its AOF, so it does not become master while the file {} exists"
        means "The data in this Redis is incomplete, but the whole AOF has been saved to `rescued/` on the volume. If a master is running, this Redis copies the data from it. Otherwise writes stay down until you act."
        advice ["Read in the log of Redis which commands were skipped:",
            "$ {redis log}",
            "Fix the cause. Usually the user `default` needs the permissions `~* &* +@all`, or `databases` has to be set back to its former value. Then restart this Redis, so that it loads its AOF again:",
            "$ {restart}",
            "Only if you cannot fix the cause, and accept losing the skipped writes, delete the marker file:",
            "$ {beside redis}rm {data}/redis-hive.incomplete"]
        see "operate/volumes.md#faults-of-disks"
        because ReplayDenied;
    DataFlushed "data-flushed" Risk
        says "the Redis of {} has discarded its data for a full sync that failed, but its volume still has that data"
        means "This Redis is empty in memory, so it does not count as a replica until a full sync succeeds. If the hive has no master, it waits for the data on this volume instead of starting empty."
        advice ["If the hive has a master, read in the log of Redis why the full sync fails:",
            "$ {redis log}",
            "If the hive has no master, restart this Redis, so that it loads its volume again. Do not delete the volume:",
            "$ {restart}"]
        see "operate/volumes.md#faults-of-disks"
        because CopyFormat CopyEnds ResyncFails;
    ReplayDenied "replay-denied" Risk
        says "after a restart Redis skips the transactions and scripts in its AOF, because the user `default` may not write everything: {}"
        means "Redis loads its AOF with the permissions of the user `default`, even if that user is disabled. No data is lost yet. But after a restart of all pods, writes would stay down until this is fixed. In a hive, pods with new volumes cannot join either."
        advice ["Do not disable the user `default` while clients still log in with it. Give it the permissions `~* &* +@all` in the ACL configuration of every Redis. If clients must not have these permissions, move them to a user of their own first.",
            RESTART_IN_TURN]
        see "operate/volumes.md#faults-of-disks";
    UnsafeSetting "unsafe-setting" Risk
        says "Redis has `{} {}`, so {}: set `{} {}`"
        means "With this setting, a failure can lose acknowledged writes that would otherwise survive."
        advice ["Put the recommended value into {redis config}. To apply it at once, also run `CONFIG SET` with it on every Redis. To connect to this Redis:",
            "$ {redis-cli}"]
        see "reference/redis.md#the-start-script";
    MetadataRefused "metadata-refused" Risk
        says "the sidecar cannot note in Redis how recent the data is, because Redis refused CONFIG SET cluster-announce-hostname: {}"
        means "The sidecar keeps that note in this setting, which has no other use outside Redis Cluster. Without that note, a Redis with older data could be elected after the sidecar restarts, which would lose writes."
        advice [ALLOW_CONFIG]
        see "reference/guarantees.md#split-brain";
    RedisAbsent "redis-absent" Risk
        says "Nothing listens on {}"
        means "The Redis beside this sidecar has not started yet, has stopped, or listens on another address. Until it is back, the hive has one copy of the data fewer."
        advice ["Read in the log of Redis why it is not running. If it is running, set `--redis` of the sidecar to its address:",
            "$ {redis log}"]
        because DiskFull DiskFails;
    RedisUnreachable "redis-unreachable" Risk
        says "There is no network route to {}"
        means "The sidecar cannot connect to its own Redis at this address, so that Redis cannot take over in a failover. Its data is untouched."
        advice ["Set `--redis` to the address on which the local Redis listens, normally 127.0.0.1:6379. Then test the connection:",
            "$ {redis-hive} check"];
    RedisHangs "redis-hangs" Risk
        says "{} does not answer"
        means "The Redis beside this sidecar hangs or is overloaded, or the sidecar uses TLS (`--redis-tls`) and Redis does not. If this Redis is the master, a replica takes over after `--redis-timeout`, which can lose the last writes in the available mode."
        advice ["Look for slow commands, swapping or a lack of CPU:",
            "$ {redis log}",
            "$ {load}"];
    RedisCloses "redis-closes" Risk
        says "{} closes every connection without an answer"
        means "The sidecar cannot use its Redis. Usually Redis expects TLS and the sidecar does not use it. A Redis with TLS also behaves like this when it has reached `maxclients`. Its data is untouched."
        advice ["Check that `--redis` is the address of Redis, and that `--redis-tls` is set if Redis uses TLS. If both are right, raise `maxclients`. The log of Redis shows failed TLS handshakes:",
            "$ {redis log}"];
    RedisBusy "redis-busy" Risk
        says "{}: Redis is busy with {}"
        means "Redis answers no other commands while it loads its data or runs a long script. The sidecar waits for it and starts no failover, so no data is lost."
        advice ["If Redis is loading its data, wait.",
            KILL_SCRIPT];
    RedisFull "redis-full" Risk
        says "{} accepts no further connections: {}"
        means "Clients use all the connections that `maxclients` allows, so new clients and the sidecar cannot connect. Redis keeps its data and its role."
        advice ["If you have an open connection to this Redis, raise `maxclients` over it with `CONFIG SET`. Otherwise free some connections first, for example by stopping an application instance that you can spare.",
            "Put the higher `maxclients` into {redis config}, or reduce the connection pools of your applications."];
    RedisProtected "redis-protected" Risk
        says "{} accepts connections only from its own pod: {}"
        means "This Redis has no password, so its protected mode rejects the other pods. They cannot replicate from it, and its data would be lost with it."
        advice [LEAVE_PROTECTED_MODE];
    RedisBound "redis-bound" Risk
        says "only its own pod can use the Redis at {}: it does not listen there, because of {}"
        means "Other pods cannot replicate from this Redis, and clients cannot reach it. Its data is untouched. This pod is not ready, and its Redis becomes master only if no other Redis can."
        advice ["Redis needs the setting `bind * -::*`, and should have a password first. Do not restart it, because it may hold the only copy of the data. With Redis 7 or Valkey, apply the setting at run time:",
            "$ {redis-cli: CONFIG SET bind \"* -::*\"}",
            "Once the replicas are in sync, put the setting into {redis config}."];
    RedisClosed "redis-closed" Risk
        says "only its own pod can use the Redis at {}: it refuses other machines, because of {}"
        means "Other pods cannot replicate from this Redis, and clients cannot reach it. Its data is untouched. This pod is not ready, and its Redis becomes master only if no other Redis can."
        advice [LEAVE_PROTECTED_MODE];
    RedisRelogin "redis-relogin" Risk
        says "only its own pod can use the Redis at {}: a new login is refused: {}"
        means "The password of this Redis was changed, but the sidecar still has the old one, so only existing connections work. The data is untouched. This pod is not ready, and its Redis becomes master only if no other Redis can."
        advice ["Put the new password into `--redis-password-file` (on Kubernetes, the key `redis-password` of the release's Secret). The sidecar reads it without a restart. If the change was a mistake, log in with the new password, and add the old one again with `ACL SETUSER`."]
        see "operate/rotation.md#a-new-password";
    PeerLogin "peer-login" Risk
        says "{} cannot log in to the Redis of {}: {}"
        means "These pods have different passwords, users or certificates for Redis, so they cannot replicate from each other. No data is lost yet, but it has fewer copies than it should."
        advice ["Do not restart the master until a replica is in sync. Give every Redis the current password of the master, and every sidecar the same `--redis-password-file`, `--redis-username` and `--redis-ca`. If you are in the middle of changing a password, finish the steps in the manual."]
        see "operate/rotation.md#a-new-password";
    RedisIsolated "redis-isolated" Risk
        says "no other sidecar can connect to the Redis of {}, although it is running"
        means "Other pods cannot replicate from this Redis or forward clients to it. Its data is untouched. This pod is not ready, and its Redis becomes master only if no other Redis can."
        advice ["Allow connections between all pods of the hive on port 6379.",
            LIST_POLICIES]
        because PeerLogin;
    CopyRights "copy-rights" Risk
        says "no replica can copy from the Redis at {}: the Redis user of the sidecars may not run {}"
        means "Replicas log in as this user. If this Redis is the master, they receive no data, so new writes exist in only one place. This pod is not ready, and its Redis does not become master while another Redis can."
        advice ["Run `ACL SETUSER USER +psync +sync +replconf` on this Redis, with the user of the sidecars in place of USER:",
            "$ {redis-cli}",
            "Add the same rules to your ACL configuration, and remove any `rename-command` for these commands."]
        see "reference/redis.md#the-redis-user-of-the-hive";
    UsersMissing "users-missing" Risk
        says "this Redis lacks users, because --users-file has an error: {}"
        means "This Redis has started with only the users from the valid lines of the file, so some applications could not log in to it. No data is at risk. In a hive, it does not become master while another Redis can."
        advice ["Correct the line named in the message, in `--users-file` (chart value `users`) or in the password file that the line refers to. The sidecar applies the change without a restart."]
        see "connect/users.md#if-a-rule-is-wrong";
    RedisSilent "redis-silent" Risk
        says "the Redis of {} does not answer"
        means "The sidecar of {pod} is running, but its Redis hangs or has stopped, so the hive has one copy of the data fewer. If this Redis is the master, a replica takes over after `--redis-timeout`, unless Redis is only busy with a script."
        advice ["Ask that sidecar for the reason, and read the log of its Redis:",
            "$ {redis-hive} status",
            "$ {redis log}",
            KILL_SCRIPT]
        because DataNotLoaded LoadIncomplete RedisCannotStart RedisLogin RedisTls RedisOld RedisCluster RedisUnusable RedisAbsent RedisUnreachable RedisHangs RedisCloses RedisFull RedisProtected RedisBusy DiskFull DiskFails DiskElsewhere;
    RedisElsewhere "redis-elsewhere" Risk
        says "the Redis of {} needs attention"
        means "The sidecar of {pod} cannot use its Redis, or that Redis cannot complete a full sync. It may not be able to take over if the master fails."
        advice [ASK_ITS_SIDECAR]
        because PeerLogin;
    PeerRefused "peer-refused" Risk
        says "{} answers, but is not a node of this hive: it {}"
        means "Sidecars with different secrets or hive names ignore each other. In the available mode, each group can elect its own master, and the writes of one group are lost when they join again."
        advice ["Look for a pod with this address. If it is not part of this hive, there is nothing to do:",
            "$ {list}",
            "If both groups of pods have accepted writes, stop the applications, and back up each group to a file of its own, because the next step overwrites the data of one group. For this group:",
            "[here] $ {redis-hive} backup - >{pod}.rdb",
            "Give all sidecars the same `--secret-file` (on Kubernetes, the key `hive-secret` of the release's Secret) and `--name`."]
        see "operate/rotation.md#a-new-secret-of-the-nodes";
    MemberTwice "member-twice" Risk
        says "{} has the name {}, and so has another sidecar: neither counts for the quorum"
        means "Each name has one vote in elections, so both sidecars are ignored, and the hive may lose its quorum. This happens when a pod is replaced while the old one still runs, or when two sidecars are given the same name. The data is untouched."
        advice ["Compare the two addresses with the pods that should exist. An address that is not listed belongs to an old pod:",
            "[here] $ {redis-hive} status --all",
            "$ {list}",
            "Log in to the Kubernetes node of the old pod, and stop only its Redis and its sidecar. Shutting the whole machine down would also stop any other pod of the hive there. If both sidecars are meant to run, give each its own `--member-name` instead."]
        see "reference/guarantees.md#members";
    MembersConflict "members-conflict" Risk
        says "--members and --quorum of {} conflict with those of {}, so they do not vote for each other"
        means "The list of voting pods (`--members`) was changed too much in one step. The old and the new pods could each reach a quorum and elect two masters, so they refuse to work together. Writes may stop, but no data is lost."
        advice ["Go back to the last working values of `--members` and `--quorum` (chart values `replicas` and `quorum`), and wait until all of those pods are running. With Helm, use an upgrade for this, because a rollback can leave the hive without a leader.",
            "Then add or remove only one pod at a time."]
        see "operate/upgrade.md#scale";
    NodeSilent "node-silent" Risk
        says "{} has not responded for {} s"
        means "Its Kubernetes node may be down or unreachable, or the pod may hang. The hive has one copy of the data fewer, and the next failure may stop writes. In the durable and persistent modes, losing one pod loses no acknowledged write."
        advice [FIND_MISSING_POD,
            REPLACE_MACHINE]
        see "operate/troubleshooting.md#a-machine-died"
        because PeerRefused;
    NodeDeaf "node-deaf" Risk
        says "{} does not receive the messages of this sidecar, although its own messages arrive here"
        means "The network between the two sidecars works in only one direction, so they treat each other as down. No data is lost, but the next failure may stop writes."
        advice ["Allow connections between all pods of the hive on port 6390, in both directions.",
            LIST_POLICIES];
    LinkCut "link-cut" Risk
        says "{} and {} do not reach each other, although this sidecar reaches both"
        means "Because of this network fault, the pod with the newest data cannot collect enough votes, or a replica cannot reach its master. Writes are down, but the pods keep their data."
        advice ["Repair the network between these two pods. They need the ports 6379 and 6390, in both directions.",
            LIST_POLICIES];
    MemberMissing "member-missing" Risk
        says "{} is missing: {} of the {} members of the hive are left"
        means "This pod has stopped, or has not started yet. The quorum does not shrink when a pod is gone, so the next failure may stop writes: do not drain or restart anything until the pod is back. In the durable and persistent modes, losing one pod loses no acknowledged write."
        advice ["[kubernetes] Check the pod, and the Kubernetes node on which it ran. If either is only restarting, wait. If the pod is Pending, its events say why, for example that no other node has room. If an upgrade or a rollback has removed the pod by mistake, upgrade with the last working values:",
            "$ {describe}",
            "$ {kubectl for nodes} get node {machine}",
            "[elsewhere] Find out why {pod} is not running, and start it again:",
            "$ {describe}",
            REPLACE_MACHINE]
        see "operate/troubleshooting.md#a-machine-died"
        because PeerRefused NodeSilent NodeDeaf;
    TooManyAddresses "too-many-addresses" Risk
        says "DNS lists {} addresses, but a hive can have at most {} nodes: some addresses are left out"
        means "The DNS name in `--service` probably lists pods that do not belong to this hive. The known pods keep working and no data is at risk, but a new pod may not be found."
        advice ["Change the headless Service, or the DNS records, named in `--service`, so that only the pods of this hive are listed."];
    MisConf "misconf" Risk
        says "The last save of Redis to disk failed: while persistence is on, Redis refuses writes with MISCONF"
        means "Redis could not write to its disk, usually because the disk is full. The data in memory is intact, but the latest writes are not on disk, so do not restart this Redis."
        advice ["Read the error in the log of Redis. If the disk is full, enlarge it. Do not delete the RDB and AOF files of Redis to make room:",
            "$ {redis log}"];
    DiskFull "disk-full" Risk
        says "the disk of {} is full: {}"
        means "Redis needs room for a second AOF whenever it rewrites that file. Once it cannot write, it refuses writes or exits, and a replica takes over if it was the master. The data that is already stored is intact."
        advice [ENLARGE_VOLUME]
        see "runbook.md#redishivediskfull";
    DiskFails "disk-fails" Risk
        says "Redis cannot write its AOF, although the disk of {} has {} MiB free"
        means "The volume is read-only, broken or over its quota. This Redis refuses writes or exits, and a replica takes over if it was the master. The other pods keep their data."
        advice ["Read the error in the log of Redis, and repair the volume or raise its quota:",
            "$ {redis log}",
            "If the volume is beyond repair, replace it with an empty one, as the manual describes. Do that only while another pod is the master, because all data on the volume is lost."]
        see "operate/volumes.md#replace-a-lost-volume";
    RewriteFails "rewrite-fails" Risk
        says "the last rewrite of the AOF of {} failed"
        means "Redis rewrites its AOF to keep it small. No data is lost, but the file grows until a rewrite succeeds, and can fill the volume."
        advice ["Read the cause in the log of Redis, and fix it. Usually memory or disk space is short:",
            "$ {redis log}",
            "Start a new rewrite, because Redis itself retries less and less often:",
            "$ {redis-cli: BGREWRITEAOF}"]
        see "operate/volumes.md#faults-of-disks"
        because DiskFull DiskFails;
    DiskSlow "disk-slow" Risk
        says "the disk of {} takes more than a second to store the AOF"
        means "With `appendfsync everysec`, a power cut can now lose more than the usual two seconds of writes. With `appendfsync always`, nothing is lost, but every write is this slow."
        advice ["Keep backups and other heavy load off this disk, or move to faster storage."]
        see "runbook.md#redishivediskslow";
    NotRecorded "not-recorded" Risk
        says "the state file on the volume of {} has not been updated for {} s: {}"
        means "The sidecar notes in this file (`redis-hive.record`) how recent the data on the volume is. If all pods stopped now, this volume would look older than it is. After a full sync, this is normal until Redis has rewritten its AOF."
        advice ["Do not restart the other pods for now. If Redis is rewriting its AOF, wait. Otherwise test the volume, and fix what the test reports:",
            "$ {redis-hive} check"]
        see "runbook.md#redishivenotrecorded"
        because DiskFull DiskFails RewriteFails DiskSlow;
    DiskElsewhere "disk-elsewhere" Risk
        says "the disk of {} needs attention"
        means "The volume of {pod} is full, slow or failing, so it may not hold the latest writes. If it is full, the volumes of the other pods are probably nearly full too."
        advice [ASK_ITS_SIDECAR];
    ResyncFails "resync-fails" Risk
        says "{} began a full resync {} times and never completed it{}. Possible causes: {}, or the connection breaks, or a server has too little memory or disk space"
        means "The replica in the message cannot get the data, so it cannot take over if the master fails. The sidecar raises the settings named in the message on the running Redis, and tries again. After six failures it pauses between attempts, because each one slows the master down."
        advice ["Wait for the next attempt, and do not restart the master. If the full sync still fails, look for a lack of memory or disk space in the Redis logs of both the master and the replica. For {pod}:",
            "$ {redis log}",
            "Once the replica is in sync, put the raised values into {redis config}, so that they survive a restart. They are in the log of the sidecar:",
            "$ {sidecar log}"]
        see "operate/troubleshooting.md#a-full-sync-never-ends"
        because DiskFull DiskElsewhere;
    CopyFormat "copy-format" Risk
        says "{} cannot load a copy of {}: it receives no data"
        means "The replica runs an older Redis than the master, or a different product, and cannot read its RDB format. It keeps the data that it has but gets no new writes, so it cannot safely take over."
        advice ["Back up the data, because the master may have the only current copy:",
            "[here] $ {redis-hive} backup - >hive.rdb",
            "Upgrade the replica to the version of the master, or finish the rollout that does so. Do not downgrade the master, and do not kill it before a replica is in sync."]
        see "operate/upgrade.md";
    CopySkips "copy-skips" Risk
        says "{} has skipped a write that it cannot execute, so its copy is not in sync{}"
        means "This replica runs an older Redis than the master, or is missing a module or a command, so its data now differs. It does not count as a replica until it has done a full sync, which it tries at most once a minute. The master has all the data."
        advice ["Find the skipped command in the log of this Redis:",
            "$ {redis log}",
            "Run the same server version everywhere, with the same modules and `rename-command` settings."]
        see "operate/upgrade.md";
    CopyEnds "copy-ends" Risk
        says "{} exits each time it receives a copy of the data"
        means "The replica in the message crashes during every full sync, so it has no data and cannot take over if the master fails. The data on the master is not affected."
        advice ["Find the pod that keeps restarting, and read the log of its Redis from before the last restart:",
            "$ {list}",
            "Fix the cause. Usually the replica needs as much memory as the master, or the same modules and `databases` setting."]
        see "operate/troubleshooting.md#a-full-sync-never-ends"
        because DiskFull DiskElsewhere;
    SyncQueued "sync-queued" Risk
        says "the full sync of {} has not begun: the master is still busy with a save, an AOF rewrite, or the full sync of another replica"
        means "Redis runs only one of these jobs at a time. The waiting replica cannot take over until it has the data. The data on the master is not affected."
        advice ["Wait for the other job to end. The log of the master shows what it is doing:",
            "[here] $ {redis log}",
            "Only if the full sync of another replica has made no progress for minutes, run `CLIENT KILL TYPE replica` on the master. All replicas then reconnect, and writes may pause until they have:",
            "[here] $ {redis-cli: CLIENT KILL TYPE replica}"]
        see "operate/troubleshooting.md#a-full-sync-never-ends";
    NoCopy "no-copy" Risk
        says "no replica is in sync: the data is in one place"
        means "Only the master has the current data. If it fails now, recent writes are lost, or all data if the hive has no volumes."
        advice ["Do not restart the master. Look for pods that are down or still starting, and bring them back. A hive needs at least two pods with a Redis:",
            "$ {list}"]
        because RedisLogin PeerLogin CopyRights CopyFormat CopySkips CopyEnds ResyncFails PeerRefused NodeSilent NodeDeaf RedisSilent RedisElsewhere CopyBehind MemberMissing;
    OneCopy "one-copy" Risk
        says "only one replica is in sync: after the next failure the data is in one place"
        means "The hive should have more replicas, but only the master and one replica have the current data. No data is lost."
        advice ["Look for pods that are down or still starting, and bring them back. Do not drain or restart anything else meanwhile:",
            "$ {list}"]
        because RedisLogin PeerLogin CopyRights CopyFormat CopySkips CopyEnds ResyncFails PeerRefused NodeSilent NodeDeaf RedisSilent RedisElsewhere CopyBehind MemberMissing;
    CopyBehind "copy-behind" Risk
        says "the replica {} is not in sync: {}"
        means "This is normal for a pod that has just started. Until this Redis has caught up, it serves no reads, and does not become master while another Redis has newer data. The data on the master is not affected."
        advice ["Wait. If it takes longer than copying your data should, read the log of this Redis. If it cannot connect, check that no firewall or NetworkPolicy blocks port 6379 of the master:",
            "$ {redis log}"]
        because LineageConflict RescueBlocks CopyFormat CopySkips CopyEnds ResyncFails RedisSilent SyncQueued PeerLogin RedisElsewhere MasterAuth Paused;
    StandbyBehind "standby-behind" Risk
        says "this standby site is behind the primary site {}: {}"
        means "This hive continuously copies another hive, the primary site, so that it can replace that site in a disaster. It is missing the latest writes now."
        advice ["Check the primary site, and the network between the two sites. This command shows how far the copy has come:",
            "[here] $ {redis-hive} import status",
            "Lag alone is no reason for the next command. Only if the primary site is lost, let this hive take over. First make sure that no client can reach that site, because a site that is only cut off still accepts writes. The writes that have not arrived are lost:",
            "[here] $ {redis-hive} import cutover --force"]
        see "operate/standby.md#promote";
    CopyLags "copy-lags" Risk
        says "the replica {} is more than {} MiB behind the master"
        means "Clients write faster than this replica can keep up. If it had to take over now, the writes that it has not received would be lost."
        advice ["Check whether {pod} is short of CPU or network bandwidth, and give it more, or reduce the rate of writes:",
            "$ {load}"];
    Stopping "stopping" Risk
        says "this sidecar has received SIGTERM and is still running: {}"
        means "This pod delays its shutdown because the hive still needs it, for the reason given. Killing it now could stop writes or lose data. It is killed anyway when its grace period ends, by default after ten minutes."
        advice ["Leave this pod running. Find the other pod that is down or not ready, and repair it. This pod then stops by itself:",
            "$ {list}"]
        see "operate/troubleshooting.md#a-pod-does-not-stop"
        because OneCopy NoCopy;
    SameMachine "same-machine" Risk
        says "{} members of the hive run on the same machine, {}: its loss {}"
        means "The hive works and no data is lost, but it is not protected against the failure of this one Kubernetes node. In a test setup with a single Kubernetes node, you can ignore this."
        advice [MOVE_POD]
        see "operate/troubleshooting.md#nodes-share-a-machine";
    NoBootFence "no-boot-fence" Risk
        says "the Redis of {} was started without the boot fence (--replicaof 127.0.0.1 1)"
        means "This option makes Redis start as a replica of an unused address, until the sidecar gives it a role. Without it, a master that restarts quickly comes back as an empty master, and its replicas delete all their data to copy it."
        advice ["Check that all replicas are in sync. Then add `--replicaof 127.0.0.1 1 --replica-serve-stale-data no` to the command that starts Redis, or use the start script that comes with redis-hive. The next start of Redis is then safe.",
            RESTART_IN_TURN];

    // No risk yet.

    MissingFlag "missing-flag" Notice
        says "the local Redis was started without {}"
        means "redis-hive needs this Redis option. The sidecar has set it on the running server, so no data is at risk now, but the option is missing for a moment after each restart of Redis."
        advice ["Add the option to the command that starts Redis, or use the start script that comes with redis-hive. It takes effect with the next restart, which is not urgent."]
        because NoBootFence;
    Persistent "persistent" Notice
        says "Redis writes its data to disk ({}): after a restart it loads old data"
        means "This hive is set up to keep its data only in memory, so the sidecar does not track how old the files of Redis are. After a restart, this Redis could be elected with outdated data."
        advice ["If you want the data to survive the loss of all pods, switch the hive to the persistent mode as the manual describes, and skip the next step.",
            "Only if the data may live in memory alone, add `--save \"\" --appendonly no` to the command that starts Redis. Move the old RDB and AOF files away before Redis starts again, so that it does not load them."]
        see "operate/volumes.md";
    BusyThreshold "busy-threshold" Notice
        says "busy-reply-threshold ({} ms) is too long for --redis-timeout ({} ms): make --redis-timeout at least 1 s longer than busy-reply-threshold"
        means "Redis reports that a script keeps it busy only after `busy-reply-threshold`. So the sidecar could mistake a master that runs a long script for a dead one, and start an unnecessary failover. In the available mode, a failover can lose the last writes."
        advice ["Lower `busy-reply-threshold` in {redis config}, or raise `--redis-timeout` of the sidecars (chart value `hive.settings`)."];
    SettingRefused "setting-refused" Notice
        says "{} refused CONFIG SET {}: {}"
        means "The sidecar cannot apply a setting that it needs for safe replication, because it may not use the command `CONFIG`. No data is lost so far."
        advice [ALLOW_CONFIG]
        see "reference/redis.md#the-redis-user-of-the-hive";
    SettingUnknown "setting-unknown" Notice
        says "cannot read the setting {} of Redis: {}"
        means "The sidecar cannot check that this setting is safe, because it may not use the command `CONFIG`, or because this server has no such setting. No data is lost."
        advice [ALLOW_CONFIG]
        see "reference/redis.md#the-redis-user-of-the-hive";
    SettingsStay "settings-stay" Notice
        says "some settings were changed only on the master: {}"
        means "Someone has changed these settings with `CONFIG SET` on the master. redis-hive copies most such changes to the replica that would take over, but has not copied these, so a failover would undo them. No data is at risk."
        advice ["If you want to keep the change, make it on every Redis, and put it into {redis config}."]
        see "reference/redis.md#settings-made-at-run-time";
    UsersDiffer "users-differ" Notice
        says "the ACL users of a replica differ from the master: {}"
        means "The ACL users of the master differ from those of the replica that would take over. After a failover, these users could be locked out, or have other permissions. redis-hive does not copy users between servers. No data is at risk."
        advice ["Define your users in `--users-file` (chart value `users`), which the sidecars apply to every Redis. Otherwise, repeat each `ACL SETUSER` and `ACL DELUSER` on every Redis, and in its ACL file."]
        see "reference/redis.md#settings-made-at-run-time";
    UsersFile "users-file" Notice
        says "--users-file: {}; the previous users stay in force"
        means "The file that defines the ACL users has an error, so the sidecar has not applied the latest change. Existing users keep working and no data is at risk, but a Redis that restarts would be missing some users."
        advice ["Before any pod restarts, correct the line named in the message, in `--users-file` (chart value `users`) or in the password file that the line refers to. The sidecar applies the change without a restart."]
        see "connect/users.md#if-a-rule-is-wrong";
    MasterAuth "master-auth" Notice
        says "Redis refused CONFIG SET masterauth: it cannot replicate from a master with a password"
        means "The sidecar cannot give this Redis the password of the master, so it receives no data as a replica. The sidecar tries again every minute. The data on the master is not affected."
        advice [ALLOW_CONFIG]
        see "reference/redis.md#the-redis-user-of-the-hive";
    RedisOpen "redis-open" Notice
        says "the Redis at {} accepts clients without a login"
        means "The sidecar logs in with a password, but the Redis user `default` has none. Anyone who reaches the port can read the data, and may be able to change it."
        advice ["Make sure that all your applications log in with a password, because the next step locks out any that do not. Look up the password that they and the sidecars send for the user `default`.",
            "Connect to each Redis, and run `ACL SETUSER default resetpass >PASSWORD`, with that password in place of PASSWORD. For {pod}:",
            "$ {redis-cli}",
            "Put the same password into your ACL configuration. Leave the permissions of `default` as they are, because Redis needs them to load its AOF."]
        see "reference/redis.md#the-redis-user-of-the-hive";
    RescueUnpaused "rescue-unpaused" Notice
        says "the sidecar could not pause writes while it saved the data of a former master: {}"
        means "Before a full sync overwrites the data of a former master, the sidecar saves that data to a file. It was not allowed to pause clients meanwhile, so the file may be missing their last writes. The data on the current master is not affected."
        advice [CHECK_PERMISSIONS]
        see "reference/redis.md#the-redis-user-of-the-hive";
    RescueFails "rescue-fails" Notice
        says "The copy of the Redis at {} could not be saved before it is discarded: {}"
        means "Before a full sync overwrites the data of a former master, the sidecar tries to save that data to a file. This has failed, so writes that only this Redis had may be lost. The data on the current master is not affected."
        advice ["To let it succeed next time, make sure that the directory in `--rescue-dir`, or the volume of Redis, is writable and has free space. If the data was too large, raise `--rescue-max-bytes`. This notice stays until the next successful save, or until Redis restarts."]
        see "operate/restore.md#restore-some-keys";
    RescuedWrites "rescued-writes" Notice
        says "{} has saved data that may have acknowledged writes which the master does not have, in {}"
        means "When this pod rejoined the hive, its volume had data that the master did not have. This can happen after an ordinary crash. The sidecar saved the old files before they were overwritten, and never deletes them. The hive works normally."
        advice ["If your applications are missing writes, copy the directory to another machine, and get the keys from it as the manual describes.",
            "When you no longer need the saved data, delete it for good, with the directory from the message in place of DIRECTORY:",
            "$ {beside redis}rm -r DIRECTORY"]
        see "operate/volumes.md#get-data-from-a-rescued-aof";
    RescuedElsewhere "rescued-elsewhere" Notice
        says "{} has saved old data to rescued/ on its volume"
        means "When {pod} rejoined the hive, its volume may have had acknowledged writes that the master did not have, so its sidecar saved the old files. The hive works normally."
        advice [ASK_ITS_SIDECAR];
    OldServerClosed "old-server-closed" Notice
        says "the server {} refuses writes, and the hive does not have its data, because {} was lost in the cutover"
        means "You were importing data from this old server. In the last step (the cutover), the sidecar made the old server read-only, and then failed before the hive took over. The old server still has all its data, but its clients cannot write."
        advice ["Check whether the pod named in the message comes back. If it does, wait for it:",
            "$ {list}",
            "Continue only if you are sure that this pod has stopped for good, and is not just unreachable, because otherwise both servers could accept writes. Connect to the OLD server and run `REPLICAOF NO ONE`, `CLIENT UNPAUSE` and `CONFIG REWRITE`, so that it accepts writes again. Then start the import again."]
        see "operate/migrate.md#when-something-fails";
    BackupFails "backup-fails" Notice
        says "{} cannot write a backup: {}"
        means "The backup directory (`--backup-dir`) is full, missing or not writable, or the transfer from Redis was interrupted. The live data and the older backups are intact, and another pod writes the backup if it can."
        advice ["If the directory is full, enlarge it, or keep fewer backups with `--backup-keep` (chart value `backup.keep`). If access is denied, let the user of the sidecar write there (chart value `security.fsGroup`). The sidecar tries again by itself."]
        see "operate/backup.md#when-backups-fail";
    BackupAhead "backup-ahead" Notice
        says "{} has a backup with a time in the future: {}"
        means "A clock was wrong when this file was written, or is wrong now. New backups are still written. But an automatic restore goes by the time in the file name, so it would choose this file even if newer backups exist."
        advice ["Correct the clock (NTP). If the time in the file name is wrong, move the file out of the backup directory, so that no restore chooses it."]
        see "operate/backup.md#when-backups-fail";
    BackupElsewhere "backup-elsewhere" Notice
        says "the backups of {} need attention"
        means "{pod} could not write its last backup, or has a backup with a time in the future. The live data is not affected."
        advice [ASK_ITS_SIDECAR]
        see "operate/backup.md#when-backups-fail";
    SettingsElsewhere "settings-elsewhere" Notice
        says "the settings of the Redis of {} need attention"
        means "That Redis has a missing or unsuitable setting, or its settings or users differ from the other servers. No data is lost so far."
        advice [ASK_ITS_SIDECAR];
    MemoryShort "memory-short" Notice
        says "the Redis of {} uses more than 60 % of its memory: a full resync may need as much again"
        means "Redis forks to send a full sync to a replica, and under heavy writes that can double its memory use. Redis could then be killed for running out of memory, just when a replica needs its data. No data is lost so far."
        advice ["Give Redis more memory (chart value `redis.resources.limits.memory`), or delete keys that you no longer need. Aim for twice as much memory as `maxmemory`. Do not lower `maxmemory` below the size of the data, because Redis would evict keys or refuse writes."];
    FileUnusable "file-unusable" Notice
        says "{}: {}; the previous content stays in use"
        means "A file with a password or a certificate has changed, and the new content is unreadable, empty or inconsistent. No data is at risk and everything works for now, but this sidecar could not start again with that file."
        advice [REPAIR_FILE]
        see "operate/rotation.md";
    NewLoginRefused "new-login-refused" Notice
        says "The Redis at {} does not accept the new content of --redis-password-file or --redis-cert ({}): the previous content is still used"
        means "The sidecar has been given a new password or certificate before Redis was told to accept it. It keeps using the old one, so no data is at risk, but a pod that restarts now could not join the others."
        advice ["For a new password, add it to every running Redis, in addition to the old password. Step 1 of the rotation in the manual has the commands for this. For a new certificate, add its CA to the CA file of Redis."]
        see "operate/rotation.md#a-new-password";
    OldLoginUsed "old-login-used" Notice
        says "The Redis at {} refuses the first password of --redis-password-file and accepted an older one: let Redis accept the first password before you remove the older one"
        means "A password change has stopped halfway. The password file has the new password on its first line, but Redis only accepts the old one below it. Everything works for now, and no data is at risk."
        advice ["Add the new password to every running Redis, in addition to the old password. Step 1 of the rotation in the manual has the commands for this. Remove the old password from the file only after that."]
        see "operate/rotation.md#a-new-password";
    LoginEnds "login-ends" Notice
        says "A new connection to the Redis at {} would fail: {}"
        means "The sidecar is still connected to its Redis, but could not log in again. If that connection breaks, it cannot manage this Redis any more. No data is lost so far."
        advice ["If the error is about the password, put the password that Redis accepts now into `--redis-password-file`. If it is about a certificate, renew that certificate. On Kubernetes, both come from Secrets.",
            "The sidecar reads the changed file without a restart. To test the login:",
            "$ {redis-hive} check"]
        see "operate/rotation.md";
    CertificateEnds "certificate-ends" Notice
        says "The certificate {} {}: replace it"
        means "The certificate expires within 14 days, has expired, or is not valid yet. While a certificate is invalid, clients and replicas cannot make new connections. The stored data is not affected."
        advice ["Put a renewed certificate and its key in place of the old files, on Kubernetes by updating the TLS Secret. The sidecar and Redis load them without a restart."]
        see "operate/rotation.md#new-certificates";
    CertificatesUnread "certificates-unread" Notice
        says "Redis could not reload its certificates: {}"
        means "The certificate files of Redis have changed, but the new ones are broken or missing. Redis keeps using the old certificate, so no data is at risk, but it could not start again with these files."
        advice ["Read the error in the log of Redis. Then correct the files, on Kubernetes by updating the TLS Secret:",
            "$ {redis log}"]
        see "operate/rotation.md#new-certificates";
    LoginElsewhere "login-elsewhere" Notice
        says "passwords or certificates for Redis need attention at {}"
        means "A password or a certificate of {pod} is unreadable, is rejected by Redis, or expires soon. No data is lost so far."
        advice [ASK_ITS_SIDECAR];
    DnsFailing "dns-failing" Notice
        says "DNS: the last lookup by {} failed, completely or in part"
        means "The sidecars remember the pods that they already know, so the hive keeps working and no data is at risk. But a new or restarted pod cannot join until DNS works again."
        advice [REPAIR_DNS]
        because WaitsForDns;
    SecretFile "secret-file" Notice
        says "--secret-file: {}; the previous secrets stay in force"
        means "The file with the secret that the sidecars share has changed, and the new content is unreadable, too short, or not printable ASCII. No data is at risk and everything works for now, but this sidecar could not start again with that file."
        advice [REPAIR_FILE]
        see "operate/rotation.md#a-new-secret-of-the-nodes";
    SecretFileElsewhere "secret-file-elsewhere" Notice
        says "the --secret-file of {} cannot be used; the previous secrets stay in force"
        means "The file with the secret that the sidecars share has changed, and the new content is unreadable, too short, or not printable ASCII. No data is at risk and everything works for now, but that sidecar could not start again with the file."
        advice [ASK_ITS_SIDECAR];
    NoSecret "no-secret" Notice
        says "no secret (--secret-file) at {}: anyone who reaches the peer port can read the state and become the leader"
        means "The sidecars do not authenticate each other. Anyone who can connect to port 6390 could pose as a sidecar, and read or replace all data."
        advice ["Plan for downtime: sidecars with and without a secret ignore each other, so a hive without volumes can lose its data in this change. Stop the writes of your applications, and save the data:",
            "[here] $ {redis-hive} backup - >hive.rdb",
            "Give all sidecars the same secret in `--secret-file` (chart values `auth.enabled` and `auth.generate`, which also give Redis a password). If the hive comes back empty, restore the file."]
        see "start/install.md#create-the-secret";
    SyncPending "sync-pending" Notice
        says "--sync-replicas is not yet in force: not all sidecars have confirmed that they use it{}"
        means "The hive is switching to the durable mode, which takes effect only when all pods run with the new setting. Until then, a failover can still lose the last acknowledged writes."
        advice ["Wait for the rollout to finish. If it is stuck, look for a pod that is down, or that has a different `--sync-replicas`:",
            "$ {list}"]
        see "reference/guarantees.md#--sync-replicas";
    MembersPending "members-pending" Notice
        says "--members is not yet in force: {} has no list"
        means "`--members` lists the pods that may vote, by name. Until every sidecar has that list, votes are counted by IP address, so a replaced pod could vote alongside its successor. This is normal during the rollout that adds the list, and no data is lost."
        advice ["Wait for the rollout to finish. If none is running, give every sidecar the same `--members`:",
            "$ {list}"]
        see "reference/guarantees.md#members";
    MemberUnlisted "member-unlisted" Notice
        says "{} ({}) is not listed in --members: it does not count for the quorum"
        means "This pod replicates the data, but has no vote in elections, because its name is not in the list of voting pods (`--members`). This is normal while you add a pod. No data is at risk."
        advice ["Wait for the rollout to finish. If none is running, compare the name in the message with `--members`, and correct the list or the `--member-name` of that sidecar. This command shows the list:",
            "[here] $ {redis-hive} status --all"]
        see "reference/guarantees.md#members";
    ClocksDiffer "clocks-differ" Notice
        says "the clock of {} is {} s ahead of the clock of {}"
        means "Ordinary failovers do not depend on the time of day. But if the pods ever hold unrelated data, for example after one started empty during a network partition, the clocks help decide which data is kept. Logs are also hard to compare."
        advice ["Synchronize the clocks of the Kubernetes nodes with NTP. On each of them, this command shows whether that works:",
            "$ timedatectl status"];
    VersionsDiffer "versions-differ" Notice
        says "sidecars of several versions run: {}"
        means "An upgrade of redis-hive is in progress, or was not finished. These versions work together, so no data is at risk. A sidecar that is too old to report its version is listed as `older`."
        advice [FINISH_ROLLOUT]
        see "operate/upgrade.md";
    RankedByOffset "ranked-by-offset" Notice
        says "a sidecar of an older version takes part, so elections compare the data only by its replication offset"
        means "An upgrade of redis-hive is in progress, or was not finished. If a network partition creates two masters now, the master that has written more bytes wins, even if replicas have confirmed the writes of the other one."
        advice [FINISH_ROLLOUT]
        see "operate/upgrade.md";
    ServersDiffer "servers-differ" Notice
        says "Redis servers of several versions run: {}"
        means "An upgrade of Redis is in progress, or was not finished. No data is lost, but an older Redis may be unable to replicate from a newer master."
        advice [FINISH_ROLLOUT]
        see "operate/upgrade.md";
}
