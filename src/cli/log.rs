//! The log of `run`: lines on standard error, as text or JSON (docs/logs.md).

mod repeats;

use hive_config::LogFormat;
pub(super) use repeats::Repeats;
use tracing::Level;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt;
use tracing_subscriber::prelude::*;

use super::text::colours;

/// Starts the log. Lines of the DNS library are left out, because [`hive_discovery`] logs every
/// result.
pub(super) fn begin(format: LogFormat, level: Level) -> Repeats {
    let quiet = [("hickory_proto", LevelFilter::OFF)];
    let filter = Targets::new().with_default(level).with_targets(quiet);
    let repeats = Repeats::default();
    let log = tracing_subscriber::registry().with(filter).with(repeats.clone());
    let lines = fmt::layer().with_writer(std::io::stderr);
    // This only fails if there is already a subscriber, as in a test, which is then used.
    let _ = match format {
        LogFormat::Json => log.with(lines.json().flatten_event(true)).try_init(),
        LogFormat::Text => {
            // The module name only helps to find faults in the program.
            let text = lines.with_target(level > Level::INFO);
            log.with(text.with_ansi(colours(&std::io::stderr()))).try_init()
        }
    };
    repeats
}
