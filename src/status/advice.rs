//! Turns the advice in the table of problems into steps for one installation, with commands that
//! have the real names of its namespace, pods and machines.
//!
//! Each line of the table is a step, or after `$ ` a command of the step before it. A step after
//! `[kubernetes]` or `[elsewhere]` is shown only there. A command acts on the node that has the
//! problem, or after `[here]` on the node that reports it. The table speaks of Kubernetes, and
//! `Installation::fill` translates its words and its `{placeholders}`.

use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::data_set::ExpectedBackup;
use crate::node_names::NodeNames;
use crate::problem::{Code, DiagnosedProblem, Diagnosis, Problem};

/// What starts the sidecar and its Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Platform {
    #[default]
    Kubernetes,
    Compose,
    Systemd,
}

/// Each placeholder with its text on Kubernetes, under Compose and under systemd. `{}` takes the
/// arguments of a placeholder such as `{redis-cli: SCRIPT KILL}`.
#[rustfmt::skip]
const PLATFORM_TEXTS: [(&str, [&str; 3]); 12] = [
    ("redis-hive", ["{kubectl} exec {pod} -c hive -- redis-hive", "docker compose exec -T hive-{number} redis-hive", "{ssh}redis-hive"]),
    ("redis-hive with input", ["{kubectl} exec -i {pod} -c hive -- redis-hive", "{redis-hive}", "{redis-hive}"]),
    ("beside redis", ["{kubectl} exec {pod} -c redis -- ", "docker compose exec redis-{number} ", "{ssh}sudo "]),
    ("redis log", ["{kubectl} logs {pod} -c redis --tail=50", "docker compose logs --tail=50 redis-{number}", "{ssh}sudo tail -n 50 /var/log/redis/redis-server.log"]),
    ("sidecar log", ["{kubectl} logs {pod} -c hive --tail=50", "docker compose logs --tail=50 hive-{number}", "{ssh}sudo journalctl -n 50 -u redis-hive"]),
    ("describe", ["{kubectl} describe pod {pod}", "docker compose ps --all", "{ssh}systemctl status redis-hive redis-server"]),
    ("list", ["{kubectl} get pods -o wide", "docker compose ps --all", "systemctl status redis-hive redis-server  # on each host"]),
    ("last exits", [
        "{kubectl} get pods -o 'custom-columns=NAME:.metadata.name,RESTARTS:..restartCount,LAST_EXIT:..terminated.reason'",
        "docker events --since 1h --until 0s --filter event=oom --filter event=die",
        "sudo journalctl --since -1h -u redis-server  # on each host",
    ]),
    ("load", ["{kubectl} top pods --containers", "docker stats --no-stream", "{ssh}top -b -n 1"]),
    ("restart", ["{kubectl} delete pod {pod}", "docker compose restart redis-{number}", "{ssh}sudo systemctl restart redis-server"]),
    ("redis-cli", [
        "{kubectl} exec -it {pod} -c redis -- sh -c 'REDISCLI_AUTH=$(head -n 1 /etc/redis-hive-secrets/redis-password) $(command -v redis-cli || echo valkey-cli){tls}{}'",
        "docker compose exec redis-{number} redis-cli --askpass{tls}{}",
        "redis-cli -h {address} --askpass{tls}{}",
    ]),
    ("redis config", ["the chart value `redis.config`", "the configuration of Redis", "the configuration of Redis"]),
];

/// The words of the table that only fit Kubernetes, with the words for other platforms.
const WORDS_ELSEWHERE: [(&str, &str); 3] =
    [("Kubernetes node", "host"), (" pod", " node"), (" or NetworkPolicy", "")];

/// What stands in a command for a name that the sidecar does not know, and how to find that name.
const UNKNOWN_NAMES: [(&str, &str); 6] = [
    (
        "CONTEXT",
        "The pod runs at another site: use its kubectl context and namespace as CONTEXT and NAMESPACE.",
    ),
    ("POD", "POD stands for the name of the affected pod."),
    ("NODE", "NODE stands for the Kubernetes node on which the pod ran."),
    ("NUMBER", "NUMBER stands for the number of the affected node in the Compose file."),
    ("SIZE", "SIZE stands for twice the present memory limit of Redis, such as 2Gi."),
    ("HOST", "HOST stands for the host of the affected node."),
];

