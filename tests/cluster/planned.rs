//! The master is moved on purpose: nothing is lost, nobody copies again, and who asks hears why
//! not if not.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use hive_test_support::hive::{Agreement, TestHive};
use hive_test_support::keys::{assert_has_keys, put, put_with_retry, write_keys};
use hive_test_support::wait;
use hive_test_support::writer::{Writer, WriterGroup};
use redis_hive::cli::dev::nodes::{HTTP_PORT, NodePart};

use super::asks::{post, post_to, run_cli};

/// A switchover takes milliseconds, and longer on a busy machine. The pause of the master's writes ends by itself after two
/// seconds, if the hive does not end it.
const MAX_WRITE_PAUSE: Duration = Duration::from_millis(1_900);

/// Asks a hive for a switchover, which also gets the node that is least likely to be chosen without being named. Returns
/// whether it was done, and the answer.
type SwitchoverMethod = fn(&mut TestHive, Agreement, u8) -> (bool, String);

const SWITCHOVER_METHODS: [SwitchoverMethod; 4] = [
    |hive, before, _| {
        let output = run_cli(hive, before.leader, &["switchover"]);
        (output.code == Some(0), output.text)
    },
    |hive, before, _| {
        let follower = hive.follower(before);
        let (code, result, text) = post(hive, follower, "/switchover");
        ((code, result.as_str()) == (200, "done"), text)
    },
    |hive, before, to| switchover_to(hive, before.leader, to),
    |hive, _, to| switchover_to(hive, to, to),
];

fn switchover_to(hive: &TestHive, via: u8, to: u8) -> (bool, String) {
    let ip = hive.ip(to).to_string();
    let output = run_cli(hive, via, &["switchover", "--to", &ip]);
    (output.code == Some(0) && output.text.starts_with(&ip), output.text)
}

/// In each way once, with ten writers through all three hives.
#[test]
fn switchovers_lose_nothing() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let all = [1, 2, 3];
    let mut named = 0;
    for (round, request) in SWITCHOVER_METHODS.into_iter().enumerate() {
        let (before, to, full_syncs, writers, text) = wait::until("a leader is asked", || {
            let before = hive.wait_until_stable();
            let full_syncs = hive.full_sync_counts(&all);
            let to = all.into_iter().find(|h| *h != before.leader && *h != named);
            let to = to.expect("a node");
            let writers = WriterGroup::start(&hive, &format!("round{round}"), &all, 10);
            writers.wait_for(50);
            let (done, text) = request(&mut hive, before, to);
            if !done && ["there is no leader now", "was undone"].iter().any(|it| text.contains(it))
            {
                // The machine stood still, or had no time to spare.
                writers.stop();
                return None;
            }
            assert!(done, "{text}");
            Some((before, to, full_syncs, writers, text))
        });
        named = to;
        assert!(text.contains("leads since epoch"), "{text}");
        writers.wait_for(50);
        let after = hive.wait_until_stable();
        let (keys, errors, pauses) = writers.stop();
        let (median, worst) = (pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
        println!("{}: pause {median:?}, worst {worst:?}, {errors} errors", text.trim_end());
        assert_ne!(after.master, before.master);
        assert_eq!(after.leader, after.master, "{after:?}");
        assert!(after.epoch > before.epoch);
        if text.starts_with(&hive.ip(to).to_string()) {
            assert_eq!(after.master, to);
        }
        assert!(worst < MAX_WRITE_PAUSE, "no write for {worst:?}");
        assert_has_keys(&hive, after.leader, &all, &keys);
        assert_eq!(hive.full_sync_counts(&all), full_syncs, "somebody copied again");
        let role = hive.info_field(before.master, "role");
        assert_eq!(role.as_deref(), Some("slave"));
    }
}

