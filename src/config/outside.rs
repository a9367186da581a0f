//! What affects the settings besides the flags. The command line collects it.

use std::collections::BTreeSet;

use hive_secrets::{Secrets, SecretsError};
use secrecy::SecretString;

/// Everything besides the flags that affects the settings.
#[derive(Clone, Debug, Default)]
pub struct Outside {
    /// `POD_IP`, set from the downward API.
    pub pod_ip: Option<String>,
    /// The name of this machine: in Kubernetes the name of the pod.
    pub host_name: Option<String>,
    /// `HIVE_REDIS_PASSWORD`, or why it could not be read.
    pub password: Option<Result<SecretString, SecretsError>>,
    /// The first line of `--redis-password-file`, or why it could not be read.
    pub password_file: Option<Result<SecretString, String>>,
    /// Warnings about passwords and variables, as sentences.
    pub odd: Vec<String>,
    /// Errors in the files for TLS to Redis: the flag and the problem.
    pub redis_tls: Vec<(&'static str, String)>,
    /// `HIVE_SECRET` and `--secret-file`.
    pub secret: GivenSecret,
    /// `HIVE_CLIENT_SECRET` and `--client-secret-file`.
    pub client_secret: GivenSecret,
    /// `HIVE_VIEW_SECRET` and `--view-secret-file`.
    pub view_secret: GivenSecret,
    /// Whether `--rescue-dir` is writable, or why not.
    pub rescue_dir: Option<Result<(), String>>,
    /// The flags, without dashes, whose value came from the environment.
    pub from_env: BTreeSet<String>,
    /// Of these, the ones with quotes around their value.
    pub quoted: BTreeSet<String>,
    /// Whether this runs in a container.
    pub in_container: bool,
    /// The number of CPUs that this process may use; 0 if unknown.
    pub cpus: usize,
}

/// A secret, or why it could not be read.
#[derive(Clone, Debug, Default)]
pub struct GivenSecret {
    /// The value of the variable.
    pub variable: Option<Result<SecretString, SecretsError>>,
    /// The content of the file.
    pub file: Option<Result<Secrets, SecretsError>>,
}
