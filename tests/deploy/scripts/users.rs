//! The commands in docs/connect/users.md, the files that the chart makes of them, and the users that
//! `start-redis.sh` and a node then give to Redis.

use std::path::Path;
use std::process::{Command, Stdio};

use hive_redis::RedisSettings;
use hive_redis::client::RedisAccess;
use hive_test_support::files::{TempDir, temp_dir};
use hive_test_support::markdown::code_blocks;
use hive_test_support::prerequisites::find_tool;
use hive_test_support::process::{ChildGuard, run_for_stdout};
use hive_test_support::redis_server::{send, unused_address};
use hive_test_support::servers::{find_redis, tested_servers};
use hive_test_support::settings::redis_settings;
use hive_test_support::wait;
use serde_json::Value;

use super::path_with;
use crate::checkout::read_file;
use crate::helm::{KUBE_VERSION, chart_dir, chart_objects, newest_helm, try_render_chart};
use crate::objects::{as_slice, config_map, container_env, containers, parse_yaml, workloads};

const HIVE_PASSWORD: &str = "of the hive";

/// The files of a pod, and its Redis.
struct Pod {
    // Fields are dropped in order, and the server must end before its files are removed.
    redis: Option<ChildGuard>,
    dir: TempDir,
    addr: hive_election::RedisAddr,
}

impl Pod {
    fn new(server: &Path) -> Pod {
        let (dir, addr) = (temp_dir(), unused_address());
        for folder in ["bin", "conf", "data", "passwords"] {
            std::fs::create_dir_all(dir.join(folder)).expect("a folder");
        }
        std::os::unix::fs::symlink(server, dir.join("bin/redis-server")).expect("a link");
        dir.write("conf/redis.conf", format!("bind {}\nport {}\n", addr.ip, addr.port));
        dir.write("redis-password", HIVE_PASSWORD);
        Pod { redis: None, dir, addr }
    }

    /// Runs the start script, which writes the login of the exporter to `login.json`.
    fn restart_redis(&mut self) {
        self.redis = None;
        let mut script = Command::new("/bin/sh");
        script
            .arg(chart_dir().join("files/start-redis.sh"))
            .env("PATH", path_with(&self.dir.join("bin")))
            .env("REDIS_CONF_DIR", self.dir.join("conf"))
            .env("REDIS_DATA", self.dir.join("data"))
            .env("REDIS_PASSWORD_FILE", self.dir.join("redis-password"))
            .env("HIVE_REDIS_USERNAME", "hive")
            .env("REDIS_EXPORTER_LOGIN_FILE", self.dir.join("login.json"))
            .stdout(Stdio::null());
        self.redis = Some(ChildGuard::spawn(&mut script));
        wait::until("Redis runs", || self.log_in("default", HIVE_PASSWORD));
    }

    fn log_in(&self, user: &str, password: &str) -> Option<redis::Connection> {
        let client = redis::Client::open((self.addr.ip.to_string(), self.addr.port)).ok()?;
        let mut connection = client.get_connection().ok()?;
        send(&mut connection, &["AUTH", user, password]).ok().map(|_| connection)
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.dir.join(file)).expect(file)
    }

    /// Writes the keys of the Secret in this file into the folder `passwords`.
    fn mount_secret(&self, file: &str) {
        let secret = parse_yaml(&self.read(file)).expect("PyYAML is installed").remove(0);
        let name = secret["metadata"]["name"].as_str().expect("a name");
        std::fs::create_dir_all(self.dir.join("passwords").join(name)).expect("a folder");
        for (key, value) in secret["data"].as_object().expect("keys") {
            let encoded = value.as_str().expect("base64").as_bytes();
            let text = run_for_stdout(Command::new("base64").arg("-d"), encoded);
            self.dir.write(&format!("passwords/{name}/{key}"), text);
        }
    }
}

fn container<'a>(objects: &'a [Value], name: &str) -> &'a Value {
    let found = workloads(objects).flat_map(containers).find(|it| it["name"] == name);
    found.expect("the container exists")
}

#[tokio::test]
async fn two_applications_get_their_own_users_as_documented() {
    let (Some(helm), Some(kubectl)) = (newest_helm(), find_tool("kubectl-1.34")) else { return };
    let Some(server) = find_redis() else { return };
    let mut pod = Pod::new(&server);
    std::os::unix::fs::symlink(kubectl, pod.dir.join("bin/kubectl")).expect("a link");
    let page = read_file("docs/connect/users.md");
    let blocks = code_blocks(&page).into_iter().filter(|block| block.info == "sh run");
    let commands: String = blocks.map(|block| block.text).collect();
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-s"]).current_dir(&pod.dir);
    bash.env("PATH", path_with(&pod.dir.join("bin"))).env("KUBECONFIG", "/dev/null");
    run_for_stdout(&mut bash, commands.as_bytes());

    let objects = chart_objects(&helm, &pod.read("my-users.yaml"), KUBE_VERSION);
    let users = config_map(&objects, "redis-hive-users")["users.acl"].as_str().expect("the file");
    let mounted = pod.dir.join("passwords").display().to_string();
    pod.dir.write("users.acl", users.replace("/etc/redis-hive-passwords", &mounted));
    pod.mount_secret("users-secret.yaml");
    pod.restart_redis();
    let (inputs, _reports) = tokio::sync::mpsc::channel(1024);
    let settings = RedisSettings {
        access: RedisAccess::fixed(Some("hive".into()), Some(HIVE_PASSWORD.into())),
        users_file: Some(pod.dir.join("users.acl")),
        ..redis_settings(pod.addr)
    };
    let _node = hive_redis::start(settings, inputs);
    let mut admin = pod.log_in("default", HIVE_PASSWORD).expect("a login");
    send(&mut admin, &["REPLICAOF", "NO", "ONE"]).expect("Redis is promoted");
    for (user, other) in [("shop", "mail"), ("mail", "shop")] {
        let password = pod.read(&format!("{user}-password"));
        let mut client = wait::until_async(user, async || pod.log_in(user, &password)).await;
        assert!(send(&mut client, &["SET", &format!("{user}:1"), "1"]).is_ok());
        assert!(send(&mut client, &["GET", &format!("{other}:1")]).is_err());
        assert!(send(&mut client, &["FLUSHALL"]).is_err());
        assert!(pod.log_in(other, &password).is_none());
    }
    pod.mount_secret("patch.yaml");
    let new = pod.read("new-shop-password");
    wait::until_async("the new password works", async || pod.log_in("shop", &new)).await;
    assert!(pod.log_in("shop", &pod.read("shop-password")).is_some());
}

