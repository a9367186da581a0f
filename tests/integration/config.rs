//! The flags of `redis-hive run`: which values are accepted, and how the others are refused.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use std::time::Duration;

use hive_config::{Announce, Checked, ConfigErrors, GivenSecret, LogFormat, Outside};
use hive_secrets::Secrets;
use hive_test_support::files::temp_dir;
use hive_test_support::process::built_exe;
use hive_test_support::settings::config_from_flags;
use hive_test_support::snapshots::{Texts, assert_text, has_words};
use secrecy::{ExposeSecret, SecretString};

fn parse_config(flags: &[&str]) -> Result<Checked, ConfigErrors> {
    config_from_flags(&Outside::default(), flags)
}

fn rejected_flags(flags: &[&str]) -> Vec<&'static str> {
    parse_config(flags).expect_err("invalid flags").0.iter().map(|error| error.flag).collect()
}

#[test]
fn the_defaults_stay_as_released() {
    let config = parse_config(&["--service", "redis-peers"]).expect("valid flags").config;
    let timing = config.timing;
    assert_eq!(config.services, ["redis-peers"]);
    assert_eq!((config.peer_port, config.proxy_port, config.http_port), (6390, 6380, 6391));
    assert_eq!(config.read_port, Some(6381));
    assert_eq!(config.redis.to_string(), "127.0.0.1:6379");
    assert_eq!(config.bind.to_string(), "::");
    assert_eq!(timing.heartbeat, Duration::from_millis(200));
    assert_eq!(timing.peer_timeout, Duration::from_secs(1));
    assert_eq!(timing.redis_timeout, Duration::from_secs(7));
    assert_eq!(timing.election_timeout, Duration::from_millis(250));
    assert_eq!(timing.bootstrap_timeout, Duration::from_secs(10));
    assert_eq!(timing.hold_timeout, Duration::from_secs(10));
    assert_eq!(timing.drain_timeout, Duration::from_secs(15));
    assert_eq!(timing.last_copy_timeout, Duration::from_secs(60));
    assert_eq!((config.quorum, config.min_replicas, config.witness), (1, 0, false));
    assert_eq!(config.rescue, None);
    assert_eq!((config.priority, config.forwarding.threads, config.max_clients), (100, 2, 10_000));
    assert_eq!(config.process.log_format, LogFormat::Text);
    assert_eq!((config.advertise, config.name), (None, None));
}

#[test]
fn persistence_needs_members_and_a_directory() {
    let data_dir = |flags: &[&str]| {
        let members = ["--peer=10.0.0.2", "--members=a,b,w:witness", "--quorum=2"];
        let Checked { config, warnings } = parse_config(&[&members, flags].concat()).unwrap();
        (config.data_dir, warnings.iter().any(|warning| warning.starts_with("--data-dir")))
    };
    assert_eq!(data_dir(&["--member-name=a"]), (None, false));
    assert_eq!(data_dir(&["--member-name=a", "--data-dir=/x"]), (None, true));
    assert_eq!(data_dir(&["--member-name=a", "--persistence=aof"]), (Some("/data".into()), false));
    assert_eq!(data_dir(&["--member-name=w", "--witness", "--persistence=aof"]), (None, false));
    assert_eq!(rejected_flags(&["--peer=10.0.0.2", "--persistence=rdb"]), ["--persistence"]);
    assert_eq!(
        rejected_flags(&["--peer=10.0.0.2", "--persistence=aof", "--data-dir="]),
        ["--persistence", "--data-dir"]
    );
}

/// `docker run --env-file` does not remove quotes.
#[test]
fn an_error_in_a_quoted_variable_points_out_the_quotes() {
    let quorum = || ["quorum".to_owned()].into();
    let outside = Outside { from_env: quorum(), quoted: quorum(), ..Outside::default() };
    let errors = config_from_flags(&outside, &["--peer=10.0.0.2", "--quorum=\"2\""])
        .expect_err("invalid flags");
    assert_text("quoted_variable", &errors.0[0]);
}