/// Who asks for what cannot be hears why, and nothing has moved.
#[test]
fn switchover_is_refused_with_the_reason() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    let writer = Writer::start(&hive, "meanwhile", &[hive.write_addr(before.leader)]);
    let to =
        |host: u8, hive: &TestHive| ["switchover".into(), "--to".into(), hive.ip(host).to_string()];
    let request = |hive: &TestHive, at: u8, target: u8| {
        let args = to(target, hive);
        run_cli(hive, at, &args.each_ref().map(String::as_str))
    };
    for at in [before.leader, follower] {
        let output = request(&hive, at, 99);
        assert_eq!(output.code, Some(1), "{output:?}");
        assert!(output.text.contains("is not a known node"), "{output:?}");
        let output = request(&hive, at, before.leader);
        assert_eq!(output.code, Some(0), "{output:?}");
        assert!(output.text.contains("is already the leader"), "{output:?}");
        let path = format!("/switchover?to={}", hive.ip(99));
        assert_eq!(post(&hive, at, &path).0, 422);
        assert_eq!(post(&hive, at, "/switchover?to=nobody").0, 400);
    }

    assert_eq!(run_cli(&hive, follower, &["pause"]).code, Some(0));
    wait::until("all are paused", || all_paused(&hive, true));
    for at in [before.leader, follower] {
        let output = run_cli(&hive, at, &["switchover"]);
        assert_eq!(output.code, Some(1), "{output:?}");
        assert!(output.text.contains("failovers are paused"), "{output:?}");
        assert_eq!(post(&hive, at, "/switchover").0, 409);
    }
    assert_eq!(run_cli(&hive, follower, &["resume"]).code, Some(0));
    wait::until("nobody is paused", || all_paused(&hive, false));

    // The subscriber keeps the stopping follower running. The master must not move there.
    let mut connection = hive.connect(hive.write_addr(follower)).expect("a connection");
    let mut subscriber = connection.as_pubsub();
    subscriber.subscribe("channel").expect("subscribe");
    hive.stop(follower, NodePart::Sidecar, Duration::ZERO).expect("stop");
    wait::until("the leader knows that it stops", || {
        let status = hive.status(before.leader)?;
        status["peers"].as_array()?.iter().any(|peer| peer["role"] == "draining").then_some(())
    });
    let output = request(&hive, before.leader, follower);
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.text.contains("is stopping"), "{output:?}");
    assert_eq!(hive.status(before.leader).map(|s| s["epoch"] == before.epoch), Some(true));
    let written = writer.stop();
    written.assert_no_errors();
}

/// One of two nodes is told to stop. While its last client leaves, the other node dies: the first one stays, accepts clients
/// again, and ends when the other one has a copy.
#[test]
fn a_stopping_node_stays_when_it_has_the_last_copy() {
    let Some(mut hive) = TestHive::with_nodes(2) else { return };
    let before = hive.wait_until_stable();
    let keys = write_keys(&hive, before.leader, "kept", 100, 1);
    let stopping = hive.follower(before);
    // It stays while the node drains, and is disconnected when the master dies.
    let mut connection = hive.connect(hive.write_addr(stopping)).expect("a connection");
    let mut subscriber = connection.as_pubsub();
    subscriber.subscribe("channel").expect("subscribe");
    hive.stop(stopping, NodePart::Sidecar, Duration::ZERO).expect("stop");
    let accepts = |hive: &TestHive| TcpStream::connect(hive.write_addr(stopping)).is_ok();
    wait::until("it refuses new clients", || !accepts(&hive));
    hive.kill(before.leader, NodePart::Both).expect("kill");
    put_with_retry(&hive, stopping, "again", "written");
    drop(subscriber);
    wait::holds_for("it stays", Duration::from_secs(16), || accepts(&hive));
    hive.restart(before.leader, NodePart::Both).expect("revive");
    wait::until("it has ended", || hive.status(stopping).is_none());
    assert_has_keys(&hive, before.leader, &[before.leader], &keys);
}

fn all_paused(hive: &TestHive, paused: bool) -> Option<()> {
    (1..=3).all(|h| hive.status(h).is_some_and(|s| s["paused"] == paused)).then_some(())
}

/// The successor's Redis hangs: the change is undone, and the old master serves on.
#[test]
fn switchover_to_a_hung_redis_is_undone() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    let keys = write_keys(&hive, 1, "kept", 100, 2);
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let writer = Writer::start(&hive, "meanwhile", &[hive.write_addr(before.leader)]);
    hive.freeze(follower, NodePart::Redis).expect("freeze");
    let ip = hive.ip(follower).to_string();
    let output = run_cli(&hive, before.leader, &["switchover", "--to", &ip]);
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.text.contains(&ip), "{output:?}");
    writer.wait_for(20);
    hive.thaw(follower, NodePart::Redis).expect("thaw");
    hive.assert_stable_as(before);
    let written = writer.stop();
    println!(
        "undone with {} errors, pause {:?}: {}",
        written.errors.len(),
        written.longest_outage,
        output.text
    );
    assert_has_keys(&hive, follower, &[1, 2, 3], &written.acked);
    assert_has_keys(&hive, follower, &[1, 2, 3], &keys);
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs, "somebody copied again");
}

#[test]
fn switchover_of_a_single_node_is_refused() {
    let Some(hive) = TestHive::with_nodes(1) else { return };
    let output = run_cli(&hive, 1, &["switchover"]);
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.text.contains("no other node is reachable"), "{output:?}");
    assert_eq!(post(&hive, 1, "/switchover").0, 422);
    put(&hive, hive.write_addr(1), "still", "written").expect("write");
    let gone = run_cli(&hive, 2, &["switchover"]);
    assert_eq!(gone.code, Some(69), "nobody is there: {gone:?}");
}

