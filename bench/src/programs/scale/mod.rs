//! The `scale` benchmark: measures one member that holds a million keys, and another that is idle.
//!
//! For the member with the keys, it reports memory use, restart time, the time to count all keys,
//! and put latency during long operations.
//!
//! That member runs on one CPU core, and the load generator on the remaining ones. The idle member
//! may use all cores, as it does by default. With `--etcd`, the same measurements are then made on
//! etcd.

mod filled;
mod fresh;
mod steady;

use std::path::PathBuf;

use clap::Parser;

use crate::arguments::Servers;
use crate::error::BenchError;
use crate::report;

/// Measures a member with a million keys, and an idle one.
#[derive(Debug, Parser)]
pub struct Arguments {
    /// Number of keys to load.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Key size in bytes.
    #[arg(long, default_value_t = 16)]
    key_bytes: usize,
    /// Value size in bytes.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Number of revisions to write before each measured compaction.
    #[arg(long, default_value_t = 300_000)]
    revisions: u64,
    /// Puts per second of the background load whose latency is measured.
    #[arg(long, default_value_t = 2000)]
    rate: u32,
    /// Maximum number of keys read by each of the large transaction's 128 ranges.
    #[arg(long, default_value_t = 1000)]
    range_keys: i64,
    /// Number of times to kill a member during its first second.
    #[arg(long, default_value_t = 20)]
    kills: u32,
    /// Measurements to run, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',',
          default_values_t = [Part::Fresh, Part::Shuffled, Part::Ordered])]
    parts: Vec<Part>,
    /// Also measure this etcd binary.
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Measure only etcd.
    #[arg(long, requires = "etcd")]
    etcd_only: bool,
    #[command(flatten)]
    servers: Servers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Empty member: first start, idle cost, and kills during start-up.
    Fresh,
    /// Keys loaded in random order: memory, count, restarts, and put latency during long
    /// operations.
    Shuffled,
    /// Keys loaded in key order: memory and count.
    Ordered,
}

/// Runs the measurements and prints their results.
///
/// # Errors
/// If a member does not start or a request fails.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let programs = &arguments.servers.and_etcd(&arguments.etcd)[arguments.etcd_only.into()..];
    println!("{}; {}", arguments.servers.check(programs, 0)?, report::machine());
    for program in programs {
        println!("## {}", program.name());
        let options = arguments.servers.member(program.clone(), 1, &[]);
        for part in &arguments.parts {
            match part {
                Part::Fresh => fresh::measure(arguments, &options)?,
                Part::Shuffled => filled::measure_shuffled(arguments, &options)?,
                Part::Ordered => filled::measure_ordered(arguments, &options)?,
            }
        }
    }
    Ok(())
}
