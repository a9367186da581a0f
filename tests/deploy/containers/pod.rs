//! Runs a rendered pod with podman, as a kubelet would. A field that this file cannot translate
//! fails the test, so that no part of the manifest is ignored silently.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hive_test_support::process::combined_output;
use hive_test_support::{http, wait};
use serde_json::Value;

use super::network::pod_network_flags;
use super::podman::{CGROUP, ContainerEngine};
use crate::objects::{as_slice, config_map, container_env, expect_str};

pub struct PodTemplate<'a> {
    /// All rendered objects.
    pub objects: &'a [Value],
    /// The Deployment.
    pub workload: &'a Value,
    /// The Secret's `stringData`.
    pub secret: &'a Value,
}

impl PodTemplate<'_> {
    fn spec(&self) -> &Value {
        &self.workload["spec"]["template"]["spec"]
    }

    /// The native sidecars, in the order in which they start.
    fn native_sidecars(&self) -> &[Value] {
        let found = as_slice(&self.spec()["initContainers"]);
        assert!(found.iter().all(|c| c["restartPolicy"] == "Always"), "only native sidecars");
        found
    }

    fn main_containers(&self) -> &[Value] {
        as_slice(&self.spec()["containers"])
    }

    fn all_containers(&self) -> impl Iterator<Item = &Value> {
        self.native_sidecars().iter().chain(self.main_containers())
    }

    fn find_container(&self, container: &str) -> &Value {
        let found = self.all_containers().find(|c| c["name"] == container);
        found.unwrap_or_else(|| panic!("no container {container}"))
    }

    pub fn image(&self, container: &str) -> &str {
        expect_str(&self.find_container(container)["image"])
    }

    /// The memory limit of a container.
    pub fn memory_bytes(&self, container: &str) -> u64 {
        parse_quantity(expect_str(&self.find_container(container)["resources"]["limits"]["memory"]))
    }

    /// The number of a named container port.
    pub fn port(&self, name: &str) -> u16 {
        let mut ports = self.all_containers().flat_map(|container| as_slice(&container["ports"]));
        let port = ports.find(|port| port["name"] == name);
        let number = port.unwrap_or_else(|| panic!("no port {name}"))["containerPort"].as_u64();
        u16::try_from(number.expect("a number")).expect("a port")
    }
}

pub struct Pod<'a> {
    engine: &'a ContainerEngine,
    template: &'a PodTemplate<'a>,
    name: String,
    pub ip: Ipv4Addr,
}

