//! Taking over the data of a server outside of the hive, while it works.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use hive_test_support::certificates::{CertificateAuthority, cert_file_contents};
use hive_test_support::client::{Auth, connect};
use hive_test_support::files::repo_root;
use hive_test_support::keys::{assert_has_keys, missing_keys_at, write_keys};
use hive_test_support::prerequisites::{find_server, skip};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::Writer;
use redis_hive::cli::dev::nodes::{NodePart, REDIS_PORT};
use redis_hive::cli::dev::process::ChildProcess;

use super::access::supports_tls;
use super::old_server::{
    SOURCE_HOST, SourceServer, SwitchableRelay, assert_refused, import_command, importing_node,
};
use super::restore::{assert_succeeds, cli_command, hive_with_rescue_dir, output_text};

const SOURCE_PASSWORD: &str = "sesame-of-the-old-server";

/// Clients of the old server write until the cutover and continue at the hive. Nothing acknowledged is missing.
#[test]
fn the_hive_takes_over_while_clients_write() {
    let Some((mut hive, _)) = hive_with_rescue_dir(3) else { return };
    let before = hive.wait_until_stable();
    let (old, keys) = SourceServer::start_default(&hive, &[], 3_000);
    let address = SwitchableRelay::start(hive.ip(SOURCE_HOST + 1), old.addr);
    let writer = Writer::start(&hive, "while", &[address.addr]);
    let started = assert_succeeds(import_command(&hive, before.master, &["start", &old.url()]));
    assert!(started.contains("follows its writes") && !started.contains("log in"), "{started}");
    // The connection breaks, and the local Redis continues where it was.
    redis::cmd("CLIENT")
        .arg("KILL")
        .arg("TYPE")
        .arg("replica")
        .exec(&mut old.connect())
        .expect("cut");
    writer.wait_for(200);
    wait::until("it follows again", || {
        assert_succeeds(import_command(&hive, 1, &["status"])).contains("follows its writes")
    });
    assert!(hive.still_agrees(&[1, 2, 3], before), "the hive works as before");

    let by = ["cutover", "--by", "ada", "--reason", "the move"];
    let ended = assert_succeeds(import_command(&hive, 1, &by));
    address.set_target(hive.write_addr(2));
    assert!(ended.contains("ada at") && ended.contains("Writes waited for"), "{ended}");
    // Its clients are just being disconnected.
    wait::until("the old server refuses writes", || {
        let mut client = connect(old.addr, &old.auth).ok()?;
        let written = redis::cmd("SET").arg("late").arg("late").exec(&mut client);
        let refusal = written.expect_err("it accepts no write");
        refusal.to_string().contains("read only").then_some(())
    });
    let read: Option<String> =
        redis::cmd("GET").arg("old:1").query(&mut old.connect()).expect("a read");
    assert_eq!(read.as_deref(), Some("old:1"), "it still answers reads");
    writer.wait_for(200);
    let written = writer.stop();
    let after = hive.wait_until_stable_for(2 * TIMEOUT);
    assert_ne!(after.master, before.master);
    let all: Vec<String> = keys.into_iter().chain(written.acked).collect();
    assert_has_keys(&hive, 1, &[1, 2, 3], &all);
    eprintln!(
        "{} writes; the longest pause of the writer: {:?}; {ended}",
        all.len(),
        written.longest_outage
    );
    assert!(written.longest_outage < Duration::from_secs(3), "{:?}", written.longest_outage);
    let explained = assert_succeeds(cli_command(&hive, after.leader, &["explain"]));
    eprintln!("{explained}");
    assert!(explained.contains("Imported: ada"), "{explained}");
}

