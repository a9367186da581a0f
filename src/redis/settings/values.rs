//! Reads and changes settings of a Redis.

use std::collections::BTreeMap;

use hive_election::Version;

use crate::client::{Answer, Link};

/// Values by the names of their settings.
pub type Values = BTreeMap<String, String>;

/// Before this version, `CONFIG GET` takes one name.
const SEVERAL_NAMES: Version = Version { major: 7, minor: 0, patch: 0 };

/// Reads these settings. The result lacks names that the server does not know. `Err` has the error of a Redis that
/// refuses the question, and `None` means that there was no answer.
pub async fn read(link: &Link, version: Version, names: &[&str]) -> Option<Result<Values, String>> {
    let at_once = if version >= SEVERAL_NAMES { names.len().max(1) } else { 1 };
    let commands: Vec<Vec<&str>> =
        names.chunks(at_once).map(|names| [&["CONFIG", "GET"], names].concat()).collect();
    let mut values = Values::new();
    for answer in link.ask_all(&commands).await? {
        match answer {
            Answer::List(words) => {
                let mut words = words.into_iter();
                while let (Some(name), Some(value)) = (words.next(), words.next()) {
                    values.insert(name, value);
                }
            }
            Answer::Error(text) | Answer::Denied(text) => return Some(Err(text)),
            _ => return None,
        }
    }
    Some(Ok(values))
}

/// The value of one setting, if Redis returns it.
pub(crate) async fn get_text(link: &Link, name: &str) -> Option<String> {
    text_of(link, name).await.flatten()
}

/// The same; the outer `None`: no answer came.
pub(crate) async fn text_of(link: &Link, name: &str) -> Option<Option<String>> {
    let found = read(link, Version::default(), &[name]).await?;
    Some(found.ok().and_then(|values| values.into_values().next()))
}

/// Changes one setting. Returns `Err` with the error of Redis if it refused, and `None` if it did
/// not answer.
pub(crate) async fn set(link: &Link, name: &str, value: &str) -> Option<Result<(), String>> {
    match link.ask(&["CONFIG", "SET", name, value]).await {
        Answer::Text(_) => Some(Ok(())),
        Answer::Error(text) | Answer::Denied(text) => Some(Err(text)),
        _ => None,
    }
}
