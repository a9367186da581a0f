//! Whether the peer port is locked, and how well.

use std::os::unix::fs::MetadataExt;

use hive_config::Config;
use hive_secrets::Secret;
use hive_status::problem::{Code, Problem};
use secrecy::ExposeSecret;

use super::finding::{Finding, FindingLevel};

/// 32 characters of base64 or 48 of hexadecimal digits are 192 bits; what is shorter was hardly
/// made by a machine.
const RECOMMENDED_SECRET_LEN: usize = 32;
/// The permission to read for all users.
const WORLD_READABLE: u32 = 0o004;

const SECRET_ADVICE: &str = "put the line that `openssl rand -base64 32` prints into a file, the same for all \
                    hives, and give --secret-file";

/// Checks the shared secret.
pub(super) fn check_secret(config: &Config) -> Vec<Finding> {
    let source = &config.secrets;
    let Some(first) = source.secrets.first() else {
        return vec![check_missing_secret(config)];
    };
    let mut findings = Vec::new();
    if source.secrets.all().iter().any(is_short_secret) {
        findings.push(Finding::warn(
            "secret.short",
            format!("a secret is shorter than {RECOMMENDED_SECRET_LEN} characters"),
            "anyone who records network traffic can test guesses unnoticed",
            SECRET_ADVICE,
        ));
    }
    let metadata = source.file.as_ref().and_then(|file| std::fs::metadata(file).ok());
    if metadata.is_some_and(|meta| meta.mode() & WORLD_READABLE != 0) {
        findings.push(Finding::warn(
            "secret.readable",
            "the file of --secret-file can be read by every user",
            "every process with the secret can become the leader",
            "give it mode 0440 (defaultMode of the volume) and a group of this user's (fsGroup)",
        ));
    }
    if findings.is_empty() {
        let count = source.secrets.all().len();
        let suffix = if count == 1 { "" } else { ", others are accepted" };
        let len = first.text().expose_secret().len();
        let observed = format!("peers prove a secret of {len} characters{suffix}");
        findings.push(Finding::ok("secret", observed));
    }
    findings
}

fn check_missing_secret(config: &Config) -> Finding {
    if !config.is_open() {
        return Finding::ok("secret", "none, and only this machine reaches the peer port");
    }
    let problem = Problem::new(Code::NoSecret, &[&"this node"]);
    Finding::from_problem("secret.none", FindingLevel::Odd, &problem)
}

fn is_short_secret(secret: &Secret) -> bool {
    secret.text().expose_secret().len() < RECOMMENDED_SECRET_LEN
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::PathBuf;
    use std::sync::Arc;

    use hive_config::Outside;
    use hive_secrets::{SecretSource, Secrets};

    use super::*;

    fn findings_for(
        bind: &str,
        secrets: Secrets,
        file: Option<PathBuf>,
    ) -> Vec<(FindingLevel, String)> {
        let bind = format!("--bind={bind}");
        let line = ["redis-hive", "check", "--peer=10.0.0.2", &bind];
        let (cli, _) = crate::cli::args::parse(line).expect("a command line");
        let crate::cli::args::Command::Check(args) = cli.command else { unreachable!() };
        let mut config =
            Config::from_flags(&args.flags, &Outside::default()).expect("settings").config;
        config.secrets = SecretSource { secrets: Arc::new(secrets), file };
        check_secret(&config).into_iter().map(|finding| (finding.level, finding.seen)).collect()
    }

    #[test]
    fn an_open_peer_port_is_a_warning_unless_on_loopback() {
        assert_eq!(findings_for("::", Secrets::default(), None)[0].0, FindingLevel::Odd);
        assert_eq!(findings_for("127.0.0.1", Secrets::default(), None)[0].0, FindingLevel::Good);
    }

    #[test]
    fn a_short_secret_and_a_readable_file_are_warnings() {
        let secrets = |text: &str| Secrets::parse(text).expect("secrets");
        let long_secret = "k".repeat(RECOMMENDED_SECRET_LEN);
        let file = std::env::temp_dir().join(format!("hive-check-secret-{}", std::process::id()));
        std::fs::write(&file, &long_secret).expect("a file");
        let mode = |mode| {
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).expect("mode");
        };
        mode(0o440);
        let findings = findings_for("::", secrets(&long_secret), Some(file.clone()));
        assert_eq!((findings.len(), findings[0].0), (1, FindingLevel::Good));
        mode(0o444);
        let short = format!("{long_secret}\n{}", "s".repeat(RECOMMENDED_SECRET_LEN - 1));
        let findings = findings_for("::", secrets(&short), Some(file.clone()));
        std::fs::remove_file(&file).expect("the file");
        assert_eq!(findings.len(), 2);
        assert!(findings.iter().all(|(level, _)| *level == FindingLevel::Odd), "{findings:?}");
        assert!(
            findings[0].1.contains("shorter") && findings[1].1.contains("every user"),
            "{findings:?}"
        );
        assert!(!format!("{findings:?}").contains(&long_secret), "{findings:?}");
    }
}
