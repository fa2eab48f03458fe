//! Defines the histograms that describe a whole member, as opposed to one peer or one gRPC method,
//! and their place in an event-loop thread's array of metric counters.
//!
//! Invariants:
//! - A histogram has one *series* for each combination of its labels. The series are adjacent, and
//!   the histograms are in the order of the table.
//! - Durations are recorded in microseconds, whatever unit they are rendered in.

use engine::command::Operation;

use super::begin_family;
use super::counters::Counters;
use super::histogram::{self, Unit, exponential_bounds};

struct Family {
    name: &'static str,
    help: &'static str,
    unit: Unit,
    /// The first bucket bound, as it is recorded. Each further bound is twice the previous one.
    first_bound: u64,
    bounds: usize,
}

macro_rules! histograms {
    ($($variant:ident, $name:literal, $unit:ident, $first:literal, $bounds:literal, $help:literal;)*) => {
        /// The histograms.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum Histogram { $($variant),* }
        const FAMILIES: &[(Histogram, Family)] = &[$((Histogram::$variant, Family {
            name: $name, help: $help, unit: Unit::$unit, first_bound: $first, bounds: $bounds,
        })),*];
    };
}

histograms! {
    Step, "corestone_step_duration_seconds", Seconds, 16, 16,
        "The duration of one iteration of a core's event loop.";
    WalSync, "etcd_disk_wal_fsync_duration_seconds", Seconds, 1_000, 14,
        "The duration of a WAL write and its sync.";
    WalWrite, "etcd_disk_wal_write_duration_seconds", Seconds, 1_000, 14,
        "The duration of a WAL write without its sync. On a disk that does both in one command, \
         the sync is included.";
    Range, "etcd_server_range_duration_seconds", Seconds, 100, 20,
        "The duration of the steps in which a range request read the store. The wait for a read \
         index is not included.";
    Apply, "etcd_server_apply_duration_seconds", Seconds, 100, 20,
        "The duration of the steps in which a log entry was applied.";
    BackendCommit, "etcd_disk_backend_commit_duration_seconds", Seconds, 1_000, 14,
        "The time that the disk took to commit a checkpoint: to sync its pages, and then to write \
         and sync its meta page.";
    Checkpoint, "corestone_checkpoint_duration_seconds", Seconds, 10_000, 14,
        "The time from the start of a checkpoint until it is durable. Its writes are deliberately \
         spread out, so seconds are normal.";
    PageFetch, "corestone_page_cache_fetch_duration_seconds", Seconds, 32, 18,
        "The time from starting the fetch of a page until the core learned of its end.";
    Defragment, "etcd_disk_backend_defrag_duration_seconds", Seconds, 100_000, 13,
        "The time from a defragmentation request until all free pages were handed to the file \
         system.";
    Backup, "etcd_disk_backend_snapshot_duration_seconds", Seconds, 10_000, 17,
        "The time from the start of a backup until its last piece was made. A slow client \
         lengthens it.";
    SnapshotSync, "etcd_snap_db_fsync_duration_seconds", Seconds, 1_000, 14,
        "The duration of a sync of the staging file, which holds pages received from a peer.";
    SnapshotSave, "etcd_snap_db_save_total_duration_seconds", Seconds, 100_000, 10,
        "The time to fetch a snapshot from any peer and make it durable.";
    Hash, "etcd_mvcc_hash_duration_seconds", Seconds, 10_000, 15,
        "The duration of the steps in which a Hash request read the store.";
    HashKv, "etcd_mvcc_hash_rev_duration_seconds", Seconds, 10_000, 15,
        "The duration of the steps in which a HashKV request read the store.";
    CompactionPause, "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        Milliseconds, 1_000, 13,
        "The duration of a step in which one batch of compacted versions was removed.";
    Compaction, "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        Milliseconds, 100_000, 14,
        "The time from applying a compaction until all its versions were removed.";
    LeaseTtl, "etcd_debugging_lease_ttl_total", WholeSeconds, 1, 24,
        "The TTLs of granted leases.";
}

impl Histogram {
    const fn series_count(self) -> usize {
        match self {
            Histogram::Range => 2,
            Histogram::Apply => 2 * Operation::NAMES.len(),
            _ => 1,
        }
    }

    /// The labels of the series at `slot`, without braces.
    fn labels(self, slot: usize) -> String {
        let success = format!("success=\"{}\"", slot % 2 == 1);
        match self {
            Histogram::Range => success,
            Histogram::Apply => {
                format!("op=\"{}\",{success},version=\"v3\"", Operation::NAMES[slot / 2])
            }
            _ => String::new(),
        }
    }
}

