//! The values of the table, and rows in which every pair of them occurs. A new feature adds a value
//! to one of the enums; the rows follow by themselves.

use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Defines the enum of a column. The names select rows, so no two columns may share one.
macro_rules! column {
    ($(#[$doc:meta])* $column:ident { $($(#[$value_doc:meta])* $value:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $column {
            $($(#[$value_doc])* $value,)*
        }

        impl $column {
            pub const ALL: &[Self] = &[$(Self::$value,)*];
            const NAMES: &[&str] = &[$($name,)*];

            pub fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }
        }
    };
}

column!(Mode {
    Available = "available",
    /// `--quorum` and `--members`.
    Quorum = "quorum",
    /// The same with `--sync-replicas 1`.
    Durable = "durable",
    /// The same with `--sync-reads on`.
    SyncReads = "sync-reads",
    /// A quorum in which one member has no Redis.
    Witness = "witness",
    /// The durable mode with `--persistence aof` and `appendfsync always`.
    Volumes = "volumes",
    /// The same with five members and `--sync-replicas 2`.
    FiveMembers = "five-members",
});

column!(Operation {
    Switchover = "switchover",
    Rollout = "rollout",
    Pause = "pause",
    Backup = "backup",
    Restore = "restore",
    Import = "import",
    /// The promotion of a standby site.
    Promotion = "promotion",
    Grow = "grow",
    Shrink = "shrink",
    /// `--sync-replicas` is raised by one, and lowered again.
    ChangeOfK = "change-of-k",
    /// A member starts on a volume of another hive.
    ForeignVolume = "foreign-volume",
    /// A member starts on its volume from an earlier life of the hive.
    EarlierVolume = "earlier-volume",
    /// A member starts on an old snapshot.
    Snapshot = "snapshot",
    /// Two members start on each other's volumes.
    SwappedVolumes = "swapped-volumes",
    /// Two outages, each followed by `start-without`.
    StartWithout = "start-without",
    /// An outage of a standby site, `start-without` there, and later its promotion.
    StandbyOutage = "standby-outage",
});

column!(
    /// What happens to one node during the operation. The seed chooses the node, the moment, and
    /// the process or port.
    Fault {
        None = "none",
        Kill = "kill",
        Freeze = "freeze",
        Partition = "partition",
        OnePort = "one-port",
        /// All nodes of its site end at once.
        Outage = "outage",
        /// The same right after the operation. The volumes of the master and K - 1 others are lost.
        OutageAfter = "outage-after",
    }
);

column!(
    /// How the clients reach the master.
    WayIn {
        Node = "node",
        /// `--pool-mode shared`.
        Shared = "shared",
        /// `redis-hive proxy`.
        Proxy = "proxy",
        Tls = "tls",
    }
);

column!(
    /// The names are roles in `tests/servers.txt`.
    Server {
        Hive = "hive",
        Oldest = "oldest",
        Newest = "newest",
        Cluster = "cluster",
    }
);

const COLUMNS: [&[&str]; 5] =
    [Mode::NAMES, Operation::NAMES, Fault::NAMES, WayIn::NAMES, Server::NAMES];

/// Whether the operation and the fault can happen in this mode. Some of them need volumes.
pub fn is_possible(mode: Mode, operation: Operation, fault: Fault) -> bool {
    use Operation::*;
    let needs_volumes = matches!(fault, Fault::Outage | Fault::OutageAfter)
        || matches!(
            operation,
            ForeignVolume
                | EarlierVolume
                | Snapshot
                | SwappedVolumes
                | StartWithout
                | StandbyOutage
        );
    mode.has_volumes() || !needs_volumes
}

/// The reason with which the program must refuse this operation in this mode, if any.
pub fn refusal(mode: Mode, operation: Operation) -> Option<&'static str> {
    (mode == Mode::Available && operation == Operation::ChangeOfK).then_some("it needs --members")
}

#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub mode: Mode,
    pub operation: Operation,
    pub fault: Fault,
    pub way_in: WayIn,
    pub server: Server,
}

impl Row {
    fn names(self) -> [&'static str; 5] {
        let Row { mode, operation, fault, way_in, server } = self;
        [mode.name(), operation.name(), fault.name(), way_in.name(), server.name()]
    }

