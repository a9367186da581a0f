//! Tests whether a Redis lets the user of the nodes copy its data. Replicas log in as that user.

use crate::client::{Answer, Link};
use crate::problem::{Code, Problem};

/// With this setting a replica of a Valkey takes its copy over a second connection, with `SYNC`.
const DUAL_CHANNEL: &str = "dual-channel-replication-enabled";

/// The commands of a replica that this Redis refuses; `None` if an answer is missing. Close `link`
/// afterwards.
///
/// `ACL DRYRUN` needs Redis 7.0 and a right of its own, so the commands are really sent, in one
/// write. Redis checks the right first. Then it refuses to begin a copy, because the answer to the
/// command before is not sent yet. That counts as an error in `INFO errorstats`.
pub(crate) async fn refused(link: &Link) -> Option<Vec<&'static str>> {
    let dual = link.ask(&["CONFIG", "GET", DUAL_CHANNEL]).await;
    let dual = matches!(dual, Answer::List(pair) if pair.get(1).is_some_and(|it| it == "yes"));
    let mut commands = vec![vec!["REPLCONF"], vec!["PSYNC", "?", "no-offset"]];
    commands.extend(dual.then(|| vec!["SYNC"]));
    let answers = link.ask_all(&commands).await?;
    let refused = commands.iter().zip(&answers).filter(|(_, answer)| match answer {
        Answer::Denied(text) => text.starts_with("NOPERM"),
        // `rename-command`
        Answer::Error(text) => text.starts_with("ERR unknown command"),
        _ => false,
    });
    Some(refused.filter_map(|(command, _)| command.first().copied()).collect())
}

/// The problem of the Redis at this address, if it refuses any commands.
pub(crate) fn problem(at: &dyn std::fmt::Display, refused: &[&str]) -> Option<Problem> {
    (!refused.is_empty()).then(|| Problem::new(Code::CopyRights, &[at, &refused.join(", ")]))
}
