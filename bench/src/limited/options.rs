//! The options that the `memory` and `large` commands share, and the size of the store that they
//! describe.

use std::path::PathBuf;
use std::time::Duration;

use crate::arguments::{Servers, count, seconds};
use crate::cluster::Program;
use crate::cluster::member::MemberOptions;
use crate::load::{DataSet, Distribution};

#[derive(Debug, clap::Args)]
pub(super) struct Options {
    #[command(flatten)]
    pub servers: Servers,
    /// Also write the results to this file, after each phase
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// The length of a value
    #[arg(long, value_name = "N", default_value_t = 1024, value_parser = count(1, 1 << 20))]
    pub value_bytes: usize,
    /// The calls in flight
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = count(1, 4096))]
    pub clients: usize,
    /// The number of CPUs that the members share; the generator gets the rest
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = count(1, 1024))]
    pub server_cores: usize,
    /// How long gets and puts are measured, after a warm-up of a quarter of that
    #[arg(long, value_name = "S", default_value = "20", value_parser = seconds(0.05, 3600.0))]
    pub seconds: Duration,
    /// How many seconds a start, a compaction, a backup or a catch-up may take
    #[arg(long, value_name = "S", default_value_t = 3600, value_parser = count(1, 1_000_000))]
    timeout: usize,
    /// More flags for corestone, after `--`
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<String>,
}

impl Options {
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout as u64)
    }

    /// The keys of the store. They sort after all other keys of a run, so a fill only appends.
    pub fn data(&self, keys: usize) -> DataSet {
        DataSet::new("store/", keys as u64, [KEY_BYTES, self.value_bytes], Distribution::Uniform)
    }

    pub fn member(&self, program: Program, data: &DataSet) -> MemberOptions {
        let quota_bytes = (8 << 30) + 2 * stored_bytes(data);
        let mut flags = vec![format!("--quota-backend-bytes={quota_bytes}")];
        match program {
            Program::Corestone(_) => flags.extend_from_slice(&self.flags),
            // This is the default since etcd 3.6.
            Program::Etcd(_) => flags.push(format!("--snapshot-count={ETCD_SNAPSHOT_ENTRIES}")),
        }
        self.servers.member(program, self.server_cores, &flags)
    }
}

/// An estimate of the pages that hold `data` after a fill in key order, with its history.
pub(super) fn stored_bytes(data: &DataSet) -> u64 {
    let value_bytes = *data.value_sizes_bytes().end() as u64;
    let entry_bytes = data.key_size_bytes() as u64 + ENTRY_OVERHEAD_BYTES;
    let key_bytes = match value_bytes {
        ..=INLINE_BYTES_MAX => PAGE_BYTES / (PAGE_BYTES / (entry_bytes + value_bytes)),
        _ => entry_bytes + value_bytes.next_multiple_of(PAGE_BYTES),
    };
    data.keys() * (key_bytes + entry_bytes)
}

/// etcd takes a Raft snapshot after this many entries.
pub(super) const ETCD_SNAPSHOT_ENTRIES: u64 = 10_000;
/// The disk space of a member beside its store: the WAL, the reserve and copies of changed pages.
pub(super) const MEMBER_BYTES: u64 = 1 << 30;

const KEY_BYTES: usize = 16;
const PAGE_BYTES: u64 = 4096;
const INLINE_BYTES_MAX: u64 = 1024;
const ENTRY_OVERHEAD_BYTES: u64 = 40;
