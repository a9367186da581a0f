//! The table from fixed documents.

use hive_status::names::NodeNames;
use hive_status::problem::{Code, Problem, sort_by_cause};
use hive_status::{
    Diagnosis, MembersStatus, PeerStatus, RedisStatus, ReportedCopyState, ReportedRole, RouteKind,
    StandbyStatus, SyncReplicasStatus,
};

use super::problems::group_problems;
use super::*;
use crate::cli::text::{DEFAULT_WIDTH, TextStyle};

/// 10.0.0.2 follows 10.0.0.1, as 10.0.0.3 does.
fn example_status() -> Status {
    let json = include_str!("../../../tests/support/status.json");
    serde_json::from_str(json).expect("the example is a status")
}

/// The same hive, asked at 10.0.0.3.
fn status_from_third_node() -> Status {
    let mut status = example_status();
    let own = PeerStatus {
        addr: "10.0.0.2:6390".parse().expect("an address"),
        names: status.names.clone(),
        role: Some(status.role),
        epoch: Some(status.epoch),
        last_heard_ms: Some(12),
        offset: Some(status.redis.offset),
        reachable: true,
        listed: true,
        priority: status.priority,
        troubles: status.troubles.clone(),
        version: Some(status.version.clone()),
        clock_ahead_ms: Some(3),
        backups: Vec::new(),
        redis: Some(status.redis.clone()),
    };
    let index = status.peers.iter().position(|peer| peer.addr.ip() != status.leader.expect("one"));
    let third = status.peers.remove(index.expect("the third hive"));
    status.node = third.addr.ip();
    status.redis = third.redis.expect("its Redis");
    status.peers.push(own);
    status
}

fn render_page(status: &Status) -> String {
    let page = render_status(status, DetailLevel::All, DEFAULT_WIDTH, false);
    assert!(page.lines().all(|line| line.chars().count() <= DEFAULT_WIDTH), "{page}");
    assert!(!page.contains('\x1b'), "{page}");
    page
}

/// The lines of the hives, the heading included.
fn render_node_table(status: &Status) -> String {
    let page = render_page(status);
    let (_, rest) = page.split_once("\n\n").expect("a table");
    rest.split("\n\n").next().unwrap_or_default().to_owned()
}

#[test]
fn a_healthy_hive_is_shown_with_all_details() {
    assert_eq!(
        render_page(&example_status()),
        "redis-peers.shop.svc.cluster.local: healthy\n\
         master 10.0.0.1:6379, epoch 7\n\
         \n\
        \x20 NODE      ROLE       EPOCH  REDIS    COPY            LAG\n\
         * 10.0.0.1  leader         7  master   in sync           -\n\
        \x20 10.0.0.2  follower       7  replica  in sync       100 B\n\
        \x20 10.0.0.3  follower       7  replica  in sync     1.0 KiB\n\
         \n\
         details of 10.0.0.2; for another node use --http\n\
         since   2026-11-18T11:06:40.000Z: follows\n\
         redis   8.0.2, offset 123456, 12 MiB of 128 MiB in use\n\
         proxy   forwards, 12 clients, 0 held, 0 moved, 3 read from the local copy\n\
         dns     complete, 3 addresses, 300 ms ago\n\
         \n\
         2026-11-18T11:06:40.000Z epoch 7 follows, 41 ms: 10.0.0.1 leads\n"
    );
    assert!(group_problems(&example_status()).is_empty());
}

#[test]
fn a_standby_site_is_healthy_without_clients() {
    let mut status = example_status();
    status.route = RouteKind::Refuse;
    assert_eq!(group_problems(&status).len(), 1);
    status.standby = Some(StandbyStatus::default());
    assert_eq!(group_problems(&status).len(), 0);
}

/// The same hive in Kubernetes.
fn status_with_names() -> Status {
    let mut status = example_status();
    let names = |index: usize| NodeNames {
        member: format!("redis-hive-7d9f8b6c5d-x{index}x4q"),
        pod: String::new(),
        machine: format!("worker-{index}"),
    };
    status.names = names(1);
    for (peer, index) in status.peers.iter_mut().zip([0, 2]) {
        peer.names = names(index);
    }
    status
}