impl<'a> Pod<'a> {
    /// Creates the pod's network and volumes, but none of its containers.
    pub fn create(
        engine: &'a ContainerEngine,
        template: &'a PodTemplate<'a>,
        name: &str,
    ) -> Pod<'a> {
        let spec = template.spec();
        assert!(
            spec["hostNetwork"].is_null() && spec["dnsPolicy"].is_null(),
            "only the default network is translated"
        );
        let mut create = vec!["pod".to_owned(), "create".into(), format!("--name={name}")];
        create.extend(["--share=net,ipc,uts".to_owned(), format!("--hostname={name}")]);
        create.push(format!("--cgroup-parent={CGROUP}"));
        create.extend(pod_network_flags());
        engine.podman(&create);
        engine.podman(&["pod", "start", name]);
        let infra = engine.podman(&["pod", "inspect", "--format={{.InfraContainerID}}", name]);
        let address = "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let ip = engine.podman(&["inspect", address, &infra]).parse().expect("an address");
        let pod = Pod { engine, template, name: name.to_owned(), ip };
        as_slice(&spec["volumes"]).iter().for_each(|volume| pod.populate_volume(volume));
        pod
    }

    /// Starts each native sidecar and waits for its startup probe, then starts the main containers.
    pub fn start(&self) {
        for container in self.template.native_sidecars() {
            self.start_container(container);
            self.await_startup(container);
        }
        self.template
            .main_containers()
            .iter()
            .for_each(|container| self.start_container(container));
    }

    /// Whether all readiness probes succeed now.
    pub fn is_ready(&self) -> bool {
        let mut probes =
            self.template.all_containers().map(|container| &container["readinessProbe"]);
        probes.all(|probe| probe.is_null() || self.probe(probe))
    }

    /// `/status` of redis-hive, if it answers.
    pub fn status(&self) -> Option<Value> {
        let at = (self.ip, self.template.port("http")).into();
        let (code, body) = http::get(at, "/status", Duration::from_secs(1)).ok()?;
        (code == 200).then(|| serde_json::from_str(&body).expect("JSON"))
    }

    /// Stops the pod as the kubelet does: all main containers at once, then the native sidecars in
    /// reverse order, all within the grace period. Returns how long that took.
    ///
    /// Panics unless Redis has ended last.
    pub fn terminate(&self) -> Duration {
        let grace = self.template.spec()["terminationGracePeriodSeconds"].as_u64();
        let grace = Duration::from_secs(grace.expect("a grace period"));
        let started = Instant::now();
        std::thread::scope(|scope| {
            for container in self.template.main_containers() {
                scope.spawn(move || self.stop_container(container, grace));
            }
        });
        for container in self.template.native_sidecars().iter().rev() {
            self.stop_container(container, grace.saturating_sub(started.elapsed()));
        }
        let [redis, hive] = ["redis", "hive"].map(|container| self.ended_at(container));
        assert!(redis > hive, "{}: Redis ended {} ns before redis-hive", self.ip, hive - redis);
        self.remove();
        started.elapsed()
    }

    /// Runs the preStop of a container, then stops it.
    fn stop_container(&self, container: &Value, grace: Duration) {
        let (name, started) = (self.container_name(container), Instant::now());
        let lifecycle = &container["lifecycle"];
        if !lifecycle.is_null() {
            let command = as_slice(&lifecycle["preStop"]["exec"]["command"]);
            assert!(!command.is_empty(), "{lifecycle} is not translated");
            let exec = ["exec", &name].into_iter().chain(command.iter().map(expect_str));
            self.engine.podman(&exec.collect::<Vec<_>>());
        }
        let remaining = grace.saturating_sub(started.elapsed()).as_secs();
        self.engine.podman(&["stop", &format!("--time={remaining}"), &name]);
    }

    /// Kills and removes the pod, like a deletion without a grace period.
    pub fn remove(&self) {
        self.engine.podman(&["pod", "rm", "--force", "--time=0", &self.name]);
    }

    /// The id of a container's first process.
    pub fn pid(&self, container: &str) -> u32 {
        let name = format!("{}-{container}", self.name);
        self.engine.podman(&["inspect", "--format={{.State.Pid}}", &name]).parse().expect("a pid")
    }

    /// When a container ended, in nanoseconds since 1970.
    fn ended_at(&self, container: &str) -> i128 {
        let name = format!("{}-{container}", self.name);
        let at = self.engine.podman(&["inspect", "--format={{.State.FinishedAt.UnixNano}}", &name]);
        at.parse().expect("a number")
    }

    /// The ends of the containers' logs, for the message of a failed test.
    pub fn log(&self) -> String {
        let names = self.template.all_containers().map(|container| self.container_name(container));
        let logs = names.map(|name| {
            let output = self.engine.command("podman").args(["logs", "--tail=40", &name]).output();
            format!("---- {name}\n{}", combined_output(&output.expect("podman runs")))
        });
        logs.collect()
    }

    fn container_name(&self, container: &Value) -> String {
        format!("{}-{}", self.name, expect_str(&container["name"]))
    }

    fn start_container(&self, container: &Value) {
        let name = self.container_name(container);
        let mut create = vec!["create".to_owned(), format!("--pod={}", self.name)];
        create.extend([format!("--name={name}"), "--pull=never".into()]);
        create.extend(self.security_flags(container));
        let limit = expect_str(&container["resources"]["limits"]["memory"]);
        create.push(format!("--memory={}", parse_quantity(limit)));
        create.extend(self.environment(container).iter().map(|(k, v)| format!("--env={k}={v}")));
        create.extend(
            as_slice(&container["volumeMounts"]).iter().map(|mount| self.mount_flag(mount)),
        );
        if container["command"].is_array() {
            create.push(format!("--entrypoint={}", container["command"]));
        }
        create.push(expect_str(&container["image"]).to_owned());
        create.extend(as_slice(&container["args"]).iter().map(|arg| expect_str(arg).to_owned()));
        self.engine.podman(&create);
        self.engine.podman(&["start", &name]);
    }

    /// The security context of the pod and of the container, as flags.
    fn security_flags(&self, container: &Value) -> Vec<String> {
        let (pod_context, container_context) =
            (&self.template.spec()["securityContext"], &container["securityContext"]);
        let known = ["runAsNonRoot", "runAsUser", "runAsGroup", "fsGroup", "fsGroupChangePolicy"];
        assert_known_keys(pod_context, &[known.as_slice(), &["seccompProfile"]].concat());
        assert_known_keys(
            container_context,
            &["allowPrivilegeEscalation", "readOnlyRootFilesystem", "capabilities"],
        );
        // podman's default seccomp profile corresponds to `RuntimeDefault`.
        assert_eq!(pod_context["seccompProfile"]["type"], "RuntimeDefault");
        let mut flags = vec![
            format!("--user={}:{}", pod_context["runAsUser"], pod_context["runAsGroup"]),
            format!("--group-add={}", pod_context["fsGroup"]),
            format!("--read-only={}", container_context["readOnlyRootFilesystem"]),
            "--read-only-tmpfs=false".to_owned(),
        ];
        if container_context["allowPrivilegeEscalation"] == false {
            flags.push("--security-opt=no-new-privileges".to_owned());
        }
        let dropped = as_slice(&container_context["capabilities"]["drop"]).iter();
        flags.extend(dropped.map(|name| format!("--cap-drop={}", expect_str(name))));
        flags
    }

    fn environment(&self, container: &Value) -> BTreeMap<String, String> {
        let mut found = container_env(self.template.objects, container);
        for variable in
            as_slice(&container["env"]).iter().filter(|variable| variable["value"].is_null())
        {
            found.insert(
                expect_str(&variable["name"]).to_owned(),
                self.resolve_value_from(&variable["valueFrom"]),
            );
        }
        found
    }

    /// Resolves a `valueFrom` of the downward API.
    fn resolve_value_from(&self, from: &Value) -> String {
        assert_known_keys(from, &["fieldRef", "resourceFieldRef"]);
        let resource = &from["resourceFieldRef"];
        if resource.is_null() {
            return match expect_str(&from["fieldRef"]["fieldPath"]) {
                "status.podIP" => self.ip.to_string(),
                "metadata.name" => self.name.clone(),
                "metadata.namespace" => "default".to_owned(),
                "spec.nodeName" => "worker".to_owned(),
                other => panic!("no pod here has {other}"),
            };
        }
        assert_known_keys(resource, &["containerName", "resource", "divisor"]);
        assert_eq!(resource["resource"], "limits.memory");
        self.template.memory_bytes(expect_str(&resource["containerName"])).to_string()
    }

    fn volume_path(&self, name: &str) -> PathBuf {
        self.engine.dir().join("volumes").join(&self.name).join(name)
    }

    fn mount_flag(&self, mount: &Value) -> String {
        assert_known_keys(mount, &["name", "mountPath", "readOnly"]);
        let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
        let from = self.volume_path(expect_str(&mount["name"]));
        format!("--volume={}:{}:{mode}", from.display(), expect_str(&mount["mountPath"]))
    }

    /// Creates a volume as the kubelet does, owned by the group `fsGroup`.
    fn populate_volume(&self, volume: &Value) {
        let folder = self.volume_path(expect_str(&volume["name"]));
        std::fs::create_dir_all(&folder).expect("a folder");
        let group = self.template.spec()["securityContext"]["fsGroup"].as_u64().expect("a group");
        let group = u32::try_from(group).expect("a group");
        chown(&folder, None, Some(group)).expect("the test runs as root");
        let mode = if volume["emptyDir"].is_object() { 0o2777 } else { 0o2755 };
        std::fs::set_permissions(&folder, PermissionsExt::from_mode(mode))
            .expect("the test runs as root");
        for (name, content, mode) in self.volume_files(volume) {
            let path = folder.join(name);
            std::fs::write(&path, content).expect("a file");
            chown(&path, None, Some(group)).expect("the test runs as root");
            std::fs::set_permissions(&path, PermissionsExt::from_mode(mode))
                .expect("the test runs as root");
        }
    }

    /// Name, content and mode of the files of a volume.
    fn volume_files<'v>(&'v self, volume: &'v Value) -> Vec<(&'v str, &'v str, u32)> {
        assert_known_keys(volume, &["name", "emptyDir", "configMap", "secret"]);
        let mode = |source: &Value| {
            u32::try_from(source["defaultMode"].as_u64().expect("a mode")).expect("a mode")
        };
        if volume["configMap"].is_object() {
            let source = &volume["configMap"];
            let data = config_map(self.template.objects, expect_str(&source["name"]));
            let files = data.as_object().expect("data").iter();
            return files
                .map(|(name, content)| (name.as_str(), expect_str(content), mode(source)))
                .collect();
        }
        let source = &volume["secret"];
        let items = as_slice(&source["items"]).iter();
        let content = |item: &Value| expect_str(&self.template.secret[expect_str(&item["key"])]);
        items.map(|item| (expect_str(&item["path"]), content(item), mode(source))).collect()
    }

    /// Waits for the startup probe. Its own limit is longer, for a volume that is still in use.
    fn await_startup(&self, container: &Value) {
        let (probe, limit) = (&container["startupProbe"], Duration::from_secs(60));
        let description = format!("{} starts", container["name"]);
        let started = wait::try_within(&description, limit, || self.probe(probe));
        started.unwrap_or_else(|message| panic!("{message}\n{}", self.log()));
    }

    /// Runs a probe once.
    fn probe(&self, probe: &Value) -> bool {
        let limit = Duration::from_secs(probe["timeoutSeconds"].as_u64().unwrap_or(1));
        let at = |action: &Value| (self.ip, self.template.port(expect_str(&action["port"]))).into();
        if probe["tcpSocket"].is_object() {
            return TcpStream::connect_timeout(&at(&probe["tcpSocket"]), limit).is_ok();
        }
        let action = &probe["httpGet"];
        let response = http::get(at(action), expect_str(&action["path"]), limit);
        response.is_ok_and(|(code, _)| (200..400).contains(&code))
    }
}