/// One run of the program reports everything that has to be fixed.
#[test]
fn all_errors_come_at_once_and_name_their_flags() {
    let flags = [
        "--service=two words",
        "--peer=nonsense",
        "--advertise=here",
        "--bind=there",
        "--peer-port=0",
        "--proxy-port=70000",
        "--read-port=-1",
        "--sentinel-port=x",
        "--sentinel-name=two words",
        "--sentinel-announce=both",
        "--redis=redis.example",
        "--redis-memory-limit=-1",
        "--heartbeat=5",
        "--priority=low",
        "--max-clients=0",
        "--last-copy-timeout=60",
        "--quorum=0",
        "--min-replicas-to-write=-1",
        "--rescue-max-bytes=10cats",
        "--witness=maybe",
        "--proxy-threads=0",
        "--log-format=xml",
        "--log-level=loud",
        "--redis-username=hive",
        "--dns-server=x",
    ];
    let mut expected: Vec<&str> = flags.iter().filter_map(|flag| flag.split('=').next()).collect();
    let mut rejected = rejected_flags(&flags);
    expected.sort_unstable();
    rejected.sort_unstable();
    assert_eq!(rejected, expected);
}

#[test]
fn impossible_timings_are_refused() {
    let with = |flags: &[&str]| rejected_flags(&[&["--peer=10.0.0.1"], flags].concat());
    assert_eq!(with(&["--heartbeat=1s"]), ["--heartbeat"]);
    assert_eq!(with(&["--heartbeat=501ms"]), ["--heartbeat"]);
    assert_eq!(with(&["--election-timeout=1s"]), ["--election-timeout"]);
    assert_eq!(with(&["--bootstrap-timeout=900ms"]), ["--bootstrap-timeout"]);
    assert_eq!(with(&["--hold-timeout=25h"]), ["--hold-timeout"]);
    let fitting = ["--peer=10.0.0.1", "--heartbeat=500ms", "--election-timeout=999ms"];
    assert_eq!(parse_config(&fitting).expect("the limits themselves are valid").warnings, [""; 0]);
}

#[test]
fn a_short_redis_timeout_is_only_a_warning() {
    let checked = parse_config(&["--peer=10.0.0.1", "--redis-timeout=3s"]).expect("valid flags");
    assert_eq!(checked.warnings.len(), 1);
    assert!(checked.warnings[0].contains("busy-reply-threshold"), "{:?}", checked.warnings);
}

#[test]
fn ports_must_differ_from_each_other_and_from_redis() {
    assert_eq!(rejected_flags(&["--peer=10.0.0.1", "--proxy-port=6390"]), ["--proxy-port"]);
    assert_eq!(rejected_flags(&["--peer=10.0.0.1", "--http-port=6379"]), ["--http-port"]);
    for taken in ["6379", "6380", "6390", "6391"] {
        let read = format!("--read-port={taken}");
        assert_eq!(rejected_flags(&["--peer=10.0.0.1", &read]), ["--read-port"], "{taken}");
    }
    assert_eq!(rejected_flags(&["--peer=10.0.0.1", "--http-port=6381"]), ["--read-port"]);
}

/// Its default port is then free for another flag.
#[test]
fn the_read_endpoint_can_be_switched_off() {
    let off = ["--peer=10.0.0.1", "--read-port=0", "--http-port=6381"];
    let config = parse_config(&off).expect("valid flags").config;
    assert_eq!(config.read_port, None);
    let ports: Vec<_> = config.ports().into_iter().map(|(flag, _)| flag).collect();
    assert_eq!(ports, ["--peer-port", "--proxy-port", "--http-port"]);
    let moved = parse_config(&["--peer=10.0.0.1", "--read-port=7001"]).expect("valid flags").config;
    assert_eq!(moved.read_port, Some(7001));
    assert_eq!(moved.ports().last(), Some(&("--read-port", 7001)));
    assert_eq!(rejected_flags(&["--peer=10.0.0.1", "--peer-port=0"]), ["--peer-port"]);
}