#[test]
fn a_healthy_hive_has_four_lines() {
    let brief = |status: &Status, width| render_status(status, DetailLevel::Brief, width, false);
    assert_eq!(
        brief(&example_status(), DEFAULT_WIDTH),
        "redis-peers.shop.svc.cluster.local: healthy\n\
         master    10.0.0.1:6379, since 2026-11-18 11:06 UTC\n\
         replicas  2 of 2 in sync, at most 1.0 KiB behind\n\
         clients   15 at 10.0.0.2; all nodes: redis-hive status --all\n"
    );
    let wide = brief(&status_with_names(), 120);
    let master = "master    redis-hive-7d9f8b6c5d-x0x4q (10.0.0.1:6379) on worker-0, since 2026-";
    assert!(wide.contains(master), "{wide}");
    for width in [20, 40, 80] {
        let page = brief(&status_with_names(), width);
        assert_eq!(page.lines().count(), 4, "{page}");
        assert!(page.lines().all(|line| line.chars().count() <= width), "{page}");
    }
}

#[test]
fn a_wide_terminal_shows_addresses_and_machines() {
    let page = |width| render_status(&status_with_names(), DetailLevel::Nodes, width, false);
    let row = page(120);
    let row = row.lines().nth(4).unwrap_or_default();
    let expected = "* redis-hive-7d9f8b6c5d-x0x4q  10.0.0.1  worker-0  leader         7  master   in sync           -";
    assert_eq!(row, expected);
    let narrow = page(DEFAULT_WIDTH);
    assert!(narrow.contains("\n* redis-hive-7d9f8b6c5d-x0x4q  leader "), "{narrow}");
    assert!(page(50).lines().all(|line| line.chars().count() <= 60), "{}", page(50));
}

#[test]
fn every_node_shows_the_same_table() {
    let (second_page, third_page) =
        (render_page(&example_status()), render_page(&status_from_third_node()));
    let shared = |page: &str| page.split("details of 10.0.0.").next().map(str::to_owned);
    assert_eq!(shared(&second_page), shared(&third_page));
    assert!(third_page.contains("\ndetails of 10.0.0.3;"), "{third_page}");
}

/// As a node tells of these.
fn status_with_problems(problems: Vec<Problem>) -> Status {
    let diagnoses = sort_by_cause(problems);
    let mut status = example_status();
    status.problems = diagnoses.iter().map(|it| it.problem.to_string()).collect();
    status.diagnosis = diagnoses.iter().map(Diagnosis::from).collect();
    status
}

#[test]
fn the_cause_comes_first_with_what_to_do() {
    let paused = Problem::new(Code::Paused, &[&"`redis-hive resume`"]);
    let clocks = Problem::new(Code::ClocksDiffer, &[&"a", &7, &"b"]);
    let status = status_with_problems(vec![Problem::new(Code::NoLeader, &[]), clocks, paused]);
    let page = render_page(&status);
    assert!(
        page.starts_with(
            "! paused: no failover until `redis-hive resume`\n\
            \x20 if the master dies during a pause, no other Redis takes its place\n\
            \x20 so: there is no leader: no Redis accepts writes\n\
            \x20 -> `redis-hive resume` when the work is done\n\
             ! the clock of a is 7 s ahead of the clock of b\n"
        ),
        "{page}"
    );
    assert!(page.contains(": 2 problems\n"), "{page}");
    assert!(
        render_status(&status, DetailLevel::Brief, DEFAULT_WIDTH, true)
            .contains("\x1b[31m! paused")
    );
}

/// A reason can contain any words, for example in the name of a directory.
#[test]
fn the_text_of_another_problem_does_not_change_the_advice() {
    let templates = Code::entries().iter().map(|entry| entry.template);
    for reason in ["/mnt/paused is full"].into_iter().chain(templates) {
        let problem = Problem::new(Code::RescueFails, &[&"10.0.0.2:6379", &reason]);
        let page = render_page(&status_with_problems(vec![problem]));
        let advice = page.lines().find(|line| line.starts_with("  -> ")).expect("advice");
        assert!(advice.contains("--rescue-dir"), "{reason}: {advice}");
    }
}

#[test]
fn long_and_hostile_texts_stay_in_their_lines() {
    let long = ["word ".repeat(99), "x".repeat(300), "\x1b[2Jsteers".to_owned()];
    let problems = long.iter().map(|text| Problem::new(Code::MissingFlag, &[text]));
    render_page(&status_with_problems(problems.collect()));
}

