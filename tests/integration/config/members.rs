//! `--quorum`, `--members` and `--sync-replicas`.

use hive_config::{GivenSecret, Outside};
use hive_secrets::Secrets;
use hive_test_support::settings::config_from_flags;

use crate::config::{parse_config, rejected_flags};

#[test]
fn quorum_and_replicas_are_bounded() {
    let with = |flags: &[&str]| rejected_flags(&[&["--peer=10.0.0.1"], flags].concat());
    assert_eq!(with(&["--quorum=1002"]), ["--quorum"]);
    assert_eq!(with(&["--min-replicas-to-write=1001"]), ["--min-replicas-to-write"]);
    let valid = ["--peer=10.0.0.1", "--quorum=2", "--min-replicas-to-write=1", "--witness"];
    let checked = parse_config(&valid).expect("fine");
    let config = checked.config;
    assert_eq!((config.quorum, config.min_replicas, config.witness), (2, 1, true));
    assert_eq!(checked.warnings, [""; 0]);
}

#[test]
fn members_are_names_and_marks() {
    let outside =
        |name: &str| Outside { host_name: Some(format!("{name}\n")), ..Outside::default() };
    let parse_on_host = |host: &str, flags: &[&str]| {
        config_from_flags(&outside(host), &[&["--peer=10.0.0.1", "--quorum=2"], flags].concat())
    };
    let list = "--members=Redis-1, redis-0,witness-0:witness,";
    let checked = parse_on_host("redis-0", &[list]).expect("fine");
    let config = checked.config;
    let names = config.members.iter().map(|member| (member.name.as_str(), member.witness));
    let expected = [("redis-0", false), ("redis-1", false), ("witness-0", true)];
    assert_eq!(names.collect::<Vec<_>>(), expected);
    assert_eq!((config.member_name.as_str(), checked.warnings), ("redis-0", vec![]));
    let named = parse_on_host("machine", &[list, "--member-name=REDIS-1"]).expect("fine");
    assert_eq!((named.config.member_name.as_str(), named.warnings), ("redis-1", vec![]));
    let unlisted = parse_on_host("redis-2", &[list]).expect("it follows");
    assert!(unlisted.warnings.concat().contains("redis-2, this node, is not listed"));
    assert_eq!(parse_on_host("anything?", &[]).expect("no list, no name").config.member_name, "");
}

#[test]
fn members_that_cannot_be_are_refused_with_one_error() {
    let refused = |host: &str, flags: &[&str]| {
        let outside = Outside { host_name: Some(host.to_owned()), ..Outside::default() };
        let errors = config_from_flags(&outside, &[&["--peer=10.0.0.1"], flags].concat());
        let errors = errors.expect_err("must be refused").0;
        assert_eq!(errors.len(), 1, "{errors:?}");
        errors[0].to_string()
    };
    let long = format!("--members={}", "x".repeat(65));
    for (flags, message) in [
        (&["--members=a,b,A", "--quorum=2"][..], "--members: a is listed twice"),
        (&["--members=a,b c", "--quorum=2"], "--members: 'b c' is no name"),
        (&["--members=a,b:", "--quorum=2"], "--members: 'b:': the only mark"),
        (&["--members=a,b:standby", "--quorum=2"], "--members: 'b:standby': the only mark"),
        (&[&long, "--quorum=2"], "is no name"),
        (&["--members=a,b,c,d", "--quorum=2"], "--quorum: 2 is not more than half of the 4"),
        (&["--members=a,b,c"], "--quorum: 1 is not more than half of the 3 --members: give 2"),
        (&["--members=a,b,c", "--quorum=4"], "--quorum: 4 is more than the 3 --members"),
        (&["--members=a:witness,b,c", "--quorum=2"], "--members: a, this node, is marked"),
        (&["--members=a,b,c", "--quorum=2", "--witness"], "--members: a, this node, is a witness"),
        (&["--members=a,b,c", "--quorum=2", "--member-name=?"], "--member-name: '?' is no name"),
    ] {
        let error = refused("a", flags);
        assert!(error.contains(message), "{flags:?}: {error}");
    }
    let nameless = refused("", &["--members=a,b,c", "--quorum=2"]);
    assert!(nameless.contains("--member-name: this machine has no host name"), "{nameless}");
    let many: Vec<String> = (0..65).map(|number| format!("n{number}")).collect();
    let many = format!("--members={}", many.join(","));
    assert!(refused("n1", &[&many, "--quorum=33"]).contains("65 are too many"));
}

