//! The log of `run`: lines on standard error, as text or JSON (docs/logs.md).

mod repeats;

use hive_config::LogFormat;
pub(super) use repeats::LogDeduplicator;
use tracing::Level;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt;
use tracing_subscriber::prelude::*;

use super::text::use_colours;

/// Starts the log. Lines of the DNS library are left out, because [`hive_discovery`] logs every
/// result.
pub(super) fn init_subscriber(format: LogFormat, level: Level) -> LogDeduplicator {
    let silenced = [("hickory_proto", LevelFilter::OFF)];
    let filter = Targets::new().with_default(level).with_targets(silenced);
    let deduplicator = LogDeduplicator::default();
    let subscriber = tracing_subscriber::registry().with(filter).with(deduplicator.clone());
    let layer = fmt::layer().with_writer(std::io::stderr);
    // This only fails if there is already a subscriber, as in a test, which is then used.
    let _ = match format {
        LogFormat::Json => subscriber.with(layer.json().flatten_event(true)).try_init(),
        LogFormat::Text => {
            // The module name only helps to find faults in the program.
            let text_layer = layer.with_target(level > Level::INFO);
            subscriber.with(text_layer.with_ansi(use_colours(&std::io::stderr()))).try_init()
        }
    };
    deduplicator
}
