//! The commands in docs/operate/rotation.md that rotate the password and the hive secret.

use std::process::Command;

use hive_test_support::certificates::{CertFiles, CertificateAuthority, cert_file_contents};
use hive_test_support::files::{TempDir, temp_dir, write_script};
use hive_test_support::markdown::code_blocks;
use hive_test_support::process::run_for_stdout;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::find_server;

use crate::checkout::read_file;

const OLD_SECRET: &str = r#"the "old" \n one"#;
const NEW_SECRET: &str = r#"a \\ "new" $one 'too'"#;

/// Plays a cluster with one pod. The pod's mounts are the folders `pod-*`, and a change of the
/// Secret appears there at once.
const FAKE_KUBECTL: &str = r#"#!/bin/sh
case $1 in
get) echo pod/one ;;
exec)
    for last in "$@"; do :; done
    exec sh -c "$(printf '%s' "$last" | sed "s#/etc/redis-hive-#$PWD/pod-#g")"
    ;;
create)
    for word in "$@"; do
        case ${word#--from-file=} in
        "$word") ;;
        *=*) echo "cp ${word##*=} pod-secrets/$(echo "$word" | cut -d = -f 2)" ;;
        *) echo "cp ${word##*=} pod-secrets/" ;;
        esac
    done
    ;;
patch) sh "$5" ;;
# Kubernetes would remove every key that the applied Secret lacks.
apply) rm pod-secrets/* ;;
esac
"#;
const REDIS_CLI_WRAPPER: &str = "#!/bin/sh\nPATH=${PATH#*:} exec redis-cli -h \"$SERVER\" \"$@\"\n";
const FAKE_OPENSSL: &str = "#!/bin/sh\ncat next\n";

/// An operator's working directory, with fakes of the programs that the document calls.
struct OperatorShell {
    dir: TempDir,
}

impl OperatorShell {
    fn new() -> OperatorShell {
        let dir = temp_dir();
        std::fs::create_dir_all(dir.join("bin")).expect("a folder");
        let shell = OperatorShell { dir };
        for (program, text) in
            [("kubectl", FAKE_KUBECTL), ("redis-cli", REDIS_CLI_WRAPPER), ("openssl", FAKE_OPENSSL)]
        {
            write_script(&shell.dir.join("bin").join(program), text);
        }
        for file in ["redis-password", "hive-secret"] {
            shell.write(file, &format!("{OLD_SECRET}\n"));
            shell.write(&format!("pod-secrets/{file}"), &format!("{OLD_SECRET}\n"));
        }
        shell.write("pod-secrets/view-secret", OLD_SECRET);
        shell.write("next", &format!("{NEW_SECRET}\n"));
        shell
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.dir.join(file);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        std::fs::write(path, text).expect("a file");
    }

    /// Runs commands of the document in bash, and returns their output.
    fn run(&self, script: &str, server: &str) -> String {
        let path = format!("{}:{}", self.dir.join("bin").display(), std::env::var("PATH").unwrap());
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-s"]).current_dir(&self.dir);
        run_for_stdout(bash.env("PATH", path).env("SERVER", server), script.as_bytes())
    }

    /// The contents of a key of the Secret, as mounted in the pod.
    fn mounted_secret(&self, key: &str) -> String {
        let path = self.dir.join("pod-secrets").join(key);
        std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{key}: {error}"))
    }

    /// Starts the pod's Redis with the old password.
    fn start_server(&self, tls: bool) -> Option<RedisServer> {
        let redis = find_server(if tls { "tls" } else { "hive" })?;
        let server = if tls {
            let authority = CertificateAuthority::new("the CA of this pod");
            let identity = authority.identity(&[]);
            for (file, text) in cert_file_contents(&authority.pem, &identity) {
                let mounted =
                    [("ca.pem", "ca.crt"), ("cert.pem", "tls.crt"), ("key.pem", "tls.key")];
                let name = mounted.iter().find(|(from, _)| *from == file).expect("a known file").1;
                self.write(&format!("pod-tls/{file}"), text);
                self.write(&format!("pod-tls/{name}"), text);
            }
            let files = CertFiles::in_dir(&self.dir.join("pod-tls"));
            RedisServer::with_tls(&redis, &files.redis_flags(6379))
        } else {
            RedisServer::master(&redis)
        };
        server.query(&["ACL", "SETUSER", "hive", "on", &format!(">{OLD_SECRET}")]);
        server.query(&["CONFIG", "SET", "requirepass", OLD_SECRET]);
        Some(server)
    }
}

/// The shell blocks below this heading.
fn section_commands(heading: &str) -> Vec<String> {
    let text = read_file("docs/operate/rotation.md");
    let rest = text.split_once(heading).expect("the heading is there").1;
    let section_text = rest.split("\n## ").next().expect("a first part");
    let blocks = code_blocks(section_text).into_iter();
    blocks.filter(|block| block.info.starts_with("sh ")).map(|block| block.text).collect()
}

/// Repeats each `change default` for the user `hive`, as an operator must if the sidecar has its
/// own ACL user.
fn with_own_user(script: &str) -> String {
    let mut commands = String::new();
    for line in script.lines() {
        commands += &format!("{line}\n");
        if let Some(change) = line.strip_prefix("change default ") {
            commands += &format!("change hive {change}\n");
        }
    }
    commands
}

#[test]
fn the_password_is_rotated_as_documented() {
    let mut commands = section_commands("## A new password\n");
    let at = commands.iter().position(|block| block.contains("tls=")).expect("a block about TLS");
    let about_tls = commands.remove(at);
    for tls in [false, true] {
        let shell = OperatorShell::new();
        let Some(server) = shell.start_server(tls) else { return };
        let first = if tls { about_tls.as_str() } else { "" };
        let script = with_own_user(&[first, &commands.concat()].concat());
        let printed = shell.run(&script, &server.addr.ip.to_string());
        assert_eq!(printed.trim(), "OK\nOK\nOK\nOK", "TLS {tls}");
        for user in ["default", "hive"] {
            let login = |password| server.try_query(&["AUTH", user, password]);
            assert!(login(NEW_SECRET).is_ok(), "TLS {tls}, {user}: the new password is refused");
            assert!(login(OLD_SECRET).is_err(), "TLS {tls}, {user}: the old password is accepted");
        }
        // Applications use the whole file as their password, so it must have no line end.
        assert_eq!(shell.mounted_secret("redis-password"), NEW_SECRET, "TLS {tls}");
        assert_eq!(shell.mounted_secret("view-secret"), OLD_SECRET, "other keys stay");
    }
}

#[test]
fn the_secret_of_the_nodes_is_rotated_as_documented() {
    let shell = OperatorShell::new();
    shell.run(&section_commands("## A new secret of the nodes\n").concat(), "");
    assert_eq!(shell.mounted_secret("hive-secret"), NEW_SECRET);
    assert_eq!(shell.mounted_secret("view-secret"), OLD_SECRET, "other keys stay");
}