#[test]
fn copies_of_writes_need_members_that_have_them() {
    let named = || Outside { host_name: Some("a".to_owned()), ..Outside::default() };
    let with =
        |flags: &[&str]| config_from_flags(&named(), &[&["--peer=10.0.0.1"], flags].concat());
    let list = ["--members=a,b,c,d:witness", "--quorum=3"];
    let config = with(&[&list[..], &["--sync-replicas=2"]].concat()).expect("fine").config;
    assert_eq!((config.sync_replicas, config.sync_preferred), (2, false));
    let mode = ["--sync-replicas=1", "--sync-mode=preferred"];
    assert!(with(&[&list[..], &mode].concat()).expect("fine").config.sync_preferred);
    assert_eq!(with(&[]).expect("fine").config.sync_replicas, 0);
    let reads = with(&[&list[..], &["--sync-replicas=1", "--sync-reads=on"]].concat());
    assert!(reads.expect("fine").config.sync_reads && !with(&[]).expect("fine").config.sync_reads);
    let direct = ["--sync-replicas=1", "--sentinel-port=26379", "--sentinel-announce=master"];
    let warnings = with(&[&list[..], &direct].concat()).expect("fine").warnings;
    assert!(warnings.concat().contains("without --sync-replicas"), "{warnings:?}");
    for (flags, message) in [
        (&["--sync-replicas=1"][..], "--sync-replicas: it needs --members"),
        (&["--sync-replicas=3", list[0], list[1]], "only 3 --members have a Redis: give at most 2"),
        (&["--sync-replicas=-1"], "--sync-replicas"),
        (&["--sync-mode=perhaps"], "--sync-mode"),
        (&["--sync-reads=perhaps"], "--sync-reads"),
        (
            &["--sync-reads=on", list[0], list[1]],
            "--sync-reads: it needs --sync-replicas 1 or more",
        ),
    ] {
        let errors = with(flags).expect_err("must be refused").0;
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].to_string().contains(message), "{flags:?}: {}", errors[0]);
    }
}

/// A pod on the network of its machine has the machine's host name.
#[test]
fn a_pod_gives_its_node_the_name() {
    let parse_on_host = |host: &str, flags: &[&str]| {
        let outside = Outside { host_name: Some(host.to_owned()), ..Outside::default() };
        config_from_flags(&outside, &[&["--peer=10.0.0.1"], flags].concat())
    };
    let named = parse_on_host("machine", &["--pod-name=redis-0", "--machine-name=worker-3"]);
    let config = named.expect("fine").config;
    let place = (config.place.pod.as_str(), config.place.machine.as_str());
    assert_eq!((config.member_name.as_str(), place), ("redis-0", ("redis-0", "worker-3")));
    let long = format!("--pod-name={}", "x".repeat(100));
    assert_eq!(parse_on_host("cut-off", &[&long]).expect("fine").config.member_name, "cut-off");
    for flag in ["--pod-name", "--machine-name"] {
        let message =
            parse_on_host("machine", &[&format!("{flag}=a b")]).expect_err("no name").to_string();
        assert!(message.contains(&format!("{flag}: 'a b': give at most 253")), "{message}");
    }
}

/// Whoever has a view secret must not get more by it.
#[test]
fn a_view_secret_needs_another_secret_beside_it() {
    let secret_from =
        |file: Option<&str>| GivenSecret { variable: None, file: file.map(Secrets::parse) };
    let with = |own: Option<&str>| {
        let outside = Outside {
            secret: secret_from(own),
            view_secret: secret_from(Some("the-view-secret-of-this-test")),
            ..Outside::default()
        };
        config_from_flags(&outside, &["--peer=10.0.0.1", "--secret-file=a", "--view-secret-file=b"])
    };
    let valid = with(Some("the-secret-of-this-test")).expect("two secrets").config;
    assert_eq!(valid.view_secrets.secrets.all().len(), 1);
    let without_secret = with(None).expect_err("no secret").to_string();
    assert!(
        without_secret.contains("--view-secret-file: it needs --secret-file"),
        "{without_secret}"
    );
    let same = with(Some("the-view-secret-of-this-test")).expect_err("the same").to_string();
    assert!(same.contains("allows everything"), "{same}");
}