#[test]
fn a_flood_of_problems_leaves_space_for_the_table() {
    let status = status_with_problems(
        (0..40).map(|index| Problem::new(Code::MissingFlag, &[&index])).collect(),
    );
    let page = render_page(&status);
    assert!(page.contains("! and 32 more: --json has all\n"), "{page}");
    assert!(page.contains(": 40 problems\n"), "{page}");
}

/// It has sentences only, and leaves out what other fields say.
#[test]
fn an_older_node_is_understood() {
    let mut status = example_status();
    status.problems = vec!["the sky falls".to_owned()];
    (status.master, status.route) = (None, RouteKind::Hold);
    let page = render_page(&status);
    assert!(page.starts_with("! there is no leader"), "{page}");
    assert!(page.contains("\n  so: clients of 10.0.0.2 wait for a master\n"), "{page}");
    assert!(page.contains("\n! the sky falls\n  -> see docs/operations.md"), "{page}");
    assert!(page.contains(": 2 problems\nmaster none, epoch 7\n"), "{page}");
}

/// The longest addresses and the highest epoch there can be.
#[test]
fn long_addresses_have_a_line_of_their_own() {
    let mut status = example_status();
    let long = "2001:db8:aaaa:bbbb:cccc:dddd:eeee:fff";
    status.node = format!("{long}2").parse().expect("an IP");
    for (peer, last) in status.peers.iter_mut().zip([1, 3]) {
        peer.addr = format!("[{long}{last}]:6390").parse().expect("an address");
    }
    status.leader = status.peers.first().map(|peer| peer.addr.ip());
    status.master = status.leader.map(|ip| (ip, 6379).into());
    let rows = render_node_table(&status);
    assert!(rows.contains(&format!("\n* {long}1\n{:32}  leader  ", "")), "{rows}");
    assert_eq!(rows.lines().count(), 7, "{rows}");
    for epoch in [1 << 20, 1 << 48, u64::MAX] {
        status.epoch = epoch;
        assert!(render_node_table(&status).contains(&epoch.to_string()));
    }
    status.epoch = 7;
    status.node = "fd00:10:244:1::17".parse().expect("an IP");
    assert!(render_page(&status).contains("\n  fd00:10:244:1::17 "), "short ones have not");
}

#[test]
fn fifty_nodes_are_listed_by_address() {
    let mut status = example_status();
    let peer = status.peers.remove(0);
    status.peers = (0..50_u8)
        .rev()
        .map(|host| PeerStatus { addr: ([10, 0, 1, host], 6390).into(), ..peer.clone() })
        .collect();
    let rows = render_node_table(&status);
    let addresses: Vec<&str> = rows.lines().skip(1).filter_map(|line| line.get(2..12)).collect();
    assert_eq!(addresses.len(), 51);
    assert_eq!(
        (addresses[0], addresses[1], addresses[50]),
        ("10.0.0.2  ", "10.0.1.0  ", "10.0.1.49 ")
    );
}

#[test]
fn what_is_not_known_is_marked() {
    let mut status = example_status();
    let [leader, third] = &mut status.peers[..] else { unreachable!("two peers") };
    (leader.role, leader.epoch, leader.redis) = (None, None, None);
    third.reachable = false;
    let rows = render_node_table(&status);
    assert!(rows.contains("\n* 10.0.0.1  unknown        -  -        -"), "{rows}");
    assert!(rows.contains("\n  10.0.0.3  silent         7  -        -"), "{rows}");
}

#[test]
fn every_state_of_a_redis_has_a_label() {
    let cells_for = |modify: fn(&mut RedisStatus)| {
        let mut status = example_status();
        modify(status.peers[1].redis.as_mut().expect("its Redis"));
        let rows = render_node_table(&status);
        let row = rows.lines().nth(3).unwrap_or_default();
        row.split_whitespace().skip(3).collect::<Vec<_>>().join(" ")
    };
    let behind = |redis: &mut RedisStatus| redis.current = false;
    assert_eq!(cells_for(behind), "replica behind 1.0 KiB");
    assert_eq!(
        cells_for(|it| (it.current, it.link_up) = (false, false)),
        "replica no link 1.0 KiB"
    );
    assert_eq!(cells_for(|it| it.up = false), "down - -");
    assert_eq!(cells_for(|it| it.lag_bytes = None), "replica in sync unknown");
    for (state, label) in
        [(ReportedCopyState::Coming, "syncing"), (ReportedCopyState::Blank, "empty")]
    {
        let mut status = example_status();
        let redis = status.peers[1].redis.as_mut().expect("its Redis");
        (redis.current, redis.complete, redis.state) = (false, false, Some(state));
        assert!(render_node_table(&status).contains(&format!("replica  {label}")));
    }
}