#[test]
fn the_sentinel_port_is_off_by_default() {
    let sentinel = |flags: &[&str]| {
        let flags = [&["--peer=10.0.0.1"], flags].concat();
        parse_config(&flags).expect("valid flags").config.sentinel
    };
    assert_eq!(sentinel(&["--sentinel-announce=master", "--sentinel-name=x"]), None);
    let on = sentinel(&["--sentinel-port=26379"]).expect("a port");
    assert_eq!((on.port, on.name.as_str(), on.announce), (26379, "mymaster", Announce::Proxy));
    let other =
        sentinel(&["--sentinel-port=1", "--sentinel-announce=master", "--sentinel-name=x.y"]);
    let other = other.expect("a port");
    assert_eq!((other.name.as_str(), other.announce), ("x.y", Announce::Master));
    assert_eq!(rejected_flags(&["--peer=10.0.0.1", "--sentinel-port=6390"]), ["--sentinel-port"]);
}

#[test]
fn a_peer_or_a_service_is_required() {
    assert_eq!(rejected_flags(&[]), ["--service"]);
}

#[test]
fn peers_and_services_are_read_in_all_their_forms() {
    let flags = ["--peer=10.0.0.1,10.0.0.2:7000", "--peer=[fd00::1]:7001", "--peer=fd00::2"];
    let more =
        ["--service=A.b.", "--service=a.b.", "--peer=10.0.0.1:6390", "--peer=::ffff:10.0.0.1"];
    let config = parse_config(&[flags.as_slice(), &more].concat()).expect("valid flags").config;
    let peers: Vec<String> = config.peers.iter().map(ToString::to_string).collect();
    assert_eq!(peers, ["10.0.0.1:6390", "10.0.0.2:7000", "[fd00::1]:7001", "[fd00::2]:6390"]);
    assert_eq!(config.services, ["a.b."]);
}

#[test]
fn the_pod_ip_is_advertised_unless_a_flag_says_otherwise() {
    let outside = Outside { pod_ip: Some("10.0.0.9".into()), ..Outside::default() };
    let pod = config_from_flags(&outside, &["--service=x"]).expect("valid flags").config;
    assert_eq!(pod.advertise, Some("10.0.0.9".parse().expect("an address")));
    let flag = config_from_flags(&outside, &["--service=x", "--advertise=10.0.0.8"])
        .expect("valid flags")
        .config;
    assert_eq!(flag.advertise, Some("10.0.0.8".parse().expect("an address")));
}

/// Kubernetes puts such values into the environment of every pod beside a Service `hive-peer`.
#[test]
fn a_service_link_in_a_port_variable_is_ignored_with_a_warning() {
    for name in ["peer-port", "read-port"] {
        let arguments = format!("--{name}=tcp://10.0.0.1:6379");
        let flags = ["--service=x", arguments.as_str()];
        let outside = Outside { from_env: [name.to_owned()].into(), ..Outside::default() };
        let checked = config_from_flags(&outside, &flags).expect("the variable is ignored");
        assert_eq!((checked.config.peer_port, checked.config.read_port), (6390, Some(6381)));
        let variable = format!("HIVE_{}", name.replace('-', "_").to_uppercase());
        assert!(checked.warnings[0].contains(&variable), "{:?}", checked.warnings);
        assert_eq!(
            rejected_flags(&flags),
            [format!("--{name}")],
            "as a flag, this value is an error"
        );
    }
}

#[test]
fn an_empty_variable_counts_as_not_set() {
    let all =
        ["peer-port", "read-port", "heartbeat", "name", "advertise", "bind", "log-level", "redis"];
    let outside =
        Outside { from_env: all.map(str::to_owned).into_iter().collect(), ..Outside::default() };
    let flags = all.map(|flag| format!("--{flag}="));
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--service=x"]).collect();
    let config = config_from_flags(&outside, &flags).expect("valid flags").config;
    assert_eq!((config.peer_port, config.name), (6390, None));
}

