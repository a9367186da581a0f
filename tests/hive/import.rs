//! `redis-hive import`: the hive takes over the data of an old server while that server works, also
//! if a process dies or the old server changes meanwhile.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use hive_dataset::import::ImportPhase;
use hive_local::nodes::{NodePart, REDIS_PORT};
use hive_local::process::ChildProcess;
use hive_status::problem::Code;
use hive_test_support::certificates::{CertificateAuthority, cert_file_contents};
use hive_test_support::chaos::data_types::{Digest, write_all_types};
use hive_test_support::files::repo_root;
use hive_test_support::keys::{assert_all_have_keys, assert_has_keys, missing_keys_at, write_keys};
use hive_test_support::prerequisites::skip;
use hive_test_support::process::exe;
use hive_test_support::redis_server::info_value;
use hive_test_support::servers::{find_redis, find_server, major_version};
use hive_test_support::snapshots::{Texts, assert_text, has_words, without_numbers};
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::Writer;
use hive_test_support::{http, wait};

use crate::helpers::checks::assert_secret_not_leaked;
use crate::helpers::commands::{
    CliOutput, SECRET, assert_refused, assert_succeeds, hive_with_rescue_dir, import_command,
    pause_failovers, refusal, rescue_dir, restore_command, resume_failovers, run_to_end,
    sorted_files, start_with_rescue_dir, wait_for_explanation, write_file,
};
use crate::helpers::hive::{Hive, LONG_TIMEOUT, all_but};
use crate::helpers::old_server::{
    OLD_HOST, OldServer, Relay, assert_cutover_succeeds, bearer, wait_for_import,
    wait_for_import_text, wait_until_following,
};
use crate::helpers::problems::{follow_advice, wait_for_data_set, wait_for_status};
use crate::helpers::servers::{
    SILENT_LOAD_REASON, config_get, config_set, open, query, slow_down_loading,
    wait_for_loading_redis, write_keys_at_once,
};
use crate::helpers::switchover::switch_over_to;

const OLD_PASSWORD: &str = "sesame-of-the-old-server";
/// This version cannot pause writes, and is too old for a node of a hive.
const REDIS_6_0: &str = "redis-6.0";

fn start_command(hive: &Hive, url: &str, more_args: &[&str]) -> Command {
    import_command(hive, 1, &[&["start", url], more_args].concat())
}

/// A hive of two nodes that follows an old server, and the 500 keys of that server.
#[track_caller]
fn start_import(old_args: &[&str]) -> Option<(Hive, OldServer, Vec<String>)> {
    let hive = hive_with_rescue_dir(2)?;
    let old = OldServer::start(&hive, old_args);
    let keys = old.fill(500);
    assert_succeeds(start_command(&hive, &old.url(), &[]));
    Some((hive, old, keys))
}

// --- The cutover ---

/// Clients write to the old server until the cutover, and continue at the hive.
#[test]
fn the_hive_takes_over_while_clients_write() {
    let Some(mut hive) = hive_with_rescue_dir(3) else { return };
    let before = hive.wait_until_stable();
    let old = OldServer::start(&hive, &[]);
    let keys = old.fill(3_000);
    let service = Relay::start(&hive, old.addr);
    let writer = Writer::start(&hive, "meanwhile", &[service.addr]);
    let output = assert_succeeds(import_command(&hive, before.master, &["start", &old.url()]));
    assert!(!output.contains("migrate.md"), "clients need no advice about logins: {output}");
    query::<()>(&mut old.connect(), "CLIENT KILL TYPE replica").expect("the old server answers");
    wait::until("the import continues", || {
        old.info_field("connected_slaves").as_deref() == Some("1")
    });
    writer.wait_for(200);
    wait_until_following(&mut hive);
    assert!(hive.still_agrees(&[1, 2, 3], before), "the import has changed the leader");

    let output =
        assert_succeeds(import_command(&hive, 1, &["cutover", "--by", "ada", "--reason", "move"]));
    assert_text("cutover", without_numbers(&output));
    service.set_target(hive.write_addr(2));
    old.assert_read_only();
    assert_eq!(old.query("EXISTS old:1"), Ok(true), "the old server still answers reads");
    writer.wait_for(200);
    let keys = [keys, writer.stop().acked].concat();
    let after = hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_ne!(after.master, before.master);
    assert_all_have_keys(&mut hive, 1, &keys);
    wait_for_explanation(&hive, after.leader, &[], &[": ada"]);
    wait_for_data_set(&hive, "import", false);
}

/// Writers get errors for a moment instead of waiting. After a failed cutover the server has its
/// earlier settings.
#[test]
#[ignore = "a part of `tests/run all`"]
fn redis_6_0_is_imported_while_clients_write() {
    let Some(program) = find_server(REDIS_6_0) else { return };
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    let old = OldServer::start_program(&hive, &program, OLD_HOST, &["--min-replicas-max-lag", "7"]);
    let keys = old.fill(300);
    let assert_setting_is_reset = |hive: &Hive| {
        assert_eq!(config_get(hive, old.addr, "min-replicas-to-write").as_deref(), Some("0"));
    };
    let writer = Writer::start(&hive, "meanwhile", &[old.addr]);
    assert_succeeds(start_command(&hive, &old.url(), &[]));
    writer.wait_for(100);
    assert_refused(import_command(&hive, 1, &["cutover", "--hold", "2"]), "--hold");
    assert_cutover_fails_with_frozen_redis(&mut hive, &old);
    writer.wait_for(100);
    assert_setting_is_reset(&hive);

    let output = assert_cutover_succeeds(&mut hive, &[], &keys);
    assert_text("cutover_without_pause", without_numbers(&output));
    assert_all_have_keys(&mut hive, 1, &writer.stop().acked);
    write_keys(&hive, 1, "new", 10, 1);
    old.assert_read_only();
    assert_setting_is_reset(&hive);
}