/// The password is read from a file, and appears nowhere else.
#[test]
fn a_server_with_a_password_is_imported_and_the_password_stays_secret() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    hive.wait_until_stable();
    let (old, keys) = SourceServer::start_default(&hive, &["--requirepass", SOURCE_PASSWORD], 100);
    assert_refused(import_command(&hive, 1, &["start", &old.url()]), "NOAUTH");
    let file = hive.dir().join("old-password");
    let start = ["start", &old.url(), "--password-file", file.to_str().expect("a path")];
    std::fs::write(&file, "wrong\n").expect("a file");
    assert_refused(import_command(&hive, 1, &start), "WRONGPASS");
    std::fs::write(&file, format!("{SOURCE_PASSWORD}\n")).expect("a file");
    let started = assert_succeeds(import_command(&hive, 1, &start));
    assert!(started.contains("clients cannot log in at the hive"), "{started}");
    assert_succeeds(import_command(&hive, 1, &["cutover"]));
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2], &keys);
    let journal = [1, 2].map(|host| hive.status(host).expect("a status").to_string());
    let texts = [hive.sidecar_log(1), hive.sidecar_log(2), journal.concat()];
    assert!(texts.iter().all(|text| !text.contains(SOURCE_PASSWORD)));
    assert!(texts[..2].concat().contains("imported the data of another server"));
}

/// An ACL user with exactly the rights that docs/migrate.md names. The old server has never denied it anything.
#[test]
fn the_documented_acl_rules_suffice_for_an_import() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    hive.wait_until_stable();
    let page = std::fs::read_to_string(repo_root().join("docs/migrate.md"));
    let page = page.expect("the page");
    let permissions = page.split('`').find(|code| code.starts_with("+psync ")).expect("the rights");
    let password = format!(">{SOURCE_PASSWORD}");
    let user = ["--user", "mover", "on", &password];
    let args: Vec<&str> = user.into_iter().chain(permissions.split(' ')).collect();
    let (old, keys) = SourceServer::start_default(&hive, &args, 100);
    let from = old.url().replace("://", "://mover@");
    let mut start = import_command(&hive, 1, &["start", &from]);
    start.env("HIVE_IMPORT_PASSWORD", SOURCE_PASSWORD);
    assert_succeeds(start);
    assert_succeeds(import_command(&hive, 1, &["cutover"]));
    let denied: redis::Value =
        redis::cmd("ACL").arg("LOG").query(&mut old.connect()).expect("the log");
    assert_eq!(denied, redis::Value::Array(Vec::new()));
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2], &keys);
}

/// The hive has data of its own: it is replaced only on purpose, and kept if the import is aborted.
#[test]
fn an_aborted_import_leaves_both_sides_as_they_were() {
    let Some((mut hive, saved)) = hive_with_rescue_dir(3) else { return };
    let own = write_keys(&hive, 1, "own", 250, 2);
    let before = hive.wait_until_stable();
    let (old, keys) = SourceServer::start_default(&hive, &[], 500);
    assert_refused(import_command(&hive, 1, &["start", &old.url()]), "250 keys");
    let by = ["--by", "ada", "--reason", "the move"];
    assert_succeeds(import_command(
        &hive,
        1,
        &[&["start", &old.url(), "--replace"][..], &by].concat(),
    ));
    assert_eq!(std::fs::read_dir(&saved).expect("the folder").count(), 1, "the data is saved");
    assert_refused(import_command(&hive, 1, &["start", "redis://other", "--replace"]), "already");
    // The first command may have been interrupted.
    let restarted = assert_succeeds(import_command(&hive, 1, &["start", &old.url(), "--replace"]));
    assert!(
        restarted.contains("runs already") && restarted.contains("follows its writes"),
        "{restarted}"
    );
    assert_has_keys(&hive, 1, &[], &own);
    let text = assert_succeeds(import_command(
        &hive,
        1,
        &["abort", "--by", "bob", "--reason", "not today"],
    ));
    assert!(text.contains("keep their data"), "{text}");
    let explained = assert_succeeds(cli_command(&hive, 1, &["explain"])).replace('\n', " ");
    for (by, description) in [("ada", "(the move) began to import"), ("bob", "(not today) aborted")]
    {
        let reported = explained.split(&format!("{by} at ")).nth(1).unwrap_or_default();
        assert!(reported.contains(description), "{by}: {explained}");
    }
    let after = hive.wait_until_stable();
    assert!(after.is_unchanged_from(before));
    assert_has_keys(&hive, 1, &[1, 2, 3], &own);
    old.set("new").expect("the old server accepts writes");
    assert_eq!(missing_keys_at(&hive, old.addr, &keys), [""; 0]);
    assert_refused(import_command(&hive, 1, &["cutover"]), "no import runs");
}