/// Two people ask at once, through two hives, for two successors: both get an answer, one gets what
/// was asked for, and nothing is lost.
#[test]
fn two_switchovers_at_once() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let full_syncs = hive.full_sync_counts(&[1, 2, 3]);
    let writers = WriterGroup::start(&hive, "meanwhile", &[1, 2, 3], 3);
    let targets: Vec<u8> = (1..=3).filter(|h| *h != before.leader).collect();
    let responses: Vec<(u16, String, String)> = std::thread::scope(|scope| {
        let hive = &hive;
        let request = |to: u8| move || post(hive, to, &format!("/switchover?to={}", hive.ip(to)));
        let requests: Vec<_> = targets.iter().map(|to| scope.spawn(request(*to))).collect();
        requests.into_iter().map(|thread| thread.join().expect("asker")).collect()
    });
    println!("{responses:?}");
    let after = hive.wait_until_stable();
    assert!(responses.iter().any(|(code, ..)| *code == 200), "{responses:?}");
    assert!(responses.iter().all(|(code, ..)| [200, 409, 422].contains(code)), "{responses:?}");
    assert!(targets.contains(&after.master), "{after:?}");
    let (keys, ..) = writers.stop();
    assert_has_keys(&hive, after.leader, &[1, 2, 3], &keys);
    assert_eq!(hive.full_sync_counts(&[1, 2, 3]), full_syncs, "somebody copied again");
}

/// The leader's hive is killed at some moment of a switchover, both Redis servers live.
#[test]
fn the_leaders_sidecar_dies_during_a_switchover() {
    run_crash_during_switchover(true);
}

/// The same with the hive of the successor.
#[test]
fn the_successors_sidecar_dies_during_a_switchover() {
    run_crash_during_switchover(false);
}

fn run_crash_during_switchover(leader: bool) {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let all = [1, 2, 3];
    let full_syncs = hive.full_sync_counts(&all);
    let mut keys = Vec::new();
    for delay in [2, 8, 14, 20, 35] {
        let before = hive.wait_until_stable();
        let to = hive.follower(before);
        let victim = if leader { before.leader } else { to };
        let others: Vec<u8> = all.into_iter().filter(|h| *h != victim).collect();
        let via = *others.iter().find(|h| **h != before.leader).expect("a follower");
        let writers = WriterGroup::start(&hive, &format!("after{delay}"), &others, 3);
        writers.wait_for(10);
        let addr = SocketAddr::from((hive.ip(via), HTTP_PORT));
        let path = format!("/switchover?to={}", hive.ip(to));
        let response = std::thread::spawn(move || post_to(addr, &path));
        std::thread::sleep(Duration::from_millis(delay));
        hive.kill(victim, NodePart::Sidecar).expect("kill");
        writers.wait_for(10);
        hive.restart(victim, NodePart::Sidecar).expect("revive");
        let after = hive.wait_until_stable();
        writers.wait_for(10);
        let (acked, errors, pauses) = writers.stop();
        let (code, _, text) = response.join().expect("the asker");
        println!(
            "{delay} ms: {} to {}, {errors} errors, worst pause {:?}: {code} {text}",
            before.master,
            after.master,
            pauses.last()
        );
        if !leader {
            // What a switchover had paused does not stay so when it ends otherwise.
            assert!(pauses.iter().all(|pause| *pause < MAX_WRITE_PAUSE), "{pauses:?}");
        }
        keys.extend(acked);
        assert_has_keys(&hive, after.leader, &all, &keys);
        assert_eq!(hive.full_sync_counts(&all), full_syncs, "somebody copied again");
    }
}

/// A master sends writes to a new replica only after an acknowledgement. A replica with a fast disk sends the first one too
/// early, and the next one a second later.
#[test]
fn a_switchover_right_after_a_start_is_not_undone() {
    let Some(mut hive) = TestHive::with_nodes(1) else { return };
    let mut undone = Vec::new();
    for new in 2..=5 {
        // Redis deletes the file when it has loaded it.
        let file = format!("{}.rdb", hive.ip(new));
        hive.start_with(new, &[], &["--dir", "/dev/shm", "--dbfilename", &file]).expect("start");
        let old = hive.wait_until_stable().leader;
        let writer = Writer::start(&hive, &format!("for{new}"), &[hive.write_addr(old)]);
        wait::until("the master has moved", || {
            let (_, _, text) = post(&hive, old, &format!("/switchover?to={}", hive.ip(new)));
            undone.extend(text.contains("did not catch up in time").then_some(text));
            hive.agreement(&[old, new]).filter(|now| now.master == new)
        });
        writer.stop();
        hive.remove(old).expect("remove");
    }
    // A busy machine may delay a replica too.
    assert!(undone.len() <= 1, "{undone:?}");
}