/// The importing Redis cannot receive the last writes, so the old server has to keep its clients.
#[track_caller]
fn assert_cutover_fails_with_frozen_redis(hive: &mut Hive, old: &OldServer) {
    let importing_host = wait_until_following(hive);
    hive.freeze(importing_host, NodePart::Redis);
    assert_cutover_fails(hive);
    hive.thaw(importing_host, NodePart::Redis);
    old.write("later");
    wait_for_status(hive, importing_host, "Redis answers again", |status| status.redis.up);
}

/// With `--hold`, writers of the old server wait until they are disconnected, so they get no error
/// reply.
#[test]
fn writers_of_the_old_server_can_be_held_after_the_cutover() {
    let Some((hive, old, _)) = start_import(&[]) else { return };
    let mut client = old.connect();
    assert_succeeds(import_command(&hive, 1, &["cutover", "--hold", "2"]));
    let error = query::<()>(&mut client, "SET late 1").expect_err("the old server took a write");
    assert!(error.is_io_error() && !error.is_timeout(), "{error}");
    old.assert_read_only();
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_node_answers_requests_while_it_holds_the_writers() {
    let Some((mut hive, _old, _)) = start_import(&[]) else { return };
    let importing_host = wait_until_following(&mut hive);
    let addr = hive.http_addr(importing_host);
    assert_succeeds(import_command(&hive, 1, &["cutover", "--hold", "60"]));
    let response = http::request(addr, "POST", "/import/abort", &[&bearer(SECRET)], TIMEOUT);
    assert_eq!(response.expect("the node answers").code, 409);
}

/// Clients keep their address, which leads to the hive after the cutover. The commands with which
/// the nodes end the hold at the old server must not reach the hive through that address.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_address_of_the_old_server_may_lead_to_the_hive_while_clients_are_held() {
    let Some(hive) = hive_with_rescue_dir(2) else { return };
    let old = OldServer::start(&hive, &[]);
    old.fill(10);
    let service = Relay::start(&hive, old.addr);
    assert_succeeds(start_command(&hive, &service.url(), &[]));
    assert_succeeds(import_command(&hive, 1, &["cutover", "--hold", "2"]));
    service.set_target(hive.write_addr(1));
    let mut client = open(&hive, service.addr);
    query::<()>(&mut client, "SET moved 1").expect("the hive accepts writes");
    // Both the importing and the watching node end the hold in this time.
    wait::holds_for("the client stays connected", Duration::from_secs(10), || {
        query::<()>(&mut client, "PING").is_ok()
    });
    old.assert_read_only();
}

#[test]
fn an_aborted_import_leaves_both_sides_as_they_were() {
    let Some(mut hive) = hive_with_rescue_dir(3) else { return };
    let own_keys = write_keys(&hive, 1, "own", 250, 2);
    let before = hive.wait_until_stable();
    let old = OldServer::start(&hive, &[]);
    let old_keys = old.fill(500);
    assert_refused(start_command(&hive, &old.url(), &[]), "250 keys");
    assert_succeeds(start_command(
        &hive,
        &old.url(),
        &["--replace", "--by", "ada", "--reason", "move"],
    ));
    assert_eq!(sorted_files(&rescue_dir(&hive)).len(), 1, "the hive's own data is saved");
    let mut texts = Texts::new("aborted_import");
    texts.add("another import", refusal(start_command(&hive, "redis://other", &["--replace"])));
    // The same command may be repeated, because the first one may have been interrupted.
    let output = assert_succeeds(start_command(&hive, &old.url(), &["--replace"]));
    texts.add("the same import", without_numbers(&output));
    assert_has_keys(&hive, 1, &[], &own_keys);

    let output =
        assert_succeeds(import_command(&hive, 1, &["abort", "--by", "bob", "--reason", "late"]));
    texts.add("abort", output);
    wait_for_explanation(&hive, 1, &[], &["ada ", "127.0.0.1 (move)", "bob ", "127.0.0.1 (late)"]);
    hive.assert_stable_as(before);
    assert_all_have_keys(&mut hive, 1, &own_keys);
    old.write("later");
    assert_eq!(missing_keys_at(&hive, old.addr, &old_keys), [""; 0]);
    texts.add("cutover", refusal(import_command(&hive, 1, &["cutover"])));
}

// --- Refusals ---

/// The reason after the result depends on whether the node has already noticed the fault.
fn assert_cutover_fails(hive: &Hive) {
    let text = refusal(import_command(hive, 1, &["cutover"]));
    assert_text("failed_cutover", text.split(": ").nth(1).expect(&text));
}

