//! Protections of the process, which are set before it reads a secret.

use rustix::process::{DumpableBehavior, Resource, Rlimit, set_dumpable_behavior, setrlimit};
use rustix::thread::set_no_new_privs;

/// Protects this process permanently: it writes no core file, other processes of its user cannot
/// read its memory, environment or files, and child processes cannot gain rights.
///
/// Call this while there is only one thread, and before anything secret is read. Child processes
/// inherit all protections except the first, which an `exec` resets. Returns a warning for each
/// protection that the system refuses; the process works without it.
pub(super) fn harden_process() -> Vec<String> {
    // The limit is needed on systems whose kernel also dumps protected processes
    // (fs.suid_dumpable).
    let no_core = Rlimit { current: Some(0), maximum: Some(0) };
    let results = [
        (
            set_dumpable_behavior(DumpableBehavior::NotDumpable),
            "other processes of this user can read its memory (PR_SET_DUMPABLE)",
        ),
        (setrlimit(Resource::Core, no_core), "a crash may write a core file (RLIMIT_CORE)"),
        (set_no_new_privs(true), "what it starts may gain rights (PR_SET_NO_NEW_PRIVS)"),
    ];
    let to_warning = |(result, consequence): (rustix::io::Result<()>, &str)| {
        result.err().map(|error| format!("the process cannot be closed: {error}; {consequence}"))
    };
    results.into_iter().filter_map(to_warning).collect()
}