/// The old server, the importing Redis or the master dies while the data is followed.
#[test]
fn deaths_before_the_cutover_lose_nothing() {
    let Some((mut hive, _)) = hive_with_rescue_dir(3) else { return };
    let before = hive.wait_until_stable();
    let (mut old, keys) = SourceServer::start_default(&hive, &[], 500);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url()]));
    let importing_host = importing_node(&hive);
    hive.kill(importing_host, NodePart::Redis).expect("kill");
    wait::until("the import has ended", || {
        let output =
            import_command(&hive, importing_host, &["status"]).output().expect("the command");
        output_text(&output).contains("nothing was imported")
    });
    hive.restart(importing_host, NodePart::Redis).expect("start");
    assert!(hive.wait_until_stable().is_unchanged_from(before));

    assert_succeeds(import_command(&hive, 1, &["start", &old.url()]));
    hive.kill(before.master, NodePart::Both).expect("kill");
    let survivors: Vec<u8> = (1..=3).filter(|host| *host != before.master).collect();
    wait::until("another node leads", || hive.agreement(&survivors));
    old.set("later").expect("the old server works");
    assert_succeeds(import_command(&hive, survivors[0], &["cutover"]));
    let after = hive.wait_until_stable_for(2 * TIMEOUT);
    let all: Vec<String> = keys.into_iter().chain(["later".to_owned()]).collect();
    assert_has_keys(&hive, after.master, &survivors, &all);
    old.process.kill();
}

#[test]
fn the_importing_node_dies_in_the_cutover() {
    run_importer_crash_in_cutover(None);
}

/// The importing node dies when the old server has just ended its writes, and no other node has the data: another node lets
/// the old server accept writes again. `program`: the old server; `None`: the one of the hive.
pub fn run_importer_crash_in_cutover(program: Option<&Path>) {
    let Some((mut hive, _)) = hive_with_rescue_dir(3) else { return };
    let own = write_keys(&hive, 1, "own", 250, 2);
    let before = hive.wait_until_stable();
    let program = program.unwrap_or(&hive.options().redis_server).to_owned();
    let (old, keys) = SourceServer::start(&hive, &program, SOURCE_HOST, &[], 500);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url(), "--replace"]));
    let importing_host = importing_node(&hive);
    let mut watch = old.connect();
    let mut cutover = import_command(&hive, before.master, &["cutover"]);
    let cutover = std::thread::spawn(move || cutover.output().expect("the command"));
    // No pause between the questions: the hive takes over within milliseconds.
    let started = Instant::now();
    while !redis::cmd("INFO")
        .arg("replication")
        .query::<String>(&mut watch)
        .is_ok_and(|info| info.contains("role:slave"))
    {
        assert!(started.elapsed() < TIMEOUT, "the old server ends its writes");
    }
    hive.kill(importing_host, NodePart::Both).expect("kill");
    let ended = cutover.join().expect("it ends");
    assert!(
        !ended.status.success() && output_text(&ended).contains("import status"),
        "{}",
        output_text(&ended)
    );
    wait::within("the old server accepts writes again", 2 * TIMEOUT, || old.set("later").ok());
    let survivors: Vec<u8> = (1..=3).filter(|host| *host != importing_host).collect();
    wait::until("the others lead", || hive.agreement(&survivors));
    assert_has_keys(&hive, survivors[0], &survivors, &own);
    assert_eq!(missing_keys_at(&hive, old.addr, &keys), [""; 0]);
    let output = import_command(&hive, survivors[0], &["status"]).output().expect("the command");
    assert!(output_text(&output).contains("accepts writes again"), "{}", output_text(&output));
}