#[test]
fn a_password_is_kept_and_never_shown() {
    let secret = || SecretString::from("correct-horse");
    let outside = Outside { password: Some(Ok(secret())), ..Outside::default() };
    let config = config_from_flags(&outside, &["--service=x", "--redis-username=u"])
        .expect("valid flags")
        .config;
    assert_eq!(config.redis_password.as_ref().map(|p| p.expose_secret()), Some("correct-horse"));
    assert!(!format!("{config:?}{outside:?}").contains("correct-horse"));

    let both = Outside {
        password: Some(Ok(secret())),
        password_file: Some(Ok(secret())),
        ..Outside::default()
    };
    let refused =
        config_from_flags(&both, &["--service=x"]).expect_err("the password is given twice");
    assert_eq!(refused.0[0].flag, "--redis-password-file");
}

#[test]
fn secrets_come_from_one_place_and_are_never_shown() {
    let secrets = |text: &str| Secrets::parse(text).expect("secrets");
    let (one, two) = ("correct-horse-battery", "staple-horse-battery");
    let arguments = |variable: Option<&str>, file: Option<&str>| {
        let variable = variable.map(|text| Ok(SecretString::from(text)));
        let secret = GivenSecret { variable, file: file.map(Secrets::parse) };
        Outside { secret, ..Outside::default() }
    };
    let variable = arguments(Some(&format!("{one}\n{two}\n")), None);
    let config = config_from_flags(&variable, &["--service=x"]).expect("valid flags").config;
    assert_eq!(*config.secrets.secrets, secrets(&[one, two].join("\n")));
    assert_eq!(config.secrets.file, None);
    assert!(!format!("{config:?}{variable:?}").contains("horse"));

    let file = arguments(None, Some(one));
    let config =
        config_from_flags(&file, &["--service=x", "--secret-file=/s"]).expect("valid flags").config;
    assert_eq!(config.secrets.file.as_deref(), Some("/s".as_ref()));
    assert!(config.secrets.secrets.accepts(one) && !config.is_open());

    let none =
        config_from_flags(&Outside::default(), &["--service=x"]).expect("valid flags").config;
    assert!(none.secrets.secrets.is_empty() && none.is_open());
    let without_secret =
        config_from_flags(&Outside::default(), &["--service=x", "--bind=127.0.0.1"])
            .expect("valid flags");
    assert!(!without_secret.config.is_open());

    for (variable, file) in
        [(Some("horse"), None), (Some("horse"), Some(one)), (None, Some("horse"))]
    {
        let outside = arguments(variable, file);
        let refused = config_from_flags(&outside, &["--service=x"]).expect_err("no secret");
        assert_eq!((refused.0.len(), refused.0[0].flag), (1, "--secret-file"));
        assert!(!refused.to_string().contains("horse"), "{refused}");
    }
}

#[test]
fn threads_are_at_most_the_cpus() {
    let outside = Outside { cpus: 1, ..Outside::default() };
    let implicit = config_from_flags(&outside, &["--service=x"]).expect("valid flags");
    assert_eq!((implicit.config.forwarding.threads, implicit.warnings.len()), (1, 0));
    let explicit =
        config_from_flags(&outside, &["--service=x", "--proxy-threads=8"]).expect("valid flags");
    assert_eq!((explicit.config.forwarding.threads, explicit.warnings.len()), (1, 1));
}

