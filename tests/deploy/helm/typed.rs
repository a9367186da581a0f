//! `hive.settings` takes what `redis-hive run` takes, and refuses what it refuses.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::chart::{KUBE_VERSION, helm_binaries, try_render_chart};
use super::values::schema;
use crate::settings;

const DURATION_SAMPLES: &[&str] = &["9ms", "90ms", "600ms", "1.5s", "2 m", "61m", "25h", "2", "2S"];
const SIZE_SAMPLES: &[&str] = &[
    "1G",
    "1.5G",
    "2GB",
    "2GiB",
    "2gib",
    "2Gi",
    "512MB",
    "1048576",
    "1048575",
    "1M",
    "1m",
    "1MB",
    "2 GiB",
    "1K",
    "1k",
    "1E",
    "0.3MiB",
    "1.0000001M",
    "9999999B",
    "1e9",
    "cats",
    "-1G",
];
const NUMBER_SAMPLES: &[&str] =
    &["0", "1", "1024", "1025", "1000000", "1000001", "-1", "1.5", "0x10", "ten"];
const KEYWORD_SAMPLES: &[&str] = &[
    "on",
    "off",
    "auto",
    "json",
    "text",
    "info",
    "Info",
    "trace",
    "::",
    "0.0.0.0",
    "1.2.3.999",
    "fd00::7",
    "host",
    "preferred",
    "session",
    "shared",
];

/// What people write for each setting, and what it is in a variable.
fn sample_values(flag: &str) -> Vec<Value> {
    let lists: &[&[&str]] = match flag {
        "rescue-max-bytes" => &[SIZE_SAMPLES],
        "priority" | "proxy-threads" | "max-clients" | "max-clients-per-user" => &[NUMBER_SAMPLES],
        // Any absolute path; whether it is there shows in the pod. An address has many forms.
        "rescue-dir" | "standby-of" | "standby-password-file" | "standby-ca-file" => &[],
        "splice" | "pool-mode" | "move-sessions" | "sync-mode" | "sync-reads" | "log-format"
        | "log-level" | "bind" => &[KEYWORD_SAMPLES],
        _ => &[DURATION_SAMPLES],
    };
    let texts = lists.concat().into_iter().map(Value::from);
    let numbers = lists.concat().into_iter().filter_map(|text| text.parse::<i64>().ok());
    texts.chain(numbers.map(Value::from)).collect()
}

#[test]
fn the_chart_takes_what_the_program_takes() {
    let schema = schema();
    let settings = schema.pointer("/properties/hive/properties/settings/properties");
    let Some(helm) = helm_binaries().pop() else { return };
    for flag in settings.and_then(Value::as_object).expect("the schema lists them").keys() {
        let mut accepted_count = 0;
        let tried = sample_values(flag);
        for value in &tried {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let variable = format!("HIVE_{}", flag.replace('-', "_").to_uppercase());
            let service = ("HIVE_SERVICE".to_owned(), "redis-hive-peers".to_owned());
            let program = settings::config_warnings(&BTreeMap::from([service, (variable, text)]));
            let chart = try_render_chart(
                &helm,
                &json!({"hive": {"settings": {flag: value}}}).to_string(),
                KUBE_VERSION,
            );
            assert_eq!(chart.is_ok(), program.is_ok(), "{flag}: {value}: {program:?} {chart:?}");
            accepted_count += usize::from(chart.is_ok());
        }
        assert!(
            tried.is_empty() || (1..tried.len()).contains(&accepted_count),
            "{flag}: {accepted_count}"
        );
    }
}