#[test]
fn a_refused_start_names_its_reason_and_changes_nothing() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    let before = hive.wait_until_stable();
    let server = &hive.options().redis_server;
    let old = OldServer::start(&hive, &[]);
    let replica_args = ["--replicaof", &old.addr.ip().to_string(), &REDIS_PORT.to_string()];
    let replica = OldServer::start_program(&hive, server, OLD_HOST + 1, &replica_args);
    let large = OldServer::start_program(&hive, server, OLD_HOST + 2, &["--databases", "32"]);
    let mut client = large.connect();
    for command in ["SELECT 20", "SET key 1"] {
        query::<()>(&mut client, command).expect(command);
    }
    let url_of = |host| format!("redis://{}", hive.redis_addr(host));
    // The refusal of a replica names its master.
    assert_refused(start_command(&hive, &replica.url(), &[]), &old.url());
    let mut texts = Texts::new("refused_imports");
    for (url, case) in [
        (url_of(before.master), "the own master"),
        (url_of(OLD_HOST + 3), "a closed port"),
        (large.url(), "many databases"),
    ] {
        texts.add(case, refusal(start_command(&hive, &url, &[])));
    }
    let output = run_to_end(start_command(&hive, "redis://:sesame@old", &[]));
    assert!(output.code == Some(64) && output.text.contains("--password-file"), "{output:?}");
    texts.add("status", refusal(import_command(&hive, 1, &["status"])));
    hive.assert_stable_as(before);
    wait::holds_for("the leader stays", Duration::from_millis(500), || {
        hive.still_agrees(&[1, 2], before)
    });
}

