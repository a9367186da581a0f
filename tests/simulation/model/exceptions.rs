//! Everything that the checkers tolerate although it breaks the statement of an invariant, each with
//! the sentences of the user's manual that allow it.
//!
//! A checker names an exception with [`World::excuses`] where it would otherwise report a violation,
//! or with [`Exception::allows`] where it waits for a limited time. What no sentence allows is a
//! fault to fix.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::Location;
use std::sync::{LazyLock, Mutex};

use crate::world::{Micros, World};

const COMPARISON: &str = "docs/start/should-i-use-it.md";
const CONFIGURATION: &str = "docs/reference/configuration.md";
const GUARANTEES: &str = "docs/reference/guarantees.md";
const HOW_IT_WORKS: &str = "docs/how-it-works.md";
const IMPORT_FAILURES: &str = "docs/reference/import-failures.md";
const MAINTENANCE: &str = "docs/operate/maintenance.md";
const MIGRATE: &str = "docs/operate/migrate.md";
const PROBLEMS: &str = "docs/reference/problems.md";
const PRODUCTION: &str = "docs/start/production.md";
const README: &str = "README.md";
const REDIS: &str = "docs/reference/redis.md";
const RESTORE: &str = "docs/operate/restore.md";
const SESSIONS: &str = "docs/reference/sessions.md";
const TRANSFERS: &str = "docs/reference/data-transfers.md";
const TROUBLESHOOTING: &str = "docs/operate/troubleshooting.md";
const UPGRADE_DETAILS: &str = "docs/reference/upgrades.md";
const VOLUMES: &str = "docs/operate/volumes.md";
const VOLUME_DETAILS: &str = "docs/reference/volumes.md";

