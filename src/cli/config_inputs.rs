//! Collects [`Outside`]: the variables, files and facts about the machine that affect the settings.
//! Reading them here keeps [`hive_config`] free of I/O.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use hive_config::{
    BesideFlags, Flags, GivenSecret, Outside, env_var_name, is_quoted, quoted_variable_warnings,
    unknown_variable_warnings,
};
use hive_redis::client::{AccessSettings, PasswordList, RedisAccess, TlsFiles};
use hive_secrets::Secrets;
use secrecy::SecretString;

/// The variables that hold secrets. They have no flag, because other users of the machine can read
/// the arguments of a process.
const SECRET_VARIABLES: [&str; 5] = [
    "HIVE_REDIS_PASSWORD",
    "HIVE_SECRET",
    "HIVE_CLIENT_SECRET",
    "HIVE_VIEW_SECRET",
    "HIVE_IMPORT_PASSWORD",
];

/// Collects what `run` and `check` need. `matches` belongs to the subcommand, and `cli` is the
/// whole command line definition, which knows all valid variables.
pub(super) fn for_run(flags: &Flags, matches: &ArgMatches, cli: &Command) -> Outside {
    let password = hive_secrets::secret_from_env("HIVE_REDIS_PASSWORD");
    let password_file = flag_path(&flags.redis_password_file).map(|path| PasswordList::read(&path));
    let warnings = match (&password_file, &password) {
        (Some(Ok(passwords)), _) => passwords.warnings.clone(),
        (None, Some(Ok(value))) => PasswordList::from_variable(value).warnings,
        _ => Vec::new(),
    };
    let common = common_environment(matches, cli, &flags.client_secret_file);
    Outside {
        pod_ip: std::env::var("POD_IP").ok(),
        host_name: std::fs::read_to_string("/proc/sys/kernel/hostname").ok(),
        password,
        password_file: password_file.map(|result| result.and_then(first_password)),
        users_file: flag_path(&flags.users_file).map(|path| {
            let file = hive_redis::UsersFile::read(&path, flags.redis_username.as_deref());
            file.map(|file| [file.errors, file.warnings].concat())
        }),
        odd: [warnings, common.odd].concat(),
        redis_tls: tls_problems(flags),
        secret: read_given_secret("HIVE_SECRET", &flags.secret_file),
        view_secret: read_given_secret("HIVE_VIEW_SECRET", &flags.view_secret_file),
        rescue_dir: flag_path(&flags.rescue_dir).map(|dir| check_writable(&dir)),
        ..common
    }
}

pub(super) fn for_proxy(flags: &BesideFlags, matches: &ArgMatches, cli: &Command) -> Outside {
    common_environment(matches, cli, &flags.client_secret_file)
}

/// Collects the variables and facts about the machine that both `run` and `proxy` need.
fn common_environment(
    matches: &ArgMatches,
    cli: &Command,
    client_secret_file: &Option<String>,
) -> Outside {
    let from_env: BTreeSet<String> = matches
        .ids()
        .filter(|id| matches.value_source(id.as_str()) == Some(ValueSource::EnvVariable))
        .map(|id| id.as_str().replace('_', "-"))
        .collect();
    let has_quotes =
        |flag: &&String| std::env::var(env_var_name(flag)).is_ok_and(|value| is_quoted(&value));
    Outside {
        odd: variable_warnings(cli),
        quoted: from_env.iter().filter(has_quotes).cloned().collect(),
        client_secret: read_given_secret("HIVE_CLIENT_SECRET", client_secret_file),
        from_env,
        in_container: is_in_container(),
        cpus: std::thread::available_parallelism().map_or(0, |cpus| cpus.get()),
        ..Outside::default()
    }
}

fn read_given_secret(variable: &'static str, file: &Option<String>) -> GivenSecret {
    GivenSecret {
        variable: hive_secrets::secret_from_env(variable),
        file: flag_path(file).map(|path| Secrets::read(&path)),
    }
}

/// The path in a flag; an empty one counts as not given.
fn flag_path(flag: &Option<String>) -> Option<PathBuf> {
    flag.as_deref().map(str::trim).filter(|text| !text.is_empty()).map(PathBuf::from)
}

/// The first password, which is the one in use.
fn first_password(passwords: PasswordList) -> Result<SecretString, String> {
    passwords.passwords.into_iter().next().ok_or_else(|| "it is empty".to_owned())
}

/// A warning for each variable that looks like ours but that no command uses, and for each of our
/// variables with quotes around its value.
fn variable_warnings(cli: &Command) -> Vec<String> {
    let flags = cli.get_subcommands().flat_map(Command::get_arguments);
    let known = flags.filter_map(|flag| flag.get_env()?.to_str().map(str::to_owned));
    let known = known.chain(SECRET_VARIABLES.map(str::to_owned)).collect();
    let variables = std::env::vars_os().map(|(name, value)| {
        (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
    });
    let variables: Vec<(String, String)> = variables.filter(|(name, _)| name.len() > 4).collect();
    let variables = || variables.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    [unknown_variable_warnings(variables(), &known), quoted_variable_warnings(variables(), &known)]
        .concat()
}

/// Problems with the TLS files, if `--redis-tls` is on.
fn tls_problems(flags: &Flags) -> Vec<(&'static str, String)> {
    let off = ["false", "no", "off", "0"];
    let enabled =
        flag_path(&flags.redis_tls).filter(|it| !off.iter().any(|off| it.as_os_str() == *off));
    let (Some(_), Some(ca)) = (enabled, flag_path(&flags.redis_ca)) else { return Vec::new() };
    let files = TlsFiles {
        ca,
        pair: flag_path(&flags.redis_cert).zip(flag_path(&flags.redis_key)),
        server_name: flags.redis_tls_server_name.as_ref().map(|name| name.trim().to_owned()),
    };
    let settings = AccessSettings { tls: Some(files), ..AccessSettings::default() };
    let errors = RedisAccess::open(settings).err().unwrap_or_default();
    errors.into_iter().map(|error| (error.flag, error.problem)).collect()
}

/// Checks that a directory is writable by creating and deleting a file.
pub(super) fn check_writable(dir: &Path) -> Result<(), String> {
    let display = dir.display();
    let meta = std::fs::metadata(dir).map_err(|error| format!("cannot find {display}: {error}"))?;
    if !meta.is_dir() {
        return Err(format!("{display} is not a directory"));
    }
    let probe_file = dir.join(format!(".redis-hive-trial-{}", std::process::id()));
    // A process that was killed during this check may have left a file with the same name, because
    // in a container the process id is always the same.
    let _ = std::fs::remove_file(&probe_file);
    std::fs::File::create_new(&probe_file)
        .map_err(|error| format!("cannot write to {display}: {error}"))?;
    std::fs::remove_file(&probe_file)
        .map_err(|error| format!("cannot delete in {display}: {error}"))
}

fn is_in_container() -> bool {
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
        || ["/.dockerenv", "/run/.containerenv"]
            .iter()
            .any(|marker_file| Path::new(marker_file).exists())
}