/// A cutover is refused in a pause of failovers, without the last writes, and without the old
/// server. Both sides keep their data.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_refused_cutover_names_its_reason_and_the_old_server_keeps_working() {
    let Some((mut hive, mut old, _)) = start_import(&[]) else { return };
    let before = wait::until("the nodes agree", || hive.agreement(&[1, 2]));
    pause_failovers(&mut hive, 1);
    assert_text("cutover_during_a_pause", refusal(import_command(&hive, 1, &["cutover"])));
    resume_failovers(&mut hive, 1);
    assert_cutover_fails_with_frozen_redis(&mut hive, &old);
    old.process.kill();
    assert_cutover_fails(&hive);
    assert_succeeds(import_command(&hive, 1, &["abort"]));
    hive.assert_stable_as(before);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_denied_command_does_not_stop_the_writers_of_the_old_server() {
    let Some(program) = find_redis() else { return };
    assert_denied_replicaof_is_harmless(&program, &["--hold", "2"]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_denied_command_does_not_stop_the_writers_of_redis_6_0() {
    let Some(program) = find_server(REDIS_6_0) else { return };
    assert_denied_replicaof_is_harmless(&program, &[]);
}

/// The old server, which runs `program`, denies `REPLICAOF` after the import has begun. The cutover
/// fails, the server accepts writes as before, and no new import begins.
fn assert_denied_replicaof_is_harmless(program: &Path, cutover_args: &[&str]) {
    let Some(hive) = hive_with_rescue_dir(2) else { return };
    let old = OldServer::start_program(&hive, program, OLD_HOST, &["--replica-read-only", "no"]);
    old.fill(10);
    let set_rules =
        |rules: &str| old.query::<()>(&format!("ACL SETUSER mover {rules}")).expect(rules);
    set_rules(&format!("on >{OLD_PASSWORD} ~* +@all"));
    assert_succeeds(start_as_mover(&hive, &old));
    set_rules("-replicaof");
    assert_refused(import_command(&hive, 1, &[&["cutover"], cutover_args].concat()), "replicaof");
    old.write("later");
    assert_eq!(config_get(&hive, old.addr, "replica-read-only").as_deref(), Some("no"));
    assert_succeeds(import_command(&hive, 1, &["abort"]));
    assert_refused(start_as_mover(&hive, &old), "replicaof");
}

/// The old server has a command that the hive's Redis lacks, as a newer version may. The importing
/// Redis skips it, and has the right offset all the same.
#[test]
fn a_copy_that_has_skipped_a_write_is_only_taken_with_force() {
    let Some((mut hive, old, keys)) = start_import(&["--rename-command", "APPEND", "EXTEND"])
    else {
        return;
    };
    old.query::<()>("EXTEND skipped value").expect("the old server accepts writes");
    let mut texts = Texts::new("import_with_a_skipped_write");
    texts.add("cutover", refusal(import_command(&hive, 1, &["cutover"])));
    wait_for_import_text(&hive, 1, "--force");
    texts.add("status", refusal(import_command(&hive, 1, &["status"])));
    let keys = [keys, vec![old.write("later")]].concat();
    let output = assert_cutover_succeeds(&mut hive, &["--force"], &keys);
    texts.add("cutover --force", without_numbers(&output));
    old.assert_read_only();
}

// --- Kinds of old servers ---

/// Starts an import as the ACL user `mover`.
fn start_as_mover(hive: &Hive, old: &OldServer) -> Command {
    let mut command = start_command(hive, &format!("redis://mover@{}", old.addr), &[]);
    // A Secret that was made with `echo` has a line end.
    command.env("HIVE_IMPORT_PASSWORD", format!("{OLD_PASSWORD}\n"));
    command
}

#[test]
fn a_server_with_a_password_is_imported_and_the_password_stays_secret() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    let old = OldServer::start(&hive, &["--requirepass", OLD_PASSWORD]);
    let keys = old.fill(100);
    let start_with_password = |password: &str| {
        let file = write_file(&hive, "old-password", format!("{password}\n"));
        start_command(&hive, &old.url(), &["--password-file", &file])
    };
    assert_refused(start_command(&hive, &old.url(), &[]), "NOAUTH");
    let text = refusal(start_with_password("wrong"));
    assert!(has_words(&text, &["WRONGPASS", "--password-file"]), "{text}");
    // A password on standard input is read like a file, here as Windows saves one.
    let utf16 = format!("\u{feff}{OLD_PASSWORD}\r\n");
    let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let mut start = start_command(&hive, &old.url(), &["--password-file", "-"]);
    start.stdin(fs::File::open(write_file(&hive, "input", utf16)).expect("the file exists"));
    let output = assert_succeeds(start);
    assert!(output.contains("migrate.md"), "{output}");
    assert_cutover_succeeds(&mut hive, &[], &keys);
    wait::until("the import is logged", || {
        (1..=2).any(|host| hive.sidecar_log(host).contains(r#""event":"imported""#))
    });
    assert_secret_not_leaked(&mut hive, OLD_PASSWORD);
}

/// The old server never denies anything to a user with exactly the rules of
/// `docs/operate/migrate.md`.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_documented_acl_rules_suffice_for_an_import() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    let page =
        fs::read_to_string(repo_root().join("docs/operate/migrate.md")).expect("the page exists");
    let rules = page.split('`').find(|code| code.starts_with("+psync "));
    let user =
        format!("--user mover on >{OLD_PASSWORD} {}", rules.expect("the page has the rules"));
    let old = OldServer::start(&hive, &user.split(' ').collect::<Vec<_>>());
    let keys = old.fill(100);
    assert_succeeds(start_as_mover(&hive, &old));
    assert_cutover_succeeds(&mut hive, &[], &keys);
    assert_eq!(
        wait::until("the old server answers", || old.query::<Vec<redis::Value>>("ACL LOG")),
        []
    );
}

/// The advice of each refusal is followed, and leads to the next one.
#[test]
fn a_server_with_tls_is_imported() {
    let Some((mut hive, server)) = Hive::with_nodes(0).zip(find_server("tls")) else { return };
    hive.options_mut().redis_server = server;
    start_with_rescue_dir(&mut hive, 2, &[]);
    hive.wait_until_stable();
    let authority = CertificateAuthority::new("old");
    let identity = authority.identity(&[]);
    let [ca, cert, key] = cert_file_contents(&authority.pem, &identity)
        .map(|(name, text)| write_file(&hive, name, text));
    let args = format!(
        "--tls-port 6400 --tls-cert-file {cert} --tls-key-file {key} --tls-ca-cert-file {ca} \
         --requirepass {OLD_PASSWORD}"
    );
    let old = OldServer::start(&hive, &args.split(' ').collect::<Vec<_>>());
    let keys = old.fill(100);
    let url = format!("rediss://{}:6400", hive.ip(OLD_HOST));
    assert_refused(start_command(&hive, &url, &[]), "--ca-file");
    let other_ca = write_file(&hive, "other.pem", CertificateAuthority::new("other").pem);
    let mut texts = Texts::new("import_with_a_wrong_ca");
    for file in [&other_ca, &ca] {
        texts.add(file, refusal(start_command(&hive, &url, &["--ca-file", file])));
    }
    // The bundle of a system has about this size.
    let other = CertificateAuthority::new("public").pem;
    let bundle = other.repeat(300_000 / other.len()) + &identity.cert;
    let bundle_file = write_file(&hive, "bundle.pem", &bundle);
    let advice = "CONFIG SET tls-auth-clients no";
    assert_refused(start_command(&hive, &url, &["--ca-file", &bundle_file]), advice);
    old.query::<()>(advice).expect("the old server answers");
    // No file can be put into a container without a shell, so both come from the standard input:
    // `cat old-password ca.pem | kubectl exec -i ...`
    let input = write_file(&hive, "input", OLD_PASSWORD.to_owned() + &bundle);
    let mut start = start_command(&hive, &url, &["--password-file", "-", "--ca-file", "-"]);
    start.stdin(fs::File::open(input).expect("the file exists"));
    assert_succeeds(start);
    assert_cutover_succeeds(&mut hive, &[], &keys);
}

/// The Sentinel must forget the server before the cutover, or it would promote a replica. Each has
/// its own password, or none.
#[test]
fn a_server_is_found_through_its_sentinel() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    let old = OldServer::start(&hive, &[]);
    let keys = old.fill(100);
    let (ip, port) = (hive.ip(OLD_HOST + 1), 26379);
    let monitor = format!("sentinel monitor mymaster {} {REDIS_PORT} 1", old.addr.ip());
    let config = write_file(&hive, "sentinel.conf", format!("port {port}\nbind {ip}\n{monitor}\n"));
    let (server, log) = (&hive.options().redis_server, hive.dir().join("sentinel.log"));
    let _sentinel =
        ChildProcess::start(&exe(), server, [&config, "--sentinel"], log).expect("it starts");
    let is_watched = |server: &mut redis::Connection| {
        query::<Vec<String>>(server, "PUBSUB CHANNELS __sentinel__:*")
            .is_ok_and(|it| !it.is_empty())
    };
    wait::until("the Sentinel watches the server", || is_watched(&mut old.connect()));
    let url_of = |name: &str| format!("redis+sentinel://{ip}:{port}/{name}");
    let mut texts = Texts::new("import_through_a_sentinel");
    texts.add("another name", refusal(start_command(&hive, &url_of("other"), &[])));
    let run = |step: &str, passwords: &str| {
        let file = write_file(&hive, "old-password", passwords);
        import_command(&hive, 1, &[step, &url_of("mymaster"), "--password-file", &file])
    };
    let mut sentinel = open(&hive, (ip, port).into());
    query::<()>(&mut sentinel, "ACL SETUSER default >watchword").expect("the Sentinel answers");
    texts.add("another password", refusal(run("start", OLD_PASSWORD)));
    assert!(assert_succeeds(run("dump", "watchword")).contains(" 100 "));
    let mut server = old.connect();
    query::<()>(&mut server, &format!("CONFIG SET requirepass {OLD_PASSWORD}"))
        .expect("it answers");
    assert_succeeds(run("start", &format!("{OLD_PASSWORD}\nwatchword\n")));
    assert_refused(import_command(&hive, 1, &["cutover"]), "SENTINEL REMOVE");
    query::<()>(&mut sentinel, "SENTINEL REMOVE mymaster").expect("it is known");
    wait::until("the Sentinel has left", || !is_watched(&mut server));
    assert_cutover_succeeds(&mut hive, &[], &keys);
}

/// The old server is the write endpoint of another hive, whose master moves and then dies.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_old_server_is_a_hive_that_changes_its_master() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    let mut first = hive.second_hive();
    let before = first.start_nodes(3, &[]);
    let [endpoint, successor] = all_but(before.master);
    let writer = Writer::start(&first, "meanwhile", &[first.write_addr(endpoint)]);
    writer.wait_for(200);
    assert_succeeds(start_command(&hive, &format!("redis://{}", first.write_addr(endpoint)), &[]));
    switch_over_to(&mut first, successor);
    writer.wait_for(200);
    wait_until_following(&mut hive);
    // Writes that only the dead master had would be lost without any fault of the import.
    let mut keys = writer.stop().acked;
    assert_all_have_keys(&mut first, endpoint, &keys);
    first.kill(successor, NodePart::Both);
    first.wait_until_stable();
    keys.extend(write_keys(&first, endpoint, "later", 200, 0));
    let importing_host = wait_until_following(&mut hive);
    wait_until_copy_has(&hive, importing_host, &keys);
    assert_succeeds(import_command(&hive, 1, &["abort"]));
}