/// The problems that a dead machine causes. Their message names that machine.
const MISSING_NODE: [Code; 3] = [Code::NodeSilent, Code::MemberMissing, Code::ClusterPodMissing];

/// One step of the advice for a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub text: String,
    /// The shell commands that follow the text.
    pub commands: Vec<String>,
}

/// A node as far as it is known. A missing node may have only a name, or only an address.
#[derive(Clone, Debug, Default)]
pub struct KnownNode {
    pub ip: Option<IpAddr>,
    pub names: NodeNames,
}

/// Where a sidecar runs. The default knows no names, and gives the advice of the manual.
#[derive(Clone, Debug, Default)]
pub struct Installation {
    pub platform: Platform,
    /// Empty if it is not known.
    pub namespace: String,
    pub me: KnownNode,
    /// The directory of the local Redis; empty if it is not known.
    pub data_dir: String,
    /// The options with which `redis-cli` uses TLS, each after a space.
    pub tls_options: String,
    /// `--redis-memory-limit` in bytes; 0 if it is not known.
    pub memory_limit: u64,
    /// The name of the hive; empty if it is not known.
    pub hive: String,
    /// Where the sidecars write backups, and where they keep data that a full sync replaces.
    pub backup_dir: Option<PathBuf>,
    pub rescue_dir: Option<PathBuf>,
    pub expected_backup: Option<ExpectedBackup>,
}

impl Installation {
    /// Explains a problem of the status. `nodes` are all nodes that the sidecar has heard of.
    pub fn diagnose(&self, diagnosed: &DiagnosedProblem, nodes: &[KnownNode]) -> Diagnosis {
        let problem = &diagnosed.problem;
        let (entry, subject) = (problem.code.entry(), self.find_subject(problem, nodes));
        let mut text = problem.to_string();
        let is_repeated = diagnosed.cause == Some(Code::NodeSilent);
        if !is_repeated && MISSING_NODE.contains(&problem.code) && !subject.names.machine.is_empty()
        {
            text += &self.fill(". It last ran on the Kubernetes node {machine}", &subject);
        }
        let mut steps = self.steps(problem, &subject);
        if !self.me.names.member.is_empty() {
            steps.splice(0..0, self.explain_unknown_names(&steps));
        }
        let advice = join_steps(&steps);
        steps.extend((!problem.code.is_recent_event()).then(|| Step {
            text: "You are done when this command no longer reports the problem:".to_owned(),
            commands: vec![self.fill("{redis-hive} status", &self.me)],
        }));
        Diagnosis {
            code: entry.id.to_owned(),
            level: entry.severity.as_str().to_owned(),
            text,
            means: self.fill(entry.meaning, &subject),
            advice,
            steps,
            in_progress: problem.is_in_progress,
            manual: (!entry.docs_link.is_empty()).then(|| format!("docs/{}", entry.docs_link)),
            cause: diagnosed.cause.map(|cause| cause.entry().id.to_owned()),
            nodes: problem.nodes.clone(),
        }
    }

    /// Explains a problem of this node, without looking for its cause.
    pub fn explain(&self, problem: &Problem) -> Diagnosis {
        self.diagnose(&DiagnosedProblem { problem: problem.clone(), cause: None }, &[])
    }

    /// The node that the commands act on.
    fn find_subject(&self, problem: &Problem, nodes: &[KnownNode]) -> KnownNode {
        let mut nodes = [&self.me].into_iter().chain(nodes);
        match (problem.members.first(), problem.nodes.first().copied()) {
            (Some(member), _) => {
                let names = NodeNames { member: member.clone(), ..NodeNames::default() };
                let known = nodes.find(|it| !member.is_empty() && it.names.member == *member);
                known.cloned().unwrap_or(KnownNode { ip: None, names })
            }
            (None, None) => self.me.clone(),
            (None, ip) => {
                let known = nodes.find(|it| it.ip == ip);
                known.cloned().unwrap_or(KnownNode { ip, names: NodeNames::default() })
            }
        }
    }