    /// The value of `HIVE_PAIRS` that selects this row.
    pub fn name(self) -> String {
        self.names().join(",")
    }

    /// The values of this row, numbered through all columns.
    fn values(self) -> [usize; 5] {
        let Row { mode, operation, fault, way_in, server } = self;
        let mut values =
            [mode as usize, operation as usize, fault as usize, way_in as usize, server as usize];
        let mut first = 0;
        for (value, column) in values.iter_mut().zip(COLUMNS) {
            *value += first;
            first += column.len();
        }
        values
    }

    /// The positions of the pairs that this row tests. A refused operation does not run, so it
    /// meets no value but its mode.
    fn tested_pairs(self) -> impl Iterator<Item = (usize, usize)> {
        let columns = if refusal(self.mode, self.operation).is_some() { 2 } else { COLUMNS.len() };
        (0..columns).flat_map(|second| (0..second).map(move |first| (first, second)))
    }
}

fn all_combinations() -> Vec<Row> {
    let mut rows = Vec::new();
    for &mode in Mode::ALL {
        for &operation in Operation::ALL {
            for &fault in Fault::ALL {
                for &way_in in WayIn::ALL {
                    let row = |&server| Row { mode, operation, fault, way_in, server };
                    rows.extend(Server::ALL.iter().map(row));
                }
            }
        }
    }
    rows.retain(|row| is_possible(row.mode, row.operation, row.fault));
    // Volumes need Redis 7.0.
    rows.retain(|row| !row.mode.has_volumes() || row.server != Server::Oldest);
    rows
}

/// The table. Each row is the combination with the most pairs that no earlier row has; among
/// equals, the one whose values have been used least.
pub fn table() -> Vec<Row> {
    let count = COLUMNS.iter().map(|column| column.len()).sum();
    let (mut covered, mut uses) = (vec![vec![false; count]; count], vec![0; count]);
    let pairs_of = |row: Row| {
        let values = row.values();
        let pairs = row.tested_pairs().map(|(first, second)| (values[first], values[second]));
        (row, values, pairs.collect::<Vec<_>>())
    };
    let candidates: Vec<_> = all_combinations().into_iter().map(pairs_of).collect();
    let mut rows = Vec::new();
    loop {
        let scored = candidates.iter().map(|candidate @ (_, values, pairs)| {
            let new_pairs = pairs.iter().filter(|(a, b)| !covered[*a][*b]).count();
            ((new_pairs, Reverse(values.iter().map(|value| uses[*value]).sum::<u32>())), candidate)
        });
        let Some(((1.., _), (row, values, pairs))) = scored.max_by_key(|(score, _)| *score) else {
            return rows;
        };
        pairs.iter().for_each(|(a, b)| covered[*a][*b] = true);
        values.iter().for_each(|value| uses[*value] += 1);
        rows.push(*row);
    }
}

/// The rows that have all of these values, which commas separate; `all` selects the whole table.
/// Five values select their combination even if the table lacks it.
pub fn select(values: &str) -> Result<Vec<Row>, String> {
    let values: Vec<&str> = values.split(',').filter(|value| *value != "all").collect();
    let mut rows = if values.len() == COLUMNS.len() { all_combinations() } else { table() };
    rows.retain(|row| values.iter().all(|value| row.names().contains(value)));
    if rows.is_empty() {
        return Err(format!("HIVE_PAIRS selects no row: give `all`, or values of {COLUMNS:?}"));
    }
    Ok(rows)
}

/// Tests that every possible pair of values occurs in a row that really runs, or is the refused
/// pair itself, and that every operation meets every fault.
pub fn self_check_table() -> Result<(), String> {
    let pairs_of = |rows: Vec<Row>| {
        let mut pairs = BTreeSet::new();
        for row in rows {
            let names = row.names();
            pairs.extend(row.tested_pairs().map(|(first, second)| (names[first], names[second])));
        }
        pairs
    };
    let mut wanted = pairs_of(all_combinations());
    wanted.extend(Operation::NAMES.iter().flat_map(|a| Fault::NAMES.iter().map(|b| (*a, *b))));
    match wanted.difference(&pairs_of(table())).next() {
        Some((a, b)) => Err(format!("no row of the table has {a} and {b}")),
        None => Ok(()),
    }
}
