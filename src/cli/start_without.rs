//! `redis-hive start-without`: elects a leader although the volumes of some members are missing.

use super::args::StartWithoutArgs;
use super::error::CommandError;
use super::node_api::request_change;

pub(super) async fn run(args: StartWithoutArgs) -> Result<(), CommandError> {
    let names = args.names.join(",");
    let next_step = "next: start the missing members, with empty volumes if theirs are lost";
    request_change(args.change, "/start-without", &[("members", Some(&names))], next_step).await
}