    fn steps(&self, problem: &Problem, subject: &KnownNode) -> Vec<Step> {
        let (shown, hidden) = match self.platform {
            Platform::Kubernetes => ("[kubernetes] ", "[elsewhere] "),
            _ => ("[elsewhere] ", "[kubernetes] "),
        };
        let members: Vec<&str> = problem.members.iter().map(|it| name_or(it, "POD")).collect();
        let members = if members.is_empty() { "POD".to_owned() } else { members.join(" ") };
        let (mut steps, mut is_hidden) = (Vec::<Step>::new(), false);
        for line in problem.code.entry().advice.iter().flat_map(|it| it.lines()).map(str::trim) {
            let (line, node) =
                line.strip_prefix("[here] ").map_or((line, subject), |line| (line, &self.me));
            if let Some(command) = line.strip_prefix("$ ") {
                if let Some(step) = steps.last_mut().filter(|_| !is_hidden) {
                    let command = self.expand(command, node);
                    step.commands.push(command.replace("{members}", &members));
                }
            } else {
                is_hidden = line.starts_with(hidden);
                let text = (!is_hidden).then(|| self.fill(line.trim_start_matches(shown), node));
                steps.extend(text.map(|text| Step { text, commands: Vec::new() }));
            }
        }
        steps
    }

    fn explain_unknown_names(&self, steps: &[Step]) -> Option<Step> {
        let words =
            || steps.iter().flat_map(|it| &it.commands).flat_map(|it| it.split([' ', '-', '=']));
        let used = UNKNOWN_NAMES.iter().filter(|(name, _)| words().any(|word| word == *name));
        let text = used.map(|(_, text)| *text).collect::<Vec<_>>().join(" ");
        let list = (self.platform != Platform::Systemd).then(|| self.fill("{list}", &self.me));
        (!text.is_empty()).then(|| Step {
            text: format!("Look up the names that this sidecar does not know. {text}"),
            commands: list.into_iter().collect(),
        })
    }

    /// Translates a text of the table for this platform, and fills in the names of `node`.
    fn fill(&self, text: &str, node: &KnownNode) -> String {
        let mut text = text.to_owned();
        if self.platform != Platform::Kubernetes {
            while let Some((before, rest)) = text.split_once(" (chart value") {
                text = before.to_owned() + rest.split_once(')').map_or("", |(_, after)| after);
            }
            text = WORDS_ELSEWHERE.iter().fold(text, |text, (from, to)| text.replace(from, to));
        }
        self.expand(&text, node)
    }

    fn expand(&self, text: &str, node: &KnownNode) -> String {
        let parts = text.split(['{', '}']).zip([false, true].into_iter().cycle());
        parts.map(|(it, is_name)| if is_name { self.value(it, node) } else { it.into() }).collect()
    }

    /// The text for a placeholder. An unknown placeholder stays as it is.
    fn value(&self, placeholder: &str, node: &KnownNode) -> String {
        let NodeNames { member, machine, .. } = &node.names;
        let (pod, is_at_other_site) = self.locate(&node.names);
        let is_me = (node.ip, &node.names) == (self.me.ip, &self.me.names);
        let address = || node.ip.map_or("HOST".to_owned(), |ip| ip.to_string());
        match placeholder {
            "kubectl" if is_at_other_site => "kubectl --context CONTEXT -n NAMESPACE".into(),
            "kubectl for nodes" if is_at_other_site => "kubectl --context CONTEXT".into(),
            "kubectl" if !self.namespace.is_empty() => format!("kubectl -n {}", self.namespace),
            "helm" if self.namespace.is_empty() => "helm".into(),
            "helm" => format!("helm -n {}", self.namespace),
            "kubectl" | "kubectl for nodes" => "kubectl".into(),
            "pod" if self.platform == Platform::Kubernetes => name_or(pod, "POD").into(),
            // The nodes of `dev` all have the name of their host.
            "pod" if !is_me && *member == self.me.names.member => address(),
            "pod" => name_or(member, &address()).into(),
            "machine" => name_or(machine, "NODE").into(),
            "number" => name_or(member, "").strip_prefix("node-").unwrap_or("NUMBER").into(),
            "ssh" if is_me || node.ip.is_some_and(|ip| ip.is_loopback()) => String::new(),
            "ssh" => format!("ssh {} ", address()),
            // A Redis that refuses other machines still accepts this address.
            "address" if is_me => "127.0.0.1".into(),
            "address" => address(),
            "data" if self.data_dir.is_empty() => "/data".into(),
            "data" => self.data_dir.clone(),
            "twice the memory" if self.memory_limit == 0 => "SIZE".into(),
            "twice the memory" => format!("{}Mi", self.memory_limit >> 19),
            "hive" => name_or(self.hive.trim_end_matches('.'), "HIVE").into(),
            "backups" => self.describe_dir("--backup-dir", self.backup_dir.as_ref()),
            "rescued files" => self.describe_dir("--rescue-dir", self.rescue_dir.as_ref()),
            "tls" => self.tls_options.clone(),
            _ => {
                let (wanted, arguments) = placeholder.split_once(':').unwrap_or((placeholder, ""));
                let texts = PLATFORM_TEXTS.iter().find(|(name, _)| *name == wanted);
                let text = texts.and_then(|(_, texts)| texts.get(self.platform as usize));
                let text = text.map(|it| self.expand(&it.replace("{}", arguments), node));
                text.unwrap_or_else(|| format!("{{{placeholder}}}"))
            }
        }
    }