/// A witness has no Redis, but needs the password to watch the master.
#[test]
fn a_witness_warns_about_flags_that_it_does_not_use() {
    let secret = Some(Ok(SecretString::from("x")));
    let outside = Outside { password: secret, ..Outside::default() };
    let flags = ["--peer=10.0.0.1", "--witness=yes", "--redis=127.0.0.1:6390"];
    let checked = config_from_flags(&outside, &flags)
        .expect("a witness has no Redis whose port could collide");
    assert!(checked.config.witness && checked.config.redis_password.is_some());
    assert_eq!(checked.warnings.len(), 1, "{:?}", checked.warnings);
    assert_text("redis_of_a_witness", &checked.warnings[0]);
    assert!(
        !parse_config(&["--peer=10.0.0.1", "--witness=false"]).expect("valid flags").config.witness
    );
}

#[test]
fn tls_needs_a_ca_and_a_certificate_needs_its_key() {
    let with = |flags: &[&str]| rejected_flags(&[&["--peer=10.0.0.1"], flags].concat());
    assert_eq!(with(&["--redis-tls"]), ["--redis-ca"]);
    assert_eq!(with(&["--redis-tls", "--redis-ca=/ca", "--redis-cert=/c"]), ["--redis-key"]);
    assert_eq!(with(&["--redis-tls", "--redis-ca=/ca", "--redis-key=/k"]), ["--redis-cert"]);
    assert_eq!(with(&["--redis-tls=perhaps"]), ["--redis-tls"]);
    let wrong = Outside {
        redis_tls: vec![("--redis-ca", "there is no certificate in it".to_owned())],
        ..Outside::default()
    };
    let refused = config_from_flags(&wrong, &["--peer=10.0.0.1", "--redis-tls", "--redis-ca=/ca"]);
    assert_eq!(refused.expect_err("a broken file").0[0].flag, "--redis-ca");

    let arguments = ["--peer=10.0.0.1", "--redis-tls=true", "--redis-ca=/ca", "--redis-cert=/c"];
    let arguments = [&arguments[..], &["--redis-key=/k", "--redis-tls-server-name=redis"]].concat();
    let tls = parse_config(&arguments).expect("valid flags").config.redis_tls.expect("TLS");
    assert_eq!((tls.ca.to_str(), tls.server_name.as_deref()), (Some("/ca"), Some("redis")));
    assert_eq!(tls.pair, Some(("/c".into(), "/k".into())));
    let off = parse_config(&["--peer=10.0.0.1", "--redis-ca=/ca"]).expect("valid flags");
    assert_eq!((off.config.redis_tls, off.warnings.len()), (None, 1), "{:?}", off.warnings);
}

/// Kubernetes gives a limit as plain bytes, and 0 for a native sidecar without one.
#[test]
fn the_memory_limit_of_redis_is_given_in_bytes_or_not_at_all() {
    let limit = |arguments: &[&str]| {
        let arguments = [&["--peer=10.0.0.1"], arguments].concat();
        parse_config(&arguments).expect("valid flags").config.redis_memory_limit
    };
    assert_eq!(limit(&["--redis-memory-limit=1073741824"]), 1 << 30);
    assert_eq!(limit(&["--redis-memory-limit=1GiB"]), 1 << 30);
    assert_eq!([limit(&[]), limit(&["--redis-memory-limit=0"])], [0, 0]);
}