/// With `--hold` the clients of the old server wait with their writes until they are disconnected, so they get no error
/// for a write.
#[test]
fn writers_of_the_old_server_can_be_held_after_the_cutover() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    hive.wait_until_stable();
    let (old, _) = SourceServer::start_default(&hive, &[], 10);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url()]));
    let mut waiting = old.connect();
    redis::cmd("PING").exec(&mut waiting).expect("connected");
    assert_succeeds(import_command(&hive, 1, &["cutover", "--hold", "2"]));
    let lost = redis::cmd("SET").arg("late").arg(1).exec(&mut waiting).expect_err("no reply");
    assert!(lost.is_connection_dropped() || lost.is_io_error(), "{lost}");
    let refused = old.set("late").expect_err("it accepts no write");
    assert!(refused.to_string().contains("read only"), "{refused}");
}

/// Clients keep their address, which leads to the hive after the cutover. What the nodes order the old server to do must not reach
/// the hive there.
#[test]
fn the_address_of_the_old_server_may_lead_to_the_hive_while_clients_wait() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    hive.wait_until_stable();
    let (old, _) = SourceServer::start_default(&hive, &[], 10);
    let address = SwitchableRelay::start(hive.ip(SOURCE_HOST + 1), old.addr);
    assert_succeeds(import_command(&hive, 1, &["start", &format!("redis://{}", address.addr)]));
    assert_succeeds(import_command(&hive, 1, &["cutover", "--hold", "2"]));
    address.set_target(hive.write_addr(1));
    let mut moved = connect(address.addr, &old.auth).expect("connect to the hive");
    let written = redis::cmd("SET").arg("moved").arg(1).exec(&mut moved);
    written.expect("the hive accepts writes");
    // Both nodes end the wait of the old clients meanwhile.
    wait::holds_for("the client stays connected", Duration::from_secs(10), || {
        redis::cmd("PING").exec(&mut moved).is_ok()
    });
    let refused = old.set("late").expect_err("it accepts no write");
    assert!(refused.to_string().contains("read only"), "{refused}");
}

#[test]
fn a_refused_command_does_not_stop_the_writers_of_the_old_server() {
    run_source_revokes_permission(None, &["--hold", "2"]);
}

/// The old server takes a right away after the import has begun: the cutover fails, and its clients write as before. Without that
/// right no import begins. `program`: the old server; `None`: the one of the hive.
pub fn run_source_revokes_permission(program: Option<&Path>, more: &[&str]) {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    hive.wait_until_stable();
    let program = program.unwrap_or(&hive.options().redis_server).to_owned();
    let (old, _) = SourceServer::start(&hive, &program, SOURCE_HOST, &[], 10);
    let allow = |permissions: &[&str]| {
        let mut user = redis::cmd("ACL");
        user.arg("SETUSER").arg("mover").arg(permissions).exec(&mut old.connect()).expect("a user");
    };
    allow(&["on", &format!(">{SOURCE_PASSWORD}"), "~*", "+@all"]);
    let start = || {
        let mut start =
            import_command(&hive, 1, &["start", &old.url().replace("://", "://mover@")]);
        start.env("HIVE_IMPORT_PASSWORD", SOURCE_PASSWORD);
        start
    };
    assert_succeeds(start());
    allow(&["-replicaof"]);
    assert_refused(import_command(&hive, 1, &[&["cutover"], more].concat()), "replicaof");
    old.set("later").expect("the old server accepts writes");
    assert_succeeds(import_command(&hive, 1, &["abort"]));
    assert_refused(start(), "replicaof");
}

