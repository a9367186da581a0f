//! `redis-hive pause` and `resume`: switch failovers and switchovers off and on, for maintenance.

use super::args::{PauseArgs, ResumeArgs};
use super::error::CommandError;
use super::node_api::request_change;

pub(super) async fn pause(args: PauseArgs) -> Result<(), CommandError> {
    let next_step = match args.lasting {
        None => "next: do the work, then run `redis-hive resume`: there is no failover until then",
        Some(_) => "next: do the work. The pause ends by itself, or earlier by `redis-hive resume`",
    };
    let seconds = args.lasting.map(|duration| duration.as_secs().to_string());
    request_change(args.change, "/pause", &[("seconds", seconds.as_deref())], next_step).await
}

pub(super) async fn resume(args: ResumeArgs) -> Result<(), CommandError> {
    let next_step = "next: `redis-hive status` shows whether the hive is healthy";
    let params = [("take_back", args.take_back.then_some("1"))];
    request_change(args.change, "/resume", &params, next_step).await
}
