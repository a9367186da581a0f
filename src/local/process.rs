//! Child processes that cannot outlive their parent, so that a killed `dev` or test leaves no
//! servers behind.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use hive_net::STRETCH_VARIABLE;
use rustix::process::{Pid, Signal};

/// How long to wait for the end of a killed process. The kernel needs microseconds; a process that
/// takes longer is stuck in a system call, and waiting for it would block the caller.
const REAP_TIMEOUT: Duration = Duration::from_secs(5);
/// How much of a log explains the end of a process: Redis and clap need five lines for an error.
const LOG_TAIL_LINES: usize = 5;
const LOG_TAIL_BYTES: u64 = 8192;

/// A child process in its own process group, which may have ended. Dropping this value kills the
/// process and waits for its end.
#[derive(Debug)]
pub struct ChildProcess {
    child: Child,
    log: PathBuf,
    /// The length of the log before this process started.
    log_start: u64,
    frozen: bool,
    /// Whether the caller has ended the process, or was told of its end.
    is_end_known: bool,
}

impl ChildProcess {
    /// Starts `program` with `args` through `exe dev --guard`. The output is appended to `log`. The
    /// process does not inherit `POD_IP` and variables that start with `HIVE_`, except
    /// [`STRETCH_VARIABLE`].
    ///
    /// The calling thread must live as long as the process should: the kernel kills the process
    /// when that thread ends.
    ///
    /// # Errors
    ///
    /// The log cannot be opened, or `exe` cannot be started. If `program` cannot be started, the
    /// process ends early and the log has the reason.
    pub fn start<A: AsRef<OsStr>>(
        exe: &Path,
        program: &Path,
        args: impl IntoIterator<Item = A>,
        log: PathBuf,
    ) -> io::Result<Self> {
        Self::start_with_env(exe, program, args, &[], log)
    }

    /// Like [`ChildProcess::start`], with more variables.
    ///
    /// # Errors
    ///
    /// The log cannot be opened, or `exe` cannot be started.
    pub fn start_with_env<A: AsRef<OsStr>>(
        exe: &Path,
        program: &Path,
        args: impl IntoIterator<Item = A>,
        env: &[(&str, String)],
        log: PathBuf,
    ) -> io::Result<Self> {
        let log_file = File::options().create(true).append(true).open(&log)?;
        let log_start = log_file.metadata()?.len();
        let mut command = Command::new(exe);
        command.args(["dev", "--guard"]).arg(std::process::id().to_string()).arg("--");
        command.arg(program).args(args).process_group(0);
        for (key, _) in std::env::vars_os().filter(|(key, _)| key != STRETCH_VARIABLE) {
            if key == "POD_IP" || key.as_encoded_bytes().starts_with(b"HIVE_") {
                command.env_remove(key);
            }
        }
        command.envs(env.iter().cloned());
        command.stdin(Stdio::null()).stdout(log_file.try_clone()?).stderr(log_file);
        Ok(Self { child: command.spawn()?, log, log_start, frozen: false, is_end_known: false })
    }

    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The file to which the process writes its output.
    #[must_use]
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Whether the process is suspended by [`ChildProcess::freeze`].
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.frozen
    }

    /// The exit status, or `None` while the process runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        // An error means that the process was already reaped elsewhere: it has ended, with an
        // unknown status.
        self.child.try_wait().unwrap_or_else(|_| Some(ExitStatus::from_raw(0)))
    }

    /// If the process has ended without [`ChildProcess::kill`] or [`ChildProcess::terminate`],
    /// returns its exit status and the last lines of its output, once.
    pub fn take_unexpected_end(&mut self) -> Option<(ExitStatus, Vec<String>)> {
        let status = self.exit_status().filter(|_| !self.is_end_known)?;
        self.is_end_known = true;
        Some((status, self.last_lines().unwrap_or_default()))
    }

    fn last_lines(&self) -> io::Result<Vec<String>> {
        let (mut file, mut tail) = (File::open(&self.log)?, Vec::new());
        let start = file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES).max(self.log_start);
        file.seek(SeekFrom::Start(start))?;
        file.read_to_end(&mut tail)?;
        let tail = String::from_utf8_lossy(&tail);
        let mut lines: Vec<String> =
            tail.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect();
        Ok(lines.split_off(lines.len().saturating_sub(LOG_TAIL_LINES)))
    }

    /// Kills the process and its children, and waits for the end.
    pub fn kill(&mut self) {
        self.frozen = false;
        if self.exit_status().is_none() {
            self.is_end_known = true;
            let pid = Pid::from_child(&self.child);
            let _ = rustix::process::kill_process_group(pid, Signal::KILL);
            let _ = self.child.kill();
            self.wait(REAP_TIMEOUT);
        }
    }

    /// Sends SIGTERM, without waiting for the process to end.
    pub fn terminate(&mut self) {
        self.is_end_known |= self.exit_status().is_none();
        self.send_signal(Signal::TERM);
    }

    /// Suspends the process with SIGSTOP; its sockets stay open.
    pub fn freeze(&mut self) {
        self.send_signal(Signal::STOP);
        self.frozen = true;
    }

    /// Resumes a suspended process with SIGCONT.
    pub fn thaw(&mut self) {
        self.send_signal(Signal::CONT);
        self.frozen = false;
    }

    /// Waits at most `timeout` for the process to end. Returns `None` if it is still running.
    pub fn wait(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + timeout;
        loop {
            let status = self.exit_status();
            if status.is_some() || Instant::now() >= deadline {
                return status;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    fn send_signal(&mut self, signal: Signal) {
        if self.exit_status().is_none() {
            let _ = rustix::process::kill_process(Pid::from_child(&self.child), signal);
        }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Replaces this process with `command` (the program and its arguments). The kernel kills it when
/// the thread that started this process ends, even after SIGKILL. `dev --guard PID -- COMMAND`
/// calls this.
///
/// Returns only on an error: `parent` has already ended, or the command does not start.
pub fn exec_guarded(parent: u32, command: &[std::ffi::OsString]) -> io::Error {
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(Signal::KILL)) {
        return error.into();
    }
    // If the parent ended before the death signal was set, the kernel will never send it.
    let current_parent =
        rustix::process::getppid().map(|pid| pid.as_raw_nonzero().get().unsigned_abs());
    if current_parent != Some(parent) {
        return io::Error::other("the process that started this one is gone");
    }
    match command.split_first() {
        Some((program, args)) => Command::new(program).args(args).exec(),
        None => io::Error::new(io::ErrorKind::InvalidInput, "no command after --"),
    }
}
