//! What two sets of credentials do, one after the other. No server is needed.

use super::*;

fn credentials(password: &str) -> Credentials {
    let settings = AccessSettings {
        password: PasswordSource::Fixed(SecretString::from(password.to_owned())),
        ..AccessSettings::default()
    };
    Credentials::read(&settings).expect("no files")
}

fn access(password: &str) -> RedisAccess {
    let access = RedisAccess::none();
    access.state.send_modify(|state| state.newest = Arc::new(credentials(password)));
    access
}

fn reload(access: &RedisAccess, read: Result<Credentials, Vec<CredentialsError>>) {
    access.state.send_if_modified(|state| state.apply_reload(read.map(Some)));
}

fn passwords(access: &RedisAccess) -> Vec<String> {
    let candidates = access.candidates();
    candidates.iter().map(|it| it.passwords[0].expose_secret().to_owned()).collect()
}

fn accept(access: &RedisAccess, server: ServerKind) {
    accept_password(access, server, 0);
}

fn accept_password(access: &RedisAccess, server: ServerKind, password_index: usize) {
    let login = RedisLogin { credentials: access.newest(), password_index: Some(password_index) };
    access.record_accepted(server, &Endpoint { host: "a".into(), port: 1 }, &login);
}

#[test]
fn old_credentials_stay_until_all_required_servers_accept_the_newest() {
    let access = access("old");
    access.set_required(ServerKind::Local, true);
    access.set_watching(true);
    accept(&access, ServerKind::Local);
    reload(&access, Ok(credentials("new")));
    assert_eq!(passwords(&access), ["new", "old"]);
    assert!(access.accepts("new") && access.accepts("old") && !access.accepts("ol"));
    accept(&access, ServerKind::Local);
    assert_eq!(passwords(&access), ["new", "old"], "the master has not taken it");
    accept(&access, ServerKind::Watched);
    assert_eq!(passwords(&access), ["new"]);
    assert!(!access.accepts("old"));
    // Nobody else is left to wait for.
    reload(&access, Ok(credentials("newer")));
    accept(&access, ServerKind::Local);
    access.set_watching(false);
    assert_eq!(passwords(&access), ["newer"]);
}

#[test]
fn credentials_that_were_never_accepted_do_not_replace_accepted_ones() {
    let access = access("old");
    access.set_required(ServerKind::Local, true);
    reload(&access, Ok(credentials("mistyped")));
    reload(&access, Ok(credentials("new")));
    assert_eq!(passwords(&access), ["new", "old"]);
}

#[test]
fn a_fallback_password_does_not_count_as_accepting_the_newest() {
    let access = access("old");
    access.set_required(ServerKind::Local, true);
    let mut both = credentials("new");
    both.passwords.push(SecretString::from("old".to_owned()));
    reload(&access, Ok(both));
    accept_password(&access, ServerKind::Local, 1);
    assert_eq!(passwords(&access), ["new", "old"], "what was in use is kept");
    assert_eq!(access.accepted_generation(), None);
    assert_eq!(access.replication_password().1.expect("one").expose_secret(), "old");
    let problems = access.problems(SystemTime::now());
    assert!(
        problems.len() == 1 && problems[0].contains("refuses the first password"),
        "{problems:?}"
    );
    accept_password(&access, ServerKind::Local, 0);
    assert_eq!(access.accepted_generation(), Some(1));
    assert_eq!(access.replication_password().1.expect("one").expose_secret(), "new");
    assert_eq!(access.problems(SystemTime::now()), [""; 0]);
}

#[test]
fn replicas_log_in_with_the_password_that_the_master_accepted() {
    let access = access("old");
    access.set_required(ServerKind::Local, true);
    accept(&access, ServerKind::Local);
    let (first, password) = access.replication_password();
    assert_eq!(password.expect("one").expose_secret(), "old");
    access.set_watching(true);
    reload(&access, Ok(credentials("new")));
    accept(&access, ServerKind::Local);
    assert_eq!(access.replication_password().0, first, "the master has not taken it");
    accept(&access, ServerKind::Watched);
    let (second, password) = access.replication_password();
    assert!(second > first);
    assert_eq!(password.expect("one").expose_secret(), "new");
    accept(&access, ServerKind::Watched);
    assert_eq!(access.replication_password().0, second, "nothing has changed");
}

