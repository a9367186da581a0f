//! Every problem that a node can report, with its message, meaning, advice and possible causes.
//!
//! `redis-hive status`, the web page, `/status`, the metrics and the tables in `docs/` are all made
//! from the table at the end of this file. To add a problem, add a row there, and report it with
//! [`Problem::new`] where it is detected.

use std::fmt::{self, Display};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::cluster_problems::with_cluster_problems;

/// A problem that exists now. It dereferences to its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub code: Code,
    /// The nodes that have the problem; empty if it concerns the whole hive.
    pub nodes: Vec<IpAddr>,
    text: String,
    /// What replaces `POD` in the advice.
    pod: Option<String>,
}

impl Problem {
    /// `parts` replace the `{}` in the message of `code`, in order.
    pub fn new(code: Code, parts: &[&dyn Display]) -> Problem {
        let template = code.entry().template;
        debug_assert_eq!(template.matches("{}").count(), parts.len(), "parts of {template:?}");
        let mut parts = parts.iter();
        let mut text = String::new();
        for (index, literal) in template.split("{}").enumerate() {
            if index > 0 {
                text += &parts.next().map_or_else(|| "?".to_owned(), |part| part.to_string());
            }
            text += literal;
        }
        Problem::with_text(code, text)
    }

    /// A problem whose message has been made elsewhere.
    pub fn with_text(code: Code, text: String) -> Problem {
        Problem { code, nodes: Vec::new(), text, pod: None }
    }

    /// Names the pod in the commands of the advice.
    #[must_use]
    pub fn with_pod(self, pod: &str) -> Problem {
        Problem { pod: Some(pod.to_owned()), ..self }
    }

    /// Sets the nodes that have the problem.
    #[must_use]
    pub fn with_nodes(self, nodes: impl IntoIterator<Item = IpAddr>) -> Problem {
        Problem { nodes: nodes.into_iter().collect(), ..self }
    }

    /// Whether the two problems share a node, or one of them concerns the whole hive.
    fn overlaps(&self, other: &Problem) -> bool {
        let hive_wide = self.nodes.is_empty() || other.nodes.is_empty();
        hive_wide || self.nodes.iter().any(|node| other.nodes.contains(node))
    }
}

impl std::ops::Deref for Problem {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl PartialEq<&str> for Problem {
    fn eq(&self, text: &&str) -> bool {
        self.text == *text
    }
}

impl Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<Problem> for String {
    fn from(problem: Problem) -> String {
        problem.text
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Clients cannot write now.
    Outage,
    /// Clients can write; one more failure may cost data or service.
    Risk,
    /// Nothing is at risk yet.
    Notice,
}

impl Severity {
    /// The word used in JSON and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Outage => "outage",
            Severity::Risk => "risk",
            Severity::Notice => "care",
        }
    }
}

/// The description of one kind of problem: a row of the table at the end of this file.
#[derive(Debug)]
pub struct ProblemInfo {
    pub code: Code,
    /// The code in JSON and metrics, which stays the same across versions.
    pub id: &'static str,
    pub severity: Severity,
    /// The message, with `{}` for each variable part.
    pub template: &'static str,
    /// What the problem means, especially for clients.
    pub meaning: &'static str,
    /// What the operator should do.
    pub advice: &'static str,
    /// A page and anchor in `docs/` with more about the problem; may be empty.
    pub docs_link: &'static str,
    /// Problems that can cause this one, the most likely first.
    pub causes: &'static [Code],
}

/// A problem with its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiagnosedProblem {
    pub problem: Problem,
    /// The current problem that caused this one; `None` if none is known.
    pub cause: Option<Code>,
}

/// Groups problems by their root cause, so that an operator reads the cause before its
/// consequences. The group with the most severe problem comes first.
pub fn sort_by_cause(problems: Vec<Problem>) -> Vec<DiagnosedProblem> {
    let causes: Vec<Option<usize>> =
        problems.iter().map(|problem| find_cause(problem, &problems)).collect();
    let root_cause = |mut index: usize| {
        // Bounded, so that a cycle among the causes in the table cannot hang the node.
        for _ in 0..problems.len() {
            let Some(cause) = causes.get(index).copied().flatten() else { break };
            index = cause;
        }
        index
    };
    let root_causes: Vec<usize> = (0..problems.len()).map(root_cause).collect();
    let rank = |code: Code| (code.entry().severity, code);
    let most_severe = |group: usize| {
        let members =
            problems.iter().zip(&root_causes).filter(|(_, root_cause)| **root_cause == group);
        members.map(|(problem, _)| rank(problem.code)).min()
    };
    let sort_key = |index: usize, root_cause: usize, code: Code| {
        (most_severe(root_cause), root_cause, index != root_cause, rank(code), index)
    };
    let mut diagnosed: Vec<_> = problems
        .iter()
        .enumerate()
        .zip(&root_causes)
        .zip(&causes)
        .map(|(((index, problem), root_cause), cause)| {
            let cause = cause.and_then(|index| problems.get(index)).map(|cause| cause.code);
            (
                sort_key(index, *root_cause, problem.code),
                DiagnosedProblem { problem: problem.clone(), cause },
            )
        })
        .collect();
    diagnosed.sort_by_key(|(sort_key, _)| *sort_key);
    diagnosed.into_iter().map(|(_, diagnosed)| diagnosed).collect()
}

/// The index of the most likely cause of `problem` among the current problems.
fn find_cause(problem: &Problem, problems: &[Problem]) -> Option<usize> {
    let causes = problem.code.entry().causes.iter();
    let mut positions = causes.filter_map(|cause| {
        problems.iter().position(|other| other.code == *cause && other.overlaps(problem))
    });
    positions.next()
}

/// A problem in `/status`, with the explanation from its [`ProblemInfo`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// Identifies the kind of problem. Codes stay the same across versions.
    pub code: String,
    /// `outage`, `risk` or `care`.
    pub level: String,
    /// The same sentence as in [`crate::Status::problems`].
    pub text: String,
    /// What the problem means, especially for clients.
    pub means: String,
    /// What the operator should do.
    pub advice: String,
    /// The page and section of the manual with more about the problem, if there is one.
    #[serde(default)]
    pub manual: Option<String>,
    /// The `code` of the problem that caused this one, if any.
    pub cause: Option<String>,
    /// The nodes with this problem; empty if it concerns the whole hive.
    pub nodes: Vec<IpAddr>,
}

impl From<&DiagnosedProblem> for Diagnosis {
    fn from(diagnosed: &DiagnosedProblem) -> Diagnosis {
        let entry = diagnosed.problem.code.entry();
        Diagnosis {
            code: entry.id.to_owned(),
            level: entry.severity.as_str().to_owned(),
            text: diagnosed.problem.to_string(),
            means: entry.meaning.to_owned(),
            advice: entry.advice.replace("POD", diagnosed.problem.pod.as_deref().unwrap_or("POD")),
            manual: (!entry.docs_link.is_empty()).then(|| format!("docs/{}", entry.docs_link)),
            cause: diagnosed.cause.map(|cause| cause.entry().id.to_owned()),
            nodes: diagnosed.problem.nodes.clone(),
        }
    }
}

