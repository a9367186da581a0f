//! The environment of the program, as far as it affects the settings: variables, files, the machine.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory};
use hive_config::{BesideFlags, Flags, GivenSecret, Outside, is_quoted, quoted, unknown, variable};
use hive_redis::client::{Access, AccessSettings, Passwords, TlsFiles};
use hive_secrets::Secrets;
use secrecy::SecretString;

use super::args::Cli;

/// Variables without a flag, because secrets are never arguments.
const SECRETS: [&str; 5] = [
    "HIVE_REDIS_PASSWORD",
    "HIVE_SECRET",
    "HIVE_CLIENT_SECRET",
    "HIVE_VIEW_SECRET",
    "HIVE_IMPORT_PASSWORD",
];

/// For the flags of `run`.
pub(super) fn of_run(flags: &Flags, given: &ArgMatches) -> Outside {
    let password = hive_secrets::variable("HIVE_REDIS_PASSWORD");
    let password_file = path(&flags.redis_password_file).map(|path| Passwords::read(&path));
    let odd = match (&password_file, &password) {
        (Some(Ok(found)), _) => found.odd.clone(),
        (None, Some(Ok(value))) => Passwords::given(value).odd,
        _ => Vec::new(),
    };
    let around = around(given, &flags.client_secret_file);
    Outside {
        pod_ip: std::env::var("POD_IP").ok(),
        host_name: std::fs::read_to_string("/proc/sys/kernel/hostname").ok(),
        password,
        password_file: password_file.map(|read| read.and_then(first)),
        odd: [odd, around.odd].concat(),
        redis_tls: tls_problems(flags),
        secret: secret("HIVE_SECRET", &flags.secret_file),
        view_secret: secret("HIVE_VIEW_SECRET", &flags.view_secret_file),
        rescue_dir: path(&flags.rescue_dir).map(|dir| writable(&dir)),
        ..around
    }
}

/// For the flags of `proxy`.
pub(super) fn of_proxy(flags: &BesideFlags, given: &ArgMatches) -> Outside {
    around(given, &flags.client_secret_file)
}

/// What both need.
fn around(given: &ArgMatches, client_secret_file: &Option<String>) -> Outside {
    let from_env: BTreeSet<String> = given
        .ids()
        .filter(|id| given.value_source(id.as_str()) == Some(ValueSource::EnvVariable))
        .map(|id| id.as_str().replace('_', "-"))
        .collect();
    let quoted =
        |flag: &&String| std::env::var(variable(flag)).is_ok_and(|value| is_quoted(&value));
    Outside {
        odd: odd_variables(),
        quoted: from_env.iter().filter(quoted).cloned().collect(),
        client_secret: secret("HIVE_CLIENT_SECRET", client_secret_file),
        from_env,
        in_container: in_container(),
        cpus: std::thread::available_parallelism().map_or(0, |cpus| cpus.get()),
        ..Outside::default()
    }
}

fn secret(variable: &'static str, file: &Option<String>) -> GivenSecret {
    GivenSecret {
        variable: hive_secrets::variable(variable),
        file: path(file).map(|path| Secrets::read(&path)),
    }
}

/// The path in a flag; an empty one counts as not given.
fn path(flag: &Option<String>) -> Option<PathBuf> {
    flag.as_deref().map(str::trim).filter(|text| !text.is_empty()).map(PathBuf::from)
}

/// The first password, which is the one in use.
fn first(passwords: Passwords) -> Result<SecretString, String> {
    passwords.all.into_iter().next().ok_or_else(|| "it is empty".to_owned())
}

/// A warning for each variable that looks like one of redis-hive and that no command uses, or with quotes.
fn odd_variables() -> Vec<String> {
    let command = Cli::command();
    let flags = command.get_subcommands().flat_map(clap::Command::get_arguments);
    let known = flags.filter_map(|flag| flag.get_env()?.to_str().map(str::to_owned));
    let known = known.chain(SECRETS.map(str::to_owned)).collect();
    let given = std::env::vars_os().map(|(name, value)| {
        (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
    });
    let given: Vec<(String, String)> = given.filter(|(name, _)| name.len() > 4).collect();
    let given = || given.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    [unknown(given(), &known), quoted(given(), &known)].concat()
}

/// Problems with the TLS files, if `--redis-tls` is on.
fn tls_problems(flags: &Flags) -> Vec<(&'static str, String)> {
    let off = ["false", "no", "off", "0"];
    let asked = path(&flags.redis_tls).filter(|it| !off.iter().any(|off| it.as_os_str() == *off));
    let (Some(_), Some(ca)) = (asked, path(&flags.redis_ca)) else { return Vec::new() };
    let files = TlsFiles {
        ca,
        pair: path(&flags.redis_cert).zip(path(&flags.redis_key)),
        server_name: flags.redis_tls_server_name.as_ref().map(|name| name.trim().to_owned()),
    };
    let settings = AccessSettings { tls: Some(files), ..AccessSettings::default() };
    let errors = Access::open(settings).err().unwrap_or_default();
    errors.into_iter().map(|error| (error.flag, error.problem)).collect()
}

/// Checks that a directory is writable by creating and deleting a file.
fn writable(dir: &Path) -> Result<(), String> {
    let shown = dir.display();
    let meta = std::fs::metadata(dir).map_err(|e| format!("cannot find {shown}: {e}"))?;
    if !meta.is_dir() {
        return Err(format!("{shown} is not a directory"));
    }
    let trial = dir.join(format!(".redis-hive-trial-{}", std::process::id()));
    // A process that died here may have left the file. In a container every process has the same id.
    let _ = std::fs::remove_file(&trial);
    std::fs::File::create_new(&trial).map_err(|e| format!("cannot write to {shown}: {e}"))?;
    std::fs::remove_file(&trial).map_err(|e| format!("cannot delete in {shown}: {e}"))
}

fn in_container() -> bool {
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
        || ["/.dockerenv", "/run/.containerenv"].iter().any(|mark| Path::new(mark).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }
}
