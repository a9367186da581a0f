//! Examples and exit codes, which `--help` and the manual pages show below the flags.

/// Of the program.
pub(super) const MAIN_HELP: &str = "\
Examples:
  redis-hive dev                          try it out on this machine
  redis-hive status                       show problems and all nodes
  redis-hive switchover --to redis-1      move the master without losing a write
  redis-hive explain                      explain the last change of the master

Exit codes: 0 success, 1 failure, 64 bad usage, 69 a needed service is not
available.";

/// Of `run`.
pub(super) const RUN_HELP: &str = "\
Examples:
  redis-hive run --service redis-hive-peers --secret-file /run/hive/secret
  redis-hive run --peer 10.0.0.2 --peer 10.0.0.3 --redis 127.0.0.1:6379
  redis-hive run --service redis-hive-peers --quorum 2 --witness

Every flag can also be set as a variable: --peer-port is HIVE_PEER_PORT.
Exit codes: 0 stopped by a signal, 1 failure, 64 invalid flags (all listed).";

/// Of `proxy`.
pub(super) const PROXY_HELP: &str = "\
Examples:
  redis-hive proxy --service redis-hive-peers
  redis-hive proxy --service redis-hive-peers.shop --listen 127.0.0.1:7000
  redis-hive proxy --peer 10.0.0.2 --client-secret-file /run/hive/client

The application connects to --listen as to a Redis. Every flag can be set as a
variable too: --http-port is HIVE_HTTP_PORT.
Exit codes: 0 stopped by a signal, 1 cannot listen, 64 invalid flags.";

/// Of `check`.
pub(super) const CHECK_HELP: &str = "\
Examples:
  redis-hive check                        in the container of the sidecar
  redis-hive check --service redis-hive-peers --redis 127.0.0.1:6379
  redis-hive check --json

Exit codes: 0 nothing to fix, 1 something to fix, 64 invalid flags (all are
listed).";

/// Of `status`.
pub(super) const STATUS_HELP: &str = "\
Examples:
  redis-hive status
  redis-hive status --watch --http redis-hive-1
  redis-hive status --all                 with the details of a node
  redis-hive status --json

Exit codes: 0 healthy, 1 degraded (see the first line), 64 bad usage, 69 the
node does not answer. With --watch: 0 when it is interrupted.";

/// Of `clients`.
pub(super) const CLIENTS_HELP: &str = "\
Examples:
  redis-hive clients
  redis-hive clients --http 10.0.0.7 --secret-file /run/hive/secret
  redis-hive clients --json --limit 10000

A narrow terminal cuts the last columns; pipes get all of them.
Exit codes: 0 success, 1 refused (with the reason), 64 bad usage, 69 the node
does not answer.";

/// Of `explain`.
pub(super) const EXPLAIN_HELP: &str = "\
Examples:
  redis-hive explain                      the last change of the master
  redis-hive explain 7                    the change that began epoch 7
  redis-hive explain --http 10.0.0.7      from the journal of that node

A node knows the last 256 changes that it has seen since it started.
Exit codes: 0 success, 1 the node knows no such change, 64 bad usage, 69 the
node does not answer.";

/// Of `switchover`.
pub(super) const SWITCHOVER_HELP: &str = "\
Examples:
  redis-hive switchover                   to the healthy node that started last
  redis-hive switchover --to redis-hive-1
  redis-hive switchover --by ada --reason upgrade
  redis-hive switchover --http 10.0.0.1 --secret-file /run/hive/secret

You can ask any node: it forwards the request to the leader.
Exit codes: 0 the master has moved, 1 it has not (with the reason), 64 bad
usage, 69 the node does not answer.";

/// Of `pause`.
pub(super) const PAUSE_HELP: &str = "\
Examples:
  redis-hive pause --for 30m --by ada --reason repair
  redis-hive pause --http 10.0.0.1 --secret-file /run/hive/secret

If the master dies during a pause, no other Redis takes its place: keep the
pause short. Each new request replaces the end of the pause.
Exit codes: 0 paused, 1 refused (with the reason), 64 bad usage, 69 the node
does not answer.";

