//! The problems of a Redis Cluster. Its own rows follow those of a hive in one table.
//!
//! Where several waits of the rules share a code, the message here sums them up, and `status` shows
//! the text of the wait.

use crate::problem::Code;

/// The problems of a hive whose meaning and advice hold for a cluster too.
const SHARED: [Code; 18] = [
    Code::ClientMemory,
    Code::RedisRestarts,
    Code::RedisBusy,
    Code::RedisFull,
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
        says "a rollout may be stuck, because these members are down: {}"
        means "Kubernetes has updated one pod in each shard, and waits for it to become ready. But it cannot become ready while old pods such as {pod} are down, so Kubernetes never gets to update them. While a new cluster starts, this is normal for a minute."
        advice ["[kubernetes] Compare the revisions of the pods in each shard:",
            "$ {kubectl} get pods -L controller-revision-hash",
            "[kubernetes] If they match, no rollout is stuck. Find out why {pod} is down, and stop here:",
            "$ {describe}",
            "[kubernetes] Without volumes, deleting a pod destroys its data. If you need that data, stop here, and follow the manual.",
            "[kubernetes] If the pods have volumes, or the cluster is still empty, delete the old pods, so that they get the update:",
            "$ {kubectl} delete pod {members}",
            "[elsewhere] Start the missing pods, with the same settings as the others."]
        see "cluster/troubleshooting.md#a-rollout-that-does-not-finish";
    ClusterShardRemoved "cluster-shard-removed" Outage
        says "shard {} still has {} slots, but none of its Redis servers is running"
        means "The pods of this shard are down, or were removed before their keys had moved to the remaining shards. Clients cannot use these keys now. If the shard has volumes, the keys are still on them. Without volumes, stopped pods have lost their keys, and come back empty."
        advice ["Do not delete the volumes of this shard. If its pods still exist, find out why they are down:",
            "$ {list}",
            "[kubernetes] If the pods were removed, upgrade the release with `drainingShards` set to the number of shards that you took away. That starts them again. Set it back to 0 only when `status` shows that these shards have no slots.",
            "[elsewhere] Start the pods of this shard again, and keep them until `status` shows that the shard has no slots."]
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
        means "The Redis that owns this volume has ignored a data file, or has skipped commands while loading it. Choosing a master now could overwrite the data in that file, so the shard accepts no writes. Nothing has been deleted."
        advice ["Look for the problem `data-not-loaded`, `load-incomplete` or `cluster-volume-unusable` in the output of this command, which covers all pods. It names the file, and has the steps:",
            "[here] $ {redis-hive} status --all"]
        see "reference/cluster.md#which-copy-wins"
        because DataNotLoaded LoadIncomplete ClusterVolumeUnusable;
    ClusterDataFlushed "cluster-data-flushed" Outage
        says "this replica has emptied its memory for a full sync that failed, but its volume still has the newest data of the shard"
        means "This Redis is empty in memory, but its volume still has the keys. If it became the master now, it would overwrite them, so the shard accepts no writes."
        advice ["Restart this Redis, so that it loads its volume again. Do not delete the volume:",
            "$ {restart}"]
        see "reference/cluster.md#which-copy-wins";
    ClusterIncomparable "cluster-incomparable" Outage
        says "the shard waits for a person, because either the disk of its master or a running replica has the newer data"
        means "The master has restarted from its volume, which may be missing its last two seconds of writes. The replica, {pod}, has kept running. If it was connected, it has these writes, but otherwise its data may be much older. The shard accepts no writes until you choose."
        advice ["You have to choose ONE of the next two steps. To decide, read in the log of the replica whether it stayed connected until the master stopped:",
            "$ {redis log}",
            "If it did not, or if you are not sure, keep the data of the master by restarting the replica. This loses at most the last two seconds of writes:",
            "$ {restart}",
            "If it did stay connected, let the replica take over instead. This overwrites the data of the master:",
            "$ {redis-cli: CLUSTER FAILOVER TAKEOVER}",
            "If redis-cli cannot connect, add `-p 6378`. Redis listens on that port while it accepts no clients."]
        see "reference/cluster.md#which-copy-wins";
    ClusterRescueFails "cluster-rescue-fails" Outage
        says "the AOF of this former master cannot be saved to `rescued/`: {}"
        means "The shard accepts no writes. This AOF may hold the last writes, so no replica takes over until the sidecar has saved a copy of it on the same volume. No data is lost."
        advice [ENLARGE_VOLUME]
        see "reference/cluster.md#which-copy-wins";
    ClusterFailover "cluster-failover" Outage
        says "this replica is about to replace its master, which is dead or does not answer"
        means "The shard accepts no writes until a replica has taken over, which normally takes a few seconds. Writes that had not reached the replica are lost."
        advice ["Wait. If this lasts for a minute, read in the log of the replica why the failover fails:",
            "$ {redis log}"]
        see "cluster/overview.md#what-can-be-lost"
        because ClusterRescueFails ClusterPodMissing RedisCannotStart ClusterRedisGone ClusterRedisSilent;
    ClusterDiskFails "cluster-disk-fails" Outage
        says "Redis cannot write its AOF, and refuses writes with MISCONF"
        means "The volume of this master is full, read-only or broken. The data in memory is intact, and a replica takes over if one is in sync."
        advice ["Read the error in the log of Redis:",
            "$ {redis log}",
            "Enlarge or repair the volume. Never delete the AOF files, because they hold the data."]
        see "reference/cluster.md#redishiveclusterdiskfull"
        because ClusterDiskFull;
    ClusterNoReplicas "cluster-no-replicas" Outage
        says "Redis refuses writes with NOREPLICAS: it has fewer replicas than min-replicas-to-write"
        means "Your setting `min-replicas-to-write` tells this master to refuse writes while too few replicas are connected. The data that is already stored is not affected."
        advice ["Find the pods of this shard that are down, and bring them back:",
            "$ {list}",
            "If you need writes sooner, turn the setting off. The new writes are then lost if the master fails:",
            "$ {redis-cli: CONFIG SET min-replicas-to-write 0}",
            "When the replicas are back, set it to the value in your configuration again."]
        see "reference/cluster.md#redishiveclusterslotsdown"
        because ClusterPodMissing ClusterCopyMissing;

    // Risks: one more failure may cost data or service.

    ClusterOtherSecret "cluster-other-secret" Risk
        says "the sidecar at an address has another secret"
        means "Sidecars with different secrets ignore each other, so each treats the other pod as missing. The data is untouched, but a restart or a failover in that shard may get stuck."
        advice [CHECK_VALUES,
            "If the secret has just been changed, wait two minutes, because it does not reach all pods at the same time.",
            "If the problem stays, the pods read different files in `--secret-file`, which on Kubernetes means different Secrets. Put the same value into both. The sidecars read it without a restart."]
        see "operate/rotation.md#a-new-secret-of-the-nodes"
        because ClusterRolloutStuck;
    ClusterTlsDiffers "cluster-tls-differs" Risk
        says "{} uses TLS, but {} does not"
        means "Servers with and without TLS cannot reach each other, so the new pods never join, and the rollout does not finish. The old pods still have the data, but may have no replica."
        advice [CHECK_VALUES,
            "Give the new pods the same `--redis-tls` as the old ones (chart value `tls.enabled`). Do not restart an old pod until its replica is in sync."]
        see "operate/forgotten-values.md#where-the-chart-cannot-see-kubernetes";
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
        advice ["Look for a pod with this address:",
            "$ {list}",
            "Only if that pod belongs to this cluster, give its sidecar the same `--name` and version as the others, and its own IP address as `--advertise`."]
        see "reference/cluster.md#what-keeps-clusters-apart";
    ClusterRedisUnusable "cluster-redis-unusable" Risk
        says "Redis answers, but refuses the sidecar or has a setting that makes it unsafe"
        means "The sidecar cannot manage its Redis, for the reason above. It leaves this Redis and its data alone, so the pod can neither join its shard nor take over from a master."
        advice ["If the login fails, add the password that this Redis accepts as a further line to `--redis-password-file` (on Kubernetes, the key `redis-password` of the release's Secret). If the message names a Redis setting, correct it in {redis config}.",
            "Test the result:",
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
        because ClusterRolloutStuck RedisRestarts;
    ClusterRedisSilent "cluster-redis-silent" Risk
        says "Redis does not answer"
        means "This Redis runs a slow command, hangs, or is overloaded. If it is a master, a replica takes over after `cluster-node-timeout`, which can lose the last writes."
        advice [FIND_SLOW_COMMAND,
            "If there is one, change the application that sends it, or set `cluster-node-timeout` in {redis config} above its duration.",
            "Otherwise look at the log of Redis and at its load, and give it more CPU or memory if it is short of them:",
            "$ {redis log}",
            "$ {load}"]
        see "reference/cluster.md#redishiveclustercopymissing"
        because RedisBusy RedisFull;
    ClusterForeignNode "cluster-foreign-node" Risk
        says "Redis knows a node of another cluster"
        means "A Redis that does not belong to this cluster has joined it, for example through `CLUSTER MEET`. To protect the data of both, the sidecars change nothing until it is removed, so they do not repair failures either."
        advice ["List the servers of the cluster, and find the line with the ID from the message:",
            "$ {redis-cli: CLUSTER NODES}",
            "If that line ends with slot numbers, stop here and talk to the owner of that Redis, because removing it would make its keys unavailable.",
            "Otherwise ask its owner to stop it. Then run `CLUSTER FORGET` with its ID on every Redis of this cluster, all within one minute."]
        see "reference/cluster.md#what-keeps-clusters-apart";
    ClusterStaysApart "cluster-stays-apart" Risk
        says "a new Redis has keys for slots that another master serves, so it does not join the cluster"
        means "This pod has loaded a backup or an old volume. If it joined, its old keys could replace the current ones, so the sidecar keeps it out. The running masters are not affected."
        advice ["A backup can only be restored into a new cluster. If this cluster is still set to restore a backup (chart value `backup.restoreFrom` or `backup.objectStorage.restoreFrom`), remove that setting.",
            "[kubernetes] If this pod has not loaded a backup, its volume may hold the only copy of an earlier cluster's keys. Copy its files, which a Redis on your computer can load:",
            "$ {kubectl} cp -c redis {pod}:{data} {pod}-data",
            "[kubernetes] Then delete this pod and its volume. Its replacement copies the data from the master:",
            "$ {kubectl} delete pvc data-{pod} --wait=false",
            "$ {restart}",
            "[elsewhere] Only if you do not need the keys in this Redis, start it with an empty data directory. It then copies the data of its master."]
        see "cluster/backup.md#restore";
    ClusterLinkRefused "cluster-link-refused" Risk
        says "this replica cannot log in at its master, because of its password or of TLS"
        means "This replica receives no data, so it cannot take over if its master fails. The data on the master is not affected."
        advice [CHECK_VALUES,
            "Read in the log of the replica whether the password or the certificate is rejected:",
            "$ {redis log}",
            "Correct the password file or the certificate. On Kubernetes, they come from Secrets. The first password in the file must be one that the master accepts now. Do not restart the master until the replica is in sync.",
            "While the master is running, restart the replica, because Redis reads that password only when it starts:",
            "$ {restart}"]
        see "cluster/maintenance.md#change-the-password"
        because ClusterTlsDiffers;
    ClusterMasterUnreachable "cluster-master-unreachable" Risk
        says "this replica cannot reach its master, but other Redis servers still can"
        means "The replica does not take over, because the master may still be accepting writes, and the replica is missing them. When a master has just failed, this is normal for a few seconds."
        advice ["If this lasts, repair the network between {pod} and its master. This command shows where they run:",
            "$ {list}"]
        see "cluster/overview.md#what-can-be-lost"
        because ClusterTlsDiffers ClusterPodMissing ClusterRedisSilent;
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
        because ClusterTlsDiffers RedisCannotStart ClusterRedisUnusable ClusterRedisGone ClusterRedisSilent ClusterForeignNode ClusterStaysApart ClusterLinkRefused ClusterDataWithheld ClusterWaitsForMember ClusterFailover ClusterMasterUnreachable ClusterReplicaBehind ClusterWaitsForAll ClusterOtherVersion ClusterShortWait;
    ClusterReplicaBehind "cluster-replica-behind" Risk
        says "this replica has not completed its sync, or lacks recent writes of its master"
        means "This is normal for a pod that has just started. The replica cannot take over until it has caught up. The data on the master is not affected."
        advice ["Wait. If this takes longer than copying the data should, read in the log of the replica why the sync fails:",
            "$ {redis log}"]
        see "reference/cluster.md#redishiveclustercopymissing"
        because ClusterTlsDiffers ClusterDiskFull RewriteFails;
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
        means "The sidecar normally keeps a second connection to its Redis, which speeds up failovers. Without it, failovers are still automatic and just as safe for the data, but can take one `cluster-node-timeout` longer."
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
        means "{pod} has reported this problem, but runs a different version of redis-hive than the sidecar that you asked. The message is therefore shown without an explanation of what it means for the data. This is normal during an upgrade."
        advice ["Wait for the rollout to finish. If the message stays, read more in the log of that sidecar:",
            "$ {sidecar log}"]
        see "reference/cluster.md#runbook";

    // No risk yet.

    ClusterDataLost "cluster-data-lost" Notice
        says "shard {} has lost data at {}: {}"
        means "The master of this shard failed while no replica was in sync, so a Redis with older data, or with none, took over. The shard works again, but the missing writes are gone. This warning stays for a day. It does not change the exit code of `status`, and blocks no rollout."
        advice ["Tell the owners of the applications. If they can do without the lost data, as with a cache, you need no restore.",
            "Find the newest backup from before the loss, and copy it now, because new backups replace old ones. Backups are on your backup volume or in your bucket (chart value `backup`). With volumes, a pod of this shard may also have kept its old files in {data}/rescued.",
            "Restore that backup into a separate cluster (docs/cluster/backup.md#restore), and copy the lost keys from there.",
            "The log of the sidecar shows what happened:",
            "$ {sidecar log}"]
        see "reference/cluster.md#redishiveclusterdatalost";
    ClusterIoThreads "cluster-io-threads" Notice
        says "no slots move, probably because this Valkey has `io-threads {}`: {}"
        means "The change of the number of shards is stuck. With I/O threads, a bug in Valkey 9.0 and 9.1 makes the transfer of slots fail while clients write, and can leave a process behind that blocks further attempts. No data is lost."
        advice ["Turn I/O threads off on every Redis of the cluster, including the replicas. For {pod}:",
            "$ {redis-cli: CONFIG SET io-threads 1}",
            "If `status` reports no missing or lagging replica in this shard, restart this master to end the leftover process. Its replica takes over:",
            "$ {restart}",
            "The restart turns I/O threads on again, so repeat the first command for {pod}. When all slots have moved, you can go back to the old number of threads."]
        see "reference/cluster.md#slots-do-not-move-with-io-threads";
    ClusterBatchFails "cluster-batch-fails" Notice
        says "no slots move, because a batch of slots has failed more than once"
        means "The change of the number of shards is stuck, because the transfer of some slots keeps failing. Their keys stay on the old shard, so no data is lost. The sidecar keeps trying."
        advice ["Read the cause in the log of Redis, and fix it:",
            "$ {redis log}",
            "If the log repeats \"waiting before snapshotting due to active child process\", you have hit a bug of Valkey with `io-threads`, for which the manual has the steps."]
        see "reference/cluster.md#slots-do-not-move-with-io-threads";
    ClusterResizeUnsupported "cluster-resize-unsupported" Notice
        says "slots cannot move: a change of the number of shards needs Valkey 9 or Redis 8.4"
        means "Older servers cannot move slots safely, and Redis and Valkey cannot move slots to each other. All keys stay on their present shards, and clients are not affected."
        advice ["Set the number of shards (chart value `shards`) back to the number of shards that have slots now.",
            "[kubernetes] If that lowers the number, set `drainingShards` to the difference in the same upgrade, and back to 0 in a second one.",
            "To resize later, take a backup, and upgrade the server that you already use: Valkey to version 9, or Redis to 8.4. Do not switch between the two, because their data formats can differ."]
        see "cluster/resize.md#before-you-start";
    ClusterNoRoom "cluster-no-room" Notice
        says "slots cannot move, because their new shard has no room for the keys"
        means "The change of the number of shards has stopped, because the keys would fill the receiving shard beyond 95 % of its `maxmemory`. They stay on their present shard, so no data is lost."
        advice ["Delete keys that you no longer need, or raise `maxmemory` together with the memory of the pods (chart value `redis.resources.limits.memory`, from which the chart computes `maxmemory`). Slots wait while a pod restarts, and move by themselves once there is room.",
            "If neither is possible, go back to the old number of shards."]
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
        says "its sidecar is set to {} shards, but the sidecar that you asked is set to {}"
        means "No slots move until all sidecars are set to the same number of shards. After a change, Kubernetes can take two minutes to deliver the new number to every pod. No data is at risk."
        advice ["Wait two minutes. If the numbers still differ, give all sidecars the same `--shards` or `--shards-file`, with the number that you want to end up with. Slots start to move as soon as all agree."]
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
        advice ["Wait. Take the next step only if the same message stays for several minutes.",
            CHECK_BUS]
        see "reference/cluster.md#ports"
        because ClusterTlsDiffers;
} } }

pub(crate) use with_cluster_problems;
