//! The two processes of a node, in a hive or in a Redis Cluster.

use std::time::Duration;

use crate::nodes::NodePart;
use crate::process::ChildProcess;

/// A Redis and its sidecar. Each is `None` until it is started for the first time.
#[derive(Debug, Default)]
pub struct NodeProcesses {
    pub redis: Option<ChildProcess>,
    pub sidecar: Option<ChildProcess>,
}

impl NodeProcesses {
    /// The selected processes that were started, the sidecar first.
    pub fn processes(&mut self, part: NodePart) -> impl Iterator<Item = &mut ChildProcess> {
        let sidecar = self.sidecar.as_mut().filter(|_| part != NodePart::Redis);
        sidecar.into_iter().chain(self.redis.as_mut().filter(|_| part != NodePart::Sidecar))
    }

    /// Whether all selected processes were started and have not ended.
    pub fn is_running(&mut self, part: NodePart) -> bool {
        let wanted = if part == NodePart::Both { 2 } else { 1 };
        self.processes(part).filter_map(running_pid).count() == wanted
    }

    /// Whether one of the selected processes was stopped with SIGSTOP.
    pub fn is_frozen(&mut self, part: NodePart) -> bool {
        self.processes(part).any(|process| process.is_frozen())
    }

    /// Whether all selected processes run, and none is frozen.
    pub fn is_awake(&mut self, part: NodePart) -> bool {
        self.is_running(part) && !self.is_frozen(part)
    }

    /// The ids of the running processes, Redis first.
    pub fn pids(&mut self) -> Vec<u32> {
        self.redis.iter_mut().chain(&mut self.sidecar).filter_map(running_pid).collect()
    }

    /// Suspends the processes with SIGSTOP. Their sockets stay open, as on a machine that hangs.
    pub fn freeze(&mut self, part: NodePart) {
        self.processes(part).for_each(ChildProcess::freeze);
    }

    /// Resumes suspended processes with SIGCONT.
    pub fn thaw(&mut self, part: NodePart) {
        self.processes(part).for_each(ChildProcess::thaw);
    }

    /// Sends SIGTERM, and waits at most `timeout` for each process to end. Returns `false` if one is
    /// still running. Redis receives its signal after the sidecar has ended, as in a pod.
    pub fn stop(&mut self, part: NodePart, timeout: Duration) -> bool {
        self.processes(part).all(|process| {
            process.terminate();
            process.wait(timeout).is_some()
        })
    }

    /// Sends SIGKILL, and waits for the end. Two processes are suspended first, so that neither
    /// reacts to the end of the other, as in a power failure.
    pub fn kill(&mut self, part: NodePart) {
        if part == NodePart::Both {
            self.freeze(part);
        }
        self.processes(part).for_each(ChildProcess::kill);
    }
}

fn running_pid(process: &mut ChildProcess) -> Option<u32> {
    process.exit_status().is_none().then(|| process.id())
}