#[test]
fn the_rescue_directory_must_be_writable() {
    let arguments = ["--peer=10.0.0.1", "--rescue-dir=/rescue", "--rescue-max-bytes=512MB"];
    let outside = |dir_check| Outside { rescue_dir: Some(dir_check), ..Outside::default() };
    let config = config_from_flags(&outside(Ok(())), &arguments).expect("valid flags").config;
    let rescue = config.rescue.expect("--rescue-dir is given");
    assert_eq!((rescue.dir.to_str(), rescue.max_bytes), (Some("/rescue"), 512_000_000));
    let default_config =
        config_from_flags(&outside(Ok(())), &arguments[..2]).expect("valid flags").config;
    assert_eq!(default_config.rescue.map(|rescue| rescue.max_bytes), Some(1 << 30));

    let refused = config_from_flags(&outside(Err("cannot find /rescue".to_owned())), &arguments);
    let refused = refused.expect_err("the directory is missing").0;
    assert_eq!((refused.len(), refused[0].flag), (1, "--rescue-dir"));
    assert!(refused[0].problem.starts_with("cannot find /rescue"), "{}", refused[0]);
    let idle = parse_config(&["--peer=10.0.0.1", "--rescue-max-bytes=2GiB"])
        .expect("this only causes a warning");
    assert_eq!((idle.config.rescue, idle.warnings.len()), (None, 1));
    // A restore saves the old data beside the backups.
    let backups = ["--peer=10.0.0.1", "--backup-dir=/backup"];
    let saved = parse_config(&backups).expect("valid flags").config.rescue.expect("a directory");
    assert_eq!(saved.dir.to_str(), Some("/backup"));
    let witness =
        parse_config(&[&backups[..], &["--witness"]].concat()).expect("this only causes a warning");
    assert_eq!(witness.warnings.len(), 1, "{:?}", witness.warnings);
    assert_eq!(
        rejected_flags(&["--peer=10.0.0.1", "--rescue-max-bytes=1000"]),
        ["--rescue-max-bytes"]
    );
}

#[test]
fn a_rescue_directory_that_cannot_be_used_is_bad_usage() {
    let dir = temp_dir();
    let file = dir.write("file", "not a directory");
    let mut texts = Texts::new("unusable_rescue_dirs");
    for path in [file.to_str().expect("text"), "/does/not/exist", "/proc"] {
        let flags = ["check", "--peer=127.0.0.1:1", "--redis=127.0.0.1:1", "--rescue-dir", path];
        let refused = Command::new(built_exe()).args(flags).output().expect("the program starts");
        assert_eq!(refused.status.code(), Some(64), "{refused:?}");
        texts.add(path, String::from_utf8_lossy(&refused.stderr));
    }
}

/// An unusable secret must not be taken for no secret, which would leave the hive open.
#[test]
fn a_secret_that_cannot_be_read_is_bad_usage() {
    for flag in ["--secret-file", "--redis-password-file"] {
        for empty in ["", " "] {
            assert_eq!(rejected_flags(&["--peer=10.0.0.1", &format!("{flag}={empty}")]), [flag]);
        }
    }
    let no_text = OsStr::from_bytes(b"correct-horse-battery-\xff");
    let variables =
        [("HIVE_SECRET", "--secret-file"), ("HIVE_REDIS_PASSWORD", "--redis-password-file")];
    let commands: [(&[&str], _); 2] = [
        (&["run", "--peer=127.0.0.1:1", "--redis=127.0.0.1:1"], &variables[..]),
        (&["pause", "--http=127.0.0.1:1"], &variables[..1]),
    ];
    for (args, variables) in commands {
        for (variable, flag) in variables {
            let mut program = Command::new(built_exe());
            let refused =
                program.args(args).env(variable, no_text).output().expect("the program starts");
            let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
            assert_eq!(refused.status.code(), Some(64), "{stderr}");
            assert!(!stderr.contains("horse"), "{stderr}");
            assert!(has_words(&stderr, &[flag, variable, "UTF-8"]), "{stderr}");
        }
    }
}

#[test]
fn bad_usage_exits_with_64_and_one_line_for_each_error() {
    let run = |args: &[&str], env: &[(&str, &str)]| {
        Command::new(built_exe())
            .args(args)
            .envs(env.iter().copied())
            .output()
            .expect("the program starts")
    };
    assert_eq!(run(&["run", "--no-such-flag"], &[]).status.code(), Some(64));
    assert_eq!(run(&["dance"], &[]).status.code(), Some(64));
    assert_eq!(run(&["run", "--redis-password=x"], &[]).status.code(), Some(64));
    let secret = run(&["run", "--secret=correct-horse-battery"], &[]);
    assert_eq!(secret.status.code(), Some(64));
    assert!(!String::from_utf8_lossy(&secret.stderr).contains("horse"), "{secret:?}");
    assert_eq!(run(&["--version"], &[]).status.code(), Some(0));

    let env = [
        ("HIVE_PRIORITY", "x"),
        ("HIVE_REDIS_PASSWORD_FILE", "/does/not/exist"),
        ("HIVE_SECRET_FILE", "/does/not/exist"),
    ];
    let refused =
        run(&["run", "--heartbeat=2s", "--peer=127.0.0.1:1", "--redis=127.0.0.1:1"], &env);
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(64));
    for flag in ["--heartbeat", "--priority", "--redis-password-file", "--secret-file"] {
        let lines =
            stderr.lines().filter(|line| line.starts_with(&format!("redis-hive: {flag}: ")));
        assert_eq!(lines.count(), 1, "{flag} in:\n{stderr}");
    }
}