#[track_caller]
fn wait_until_copy_has(hive: &Hive, importing_host: u8, keys: &[String]) {
    wait::until("the importing Redis has all writes", || {
        missing_keys_at(hive, hive.redis_addr(importing_host), keys).is_empty()
    });
}

/// A managed server forbids replication, `CONFIG` and `MIGRATE`. Its user has exactly the rights of
/// `docs/operate/migrate.md`. In the second round it hides its functions too.
#[test]
fn a_managed_server_is_dumped_and_restored() {
    let Some(server) = find_redis() else { return };
    // The digest needs `DEBUG`. Redis 6 always allows it, and does not know this option.
    let is_redis_6 = major_version(&server) == 6;
    let debug: &[&str] = if is_redis_6 { &[] } else { &["--enable-debug-command", "yes"] };
    let Some(mut hive) = hive_with_redis_args(debug) else { return };
    let page =
        fs::read_to_string(repo_root().join("docs/operate/migrate.md")).expect("the page exists");
    let rules = page.split('`').find(|code| code.starts_with("~* ")).expect("the page has rules");
    let rules =
        if is_redis_6 { rules.trim_end_matches(" +pexpiretime +function|dump") } else { rules };
    let old = OldServer::start(&hive, debug);
    let set_rules = |rules: &str| old.query::<()>(&format!("ACL SETUSER mover {rules}"));
    set_rules(&format!("on >{OLD_PASSWORD} {rules}")).expect(rules);
    assert_refused(start_as_mover(&hive, &old), "`redis-hive import dump`");

    let (binary_key, value) = (&b"\xff\0 \"a\"\r\nb"[..], vec![0xfe_u8; 200_000]);
    let mut set_binary = redis::cmd("SETEX");
    set_binary.arg(binary_key).arg(10_000).arg(value.as_slice());
    set_binary.exec(&mut old.connect()).expect("the old server accepts writes");
    let keys = old.fill(1_000);
    let mut client = old.connect();
    write_all_types(&mut client, "managed").expect("the old server answers");
    let digest = Digest::read(&mut client).expect("the old server answers");
    let (url, file) = (format!("redis://mover@{}", old.addr), hive.dir().join("managed.rdb"));
    let dump_command = |hive: &Hive| {
        let mut dump = import_command(hive, 1, &["dump", &url]);
        dump.env("HIVE_IMPORT_PASSWORD", OLD_PASSWORD);
        dump.stdout(fs::File::create(&file).expect("the directory is writable"));
        dump
    };
    let restore = |hive: &Hive| restore_command(hive, 1, &file.to_string_lossy(), &["--discard"]);
    assert!(!assert_succeeds(dump_command(&hive)).contains("NOPERM"));
    let dumped = hive_redis::rdb::RdbReader::open(fs::File::open(&file).expect("a file"), false);
    let used_memory = dumped.ok().and_then(|it| it.metadata.used_memory);
    assert!(used_memory > Some(100_000), "a hive with too little memory can refuse the file");
    assert_succeeds(restore(&hive));
    let master = hive.wait_until_stable_for(LONG_TIMEOUT).master;
    assert_all_have_keys(&mut hive, 1, &keys);
    let mut master = open(&hive, hive.redis_addr(master));
    let restored_value = redis::cmd("GET").arg(binary_key).query::<Vec<u8>>(&mut master);
    assert!(restored_value.is_ok_and(|it| it == value));
    let ttl: i64 = redis::cmd("TTL").arg(binary_key).query(&mut master).expect("Redis answers");
    assert!((9_000..=10_000).contains(&ttl), "{ttl}");
    let restored = Digest::read(&mut master).expect("Redis answers");
    assert_eq!(restored.compare(&digest), Ok(()));

    let header = |file: &Path| fs::read(file).expect("the file exists")[..9].to_vec();
    let expected_header = header(&file);
    assert!(is_redis_6 || set_rules("-function").is_ok());
    assert_eq!(assert_succeeds(dump_command(&hive)).contains("NOPERM"), !is_redis_6);
    assert_eq!(header(&file), expected_header);
    set_rules("resetkeys ~old:*").expect("the old server answers");
    assert_refused(dump_command(&hive), "docs/operate/migrate.md");
    assert!(matches!(run_to_end(restore(&hive)).code, Some(1..)), "the file is cut");
}

