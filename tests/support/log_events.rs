//! Reads the table of log events in `docs/reference/logs.md`, which tests compare with the source
//! and with real logs.

use std::collections::{BTreeMap, BTreeSet};

/// The message, levels and fields of the lines with one event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEvent {
    pub message: String,
    pub levels: BTreeSet<String>,
    pub fields: BTreeSet<String>,
}

/// The events by the value of their field `event`.
pub type LogEvents = BTreeMap<String, LogEvent>;

/// Parses the table. Panics if a row does not have five columns, or an event is listed twice.
pub fn documented_events() -> LogEvents {
    let (_, table) =
        include_str!("../../docs/reference/logs.md").split_once("## Events").expect("a table");
    let mut events = LogEvents::new();
    for row in table.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let [event, message, levels, fields, meaning] = cells[..] else {
            panic!("not five columns: {row}");
        };
        assert!(!meaning.is_empty(), "{row}");
        let split_list = |cell: &str| {
            let split_list = cell.split(',').map(|item| item.trim().trim_matches('`').to_owned());
            split_list.filter(|item| item != "-").collect::<BTreeSet<_>>()
        };
        let message = message.to_owned();
        let log_event =
            LogEvent { message, levels: split_list(levels), fields: split_list(fields) };
        assert!(
            events.insert(event.trim_matches('`').to_owned(), log_event).is_none(),
            "twice: {row}"
        );
    }
    events
}
