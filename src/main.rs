//! The `redis-hive` program: sets up the allocator and runs [`redis_hive::cli::main`].

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// Tokio aligns the state of each connection to 128 bytes, for which the system's allocator needs
/// about 50 % more memory than mimalloc.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    // With transparent huge pages, the allocator would occupy ten megabytes where one is needed. An
    // error is ignored: systems without this call have no such pages either.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    redis_hive::cli::main(std::env::args_os())
}