macro_rules! exceptions {
    ($($(#[$doc:meta])* $name:ident { $($page:ident: $sentence:literal,)+ })*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Exception {
            $($(#[$doc])* $name,)*
        }

        impl Exception {
            pub const ALL: &[Exception] = &[$(Exception::$name,)*];

            /// Each page of the manual that allows this exception, with its sentence.
            pub fn sentences(self) -> &'static [(&'static str, &'static str)] {
                match self {
                    $(Exception::$name => &[$(($page, $sentence),)+],)*
                }
            }
        }
    };
}

exceptions! {
    // What a node cannot know.

    /// Nodes that do not reach each other act without each other's epochs, copies and routes.
    Partition {
        GUARANTEES: "A rollout or a DNS failure never makes two masters; only running nodes that \
            cannot reach each other do.",
    }
    /// A fault has begun or ended, or a process has started, too recently for a node to know it.
    RecentFault {
        HOW_IT_WORKS: "They notice a killed process at once, and a host that has stopped \
            responding after `--peer-timeout` (1 s).",
        HOW_IT_WORKS: "new pods are seen up to a second late",
    }
    /// An epoch begins again, after the sidecar that led it has ended.
    ForgottenEpoch {
        COMPARISON: "A sidecar keeps no state on disk, unless the Redis data is on disk too.",
    }
    /// Without a quorum, two nodes that DNS has not introduced lead one epoch with the same master.
    UnknownPeer {
        GUARANTEES: "A rollout or a DNS failure never makes two masters; only running nodes that \
            cannot reach each other do.",
    }
    /// An election takes place without a node whose sidecar is dead or frozen.
    SilentNode {
        CONFIGURATION: "A sidecar that has not responded for this long is considered dead",
    }
    /// An election takes place without a node that answers too late.
    LateVote {
        CONFIGURATION: "How long an election waits for the votes of the sidecars that are \
            reachable",
    }
    /// A Redis that hangs is left out of an election, and writes wait until it counts as dead.
    HungRedis {
        CONFIGURATION: "A Redis that accepts connections but does not answer for this long is \
            considered dead",
    }
    /// A sidecar that is short of CPU time acts late, and may lose its lease.
    CpuLimit {
        PRODUCTION: "With a CPU limit the sidecar answers late, which causes needless \
            failovers.",
    }

    // Lost writes.

    /// A better copy is not elected, because its node could not get a quorum.
    CopyWithoutQuorum {
        GUARANTEES: "Without `--sync-replicas`, an election can also miss the last writes: those \
            of a replica that hangs before it has the newest epoch, and those of a node that \
            cannot reach a quorum.",
    }
    /// The writes of the side that loses a split brain are discarded.
    SplitBrain {
        GUARANTEES: "Its writes since the partition began are discarded, or saved as a [rescued \
            copy](data-transfers.md#rescued-copies).",
    }
    /// A master that other nodes cannot reach is replaced, with the writes that only it has.
    CutOffMaster {
        GUARANTEES: "Without `--sync-replicas`, writes that a cut-off master acknowledged while \
            its lease still ran are lost.",
        PROBLEMS: "This pod is not ready, and its Redis becomes master only if no other Redis \
            can",
    }
    /// In the available mode, the master fails, and a copy that lacks its last writes is promoted.
    LastWritesInCrash {
        README: "A crash can lose the last writes, and a network partition can make two masters",
    }
    /// More than K copies are missing at a time, so the writes that only they had are lost.
    TooManyLostCopies {
        GUARANTEES: "So an acknowledged write survives while at most K copies are missing at a \
            time, in partitions too.",
    }
    /// With `--sync-mode preferred`, the only copy of a write is lost.
    PreferredMode {
        GUARANTEES: "Its writes are safe only when the other copy is back.",
    }
    /// A young data set that only one node has held loses to a smaller one.
    TentativeLineage {
        GUARANTEES: "But data that one node began alone while listed nodes were silent loses to \
            older data that two nodes have held.",
    }
    /// The only copy of a data set is not kept, because a larger data set will replace it.
    LargerLineage {
        GUARANTEES: "of two lineages (data sets that never were one) the one with more data wins",
    }
    /// Beside a node of the first release, terms and restores do not rank.
    RankedByOffset {
        PROBLEMS: "a sidecar of an older version takes part, so elections compare the data only \
            by its replication offset",
    }
    /// A Redis begins a full sync by itself while its sidecar is dead or frozen.
    UnguardedFullSync {
        UPGRADE_DETAILS: "Redis asks for a full sync by itself, so a sidecar can prevent one only \
            while it runs and its Redis answers. Otherwise that Redis may discard the data in its \
            memory.",
    }
    /// A stopping node has waited in vain for another node to copy the last copy.
    LastCopyTimeout {
        TROUBLESHOOTING: "A terminating pod with the only copy of the data stops anyway when no \
            other pod has made progress in copying it for 60 s (`--last-copy-timeout`), or when \
            its termination grace period ends.",
    }
    /// Without `--persistence`, a node has begun with an RDB file. That is another data set than
    /// the copies from which the file was saved, so either one may lose.
    StartedFromFile {
        REDIS: "Servers that start later copy the data of the hive, and lose their own.",
        GUARANTEES: "of two lineages (data sets that never were one) the one with more data wins",
    }
    /// The reply to a write that the new master has goes out after the master has changed.
    LateReply {
        GUARANTEES: "a reply that waits for a copy goes out when the copies of the new master have \
            the write.",
        SESSIONS: "A switchover waits for outstanding replies for at most 50 ms. If a reply comes \
            later, only its client waits for it.",
    }

    // What people do.

    /// A restore or an import replaces the earlier data.
    ReplacedOnPurpose {
        RESTORE: "This replaces the data of all databases by a file from your machine.",
        MIGRATE: "**Send no writes to the hive before the cutover has ended**, because the \
            imported data replaces them.",
    }
    /// A Redis that has begun to load a restore or an import discards the data that it has.
    AbandonedLoad {
        TRANSFERS: "| 3. Its Redis loads the file | continue | the replica copies the data of its \
            master again |",
        TRANSFERS: "while a replica imports, it holds no copy of the hive's own data",
    }
    /// The data of a restore or an import that has not succeeded loses to the earlier data.
    UnfinishedOperation {
        TRANSFERS: "If that takes longer than 30 s, or the replica's sidecar restarts before, the \
            file replaces nothing",
        IMPORT_FAILURES: "If the importing pod dies during the cutover, or before another pod has \
            copied the imported data, the hive keeps the data that it had before the import.",
    }
    /// Without `--sync-replicas`, the only copy of restored or imported data is lost.
    RestoredCopyLost {
        TRANSFERS: "The old data returns only if the new master is lost before another node has \
            copied the file.",
    }
    /// A forced cutover lacks the last writes of the old server.
    ForcedCutover {
        IMPORT_FAILURES: "The hive has only the writes that had arrived before the old server was \
            lost. Make sure that the old server is really stopped, and then run `redis-hive \
            import cutover --force` to continue with that data.",
    }
    /// A person has changed the role of a Redis, which then loses its data.
    OrderByHand {
        MAINTENANCE: "Otherwise redis-hive reverts your change or elects a new leader.",
    }
    /// A person has discarded the writes of some members.
    StartWithout {
        VOLUMES: "This needs a quorum of running pods, and **loses the writes that only the \
            missing pod had**",
    }

    // Volumes.

    /// A volume is overwritten although there was no room to rescue its files.
    NoRoomForRescue {
        PROBLEMS: "The other data is saved to `rescued/` if its volume has room, and is then \
            overwritten",
    }
    /// With `everysec`, the last writes in the files of a replica are not rescued after an outage.
    EverySec {
        VOLUMES: "Use `appendfsync everysec` if you can lose two seconds of acknowledged writes in \
            a total outage.",
    }
    /// A write waits for a slow volume: for the record that is under way, and then for its own.
    SlowDisk {
        PROBLEMS: "With `appendfsync always`, nothing is lost, but every write is this slow",
    }

    // Writes that wait for a time.

    /// Clients wait while the master changes.
    ClientsWait {
        SESSIONS: "While there is no master, requests wait for at most `--hold-timeout` (10 s).",
    }
    /// A write that waits for its confirmation has not failed yet.
    AwaitedConfirmation {
        PROBLEMS: "After `--hold-timeout`, clients get the error `-UNCONFIRMED`",
    }
    /// An election, and a command that needs one, take some seconds.
    ElectionTime {
        TROUBLESHOOTING: "If there is still no leader after a few seconds, follow the advice of \
            `redis-hive status`.",
    }
    /// Writes wait until Redis has loaded its volume, and replicas have finished a full sync.
    FullSyncTime {
        VOLUME_DETAILS: "With `--sync-replicas`, writes resume when that many replicas [have \
            copied it](../../benches/README.md#volumes).",
    }
    /// Empty nodes wait for nodes that may have data.
    EmptyNodesWait {
        CONFIGURATION: "How long a sidecar with an empty Redis waits before it may become leader, \
            if another sidecar is listed in DNS or --peer but does not respond",
        PROBLEMS: "This Redis does not become the master while another Redis might hold better \
            data",
    }
    /// After an outage, a quorum of volumes waits for the other members.
    VolumeWait {
        GUARANTEES: "If none has kept running, the hive first waits 30 s for the others, and while \
            one of them loads.",
    }
    /// A stopping node still serves its clients.
    DrainTime {
        UPGRADE_DETAILS: "A terminating pod also accepts clients for 5 s more, so that the \
            Services can catch up.",
        CONFIGURATION: "The longest time for which a sidecar keeps serving its connected clients \
            when it shuts down",
    }

    // Writes that wait for a person.

    /// The volumes hold different data sets.
    TwoDataSets {
        PROBLEMS: "Until you choose, a running hive continues without the differing volume, and a \
            stopped hive does not start",
    }
    /// No volume shows how recent its data is.
    VolumesWithoutRecord {
        VOLUME_DETAILS: "If several volumes have data and none has a state file, pass the names \
            of all these pods except the pod with the newest data to `redis-hive \
            start-without`.",
    }
    /// The disk of the master fails beside a cut link.
    FailedDiskBesideCutLink {
        VOLUME_DETAILS: "With `--sync-replicas`, if the master's disk fails while its pod is cut \
            off from another voting pod, too few pods with usable data may be left for an \
            election. The master then keeps its role, and writes wait.",
    }
    /// A former master returns beside a cut link.
    FormerMasterBesideCutLink {
        VOLUME_DETAILS: "If a former master returns with writes that no other pod has, while the \
            other voting pods are cut off from each other, its AOF is saved in `rescued/`, and \
            the hive relies on its data again only after a new election. With `--sync-replicas`, \
            writes may wait.",
    }
    /// The clients of a node that is cut off from the master cannot write.
    CutOffFromMaster {
        PROBLEMS: "A master that hangs is replaced after `--redis-timeout`. It is not replaced if it \
            runs a script, if failovers are paused, or if only this sidecar cannot reach it",
    }
    /// The only Redis that is left has the keys of a load that did not finish. `status` asks for its
    /// restart.
    UnfinishedLoad {
        TROUBLESHOOTING: "If there is still no leader after a few seconds, follow the advice of \
            `redis-hive status`.",
    }
    /// An empty hive waits for a backup that it has seen, although the pod with that file is gone.
    BackupAwaited {
        PROBLEMS: "It does not fall back to an older backup by itself, because that would lose \
            writes, so clients wait",
    }

    // What no sidecar can prevent.

    /// A Redis copies a stranger's Redis that has got the address of its master, while its sidecar is
    /// dead or frozen.
    StrangerCopied {
        HOW_IT_WORKS: "While its sidecar is dead or frozen, a replica keeps connecting to its \
            master's old address, and replicates from any Redis there that accepts its \
            password.",
    }
    /// When that sidecar returns, the hive continues with the stranger's data.
    StrangerAdopted {
        HOW_IT_WORKS: "The unrelated server's data can then replace the data of the hive",
    }
    /// A full sync that Redis begins without its sidecar replaces files that were not rescued.
    UnguardedVolume {
        VOLUME_DETAILS: "Only a running sidecar can rescue an AOF, so a full sync that Redis \
            begins without it replaces the files.",
    }
    /// A node is reported as safe to stop for 5 s after a path to a Redis was cut.
    StaleProbe {
        MAINTENANCE: "this answer can miss a port that was blocked in the last 5 s",
    }
}

/// The seeds in which each exception has applied at each place, in all runs of this process.
type Uses = BTreeMap<(Exception, &'static Location<'static>), BTreeSet<u64>>;

static USES: Mutex<Uses> = Mutex::new(BTreeMap::new());

/// The name of an exception that excuses nothing, so that `replay` shows what it would excuse.
static REFUSED: LazyLock<Option<Exception>> = LazyLock::new(|| {
    let name = std::env::var("HIVE_SIM_WITHOUT").ok()?;
    let found = Exception::ALL.iter().find(|it| format!("{it:?}") == name);
    Some(*found.expect("HIVE_SIM_WITHOUT names an exception"))
});

impl Exception {
    /// Marks `time` as a time for which a checker waits because of this exception.
    pub(crate) const fn allows(self, time: Micros) -> Micros {
        time
    }
}

impl World {
    /// Returns whether `exception` applies, and counts that. A checker calls this only where it would
    /// otherwise report a violation or demand more, so an exception that is never counted is not needed.
    #[track_caller]
    pub(crate) fn excuses(&self, exception: Exception, applies: bool) -> bool {
        let applies = applies && *REFUSED != Some(exception);
        if applies {
            let mut uses = USES.lock().expect("no thread panics while it counts");
            uses.entry((exception, Location::caller())).or_default().insert(self.config.seed);
        }
        applies
    }
}

/// One line for each place at which an exception has applied so far, with its first seeds.
pub fn describe_uses() -> String {
    let uses = USES.lock().expect("no thread panics while it counts");
    let lines = uses.iter().map(|((exception, place), seeds)| {
        let (count, first) = (seeds.len(), seeds.iter().take(4).collect::<Vec<_>>());
        let (file, line) = (place.file().rsplit('/').next().unwrap_or_default(), place.line());
        format!("{exception:?} at {file}:{line}: {count} seeds, first {first:?}\n")
    });
    lines.collect()
}