#[test]
fn only_another_secret_replaces_the_pods() {
    let Some(helm) = newest_helm() else { return };
    let pod_of = |users: &str| {
        let objects = chart_objects(&helm, &format!("users: {{{users}}}"), KUBE_VERSION);
        let file = config_map(&objects, "redis-hive-users")["users.acl"].as_str().expect("a file");
        let mounts = as_slice(&container(&objects, "hive")["volumeMounts"]);
        for path in file.split_whitespace().filter_map(|it| it.strip_prefix("password-file=")) {
            let folder = path.rsplit_once('/').expect("a folder").0;
            assert!(mounts.iter().any(|mount| mount["mountPath"] == folder), "{path}");
        }
        workloads(&objects).next().expect("the data pods")["spec"]["template"].clone()
    };
    let first = pod_of("a: {rules: +get}");
    assert_eq!(first, pod_of("a: null, b: {rules: \"+get\\n~*\"}, c: {rules: +set, key: d}"));
    assert_ne!(first, pod_of("a: {rules: +get, secret: '{{ .Release.Name }}-a'}"));
}

#[test]
fn a_comment_in_the_rules_hides_no_later_rule() {
    let Some(helm) = newest_helm() else { return };
    let values =
        r##"users: {a: {rules: "# No reset\n~* +@all # All,\r\n#\n-flushall ## but this"}}"##;
    let objects = chart_objects(&helm, values, KUBE_VERSION);
    let file = config_map(&objects, "redis-hive-users")["users.acl"].as_str().expect("a file");
    assert!(file.trim_end().ends_with("/a ~* +@all -flushall"), "{file}");
}

#[test]
fn users_that_would_be_lost_or_have_no_effect_are_refused() {
    let Some(helm) = newest_helm() else { return };
    let one = "users: {a: {rules: +get}}";
    for (values, expected) in [
        ("users: {default: {rules: +get}}", "users.default"),
        ("users: {a: {rule: +get}}", "rule"),
        ("users: {a: {rules: 'on NOPASS +get'}}", "users.a.rules: `nopass`"),
        ("users: {a: {rules: 'reset +get'}}", "users.a.rules: `reset`"),
        (&format!("{one}\nauth: {{username: a}}"), "users.a"),
        (&format!("{one}\nauth: {{enabled: false}}"), "auth.enabled"),
        (&format!("{one}\nredis: {{config: 'user old on nopass'}}"), "user old"),
    ] {
        let error = try_render_chart(&helm, values, KUBE_VERSION).expect_err(values);
        assert!(error.contains(expected), "{values}: {error}");
    }
}

/// The exporter reads its file only at its start, so the password must outlive a restart of Redis.
#[test]
fn the_exporter_gets_a_login_that_only_reads() {
    let Some(helm) = newest_helm() else { return };
    let objects = chart_objects(&helm, "exporter: {enabled: true}", KUBE_VERSION);
    let [redis, exporter] =
        ["redis", "exporter"].map(|name| container_env(&objects, container(&objects, name)));
    assert_eq!(redis["REDIS_EXPORTER_LOGIN_FILE"], exporter["REDIS_PASSWORD_FILE"]);
    let user = &exporter["REDIS_USER"];
    let target = exporter["REDIS_ADDR"].replace("://", &format!("://{user}@"));
    for (name, server) in tested_servers() {
        let mut pod = Pod::new(&server);
        pod.restart_redis();
        let passwords: Value = serde_json::from_str(&pod.read("login.json")).expect("JSON");
        pod.restart_redis();
        let password = passwords[&target].as_str().expect("the password of the target");
        let mut client = pod.log_in(user, password).expect(name);
        for command in ["INFO all", "CONFIG GET *", "LATENCY LATEST"] {
            let reply = send(&mut client, &command.split(' ').collect::<Vec<_>>());
            assert!(reply.is_ok(), "{name}: {command}: {reply:?}");
        }
        let unknown = send(&mut client, &["EVALSHA", &"0".repeat(40), "0"]);
        let code = unknown.as_ref().err().and_then(|error| error.code());
        // Redis checks the rights first, and then refuses because of the boot fence.
        assert!(matches!(code, Some("MASTERDOWN" | "NOSCRIPT")), "{name}: {unknown:?}");
        let refused = send(&mut client, &["CONFIG", "SET", "maxmemory", "1"]);
        assert!(refused.is_err_and(|error| error.code() == Some("NOPERM")), "{name}");
    }
}