// Quorum, members and `--sync-replicas`

#[test]
fn quorum_and_replicas_are_bounded() {
    let with = |flags: &[&str]| rejected_flags(&[&["--peer=10.0.0.1"], flags].concat());
    assert_eq!(with(&["--quorum=1002"]), ["--quorum"]);
    assert_eq!(with(&["--min-replicas-to-write=1001"]), ["--min-replicas-to-write"]);
    let valid = ["--peer=10.0.0.1", "--quorum=2", "--min-replicas-to-write=1", "--witness"];
    let checked = parse_config(&valid).expect("valid flags");
    let config = checked.config;
    assert_eq!((config.quorum, config.min_replicas, config.witness), (2, 1, true));
    assert_eq!(checked.warnings, [""; 0]);
}

#[test]
fn members_are_names_with_an_optional_witness_mark() {
    let outside =
        |name: &str| Outside { host_name: Some(format!("{name}\n")), ..Outside::default() };
    let parse_on_host = |host: &str, flags: &[&str]| {
        config_from_flags(&outside(host), &[&["--peer=10.0.0.1", "--quorum=2"], flags].concat())
    };
    let list = "--members=Redis-1, redis-0,witness-0:witness,";
    let checked = parse_on_host("redis-0", &[list]).expect("valid flags");
    let config = checked.config;
    let names = config.members.iter().map(|member| (member.name.as_str(), member.witness));
    let expected = [("redis-0", false), ("redis-1", false), ("witness-0", true)];
    assert_eq!(names.collect::<Vec<_>>(), expected);
    assert_eq!((config.member_name.as_str(), checked.warnings), ("redis-0", vec![]));
    let named = parse_on_host("machine", &[list, "--member-name=REDIS-1"]).expect("valid flags");
    assert_eq!((named.config.member_name.as_str(), named.warnings), ("redis-1", vec![]));
    let unlisted = parse_on_host("redis-2", &[list]).expect("an unlisted node may follow");
    assert_text("unlisted_member", unlisted.warnings.concat());
    assert_eq!(
        parse_on_host("anything?", &[])
            .expect("without --members the name is not checked")
            .config
            .member_name,
        ""
    );
}

#[test]
fn invalid_members_are_refused_with_one_error() {
    let refused = |host: &str, flags: &[&str]| {
        let outside = Outside { host_name: Some(host.to_owned()), ..Outside::default() };
        let errors = config_from_flags(&outside, &[&["--peer=10.0.0.1"], flags].concat());
        let errors = errors.expect_err("invalid flags").0;
        assert_eq!(errors.len(), 1, "{errors:?}");
        errors[0].to_string()
    };
    let long = format!("--members={}", "x".repeat(65));
    let mut texts = Texts::new("invalid_members");
    for flags in [
        &["--members=a,b,A", "--quorum=2"][..],
        &["--members=a,b c", "--quorum=2"],
        &["--members=a,b:", "--quorum=2"],
        &["--members=a,b:standby", "--quorum=2"],
        &[&long, "--quorum=2"],
        &["--members=a,b,c,d", "--quorum=2"],
        &["--members=a,b,c"],
        &["--members=a,b,c", "--quorum=4"],
        &["--members=a:witness,b,c", "--quorum=2"],
        &["--members=a,b,c", "--quorum=2", "--witness"],
        &["--members=a,b,c", "--quorum=2", "--member-name=?"],
    ] {
        texts.add(flags.join(" "), refused("a", flags));
    }
    texts.add("no host name", refused("", &["--members=a,b,c", "--quorum=2"]));
    let many: Vec<String> = (0..65).map(|number| format!("n{number}")).collect();
    let many = format!("--members={}", many.join(","));
    texts.add("65 members", refused("n1", &[&many, "--quorum=33"]));
}