/// Its Redis is told before it is pointed at anybody, also where a master is watched already.
#[test]
fn a_starting_node_has_a_replication_password_before_the_master_answers() {
    let access = access("only");
    access.set_required(ServerKind::Local, true);
    access.set_watching(true);
    accept(&access, ServerKind::Local);
    assert_eq!(access.replication_password().1.expect("one").expose_secret(), "only");
}

/// Files that belong together are swapped one after the other: what is found once may be half of it.
#[test]
fn broken_files_are_reported_when_they_stay_broken_and_change_nothing() {
    let access = access("old");
    let broken =
        || Err(vec![CredentialsError::new("--redis-key", "it does not belong to --redis-cert")]);
    reload(&access, broken());
    assert_eq!(access.problems(SystemTime::now()), [""; 0]);
    reload(&access, broken());
    let problems = access.problems(SystemTime::now());
    assert!(
        problems.len() == 1 && problems[0].starts_with("--redis-key: it does not belong"),
        "{problems:?}"
    );
    assert_eq!(passwords(&access), ["old"]);
    access.state.send_if_modified(|state| state.apply_reload(Ok(None)));
    assert_eq!(access.problems(SystemTime::now()), [""; 0]);
    assert_eq!(access.newest().generation, 0, "nothing has changed");
}

#[test]
fn refused_credentials_are_rechecked_until_accepted() {
    let access = access("only");
    access.set_required(ServerKind::Watched, true);
    let now = SystemTime::now();
    let refuse = |in_use| {
        let endpoint = Endpoint { host: "a".into(), port: 1 };
        access.record_refused(
            ServerKind::Watched,
            &endpoint,
            "its certificate has expired",
            in_use,
        );
    };
    refuse(true);
    let problems = access.problems(now);
    assert_eq!(
        problems,
        ["A new connection to the Redis at a:1 would fail: its certificate has expired"]
    );
    assert!(
        access.needs_recheck(ServerKind::Watched, now)
            && !access.needs_recheck(ServerKind::Local, now)
    );
    refuse(false);
    assert!(access.problems(now)[0].contains("does not accept the new content"));
    accept(&access, ServerKind::Watched);
    assert_eq!(access.problems(now), [""; 0]);
    assert!(!access.needs_recheck(ServerKind::Watched, now));
}

#[test]
fn unchanged_files_are_not_reloaded() {
    let path = std::env::temp_dir().join(format!("redis-hive-password-{}", std::process::id()));
    let settings = AccessSettings {
        password: PasswordSource::File(path.clone()),
        ..AccessSettings::default()
    };
    std::fs::write(&path, "old\n").expect("a file");
    let current = Credentials::read(&settings).expect("a good file");
    assert!(Credentials::read_if_changed(&settings, &current).expect("a good file").is_none());
    std::fs::write(&path, "new\nold\n").expect("a file");
    let read =
        Credentials::read_if_changed(&settings, &current).expect("a good file").expect("a change");
    assert_eq!(read.passwords.len(), 2);
    std::fs::write(&path, "\n").expect("a file");
    let errors = Credentials::read_if_changed(&settings, &current).err().expect("nothing is in it");
    assert_eq!(errors[0].flag, "--redis-password-file");
    std::fs::remove_file(&path).expect("the file");
}

#[test]
fn no_secret_is_shown() {
    let access =
        RedisAccess::fixed(Some("hive".into()), Some(SecretString::from("sesame".to_owned())));
    access.record_refused(
        ServerKind::Local,
        &Endpoint { host: "a".into(), port: 1 },
        "WRONGPASS",
        false,
    );
    let output = format!("{access:?} {:?}", access.problems(SystemTime::now()));
    assert!(!output.contains("sesame") && output.contains("WRONGPASS"), "{output}");
}
