//! Secrets are changed as the document says, with a cluster that is played.

use std::path::{Path, PathBuf};
use std::process::Command;

use hive_test_support::tools::{stdout, write_script};

use super::markdown::{blocks, documents};
use super::support::certs::{Authority, Files, contents};
use super::support::servers::{Server, binary};

const OLD: &str = r#"the "old" \n one"#;
const NEW: &str = r#"a \\ "new" $one 'too'"#;

/// One pod, whose files are below this folder, and a Secret that arrives in it at once.
const KUBECTL: &str = r#"#!/bin/sh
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
# The Secret that is applied lacks keys, and Kubernetes removes them.
apply) rm pod-secrets/* ;;
esac
"#;
const REDIS_CLI: &str = "#!/bin/sh\nexec /usr/bin/redis-cli -h \"$SERVER\" \"$@\"\n";
const OPENSSL: &str = "#!/bin/sh\ncat next\n";

/// Somebody's folder, with the programs that the document calls.
struct Desk {
    dir: PathBuf,
}

impl Desk {
    fn new(name: &str) -> Desk {
        let process = std::process::id();
        let dir = std::env::temp_dir().join(format!("redis-hive-rotation-{process}-{name}"));
        std::fs::create_dir_all(dir.join("bin")).expect("a folder");
        let desk = Desk { dir };
        for (program, text) in
            [("kubectl", KUBECTL), ("redis-cli", REDIS_CLI), ("openssl", OPENSSL)]
        {
            write_script(&desk.dir.join("bin").join(program), text);
        }
        for file in ["redis-password", "hive-secret"] {
            desk.write(file, &format!("{OLD}\n"));
            desk.write(&format!("pod-secrets/{file}"), &format!("{OLD}\n"));
        }
        desk.write("pod-secrets/view-secret", OLD);
        desk.write("next", &format!("{NEW}\n"));
        desk
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.dir.join(file);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        std::fs::write(path, text).expect("a file");
    }

    /// Runs commands of the document as a person would. Returns what they print.
    fn run(&self, script: &str, server: &str) -> String {
        let path = format!("{}:/usr/bin:/bin", self.dir.join("bin").display());
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-s"]).current_dir(&self.dir);
        stdout(bash.env("PATH", path).env("SERVER", server), script.as_bytes())
    }

    /// A key of the Secret, as the pod has it.
    fn mounted(&self, key: &str) -> String {
        let path = self.dir.join("pod-secrets").join(key);
        std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{key}: {error}"))
    }

    /// A server in the pod, which asks for the old password.
    fn server(&self, tls: bool) -> Option<Server> {
        let redis = binary("redis-system")?;
        let server = if tls {
            let authority = Authority::new("the CA of this pod");
            let identity = authority.identity(&[]);
            for (file, text) in contents(&authority.pem, &identity) {
                let mounted =
                    [("ca.pem", "ca.crt"), ("cert.pem", "tls.crt"), ("key.pem", "tls.key")];
                let name = mounted.iter().find(|(from, _)| *from == file).expect("one of them").1;
                self.write(&format!("pod-tls/{file}"), text);
                self.write(&format!("pod-tls/{name}"), text);
            }
            let files = Files::inside(&self.dir.join("pod-tls"));
            Server::with_tls(&redis, &files.redis_flags(6379))
        } else {
            Server::master(&redis)
        };
        server.ask(&["ACL", "SETUSER", "hive", "on", &format!(">{OLD}")]);
        server.ask(&["CONFIG", "SET", "requirepass", OLD]);
        Some(server)
    }
}

impl Drop for Desk {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// The commands below this heading, each block by itself.
fn section(heading: &str) -> Vec<String> {
    let document = documents().into_iter().find(|it| it.path == Path::new("docs/security.md"));
    let text = document.expect("the document").text;
    let rest = text.split_once(heading).expect("the heading is there").1;
    let own = rest.split("\n### ").next().expect("a first part");
    blocks(own).into_iter().map(|block| block.text).collect()
}

/// The commands of somebody whose redis-hive logs in as the user `hive`: each `change` is for that user too.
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
fn the_password_is_changed_as_the_document_tells() {
    let mut commands = section("### A new password\n");
    let at = commands.iter().position(|block| block.contains("tls=")).expect("a block about TLS");
    let about_tls = commands.remove(at);
    for tls in [false, true] {
        let desk = Desk::new(if tls { "tls" } else { "plain" });
        let Some(server) = desk.server(tls) else { return };
        let first = if tls { about_tls.as_str() } else { "" };
        let script = with_own_user(&[first, &commands.concat()].concat());
        let told = desk.run(&script, &server.addr.ip.to_string());
        assert_eq!(told.trim(), "OK\nOK\nOK\nOK", "TLS {tls}");
        for user in ["default", "hive"] {
            let login = |password| server.try_ask(&["AUTH", user, password]);
            assert!(login(NEW).is_ok(), "TLS {tls}, {user}: the new one is taken");
            assert!(login(OLD).is_err(), "TLS {tls}, {user}: the old one is not");
        }
        // Applications take every byte of it.
        assert_eq!(desk.mounted("redis-password"), NEW, "TLS {tls}");
        assert!(desk.mounted("exporter-passwords.json").contains(NEW), "TLS {tls}");
        assert_eq!(desk.mounted("view-secret"), OLD, "other keys stay");
    }
}

#[test]
fn the_secret_of_the_nodes_is_changed_as_the_document_tells() {
    let desk = Desk::new("nodes");
    desk.run(&section("### A new secret of the nodes\n").concat(), "");
    assert_eq!(desk.mounted("hive-secret"), NEW);
    assert_eq!(desk.mounted("view-secret"), OLD, "other keys stay");
}