/// The cutover stores in the old server's configuration file that it is detached. The documented
/// way back must undo that too.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_way_back_lasts_over_a_restart_of_the_old_server() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    let mut old = OldServer::start(&hive, &[]);
    old.process.flags.insert(0, write_file(&hive, "old.conf", ""));
    old.restart();
    let keys = old.fill(10);
    assert_succeeds(start_command(&hive, &old.url(), &[]));
    assert_text(
        "cutover_that_outlasts_a_restart",
        without_numbers(&assert_cutover_succeeds(&mut hive, &[], &keys)),
    );
    old.restart();
    old.assert_read_only();
    let page =
        fs::read_to_string(repo_root().join("docs/operate/migrate.md")).expect("the page exists");
    let advice = page.split("To go back, ").nth(1).and_then(|text| text.split('.').next());
    for command in advice.expect("the page has the advice").split('`').skip(1).step_by(2) {
        old.query::<()>(command).expect(command);
    }
    old.write("back");
    old.restart();
    old.write("still-back");
}

// --- Memory ---

/// Two nodes whose servers have these arguments.
fn hive_with_redis_args(args: &[&str]) -> Option<Hive> {
    let mut hive = Hive::with_options(0, |options| options.add_redis_args(args))?;
    start_with_rescue_dir(&mut hive, 2, &[]);
    hive.wait_until_stable();
    Some(hive)
}

/// Writes 15 MB in separate commands, between which Redis can evict keys.
fn write_15_megabytes(old: &OldServer) {
    let (mut pipe, value) = (redis::pipe(), "x".repeat(10_000));
    (0..1_500).for_each(|key| _ = pipe.cmd("SET").arg(key).arg(&value).ignore());
    pipe.exec(&mut old.connect()).expect("the old server accepts writes");
}

/// A full cache uses more than `maxmemory`, because the output buffer of a slow replica does not
/// count towards that limit.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_full_cache_is_imported_by_servers_of_its_size() {
    let cache_args = ["--maxmemory", "12mb", "--maxmemory-policy", "allkeys-lru"];
    let Some(hive) = hive_with_redis_args(&cache_args) else { return };
    let old = OldServer::start(&hive, &[&cache_args[..], &["--repl-diskless-sync", "no"]].concat());
    let info = |field: &str| old.info_field(field).and_then(|value| value.parse::<u64>().ok());
    write_15_megabytes(&old);
    let mut slow_replica = TcpStream::connect(old.addr).expect("the old server listens");
    slow_replica.write_all(b"SYNC\r\n").expect("the old server reads");
    wait::until("the file for the slow replica is saved", || {
        info("connected_slaves") == Some(1) && info("rdb_bgsave_in_progress") == Some(0)
    });
    write_15_megabytes(&old);
    assert!(info("used_memory") > info("maxmemory"), "the buffer is too small for this test");
    assert_succeeds(start_command(&hive, &old.url(), &[]));
}

/// The old server grows during the import. The importing replica ignores `maxmemory`, but as the
/// master it would refuse all writes.
#[test]
#[ignore = "a part of `tests/run all`"]
fn data_that_has_outgrown_the_hive_is_not_taken_over() {
    let Some(mut hive) = hive_with_redis_args(&["--maxmemory", "12mb"]) else { return };
    let old = OldServer::start(&hive, &[]);
    let mut keys = old.fill(10);
    assert_succeeds(start_command(&hive, &old.url(), &[]));
    write_15_megabytes(&old);
    wait_for_import_text(&hive, 1, "maxmemory");
    assert_refused(import_command(&hive, 1, &["cutover"]), "maxmemory");
    keys.push(old.write("later"));
    for host in 1..=2 {
        config_set(&hive, hive.redis_addr(host), "maxmemory", "64mb");
        wait_for_status(&hive, host, "the limit is known", |status| {
            status.redis.memory.is_some_and(|memory| memory.max == 64 << 20)
        });
    }
    assert_cutover_succeeds(&mut hive, &[], &keys);
}

// --- A part of the hive dies ---

/// Only the importing node knows of its import. The commands must find it through a node that has
/// just started, and must name it if it is frozen.
#[test]
#[ignore = "a part of `tests/run all`"]
fn an_import_is_not_denied_while_its_node_is_not_heard() {
    let Some(mut hive) = hive_with_rescue_dir(3) else { return };
    let master = hive.wait_until_stable().master;
    let old = OldServer::start(&hive, &[]);
    old.fill(10);
    assert_succeeds(start_command(&hive, &old.url(), &[]));
    let importing_host = wait_until_following(&mut hive);
    let other = 6 - master - importing_host;
    hive.kill(other, NodePart::Sidecar);
    // By now the importing node dials the address only a few times a second.
    wait_for_status(&hive, importing_host, "a peer has been silent for a second", |status| {
        status.peers.iter().any(|peer| peer.last_heard_ms > Some(1_000))
    });
    hive.restart(other, NodePart::Sidecar);
    let first_answer = wait::until("the node answers", || {
        let output = run_to_end(import_command(&hive, other, &["status"]));
        Some(output).filter(|it| it.code != Some(69))
    });
    assert!(
        first_answer.code == Some(0)
            && first_answer.text.contains(&hive.http_addr(importing_host).to_string()),
        "{first_answer:?}"
    );

    hive.freeze(importing_host, NodePart::Sidecar);
    let output = run_to_end(import_command(&hive, master, &["cutover"]));
    let (text, frozen) = (output.unwrapped(), hive.http_addr(importing_host).ip().to_string());
    assert_eq!(output.code, Some(1), "{text}");
    assert!(text.contains(&frozen) && text.contains("--http"), "{text}");
}

