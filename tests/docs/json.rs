//! `docs/reference/json.md` lists exactly the fields and ids of the JSON that the commands print.

use std::collections::BTreeSet;

use hive_status::admin::{ClientList, ClientListEntry, UserClientCount};
use hive_status::problem::{Code, Problem, sort_by_cause};
use hive_status::{
    Diagnosis, MembersStatus, Outage, RestoreFromStatus, StandbyStatus, SyncReplicasStatus,
};
use hive_test_support::files::repo_root;
use serde_json::Value;

fn json_document() -> String {
    std::fs::read_to_string(repo_root().join("docs/reference/json.md")).expect("the document")
}

/// The names in the first column of the table under this heading.
fn listed_names(document: &str, heading: &str) -> BTreeSet<String> {
    let (_, rest) = document.split_once(heading).unwrap_or_else(|| panic!("no {heading}"));
    let section = rest.split("\n##").next().unwrap_or_default();
    let rows = section.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
    let names = rows.flat_map(|cell| cell.split(['`', ',', ' ']).filter(|name| !name.is_empty()));
    names.map(str::to_owned).collect()
}

/// Collects the path of every field, such as `peers[].redis.up`.
fn collect_field_paths(value: &Value, path: &str, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            for (name, inner) in fields {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                found.insert(path.clone());
                collect_field_paths(inner, &path, found);
            }
        }
        Value::Array(items) => {
            items.iter().for_each(|item| collect_field_paths(item, &format!("{path}[]"), found));
        }
        _ => {}
    }
}

/// Transitions have a document of their own, and `peers[].redis` has the same fields as `redis`.
fn is_documented_elsewhere(path: &str) -> bool {
    path.starts_with("transitions[].") || path.starts_with("peers[].redis.")
}

#[test]
fn every_field_of_a_status_is_listed_and_no_other() {
    let example = include_str!("../support/status.json");
    let mut status: hive_status::Status = serde_json::from_str(example).expect("a status");
    let problem = Problem::new(Code::NoLeader, &[]);
    status.diagnosis = sort_by_cause(vec![problem]).iter().map(Diagnosis::from).collect();
    let name = "redis-0".to_owned();
    status.members = Some(MembersStatus { name, listed: vec![], counted: 1, in_force: true });
    let last_wait = Some(Outage::default());
    status.last_outage.clone_from(&last_wait);
    status.sync = Some(SyncReplicasStatus { last_wait, ..SyncReplicasStatus::default() });
    status.missing = vec![Default::default()];
    status.stop = Some(Default::default());
    status.data_set.loss = Some(Default::default());
    status.disk = Some(Default::default());
    status.restore = Some(Default::default());
    status.restore_from = Some(RestoreFromStatus::default());
    status.standby = Some(StandbyStatus::default());
    let mut found = BTreeSet::new();
    collect_field_paths(&serde_json::to_value(status).expect("JSON"), "", &mut found);
    found.retain(|path| !is_documented_elsewhere(path));
    assert_eq!(listed_names(&json_document(), "## `redis-hive status --json`"), found);
}

#[test]
fn every_node_problem_is_listed_and_no_other() {
    let names = hive_election::NodeProblem::ALL.into_iter().map(|it| it.as_str().to_owned());
    assert_eq!(listed_names(&json_document(), "### Troubles"), names.collect());
}

/// The string literals in `source` that look like the id of a fault: two words with a dot between
/// them.
fn finding_ids(source: &str) -> impl Iterator<Item = String> {
    let is_word =
        |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let code = source.split("#[cfg(test)]").next().unwrap_or_default().to_owned();
    let strings: Vec<String> = code.split('"').skip(1).step_by(2).map(str::to_owned).collect();
    strings.into_iter().filter(move |text| {
        text.split_once('.').is_some_and(|(subject, problem)| is_word(subject) && is_word(problem))
    })
}

#[test]
fn every_id_of_a_finding_is_listed_and_no_other() {
    let source = std::fs::read_to_string(repo_root().join("src/cli/check.rs"));
    let found: BTreeSet<String> = finding_ids(&source.expect("a source")).collect();
    assert!(found.len() > 20, "{found:?}");
    let listed = listed_names(&json_document(), "## `redis-hive check --json`");
    let problems: BTreeSet<String> = listed.into_iter().filter(|id| id.contains('.')).collect();
    // The program makes these ids from the names of settings.
    let generated = ["setting.NAME", "setting.redis-timeout"].map(str::to_owned).into();
    assert_eq!(found, &problems - &generated);
    assert!(problems.is_superset(&generated));
}

#[test]
fn every_field_of_the_list_of_clients_is_listed_and_no_other() {
    let client = ClientListEntry {
        addr: ([10, 0, 0, 9], 40_001).into(),
        endpoint: "write".to_owned(),
        user: "default".to_owned(),
        name: String::new(),
        library: String::new(),
        version: String::new(),
        db: 0,
        state: "forwarded".to_owned(),
        age_s: 0,
        idle_s: 0,
        bytes_up: 0,
        bytes_down: 0,
        connection: "shared".to_owned(),
    };
    let users = vec![UserClientCount { user: "default".to_owned(), clients: 1 }];
    let node = [10, 0, 0, 1].into();
    let clients = ClientList { node, total: 1, left_out: 0, users, clients: vec![client] };
    let mut found = BTreeSet::new();
    collect_field_paths(&serde_json::to_value(clients).expect("JSON"), "", &mut found);
    assert_eq!(listed_names(&json_document(), "## `redis-hive clients --json`"), found);
}