    fn describe_dir(&self, flag: &str, dir: Option<&PathBuf>) -> String {
        match dir {
            Some(dir) => format!("in {}", dir.display()),
            None if self.hive.is_empty() => format!("in `{flag}`"),
            None => format!("only with `{flag}`, which is not set"),
        }
    }

    /// The pod of a node, and whether it runs in another Kubernetes cluster. The sites of one hive
    /// have pods with the same names, and a prefix before their member names. A command without the
    /// right context would delete the healthy pod of this site.
    fn locate<'a>(&self, NodeNames { member, pod, .. }: &'a NodeNames) -> (&'a str, bool) {
        let Some(own_site) = self.me.names.member.strip_suffix(&self.me.names.pod) else {
            return (pod, false);
        };
        match (pod.is_empty(), member.strip_prefix(own_site)) {
            (false, _) => (pod, member.strip_suffix(pod).is_some_and(|site| site != own_site)),
            (true, Some(pod)) => (pod, false),
            (true, None) => ("", !member.is_empty()),
        }
    }
}

/// The name, if it is known and can be pasted into a shell. Names come from other sidecars, which
/// without a secret can be anybody.
fn name_or<'a>(name: &'a str, placeholder: &'a str) -> &'a str {
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if is_plain { name } else { placeholder }
}

/// The steps on one line, for the log and for programs.
fn join_steps(steps: &[Step]) -> String {
    let join = |step: &Step| match step.commands.join("` and `") {
        commands if commands.is_empty() => step.text.clone(),
        commands => format!("{} `{commands}`.", step.text),
    };
    steps.iter().map(join).collect::<Vec<_>>().join(" ")
}