/// Fails the test if the object has a key that this file does not translate.
#[track_caller]
fn assert_known_keys(value: &Value, known: &[&str]) {
    for key in value.as_object().into_iter().flatten().map(|(key, _)| key.as_str()) {
        assert!(known.contains(&key), "{key} is not translated");
    }
}

/// Parses a memory quantity of Kubernetes into bytes.
fn parse_quantity(quantity: &str) -> u64 {
    let units = [("Gi", 1 << 30), ("Mi", 1 << 20), ("Ki", 1 << 10), ("", 1)];
    let split = units.iter().find_map(|(unit, size)| Some((quantity.strip_suffix(unit)?, size)));
    let (number, size) = split.expect("the empty unit always matches");
    number.parse::<u64>().expect("a number") * size
}

/// The restrictions of a process: the fields of `/proc/PID/status`, the mount options of its root
/// file system as `root`, and its memory limit in bytes as `memory`.
pub fn confinement(pid: u32) -> BTreeMap<String, String> {
    let read = |file: &str| {
        std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join(file))
            .expect("the process runs")
    };
    let status = read("status");
    let lines = status.lines().filter_map(|line| line.split_once(':'));
    let mut found: BTreeMap<String, String> =
        lines.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect();
    let mounts = read("mounts");
    let root = mounts.lines().find(|line| line.split(' ').nth(1) == Some("/")).expect("a root");
    found.insert("root".to_owned(), root.split(' ').nth(3).expect("options").to_owned());
    found.insert("memory".to_owned(), memory_limit(&read("cgroup")));
    found
}

/// Reads the limit for the contents of `/proc/PID/cgroup`, with cgroups of version 1 or 2.
fn memory_limit(cgroups: &str) -> String {
    let find = |controller: &str, file: &str| {
        let mut lines = cgroups.lines().map(|line| line.splitn(3, ':').collect::<Vec<_>>());
        let line = lines.find(|line| line[1] == controller)?;
        let top = Path::new("/sys/fs/cgroup").join(controller);
        std::fs::read_to_string(top.join(line[2].trim_start_matches('/')).join(file)).ok()
    };
    let found = find("memory", "memory.limit_in_bytes").or_else(|| find("", "memory.max"));
    found.expect("a cgroup with memory in it").trim().to_owned()
}