impl Diagnosis {
    pub fn is_outage(&self) -> bool {
        self.level == Severity::Outage.as_str()
    }
}

/// Declares [`Code`] and a [`ProblemInfo`] for each of its variants.
macro_rules! problems {
    ($(
        $code:ident $id:literal $severity:ident
        says $says:literal
        means $means:literal
        advice $advice:literal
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
            advice: $advice,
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

// The most severe problem comes first, because the position in this table is its rank. Texts have
// no full stop at their end.
with_cluster_problems! {
    // Outages: clients cannot write here.

    NoLeader "no-leader" Outage
        says "there is no leader: no Redis accepts writes"
        means "clients wait, and receive an error after `--hold-timeout`"
        advice "wait for a second; if there is still no leader, check the pods: `kubectl get pods`"
        because HandedOver LineageConflict StartsSoon WaitsForDisks DisksUnranked NoQuorum WaitsForMembers NoCopies WaitsForDns WaitsForNode OtherBackups BackupAwaited CannotLead OtherHistory NoEpoch Paused RedisLogin WritesUnrecorded NotRecorded DiskSlow LinkCut;
    HandedOver "handed-over" Outage
        says "another hive has taken over the data of this one"
        means "clients are refused, and no node becomes master until somebody ends the pause"
        advice "let the clients use the other hive. If that one has failed, run `redis-hive resume --take-back`: this hive continues with its data from before"
        see "operate/standby.md#go-back";
    ClientsRefused "clients-refused" Outage
        says "{} refuses its clients"
        means "clients receive an error and have to reconnect"
        advice "remove the cause, which the error names; clients are then served again without further steps"
        because HandedOver NoLeader NoLease Paused;
    ClientsHeld "clients-held" Outage
        says "clients of {} wait for a master"
        means "they are served as soon as there is a master, and receive an error after `--hold-timeout`"
        advice "nothing, if it ends within seconds"
        because NoLeader NoLease Paused;
    NoLease "no-lease" Outage
        says "the leader has no lease: fewer nodes than --quorum {} follow it"
        means "no request is forwarded to the master, so that there are never two masters"
        advice "restore the missing nodes, or the network between the nodes; do not lower `--quorum`"
        because PeerRefused MemberTwice MembersConflict NodeSilent NodeDeaf LinkCut MemberUnlisted MemberMissing;
    StartsSoon "starts-soon" Outage
        says "the hive starts by itself {}, without the disk of {}. In reach: {}"
        means "no Redis has kept running, and the disks in reach have every acknowledged write. The hive prefers all members, so it waits 30 s for the others"
        advice "wait, or start the missing members"
        see "operate/troubleshooting.md#the-hive-waits-for-a-disk"
        because NotRecorded;
    WaitsForDisks "waits-for-disks" Outage
        says "the hive waits for the disk of {}, which may have the newest data. In reach: {}. `redis-hive start-without {}` would lose {}"
        means "no Redis has kept running. The hive waits without a limit, unless the disks in reach are loaded and prove that they have every acknowledged write. With `--wait-for-all-volumes` it always waits"
        advice "start the missing members. Only if they are switched off and will not return soon, run that command; it needs a quorum"
        see "operate/troubleshooting.md#the-hive-waits-for-a-disk"
        because DataNotLoaded LoadIncomplete DataFlushed RedisCannotStart RedisAbsent RedisSilent;
    DisksUnranked "disks-unranked" Outage
        says "the hive does not start: {}. In reach: {}"
        means "the hive cannot tell which disk has the newest data, so a person has to choose"
        advice "find out which member was the master last, and name the others to `redis-hive start-without`"
        see "operate/troubleshooting.md#the-hive-waits-for-a-disk";
    NoQuorum "no-quorum" Outage
        says "{} cannot lead without a quorum: {}"
        means "no node leads until enough nodes reach each other"
        advice "restore the missing nodes, or the network between the nodes; lowering `--quorum` makes two masters possible"
        see "operate/troubleshooting.md#a-machine-died"
        because PeerRefused MemberTwice MembersConflict NodeSilent NodeDeaf LinkCut MemberUnlisted MemberMissing;
    WaitsForMembers "waits-for-members" Outage
        says "the hive cannot begin a new epoch without {}: {}{}"
        means "a copy that is new, or whose Redis has restarted, may lack acknowledged writes. It counts only in a new epoch, which needs enough copies that count, or all members"
        advice "start the missing member. If its machine is switched off for good, start it elsewhere under the same name, with an empty volume: only writes that no other copy has are lost"
        see "operate/troubleshooting.md#writes-wait-for-a-member"
        because PeerRefused MemberTwice MembersConflict NodeDeaf RedisSilent DataFlushed;
    NoCopies "no-copies" Outage
        says "{} cannot lead: {}"
        means "the copies in reach may lack writes that were acknowledged, so none of them becomes master"
        advice "bring the other members back; if their data are lost for good, see the page"
        see "reference/guarantees.md#--sync-replicas"
        because WaitsForMembers PeerRefused MemberTwice MembersConflict NodeSilent NodeDeaf LinkCut MemberMissing;
    MasterSilent "master-silent" Outage
        says "the master {} does not answer this node"
        means "requests of clients hang, or get `-BUSY`. A master that hangs is replaced after `--redis-timeout`, but not during a script or a pause, and not if only this node is cut off from it"
        advice "run `redis-hive status` in the pod of the master; if all is well there, check the network from this pod to port 6379"
        because RedisBusy RedisFull RedisHangs RedisLogin RedisSilent PeerLogin;
    WritesWait "writes-wait" Outage
        says "writes wait, because too few replicas confirm them: {} of the {} that a write needs"
        means "clients get `-NOREPLICAS` or `-UNCONFIRMED` instead of an acknowledgement that may not last"
        advice "bring the replicas back, or wait until they have copied the data"
        see "reference/guarantees.md#--sync-replicas"
        because NoLeader WaitsForMembers MemberTwice SyncQueued NodeSilent NodeDeaf LinkCut SyncRights CopySkips RedisSilent RedisIsolated DataFlushed CopyBehind MemberMissing;
    WritesUnconfirmed "writes-unconfirmed" Outage
        says "no replica has confirmed the writes of the clients of {} for {} s"
        means "clients get `-UNCONFIRMED` after `--hold-timeout`"
        advice "check the CPU of the replicas, and the network from them to the master (port 6379) and to this node (port 6390)"
        see "reference/guarantees.md#--sync-replicas"
        because WritesWait NoLease MasterSilent SyncRights WritesUnrecorded MasterRefuses DiskSlow DiskElsewhere;
    MasterRefuses "master-refuses" Outage
        says "the master at {} refuses writes"
        means "clients get `-OOM`, `-MISCONF`, `-NOREPLICAS` or `-UNCONFIRMED`"
        advice "run `redis-hive status` in the pod of the master: it has the reason"
        because MemoryFull MisConf NoReplicas WritesUnrecorded DiskFull DiskFails;
    WritesUnrecorded "writes-unrecorded" Outage
        says "writes wait, because the disk of {} has not recorded its copy"
        means "with `appendfsync always` a copy confirms only what its disk has. After a full sync, Redis first has to rewrite its AOF"
        advice "wait; if it lasts, run `redis-hive status` in the pod of that node"
        because DiskFull DiskFails RewriteFails NotRecorded DiskSlow DiskElsewhere;
    NoReplicas "no-replicas" Outage
        says "too few replicas are connected to the master: {} of the {} that a write needs"
        means "clients get `-NOREPLICAS`, because `--min-replicas-to-write`, `--sync-replicas` or your own `min-replicas-to-write` in the configuration of Redis does not let the master write alone"
        advice "bring the replicas back, and check that they reach port 6379 of the master"
        because NodeSilent RedisSilent CopyBehind;
    MemoryFull "memory-full" Outage
        says "Redis has reached maxmemory: it refuses writes with OOM"
        means "clients can read and delete, but not write. No other node takes over, because its Redis has the same data"
        advice "delete keys, or raise `maxmemory` on every Redis"
        see "start/production.md#size-the-memory";
    WaitsForDns "waits-for-dns" Outage
        says "{} waits for DNS: {}"
        means "a node that has just started does not lead until it knows the addresses of the other nodes"
        advice "check `--service`, the DNS of the pod, and the NetworkPolicy (port 53)"
        because DnsFailing;
    WaitsForNode "waits-for-node" Outage
        says "{} waits for another node: {}"
        means "an empty Redis does not become master while another node might hold data"
        advice "wait; if it lasts, check the node in the message: is its pod running, with the same `--name` and secret?"
        because PeerRefused NodeSilent NodeDeaf LinkCut RedisElsewhere;
    OtherBackups "other-backups" Outage
        says "the hive is empty, and {} only has backups of another hive: {}"
        means "clients wait, because this may be the same hive under a new name"
        advice "to begin with the newest of these backups, start all nodes with the `--name` of that hive; to begin without data, start them without `--restore-from`"
        see "operate/restore.md#after-the-loss-of-all-pods";
    BackupAwaited "backup-awaited" Outage
        says "the hive is empty, and does not begin with its newest backup: {}"
        means "clients wait, because an older backup lacks writes"
        advice "if Redis cannot load the file, its log has the reason: too little memory, or a module or `databases` as before are missing. To begin with the backup before it, move the file to another place; to begin without data, start all nodes without `--restore-from`"
        see "operate/restore.md#after-the-loss-of-all-pods";
    CannotLead "cannot-lead" Outage
        says "{} cannot lead: {}"
        means "another node has to lead, or the stated reason has to go away"
        advice "wait; if it lasts, look at the other problems and at the log of Redis"
        because OtherBackups BackupAwaited DataNotLoaded LoadIncomplete RedisCannotStart RedisLogin RedisTls RedisOld RedisCluster RedisUnusable RedisAbsent RedisUnreachable RedisHangs RedisCloses RedisFull RedisProtected RedisBound RedisClosed RedisBusy RedisSilent;
    OtherHistory "other-history" Outage
        says "{} does not follow: {}"
        means "the nodes hold two unrelated data sets, and each node keeps its own"
        advice "compare both; then delete the pod with the data that you do not need: it returns empty and follows";
    NoEpoch "no-epoch" Outage
        says "{} cannot lead: no epoch is left"
        means "epochs end at 2^48. Normal operation never gets near that, so somebody forged messages between nodes"
        advice "change the secret and restart all nodes";

    // Risks: one more failure may cost data or service.

    Paused "paused" Risk
        says "paused: no failover until {}"
        means "if the master or its sidecar dies during a pause, no other Redis takes its place, and no replication link is repaired"
        advice "`redis-hive resume` when the work is done, or if writes wait"
        see "operate/maintenance.md#pause-failovers";
    LineageConflict "lineage-conflict" Risk
        says "the volumes hold different data sets: {}"
        means "a volume is of another hive or of an earlier life of this one, or the hive began empty while its volumes were away. Until a person chooses, a running hive continues without that volume, and a stopped one does not start"
        advice "in a pod with a Redis, run the command that keeps the right data. The other data is rescued if its volume has room, and then overwritten"
        see "operate/troubleshooting.md#the-volumes-hold-different-data-sets";
    RescueBlocks "rescue-blocks" Risk
        says "{} does not copy the master, because it cannot rescue its own data first: free space on its volume, or discard that data with `redis-hive start-without {}`"
        means "that data may have acknowledged writes which the hive lacks"
        advice "enlarge the volume, or run that command"
        see "operate/volumes.md#get-data-from-a-rescued-aof";
    RedisLogin "redis-login" Risk
        says "{}: Redis does not accept the credentials or their rights: {}"
        means "the node cannot use its Redis. The password or the user is wrong, a right is missing, or `AUTH` is renamed (that error may quote the password, so it is not shown)"
        advice "set `--redis-password-file` to the password of Redis, and `--redis-username` for an ACL user; grant missing rights"
        see "reference/redis.md#the-redis-user-of-the-hive";
    SyncRights "sync-rights" Risk
        says "{}: the Redis user of the nodes may not use the channels of --sync-replicas: {}"
        means "writes cannot be confirmed"
        advice "`ACL SETUSER USER +@pubsub resetchannels &redis-hive:*` on every Redis"
        see "reference/redis.md#the-redis-user-of-the-hive";
    RedisTls "redis-tls" Risk
        says "{}: no TLS connection to Redis: {}"
        means "Redis has no certificate that the node trusts, or none for this name, or Redis refuses the certificate of the node"
        advice "fix the stated reason"
        see "connect/tls.md";
    RedisOld "redis-old" Risk
        says "{} cannot be used: {}"
        means "versions before 6.2 lack commands that a safe change of the master needs"
        advice "use Redis 6.2 or later, or Valkey";
    RedisCluster "redis-cluster" Risk
        says "{} cannot be used: {}"
        means "a Cluster node refuses `REPLICAOF`"
        advice "start Redis with `--cluster-enabled no`"
        see "start/should-i-use-it.md#more-data-than-one-master-holds";
    RedisUnusable "redis-unusable" Risk
        says "{} cannot be used: {}"
        means "the server is not Redis, expects TLS, or has a renamed `INFO`"
        advice "set `--redis` to the address of the local Redis, and `--redis-tls` if it expects TLS; do not use `rename-command`";
    RedisCannotStart "redis-cannot-start" Risk
        says "Redis does not start: {}"
        means "the start script or Redis refuses the settings or the files of the volume. The files are unchanged"
        advice "follow the message; the log of the container `redis` has it too"
        see "operate/volumes.md#faults-of-disks"
        because DiskFull DiskFails;
    DataNotLoaded "data-not-loaded" Risk
        says "the volume has data that Redis does not load: {}. Redis only loads the AOF in {}"
        means "those files may have newer data than the AOF, so this Redis does not become master. After a total outage the hive, or the shard of a cluster, waits"
        advice "move files that you do not need into `rescued/` on the volume. To begin with them instead, see the page"
        see "operate/volumes.md#begin-with-existing-files";
    LoadIncomplete "load-incomplete" Risk
        says "Redis has skipped commands of its AOF, and its log names them: this copy does not become master while {} exists"
        means "the files are rescued. The node follows a running master, but after a total outage the hive, or the shard of a cluster, waits"
        advice "give the user `default` the rights `~* &* +@all`, or Redis its former `databases`, and restart Redis. To continue without those writes, delete that file"
        see "operate/volumes.md#faults-of-disks"
        because ReplayDenied;
    DataFlushed "data-flushed" Risk
        says "the Redis of {} has discarded its data for a full sync that failed, but its volume still has that data"
        means "that Redis confirms no writes until a full sync succeeds. While there is no master, the hive waits for its volume, and does not start empty"
        advice "if there is no master, restart that Redis, so that it loads its volume again: `kubectl delete pod NAME`. Do not delete the volume"
        see "operate/volumes.md#faults-of-disks"
        because CopyFormat CopyEnds ResyncFails;
    ReplayDenied "replay-denied" Risk
        says "after a restart Redis skips the transactions and scripts in its AOF, because the user `default` may not write everything: {}"
        means "Redis replays them with the rights of that user, even if it is off. After a total outage the hive, or the shard of a cluster, waits until that line is changed. In a hive, a node with a new volume does not use its Redis"
        advice "change that line on every Redis, and restart one after another. Give clients with fewer rights a user of their own"
        see "operate/volumes.md#faults-of-disks";
    UnsafeSetting "unsafe-setting" Risk
        says "Redis has `{} {}`, so {}: set `{} {}`"
        means "acknowledged writes can be lost that the mode promises to keep"
        advice "run `CONFIG SET` on every Redis, and change its configuration"
        see "reference/redis.md#the-start-script";
    MetadataRefused "metadata-refused" Risk
        says "Redis refused CONFIG SET cluster-announce-hostname, in which the node keeps the rank of its copy: {}"
        means "if the sidecar restarts, an older but larger copy can win against this one, also if `WAIT` has confirmed its writes"
        advice "give the user the rights in docs/reference/redis.md, and remove `rename-command`"
        see "reference/guarantees.md#split-brain";
    RedisAbsent "redis-absent" Risk
        says "Nothing listens on {}"
        means "Redis has not started, has stopped, or listens at another address"
        advice "look at the log of the container `redis`, and check `--redis`"
        because DiskFull DiskFails;
    RedisUnreachable "redis-unreachable" Risk
        says "There is no network route to {}"
        means "the node cannot connect to its Redis"
        advice "look at the log of the container `redis`, and check `--redis`";
    RedisHangs "redis-hangs" Risk
        says "{} does not answer"
        means "Redis hangs or is stopped, its machine is overloaded, or `--redis-tls` is set and the port does not use TLS. A master is replaced after `--redis-timeout`"
        advice "look at the log and the CPU of the container `redis`: long scripts, swapping";
    RedisCloses "redis-closes" Risk
        says "{} closes every connection without an answer"
        means "the port expects TLS and `--redis-tls` is not set, or the server is not Redis, or a Redis with TLS has reached `maxclients`"
        advice "check `--redis` and `--redis-tls`; if both are right, raise `maxclients`";
    RedisBusy "redis-busy" Risk
        says "{}: Redis is busy with {}"
        means "a script runs for longer than `busy-reply-threshold`, or Redis loads its data. The node waits until Redis accepts commands"
        advice "wait, or stop the script with `SCRIPT KILL` on that Redis";
    RedisFull "redis-full" Risk
        says "{} accepts no further connections: {}"
        means "clients use all connections that Redis allows, and the sidecar has lost its own. Redis is alive and stays master"
        advice "close idle clients, or raise `maxclients` with `CONFIG SET` over a connection that is still open";
    RedisProtected "redis-protected" Risk
        says "{} accepts connections only from its own pod: {}"
        means "other nodes cannot use this Redis: it has no password, so its protected mode refuses other machines"
        advice "set a password, or start Redis with `--protected-mode no`";
    RedisBound "redis-bound" Risk
        says "only its own pod can use the Redis at {}: it does not listen there, because of {}"
        means "other nodes cannot replicate from this Redis, and clients cannot reach it. The node is not ready, and becomes master only if no other node can"
        advice "write `bind * -::*` there and restart Redis, or run `CONFIG SET bind \"* -::*\"` (Redis 7)";
    RedisClosed "redis-closed" Risk
        says "only its own pod can use the Redis at {}: it refuses other machines, because of {}"
        means "other nodes cannot replicate from this Redis, and clients cannot reach it. The node is not ready, and becomes master only if no other node can"
        advice "give the user `default` a password (`requirepass`, or a rule `user default` in the `aclfile`), or set `protected-mode no`";
    RedisRelogin "redis-relogin" Risk
        says "only its own pod can use the Redis at {}: a new login is refused: {}"
        means "the password of Redis was changed, and only connections from before that still work. The node is not ready, and is master only if no other node can be"
        advice "put the new password into `--redis-password-file`, or set the old one again (`requirepass`, `ACL SETUSER`)"
        see "operate/rotation.md#a-new-password";
    PeerLogin "peer-login" Risk
        says "{} cannot log in to the Redis of {}: {}"
        means "the nodes have different passwords, users or certificates for Redis, so neither Redis can replicate from the other"
        advice "give every Redis the same password, and every node the same `--redis-password-file`, `--redis-username` and `--redis-ca`"
        see "operate/rotation.md#a-new-password";
    RedisIsolated "redis-isolated" Risk
        says "no other node can use the Redis of {}, though it is open"
        means "other nodes cannot connect or log in. The node is not ready, and becomes master only if no other node can"
        advice "check firewalls and NetworkPolicies (port 6379)"
        because PeerLogin;
    CopyRights "copy-rights" Risk
        says "no replica can copy from the Redis at {}: the Redis user of the nodes may not run {}"
        means "if this Redis is the master, its replicas receive no data. While another node can take its place, this node is not ready and does not become master"
        advice "run `ACL SETUSER USER +psync +sync +replconf` on that Redis, and write the same into its ACL file; remove `rename-command` for these commands"
        see "reference/redis.md#the-redis-user-of-the-hive";
    UsersMissing "users-missing" Risk
        says "this Redis lacks users, because --users-file has an error: {}"
        means "this Redis is new, and has only the users of the good lines. In a hive, while another node can take its place, this node is not ready and does not become master"
        advice "correct that line, or the value `users` or the Secret that it comes from"
        see "connect/users.md#if-a-rule-is-wrong";
    RedisSilent "redis-silent" Risk
        says "the Redis of {} does not answer"
        means "Redis hangs, is stopped, or cannot be used. A master is replaced after `--redis-timeout`, unless it is busy with a script"
        advice "look at the log and the CPU of the container `redis` there; stop a script with `SCRIPT KILL`"
        because DataNotLoaded LoadIncomplete RedisCannotStart RedisLogin RedisTls RedisOld RedisCluster RedisUnusable RedisAbsent RedisUnreachable RedisHangs RedisCloses RedisFull RedisProtected RedisBusy DiskFull DiskFails DiskElsewhere;
    RedisElsewhere "redis-elsewhere" Risk
        says "the Redis of {} needs attention: `status` of that node has the reason"
        means "that node cannot use its Redis, or its Redis cannot complete a sync"
        advice "run `redis-hive status` in the pod of that node"
        because PeerLogin;
    PeerRefused "peer-refused" Risk
        says "{} answers, but is not a node of this hive: it {}"
        means "nodes with different secrets or names do not communicate, so each group may elect its own leader"
        advice "give all nodes the same `--secret-file` and `--name`"
        see "operate/rotation.md#a-new-secret-of-the-nodes";
    MemberTwice "member-twice" Risk
        says "{} has the name {}, and so has another node: neither counts for the quorum"
        means "a node was started again while its predecessor still runs, or two nodes were given one name"
        advice "stop the node that should not run, or give each node its own `--member-name`"
        see "reference/guarantees.md#members";
    MembersConflict "members-conflict" Risk
        says "--members and --quorum of {} conflict with those of {}: the two nodes do not count for each other"
        means "with both settings there could be two quorums, each with a leader. The old and the new `--quorum` together must be more than all members of both lists"
        advice "go back to the last working values of --members and --quorum, and start all of their members. Then add or remove one member at a time"
        see "operate/upgrade.md#scale";
    NodeSilent "node-silent" Risk
        says "{} has been silent for {} s and is still listed"
        means "the node is dead or cut off, so its copy of the data is not available"
        advice "check its pod, and the NetworkPolicy (port 6390). Do not delete the pod by force, because it may still run. If its machine is switched off for good, remove the machine"
        see "operate/troubleshooting.md#a-machine-died"
        because PeerRefused;
    NodeDeaf "node-deaf" Risk
        says "{} does not receive the messages of this node, although its own messages arrive here"
        means "the network works in one direction only, so neither node relies on the other"
        advice "check the NetworkPolicy (port 6390) on both sides";
    LinkCut "link-cut" Risk
        says "{} and {} do not reach each other, although this node reaches both"
        means "the node with the best copy may reach too few members to lead, or a replica cannot reach its master. This is reported only while writes are down"
        advice "repair the network between these two nodes, and check their NetworkPolicy (ports 6390 and 6379)";
    MemberMissing "member-missing" Risk
        says "the member {} is missing: {} of {} members are left"
        means "a member that was stopped still counts for the quorum. If another one stops or fails, writes may stop"
        advice "start that member, and drain no machine meanwhile. If a rollback or an upgrade removed it, go back to the last working values. If it is gone for good, remove it from `--members` on every node"
        see "operate/troubleshooting.md#a-machine-died"
        because PeerRefused NodeSilent NodeDeaf;
    TooManyAddresses "too-many-addresses" Risk
        says "DNS lists {} addresses, but a hive can have at most {} nodes: some addresses are left out"
        means "a new node at one of these addresses is not found. Known nodes and the master are kept"
        advice "the Service in `--service` must select only the pods of this hive";
    MisConf "misconf" Risk
        says "The last save of Redis to disk failed: while persistence is on, Redis refuses writes with MISCONF"
        means "the disk is full or slow"
        advice "turn persistence off, or free space on the disk";
    DiskFull "disk-full" Risk
        says "the disk of {} is full: {}"
        means "Redis needs room for a second AOF during a rewrite. If it cannot write, it refuses writes or exits, and another node takes over"
        advice "enlarge the volume, or delete rescued copies that you no longer need. Never delete the files of the AOF"
        see "runbook.md#redishivediskfull";
    DiskFails "disk-fails" Risk
        says "Redis cannot write its AOF, although the disk of {} has {} MiB free"
        means "the volume is read-only, broken or over its quota. Redis refuses writes or exits, and another node takes over"
        advice "read the error in the log of Redis, and repair or replace the volume"
        see "runbook.md#redishivediskfull";
    RewriteFails "rewrite-fails" Risk
        says "the last rewrite of the AOF of {} failed"
        means "the AOF grows until a rewrite succeeds, and Redis retries less and less often"
        advice "remove the cause that the log of Redis names, such as too little memory or disk space; then run `BGREWRITEAOF` on that Redis"
        see "operate/volumes.md#faults-of-disks"
        because DiskFull DiskFails;
    DiskSlow "disk-slow" Risk
        says "the disk of {} takes more than a second to store the AOF"
        means "with `appendfsync everysec` a power cut can lose more than the last two seconds; with `always` every write is this slow"
        advice "use a faster storage class, or keep other load and backups off this disk"
        see "runbook.md#redishivediskslow";
    NotRecorded "not-recorded" Risk
        says "the position of the copy on the disk of {} has not been recorded for {} s: {}"
        means "if all pods stop now, this disk counts as older than it is. After a full sync that is normal until Redis has rewritten its AOF"
        advice "wait; if it lasts, fix the stated reason, and keep the other pods running meanwhile"
        see "runbook.md#redishivenotrecorded"
        because DiskFull DiskFails RewriteFails DiskSlow;
    DiskElsewhere "disk-elsewhere" Risk
        says "the disk of {} needs attention: `status` of that node has the reason"
        means "that disk is full, slow or failing, or the position of its copy is not recorded"
        advice "run `redis-hive status` in the pod of that node";
    ResyncFails "resync-fails" Risk
        says "{} began a full resync {} times and never completed it{}: for the data set and the rate of writes {}, or the connection breaks, or a server has too little memory or disk space"
        means "the copy breaks off again and again. The message names the settings that may be too small; the node raises them on the running server. After six failures the replica pauses between its attempts, because each one makes the master fork"
        advice "put the larger values into the configuration of Redis, and give it more memory"
        see "operate/troubleshooting.md#a-full-sync-never-ends"
        because DiskFull DiskElsewhere;
    CopyFormat "copy-format" Risk
        says "{} cannot load a copy of {}: it receives no data"
        means "the replica is older than its master, or is a different product, and does not know the format. Its sidecar prevents a full sync that is known to fail, so that the replica keeps the data that it has"
        advice "run the version of the master, or a newer one, on every node"
        see "operate/upgrade.md";
    CopySkips "copy-skips" Risk
        says "{} has skipped a write that it cannot execute, so its copy is not in sync{}"
        means "the replica is older than its master, or lacks a module or a command. It confirms no write until it has a new copy, which it requests at most once a minute"
        advice "run the version of the master on every node, with the same modules and `rename-command`. The log of this Redis names the command"
        see "operate/upgrade.md";
    CopyEnds "copy-ends" Risk
        says "{} ends each time it receives a copy of the data: its log has the reason"
        means "this Redis has no copy. It may lack a module or the setting `databases` of the master, or memory"
        advice "start it with the modules and `databases` of the master, and give it as much memory"
        see "operate/troubleshooting.md#a-full-sync-never-ends"
        because DiskFull DiskElsewhere;
    SyncQueued "sync-queued" Risk
        says "the full sync of {} has not begun: the master still writes a save, a rewrite, or the copy of another replica"
        means "Redis does one of these at a time. The leader ends a copy that stands still, unless its Redis user may not run `CLIENT KILL`"
        advice "wait for the end of the save. If another replica hangs, run `CLIENT KILL TYPE replica` on the master"
        see "operate/troubleshooting.md#a-full-sync-never-ends";
    NoCopy "no-copy" Risk
        says "no replica is in sync: the data is in one place"
        means "if the master dies now, data is lost"
        advice "look at the nodes whose copy is not in sync; run at least two nodes with a Redis"
        because RedisLogin PeerLogin CopyRights CopyFormat CopySkips CopyEnds ResyncFails PeerRefused NodeSilent NodeDeaf RedisSilent RedisElsewhere CopyBehind MemberMissing;
    OneCopy "one-copy" Risk
        says "only one replica is in sync: after the next failure the data is in one place"
        means "the hive has more nodes with a Redis, and at least one of them has no copy in sync"
        advice "look at the nodes whose copy is not in sync"
        because RedisLogin PeerLogin CopyRights CopyFormat CopySkips CopyEnds ResyncFails PeerRefused NodeSilent NodeDeaf RedisSilent RedisElsewhere CopyBehind MemberMissing;
    CopyBehind "copy-behind" Risk
        says "the copy of {} is not in sync: {}"
        means "this Redis serves no reads, and does not become master while a better copy exists. Normal for a new pod"
        advice "wait; if it lasts, run `redis-hive status` in the pod of the master, look at the log of this Redis, and check that it reaches port 6379 of the master"
        because LineageConflict RescueBlocks CopyFormat CopySkips CopyEnds ResyncFails RedisSilent SyncQueued PeerLogin RedisElsewhere MasterAuth Paused;
    StandbyBehind "standby-behind" Risk
        says "the copy of {} is not current: {}"
        means "this standby site lacks what was written there since then"
        advice "look at that site and at the network between the two. If it is lost, promote this one: `redis-hive import cutover --force`"
        see "operate/standby.md#promote";
    CopyLags "copy-lags" Risk
        says "the copy of {} is more than {} MiB behind"
        means "this replica receives writes more slowly than clients make them. If it became master now, that much would be lost"
        advice "check the CPU and the network of that pod, and the rate of writes";
    Stopping "stopping" Risk
        says "received SIGTERM and is still running: {}"
        means "this node holds the only complete copy of the data, or its Redis is still the master"
        advice "leave it running: it stops when another node has taken over"
        see "operate/troubleshooting.md#a-pod-does-not-stop"
        because OneCopy NoCopy;
    SameMachine "same-machine" Risk
        says "{} nodes run on the machine {}: its loss {}"
        means "the hive survives the loss of a pod, but not the loss of this machine"
        advice "make room on another machine, then delete one pod of this machine, so that it moves. In a test cluster with one machine, ignore this"
        see "operate/troubleshooting.md#nodes-share-a-machine";
    NoBootFence "no-boot-fence" Risk
        says "the Redis of {} has no boot fence (--replicaof 127.0.0.1 1)"
        means "if this Redis is master and restarts quickly, it returns as an empty master, and the replicas delete their data to copy it"
        advice "start Redis with the start script of the manifests, or with `--replicaof 127.0.0.1 1 --replica-serve-stale-data no`";

    // No risk yet.

    MissingFlag "missing-flag" Notice
        says "the local Redis was started without {}"
        means "the node sets it on the running server; after a restart of Redis it is missing again"
        advice "start Redis with the start script of the manifests, or with this option"
        because NoBootFence;
    Persistent "persistent" Notice
        says "Redis writes its data to disk ({}): after a restart it loads old data"
        means "the old data would take part in elections"
        advice "start Redis with `--save \"\" --appendonly no`";
    BusyThreshold "busy-threshold" Notice
        says "A script may block Redis for {} ms (busy-reply-threshold) before Redis reports that it is busy, and after {} ms without an answer (--redis-timeout) Redis counts as hung: make --redis-timeout at least 1 s longer than busy-reply-threshold"
        means "a master that only runs a long script could be replaced"
        advice "raise `--redis-timeout` or lower `busy-reply-threshold`";
    SettingRefused "setting-refused" Notice
        says "{} refused CONFIG SET {}: {}"
        means "`CONFIG` is renamed or forbidden"
        advice "give the user the rights in docs/reference/redis.md, and remove `rename-command`"
        see "reference/redis.md#the-redis-user-of-the-hive";
    SettingUnknown "setting-unknown" Notice
        says "cannot read the setting {} of Redis: {}"
        means "`CONFIG` is renamed or forbidden, or the server does not have this setting"
        advice "give the user the rights in docs/reference/redis.md, and remove `rename-command`"
        see "reference/redis.md#the-redis-user-of-the-hive";
    SettingsStay "settings-stay" Notice
        says "changed at run time on the master, and missing on the next master: {}"
        means "redis-hive copies settings to the next master, except settings that belong to one server"
        advice "make the change on every Redis, and in its configuration"
        see "reference/redis.md#settings-made-at-run-time";
    UsersDiffer "users-differ" Notice
        says "the next master has other users than the master: {}"
        means "after a change of the master these users cannot log in, can log in again, or have other rights. redis-hive does not copy users, because users that were removed on purpose could return"
        advice "give every node the same `--users-file` (`users` in the chart), or run the same `ACL SETUSER` or `ACL DELUSER` on every Redis and change its ACL file"
        see "reference/redis.md#settings-made-at-run-time";
    UsersFile "users-file" Notice
        says "--users-file: {}; the previous users stay in force"
        means "the file or a password file has an error, so no user was added, changed or removed"
        advice "correct that line, or the value `users` or the Secret that it comes from, before a pod is replaced"
        see "connect/users.md#if-a-rule-is-wrong";
    MasterAuth "master-auth" Notice
        says "Redis refused CONFIG SET masterauth: it cannot replicate from a master with a password"
        means "this Redis cannot log in to a master, so it receives no copy. The node tries again every minute"
        advice "give the user the rights in docs/reference/redis.md, and remove `rename-command`"
        see "reference/redis.md#the-redis-user-of-the-hive";
    RedisOpen "redis-open" Notice
        says "the Redis at {} accepts clients without a login"
        means "the nodes log in, but anyone who reaches the port can read the data, and may be able to change it: the user `default` has no password"
        advice "on every Redis, give `default` a password (`ACL SETUSER default resetpass >PASSWORD`) or switch it off (`ACL SETUSER default off`), and write the same into its ACL file, with the rights that it has: `user default off ~* &* +@all`"
        see "reference/redis.md#the-redis-user-of-the-hive";
    RescueUnpaused "rescue-unpaused" Notice
        says "Writes continue while the copy is saved: {}"
        means "the saved file may lack writes that clients made during the save"
        advice "give the user the rights in docs/reference/redis.md"
        see "reference/redis.md#the-redis-user-of-the-hive";
    RescueFails "rescue-fails" Notice
        says "The copy of the Redis at {} could not be saved before it is discarded: {}"
        means "`--rescue-dir` is full or not writable, or the copy is larger than `--rescue-max-bytes`"
        advice "free space in `--rescue-dir`, or raise `--rescue-max-bytes`. The report ends with the next saved copy, or when Redis restarts"
        see "operate/restore.md#restore-some-keys";
    RescuedWrites "rescued-writes" Notice
        says "{} keeps data that may have acknowledged writes which the hive lacks, in {}"
        means "the volume was of another data set, or the hive has started without it. An ordinary crash can cause that: the last writes before it then reached only this disk. No node deletes that directory"
        advice "take what you need from the directory, and then delete it with `rm -r` in the container `redis`"
        see "operate/volumes.md#get-data-from-a-rescued-aof";
    RescuedElsewhere "rescued-elsewhere" Notice
        says "{} keeps rescued data: `status` of that node names the directory"
        means "that data may have acknowledged writes which the hive lacks"
        advice "run `redis-hive status` in the pod of that node";
    OldServerClosed "old-server-closed" Notice
        says "the server {} refuses writes, and the hive does not have its data, because {} was lost in the cutover"
        means "clients of that server cannot write. It still has all its data"
        advice "if that node is lost for good, run `REPLICAOF NO ONE`, `CLIENT UNPAUSE` and `CONFIG REWRITE` at the old server, and import again"
        see "operate/migrate.md#when-something-fails";
    BackupFails "backup-fails" Notice
        says "{} cannot write a backup: {}"
        means "`--backup-dir` is full, missing or not writable, or the copy broke off. Older backups stay, and another node that can write one does so"
        advice "free space or lower `--backup-keep`; let the user of the sidecar write there (`fsGroup` in Kubernetes)"
        see "operate/backup.md#when-backups-fail";
    BackupAhead "backup-ahead" Notice
        says "{} has a backup with a time in the future: {}"
        means "a clock was wrong when the file was written, or is wrong on this node. New backups are written, but a hive that begins with its newest backup would take this one"
        advice "correct the clock (NTP), and write the right time into the name of the file"
        see "operate/backup.md#when-backups-fail";
    BackupElsewhere "backup-elsewhere" Notice
        says "the backups of {} need attention: `status` of that node has the reason"
        means "`--backup-dir` of that node cannot be used, its last copy broke off, or a file there has a time in the future"
        advice "run `redis-hive status` in the pod of that node"
        see "operate/backup.md#when-backups-fail";
    SettingsElsewhere "settings-elsewhere" Notice
        says "the settings of the Redis of {} need attention: `status` of that node lists them"
        means "that Redis was started without a flag, has an unsuitable setting, or has settings or users that the next master lacks"
        advice "run `redis-hive status` in the pod of that node";
    MemoryShort "memory-short" Notice
        says "the Redis of {} uses more than 60 % of its memory: a full resync may need as much again"
        means "for a full copy Redis forks, and then holds every page twice that is written during the copy. The memory that Redis can use is `--redis-memory-limit` (the manifests set it to the limit of the container) or the memory of the machine, whichever is smaller; `redis.memory` in `status --json` of that node has the numbers"
        advice "add memory or reduce the data; keep `maxmemory` at half of the limit";
    FileUnusable "file-unusable" Notice
        says "{}: {}; the previous content stays in use"
        means "a file with passwords or certificates cannot be read, is empty, or its parts do not match"
        advice "correct the file, or the Secret that it comes from; nothing is lost"
        see "operate/rotation.md";
    NewLoginRefused "new-login-refused" Notice
        says "The Redis at {} does not accept the new content of --redis-password-file or --redis-cert ({}): the previous content is still used"
        means "the files have a new password or certificate that this Redis does not accept yet"
        advice "do the missing step of the rotation"
        see "operate/rotation.md#a-new-password";
    OldLoginUsed "old-login-used" Notice
        says "The Redis at {} refuses the first password of --redis-password-file and accepted an older one: let Redis accept the first password before you remove the older one"
        means "a rotation has stopped halfway. Without the old password the node could not log in"
        advice "let Redis accept the first password too, then remove the older one"
        see "operate/rotation.md#a-new-password";
    LoginEnds "login-ends" Notice
        says "A new connection to the Redis at {} would fail: {}"
        means "the open connection works, but its login is no longer valid: a certificate has expired, or a password was removed. The node checks again every minute"
        advice "renew what the reason names, before the connection breaks"
        see "operate/rotation.md#new-certificates";
    CertificateEnds "certificate-ends" Notice
        says "The certificate {} {}: replace it"
        means "the certificate expires within 14 days, has expired, or is not valid yet"
        advice "renew it; redis-hive and Redis read the new file without a restart"
        see "operate/rotation.md#new-certificates";
    CertificatesUnread "certificates-unread" Notice
        says "Redis could not reload its certificates: {}"
        means "the files in the container `redis` are broken or missing"
        advice "correct the Secret with the certificates"
        see "operate/rotation.md#new-certificates";
    LoginElsewhere "login-elsewhere" Notice
        says "passwords or certificates for Redis need attention at {}: `status` of that node lists them"
        means "a file there cannot be used, is refused by a Redis, or expires soon"
        advice "run `redis-hive status` in the pod of that node";
    DnsFailing "dns-failing" Notice
        says "DNS: the last lookup by {} failed, completely or in part"
        means "known nodes are kept, but new ones are not found. This does no harm until a node is added or replaced"
        advice "check the DNS of the pod, and the NetworkPolicy (port 53)";
    SecretFile "secret-file" Notice
        says "--secret-file: {}; the previous secrets stay in force"
        means "the file has new content that cannot be used: unreadable, too short, or not visible ASCII"
        advice "correct the file, or the Secret that it comes from; nothing is lost"
        see "operate/rotation.md#a-new-secret-of-the-nodes";
    SecretFileElsewhere "secret-file-elsewhere" Notice
        says "the --secret-file of {} cannot be used; the previous secrets stay in force"
        means "the file has new content that cannot be used: unreadable, too short, or not visible ASCII"
        advice "correct the file, or the Secret that it comes from; nothing is lost";
    NoSecret "no-secret" Notice
        says "no secret (--secret-file) at {}: anyone who reaches the peer port can read the state and become the leader"
        means "the nodes run without a secret"
        advice "set `--secret-file`, with the same secret on all nodes"
        see "start/install.md#create-the-secret";
    SyncPending "sync-pending" Notice
        says "--sync-replicas is not yet in force: not all data members have confirmed it{}"
        means "an acknowledged write may be lost if its master dies"
        advice "start all members, with the same `--sync-replicas`"
        see "reference/guarantees.md#--sync-replicas";
    MembersPending "members-pending" Notice
        says "--members is not yet in force: {} has no list"
        means "while a node in reach has no list, addresses count for the quorum instead of names"
        advice "give every node the same `--members`"
        see "reference/guarantees.md#members";
    MemberUnlisted "member-unlisted" Notice
        says "{} ({}) is not listed in --members: it does not count for the quorum"
        means "it follows and holds a copy. It is a new node, or its name is written differently in the list"
        advice "compare the list with the host name of that node, or its `--member-name`"
        see "reference/guarantees.md#members";
    ClocksDiffer "clocks-differ" Notice
        says "the clock of {} is {} s ahead of the clock of {}"
        means "you cannot compare times in the logs of two nodes, and among equal copies a less suitable one may win an election. No data is at risk"
        advice "synchronize the clocks of the machines (NTP)";
    VersionsDiffer "versions-differ" Notice
        says "nodes of several versions run: {}"
        means "an upgrade is in progress or was not finished. `older` is a node that does not report its version"
        advice "finish the rollout, or roll back"
        see "operate/upgrade.md";
    RankedByOffset "ranked-by-offset" Notice
        says "a node of an older version takes part: copies are compared by their offset alone"
        means "an upgrade is under way, or one was left in the middle. After a partition the longer copy wins, even if replicas confirmed the writes of the other one"
        advice "end the rollout"
        see "operate/upgrade.md";
    ServersDiffer "servers-differ" Notice
        says "Redis servers of several versions run: {}"
        means "an upgrade is in progress or was not finished"
        advice "finish the rollout, or roll back"
        see "operate/upgrade.md";
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn node(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    #[test]
    fn every_id_is_unique_and_valid_as_a_label() {
        let ids: BTreeSet<&str> = Code::entries().iter().map(|entry| entry.id).collect();
        assert_eq!(ids.len(), Code::entries().len());
        let is_allowed = |c: char| c.is_ascii_lowercase() || c == '-';
        assert!(ids.iter().all(|id| id.chars().all(is_allowed)), "{ids:?}");
    }

    #[test]
    fn every_problem_has_a_meaning_and_advice() {
        for (position, entry) in Code::entries().iter().enumerate() {
            assert_eq!(entry.code as usize, position);
            for text in [entry.template, entry.meaning, entry.advice] {
                assert!(!text.is_empty() && !text.ends_with('.'), "{}: {text:?}", entry.id);
            }
        }
    }

    #[test]
    fn the_list_is_ordered_by_severity() {
        let rank = |entry: &ProblemInfo| (!entry.code.occurs_in_hive(), entry.severity);
        assert!(Code::entries().iter().map(rank).is_sorted());
    }

    #[test]
    fn nothing_is_a_cause_of_its_own_cause() {
        fn check_causes(code: Code, depth: usize) {
            assert!(depth < 10, "{code:?} is its own cause");
            code.entry().causes.iter().for_each(|cause| check_causes(*cause, depth + 1));
        }
        Code::entries().iter().for_each(|entry| check_causes(entry.code, 0));
    }

    #[test]
    fn a_cause_comes_before_its_consequences() {
        let silent =
            |host| Problem::new(Code::NodeSilent, &[&node(host), &7]).with_nodes([node(host)]);
        let behind = |host| {
            Problem::new(Code::CopyBehind, &[&node(host), &"it has no data yet"])
                .with_nodes([node(host)])
        };
        let one_copy = Problem::new(Code::OneCopy, &[]);
        let diagnosed = sort_by_cause(vec![one_copy.clone(), behind(2), silent(3)]);
        let actual: Vec<_> = diagnosed.iter().map(|it| (it.problem.code, it.cause)).collect();
        let expected = [
            (Code::NodeSilent, None),
            (Code::OneCopy, Some(Code::NodeSilent)),
            (Code::CopyBehind, None),
        ];
        assert_eq!(actual, expected, "a silent node says nothing about another node's copy");
    }

    /// If a quorum is missing too, the advice to run `redis-hive resume` would not help.
    #[test]
    fn a_pause_is_blamed_only_if_nothing_else_keeps_nodes_from_leading() {
        let paused = || Problem::new(Code::Paused, &[&"`redis-hive resume`"]);
        let no_leader = || Problem::new(Code::NoLeader, &[]);
        let no_quorum = Problem::new(Code::NoQuorum, &[&node(1), &"1 node is reachable"]);
        let silent = Problem::new(Code::NodeSilent, &[&node(3), &7]).with_nodes([node(3)]);
        let first = |problems| sort_by_cause(problems).remove(0).problem.code;
        assert_eq!(first(vec![no_leader(), paused(), no_quorum, silent]), Code::NodeSilent);
        assert_eq!(first(vec![no_leader(), paused()]), Code::Paused);
    }

    /// Each case has the problems of the first node, with the hosts that they concern. The last one
    /// is the cause.
    #[test]
    fn the_status_begins_with_what_a_person_has_to_repair() {
        use Code::*;
        type Found<'a> = (Code, &'a [u8]);
        let waits: [Found; 2] = [(NoLeader, &[]), (WaitsForDisks, &[])];
        let silent: [Found; 2] = [(RedisSilent, &[2]), (DiskElsewhere, &[2])];
        let behind: [Found; 2] = [(WritesWait, &[]), (CopyBehind, &[2])];
        let dead: Found = (NodeSilent, &[3]);
        let cases: [&[&[Found]]; 13] = [
            &[&waits, &silent, &[(RedisAbsent, &[1]), (DiskFull, &[1])]],
            &[&waits, &silent, &[(RedisCannotStart, &[1]), (DiskFails, &[1])]],
            &[&waits, &silent],
            // A disk with little room does not explain why another member is missing.
            &[&[(DiskFull, &[1]), dead], &waits],
            &[&[(NoLeader, &[]), dead, (StartsSoon, &[])]],
            &[&[(NoLeader, &[]), (NoCopies, &[]), dead, (WaitsForMembers, &[])]],
            &[&[(NoLeader, &[]), (NoCopies, &[]), dead, (MembersConflict, &[1, 2])]],
            &[&[(NoLeader, &[]), dead, (WritesUnrecorded, &[2]), (DiskElsewhere, &[2])]],
            &[&behind, &[dead, (SyncQueued, &[2])]],
            &[&behind, &[(RedisIsolated, &[1])]],
            &[&behind, &[(Paused, &[])]],
            &[&behind, &[(Paused, &[]), dead]],
            &[&[(WritesUnconfirmed, &[]), (Paused, &[]), (DiskSlow, &[1])]],
        ];
        for case in cases.map(<[_]>::concat) {
            let problems = case.iter().map(|(code, hosts)| {
                Problem::with_text(*code, String::new()).with_nodes(hosts.iter().copied().map(node))
            });
            let first = sort_by_cause(problems.collect()).remove(0).problem.code;
            assert_eq!(Some(first), case.last().map(|(code, _)| *code), "{case:?}");
        }
    }

    #[test]
    fn a_sentence_is_filled_in_order() {
        let problem = Problem::new(Code::ClocksDiffer, &[&node(3), &7, &node(1)]);
        assert_eq!(&*problem, "the clock of 10.0.0.3 is 7 s ahead of the clock of 10.0.0.1");
    }
}
