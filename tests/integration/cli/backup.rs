//! A backup that a person ends.

use hive_test_support::files::temp_dir;
use hive_test_support::process::built_exe;
use hive_test_support::wait::TIMEOUT;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncReadExt;

use super::*;

#[tokio::test]
async fn ctrl_c_leaves_no_unfinished_file() {
    let dir = temp_dir();
    let node = TcpListener::bind((LOCALHOST, 0)).await.expect("a free port");
    let addr = node.local_addr().expect("bound").to_string();
    let mut command = tokio::process::Command::new(built_exe());
    command.arg("backup").arg(dir.join("dump.rdb")).args(["--http", &addr]);
    let mut child = command.stderr(Stdio::null()).kill_on_drop(true).spawn().expect("it starts");
    let (mut stream, _) =
        timeout(TIMEOUT, node.accept()).await.expect("in time").expect("a client");
    stream.read_u8().await.expect("a request");
    stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nREDIS0011 and so on").await.expect("a beginning");
    assert_eq!(std::fs::read_dir(&dir).expect("the directory").count(), 1, "an unfinished file");

    let pid = child.id().and_then(|id| Pid::from_raw(id as i32)).expect("it runs");
    kill_process(pid, Signal::INT).expect("a signal");
    let ended = timeout(TIMEOUT, child.wait()).await.expect("it ends").expect("a status");
    let left = std::fs::read_dir(&dir).expect("the directory").count();
    assert_eq!((ended.code(), left), (Some(1), 0));
}