/// The importing Redis dies in a first import, and the master in a second one.
#[test]
#[ignore = "a part of `tests/run all`"]
fn deaths_before_the_cutover_lose_nothing() {
    let Some(mut hive) = hive_with_rescue_dir(3) else { return };
    let before = hive.wait_until_stable();
    let old = OldServer::start(&hive, &[]);
    let mut keys = old.fill(500);
    assert_succeeds(start_command(&hive, &old.url(), &[]));
    let importing_host = wait_until_following(&mut hive);
    hive.kill(importing_host, NodePart::Redis);
    assert_eq!(wait_for_import(&mut hive, |it| it.state == ImportPhase::Failed).0, importing_host);
    hive.restart(importing_host, NodePart::Redis);
    hive.assert_stable_as(before);

    assert_succeeds(start_command(&hive, &old.url(), &[]));
    hive.kill(before.master, NodePart::Both);
    let survivors = all_but(before.master);
    wait::until("another node leads", || hive.agreement(&survivors));
    keys.push(old.write("later"));
    assert_succeeds(import_command(&hive, survivors[0], &["cutover"]));
    let after = hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, after.master, &keys);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn the_old_server_accepts_writes_again_if_the_importing_node_dies() {
    let Some(program) = find_redis() else { return };
    assert_death_in_cutover_is_undone(&program);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn redis_6_0_accepts_writes_again_if_the_importing_node_dies() {
    let Some(program) = find_server(REDIS_6_0) else { return };
    assert_death_in_cutover_is_undone(&program);
}

/// The importing node dies just after it has ended the writes of the old server, which runs
/// `program`. No other node has the data, so another node must let the old server accept writes
/// again.
fn assert_death_in_cutover_is_undone(program: &Path) {
    let Some(mut hive) = hive_with_rescue_dir(3) else { return };
    let own_keys = write_keys(&hive, 1, "own", 250, 2);
    let before = hive.wait_until_stable();
    let old = OldServer::start_program(&hive, program, OLD_HOST, &[]);
    let old_keys = old.fill(500);
    let relay = Relay::start(&hive, old.addr);
    assert_succeeds(start_command(&hive, &relay.url(), &["--replace"]));
    let importing_host = wait_until_following(&mut hive);

    let cutover = interrupt_cutover(&mut hive, &old, &relay, before.master, |hive| {
        hive.kill(importing_host, NodePart::Both);
    });
    let output = cutover.join().expect("no panic");
    assert!(output.code != Some(0) && output.unwrapped().contains("import status"), "{output:?}");
    wait::within("the old server accepts writes again", LONG_TIMEOUT, || {
        old.query::<()>("SET later 1")
    });
    let survivors = all_but(importing_host);
    wait::until("the other nodes agree", || hive.agreement(&survivors));
    assert_all_have_keys(&mut hive, survivors[0], &own_keys);
    assert_eq!(missing_keys_at(&hive, old.addr, &old_keys), [""; 0]);
    let (_, import) = wait_for_import(&mut hive, |it| it.state == ImportPhase::Failed);
    assert_text("undone_cutover", &import.text);
    wait_for_import_text(&hive, survivors[0], &import.text);
}

/// Requests a cutover at `host`, and causes `fault` when the old server has become a replica.
fn interrupt_cutover(
    hive: &mut Hive,
    old: &OldServer,
    relay: &Relay,
    host: u8,
    fault: impl FnOnce(&mut Hive),
) -> thread::JoinHandle<CliOutput> {
    // The node would take over within milliseconds. So the relay withholds the reply that tells it
    // that the old server has become a replica, until the fault has happened.
    let (detached, is_detached) = mpsc::channel();
    let (killed, is_killed) = mpsc::channel::<()>();
    let (login, addr) = (hive.login(), old.addr);
    let mut pending = Some((detached, is_killed));
    relay.before_each_reply(move || {
        let info = || login.connect(addr).and_then(|mut it| query::<String>(&mut it, "INFO"));
        let is_replica =
            |_: &mut _| info().is_ok_and(|it| info_value(&it, "role") == Some("slave"));
        if let Some((detached, is_killed)) = pending.take_if(is_replica) {
            let _ = (detached.send(()), is_killed.recv());
        }
    });
    let cutover = import_command(hive, host, &["cutover"]);
    let cutover = thread::spawn(move || run_to_end(cutover));
    is_detached.recv_timeout(TIMEOUT).expect("the old server becomes a replica");
    fault(hive);
    drop(killed);
    cutover
}

/// A node that is only silent may return with the data, so the hive leaves the decision to a person.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_person_reopens_the_old_server_if_the_importing_node_falls_silent() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    let old = OldServer::start(&hive, &[]);
    old.fill(10);
    let relay = Relay::start(&hive, old.addr);
    assert_succeeds(start_command(&hive, &relay.url(), &[]));
    let importing_host = wait_until_following(&mut hive);
    let other = 3 - importing_host;
    interrupt_cutover(&mut hive, &old, &relay, other, |hive| {
        hive.freeze(importing_host, NodePart::Both);
    });
    follow_advice(&mut hive, other, Code::OldServerClosed, |_| {
        for command in ["REPLICAOF NO ONE", "CLIENT UNPAUSE"] {
            old.query::<()>(command).expect(command);
        }
    });
    old.write("later");
}

// --- The old server dies ---

