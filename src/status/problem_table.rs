//! The message, the meaning, the advice and the possible causes of every problem of a hive.
//!
//! `redis-hive status`, the web page, `/status`, the metrics and `docs/reference/problems.md` are all
//! made from this table. To add a problem, add a row, and report it with `Problem::new` where it is
//! detected. The module `advice` describes the notation of the steps.

use crate::cluster_problems::with_cluster_problems;
use crate::problem::{ProblemInfo, Severity};

// The steps that several problems share.

const FIND_MISSING_POD: &str = "\
    [kubernetes] Check the Kubernetes node and the pod:
    $ {kubectl for nodes} get node {machine}
    $ {describe}
    [kubernetes] Kubernetes needs a minute to mark a dead node NotReady. If the node stays Ready, delete nothing, and look for the cause in the events of the pod and in your NetworkPolicies. If the node is only rebooting, wait.
    [elsewhere] Find out why {pod} is down, and start it again. If it is running, check that no firewall blocks it:
    $ {describe}";
const REPLACE_MACHINE: &str = "\
    [kubernetes] If the node is NotReady and will not return, confirm in your cloud or server console that it is powered off. Do not continue until you are sure, because a pod that still runs there could become a second master.
    [kubernetes] Only if the node is powered off, mark it as out of service. In about a minute, Kubernetes recreates the pod on another node, so add one if you have none to spare:
    $ {kubectl for nodes} taint node {machine} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute
    $ {list}
    [kubernetes] If the new pod stays Pending because of volume node affinity, its volume was on a local disk of the dead node. Unless writes work, that disk may hold the only copy of the newest data, which you get back only by repairing the node. Only if the disk is gone for good, discard the volume:
    $ {kubectl} delete pvc data-{pod} --wait=false
    $ {restart}
    [kubernetes] Wait until the new pod is Running. Only then delete the dead node, because Kubernetes needs its taint to release the disks:
    $ {kubectl for nodes} delete node {machine}
    [elsewhere] If its host is gone for good, first make sure that the host is powered off, because otherwise there could be two masters. Then start Redis and the sidecar on another host, with the same name and settings. This loses any data that only the old host had.";
const RESTORE_QUORUM: &str = "\
    Do not lower `--quorum`, because that allows two masters. Instead, find the pods that are down, and bring them back:
    $ {list}
    If all pods are running, check that no firewall or NetworkPolicy blocks port 6390 between them.";
const MOVE_POD: &str = "\
    [kubernetes] If the volumes are on local disks, follow the manual instead of these steps. Otherwise add a Kubernetes node, or make room on another one.
    [kubernetes] Check that `status` shows a replica for every master, and no other problem. If not, stop here, because the next step could stop writes or lose data.
    [kubernetes] Delete the pod, so that Kubernetes schedules it again:
    $ {restart}
    [elsewhere] While all replicas are in sync, move one Redis with its sidecar from that machine to another host.";
const ENLARGE_VOLUME: &str = "\
    [kubernetes] Enlarge the volume by raising `spec.resources.requests.storage`, if its StorageClass allows that:
    $ {kubectl} edit pvc data-{pod}
    [elsewhere] Enlarge the disk.
    If you cannot, see what takes up the space:
    $ {beside redis}du -h {data}
    To free space, move old data from `rescued/` to another disk. Do not just delete it, because it can hold writes that exist nowhere else. Never touch `appendonlydir`, which holds the current data.";
const REPAIR_DNS: &str = "\
    Read the error of the lookup, and check that `--service` has the right DNS name:
    $ {sidecar log}
    [kubernetes] Check that the DNS servers of Kubernetes are running, and that no NetworkPolicy blocks port 53:
    $ {kubectl for nodes} -n kube-system get pods -l k8s-app=kube-dns";
const ASK_ITS_SIDECAR: &str = "\
    Ask the sidecar of {pod}, which knows the details, and follow its advice:
    $ {redis-hive} status --all";
const ALLOW_CONFIG: &str = "\
    Usually the Redis user of the sidecars is only missing a permission. As an administrator, add `+config` to that user with `ACL SETUSER` on every Redis, and in your ACL configuration. If that helps, stop here.
    Otherwise {redis config} has a line `rename-command CONFIG`. Removing it needs a restart, which could lose data in this state, so stop your applications and take a backup. This command fetches the newest data of the hive:
    [here] $ {redis-hive} backup - >hive.rdb
    Once the backup has succeeded, remove the line and let the pods restart. Restore hive.rdb if keys are missing, and start the applications again.";
const REPAIR_FILE: &str = "\
    Correct the file before any pod restarts, on Kubernetes by updating the Secret that it comes from. The sidecar reads it again by itself.";
const LIST_POLICIES: &str = "\
    [kubernetes] Look for a NetworkPolicy that blocks this traffic:
    $ {kubectl} describe networkpolicy";
const FINISH_ROLLOUT: &str = "\
    Wait for the rollout to finish. If it is stuck, find the pod that is not ready, and repair it:
    $ {list}";
const RESTART_IN_TURN: &str = "\
    Unless your change has already started a rollout, restart the pods one at a time, each Redis together with its sidecar. Before each restart, wait until all replicas are in sync.";
const KILL_SCRIPT: &str = "\
    If Redis is stuck in a script, stop the script. For a function, use FUNCTION KILL. This is harmless for the data:
    $ {redis-cli: SCRIPT KILL}
    If Redis answers UNKILLABLE, the script has already written, and only the end of this Redis stops it. First check that the Redis of every other pod is running, because without a volume this Redis loses its data:
    $ {list}
    Then shut this Redis down. It restarts, a replica takes over, and the writes of the script are dropped. The durable and persistent modes lose no acknowledged write. The available mode and Redis Cluster lose the writes that had not reached a replica when the script began:
    $ {redis-cli: SHUTDOWN NOSAVE}";
const FIND_SLOW_COMMAND: &str = "\
    Look for a slow command in the slow log. Redis answers as soon as that command has ended:
    $ {redis-cli: SLOWLOG GET 5}";
const ALLOW_SLOW_COMMAND: &str = "\
    If there is one, change the application that sends it. If you need such commands, set `--redis-timeout` (chart value `hive.settings.redis-timeout`) above their duration, so that they cause no failover.";
const RAISE_MEMORY: &str = "\
    [kubernetes] To double the memory of Redis, upgrade with your RELEASE, and the CHART in its installed version. This works while a pod is down, and replaces all pods one at a time:
    $ {helm} upgrade RELEASE CHART --reuse-values --no-hooks --set redis.resources.requests.memory={twice the memory},redis.resources.limits.memory={twice the memory}
    [elsewhere] To give Redis more memory, raise its memory limit and `maxmemory` on every node, and restart the nodes one at a time. Before each restart, wait until another Redis has the data.";
const LEAVE_PROTECTED_MODE: &str = "\
    Do not restart this Redis yet, because it may hold the only copy of the data. Make sure that a firewall or NetworkPolicy admits only trusted clients, and then turn protected mode off:
    $ {redis-cli: CONFIG SET protected-mode no}
    Once the replicas are in sync, make that permanent with the Redis option `--protected-mode no`.
    Plan to set a password later, in `requirepass` or in the ACL file. Setting one now would lock out the sidecars and your applications.";