/// The offset of each histogram in the table, followed by the size of the table.
const STARTS: [usize; FAMILIES.len() + 1] = {
    let mut starts = [0; FAMILIES.len() + 1];
    let mut slot = 0;
    while slot < FAMILIES.len() {
        let (histogram, family) = &FAMILIES[slot];
        starts[slot + 1] = starts[slot] + histogram.series_count() * (family.bounds + 2);
        slot += 1;
    }
    starts
};
/// The number of counters in the table.
pub(super) const COUNTERS: usize = STARTS[FAMILIES.len()];

/// A histogram with values for its labels. One without labels converts with `into`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Series {
    histogram: Histogram,
    slot: u8,
}

impl From<Histogram> for Series {
    fn from(histogram: Histogram) -> Series {
        assert!(histogram.series_count() == 1, "the histogram needs labels");
        Series { histogram, slot: 0 }
    }
}

impl Series {
    /// The series of range requests with this result.
    pub fn range(is_success: bool) -> Series {
        Series { histogram: Histogram::Range, slot: is_success.into() }
    }

    /// The series of applied entries with this operation and result.
    pub fn apply(operation: Operation, is_success: bool) -> Series {
        Series { histogram: Histogram::Apply, slot: 2 * operation as u8 + u8::from(is_success) }
    }

    /// Records `value`, `count` times, in the table that begins at index `start`.
    pub(super) fn observe(self, counters: &Counters, start: usize, value: u64, count: u64) {
        let (_, family) = &FAMILIES[self.histogram as usize];
        let offset = STARTS[self.histogram as usize] + usize::from(self.slot) * (family.bounds + 2);
        let bounds = exponential_bounds(family.first_bound, family.bounds);
        histogram::observe(counters, start + offset, bounds, value, count);
    }
}

/// Appends the histograms to `text`, summed over the tables of all cores. As in etcd, a series with
/// labels appears with its first value.
pub(super) fn render(text: &mut String, tables: &[&[u64]]) {
    for (histogram, Family { name, help, unit, first_bound, bounds }) in FAMILIES {
        begin_family(text, name, "histogram", help);
        for slot in 0..histogram.series_count() {
            let start = STARTS[*histogram as usize] + slot * (bounds + 2);
            let counter = |offset| tables.iter().map(|table| table[start + offset]).sum::<u64>();
            if histogram.series_count() == 1 || (0..=*bounds).any(|bucket| counter(bucket) != 0) {
                let bounds = exponential_bounds(*first_bound, *bounds);
                histogram::render(text, name, &histogram.labels(slot), *unit, bounds, counter);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_series_has_its_own_labels_and_unit() {
        let counters = Counters::new(3 + COUNTERS);
        Series::apply(Operation::Txn, true).observe(&counters, 3, 150, 4);
        Series::apply(Operation::AuthRoleRevokePermission, false).observe(&counters, 3, 90, 1);
        Series::from(Histogram::CompactionPause).observe(&counters, 3, 1_500, 1);
        Series::from(Histogram::LeaseTtl).observe(&counters, 3, 60, 1);
        let mut text = String::new();
        render(&mut text, &[&counters.snapshot()[3..]]);
        let (apply, version) = ("etcd_server_apply_duration_seconds", "version=\"v3\"");
        let pause = "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds";
        for line in [
            format!("{apply}_bucket{{op=\"Txn\",success=\"true\",{version},le=\"0.0001\"}} 0\n"),
            format!("{apply}_bucket{{op=\"Txn\",success=\"true\",{version},le=\"0.0002\"}} 4\n"),
            format!("{apply}_sum{{op=\"Txn\",success=\"true\",{version}}} 0.0006\n"),
            format!("{{op=\"AuthRoleRevokePermission\",success=\"false\",{version}}} 1\n"),
            format!("{pause}_bucket{{le=\"2\"}} 1\n"),
            format!("{pause}_sum 1.5\n"),
            "etcd_debugging_lease_ttl_total_bucket{le=\"32\"} 0\n".to_owned(),
            "etcd_debugging_lease_ttl_total_sum 60\n".to_owned(),
        ] {
            assert!(text.contains(&line), "{line} in {text}");
        }
        assert_eq!(text.matches(&format!("{apply}_count")).count(), 2);
    }
}