/// During a pause of failovers, and without the last writes, there is no cutover, and the old server works on. Without its
/// old server the hive keeps its data.
#[test]
fn a_refused_cutover_is_explained_and_the_old_server_keeps_working() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    let before = hive.wait_until_stable();
    let (mut old, _) = SourceServer::start_default(&hive, &[], 100);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url()]));
    assert_succeeds(cli_command(&hive, 1, &["pause"]));
    assert_refused(import_command(&hive, 1, &["cutover"]), "failovers are paused");
    assert_succeeds(cli_command(&hive, 1, &["resume"]));
    let importing_host = importing_node(&hive);
    hive.freeze(importing_host, NodePart::Redis).expect("freeze");
    assert_refused(import_command(&hive, 1, &["cutover"]), "has not taken over");
    hive.thaw(importing_host, NodePart::Redis).expect("thaw");
    old.set("later").expect("the old server accepts writes");
    old.process.kill();
    assert_refused(import_command(&hive, 1, &["cutover"]), "has not taken over");
    assert_succeeds(import_command(&hive, 1, &["abort"]));
    assert!(hive.wait_until_stable().is_unchanged_from(before));
}

/// A Sentinel names the server. It must forget it before the cutover, because it would make a replica the master.
#[test]
fn a_server_is_found_through_its_sentinel() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    hive.wait_until_stable();
    let (old, keys) = SourceServer::start_default(&hive, &[], 100);
    let file = hive.dir().join("sentinel.conf");
    let (ip, port) = (hive.ip(SOURCE_HOST + 1), 26379);
    let watch = format!("sentinel monitor mymaster {} {REDIS_PORT} 1", old.addr.ip());
    std::fs::write(&file, format!("port {port}\nbind {ip}\n{watch}\n")).expect("a file");
    let options = hive.options();
    let args = [file.to_str().expect("a path"), "--sentinel"];
    let log = hive.dir().join("sentinel.log");
    let _sentinel =
        ChildProcess::start(&options.exe, &options.redis_server, args, log).expect("start");
    let sentinel = SocketAddr::from((ip, port));
    wait::until("the Sentinel watches the server", || {
        let mut query = redis::cmd("PUBSUB");
        let query = query.arg("CHANNELS").arg("__sentinel__:*");
        let found: Vec<String> = query.query(&mut old.connect()).ok()?;
        (!found.is_empty()).then_some(())
    });
    let at = |name: &str| format!("redis+sentinel://{sentinel}/{name}");
    assert_refused(import_command(&hive, 1, &["start", &at("other")]), "knows no master 'other'");
    assert_succeeds(import_command(&hive, 1, &["start", &at("mymaster")]));
    assert_refused(import_command(&hive, 1, &["cutover"]), "SENTINEL REMOVE");
    let mut sentinel_client = connect(sentinel, &Auth::None).expect("connect to the Sentinel");
    redis::cmd("SENTINEL")
        .arg("REMOVE")
        .arg("mymaster")
        .exec(&mut sentinel_client)
        .expect("removed");
    wait::until("nothing watches the old server", || {
        import_command(&hive, 1, &["cutover"]).status().expect("the command").success()
    });
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2], &keys);
}

#[test]
fn a_server_with_tls_is_imported() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    if !supports_tls(&hive.options().redis_server) {
        skip("this server has no TLS");
        return;
    }
    hive.wait_until_stable();
    let (authority, port) = (CertificateAuthority::new("old"), 6400);
    let identity = authority.identity(&[hive.ip(SOURCE_HOST).into()]);
    let path = |name: &str| hive.dir().join(name).to_string_lossy().into_owned();
    for (name, text) in cert_file_contents(&authority.pem, &identity) {
        std::fs::write(path(name), text).expect("a file");
    }
    let (ca, cert, key) = (path("ca.pem"), path("cert.pem"), path("key.pem"));
    let args = ["--tls-port", "6400", "--tls-cert-file", &cert, "--tls-key-file", &key];
    let more =
        ["--tls-ca-cert-file", &*ca, "--tls-auth-clients", "no", "--requirepass", SOURCE_PASSWORD];
    let (_old, keys) = SourceServer::start_default(&hive, &[&args[..], &more].concat(), 100);
    let from = format!("rediss://{}:{port}", hive.ip(SOURCE_HOST));
    assert_refused(import_command(&hive, 1, &["start", &from]), "--ca-file");
    let other = path("other.pem");
    std::fs::write(&other, CertificateAuthority::new("other").pem).expect("a file");
    assert_refused(
        import_command(&hive, 1, &["start", &from, "--ca-file", &other]),
        "signed by no CA of --ca-file",
    );
    // In a container without a shell there are no files: `cat old-password ca.pem | kubectl exec -i …`
    let input = path("input");
    std::fs::write(&input, SOURCE_PASSWORD.to_owned() + &authority.pem).expect("a file");
    let mut start =
        import_command(&hive, 1, &["start", &from, "--password-file", "-", "--ca-file", "-"]);
    start.stdin(File::open(input).expect("the file"));
    assert_succeeds(start);
    assert_succeeds(import_command(&hive, 1, &["cutover"]));
    hive.wait_until_stable_for(2 * TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2], &keys);
}

