//! The problems of a Redis Cluster. Its own rows follow those of a hive in one table.
//!
//! Where several waits of the rules share a code, the message here sums them up, and `status` shows
//! the text of the wait.

use crate::problem::Code;

/// The problems of a hive whose meaning and advice hold for a cluster too.
const SHARED: [Code; 14] = [
    Code::MemoryFull,
    Code::RedisCannotStart,
    Code::DataNotLoaded,
    Code::LoadIncomplete,
    Code::ReplayDenied,
    Code::UnsafeSetting,
    Code::UsersMissing,
    Code::RewriteFails,
    Code::UsersFile,
    Code::RedisOpen,
    Code::FileUnusable,
    Code::CertificateEnds,
    Code::CertificatesUnread,
    Code::SecretFile,
];

impl Code {
    pub fn occurs_in_hive(self) -> bool {
        !self.entry().id.starts_with("cluster-")
    }

    pub fn occurs_in_cluster(self) -> bool {
        !self.occurs_in_hive() || SHARED.contains(&self)
    }
}

/// Passes the rows of a hive on to `problems!`, followed by the rows of a cluster.
macro_rules! with_cluster_problems { ($($rows_of_hive:tt)+) => { problems! {
    $($rows_of_hive)+

    // Outages: some slots take no writes.

    ClusterDnsFails "cluster-dns-fails" Outage
        says "{} cannot find the other sidecars, because DNS does not answer"
        means "This sidecar finds the other pods through DNS, so it knows nothing about them yet. They may well be serving clients normally. No data is at risk, and this pod joins them as soon as DNS works."
        advice [REPAIR_DNS]
        see "cluster/troubleshooting.md#dns-is-down";
    ClusterRolloutStuck "cluster-rollout-stuck" Outage
        says "a rollout may be stuck: the highest-numbered pod of each shard waits for {}"
        means "In a rollout, Kubernetes replaces the highest-numbered pod of each shard first, and continues when that pod is ready. But the pod cannot become ready while the other pods of its shard are broken, so they are never replaced. While a new cluster starts, this is normal for a minute."
        advice ["[kubernetes] Compare the revisions of the pods. If all pods of a shard have the same revision, no rollout is stuck, so only find out why {pod} is down:",
            "$ {kubectl} get pods -L controller-revision-hash",
            "$ {describe}",
            "[kubernetes] If the revisions differ, and the cluster holds data but has no volumes, undo the upgrade with `helm rollback`. Delete no pod, because that would destroy its data.",
            "[kubernetes] If the revisions differ, and the cluster has volumes or is still empty, replace the remaining pods by hand:",
            "$ {kubectl} delete pod {members}",
            "[elsewhere] Start the missing pods, with the same settings as the others."]
        see "cluster/troubleshooting.md#a-rollout-that-does-not-finish";
    ClusterShardRemoved "cluster-shard-removed" Outage
        says "shard {} still has {} slots, but none of its Redis servers is running"
        means "The pods of this shard are down, or were removed before their keys had moved to the remaining shards. Clients cannot use these keys now. If the shard has volumes, the keys are still on them. Without volumes, stopped pods have lost their keys, and come back empty."
        advice ["Do not delete the volumes of this shard. Check whether its pods exist:",
            "$ {list}",
            "If they were removed, start them again (chart value `drainingShards`: the old number of shards minus the new one). Remove them only when the status shows that the shard has no slots."]
        see "cluster/resize.md#remove-shards";
    ClusterNoMajority "cluster-no-majority" Outage
        says "{} of {} masters are silent, and without a majority no master takes writes"
        means "Redis Cluster accepts writes and elects new masters only while more than half of its masters can reach each other. The running pods keep their data."
        advice ["Find the pods that are down, and bring them back:",
            "$ {list}",
            CHECK_BUS]
        see "cluster/troubleshooting.md#a-machine-died"
        because ClusterShardRemoved ClusterPodMissing RedisCannotStart ClusterRedisGone ClusterRedisSilent;
    ClusterWaitsForMember "cluster-waits-for-member" Outage
        says "all Redis servers of a shard must answer before one of them becomes its master"
        means "The shard accepts no writes, because a pod that is down, or is still loading its data, may have the newest data. Waiting loses nothing."
        advice ["If a pod of the shard is loading its data, wait. Otherwise find the pod that is down, and bring it back:",
            "$ {list}",
            "If all pods of the shard are running, check that no firewall or NetworkPolicy blocks port 6391, on which the sidecars of a cluster talk to each other."]
        see "cluster/troubleshooting.md#a-machine-died"
        because ClusterPodMissing RedisCannotStart ClusterRedisUnusable ClusterRedisGone ClusterRedisSilent;
    ClusterDataWithheld "cluster-data-withheld" Outage
        says "the shard waits for a person, because a pod may have more data than it has loaded"
        means "That Redis has ignored a data file on its volume, or has skipped commands while loading it. Choosing a master now could overwrite the data in that file, so the shard accepts no writes. Nothing has been deleted."
        advice ["Look for the problem `data-not-loaded`, `load-incomplete` or `cluster-volume-unusable` in the output of this command, which covers all pods. It names the file, and has the steps:",
            "[here] $ {redis-hive} status --all"]
        see "reference/cluster.md#which-copy-wins"
        because DataNotLoaded LoadIncomplete ClusterVolumeUnusable;
    ClusterDataFlushed "cluster-data-flushed" Outage
        says "a replica has discarded its keys for a full sync that failed, and its volume has the best data of the shard"
        means "This Redis is empty in memory, but its volume still has the keys. If it became the master now, it would overwrite them, so the shard accepts no writes."
        advice ["Restart this Redis, so that it loads its volume again. Do not delete the volume:",
            "$ {restart}"]
        see "reference/cluster.md#which-copy-wins";
    ClusterIncomparable "cluster-incomparable" Outage
        says "the shard waits for a person, because either the disk of its master or a running replica has the newer data"
        means "The master has restarted from its volume, which may be missing its last two seconds of writes. The replica has kept running. If it was connected, it has these writes, but otherwise its data may be much older. The shard accepts no writes until you choose."
        advice ["Read in the log of the replica whether it stayed connected until the master stopped. Then choose ONE of the next two steps:",
            "$ {redis log}",
            "Either keep the data of the replica, and overwrite the master. Do this only if the replica stayed connected. If the connection to Redis is refused, put `-p 6378` before CLUSTER:",
            "$ {redis-cli: CLUSTER FAILOVER TAKEOVER}",
            "Or keep the data of the master, by restarting the replica. This loses at most the last two seconds of writes, so it is the safer choice if you are not sure:",
            "$ {restart}"]
        see "reference/cluster.md#which-copy-wins";
    ClusterRescueFails "cluster-rescue-fails" Outage
        says "the AOF of this former master cannot be saved to `rescued/`: {}"
        means "A replica is about to take over and overwrite the data of this Redis, which may include the last writes. The shard accepts no writes until the sidecar has saved a copy of these files on the same volume."
        advice [ENLARGE_VOLUME]
        see "reference/cluster.md#which-copy-wins";
    ClusterFailover "cluster-failover" Outage
        says "a replica is about to replace a master that is dead or silent"
        means "The shard accepts no writes until a replica has taken over, which normally takes a few seconds. Writes that had not reached the replica are lost."
        advice ["Wait. If this lasts for a minute, read in the log of the replica why the failover fails:",
            "$ {redis log}"]
        see "cluster/overview.md#what-can-be-lost"
        because ClusterRescueFails ClusterPodMissing RedisCannotStart ClusterRedisGone ClusterRedisSilent;
    ClusterDiskFails "cluster-disk-fails" Outage
        says "Redis cannot write its AOF, and refuses writes with MISCONF"
        means "The volume of this master is full, read-only or broken. The data in memory is intact, and a replica takes over if one is in sync."
        advice ["Read the error in the log of Redis, and then enlarge or repair the volume. Never delete the AOF files, because they hold the data:",
            "$ {redis log}"]
        see "reference/cluster.md#redishiveclusterdiskfull"
        because ClusterDiskFull;
    ClusterNoReplicas "cluster-no-replicas" Outage
        says "Redis refuses writes with NOREPLICAS: it has fewer replicas than min-replicas-to-write"
        means "Your setting `min-replicas-to-write` tells this master to refuse writes while too few replicas are connected. The data that is already stored is not affected."
        advice ["Find the pods of this shard that are down, and bring them back:",
            "$ {list}",
            "If you need writes sooner, and accept that they exist only on the master, turn the setting off. Set it to its old value again when the replicas are back:",
            "$ {redis-cli: CONFIG SET min-replicas-to-write 0}"]
        see "reference/cluster.md#redishiveclusterslotsdown"
        because ClusterPodMissing ClusterCopyMissing;

    // Risks: one more failure may cost data or service.

    ClusterOtherSecret "cluster-other-secret" Risk
        says "the sidecar at an address has another secret"
        means "Sidecars with different secrets ignore each other, so each treats the other pod as missing. The data is untouched, but a restart or a failover in that shard may get stuck."
        advice ["Find the pod with this address, and give its sidecar the same `--secret-file` (on Kubernetes, the key `hive-secret` of the release's Secret) as the others:",
            "$ {list}"]
        see "operate/rotation.md#a-new-secret-of-the-nodes"
        because ClusterRolloutStuck;
    ClusterPodMissing "cluster-pod-missing" Risk
        says "shard {} has {} of its {} Redis servers in service, because {} does not answer"
        means "The pod is down, still starting, or unreachable. If the shard has a master, it keeps its data and serves clients, but the next failure can stop it. If it has none, it may wait for this pod, which may hold the only copy of its data."
        advice [FIND_MISSING_POD,
            REPLACE_MACHINE]
        see "cluster/troubleshooting.md#a-machine-died"
        because ClusterRolloutStuck ClusterShardRemoved ClusterOtherSecret;
    ClusterReportIgnored "cluster-report-ignored" Risk
        says "the sidecar at an address belongs to another cluster, advertises another address, or sends a report that cannot be read"
        means "The sidecars ignore the pod at this address, and no data is at risk from it. This is harmless if a pod of another Redis Cluster has been given the address of a deleted pod."
        advice ["Look for a pod with this address. If it is not part of this cluster, there is nothing to do:",
            "$ {list}",
            "If it is, give its sidecar the same `--name` and version as the others, and its own IP address as `--advertise`."]
        see "reference/cluster.md#what-keeps-clusters-apart";
    ClusterRedisUnusable "cluster-redis-unusable" Risk
        says "Redis answers, but refuses the sidecar or has a setting that makes it unsafe"
        means "The sidecar cannot log in to its Redis, or has found a setting that makes it unsafe. It leaves this Redis and its data alone, so the pod can neither join its shard nor take over from a master."
        advice ["Correct the password or the setting named in the message. This command tests the result:",
            "$ {redis-hive} check"]
        see "reference/redis.md#a-node-of-a-cluster";
    ClusterRedisGone "cluster-redis-gone" Risk
        says "Redis does not run"
        means "This Redis has exited or has not started yet, so its shard has one copy of the data fewer. Normally it is restarted automatically."
        advice ["If Redis is not back within a minute, find out why it exits, for example because it runs out of memory:",
            "$ {redis log}",
            "$ {describe}",
            "[kubernetes] If the container has just been restarted, read the log of its previous run:",
            "$ {kubectl} logs {pod} -c redis --previous"]
        see "reference/cluster.md#redishiveclustercopymissing"
        because ClusterRolloutStuck;
    ClusterRedisSilent "cluster-redis-silent" Risk
        says "Redis does not answer"
        means "This Redis hangs, runs a long script, has reached `maxclients`, or is overloaded. If it is a master, a replica takes over after `cluster-node-timeout`, which can lose the last writes."
        advice ["Look at the log of Redis, and at its CPU and memory use:",
            "$ {redis log}",
            "$ {load}",
            KILL_SCRIPT]
        see "reference/cluster.md#redishiveclustercopymissing";
    ClusterForeignNode "cluster-foreign-node" Risk
        says "Redis knows a node of another cluster"
        means "A Redis that does not belong to this cluster has joined it, for example through `CLUSTER MEET`. To protect the data of both, the sidecars change nothing until it is removed, so they do not repair failures either."
        advice ["Find the line of the Redis with the ID from the message. If that line ends with slot numbers, do not continue before you have saved the data of all masters, because removing it takes these slots offline:",
            "$ {redis-cli: CLUSTER NODES}",
            "Ask the owner of that Redis to save its data and stop it. Stopping it without their agreement could take their own cluster down.",
            "Run `CLUSTER FORGET` with that ID on every Redis of this cluster, all within one minute."]
        see "reference/cluster.md#what-keeps-clusters-apart";
    ClusterStaysApart "cluster-stays-apart" Risk
        says "a new Redis has keys for slots that another master serves, so it does not join the cluster"
        means "This pod has loaded a backup or an old volume. If it joined, its old keys could replace the current ones, so the sidecar keeps it out. The running masters are not affected."
        advice ["If you meant to restore a backup, restore it into a new cluster instead, as the manual describes. If this cluster is still set to restore a backup (chart value `backup.restoreFrom` or `backup.objectStorage.restoreFrom`), remove that setting.",
            "[kubernetes] Only if you do not need the keys on this pod, destroy them by deleting its volume. The new pod copies the data of its master:",
            "$ {kubectl} delete pvc data-{pod} --wait=false",
            "$ {restart}",
            "[elsewhere] Only if you do not need the keys in this Redis, start it with an empty data directory. It then copies the data of its master."]
        see "cluster/backup.md#restore";
    ClusterLinkRefused "cluster-link-refused" Risk
        says "this replica cannot log in at its master, because of its password or of TLS"
        means "This replica receives no data, so it cannot take over if its master fails. The data on the master is not affected."
        advice ["Give this replica the password that its master accepts now, and a certificate from the same CA. Do not change or restart the master until the replica is in sync.",
            "While its master is running, restart this replica, because Redis reads the password for replication only when it starts:",
            "$ {restart}"]
        see "cluster/maintenance.md#change-the-password";
    ClusterMasterUnreachable "cluster-master-unreachable" Risk
        says "this replica cannot reach its master, but other Redis servers still can"
        means "The replica does not take over, because the master may still be accepting writes, and the replica is missing them. When a master has just failed, this is normal for a few seconds."
        advice ["If this lasts, repair the network between {pod} and its master. This command shows where they run:",
            "$ {list}"]
        see "cluster/overview.md#what-can-be-lost"
        because ClusterPodMissing ClusterRedisSilent;
    ClusterWaitsForAll "cluster-waits-for-all" Risk
        says "the sidecar waits until it has heard from all others"
        means "Creating a cluster and assigning or moving slots need all pods, because a missing pod might hold keys of these slots. Waiting loses no data."
        advice ["If pods are starting, wait. Otherwise find the pod that is down, and bring it back:",
            "$ {list}",
            "If all pods are running, check that all sidecars are set to the same number of shards (chart value `shards`). A new number can take two minutes to reach them."]
        see "cluster/troubleshooting.md#a-machine-died"
        because ClusterRolloutStuck ClusterPodMissing RedisCannotStart ClusterRedisUnusable ClusterRedisGone ClusterRedisSilent ClusterShardsDiffer;
    ClusterCopyMissing "cluster-copy-missing" Risk
        says "shard {} has {} of its {} Redis servers in service"
        means "All pods of the shard are running, but {pod} is neither its master nor a connected replica. The shard has fewer copies of its data, so the next failure may stop it."
        advice ["If the pod is starting or copying the data, wait. If this lasts, read the log of its Redis:",
            "$ {redis log}"]
        see "reference/cluster.md#redishiveclustercopymissing"
        because RedisCannotStart ClusterRedisUnusable ClusterRedisGone ClusterRedisSilent ClusterForeignNode ClusterStaysApart ClusterLinkRefused ClusterDataWithheld ClusterWaitsForMember ClusterFailover ClusterMasterUnreachable ClusterReplicaBehind ClusterWaitsForAll ClusterOtherVersion ClusterShortWait;
    ClusterReplicaBehind "cluster-replica-behind" Risk
        says "this replica has not completed its sync, or lacks recent writes of its master"
        means "This is normal for a pod that has just started. The replica cannot take over until it has caught up. The data on the master is not affected."
        advice ["Wait. If this takes longer than copying the data should, read in the log of the replica why the sync fails:",
            "$ {redis log}"]
        see "reference/cluster.md#redishiveclustercopymissing"
        because ClusterDiskFull RewriteFails;
    ClusterDiskFull "cluster-disk-full" Risk
        says "the volume has no room for the next rewrite of the AOF"
        means "Redis needs room for a second AOF during a rewrite or a full sync. No data is lost, but Redis refuses writes once the volume is full."
        advice [ENLARGE_VOLUME]
        see "operate/volumes.md#make-the-volumes-of-a-cluster-larger";
    ClusterVolumeUnusable "cluster-volume-unusable" Risk
        says "the sidecar cannot {} the state file on the volume: {}"
        means "The sidecar notes in this file (`redis-hive.record`) how recent the data on the volume is. Without it, a pod with older data could become the master after all pods of the shard have restarted."
        advice ["Do not restart the other pods of this shard for now. Make sure that the volume has free space, and that the user of the sidecar may write to it:",
            "$ {beside redis}df -h {data}",
            "$ {beside redis}ls -la {data}"]
        see "reference/cluster.md#which-copy-wins"
        because ClusterDiskFull;
    ClusterVolumeUnseen "cluster-volume-unseen" Risk
        says "the sidecar does not see the volume of Redis in {}"
        means "The sidecar has to note on the volume of Redis how recent the data is. Without that note, a pod with older data could become the master after all pods of the shard have restarted."
        advice ["Mount the volume of Redis at this path in the container of the sidecar, or set `--data-dir` to the path where it is mounted."]
        see "reference/cluster.md#which-copy-wins";
    ClusterReplicaUnguarded "cluster-replica-unguarded" Risk
        says "failovers to this replica are slower, because the sidecar cannot keep an extra connection to it: {}"
        means "The sidecar normally keeps a second connection to its Redis, as a safeguard for automatic elections. Without it, the sidecar starts each failover itself. That is just as safe for the data, but can take one `cluster-node-timeout` longer."
        advice ["If Redis accepts no more connections, close idle clients, or raise `maxclients` in {redis config}.",
            "If a permission is missing, Redis was started by the script of an older redis-hive. Upgrade the chart, or `start-redis.sh`, to the version of the sidecar."]
        see "reference/cluster.md#what-the-sidecar-corrects";
    ClusterSameMachine "cluster-same-machine" Risk
        says "a failure of the machine {} would stop {}"
        means "Too many masters, or all pods of one shard, run on this Kubernetes node, so no automatic failover could make up for its failure. No data is lost so far. In a test setup with a single Kubernetes node, you can ignore this."
        advice [MOVE_POD]
        see "cluster/troubleshooting.md#too-many-pods-share-a-kubernetes-node";
    ClusterOtherVersion "cluster-other-version" Risk
        says "a sidecar of another version reports a problem"
        means "This message comes from a sidecar of an older or newer version of redis-hive, as happens during an upgrade. This version cannot tell what it means for the data."
        advice ["Wait for the rollout to finish. If the message stays, read more in the log of that sidecar:",
            "$ {sidecar log}"]
        see "reference/cluster.md#runbook";

    // No risk yet.

    ClusterDataLost "cluster-data-lost" Notice
        says "shard {} has lost data at {}: {}"
        means "The master of this shard failed while no replica was in sync, so a Redis with older data, or with none, took over. The shard works again, but the missing writes are gone. This warning stays until that sidecar restarts."
        advice ["Tell the owners of the applications. If they need the lost keys, restore a backup into a separate cluster, and copy the keys from there. The log of the sidecar shows what happened:",
            "$ {sidecar log}"]
        see "reference/cluster.md#redishiveclusterdatalost";
    ClusterIoThreads "cluster-io-threads" Notice
        says "no slots move, probably because this Valkey has `io-threads {}`: {}"
        means "The change of the number of shards is stuck. With I/O threads, a bug in Valkey 9.0 and 9.1 makes the transfer of slots fail while clients write to them, and can leave a process behind that blocks further attempts. No data is lost."
        advice ["Turn I/O threads off on every Redis of the cluster, including the replicas. For {pod}:",
            "$ {redis-cli: CONFIG SET io-threads 1}",
            "If `status` reports no missing or lagging replica in this shard, restart this master, so that its replica takes over:",
            "$ {restart}",
            "Repeat the first command for the restarted Redis. When all slots have moved, you can go back to the old number of threads."]
        see "reference/cluster.md#slots-do-not-move-with-io-threads";
    ClusterBatchFails "cluster-batch-fails" Notice
        says "no slots move, because a batch of slots has failed more than once"
        means "The change of the number of shards is stuck, because the transfer of some slots keeps failing. Their keys stay on the old shard, so no data is lost. The sidecar keeps trying."
        advice ["Read the cause in the log of Redis, and fix it. If the log repeats \"waiting before snapshotting due to active child process\", you have hit a bug of Valkey with `io-threads`, for which the manual has the steps:",
            "$ {redis log}"]
        see "reference/cluster.md#slots-do-not-move-with-io-threads";
    ClusterResizeUnsupported "cluster-resize-unsupported" Notice
        says "slots cannot move: a change of the number of shards needs Valkey 9 or Redis 8.4"
        means "Older servers cannot move slots safely, and Redis and Valkey cannot move slots to each other. All keys stay on their present shards, and clients are not affected."
        advice ["Set the number of shards (chart value `shards`) back to the number of shards that have slots now.",
            "To resize later, take a backup, and upgrade the server that you already use: Valkey to version 9, or Redis to 8.4. Do not switch between the two, because their data formats can differ."]
        see "cluster/resize.md#before-you-start";
    ClusterNoRoom "cluster-no-room" Notice
        says "slots cannot move, because their new shard has no room for the keys"
        means "The change of the number of shards has stopped, because the keys would fill the receiving shard beyond 95 % of its `maxmemory`. They stay on their present shard, so no data is lost."
        advice ["Give Redis more memory (chart value `redis.resources.limits.memory`), delete keys that you no longer need, or keep more shards. The slots move by themselves once there is room."]
        see "cluster/resize.md#if-the-slots-do-not-move";
    ClusterMarkedSlot "cluster-marked-slot" Notice
        says "a slot is marked as migrating or importing"
        means "Someone began to move this slot by hand and did not finish, so its keys may be spread over two masters. No data is lost, but you can neither change the number of shards nor take a backup."
        advice ["Unless someone is still moving the slot, let redis-cli finish the move:",
            "$ {redis-cli: --cluster fix 127.0.0.1:6379}"]
        see "cluster/resize.md#resize-a-cluster";
    ClusterResizeWaits "cluster-resize-waits" Notice
        says "the next slots move when both shards are ready for them"
        means "The number of shards is changing. Slots only move while the sending and the receiving shard have all their replicas in sync, so short waits are normal. No data is at risk."
        advice ["Wait. If no slot moves for several minutes, look in the log of the sidecar for commands that Redis has refused:",
            "$ {sidecar log}"]
        see "cluster/resize.md#resize-a-cluster"
        because ClusterPodMissing ClusterCopyMissing ClusterLibrariesDiffer;
    ClusterShardsFile "cluster-shards-file" Notice
        says "--shards-file: {}; {} stays in force"
        means "The sidecar cannot read the wanted number of shards from this file, so it keeps the last valid number. No slots move, and no data is at risk."
        advice ["Correct the file, which must contain only the number. On Kubernetes it comes from a ConfigMap, which `helm upgrade` writes from the chart value `shards`."]
        see "cluster/resize.md#resize-a-cluster";
    ClusterShardsDiffer "cluster-shards-differ" Notice
        says "is set to {} shards, while this sidecar is set to {}"
        means "No slots move until all sidecars are set to the same number of shards. After a change, Kubernetes can take two minutes to deliver the new number to every pod. No data is at risk."
        advice ["Wait two minutes. If the numbers still differ, give all sidecars the same `--shards` or `--shards-file`."]
        see "cluster/resize.md#resize-a-cluster"
        because ClusterShardsFile;
    ClusterLibrariesDiffer "cluster-libraries-differ" Notice
        says "the masters {} and {} differ in the function library named {}"
        means "Redis Cluster does not copy function libraries between masters, so `FCALL` fails or behaves differently for some keys. The stored data is not affected."
        advice ["Save both versions with `FUNCTION LIST WITHCODE`, and ask the owner of the application which is right.",
            "Load that version on every master with `FUNCTION LOAD REPLACE`. If the library is no longer needed, remove it from every master with `FUNCTION DELETE`."]
        see "cluster/resize.md#if-the-slots-do-not-move";
    ClusterShortWait "cluster-short-wait" Notice
        says "a pod waits for the next step of a start, a failover or a switchover"
        means "This is a normal step of a start, a failover or a switchover. It usually ends within seconds, or when Redis has loaded its data. The wait itself loses no data."
        advice ["Wait, unless the same message has been there for several minutes.",
            CHECK_BUS]
        see "reference/cluster.md#ports";
} } }

pub(crate) use with_cluster_problems;
