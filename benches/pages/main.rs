//! What it costs to observe a node: its HTTP pages, its events, its Sentinel port, and its memory
//! with all of them in use. See `benches/README.md`.

mod events;
mod footprint;
mod http;
mod large_hive;
mod sentinel;
#[path = "../support/mod.rs"]
mod support;

use std::time::Duration;

use clap::Parser;

use crate::support::table::{Metric, print_table};

const PARTS: [&str; 4] = ["pages", "events", "sentinel", "whole"];

/// Measures the pages, events and Sentinel port of a node.
#[derive(Parser)]
struct Arguments {
    /// Only these: pages, events, sentinel, whole
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// How long each row is measured
    #[arg(long, default_value_t = 10)]
    seconds: u64,
}

fn main() -> anyhow::Result<()> {
    let arguments: Arguments = support::parse_arguments("pages");
    support::check_selection("--only", &arguments.only, &PARTS);
    let is_selected = |part: &str| support::is_selected(&arguments.only, part);
    let duration = Duration::from_secs(arguments.seconds.max(1));
    let mut table: Vec<Metric> = Vec::new();
    if is_selected("pages") {
        table.extend(http::measure_pages(duration)?);
    }
    if is_selected("events") {
        table.extend(events::measure_events(duration)?);
    }
    if is_selected("sentinel") {
        table.extend(sentinel::measure_sentinel(duration)?);
    }
    if is_selected("whole") {
        table.extend(footprint::measure_footprint(duration)?);
    }
    print_table("Pages, events and the Sentinel port", &table);
    Ok(())
}
