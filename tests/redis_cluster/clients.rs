//! redis-py, ioredis and node-redis, with exactly the settings that the manual gives for a cluster.
//!
//! The network behaves as in Kubernetes: clients know only the name of a Service, and the address
//! of a pod that is gone drops all packets.

use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use hive_cluster::slots::SLOT_COUNT;
use hive_local::nodes::{HTTP_PORT, NodePart};
use hive_test_support::certificates::CertificateAuthority;
use hive_test_support::cluster::{Cluster, LIMIT, VOLUMES, options};
use hive_test_support::files::{TempDir, repo_root, temp_dir};
use hive_test_support::markdown::code_blocks;
use hive_test_support::namespaces::{isolate, replace_system_file, set_firewall_and_nat};
use hive_test_support::process::{ChildGuard, run_for_stdout};
use hive_test_support::{http, wait};
use rcgen::CertificateParams;

const PYTHON_PAGE: &str = include_str!("../../docs/connect/python.md");
const JAVASCRIPT_PAGE: &str = include_str!("../../docs/connect/javascript.md");
const LIBRARIES: [&str; 3] = ["redis-py", "ioredis", "node-redis"];
const SERVICE: &str = "redis-hive-cluster";
const POD_DOMAIN: &str = "redis-hive-cluster-peers.default.svc.cluster.local";
const PASSWORD: &str = "sesame";

/// The manual promises that a client writes again this long after the cluster takes writes.
const RECOVERY_LIMIT: Duration = Duration::from_secs(10);
/// The pause between two writes. No write waits for another, as in an application with many users.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// How long the replies to a series of writes may take once a client has recovered.
const REPLY_LIMIT: Duration = Duration::from_secs(1);
/// So many writes in a row reach every shard.
const SOME_WRITES: usize = 40;

fn script() -> PathBuf {
    repo_root().join("tests/redis_cluster/clients/run")
}

/// Joins the code blocks that follow a line such as `<!-- tested: LIBRARY hive cluster -->`.
fn documented_settings(page: &str, library: &str) -> String {
    let marker = format!("<!-- tested: {library} ");
    let is_for_cluster = |text: &&str| text.lines().next().is_some_and(|it| it.contains("cluster"));
    let sections = page.split(&marker).skip(1).filter(is_for_cluster);
    let code: String = sections.map(|section| code_blocks(section).remove(0).text).collect();
    assert!(!code.is_empty(), "the manual has settings for {library} with a cluster");
    code
}

/// A cluster with what Kubernetes adds: names, a Service, and a new address for each new pod.
struct Pods {
    cluster: Cluster,
    /// Holds the credentials, and the file that clients see as `/etc/hosts`.
    dir: TempDir,
    has_tls: bool,
    /// The addresses to which the Service leads.
    endpoints: Vec<Ipv4Addr>,
    /// The addresses that drop all packets.
    gone: Vec<Ipv4Addr>,
}

impl Pods {
    /// Three shards. With TLS, redirects name the pods, and the certificate has no addresses.
    fn formed(has_tls: bool) -> Option<Pods> {
        let (dir, mut options) = (temp_dir(), options(&[VOLUMES])?);
        let file = |variable: &str, name: &str, text: &str| {
            format!("{variable}={}", dir.write(name, text).display())
        };
        options.env.push(file("REDIS_PASSWORD_FILE", "password", PASSWORD));
        options.env.push(file("HIVE_REDIS_PASSWORD_FILE", "password", PASSWORD));
        if has_tls {
            let authority = CertificateAuthority::new("cluster");
            let names = CertificateParams::new([SERVICE.to_owned(), format!("*.{POD_DOMAIN}")]);
            let identity = authority.sign(names.expect("names"));
            options.redis_conf = "tls-auth-clients optional".to_owned();
            options.env.extend([
                file("HIVE_REDIS_CA", "ca.crt", &authority.pem),
                file("HIVE_REDIS_CERT", "tls.crt", &identity.cert),
                file("HIVE_REDIS_KEY", "tls.key", &identity.key),
                format!("HIVE_REDIS_TLS_SERVER_NAME={SERVICE}"),
                "HIVE_REDIS_TLS=true".to_owned(),
                "HIVE_HOSTNAME_TTL=0s".to_owned(),
            ]);
        }
        replace_system_file("/etc/hosts", &dir.write("hosts", ""));
        let cluster = Cluster::new(options);
        let mut pods = Pods { cluster, dir, has_tls, endpoints: Vec::new(), gone: Vec::new() };
        pods.start(&pods.cluster.all());
        pods.wait_until_complete(3);
        Some(pods)
    }