/// Each attempt costs the old server a fork. The import continues once the cause is removed.
#[test]
#[ignore = "a part of `tests/run all`"]
fn full_syncs_that_the_old_server_breaks_off_are_reported_and_paused() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    let old = OldServer::start(&hive, &["--repl-diskless-sync", "no"]);
    let keys = old.fill(10);
    // Redis cannot rename its new file to the name of a directory.
    fs::create_dir(old.dump_file()).expect("the directory is writable");
    let start = start_command(&hive, &old.url(), &[]);
    let start = thread::spawn(move || assert_succeeds(start));
    wait_for_import(&mut hive, |it| has_words(&it.text, &["3", "repl-diskless-sync"]));
    let full_syncs = old.info_field("sync_full").and_then(|count| count.parse::<u32>().ok());
    assert!(full_syncs <= Some(5), "{full_syncs:?} full syncs");
    old.query::<()>("CONFIG SET repl-diskless-sync yes").expect("the old server answers");
    start.join().expect("the import has its copy");
    assert_cutover_succeeds(&mut hive, &[], &keys);
}

/// The server returns with the data of its last `SAVE`, and is imported with that.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_old_server_restarts() {
    let Some((mut hive, mut old, mut keys)) = start_import(&[]) else { return };
    old.query::<()>("SAVE").expect("the old server saves");
    old.process.kill();
    wait_for_import(&mut hive, |it| it.state == ImportPhase::Following && it.away_since.is_some());
    assert_refused(import_command(&hive, 1, &["cutover"]), "--force");
    old.restart();
    wait_until_following(&mut hive);
    keys.push(old.write("later"));
    assert_cutover_succeeds(&mut hive, &[], &keys);
}

/// The empty server does not replace the copy, even when its clients fill it again. With `--force`
/// the hive takes over that copy.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_old_server_returns_without_its_data() {
    let Some((mut hive, mut old, keys)) = start_import(&[]) else { return };
    old.restart();
    wait_for_import(&mut hive, |it| has_words(&it.text, &["0", "500"]));
    let new_keys = write_keys_at_once(&mut old.connect(), "new", 600, 8);
    let mut texts = Texts::new("old_server_without_its_data");
    texts.add("cutover", without_numbers(&refusal(import_command(&hive, 1, &["cutover"]))));
    let output = assert_cutover_succeeds(&mut hive, &["--force", "--by", "ada"], &keys);
    texts.add("cutover --force", without_numbers(&output));
    assert_eq!(missing_keys_at(&hive, old.addr, &new_keys), [""; 0]);
}

/// The load takes 12 s, which is longer than a first connection to the old server may take. The
/// copy is complete all the same.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_old_server_dies_while_its_copy_is_loaded() {
    let Some(mut hive) = hive_with_rescue_dir(2) else { return };
    if hive.is_too_old(SILENT_LOAD_REASON) {
        return;
    }
    let importing_host = 3 - hive.wait_until_stable().master;
    slow_down_loading(&hive, importing_host);
    let mut old = OldServer::start(&hive, &[]);
    let keys = old.fill(6_000);
    let start = start_command(&hive, &old.url(), &[]);
    let start = thread::spawn(move || assert_succeeds(start));
    wait_for_loading_redis(&hive, &[importing_host]);
    old.process.kill();
    start.join().expect("the import has begun");
    wait_for_import(&mut hive, |it| it.state == ImportPhase::Following && it.away_since.is_some());
    assert_cutover_succeeds(&mut hive, &["--force"], &keys);
}

/// The server restarts with older data, dies during the full sync of that data, and returns empty.
/// The importing Redis must still have the first copy.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_old_server_returns_without_its_data_after_a_full_sync_that_broke_off() {
    let Some((mut hive, mut old, mut keys)) = start_import(&[]) else { return };
    if hive.is_too_old("a full sync that breaks off makes Redis forget its earlier offset") {
        return;
    }
    let importing_host = wait_until_following(&mut hive);
    old.query::<()>("SAVE").expect("the old server saves");
    keys.push(old.write("later"));
    wait_until_copy_has(&hive, importing_host, &keys);
    // This full sync would take 50 s.
    old.process
        .flags
        .extend(["--repl-diskless-sync", "no", "--rdb-key-save-delay", "100000"].map(String::from));
    old.restart();
    wait::until("a new full sync begins", || {
        hive.info_counter(importing_host, "master_sync_in_progress") == 1
    });
    fs::remove_file(old.dump_file()).expect("the file exists");
    // After SIGKILL, the child that saves could live on and keep the link open.
    old.query::<()>("SHUTDOWN NOSAVE NOW").expect_err("the server ends");
    old.restart();
    wait_for_import(&mut hive, |it| has_words(&it.text, &["0", "501"]));
    assert_cutover_succeeds(&mut hive, &["--force"], &keys);
}

/// Redis would discard its copy before it notices that it cannot read the new one.
#[test]
#[ignore = "a part of `tests/run all`"]
fn an_old_server_that_returns_in_a_newer_version_does_not_destroy_the_copy() {
    let Some(newer_program) = find_server("newest") else { return };
    let Some((mut hive, mut old, keys)) = start_import(&[]) else { return };
    if hive.options().redis_server == newer_program {
        return skip("this needs an older Redis in the hive");
    }
    old.process.kill();
    let newer = OldServer::start_program(&hive, &newer_program, OLD_HOST, &[]);
    newer.fill(600);
    wait_for_import_text(&hive, 1, &newer.info_field("redis_version").expect("a version"));
    // A replica asks for data once a second.
    wait::holds_for("no full sync is requested", Duration::from_secs(3), || {
        newer.info_field("sync_full").as_deref() == Some("0")
    });
    assert_cutover_succeeds(&mut hive, &["--force"], &keys);
}