/// Of `resume`.
pub(super) const RESUME_HELP: &str = "\
Examples:
  redis-hive resume
  redis-hive resume --http 10.0.0.1 --secret-file /run/hive/secret
  redis-hive resume --take-back           although another hive has the data

Exit codes: 0 resumed, 1 refused (with the reason), 64 bad usage, 69 the node
does not answer.";

/// Of `backup`.
pub(super) const BACKUP_HELP: &str = "\
Examples:
  redis-hive backup dump.rdb --http 10.0.0.1 --secret-file /run/hive/secret
  redis-hive backup - > dump.rdb.new && mv dump.rdb.new dump.rdb

The copy comes from a replica if one is in sync. No --backup-dir is needed.
Exit codes: 0 the file is complete and checked, 1 there is no new file, 64 bad
usage, 69 the node does not answer.";

/// Of `restore`.
pub(super) const RESTORE_HELP: &str = "\
Examples:
  redis-hive restore dump.rdb --hive shop --http 10.0.0.1 --secret-file secret
  redis-hive restore - --hive shop < dump.rdb

A replica loads the file while clients continue. Then all nodes take its data.
The present data is saved to --rescue-dir first.
Exit codes: 0 all clients have the data of the file, 1 the hive keeps its data,
64 bad usage, 69 the node does not answer.";

/// Of `import`.
pub(super) const IMPORT_HELP: &str = "\
Examples:
  redis-hive import start redis://old:6379 --password-file old-password
  redis-hive import status
  redis-hive import cutover --hold 10
  redis-hive import abort

Only the cutover changes something for clients: those of the old server wait for
a moment with their writes, and then have to use the hive.
Exit codes: 0 done, 1 refused or failed (with the reason), 64 bad usage, 69 the
node does not answer.";

/// Of `dev`.
pub(super) const DEV_HELP: &str = "\
Examples:
  redis-hive dev
  redis-hive dev --nodes 5 --base-port 7100
  redis-hive dev --hive-arg=--quorum=2

It uses redis-server or valkey-server from PATH, loopback addresses from
127.0.0.1, and a temporary directory. When it ends, all nodes and files are
gone.
Exit codes: 0 stopped, 1 failure, 64 bad usage, 69 there is no redis-server, or
a port is in use.";

/// Of `completions`.
pub(super) const COMPLETIONS_HELP: &str = "\
Examples:
  redis-hive completions bash > /etc/bash_completion.d/redis-hive
  redis-hive completions zsh > /usr/share/zsh/site-functions/_redis-hive
  redis-hive completions fish > ~/.config/fish/completions/redis-hive.fish";

/// Of `man`.
pub(super) const MAN_HELP: &str = "\
Examples:
  redis-hive man > /usr/share/man/man1/redis-hive.1
  redis-hive man status > /usr/share/man/man1/redis-hive-status.1

Exit codes: 0 success, 64 there is no such command.";

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::super::args::{Cli, parse};
    use super::super::text::DEFAULT_WIDTH;

    /// The command lines in a text, without the explanations beside them.
    fn example_commands(help: &str) -> Vec<String> {
        let examples = help.lines().filter_map(|line| line.strip_prefix("  redis-hive"));
        let strip_comment = |line: &str| {
            let line = line.split(['<', '>']).next().unwrap_or_default();
            format!("redis-hive{}", line.split("   ").next().unwrap_or_default())
        };
        examples.map(strip_comment).collect()
    }

    #[test]
    fn every_command_has_examples_that_work() {
        let cli = Cli::command();
        let commands = std::iter::once(&cli).chain(cli.get_subcommands());
        for command in commands {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let lines = example_commands(&help);
            assert!(lines.len() >= 2, "{} has {lines:?}", command.get_name());
            for line in lines {
                let args = line.split_whitespace();
                assert!(parse(args).is_ok(), "{line}");
                assert!(command.get_name() == "redis-hive" || line.contains(command.get_name()));
            }
            for line in help.lines() {
                assert!(line.chars().count() <= DEFAULT_WIDTH, "{line}");
            }
        }
    }
}
