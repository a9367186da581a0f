//! The programs that tests run, and guards that end processes and threads even if a test fails.

use std::io::Write as _;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use hive_net::{MAX_STRETCH_FACTOR, STRETCH_VARIABLE};
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit};

use crate::prerequisites::{SKIP_MARK, skip};
use crate::wait;

/// The `redis-hive` that whole hives run: `HIVE_BIN`, or else [`built_exe`].
pub fn exe() -> PathBuf {
    std::env::var_os("HIVE_BIN").map_or_else(built_exe, PathBuf::from)
}

/// The `redis-hive` that was built with this test. Cargo puts it one directory above the tests.
pub fn built_exe() -> PathBuf {
    test_exe().ancestors().nth(2).expect("a directory of cargo").join("redis-hive")
}

/// The variable that stretches the short time limits of the program, so that a busy machine meets
/// them too. Chaos and the benches do not set it.
pub fn stretched_limits() -> (&'static str, String) {
    (STRETCH_VARIABLE, MAX_STRETCH_FACTOR.to_string())
}

/// The running test program.
pub fn test_exe() -> PathBuf {
    std::env::current_exe().expect("the path of this test")
}

/// Appends the command line that runs the calling test again, alone, to a `wrapper` such as
/// `tests/isolate`. Runs it and returns its exit code and all that it printed.
///
/// # Panics
///
/// If the wrapper succeeds although no test has passed: the test runner takes a name that matches
/// no test for a success.
pub fn rerun_this_test(wrapper: &mut Command) -> (Option<i32>, String) {
    // The test runner names each thread after its test.
    let thread = std::thread::current();
    let test = thread.name().expect("this is the thread of a test");
    wrapper.arg(test_exe()).args([test, "--exact", "--include-ignored"]);
    wrapper.args(["--nocapture", "--test-threads=1"]);
    let output = run_command(wrapper, b"");
    let printed = combined_output(&output);
    println!("{printed}");
    for line in printed.lines().filter_map(|line| line.strip_prefix(SKIP_MARK)) {
        skip(line.split_once(": ").map_or(line, |(_test, reason)| reason));
    }
    let passed = printed.contains("test result: ok. 1 passed");
    assert!(passed || !output.status.success(), "{test} did not run");
    (output.status.code(), printed)
}

/// Runs a command to its end, with `input` on its standard input.
pub fn run_command(command: &mut Command, input: &[u8]) -> Output {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let mut stdin = child.stdin.take().expect("the input is piped");
    std::thread::scope(|scope| {
        // Another thread writes the input, because the command may fill its output pipe before it
        // has read all input, or may not read at all.
        scope.spawn(move || stdin.write_all(input));
        child.wait_with_output().expect("the command ends")
    })
}

/// Runs a command with `input` on its standard input, and returns its standard output. Panics if
/// the command fails.
pub fn run_for_stdout(command: &mut Command, input: &[u8]) -> String {
    let output = run_command(command, input);
    assert!(
        output.status.success(),
        "{command:?}: {}\n{}",
        output.status,
        combined_output(&output)
    );
    String::from_utf8(output.stdout).expect("the output is text")
}

/// The standard output, followed by the standard error.
pub fn combined_output(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// A child process that is killed when the value is dropped.
pub struct ChildGuard(Child);

impl ChildGuard {
    #[track_caller]
    pub fn spawn(command: &mut Command) -> ChildGuard {
        ChildGuard(command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}")))
    }

    pub fn has_exited(&mut self) -> bool {
        self.0.try_wait().expect("the process is our child").is_some()
    }

    /// Kills the process, unless it has exited, and waits until it is gone.
    pub fn stop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Deref for ChildGuard {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for ChildGuard {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Sends a signal to a process that this test has started.
#[track_caller]
pub fn send_signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(pid as i32).expect("a process id is not 0");
    kill_process(pid, signal).expect("the process runs");
}

/// Waits until all threads of a process have stopped after SIGSTOP. On a busy machine some of them
/// run on until the thread that handles the signal gets a CPU.
#[track_caller]
pub fn wait_until_frozen(pid: u32) {
    wait::until(&format!("process {pid} is frozen"), || {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the process exists");
        let mut stats =
            threads.flatten().filter_map(|it| std::fs::read_to_string(it.path().join("stat")).ok());
        stats.all(|stat| stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('T')))
    });
}

/// Sets the flag when it is dropped. Without it, a failed assertion would wait forever for scoped
/// threads that run until the flag is set.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Raises this process's limit on open files as far as permitted, and returns the limit.
pub fn raise_open_files() -> u64 {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // If this fails, the old limit is returned.
    let _ = setrlimit(Resource::Nofile, limit);
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
