//! `deploy/compose/secrets`, which creates the password and the hive secret for Compose.

use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};

use hive_test_support::files::{TempDir, repo_root, temp_dir, write_script};
use hive_test_support::process::{run_command, run_for_stdout};
use serde_json::Value;

use super::path_with;
use crate::manifests::compose::{read_compose_file, services};
use crate::objects::as_slice;

/// A copy of the script in an empty folder, with a fake `docker` that lists one container or none.
struct SecretsScript(TempDir);

impl SecretsScript {
    fn new(container: &str) -> SecretsScript {
        let dir = temp_dir();
        std::fs::copy(repo_root().join("deploy/compose/secrets"), dir.join("secrets"))
            .expect("a copy");
        // The real programs might list the containers of a hive on this machine.
        for program in ["docker", "podman-compose"].map(|name| dir.join(name)) {
            let script = format!("#!/bin/sh\nprintf '{container}'\n");
            write_script(&program, &script);
        }
        SecretsScript(dir)
    }

    fn run(&self) -> Output {
        let path = path_with(&self.0);
        run_command(Command::new("sh").arg(self.0.join("secrets")).env("PATH", path), b"")
    }

    fn read_secrets(&self) -> [String; 2] {
        ["redis-password", "hive-secret"].map(|name| {
            std::fs::read_to_string(self.0.join("secret").join(name)).expect("a secret")
        })
    }
}

#[test]
fn secrets_are_created_once_in_a_private_folder() {
    let secrets = SecretsScript::new("");
    assert!(secrets.run().status.success());
    let [password, secret] = secrets.read_secrets();
    assert!(password.len() == 64 && secret.len() == 64 && password != secret);
    assert!(password.bytes().all(|byte| byte.is_ascii_hexdigit()));
    assert!(secrets.run().status.success());
    assert_eq!(secrets.read_secrets(), [password, secret], "a second run changes nothing");
    let mode = std::fs::metadata(secrets.0.join("secret")).expect("a folder").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn only_a_new_hive_gets_a_fixed_name() {
    let settings_after_run = |files: &[(&str, &str)]| {
        let secrets = SecretsScript::new("");
        std::fs::create_dir(secrets.0.join("secret")).expect("a folder");
        files.iter().for_each(|(name, text)| drop(secrets.0.write(name, text)));
        assert!(secrets.run().status.success());
        std::fs::read_to_string(secrets.0.join(".env")).unwrap_or_default()
    };
    let without_line_end = settings_after_run(&[(".env", "HIVE_PORTS=8")]);
    assert_eq!(without_line_end, "HIVE_PORTS=8\nHIVE_NAME=redis-hive-peers.\n");
    assert_eq!(settings_after_run(&[(".env", "HIVE_NAME=shop\n")]), "HIVE_NAME=shop\n");
    assert_eq!(settings_after_run(&[("secret/redis-password", "of a running hive")]), "");
}

/// In a second folder, Compose would take the running containers for its own and replace them all.
#[test]
fn a_second_folder_gets_no_secrets_while_the_hive_runs() {
    let secrets = SecretsScript::new("0123456789ab\\n");
    let refused = secrets.run();
    assert!(!refused.status.success() && !secrets.0.join("secret").exists());
    let reason = String::from_utf8_lossy(&refused.stderr).into_owned();
    let advice = reason.lines().find(|line| line.contains(">>.env")).expect("a command");
    let file = read_compose_file("compose.yaml");
    let settings =
        run_for_stdout(Command::new("sh").args(["-c", &advice.replace(">>.env", "")]), b"");
    assert!(settings.contains("COMPOSE_PROJECT_NAME="), "{settings}");
    let ports = file.iter().flat_map(services).flat_map(|(_, service)| as_slice(&service["ports"]));
    for port in ports.filter_map(Value::as_str) {
        assert!(port.starts_with("127.0.0.1:${HIVE_PORTS:-7}"), "{port}");
        assert!(settings.contains("HIVE_PORTS="), "{settings}");
    }
}