const CHECK_VALUES: &str = "\
    [kubernetes] If this began with a sync or an apply of the chart, check whether it has lost values, such as those for TLS, the password or the memory. If so, delete no pod that works, and apply the complete values again (docs/operate/forgotten-values.md).";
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
        advice ["Wait a few seconds, because an election normally takes no longer. If there is still no leader, look for pods that are down:",
            "$ {list}",
            "Do not restart running pods, because their memory may hold the only copy of the data."]
        because HandedOver SecondWorkload LineageConflict StartsSoon WaitsForDisks DisksUnranked NoQuorum WaitsForMembers NoCopies WaitsForDns WaitsForNode OtherBackups BackupNotDownloaded BackupAwaited CannotLead OtherHistory NoEpoch Paused RedisLogin WritesUnrecorded NotRecorded DiskSlow LinkCut;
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
        advice ["Find the reason in the error that your applications get, or in the log of the sidecar:",
            "$ {sidecar log}",
            "Fix that cause. Clients can then connect again."]
        because HandedOver NoLeader NoLease Paused;
    ClientsHeld "clients-held" Outage
        says "clients of {} wait for a master"
        means "The sidecar keeps requests waiting while there is no master, as it does in every failover and switchover. It forwards them as soon as there is a master, or answers with an error after `--hold-timeout`. The wait itself loses no data."
        advice ["Wait a few seconds. If clients still wait, read why in the log of the sidecar:",
            "$ {sidecar log}"]
        because NoLeader NoLease MastersDie Paused;
    MastersDie "masters-die" Outage
        says "one master has failed after another, so clients wait until a replica has copied the data from {}"
        means "A request may be killing each Redis that runs it, and its client repeats it after every failover. The hive keeps clients away from the last Redis with the data until there is a second copy. The available mode waits for at most 30 s. The wait itself loses no data."
        advice ["Do not restart {pod}, because it may hold the only copy of the data. Look at why the other Redis servers have ended:",
            "$ {last exits}",
            "If they ran out of memory, stop the application that repeats the request, usually a script or a read of a very large key. Its log shows a broken connection at the time of each failover:",
            "$ {redis-hive} explain"]
        see "reference/guarantees.md#repeated-failovers";
    MastersHang "masters-hang" Outage
        says "the master at {} hangs like the master before it, so it is only replaced after {} s without an answer"
        means "A client is probably repeating a slow command, such as KEYS, which would block the next master too. So the hive waits for the command to end, instead of starting another failover. The wait loses no data."
        advice [FIND_SLOW_COMMAND,
            ALLOW_SLOW_COMMAND]
        see "reference/guarantees.md#repeated-failovers";
    NoLease "no-lease" Outage
        says "the leader has lost its quorum: it needs the support of {} sidecars, including itself"
        means "The leader has stopped forwarding requests to the master, because the sidecars that it cannot reach might elect a second master. This loses no data, and writes resume when enough sidecars are back."
        advice [RESTORE_QUORUM]
        because SecondWorkload PeerRefused MemberTwice MembersConflict NodeSilent NodeDeaf LinkCut MemberUnlisted MemberMissing;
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
        advice ["Find out why {pod} is down, and bring it back with its volume, so that the hive starts by itself:",
            "$ {describe}",
            "If the missing pods cannot return soon, make sure that they have really stopped, and are not just unreachable.",
            "Only then start without them, which needs more than half of the pods. This command loses the writes that only the missing volumes have:",
            "[here] $ {redis-hive} start-without {members}"]
        see "operate/troubleshooting.md#the-hive-waits-for-a-disk"
        because DataNotLoaded LoadIncomplete DataFlushed RedisCannotStart RedisAbsent RedisSilent;
    DisksUnranked "disks-unranked" Outage
        says "the hive does not start: {}. Available volumes: {}"
        means "The sidecar normally keeps a state file on each volume, which says how recent the data is. These volumes have no such file, so the hive cannot tell which data is the newest. It changes nothing, and accepts no clients, until you choose."
        advice ["Decide which volume to keep, normally the volume of the last master. The numbers of keys in the message and the dates of the files can help. Take snapshots of the volumes if you are not sure.",
            "Replace UNWANTED with the other pods that have keys, separated by spaces. This command overwrites their data:",
            "$ {redis-hive} start-without UNWANTED"]
        see "operate/troubleshooting.md#the-hive-waits-for-a-disk";
    NoQuorum "no-quorum" Outage
        says "{} cannot lead without a quorum: {}"
        means "Too few sidecars reach each other to elect a leader, so clients cannot write. This protects the hive against having two masters. The running pods keep their data."
        advice [RESTORE_QUORUM]
        see "operate/troubleshooting.md#a-machine-died"
        because SecondWorkload PeerRefused MemberTwice MembersConflict NodeSilent NodeDeaf LinkCut MemberUnlisted MemberMissing;
    WaitsForMembers "waits-for-members" Outage
        says "the hive waits for {}: {}{}"
        means "Writes are down, because {pod} does not respond, and it may have acknowledged writes that the running pods are missing. If it comes back with its data, nothing is lost. If you replace it with an empty pod, writes resume too, but whatever only {pod} had is lost."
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
        means "Requests of clients hang, or get the error `-BUSY`. A master that hangs is replaced after `--redis-timeout`. It is not replaced if it runs a script, if failovers are paused, or if only this sidecar cannot reach it. No data has been lost so far."
        advice ["Ask the sidecar of the master what is wrong, and follow its advice:",
            "$ {redis-hive} status",
            "If that sidecar reports no problem, check that no firewall or NetworkPolicy blocks port 6379 between the two pods."]
        because MastersHang RedisBusy RedisFull RedisHangs RedisLogin RedisSilent PeerLogin;
    WritesWait "writes-wait" Outage
        says "writes wait, because too few replicas confirm them (available: {}, needed: {})"
        means "In the durable and persistent modes, a write is acknowledged only after enough replicas have it. Until they are in sync again, clients get the error `-NOREPLICAS` or `-UNCONFIRMED`. Writes that were acknowledged earlier are not affected."
        advice ["Look for pods that are down, and bring them back:",
            "$ {list}",
            "If all pods are running, wait until the replicas have copied the data."]
        see "reference/guarantees.md#--sync-replicas"
        because SecondWorkload NoLeader MastersDie WaitsForMembers MemberTwice SyncQueued NodeSilent NodeDeaf LinkCut SyncRights CopySkips RedisSilent RedisIsolated DataFlushed CopyBehind MemberMissing;
    WritesUnconfirmed "writes-unconfirmed" Outage
        says "no replica has confirmed the writes of the clients of {} for {} s"
        means "In the durable and persistent modes, a write is acknowledged only after a replica has confirmed it. After `--hold-timeout`, clients get the error `-UNCONFIRMED`, which means that their write may or may not survive. Writes that were acknowledged earlier are not affected."
        advice ["Check whether the replicas are short of CPU:",
            "$ {load}",
            "Check that no firewall or NetworkPolicy blocks the ports 6379 (replication) and 6390 (between sidecars)."]
        see "reference/guarantees.md#--sync-replicas"
        because WritesWait NoLease MasterSilent SyncRights WritesUnrecorded MasterRefuses DiskSlow DiskElsewhere;
    MasterRefuses "master-refuses" Outage
        says "the master at {} refuses writes"
        means "Clients get an error such as `-OOM`, `-MISCONF` or `-NOREPLICAS` when they write, usually because the memory or the disk of the master is full. The data that is already stored is not affected."
        advice [ASK_ITS_SIDECAR]
        because MemoryFull MisConf NoReplicas WritesUnrecorded DiskFull DiskFails ClientMemory;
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
        advice [CHECK_VALUES,
            "[kubernetes] Delete keys that you no longer need, or raise the chart value `redis.resources.limits.memory` and upgrade the release. `maxmemory` grows with that limit, unless `redis.config` sets it. Do not raise `maxmemory` alone, because Redis needs the remaining memory for a full sync.",
            "[elsewhere] Delete keys that you no longer need, or raise `maxmemory` on every Redis. Keep it at half of the available memory, because Redis needs the rest for a full sync."]
        see "start/production.md#size-the-memory";
    WaitsForDns "waits-for-dns" Outage
        says "{} waits for DNS ({})"
        means "This sidecar finds the other pods through DNS, so it knows nothing about them yet. They may well be serving clients normally. No data is at risk, and this pod joins them as soon as DNS works."
        advice [REPAIR_DNS];
    WaitsForNode "waits-for-node" Outage
        says "{} waits for another sidecar: {}"
        means "This Redis does not become the master while another Redis might hold better data, because it would overwrite that data. Clients of this sidecar wait until a master is chosen."
        advice ["Wait a minute, because this is normal while pods start. If it lasts, check that all pods are running:",
            "$ {list}",
            "Check that all sidecars have the same hive name (`--name`) and secret."]
        because PeerRefused NodeSilent NodeDeaf LinkCut RedisElsewhere;
    OtherBackups "other-backups" Outage
        says "the hive is empty, and {} only has backups of another hive, named {}"
        means "The hive is set to restore its newest backup when it starts empty, but the backup files carry the name of a different hive. You may have renamed the hive, so it accepts no clients until you decide. The backups are not changed."
        advice ["If you want the data from these backups, give this hive that name, with `--name` on all sidecars (chart value `sites.name`, which names the hive). It then restores the newest backup.",
            "Only if you want to start without data instead, remove `--restore-from` (chart value `backup.restore`)."]
        see "operate/restore.md#after-the-loss-of-all-pods";
    BackupNotDownloaded "backup-not-downloaded" Outage
        says "the hive is empty, and no pod has downloaded the backup {}"
        means "A pod downloads the backup only when it starts, and these pods skipped that because the hive had data then. The hive does not start empty, so clients wait. The backups are not changed."
        advice ["[kubernetes] Delete one pod. Its replacement downloads the backup, and the hive loads it. The writes since that backup are not restored:",
            "$ {restart}",
            "[elsewhere] Put the backup into the directory `--restore-from` of one sidecar. The hive then loads it.",
            "Only if you want to start without any data, remove `--expected-backup` (chart value `backup.objectStorage.restoreFrom`)."]
        see "operate/restore.md#after-the-restore"
        because WaitsForDisks DisksUnranked DataNotLoaded LoadIncomplete;
    BackupAwaited "backup-awaited" Outage
        says "the hive is empty, and cannot restore its newest backup: {}"
        means "The hive is set to restore its newest backup when it starts empty. It does not fall back to an older backup by itself, because that would lose writes, so clients wait. The backups are not changed."
        advice ["If a pod is down, bring it back with its backup volume:",
            "$ {list}",
            "If all pods are running, check that the newest file in the backup directory is readable, and look in the log of Redis for why it cannot be loaded:",
            "$ {redis log}",
            "If the log shows that Redis cannot load the file, give Redis more memory, or the same modules and `databases` setting as before.",
            "Only if the file is damaged, and you accept losing all writes since the previous backup, move it out of the backup directory. The hive then restores the backup before it.",
            "Only if you want to start without any data, remove `--restore-from` (chart value `backup.restore` or `backup.objectStorage.restoreFrom`)."]
        see "operate/restore.md#after-the-loss-of-all-pods";
    CannotLead "cannot-lead" Outage
        says "{} cannot lead: {}"
        means "The hive has no master, and this sidecar cannot become the leader for the reason given. Clients wait until that changes, or until another sidecar is elected. The wait itself loses no data."
        advice ["Wait a few seconds, or as long as Redis needs to load its data. If the problem lasts, read the log of Redis:",
            "$ {redis log}"]
        because OtherBackups BackupNotDownloaded BackupAwaited DataNotLoaded LoadIncomplete RedisCannotStart RedisLogin RedisTls RedisOld RedisCluster RedisUnusable RedisAbsent RedisUnreachable RedisHangs RedisCloses RedisFull RedisProtected RedisBound RedisClosed RedisBusy RedisSilent;
    OtherHistory "other-history" Outage
        says "{} does not replicate from the master: {}"
        means "{pod} and the master hold unrelated data, for example because two separate hives have found each other. Replication would overwrite the data of {pod}, so both keep their data until you decide."
        advice ["Look at the keys of {pod}, and decide whether you need them. If you do, copy them to the master first, for example with `MIGRATE`:",
            "$ {redis-cli}",
            "When you no longer need the data of {pod}, restart it. Its data is then replaced for good by the data of the master:",
            "$ {restart}"]
        see "operate/restore.md#restore-some-keys";
    NoEpoch "no-epoch" Outage
        says "{} cannot lead: the counter of elections (the epoch) has reached its limit"
        means "The hive has no leader and cannot elect one any more, so clients cannot write. Normal operation never gets near this limit, so someone has probably forged messages between the sidecars. The Redis servers still have their data."
        advice ["Do not restart the pods, because without volumes that destroys the data. First save the data to a file. This command fetches the newest data, whichever pod has it. Continue only if it succeeds:",
            "$ {redis-hive} backup - >hive.rdb",
            "Install a new hive under another name, with a new secret, and restore that file, or your newest backup, into it.",
            "Check the data in the new hive, and point your applications at it. Only then remove this hive."]
        see "operate/restore.md";

    // Risks: one more failure may cost data or service.

    DataLost "data-lost" Risk
        says "the hive has lost data at {}: {}"
        means "The hive continues without this data, so applications may find keys missing or outdated. This warning stays for a day, or until a restore. It does not change the exit code of `status`, and blocks no rollout."
        advice ["Tell the owners of the applications. If they can do without the lost data, as with a cache, you need no restore.",
            "Find the newest file from before the loss, and copy it to your machine now, because new backups replace old ones. The sidecars write backups {backups}. They keep rescued data of former masters {rescued files}. If you upload backups (chart value `backup.objectStorage`), look in that bucket too.",
            "A restore removes everything that was written since the loss, so save that first. To copy only the missing keys instead, follow the manual:",
            "$ {redis-hive} backup - >since-the-loss.rdb",
            "Replace all data by your FILE:",
            "$ {redis-hive with input} restore - --hive {hive} --discard <FILE",
            "Find out why the Redis servers have ended, so that it does not happen again:",
            "$ {last exits}"]
        see "operate/restore.md#status-reports-a-loss";
    SecondWorkload "second-workload" Risk
        says "pods without the hive's settings, such as {}, run beside its voting pods"
        means "The chart was probably applied without its values, which has started a Deployment beside the StatefulSet. The extra pods have no quorum, so writes can stop, or be acknowledged without a replica. This does not end by itself."
        advice ["[kubernetes] Look for a Deployment and a StatefulSet with the same name. If the Deployment is the older one, stop here, and follow the manual:",
            "$ {kubectl} get deployments,statefulsets",
            "[kubernetes] Restart no pod of the StatefulSet, because the apply has also replaced its settings. Apply the chart again with your complete values.",
            "[kubernetes] Delete the Deployment, with its name in place of NAME. The pods of the StatefulSet keep the data:",
            "$ {kubectl} delete deployment NAME",
            "[elsewhere] Stop the extra pods, or give them the settings of the others."]
        see "operate/forgotten-values.md#a-deployment-runs-beside-the-statefulset";
    ModeLowered "mode-lowered" Risk
        says "the hive began to leave the durable mode at {}: this sidecar has no --sync-replicas"
        means "Writes no longer wait for a replica, so a crash can lose acknowledged writes. If you did not plan this change, a setting was forgotten in the last rollout. This warning stays for a day, and does not change the exit code of `status`."
        advice ["If you have changed the mode on purpose, there is nothing to do.",
            "Otherwise roll out `--sync-replicas`, `--quorum` and `--members` again (chart value `mode`). Check that no other setting is missing."]
        see "operate/forgotten-values.md#where-the-chart-cannot-see-kubernetes";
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
            "Replace UNWANTED with the pods whose data you want to overwrite:",
            "$ {redis-hive} start-without UNWANTED"]
        see "operate/troubleshooting.md#the-volumes-hold-different-data-sets";
    RescueBlocks "rescue-blocks" Risk
        says "{} does not replicate from the master, because it cannot save its own data first"
        means "This Redis may hold acknowledged writes that the master does not have. The sidecar wants to save them to `rescued/` on the volume before a full sync overwrites them, but cannot write there. Until then, the hive has one replica fewer."
        advice [ENLARGE_VOLUME,
            "Only if you cannot make room and do not need these writes, discard the data of {pod} for good. Despite the name of the command, the pod stays in the hive, and copies the master:",
            "$ {redis-hive} start-without {members}"]
        see "operate/volumes.md#get-data-from-a-rescued-aof";
    RecordOutdated "record-outdated" Risk
        says "the state file of {} makes its volume look newer than the running data"
        means "Versions 0.3.0 and 0.4.0 could forget that the data had once been restored, and then stopped updating their state files. Nothing is lost yet. But if a pod restarts with one of these versions, its volume can win an election and undo the latest writes. Newer sidecars repair this by themselves."
        advice ["Upgrade all pods, and do not restart a pod with the old version meanwhile.", FINISH_ROLLOUT]
        see "operate/upgrade.md";
    RedisLogin "redis-login" Risk
        says "{}: Redis does not accept the credentials or their rights: {}"
        means "The sidecar cannot manage its Redis, because the password or the user is wrong, or the user is missing a permission. Renaming `AUTH` has the same effect. The data in this Redis is untouched, but it cannot take over in a failover."
        advice ["If the error is WRONGPASS or NOAUTH, make sure that `--redis-password-file` (on Kubernetes, the key `redis-password` of the release's Secret) has the password of Redis, and that `--redis-username` names the right ACL user.",
            "If the error is NOPERM, give that user the missing permissions. The manual has the complete ACL rule."]
        see "reference/redis.md#the-redis-user-of-the-hive";
    SyncRights "sync-rights" Risk
        says "{}: the Redis user of the sidecars may not use the channels of --sync-replicas: {}"
        means "The sidecars use Pub/Sub channels to confirm that a write has reached a replica. Without permission to use them, writes cannot be acknowledged. The data that is already stored is not affected."
        advice ["Open redis-cli on each Redis. For {pod}:",
            "$ {redis-cli}",
            "The next step takes all other channels away from the user of the sidecars. If your applications log in as the same user, note their channels, and append each as &NAME.",
            "Run `ACL SETUSER USER +@pubsub resetchannels &redis-hive:*`, where USER is the user of the sidecars. Add the same rules to your ACL configuration."]
        see "reference/redis.md#the-redis-user-of-the-hive";
    RedisTls "redis-tls" Risk
        says "{}: no TLS connection to Redis: {}"
        means "The sidecar does not trust the certificate of its Redis, or Redis does not trust the certificate of the sidecar. The data in this Redis is untouched, but the sidecar cannot manage it."
        advice ["Correct the certificates, on Kubernetes in the TLS Secret. They must be valid now, be signed by the configured CA, and include the name that the sidecar expects. This command tests them:",
            "$ {redis-hive} check"]
        see "connect/tls.md";
    RedisOld "redis-old" Risk
        says "{} cannot be used: {}"
        means "Redis versions before 6.2 do not have the commands that a safe failover needs, so the sidecar leaves this Redis and its data alone."
        advice ["If you need the data of this Redis, run SAVE, and copy the RDB file to another machine. Without a volume, the upgrade erases the data.",
            "Upgrade to Redis 6.2 or later, or to Valkey."];
    RedisCluster "redis-cluster" Risk
        says "{} cannot be used: {}"
        means "This Redis runs in cluster mode, where the sidecar of a hive cannot set up replication. The sidecar leaves this Redis and its data alone."
        advice ["If this Redis is not part of a Redis Cluster that you need, start it with `--cluster-enabled no`. To run Redis Cluster with redis-hive instead, see the manual."]
        see "start/should-i-use-it.md#more-data-than-one-master-holds";
    RedisUnusable "redis-unusable" Risk
        says "{} cannot be used: {}"
        means "The sidecar does not understand the answers at this address. The server there is not Redis, expects TLS, or has the command `INFO` renamed. The sidecar has not changed any data."
        advice ["If this Redis holds the only copy of data that you need, run SAVE, and copy the RDB file to another machine. The next step can restart Redis.",
            "Fix the cause that applies: a wrong address in `--redis`, a missing `--redis-tls`, or a line `rename-command INFO` in {redis config}. Then test the connection:",
            "$ {redis-hive} check"];
    RedisCannotStart "redis-cannot-start" Risk
        says "Redis does not start: {}"
        means "Redis, or the script that starts it, has rejected its configuration or the files on its volume. These files are unchanged, but this Redis can be neither master nor replica until it starts."
        advice ["Read the whole error in the log of Redis:",
            "$ {redis log}",
            "If it names a setting, correct that setting.",
            "If it names a damaged file, take a snapshot of the volume before you try a repair, because `redis-check-aof --fix` drops all writes after the damage. While another pod is the master, it is simpler to give this pod an empty volume, as the manual describes."]
        see "operate/volumes.md#faults-of-disks"
        because DiskFull DiskFails;
    DataNotLoaded "data-not-loaded" Risk
        says "the volume has data that Redis does not load: {}. Redis only loads the AOF in {}"
        means "Besides its AOF, the volume has extra data files that Redis ignores. They may contain newer data, so this Redis is not allowed to become the master. If no other Redis is still running with the data, writes stay down until you decide. Nothing has been deleted."
        advice ["Compare the dates and sizes of the AOF and of the extra files:",
            "$ {beside redis}ls -lR {data}",
            "If the AOF has the data that you want, move the extra files to the directory `rescued/` on the same volume. The sidecar then continues by itself.",
            "If you want the data of the extra files instead, follow the manual."]
        see "operate/volumes.md#begin-with-existing-files";
    LoadIncomplete "load-incomplete" Risk
        says "Redis has skipped commands while loading its AOF, so it does not become master while the file {} exists"
        means "The data in this Redis is incomplete, but the whole AOF has been saved to `rescued/` on the volume. If a master is running, this Redis copies the data from it. Otherwise writes stay down until this Redis has loaded its whole AOF."
        advice ["Read in the log of Redis which commands were skipped:",
            "$ {redis log}",
            "Fix the cause in the configuration of Redis. Usually the user `default` needs the permissions `~* &* +@all`, or `databases` has to be set back to its former value. Then restart this Redis, so that it loads its AOF again:",
            "$ {restart}",
            "Only if you cannot fix the cause, and accept losing the skipped writes, delete the marker file:",
            "$ {beside redis}rm {data}/redis-hive.incomplete"]
        see "operate/volumes.md#faults-of-disks"
        because ReplayDenied;
    DataFlushed "data-flushed" Risk
        says "the Redis of {} has emptied its memory for a full sync that failed, but its volume still has the data"
        means "This Redis is empty in memory, so it does not count as a replica until a full sync succeeds. The data on its volume is intact. If the hive has no master, writes stay down until this Redis has loaded that data again."
        advice ["If the hive has a master, read in the log of Redis why the full sync fails:",
            "$ {redis log}",
            "If the hive has no master, restart this Redis, so that it loads its volume again. Do not delete the volume:",
            "$ {restart}"]
        see "operate/volumes.md#faults-of-disks"
        because CopyFormat CopyEnds ResyncFails;
    ReplayDenied "replay-denied" Risk
        says "after a restart Redis would skip the transactions and scripts in its AOF, because the user `default` is missing permissions: {}"
        means "Redis loads its AOF with the permissions of the user `default`, even if that user is disabled. No data is lost. But if all pods restarted before you fix this, none could become the master. A pod with a new volume may also be unable to join."
        advice ["If clients log in as `default` and must not get all permissions, first move them to a user of their own.",
            "Append `~* &* +@all` to the rule of the user `default` in {redis config}, or in your ACL file.",
            RESTART_IN_TURN]
        see "operate/volumes.md#faults-of-disks";
    UnsafeSetting "unsafe-setting" Risk
        says "Redis has `{} {}`, so {}: set `{} {}`"
        means "With this setting, a failure can lose acknowledged writes that would otherwise survive."
        advice ["Put the recommended value into {redis config}. To apply it at once, also run `CONFIG SET` with it on every Redis. To connect to this Redis:",
            "$ {redis-cli}"]
        see "reference/redis.md#the-start-script";
    MetadataRefused "metadata-refused" Risk
        says "Redis refused CONFIG SET cluster-announce-hostname: {}"
        means "The sidecar borrows this Redis setting, which a hive does not otherwise use, to store how recent the data is. It cannot do that now. If the sidecar restarts, a Redis with older data could therefore be elected master, which would lose writes. If the permission was withdrawn while Redis ran, this Redis also cannot log in to a new master, until about a minute after the permission is back."
        advice [ALLOW_CONFIG]
        see "reference/redis.md#the-redis-user-of-the-hive";
    RedisRestarts "redis-restarts" Risk
        says "the Redis of {} keeps restarting: it has ended more than once within ten minutes"
        means "Usually Redis is killed because it needs more memory than its limit allows. Without a volume it loses its copy of the data each time, and has to copy the master again. This report stays for ten minutes after the last exit."
        advice ["Find out why Redis has ended. `OOMKilled` or `oom` means that it ran out of memory:",
            "$ {last exits}",
            "[kubernetes] For any other reason, read the log of its previous run, and stop here:",
            "$ {kubectl} logs {pod} -c redis --previous",
            "If a request takes the memory, such as a script that never stops allocating, stop the application that sends it. Otherwise Redis needs more memory.",
            RAISE_MEMORY,
            "[kubernetes] Right after the upgrade, delete each pod whose Redis is down, and no other, so that it gets the new limit first. Otherwise the rollout can stop a pod that has the last copy of the data:",
            "$ {kubectl} delete pod {pod} --now"]
        see "operate/upgrade.md#raise-the-memory-while-a-pod-is-down";
    ClientMemory "client-memory" Risk
        says "the buffers of clients, and not the data, have taken too much memory in the Redis of {}"
        means "Clients request large replies, read them slowly, or send large requests. Redis disconnects the clients with the largest buffers at `maxmemory-clients`, and until then other clients can get the error `-OOM`. Deleting keys does not help. This report stays for five minutes after the last such burst."
        advice ["Find the clients with a large `tot-mem`, and their command in `cmd`. Large reads also appear in the slow log:",
            "$ {redis-cli: CLIENT LIST}",
            "$ {redis-cli: SLOWLOG GET 5}",
            "If a client still holds much memory, such as a forgotten MONITOR, disconnect it by its `id`:",
            "$ {redis-cli: CLIENT KILL ID CLIENT_ID}",
            "Change that application so that it reads and writes in smaller parts, for example with HSCAN instead of HGETALL, and keeps up with its subscriptions. If it cannot be changed, raise the memory limit of Redis (chart value `redis.resources.limits.memory`), with which the room for clients grows."]
        see "start/production.md#size-the-memory";
    RedisAbsent "redis-absent" Risk
        says "Nothing listens on {}"
        means "The Redis beside this sidecar has not started yet, has stopped, or listens on another address. Until it is back, the hive has one copy of the data fewer."
        advice ["Read in the log of Redis why it is not running:",
            "$ {redis log}",
            "If it is running, set `--redis` of the sidecar to its address."]
        because DiskFull DiskFails RedisRestarts;
    RedisUnreachable "redis-unreachable" Risk
        says "There is no network route to {}"
        means "The sidecar cannot connect to its own Redis at this address, so that Redis cannot take over in a failover. Its data is untouched."
        advice ["Set `--redis` to the address on which the local Redis listens, normally 127.0.0.1:6379. Then test the connection:",
            "$ {redis-hive} check"];
    RedisHangs "redis-hangs" Risk
        says "{} does not answer"
        means "The Redis beside this sidecar hangs or is overloaded, or the sidecar uses TLS (`--redis-tls`) and Redis does not. If this Redis is the master, a replica takes over after `--redis-timeout`, which can lose the last writes in the available mode."
        advice [FIND_SLOW_COMMAND,
            ALLOW_SLOW_COMMAND,
            "Otherwise, look for swapping or a lack of CPU:",
            "$ {redis log}",
            "$ {load}",
            "If Redis is idle, check that it uses TLS if the sidecar does."]
        because MastersHang DiskSlow;
    RedisCloses "redis-closes" Risk
        says "{} closes every connection without an answer"
        means "The sidecar cannot use its Redis. Usually Redis expects TLS and the sidecar does not use it. A Redis with TLS also behaves like this when it has reached `maxclients`. Its data is untouched."
        advice ["Look for failed TLS handshakes in the log of Redis:",
            "$ {redis log}",
            "If there are any, set `--redis-tls` on the sidecar. If not, check that `--redis` is the address of Redis, and that Redis has not reached `maxclients`."];
    RedisBusy "redis-busy" Risk
        says "{}: Redis is busy with {}"
        means "Redis answers no other commands while it loads its data or runs a long script. The sidecar waits for it and starts no failover, so no data is lost."
        advice ["If Redis is loading its data, wait.",
            KILL_SCRIPT]
        see "operate/troubleshooting.md#a-script-does-not-end";
    RedisFull "redis-full" Risk
        says "{} accepts no further connections: {}"
        means "New clients get the error `max number of clients reached`, while those that are connected keep working. Usually an application leaks connections. The sidecars of a hive keep the last 64 connections of `maxclients` for themselves and for you. Redis keeps its data and its role."
        advice ["Find the application behind the address with the most connections. If that address is a pod of the hive, `status` in that pod names its clients:",
            "$ {list}",
            "Restart that application to free its connections, and then limit its connection pool.",
            "If you need so many connections, run `CONFIG SET maxclients` with a higher number on every Redis, and put it into {redis config}. In a hive, raise `--max-clients` of the sidecars too."]
        see "operate/troubleshooting.md#new-clients-are-refused";
    RedisProtected "redis-protected" Risk
        says "{} accepts connections only from its own pod: {}"
        means "This Redis has no password, so its protected mode rejects the other pods. They cannot replicate from it, and its data would be lost with it."
        advice [LEAVE_PROTECTED_MODE];
    RedisBound "redis-bound" Risk
        says "only its own pod can use this Redis: it does not listen on {}, because of {}"
        means "Other pods cannot replicate from this Redis, and clients cannot reach it. Its data is untouched. This pod is not ready, and its Redis becomes master only if no other Redis can."
        advice ["Check that Redis requires a password, because the next step opens it to the network.",
            "Set `bind * -::*` at run time, which needs Redis 7 or Valkey. Avoid a restart, because this Redis may hold the only copy of the data:",
            "$ {redis-cli: CONFIG SET bind \"* -::*\"}",
            "Once the replicas are in sync, put the setting into {redis config}."];
    RedisClosed "redis-closed" Risk
        says "only its own pod can use the Redis at {}: it refuses other machines, because of {}"
        means "Other pods cannot replicate from this Redis, and clients cannot reach it. Its data is untouched. This pod is not ready, and its Redis becomes master only if no other Redis can."
        advice [LEAVE_PROTECTED_MODE];
    RedisRelogin "redis-relogin" Risk
        says "the sidecars can no longer log in to the Redis at {}: {}"
        means "The password of this Redis was changed, but the sidecars still have the old one, so only existing connections work. The data is untouched. This pod is not ready, and its Redis becomes master only if no other Redis can."
        advice ["If the change was intended, add the new password as the first line of `--redis-password-file` (on Kubernetes, the key `redis-password` of the release's Secret). Keep the old password on the second line, because the other pods still need it. Then finish the rotation as the manual describes.",
            "If the change was a mistake, log in with the new password, and run `ACL SETUSER USER >OLD_PASSWORD`, with the user and the password that the sidecars use."]
        see "operate/rotation.md#a-new-password";
    PeerLogin "peer-login" Risk
        says "{} cannot log in to the Redis of {}: {}"
        means "These pods have different passwords, users or certificates for Redis, so they cannot replicate from each other. No data is lost yet, but it has fewer copies than it should."
        advice [CHECK_VALUES,
            "Do not restart the master until a replica is in sync, because it may hold the only copy of the data.",
            "If you are changing the password, a step was probably skipped. Add the missing password to every running Redis, as step 1 of the rotation in the manual does.",
            "Otherwise, compare `--redis-password-file`, `--redis-username` and `--redis-ca` of the two sidecars, and use the values of the master for both."]
        see "operate/rotation.md#a-new-password";
    RedisIsolated "redis-isolated" Risk
        says "no other sidecar can connect to the Redis of {}, although it is running"
        means "Other pods cannot replicate from this Redis or forward clients to it. Its data is untouched. This pod is not ready, and its Redis becomes master only if no other Redis can."
        advice [CHECK_VALUES,
            "Allow connections between all pods of the hive on port 6379.",
            LIST_POLICIES]
        because PeerLogin;
    CopyRights "copy-rights" Risk
        says "no replica can copy from the Redis at {}: the Redis user of the sidecars may not run {}"
        means "Replicas log in as this user. If this Redis is the master, they receive no data, so new writes exist in only one place. This pod is not ready, and its Redis does not become master while another Redis can."
        advice ["Run `ACL SETUSER USER +psync +sync +replconf` on this Redis, with the user of the sidecars (`--redis-username`) in place of USER. This command opens redis-cli:",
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
        because MastersHang DataNotLoaded LoadIncomplete RedisCannotStart RedisLogin RedisTls RedisOld RedisCluster RedisUnusable RedisAbsent RedisUnreachable RedisHangs RedisCloses RedisFull RedisProtected RedisBusy DiskFull DiskFails DiskElsewhere RedisRestarts;
    RedisElsewhere "redis-elsewhere" Risk
        says "the Redis of {} needs attention"
        means "The sidecar of {pod} cannot use its Redis, or that Redis cannot complete a full sync. It may not be able to take over if the master fails."
        advice [ASK_ITS_SIDECAR]
        because PeerLogin SyncBufferLimit;
    PeerRefused "peer-refused" Risk
        says "the sidecar at {} answers, but is ignored, because it {}"
        means "Sidecars with different secrets or hive names ignore each other. In the available mode, each group can elect its own master, and the writes of one group are lost when they join again."
        advice ["Look for a pod with this address:",
            "$ {list}",
            "If that pod belongs to another installation, there is nothing to do. If the secret has just been changed, wait two minutes, until it has reached all pods.",
            "Otherwise the hive has split in two, and joining the halves can overwrite the data of either. Stop the applications, and take this backup. Then repeat it in the ignored pod, with another file name:",
            "[here] $ {redis-hive} backup - >{pod}.rdb",
            "Undo the change that gave the sidecars different secrets (`--secret-file`) or hive names (`--name`). Check the data, restore a backup if needed, and start the applications again."]
        see "operate/rotation.md#a-new-secret-of-the-nodes";
    MemberTwice "member-twice" Risk
        says "{} has the name {}, and so has another sidecar: neither counts for the quorum"
        means "Each name has one vote in elections, so both sidecars are ignored, and the hive may lose its quorum. This happens when a pod is replaced while the old one still runs, or when two sidecars are given the same name. The data is untouched."
        advice ["List the sidecars, with their addresses and machines, and then the pods that should exist:",
            "[here] $ {redis-hive} status --all",
            "$ {list}",
            "If both sidecars with this name belong to pods that should exist, give each its own `--member-name`.",
            "Otherwise, one of them is left over from a replaced pod. Log in to its machine, and stop that sidecar and its Redis. Do not shut the machine down, because another pod of the hive may run there."]
        see "reference/guarantees.md#members";
    MembersConflict "members-conflict" Risk
        says "--members and --quorum of {} conflict with those of {}, so they do not vote for each other"
        means "The list of voting pods (`--members`) was changed too much in one step. The old and the new pods could each reach a quorum and elect two masters, so they refuse to work together. Writes may stop, but no data is lost."
        advice ["[kubernetes] Do not use `helm rollback`, which can leave the hive without a leader. Make the next changes with `helm upgrade`.",
            "Set `--members` and `--quorum` (chart values `replicas` and `quorum`) to their last working values, and wait until all of those pods are running.",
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
        advice ["[kubernetes] Check the pod, and the Kubernetes node on which it ran. If either is only restarting, wait. If the pod is Pending, its events say why, for example that no other node has room:",
            "$ {describe}",
            "$ {kubectl for nodes} get node {machine}",
            "[kubernetes] If an upgrade or a rollback has removed the pod by mistake, upgrade with the last working values.",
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
        advice ["Read the error in the log of Redis:",
            "$ {redis log}",
            "If the disk is full, enlarge it. Do not delete the RDB and AOF files of Redis to make room."];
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
        advice ["If {pod} has the master, and the other disks are not slow, move the master to another pod. That loses no data. If the command is refused because the master does not answer, repeat it:",
            "$ {redis-hive} switchover",
            "Keep backups and other heavy load off this disk, or move to faster storage."]
        see "runbook.md#redishivediskslow";
    NotRecorded "not-recorded" Risk
        says "the state file on the volume of {} has not been updated for {} s: {}"
        means "The sidecar notes in this file (`redis-hive.record`) how recent the data on the volume is. No data is lost, but if all pods stopped now, the hive could not rely on this volume for the latest writes. After a full sync, this is normal until Redis has rewritten its AOF."
        advice ["Do not restart any pod until this problem is gone. After a full sync, just wait.",
            "If the problem lasts, test the volume, and fix what the test reports:",
            "$ {redis-hive} check"]
        see "runbook.md#redishivenotrecorded"
        because DiskFull DiskFails RewriteFails DiskSlow;
    DiskElsewhere "disk-elsewhere" Risk
        says "the disk of {} needs attention"
        means "The volume of {pod} is full, slow or failing, so it may not hold the latest writes. If it is full, the volumes of the other pods are probably nearly full too."
        advice [ASK_ITS_SIDECAR];
    SyncBufferLimit "sync-buffer-limit" Risk
        says "full syncs keep failing, because the buffer for replicas has reached its cap in the Redis of {}"
        means "During a full sync, the master keeps all new writes in a buffer (`client-output-buffer-limit replica`), and clients write more than fits. The sidecar raises that buffer only up to half of `maxmemory`, and at most to 1 GiB, because the master could otherwise run out of memory. So waiting does not help, and the replica stays without the data."
        advice ["Do not restart the master. Slow down or pause the applications that write the most, until the replica is in sync. A faster network between the pods helps too.",
            "Once all replicas are in sync, give Redis more memory, so that the next full sync has a larger buffer. For a buffer above 1 GiB, also set it in {redis config}.",
            RAISE_MEMORY]
        see "operate/troubleshooting.md#a-full-sync-never-ends";
    ResyncFails "resync-fails" Risk
        says "{} began a full resync {} times and never completed it{}. Possible causes: {}, or the connection breaks, or a server has too little memory or disk space"
        means "A replica cannot get the data, so it cannot take over if the master fails. The sidecar raises each Redis setting named above, and tries again. After six failures it pauses between attempts, because each one slows the master down."
        advice ["Wait for the next attempt, and do not restart the master. If the full sync still fails, look for a lack of memory or disk space in the Redis logs of both the master and the replica. For {pod}:",
            "$ {redis log}",
            "Once the replica is in sync, put the raised values into {redis config}, so that they survive a restart. They are in the log of the sidecar:",
            "$ {sidecar log}"]
        see "operate/troubleshooting.md#a-full-sync-never-ends"
        because SyncBufferLimit DiskFull DiskElsewhere;
    CopyFormat "copy-format" Risk
        says "{} cannot load a copy of {}: it receives no data"
        means "The replica runs an older Redis than the master, or a different product, and cannot read its RDB format. It keeps the data that it has but gets no new writes, so it cannot safely take over."
        advice ["Back up the data, because the master may have the only current copy. This command fetches the current data, whichever pod runs it:",
            "[here] $ {redis-hive} backup - >hive.rdb",
            "Upgrade the replica to the version of the master, or finish the rollout that does so. Do not downgrade the master, and do not kill it before a replica is in sync."]
        see "operate/upgrade.md";
    CopySkips "copy-skips" Risk
        says "{} has skipped a write that it cannot execute, so its copy is not in sync{}"
        means "This replica runs an older Redis than the master, or is missing a module or a command, so its data now differs. It does not count as a replica until it has done a full sync, which it tries at most once a minute. The master has all the data."
        advice ["Find the skipped command in the log of this Redis:",
            "$ {redis log}",
            "Give this replica the version, the modules and the `rename-command` settings of the master. Do not downgrade the master."]
        see "operate/upgrade.md";
    CopyEnds "copy-ends" Risk
        says "{} exits each time it receives a copy of the data"
        means "That Redis is a replica, and crashes during every full sync, so it has no data and cannot take over if the master fails. The data on the master is not affected."
        advice ["Read the log of the replica from before its last restart. It is the pod with a growing number of restarts in this list:",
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
        advice ["Do not restart the master. Look for pods that are down or still starting, and bring them back:",
            "$ {list}",
            "If the hive has only one pod with a Redis, add another."]
        because RedisLogin PeerLogin CopyRights CopyFormat CopySkips CopyEnds SyncBufferLimit ResyncFails PeerRefused NodeSilent NodeDeaf RedisSilent RedisElsewhere CopyBehind MemberMissing;
    OneCopy "one-copy" Risk
        says "only one replica is in sync: after the next failure the data is in one place"
        means "The hive should have more replicas, but only the master and one replica have the current data. No data is lost."
        advice ["Look for pods that are down or still starting, and bring them back:",
            "$ {list}",
            "Do not drain or restart anything else meanwhile."]
        because RedisLogin PeerLogin CopyRights CopyFormat CopySkips CopyEnds SyncBufferLimit ResyncFails PeerRefused NodeSilent NodeDeaf RedisSilent RedisElsewhere CopyBehind MemberMissing;
    CopyBehind "copy-behind" Risk
        says "the replica {} is not in sync: {}"
        means "This is normal for a pod that has just started. Until this Redis has caught up, it serves no reads, and does not become master while another Redis has newer data. The data on the master is not affected."
        advice ["Wait. If it takes longer than copying your data should, read the log of this Redis:",
            "$ {redis log}",
            "If it cannot connect, check that no firewall or NetworkPolicy blocks port 6379 of the master."]
        because LineageConflict RescueBlocks CopyFormat CopySkips CopyEnds SyncBufferLimit ResyncFails RedisSilent SyncQueued PeerLogin RedisElsewhere MasterAuth Paused;
    StandbyBehind "standby-behind" Risk
        says "this standby site is behind the primary site {}: {}"
        means "This hive continuously copies another hive, the primary site, so that it can replace that site in a disaster. It is missing the latest writes now."
        advice ["Check the primary site, and the network between the two sites. If the primary site still works, repair the connection and stop here. This command shows how far the copy has come:",
            "[here] $ {redis-hive} import status",
            "If the primary site is lost, block all clients from it, because a site that is only cut off still accepts writes. Then let this hive take over. This command loses the writes that have not arrived:",
            "[here] $ {redis-hive} import cutover --force"]
        see "operate/standby.md#promote";
    CopyLags "copy-lags" Risk
        says "the replica {} is more than {} MiB behind the master"
        means "Clients write faster than this replica can keep up. In the available mode, a failover to this replica would lose the writes that it has not received. In the other modes, writes become slow if they have to wait for it."
        advice ["Check whether {pod} is short of CPU or network bandwidth, and give it more, or reduce the rate of writes:",
            "$ {load}"];
    Stopping "stopping" Risk
        says "this sidecar has received SIGTERM and is still running ({})"
        means "This pod delays its shutdown because the hive still needs it, for the reason given. Killing it now could stop writes or lose data. It is killed anyway when its grace period ends, by default after ten minutes."
        advice ["Leave this pod running. Find the other pod that is down or not ready, and repair it:",
            "$ {list}",
            "Wait until this pod stops by itself."]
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
        advice ["Check that all replicas are in sync. Then add `--replicaof 127.0.0.1 1 --replica-serve-stale-data no` to the command that starts Redis, or use the start script that comes with redis-hive. The change takes effect when the pods are recreated.",
            RESTART_IN_TURN];

    // No risk yet.

    MissingFlag "missing-flag" Notice
        says "the local Redis was started without {}"
        means "redis-hive needs this Redis option. The sidecar has set it on the running server, so no data is at risk now, but the option is missing for a moment after each restart of Redis."
        advice ["Add the option to the command that starts Redis, or use the start script that comes with redis-hive. You do not need to restart Redis for this."]
        because NoBootFence;
    Persistent "persistent" Notice
        says "Redis writes its data to disk ({}): after a restart it loads old data"
        means "This hive is set up to keep its data only in memory, so the sidecar does not track how old the files of Redis are. After a restart, this Redis could be elected with outdated data."
        advice ["If you want the data to survive the loss of all pods, switch the hive to the persistent mode as the manual describes, and stop here.",
            "Otherwise turn saving off on the running Redis:",
            "$ {redis-cli: CONFIG SET save \"\"}",
            "$ {redis-cli: CONFIG SET appendonly no}",
            "Move the old RDB and AOF files out of the directory of Redis, so that it cannot load them again.",
            "Only after that, add `--save \"\" --appendonly no` to the command that starts Redis."]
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
        advice ["Make sure that all your applications log in with a password, because the next step locks out any that do not. Collect every password that applications and sidecars send for the user `default`: at present, any password works.",
            "Connect to each Redis, and run `ACL SETUSER default resetpass >PASSWORD`, with one `>PASSWORD` for each of these passwords. This command opens redis-cli on {pod}:",
            "$ {redis-cli}",
            "Put the same passwords into your ACL configuration. Leave the permissions of `default` as they are, because Redis needs them to load its AOF."]
        see "reference/redis.md#the-redis-user-of-the-hive";
    RescueUnpaused "rescue-unpaused" Notice
        says "the sidecar could not pause writes while it saved the data of a former master: {}"
        means "When a former master has writes that the new master does not have, its sidecar saves them to a rescue file. On {pod}, clients could keep writing during that save, so the file may be incomplete. This only matters if you recover keys from it. The hive itself works normally."
        advice ["Nothing is urgent. So that the next rescue file is complete, allow the Redis user of the sidecar to run CLIENT PAUSE and CLIENT UNPAUSE. The manual has the complete ACL rule."]
        see "reference/redis.md#the-redis-user-of-the-hive";
    RescueFails "rescue-fails" Notice
        says "The old data of the Redis at {} could not be saved before a full sync: {}"
        means "Before a full sync overwrites the data of a former master, the sidecar tries to save that data to a file. This has failed. If `status` also reports `rescue-blocks`, the data is still there. Otherwise, writes that only this Redis had are lost. The data on the current master is not affected."
        advice ["To let it succeed next time, make sure that the directory in `--rescue-dir`, or the volume of Redis, is writable and has free space. If the data was too large, raise `--rescue-max-bytes`. This notice stays until the next successful save, or until Redis restarts."]
        see "operate/restore.md#restore-some-keys";
    RescuedWrites "rescued-writes" Notice
        says "the master may be missing acknowledged writes, so {} has kept its old data in {}"
        means "When this pod rejoined the hive, its volume had writes that the master did not have. The sidecar cannot tell whether clients were told that these writes succeeded, so it saved the old files, and never deletes them. The hive is running normally without these writes."
        advice ["To see or recover these writes, copy the directory to another machine, and get the keys from it as the manual describes.",
            "When you no longer need the saved data, delete it for good, with the directory from the message in place of DIRECTORY:",
            "$ {beside redis}rm -r DIRECTORY"]
        see "operate/volumes.md#get-data-from-a-rescued-aof";
    RescuedElsewhere "rescued-elsewhere" Notice
        says "{} has saved old data to rescued/ on its volume"
        means "The hive is running, but may be missing acknowledged writes that only {pod} had when it rejoined. Its old files were saved, so these writes can be recovered."
        advice [ASK_ITS_SIDECAR];
    OldServerClosed "old-server-closed" Notice
        says "the server {} refuses writes, and the hive does not have its data, because {} was lost in the cutover"
        means "You were importing data from this old server. In the last step (the cutover), the sidecar made the old server read-only, and then failed before the hive took over. The old server still has all its data, but its clients cannot write."
        advice ["Check whether the pod named in the message is coming back, and if so, wait for it:",
            "$ {list}",
            "Make sure that this pod has stopped for good, and is not just unreachable. Otherwise the next step could leave two servers that accept writes.",
            "Connect to the OLD server and run `REPLICAOF NO ONE`, `CLIENT UNPAUSE` and `CONFIG REWRITE`, so that it accepts writes again. Then start the import again."]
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
        says "the Redis of {} uses more than 60 % of its memory limit: a full sync can double its memory use"
        means "Redis forks to send a full sync to a replica, and under heavy writes that can double its memory use. Redis could then be killed for running out of memory, just when a replica needs its data. No data is lost so far."
        advice ["Raise the memory limit of Redis (chart value `redis.resources.limits.memory`). That restarts the pods and causes full syncs, so choose a time with few writes.",
            "Or delete keys that you no longer need. Do not lower `maxmemory` below the size of the data, because Redis would evict keys or refuse writes."]
        because ClientMemory SyncBufferLimit;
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
        says "The Redis at {} refuses the first password of --redis-password-file, which is the new one, and accepts only an older one"
        means "A password change has stopped halfway. The password file has the new password on its first line, but Redis only accepts the old one below it. Everything works for now, and no data is at risk."
        advice ["Add the new password to every running Redis, in addition to the old password. Step 1 of the rotation in the manual has the commands for this. Remove the old password from the file only after that."]
        see "operate/rotation.md#a-new-password";
    LoginEnds "login-ends" Notice
        says "A new connection to the Redis at {} would fail: {}"
        means "The sidecar is still connected to its Redis, but could not log in again. If that connection breaks, it cannot manage this Redis any more. No data is lost so far."
        advice ["If the error is about the password, add the password that Redis accepts now as the first line of `--redis-password-file`, and keep the other lines. If it is about a certificate, renew that certificate. On Kubernetes, both come from Secrets.",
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
        advice ["Read the error in the log of Redis:",
            "$ {redis log}",
            "Correct the files, on Kubernetes by updating the TLS Secret."]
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
        advice ["Plan for downtime: sidecars with and without a secret ignore each other, so a hive without volumes can lose its data in this change. Stop your applications, and save the data:",
            "[here] $ {redis-hive} backup - >hive.rdb",
            "[kubernetes] Set the chart values `auth.enabled` and `auth.generate` to true. This gives the sidecars a secret, and Redis a password. Your applications then need that password, from the key `application-password` of the new Secret.",
            "[elsewhere] Give all sidecars the same secret in `--secret-file`.",
            "If the hive comes back empty, restore hive.rdb (docs/operate/restore.md). Then start the applications again."]
        see "start/install.md#create-the-secret";
    SyncPending "sync-pending" Notice
        says "--sync-replicas is not yet in force: not all sidecars have confirmed that they use it{}"
        means "The hive is switching to the durable mode, which takes effect only when all pods run with the new setting. Until then, a failover can still lose the last acknowledged writes."
        advice ["Wait for the rollout to finish. If it is stuck, look for a pod that is down, or that has a different `--sync-replicas`:",
            "$ {list}"]
        see "reference/guarantees.md#--sync-replicas"
        because SecondWorkload;
    MembersPending "members-pending" Notice
        says "--members is not yet in force: {} has no list"
        means "`--members` lists the pods that may vote, by name. Until every sidecar has that list, votes are counted by IP address, so a replaced pod could vote alongside its successor. This is normal during the rollout that adds the list, and no data is lost."
        advice ["If a rollout is running, wait until it has finished:",
            "$ {list}",
            "Otherwise, give every sidecar the same `--members`."]
        see "reference/guarantees.md#members"
        because SecondWorkload;
    MemberUnlisted "member-unlisted" Notice
        says "{} ({}) is not listed in --members: it does not count for the quorum"
        means "This pod replicates the data, but has no vote in elections, because its name is not in the list of voting pods (`--members`). This is normal while you add a pod. No data is at risk."
        advice ["Wait for the rollout to finish. If none is running, compare the name in the message with `--members`, and correct the list or the `--member-name` of that sidecar. This command shows the list:",
            "[here] $ {redis-hive} status --all"]
        see "reference/guarantees.md#members"
        because SecondWorkload;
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
        means "An upgrade of redis-hive is in progress, or was not finished. Until it is finished, a network partition can lose writes, even writes that a replica has confirmed."
        advice [FINISH_ROLLOUT]
        see "operate/upgrade.md";
    ServersDiffer "servers-differ" Notice
        says "Redis servers of several versions run: {}"
        means "An upgrade of Redis is in progress, or was not finished. No data is lost, but an older Redis may be unable to replicate from a newer master."
        advice [FINISH_ROLLOUT]
        see "operate/upgrade.md";
}