/// Every refusal names its reason and the cure, and changes nothing.
#[test]
fn what_cannot_be_imported_is_refused_at_once() {
    let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
    let before = hive.wait_until_stable();
    let (old, _) = SourceServer::start_default(&hive, &[], 10);
    let upstream = old.addr.ip().to_string();
    let port = REDIS_PORT.to_string();
    let replica = ["--replicaof", &upstream, &port];
    let (replica, _) =
        SourceServer::start(&hive, &hive.options().redis_server, SOURCE_HOST + 1, &replica, 0);
    assert_refused(
        import_command(&hive, 1, &["start", &replica.url()]),
        &format!("redis://{}", old.addr),
    );
    let own = format!("redis://{}", hive.redis_addr(before.master));
    assert_refused(import_command(&hive, 1, &["start", &own]), "belongs to this hive");
    let absent = format!("redis://{}", hive.redis_addr(SOURCE_HOST + 2));
    assert_refused(import_command(&hive, 1, &["start", &absent]), "nothing listens there");
    let server = hive.options().redis_server.clone();
    let (large, _) =
        SourceServer::start(&hive, &server, SOURCE_HOST + 3, &["--databases", "32"], 0);
    let mut pipe = redis::pipe();
    pipe.cmd("SELECT").arg(20).cmd("SET").arg("key").arg(1);
    pipe.exec(&mut large.connect()).expect("a write");
    assert_refused(import_command(&hive, 1, &["start", &large.url()]), "keys in database 20");
    let usage =
        import_command(&hive, 1, &["start", "redis://:sesame@old"]).output().expect("the command");
    assert!(usage.status.code() == Some(64) && output_text(&usage).contains("--password-file"));
    assert_refused(import_command(&hive, 1, &["status"]), "no import runs");
    assert!(hive.wait_until_stable().is_unchanged_from(before));
    wait::holds_for("nothing changes", Duration::from_millis(500), || {
        hive.still_agrees(&[1, 2], before)
    });
}

/// Every installed server: the ones that are not newer than that of the hive are imported, the others refused.
#[test]
fn other_versions_are_imported_or_refused() {
    for (host, name) in (SOURCE_HOST..).zip(["redis-6.2", "redis-8.8", "valkey-9.1"]) {
        let Some(program) = find_server(name) else { continue };
        let Some((mut hive, _)) = hive_with_rescue_dir(2) else { return };
        hive.wait_until_stable();
        let (old, keys) = SourceServer::start(&hive, &program, host, &[], 300);
        let done = import_command(&hive, 1, &["start", &old.url()]).output().expect("the command");
        if !done.status.success() {
            assert!(
                output_text(&done).contains("use the same version in the hive"),
                "{name}: {}",
                output_text(&done)
            );
            eprintln!("{name}: refused");
            continue;
        }
        old.set("last").expect("a write");
        let text = assert_succeeds(import_command(&hive, 1, &["cutover"]));
        hive.wait_until_stable_for(2 * TIMEOUT);
        assert_has_keys(&hive, 1, &[1, 2], &keys);
        eprintln!("{name}: {text}");
    }
}
