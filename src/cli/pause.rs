//! `redis-hive pause` and `resume`: switch failovers and switchovers off and on, for maintenance.

use super::args::{ChangeArgs, PauseArgs, ResumeArgs};
use super::error::CommandError;
use super::node_api::{post_with_progress, request_path};
use super::terminal::{ProgressReporter, print_line};

pub(super) async fn pause(args: PauseArgs) -> Result<(), CommandError> {
    let next_step = match args.lasting {
        None => "next: do the work, then run `redis-hive resume`: there is no failover until then",
        Some(_) => "next: do the work. The pause ends by itself, or earlier by `redis-hive resume`",
    };
    let seconds = args.lasting.map(|duration| duration.as_secs().to_string());
    send_pause_request(args.change, "/pause", &[("seconds", seconds.as_deref())], next_step).await
}

pub(super) async fn resume(args: ResumeArgs) -> Result<(), CommandError> {
    let next_step = "next: `redis-hive status` shows whether the hive is healthy";
    let params = [("take_back", args.take_back.then_some("1"))];
    send_pause_request(args.change, "/resume", &params, next_step).await
}

/// Sends the request, and prints the node's response and `next_step`.
async fn send_pause_request(
    args: ChangeArgs,
    endpoint: &str,
    params: &[(&str, Option<&str>)],
    next_step: &str,
) -> Result<(), CommandError> {
    let path = request_path(endpoint, params, &args);
    let describe_progress = |_| "waiting for an answer".to_owned();
    let outcome =
        post_with_progress(&args.hive, &path, &mut ProgressReporter::new(), describe_progress)
            .await;
    print_line(&outcome?);
    print_line(next_step);
    Ok(())
}