impl Code {
    /// The meaning and the steps as the manual shows them, in Markdown.
    pub fn explanation(self) -> String {
        let (manual, problem) = (Installation::default(), Problem::with_text(self, String::new()));
        let mut markdown = manual.fill(self.entry().meaning, &manual.me) + "\n";
        for (step, number) in manual.steps(&problem, &manual.me).iter().zip(1..) {
            markdown += &format!("\n{number}. {}\n", step.text);
            if !step.commands.is_empty() {
                markdown += &format!("\n   ```text\n   {}\n   ```\n", step.commands.join("\n   "));
            }
        }
        markdown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(host: u8, member: &str, pod: &str) -> KnownNode {
        let machine = format!("worker-{host}");
        let names = NodeNames { member: member.into(), pod: pod.into(), machine };
        KnownNode { ip: Some([10, 0, 0, host].into()), names }
    }

    fn diagnose(platform: Platform, problem: Problem, nodes: &[KnownNode]) -> Diagnosis {
        let (namespace, me) = ("shop".to_owned(), nodes[0].clone());
        let installation = Installation {
            platform,
            namespace,
            me,
            memory_limit: 1 << 30,
            ..Installation::default()
        };
        installation.diagnose(&DiagnosedProblem { problem, cause: None }, nodes)
    }

    fn commands(diagnosis: &Diagnosis) -> Vec<&String> {
        diagnosis.steps.iter().flat_map(|step| &step.commands).collect()
    }

    fn silent(host: u8) -> Problem {
        Problem::new(Code::NodeSilent, &[&"it", &95]).with_nodes([[10, 0, 0, host].into()])
    }

    #[test]
    fn a_dead_machine_is_named_with_a_warning_before_each_deletion() {
        let nodes = [node(1, "redis-0", "redis-0"), node(3, "redis-2", "redis-2")];
        let diagnosis = diagnose(Platform::Kubernetes, silent(3), &nodes);
        assert!(diagnosis.text.contains("worker-3"));
        let expected = [
            "kubectl get node worker-3",
            "kubectl -n shop describe pod redis-2",
            "kubectl taint node worker-3 node.kubernetes.io/out-of-service=nodeshutdown:NoExecute",
            "kubectl -n shop get pods -o wide",
            "kubectl -n shop delete pvc data-redis-2 --wait=false",
            "kubectl -n shop delete pod redis-2",
            "kubectl delete node worker-3",
            "kubectl -n shop exec redis-0 -c hive -- redis-hive status",
        ];
        assert_eq!(commands(&diagnosis), expected);
        insta::assert_snapshot!(diagnosis.advice);
    }

    #[test]
    fn an_unknown_name_is_explained_and_never_replaced_by_the_own_one() {
        let nodes = [node(1, "redis-0", "redis-0")];
        for problem in [silent(3), silent(1).with_members([""])] {
            let advice = diagnose(Platform::Kubernetes, problem, &nodes).advice;
            let explained = UNKNOWN_NAMES.iter().filter(|it| advice.contains(it.1));
            assert!(explained.map(|it| it.0).eq(["POD", "NODE"]), "{advice}");
            assert!(!advice.contains("redis-0") && !advice.contains("worker-1"), "{advice}");
        }
    }

    #[test]
    fn a_name_from_a_peer_cannot_add_to_a_command() {
        for name in ["node-1; reboot", "--all", "$(reboot)"] {
            let mut peer = node(3, name, name);
            peer.names.machine = name.into();
            let nodes = [node(1, "redis-0", "redis-0"), peer];
            for entry in Code::entries() {
                for platform in [Platform::Kubernetes, Platform::Compose] {
                    let problem = Problem::with_text(entry.code, "it".into()).with_members([name]);
                    let Diagnosis { advice, .. } = diagnose(platform, problem, &nodes);
                    let added = ["; reboot", "(reboot)", "pod --all", "node --all"];
                    assert!(!added.iter().any(|it| advice.contains(it)), "{advice}");
                }
            }
        }
    }

    #[test]
    fn no_command_for_a_pod_of_another_site_runs_at_this_site() {
        let nodes = [node(1, "a-redis-0", "redis-0"), node(3, "b-redis-0", "redis-0")];
        for problem in [silent(3), silent(9).with_members(["c-redis-0"])] {
            let diagnosis = diagnose(Platform::Kubernetes, problem, &nodes);
            let mut deletions = commands(&diagnosis);
            deletions.retain(|it| it.contains(" delete "));
            assert_eq!(deletions.len(), 3);
            assert!(deletions.iter().all(|it| it.contains("--context CONTEXT")), "{deletions:?}");
        }
        let local = diagnose(Platform::Kubernetes, silent(9).with_members(["a-redis-1"]), &nodes);
        assert!(local.advice.contains("`kubectl -n shop delete pod redis-1`"), "{local:?}");
    }

    #[test]
    fn every_problem_has_complete_steps_for_every_platform() {
        let nodes = [node(1, "node-1", "node-1"), node(3, "node-3", "node-3")];
        for entry in Code::entries() {
            for (platform, foreign) in [
                (Platform::Kubernetes, ["docker", "systemctl"]),
                (Platform::Compose, ["kubectl", "systemctl"]),
                (Platform::Systemd, ["kubectl", "docker"]),
            ] {
                let problem = Problem::with_text(entry.code, "it".into()).with_members(["node-3"]);
                let Diagnosis { means, advice, steps, .. } = diagnose(platform, problem, &nodes);
                let text = format!("{means} {advice}");
                assert!(steps.len() > 1 && means.ends_with('.') && advice.ends_with('.'), "{text}");
                let mut unwanted =
                    foreign.into_iter().chain(["{", "["]).chain(UNKNOWN_NAMES.map(|it| it.1));
                assert!(!unwanted.any(|it| text.contains(it)), "{platform:?}: {text}");
            }
        }
    }

    #[test]
    fn commands_reach_the_affected_node_under_compose_and_systemd() {
        let nodes = [node(1, "node-1", ""), node(3, "node-3", "")];
        for (platform, expected) in [
            (Platform::Compose, "docker compose restart redis-3"),
            (Platform::Systemd, "ssh 10.0.0.3 sudo systemctl restart redis-server"),
        ] {
            let problem = Problem::new(Code::DataFlushed, &[&"it"]).with_members(["node-3"]);
            assert_eq!(commands(&diagnose(platform, problem, &nodes))[1], expected);
        }
    }
}
