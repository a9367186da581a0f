//! The problems of a Redis Cluster. Its own rows follow those of a hive in one table.
//!
//! Where several waits of the rules share a code, the message here sums them up, and `status` shows
//! the text of the wait. In the advice, `POD` stands for the pod that has the problem.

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

    ClusterRolloutStuck "cluster-rollout-stuck" Outage
        says "only the highest pod of each shard works, and waits for {}: a rollout may be stuck"
        means "Kubernetes replaces the highest pod of each shard first, and waits until it is ready. That pod waits for the other pods of its shard, so a corrected value never reaches them. While a new cluster starts, this is normal for a minute"
        advice "run `kubectl get pods -L controller-revision-hash`. If the pods in the message have the same revision as the others, find out with `kubectl describe pod` why they are down. If they have an older revision, they must be replaced. Pods that serve clients and have no volumes would lose their data, so in that case run `helm rollback` instead. To replace them, run `kubectl delete pod POD`"
        see "operate/cluster.md#a-rollout-that-does-not-finish";
    ClusterShardRemoved "cluster-shard-removed" Outage
        says "shard {} still has {} slots, but no nodes: start them (drainingShards) until the slots have moved"
        means "the pods of this shard are down, or were removed before its slots had moved, so clients cannot use the keys in these slots"
        advice "do not delete the PersistentVolumeClaims of this shard. If `kubectl get pods` does not list its pods, raise the chart value `drainingShards` until they exist again, and lower it when `redis-hive status` says that the shard has no slots"
        see "operate/cluster.md#resize";
    ClusterNoMajority "cluster-no-majority" Outage
        says "{} of {} masters are silent, and without a majority no master takes writes"
        means "a master only takes writes, and a replica is only elected, while more than half of the masters reach each other"
        advice "find the pods that are down with `kubectl get pods -o wide`, and bring them back. If all pods run, check that the network lets them reach each other on the port of the cluster bus, which `redis-hive check` prints"
        see "operate/cluster.md#when-a-machine-dies"
        because ClusterShardRemoved ClusterPodMissing RedisCannotStart ClusterRedisGone ClusterRedisSilent;
    ClusterWaitsForMember "cluster-waits-for-member" Outage
        says "all members of a shard must answer before one of them becomes its master"
        means "the shard takes no writes, because a pod that does not answer, or still loads its data, may have the newest data"
        advice "wait while a pod of the shard loads its data. Otherwise find the pod that is down with `kubectl get pods -o wide`, and bring it back. If all pods of the shard run, check that the network lets them reach each other on port 6391"
        see "reference/cluster.md#a-pod-does-not-answer"
        because ClusterPodMissing RedisCannotStart ClusterRedisUnusable ClusterRedisGone ClusterRedisSilent;
    ClusterDataWithheld "cluster-data-withheld" Outage
        says "the shard waits for a person, because a pod may have more data than it has loaded"
        means "the shard takes no writes, because a new master would overwrite the files that Redis has not loaded completely"
        advice "run `redis-hive status` in the pod that the message names, and follow the advice about its files"
        see "reference/cluster.md#which-copy-wins"
        because DataNotLoaded LoadIncomplete ClusterVolumeUnusable;
    ClusterDataFlushed "cluster-data-flushed" Outage
        says "a replica has discarded its keys for a full sync that failed, and its volume has the best data of the shard"
        means "the shard takes no writes, because this Redis would overwrite its volume with nothing if it became the master. A full sync fails, for example, if the master runs a newer Redis"
        advice "restart that Redis, so that it loads its volume again: `kubectl delete pod POD`. Do not delete its PersistentVolumeClaim"
        see "reference/cluster.md#which-copy-wins";
    ClusterIncomparable "cluster-incomparable" Outage
        says "the shard waits for a person, because either the disk of its master or a running replica has the newer data"
        means "the master has restarted with `appendfsync everysec`, so its disk may lack its last two seconds. The replica has kept running, but no state file shows whether it was in sync. It either has these seconds, or is older by any amount"
        advice "look in `kubectl logs -c redis` of the replica whether it was connected when the master ended. If it was not, or if you can do without those seconds, delete the pod of the replica, and the disk of the master wins. If it was, run `CLUSTER FAILOVER TAKEOVER` at the Redis of the replica (on port 6378 if port 6379 is closed), which replaces the data of the master"
        see "reference/cluster.md#which-copy-wins";
    ClusterRescueFails "cluster-rescue-fails" Outage
        says "the AOF of this former master cannot be saved to `rescued/`: {}"
        means "a replica that has kept running is about to replace this data. It waits until the files are saved, because they may have the last writes"
        advice "free space on the volume of POD, or make the volumes larger"
        see "reference/cluster.md#which-copy-wins";
    ClusterFailover "cluster-failover" Outage
        says "a replica is about to replace a master that is dead or silent"
        means "the shard takes no writes until the replica has taken over, which normally takes a few seconds"
        advice "wait. If this lasts for a minute, read why the failover fails: `kubectl logs POD -c redis`"
        see "operate/cluster.md#what-can-be-lost"
        because ClusterRescueFails ClusterPodMissing RedisCannotStart ClusterRedisGone ClusterRedisSilent;
    ClusterDiskFails "cluster-disk-fails" Outage
        says "Redis cannot write its AOF, and refuses writes with MISCONF"
        means "the volume of this master is full, read-only or broken. A replica takes over if one is in sync"
        advice "read the error with `kubectl logs POD -c redis`, then enlarge or repair the volume. Never delete the files of the AOF"
        see "reference/cluster.md#redishiveclusterdiskfull"
        because ClusterDiskFull;
    ClusterNoReplicas "cluster-no-replicas" Outage
        says "Redis refuses writes with NOREPLICAS: it has fewer replicas than min-replicas-to-write"
        means "your setting `min-replicas-to-write` does not let this master take writes while too few replicas are connected"
        advice "bring the replicas of this shard back, or lower `min-replicas-to-write` in the chart value `redis.config`"
        see "reference/cluster.md#redishiveclusterslotsdown"
        because ClusterPodMissing ClusterCopyMissing;

    // Risks: one more failure may cost data or service.

    ClusterOtherSecret "cluster-other-secret" Risk
        says "the sidecar at an address has another secret"
        means "sidecars with different secrets ignore each other, so each of them counts the other pod as missing"
        advice "find the pod with this address: `kubectl get pods -o wide`. Give it the Secret of the other pods (`auth.existingSecret` in the chart, else `--secret-file`)"
        see "operate/rotation.md#a-new-secret-of-the-nodes"
        because ClusterRolloutStuck;
    ClusterPodMissing "cluster-pod-missing" Risk
        says "shard {} has {} of {} copies in service, because {} does not answer"
        means "the pod is down, still starts, or is cut off. If its shard has no master, the shard may wait for it. Otherwise the next failure or restart in this shard can stop the shard"
        advice "first find out why the pod is down, and on which Kubernetes node it ran: `kubectl describe pod POD`. If it can return, wait for it. The next steps lose the writes that only this pod had, which is all data of the shard if no other pod has a copy. Only if the machine is switched off for good, run `kubectl delete node NODE`. If the volume was on that machine, also run `kubectl delete pvc data-POD --wait=false` and `kubectl delete pod POD`. You are done when `redis-hive status` shows no problem"
        see "reference/cluster.md#a-pod-does-not-answer"
        because ClusterRolloutStuck ClusterShardRemoved ClusterOtherSecret;
    ClusterReportIgnored "cluster-report-ignored" Risk
        says "the sidecar at an address belongs to another cluster, advertises another address, or sends a report that cannot be read"
        means "the sidecars do not count that pod as a member. This does no harm if a pod of another cluster has received the address of a deleted pod"
        advice "find the pod with this address: `kubectl get pods --all-namespaces -o wide`. If it belongs to this cluster, give it the `--name` and the image of the other pods, and its own address as `--advertise`"
        see "reference/cluster.md#what-keeps-clusters-apart";
    ClusterRedisUnusable "cluster-redis-unusable" Risk
        says "Redis answers, but refuses the sidecar or has a setting that makes it unsafe"
        means "the sidecar changes nothing at this Redis, so the pod cannot join its shard or replace a master"
        advice "correct what the message names, and test the result with `kubectl exec POD -c hive -- redis-hive check`"
        see "reference/redis.md#a-node-of-a-cluster";
    ClusterRedisGone "cluster-redis-gone" Risk
        says "Redis does not run"
        means "Redis has ended or has not started yet, so its shard has one copy fewer. Kubernetes restarts it"
        advice "if Redis does not return within a minute, read why it ended: `kubectl logs POD -c redis --previous`. `kubectl describe pod POD` shows whether it ran out of memory"
        see "reference/cluster.md#redishiveclustercopymissing"
        because ClusterRolloutStuck;
    ClusterRedisSilent "cluster-redis-silent" Risk
        says "Redis does not answer"
        means "Redis hangs, runs a long script, has reached `maxclients`, or its machine is overloaded. A master that stays silent is replaced after `cluster-node-timeout`"
        advice "look at the log and the load: `kubectl logs POD -c redis` and `kubectl top pod POD`. Stop a script with `SCRIPT KILL`"
        see "reference/cluster.md#redishiveclustercopymissing";
    ClusterForeignNode "cluster-foreign-node" Risk
        says "Redis knows a node of another cluster"
        means "two clusters have met, for example through `CLUSTER MEET`. The sidecar changes nothing until they are apart again, so it repairs no failure"
        advice "stop the Redis with the ID in the message. Then run `CLUSTER FORGET` with that ID on every Redis of this cluster, within one minute"
        see "reference/cluster.md#what-keeps-clusters-apart";
    ClusterStaysApart "cluster-stays-apart" Risk
        says "a new node has keys whose slots have an owner, so it stays apart"
        means "the pod has loaded a backup or an old volume. If it joined, the running masters could lose their keys to it"
        advice "remove the chart value `backup.restoreFrom`. If you do not need the keys of this pod, discard them: `kubectl delete pvc data-POD --wait=false` and `kubectl delete pod POD`"
        see "operate/cluster.md#back-up-and-restore";
    ClusterLinkRefused "cluster-link-refused" Risk
        says "this replica cannot log in at its master, because of its password or of TLS"
        means "the replica receives no data, so it cannot replace its master"
        advice "give all pods the same passwords, and certificates of the same CA. Redis reads the password for replication when it starts, so then restart the replica: `kubectl delete pod POD`"
        see "operate/cluster.md#operate";
    ClusterMasterUnreachable "cluster-master-unreachable" Risk
        says "the master is silent, but other nodes still reach it"
        means "this replica does not take over, because its master may still take writes. After the death of a master, this is normal for a few seconds"
        advice "if this lasts, repair the network between this pod and its master. `kubectl get pods -o wide` shows their Kubernetes nodes"
        see "operate/cluster.md#what-can-be-lost"
        because ClusterPodMissing ClusterRedisSilent;
    ClusterWaitsForAll "cluster-waits-for-all" Risk
        says "all members of all shards must answer, and want the same number of shards"
        means "a new cluster does not form, and no slot gets a new owner, while a pod that does not answer might have that slot"
        advice "wait while pods start. Otherwise find the pod that is down with `kubectl get pods -o wide`, and bring it back"
        see "reference/cluster.md#a-pod-does-not-answer"
        because ClusterRolloutStuck ClusterPodMissing RedisCannotStart ClusterRedisUnusable ClusterRedisGone ClusterRedisSilent ClusterShardsDiffer;
    ClusterCopyMissing "cluster-copy-missing" Risk
        says "shard {} has {} of {} copies in service"
        means "all pods of the shard answer, but not all of them are its master or a connected replica. One more failure may stop the shard"
        advice "wait while a pod starts or copies the data. If this lasts, read the log of the container `redis` in the pod that is neither master nor replica"
        see "reference/cluster.md#redishiveclustercopymissing"
        because RedisCannotStart ClusterRedisUnusable ClusterRedisGone ClusterRedisSilent ClusterForeignNode ClusterStaysApart ClusterLinkRefused ClusterDataWithheld ClusterWaitsForMember ClusterFailover ClusterMasterUnreachable ClusterReplicaBehind ClusterWaitsForAll ClusterOtherVersion ClusterShortWait;
    ClusterReplicaBehind "cluster-replica-behind" Risk
        says "this replica has not completed its sync, or lacks recent writes of its master"
        means "the replica cannot replace its master until it has caught up. That is normal for a new pod"
        advice "wait. If this lasts longer than a copy of the data should take, read why the sync fails: `kubectl logs POD -c redis`"
        see "reference/cluster.md#redishiveclustercopymissing"
        because ClusterDiskFull RewriteFails;
    ClusterDiskFull "cluster-disk-full" Risk
        says "the volume has no room for the next rewrite of the AOF"
        means "Redis needs room for a second AOF during a rewrite or a full sync. When the volume is full, Redis refuses writes"
        advice "make the volumes larger, which needs no restart. Never delete the files of the AOF"
        see "operate/volumes-kubernetes.md#make-the-volumes-of-a-cluster-larger";
    ClusterVolumeUnusable "cluster-volume-unusable" Risk
        says "the sidecar cannot {} the state file on the volume: {}"
        means "the file `redis-hive.record` says how recent the AOF is. Without it, a pod with older data may become the master after an outage"
        advice "let the user of the sidecar read and write the volume (`fsGroup` in Kubernetes), and free space on it. Keep the other pods of the shard running meanwhile"
        see "reference/cluster.md#which-copy-wins"
        because ClusterDiskFull;
    ClusterVolumeUnseen "cluster-volume-unseen" Risk
        says "the sidecar does not see the volume of Redis in {}"
        means "the sidecar cannot note on the volume how recent the AOF is, so a pod with older data may become the master after an outage"
        advice "mount the volume of Redis at that path in the container of the sidecar, or set `--data-dir`"
        see "reference/cluster.md#which-copy-wins";
    ClusterReplicaUnguarded "cluster-replica-unguarded" Risk
        says "the sidecar cannot keep its guard against an outdated election in this replica: {}"
        means "a blocked `XREAD` of the sidecar keeps a replica that was suspended from being elected with old data. Without it, only the sidecar starts a failover, which can take one `cluster-node-timeout` longer"
        advice "if the Redis of POD accepts no further connection, close idle clients or raise `maxclients`. If a right is missing, upgrade the chart together with the image, so that Redis starts with the `start-redis.sh` of this version"
        see "reference/cluster.md#what-the-sidecar-corrects";
    ClusterSameMachine "cluster-same-machine" Risk
        says "the death of the machine {} would stop {}"
        means "too many masters, or all pods of a shard, run on one Kubernetes node"
        advice "make room on another Kubernetes node, then delete one pod of this node, so that it moves. In a test cluster with one machine, ignore this"
        see "operate/cluster.md#when-a-machine-dies";
    ClusterOtherVersion "cluster-other-version" Risk
        says "a sidecar of another version reports a problem"
        means "this version has no explanation for the message, because the pod runs an older or a newer version"
        advice "follow the message, and read the log of that sidecar: `kubectl logs POD -c hive`. Then finish the rollout"
        see "reference/cluster.md#runbook";

    // No risk yet.

    ClusterDataLost "cluster-data-lost" Notice
        says "shard {} has lost data at {}: {}"
        means "a pod that lacked recent writes, or was empty, became the master, because no better copy was left. This warning stays until that sidecar restarts"
        advice "tell the owners of the applications, and consider restoring a backup"
        see "reference/cluster.md#redishiveclusterdatalost";
    ClusterIoThreads "cluster-io-threads" Notice
        says "no slots move, probably because this Valkey has `io-threads {}`: {}"
        means "with I/O threads, a bug in Valkey 9.0 and 9.1 garbles the data that a master sends to the new owner while clients write to the moving slots. A failed batch often leaves a child process behind, which blocks all later batches. No data is lost"
        advice "run `CONFIG SET io-threads 1` at every Redis of the cluster, also at the replicas. Then let a replica take over from this master: `kubectl delete pod POD`. Set the old value again when the resize has finished"
        see "reference/cluster.md#slots-do-not-move-with-io-threads";
    ClusterBatchFails "cluster-batch-fails" Notice
        says "no slots move, because a batch of slots has failed more than once"
        means "the slots stay where they are, and no data is lost. The sidecar tries again after a growing pause"
        advice "remove the cause that the message names. The logs of both masters have more, for example `kubectl logs POD -c redis`. If that log repeats \"waiting before snapshotting due to active child process\", a bug of Valkey with `io-threads` is the likely cause: run `CONFIG SET io-threads 1` at every Redis, and then `kubectl delete pod POD`"
        see "reference/cluster.md#slots-do-not-move-with-io-threads";
    ClusterResizeUnsupported "cluster-resize-unsupported" Notice
        says "slots cannot move: a change of the number of shards needs Valkey 9 or Redis 8.4"
        means "older servers cannot move slots atomically, and Redis and Valkey cannot move slots to each other. All slots stay where they are"
        advice "run the same server, Valkey 9 or Redis 8.4 or later, in all pods. Or set the chart value `shards` back"
        see "operate/cluster.md#resize";
    ClusterNoRoom "cluster-no-room" Notice
        says "slots cannot move, because their new shard has no room for the keys"
        means "the keys would fill the new shard beyond 95 % of its `maxmemory`, so the slots stay where they are"
        advice "raise `maxmemory` and the memory of the pods, delete keys, or keep more shards"
        see "operate/cluster.md#resize";
    ClusterMarkedSlot "cluster-marked-slot" Notice
        says "a slot is marked as migrating or importing"
        means "somebody began to move this slot by hand and did not finish, so its keys may be on two masters. No resize or backup is possible"
        advice "run `redis-cli --cluster fix` with the address and port of POD"
        see "operate/cluster.md#resize";
    ClusterResizeWaits "cluster-resize-waits" Notice
        says "the next slots move when both shards are ready for them"
        means "slots only move while both shards have all their pods in sync and the same libraries of functions. Short waits are normal in a resize"
        advice "wait. If no slot moves for minutes, repair what the message names; `kubectl logs POD -c hive` shows the commands that Redis has refused"
        see "operate/cluster.md#resize"
        because ClusterPodMissing ClusterCopyMissing ClusterLibrariesDiffer;
    ClusterShardsFile "cluster-shards-file" Notice
        says "--shards-file: {}; {} stays in force"
        means "the file with the wanted number of shards cannot be used, so this pod keeps the last valid number"
        advice "correct the file, or the ConfigMap that it comes from"
        see "operate/cluster.md#resize";
    ClusterShardsDiffer "cluster-shards-differ" Notice
        says "wants {} shards, not {}"
        means "no slot moves until all pods want the same number of shards. Kubernetes can take a minute or two to deliver a new number to every pod"
        advice "wait. If this lasts, give all pods the same `--shards` or `--shards-file`"
        see "operate/cluster.md#resize"
        because ClusterShardsFile;
    ClusterLibrariesDiffer "cluster-libraries-differ" Notice
        says "the masters {} and {} differ in the library {}"
        means "Redis Cluster does not spread functions, so `FCALL` fails or behaves differently for some keys"
        advice "run `FUNCTION LOAD REPLACE` with that library, or `FUNCTION DELETE`, on all masters"
        see "operate/cluster.md#resize";
    ClusterShortWait "cluster-short-wait" Notice
        says "a pod waits for the next step of a start, a failover or a switchover"
        means "this is normal, and usually ends within seconds, or when Redis has loaded its data"
        advice "wait. If the same message stays for minutes, check that the pods reach each other on the port of the cluster bus, which `redis-hive check` prints"
        see "reference/cluster.md#ports";
} } }

pub(crate) use with_cluster_problems;
