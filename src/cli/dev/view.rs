//! Formats the state of the nodes: a table for a terminal, otherwise a line for each change.

use std::net::Ipv4Addr;

use hive_status::{CopyState, RedisRole, Status};

use crate::cli::columns::{Column, Layout, column};

/// The state of a node at one moment.
#[derive(Clone, Debug)]
pub struct Row {
    /// The last byte of its address, which is also its name.
    pub host: u8,
    /// Its address.
    pub ip: Ipv4Addr,
    /// Whether its Redis is running.
    pub redis: bool,
    /// Whether its sidecar is running.
    pub hive: bool,
    /// Whether one of them is suspended.
    pub frozen: bool,
    /// The ids of its running processes.
    pub pids: Vec<u32>,
    /// The latest answer to `/status`; `None` if there was none.
    pub status: Option<Status>,
}

const COLUMNS: [Column; 9] = [
    column("node", 0, 0),
    column("address", 0, 1),
    column("hive", 0, 0),
    column("epoch", 0, 0),
    column("redis", 0, 0),
    column("offset", 0, 4),
    column("lag", 0, 2),
    column("master", 0, 0),
    column("end it with", 0, 3),
];

/// The lines of the table, without line ends, at most `room` characters wide.
#[must_use]
pub fn table(rows: &[Row], room: usize) -> Vec<String> {
    let cells: Vec<[String; 9]> = rows.iter().map(row_cells).collect();
    let layout = Layout::new(&COLUMNS, &cells, room);
    let lines = cells.iter().map(|row| layout.line(row));
    [layout.head()].into_iter().chain(lines).map(|line| line.chars().take(room).collect()).collect()
}

/// The values whose change is worth a line: roles and which nodes are running, but not offsets.
#[must_use]
pub fn summary(row: &Row) -> String {
    let cells = row_cells(row);
    let [node, address, hive, epoch, redis, _, _, master, _] = &cells;
    format!("node {node} {address}: hive {hive}, epoch {epoch}, redis {redis}, master {master}")
}

fn row_cells(row: &Row) -> [String; 9] {
    let status = row.status.as_ref().filter(|_| row.hive && !row.frozen);
    let text = |of: fn(&Status) -> Option<String>| status.and_then(of).unwrap_or("-".to_owned());
    let hive = match (row.hive, row.frozen, status) {
        (false, ..) => "down",
        (true, true, _) => "frozen",
        (true, false, None) => "no answer",
        (true, false, Some(status)) => status.role.word(),
    };
    let redis = status.map(|status| &status.redis);
    let role = redis.and_then(|redis| redis.role);
    let redis = match (role, redis) {
        _ if !row.redis => "down",
        (Some(RedisRole::Master), _) => "master",
        (Some(_), Some(redis)) if redis.current => "replica",
        (Some(_), Some(redis)) => match redis.state {
            Some(CopyState::Blank) => "replica (empty)",
            Some(CopyState::Coming) => "replica (syncing)",
            _ => "replica (behind)",
        },
        _ => "up",
    };
    let ids: Vec<String> = row.pids.iter().map(ToString::to_string).collect();
    let end = if ids.is_empty() { "-".to_owned() } else { format!("kill -9 {}", ids.join(" ")) };
    [
        row.host.to_string(),
        row.ip.to_string(),
        hive.to_owned(),
        text(|status| Some(status.epoch.to_string())),
        redis.to_owned(),
        text(|status| Some(status.redis.offset.to_string())),
        text(|status| Some(status.redis.lag_bytes?.to_string())),
        text(|status| Some(status.master?.to_string())),
        end,
    ]
}

#[cfg(test)]
mod tests {
    use hive_status::Role;

    use super::*;

    fn row(status: Option<Status>) -> Row {
        let ip = Ipv4Addr::new(127, 0, 0, 2);
        Row { host: 2, ip, redis: true, hive: true, frozen: false, pids: vec![10, 11], status }
    }

    fn follower() -> Status {
        let json = include_str!("../../../tests/support/status.json");
        serde_json::from_str(json).expect("a status")
    }

    #[test]
    fn the_table_tells_what_status_says() {
        let lines = table(&[row(Some(follower()))], 200);
        let [head, line] = lines.as_slice() else { panic!("{lines:?}") };
        assert!(head.starts_with("node  address"));
        assert_eq!(
            line.split_whitespace().collect::<Vec<_>>(),
            [
                "2",
                "127.0.0.2",
                "follower",
                "7",
                "replica",
                "123456",
                "100",
                "10.0.0.1:6379",
                "kill",
                "-9",
                "10",
                "11"
            ]
        );
    }

    #[test]
    fn a_copy_that_is_not_current_says_why() {
        for (state, word) in [
            (CopyState::Blank, "empty"),
            (CopyState::Coming, "syncing"),
            (CopyState::Complete, "behind"),
        ] {
            let mut status = follower();
            (status.redis.state, status.redis.current) = (Some(state), false);
            assert_eq!(row_cells(&row(Some(status)))[4], format!("replica ({word})"));
        }
    }

    /// What is longer than the terminal is written over its last column.
    #[test]
    fn the_table_fits_the_terminal() {
        let mut status = follower();
        (status.role, status.epoch) = (Role::Candidate, 123_456);
        status.master = "127.0.19.1:6379".parse().ok();
        (status.redis.offset, status.redis.lag_bytes) = (123_456_789_012, Some(123_456_789));
        status.redis.current = false;
        let mut long = row(Some(status));
        long.pids = vec![4_194_303, 4_194_304];
        for room in [200, 100, 80, 40] {
            let lines = table(&[long.clone()], room);
            assert!(lines.iter().all(|line| line.chars().count() <= room), "{room}: {lines:?}");
        }
        let at_eighty = table(&[long], 80).concat();
        assert!(at_eighty.contains("candidate") && at_eighty.contains("127.0.19.1:6379"));
        for help in crate::cli::dev::control::KEYS {
            assert!(help.len() <= 80, "{help}");
        }
    }

    /// An old answer of a sidecar that is gone or frozen must not look like news.
    #[test]
    fn who_cannot_answer_is_not_shown_as_it_was() {
        let mut gone = row(Some(follower()));
        gone.hive = false;
        assert!(summary(&gone).contains("hive down, epoch -, redis up"), "{}", summary(&gone));
        let mut frozen = row(Some(follower()));
        frozen.frozen = true;
        assert!(summary(&frozen).contains("hive frozen, epoch -"), "{}", summary(&frozen));
        assert!(summary(&row(None)).contains("no answer"));
        let mut dead = row(Some(follower()));
        dead.redis = false;
        assert!(summary(&dead).contains("redis down"));
    }
}