#[test]
fn sync_replicas_need_enough_members_with_a_redis() {
    let named = || Outside { host_name: Some("a".to_owned()), ..Outside::default() };
    let with =
        |flags: &[&str]| config_from_flags(&named(), &[&["--peer=10.0.0.1"], flags].concat());
    let list = ["--members=a,b,c,d:witness", "--quorum=3"];
    let config = with(&[&list[..], &["--sync-replicas=2"]].concat()).expect("valid flags").config;
    assert_eq!((config.sync_replicas, config.sync_preferred), (2, false));
    let mode = ["--sync-replicas=1", "--sync-mode=preferred"];
    assert!(with(&[&list[..], &mode].concat()).expect("valid flags").config.sync_preferred);
    assert_eq!(with(&[]).expect("valid flags").config.sync_replicas, 0);
    let reads = with(&[&list[..], &["--sync-replicas=1", "--sync-reads=on"]].concat());
    assert!(
        reads.expect("valid flags").config.sync_reads
            && !with(&[]).expect("valid flags").config.sync_reads
    );
    let direct = ["--sync-replicas=1", "--sentinel-port=26379", "--sentinel-announce=master"];
    let warnings = with(&[&list[..], &direct].concat()).expect("valid flags").warnings;
    let mut texts = Texts::new("invalid_sync_replicas");
    texts.add(direct.join(" "), warnings.concat());
    for flags in [
        &["--sync-replicas=1"][..],
        &["--sync-replicas=3", list[0], list[1]],
        &["--sync-replicas=-1"],
        &["--sync-mode=perhaps"],
        &["--sync-reads=perhaps"],
        &["--sync-reads=on", list[0], list[1]],
    ] {
        let errors = with(flags).expect_err("invalid flags").0;
        assert_eq!(errors.len(), 1, "{errors:?}");
        texts.add(flags.join(" "), &errors[0]);
    }
}

/// A pod on the network of its machine has the machine's host name.
#[test]
fn the_name_of_the_pod_is_preferred_to_the_host_name() {
    let parse_on_host = |host: &str, flags: &[&str]| {
        let outside = Outside { host_name: Some(host.to_owned()), ..Outside::default() };
        config_from_flags(&outside, &[&["--peer=10.0.0.1"], flags].concat())
    };
    let named = parse_on_host("machine", &["--pod-name=redis-0", "--machine-name=worker-3"]);
    let config = named.expect("valid flags").config;
    let place = (config.place.pod.as_str(), config.place.machine.as_str());
    assert_eq!((config.member_name.as_str(), place), ("redis-0", ("redis-0", "worker-3")));
    let long = format!("--pod-name={}", "x".repeat(100));
    assert_eq!(
        parse_on_host("cut-off", &[&long]).expect("valid flags").config.member_name,
        "cut-off"
    );
    for flag in ["--pod-name", "--machine-name"] {
        let message = parse_on_host("machine", &[&format!("{flag}=a b")])
            .expect_err("an invalid name")
            .to_string();
        assert_text("invalid_name", message.replace(flag, "[flag]"));
    }
}

/// Otherwise the view secret would allow more than viewing.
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
    let mut texts = Texts::new("invalid_view_secrets");
    for (case, secret) in [("no secret", None), ("the same", Some("the-view-secret-of-this-test"))]
    {
        texts.add(case, with(secret).expect_err(case));
    }
}