#[test]
fn mixed_versions_are_shown_for_each_node() {
    let mut status = example_status();
    assert!(!render_node_table(&status).contains("redis-hive 0.1.0"));
    status.peers[1].version = None;
    let rows = render_node_table(&status);
    assert!(rows.contains("\n    redis-hive 0.1.0, Redis 8.0.2\n"), "{rows}");
    assert!(rows.ends_with("\n    redis-hive unknown, Redis 8.0.2"), "{rows}");
}

#[test]
fn quorum_and_change_are_shown() {
    let mut status = example_status();
    (status.quorum, status.lease_ms) = (2, Some(412));
    status.change = "handing over to 10.0.0.1 ".repeat(5);
    let text = render_page(&status);
    assert!(text.contains("\nquorum  2, lease 412 ms left\n"), "{text}");
    assert!(text.contains("\nchange  handing over to 10.0.0.1"), "{text}");
    status.lease_ms = None;
    status.problems.push(format!("received SIGTERM and is still running: {}", status.change));
    let text = render_page(&status);
    assert!(text.contains("\nquorum  2, lease none\n"), "{text}");
    status.members = Some(MembersStatus {
        name: "redis-0".to_owned(),
        listed: ["redis-0", "redis-1", "redis-2"].map(str::to_owned).into(),
        counted: 2,
        in_force: true,
    });
    let text = render_page(&status);
    assert!(text.contains("\nmembers 2 of 3 count: redis-0, redis-1, redis-2\n"), "{text}");
    status.members = status.members.map(|members| MembersStatus { in_force: false, ..members });
    assert!(
        render_page(&status).contains("\nmembers not yet in force: redis-0"),
        "{}",
        render_page(&status)
    );
    let sync = SyncReplicasStatus {
        replicas: 1,
        needed: 1,
        confirming: 2,
        in_force: true,
        ..SyncReplicasStatus::default()
    };
    status.sync = Some(sync.clone());
    assert!(
        render_page(&status).contains("\nsync    2 copies confirm writes, 1 needed\n"),
        "{}",
        render_page(&status)
    );
    status.sync = Some(SyncReplicasStatus { in_force: false, ..sync });
    assert!(
        render_page(&status).contains("\nsync    not yet in force\n"),
        "{}",
        render_page(&status)
    );
    assert!(!text.contains("\nchange"), "a problem says it: {text}");
}

#[test]
fn a_leader_and_a_witness_can_be_healthy() {
    let mut leader = example_status();
    (leader.role, leader.leader) = (ReportedRole::Leader, Some(leader.node));
    assert!(group_problems(&leader).is_empty());
    let mut witness = example_status();
    (witness.role, witness.redis) = (ReportedRole::Witness, Default::default());
    assert!(group_problems(&witness).is_empty());
    assert!(render_node_table(&witness).contains("\n  10.0.0.2  witness        7  none     -"));
}

/// One said it before it had these fields.
#[test]
fn a_node_of_an_older_version_is_shown_with_the_fields_it_has() {
    let mut json: serde_json::Value = serde_json::to_value(example_status()).expect("JSON");
    for peer in json["peers"].as_array_mut().expect("peers") {
        let peer = peer.as_object_mut().expect("a peer");
        peer.retain(|name, _| !["version", "clock_ahead_ms", "redis"].contains(&name.as_str()));
    }
    let redis = json["redis"].as_object_mut().expect("a Redis");
    redis.retain(|name, _| !["version", "memory"].contains(&name.as_str()));
    let status: Status = serde_json::from_value(json).expect("still a status");
    assert!(render_page(&status).contains("\n* 10.0.0.1  leader         7  down "));
}

#[test]
fn the_leader_is_green_and_headings_are_not_alike() {
    let styles: Vec<TextStyle> =
        table::status_lines(&example_status(), DetailLevel::All, DEFAULT_WIDTH)
            .into_iter()
            .map(|(style, _)| style)
            .collect();
    assert_eq!(styles[0], TextStyle::Bold);
    assert_eq!(styles[4], TextStyle::Good);
}