    fn update_network(&self) {
        let service = self.cluster.ip(254);
        let pods =
            self.cluster.nodes.iter().map(|it| format!("{} {}.{POD_DOMAIN}\n", it.ip, it.name));
        let hosts = format!("{service} {SERVICE}\n{}", pods.collect::<String>());
        // A mounted file cannot be replaced, and truncating it would hide all names for a moment.
        let mut file = OpenOptions::new().write(true).open(self.dir.join("hosts")).expect("a file");
        file.write_all(format!("{hosts:2047}\n").as_bytes()).expect("a write");

        // Each rule takes an equal share of the connections that earlier rules have left.
        let forward = self.endpoints.iter().enumerate().rev().map(|(index, ip)| {
            format!("ip daddr {service} numgen random mod {} 0 dnat to {ip}\n", index + 1)
        });
        let drop = self.gone.iter().map(|ip| format!("ip daddr {ip} drop\nip saddr {ip} drop\n"));
        set_firewall_and_nat(&drop.collect::<String>(), &forward.collect::<String>());
    }

    /// Starts these pods, and adds each to the Service when it is ready.
    fn start(&mut self, nodes: &[usize]) {
        self.cluster.update_peers();
        self.update_network();
        for &node in nodes {
            if self.has_tls {
                let pod = &mut self.cluster.nodes[node];
                pod.env = vec![format!("HIVE_ANNOUNCE_HOSTNAME={}.{POD_DOMAIN}", pod.name)];
            }
            self.cluster.start(node);
        }
        let mut unready = self.addresses(nodes);
        wait::within("the pods are ready", LIMIT, || {
            let is_ready = |ip: &Ipv4Addr| {
                let answer = http::get((*ip, HTTP_PORT).into(), "/readyz", wait::TIMEOUT);
                answer.is_ok_and(|(code, _)| code == 200)
            };
            while let Some(index) = unready.iter().position(is_ready) {
                self.endpoints.push(unready.remove(index));
                self.update_network();
            }
            unready.is_empty()
        });
    }

    fn addresses(&self, nodes: &[usize]) -> Vec<Ipv4Addr> {
        nodes.iter().map(|node| self.cluster.nodes[*node].ip).collect()
    }

    /// Deletes these pods at the same time.
    fn stop(&mut self, nodes: &[usize]) {
        let addresses = self.addresses(nodes);
        self.endpoints.retain(|ip| !addresses.contains(ip));
        self.update_network();
        for &node in nodes {
            self.cluster.nodes[node].processes(NodePart::Sidecar).for_each(|it| it.terminate());
        }
        for &node in nodes {
            let has_ended = || !self.cluster.nodes[node].is_running(NodePart::Sidecar);
            wait::within("the sidecar ends", LIMIT, has_ended);
            self.cluster.stop(node);
            self.gone.push(self.cluster.nodes[node].ip);
            self.update_network();
        }
    }

    /// Lets the machines of these pods die. No connection is reset, and the Service keeps the pods.
    fn cut_power(&mut self, nodes: &[usize]) {
        self.gone.extend(self.addresses(nodes));
        self.update_network();
        self.cluster.kill(nodes);
    }

    fn start_at_new_addresses(&mut self, nodes: &[usize]) {
        self.endpoints.retain(|ip| !self.gone.contains(ip));
        nodes.iter().for_each(|node| self.cluster.move_to_new_address(*node));
        self.start(nodes);
    }

    /// Replaces all pods, one of each shard at a time.
    fn roll_out(&mut self) {
        let size = usize::from(self.cluster.options.nodes_per_shard);
        for member in (0..size).rev() {
            let nodes: Vec<_> = self.cluster.all().into_iter().skip(member).step_by(size).collect();
            self.stop(&nodes);
            self.start_at_new_addresses(&nodes);
        }
    }

    fn grow_and_shrink(&mut self) {
        let size = self.cluster.nodes.len();
        self.cluster.add_shard(3);
        let added = self.cluster.all().split_off(size);
        self.cluster.set_shards(4).expect("a file");
        self.start(&added);
        self.wait_until_complete(4);
        self.cluster.set_shards(3).expect("a file");
        self.wait_until_complete(3);
        self.stop(&added);
        self.cluster.nodes.truncate(size);
    }

