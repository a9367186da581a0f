//! What it costs to observe a node: its HTTP pages, its events, its Sentinel port, and its memory
//! with all of them in use. The first three are served by a thread of this program, with the data
//! of a node that has 50 peers and a full journal.

mod events;
mod footprint;
mod http;
mod large_hive;
mod sentinel;
#[path = "../support/mod.rs"]
mod support;

use std::time::Duration;

use clap::Parser;

use crate::support::table::Table;

const PARTS: [&str; 4] = ["pages", "events", "sentinel", "whole"];
/// The only column of the table.
const COST: &str = "median (range)";

/// Measures the pages, events and Sentinel port of a node.
#[derive(Parser)]
struct Arguments {
    /// Only these: pages, events, sentinel, whole
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// How long each row is measured
    #[arg(long, default_value_t = 5)]
    seconds: u64,
}

fn main() -> anyhow::Result<()> {
    let arguments: Arguments = support::parse_arguments("pages");
    support::check_selection("--only", &arguments.only, &PARTS);
    let is_selected = |part: &str| support::is_selected(&arguments.only, part);
    let duration = Duration::from_secs(arguments.seconds.max(1));
    let mut table = Table::new("observing a node");
    if is_selected("pages") {
        http::measure_pages(duration, &mut table)?;
    }
    if is_selected("events") {
        events::measure_events(duration, &mut table)?;
    }
    if is_selected("sentinel") {
        sentinel::measure_sentinel(duration, &mut table)?;
    }
    if is_selected("whole") {
        footprint::measure_footprint(duration, &mut table)?;
    }
    table.print();
    Ok(())
}