    /// Asks only the sidecars: the client of the harness needs addresses in the certificate.
    fn wait_until_complete(&mut self, shards: u16) {
        let mut left = u16::MAX;
        while left > 0 {
            let status = self.cluster.wait_for("the cluster is healthy, and slots move", |it| {
                it.wanted_shards == shards && it.is_healthy() && it.misplaced_slots < left
            });
            left = status.misplaced_slots;
        }
    }

    /// Waits until all slots take writes and this shard has a master other than `previous`.
    fn wait_for_master(&mut self, shard: usize, previous: Option<usize>) -> usize {
        let names: Vec<_> = self.cluster.nodes.iter().map(|it| it.name.clone()).collect();
        wait::within("the shard has the expected master", LIMIT, || {
            let status = self.cluster.status().filter(|it| it.writable_slots == SLOT_COUNT)?;
            let master = status.shards[shard].master()?;
            names.iter().position(|name| *name == master.name).filter(|it| Some(*it) != previous)
        })
    }
}

/// A process with the settings of one library.
struct Application {
    library: &'static str,
    process: ChildGuard,
    replies: Receiver<String>,
    /// The reply to the last command for each key.
    results: HashMap<String, String>,
    next_key: usize,
    dir: TempDir,
}

impl Application {
    fn start(library: &'static str, pods: &Pods) -> Application {
        let (page, name) = match library {
            "redis-py" => (PYTHON_PAGE, "client.py"),
            _ => (JAVASCRIPT_PAGE, "client.mjs"),
        };
        let (dir, code) = (temp_dir(), documented_settings(page, library));
        let lines = code.lines().filter(|it| pods.has_tls || !it.ends_with("only with TLS"));
        let settings = dir.write(name, lines.map(|it| format!("{it}\n")).collect::<String>());
        if pods.has_tls {
            std::fs::copy(pods.dir.join("ca.crt"), dir.join("ca.crt")).expect("a file");
        }
        let mut command = Command::new(script());
        command.arg(settings).env("REDIS_PASSWORD", PASSWORD);
        command.stderr(File::create(dir.join("log")).expect("a file"));
        let mut process = ChildGuard::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let output = BufReader::new(process.stdout.take().expect("the output is piped"));
        let (sender, replies) = mpsc::channel();
        thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|it| sender.send(it))
        });
        Application { library, process, replies, results: HashMap::new(), next_key: 0, dir }
    }

    fn send(&mut self, command: &str, key: &str) {
        self.results.remove(key);
        let input = self.process.stdin.as_mut().expect("the input is piped");
        // If the process has ended, the missing reply fails the test and shows the log.
        let _ = writeln!(input, "{command} {key}");
    }

    /// Starts to write a new key, and returns it.
    fn write(&mut self) -> String {
        self.next_key += 1;
        let key = format!("{}-{}", self.library, self.next_key);
        self.send("set", &key);
        thread::sleep(WRITE_INTERVAL);
        key
    }

    fn write_to_every_shard(&mut self) -> Vec<String> {
        (0..SOME_WRITES).map(|_| self.write()).collect()
    }

    fn wait_for_replies(&mut self, keys: &[String], limit: Duration) -> Result<(), String> {
        let deadline = Instant::now() + limit;
        for key in keys {
            while !self.results.contains_key(key) {
                let left = deadline.saturating_duration_since(Instant::now());
                let line = self.replies.recv_timeout(left).map_err(|_| format!("{key} hangs"))?;
                let (key, result) = line.split_once(' ').unwrap_or((&line, ""));
                self.results.insert(key.to_owned(), result.to_owned());
            }
        }
        Ok(())
    }

    fn wait_for_success(&mut self, keys: &[String], limit: Duration) -> Result<(), String> {
        self.wait_for_replies(keys, limit)?;
        let failed = keys.iter().find(|key| self.results[*key] != "ok");
        failed.map_or(Ok(()), |key| Err(format!("{key} {}", self.results[key])))
    }

    /// No write has failed, further writes succeed, and no key is lost.
    fn check_undisturbed(&mut self, mut keys: Vec<String>) -> Result<(), String> {
        keys.extend(self.write_to_every_shard());
        self.wait_for_success(&keys, wait::TIMEOUT)?;
        keys.chunks(SOME_WRITES).try_for_each(|keys| {
            keys.iter().for_each(|key| self.send("exists", key));
            self.wait_for_success(keys, wait::TIMEOUT)
        })
    }

    /// A busy machine may need longer to load a library than a write may take.
    fn check_start(&mut self, keys: Vec<String>) -> Result<(), String> {
        self.wait_for_success(&["start".to_owned()], LIMIT)?;
        self.check_lone_write(keys)
    }

    /// A write finds its master without the help of other commands, and further writes succeed.
    fn check_lone_write(&mut self, mut keys: Vec<String>) -> Result<(), String> {
        keys.push(self.write());
        self.wait_for_success(&keys, wait::TIMEOUT)?;
        self.check_undisturbed(keys)
    }

    /// Writes succeed again in time. Earlier writes may have failed, but must not hang.
    fn check_recovery(&mut self, keys: Vec<String>) -> Result<(), String> {
        wait::try_within("writes succeed", RECOVERY_LIMIT, || {
            let series = self.write_to_every_shard();
            self.wait_for_success(&series, REPLY_LIMIT)
        })?;
        self.wait_for_replies(&keys, wait::TIMEOUT)
    }

    fn describe_failure(&self, error: &str) -> String {
        let log = std::fs::read_to_string(self.dir.join("log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        format!("{}: {error}\n{}", self.library, lines[lines.len().saturating_sub(20)..].join("\n"))
    }
}

/// Lets all applications write during an event, and then checks each with the keys that it wrote.
fn write_during(
    name: &str,
    applications: &mut [Application],
    check: fn(&mut Application, Vec<String>) -> Result<(), String>,
    event: impl FnOnce(),
) {
    println!("{name}");
    let failures: Vec<String> = thread::scope(|scope| {
        let writers = applications.iter_mut().map(|application| {
            // The channel closes when the event ends or panics.
            let (sender, event_end) = mpsc::channel::<()>();
            let writer = scope.spawn(move || {
                let is_open = || event_end.try_recv() == Err(mpsc::TryRecvError::Empty);
                let keys = std::iter::from_fn(|| is_open().then(|| application.write())).collect();
                check(application, keys).map_err(|error| application.describe_failure(&error))
            });
            (sender, writer)
        });
        let (senders, writers): (Vec<_>, Vec<_>) = writers.unzip();
        event();
        drop(senders);
        writers.into_iter().filter_map(|it| it.join().expect("no panic").err()).collect()
    });
    assert!(failures.is_empty(), "{name}:\n{}", failures.join("\n"));
}

fn clients_survive_every_event(has_tls: bool) {
    // This comes first, because the network of the test cannot reach a registry.
    run_for_stdout(Command::new(script()).arg("install"), b"");
    if !isolate() {
        return;
    }
    let Some(mut pods) = Pods::formed(has_tls) else { return };
    let applications = &mut LIBRARIES.map(|library| Application::start(library, &pods));
    let (undisturbed, recovery) = (Application::check_undisturbed, Application::check_recovery);
    write_during("the start", applications, Application::check_start, || {});

    pods.roll_out();
    write_during("after a rollout while idle", applications, Application::check_lone_write, || {});
    if pods.cluster.can_resize() {
        write_during("a resize", applications, undisturbed, || pods.grow_and_shrink());
    }
    write_during("a rollout", applications, undisturbed, || pods.roll_out());

    let master = pods.wait_for_master(0, None);
    write_during("a dead machine", applications, recovery, || {
        pods.cut_power(&[master]);
        pods.wait_for_master(0, Some(master));
    });
    pods.start_at_new_addresses(&[master]);
    pods.wait_until_complete(3);

    let previous = pods.wait_for_master(1, None);
    let (code, output) = pods.cluster.run(0, &["switchover", "--shard", "1"]);
    assert_eq!(code, 0, "{output}");
    let master = pods.wait_for_master(1, Some(previous));
    pods.cut_power(&[master]);
    write_during("a dead master that no client knew yet", applications, recovery, || {
        pods.wait_for_master(1, Some(master));
    });
    pods.start_at_new_addresses(&[master]);
    pods.wait_until_complete(3);

    write_during("new addresses for all pods", applications, recovery, || {
        let all = pods.cluster.all();
        pods.cut_power(&all);
        pods.start_at_new_addresses(&all);
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn with_addresses_clients_survive_every_event() {
    clients_survive_every_event(false);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn with_names_and_tls_clients_survive_every_event() {
    clients_survive_every_event(true);
}
