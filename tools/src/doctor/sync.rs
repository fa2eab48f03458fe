//! Measures how long a durable WAL write takes, and whether the file system has direct I/O.
//!
//! The test writes as the WAL does: single blocks, one after the other, into a file that was filled
//! and synced before, with the member's own choice of direct I/O and sync mode.
//!
//! Invariants:
//! - The file has no name, so nothing remains however the process ends.
//! - The file's size and the number of syncs are bounded.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use engine::wal::buffer::WalBuffer;
use engine::wal::limits::BLOCK_SIZE_BYTES;
use engine::wal::position::{SegmentId, WalPosition};
use engine::wal::writer::WalWrite;
use member::base::error::Fault;
use member::driver::wal::files::refuses_direct_io;
use member::driver::wal::open_segments::{OpenSegment, SyncMode};
use serde::{Deserialize, Serialize};

use super::finding::{Check, Finding};
use super::probe::{self, Job, ProbeError};
use super::units::{Latency, count, duration};

/// The outcome of the test.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Syncs {
    Measured {
        latency: Latency,
        is_direct: bool,
        is_dsync: bool,
    },
    /// A write or sync failed or hung, as described.
    Failed(String),
    /// Nothing was measured, for this reason.
    Untested(String),
}

/// What is known about the storage that makes a measurement more or less believable.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Medium {
    pub is_in_memory: bool,
    pub has_platter: bool,
    /// The file system may skip the sync of a file without a name, as btrfs and ZFS do.
    pub may_skip_unnamed: bool,
}

/// Creates a file without a name on the file system of `directory`.
pub(super) fn unnamed_file(directory: &Path, is_direct: bool) -> io::Result<File> {
    let flags = libc::O_TMPFILE | libc::O_EXCL | if is_direct { libc::O_DIRECT } else { 0 };
    OpenOptions::new().write(true).mode(0o600).custom_flags(flags).open(directory)
}

/// Runs the test in this process.
pub(super) fn measure(directory: &Path) -> Syncs {
    let measured = match time_writes(directory, true) {
        Err(error) if refuses_direct_io(&error) => time_writes(directory, false),
        measured => measured,
    };
    measured.unwrap_or_else(|error| match error.raw_os_error() {
        Some(libc::EOPNOTSUPP | libc::EISDIR) => {
            Syncs::Untested("the file system has no unnamed temporary files".to_owned())
        }
        _ => Syncs::Failed(error.to_string()),
    })
}

fn time_writes(directory: &Path, is_direct: bool) -> io::Result<Syncs> {
    let file = unnamed_file(directory, is_direct)?;
    file.write_all_at(WalBuffer::zeroed(SAMPLES_MAX * BLOCK_SIZE_BYTES).as_bytes(), 0)?;
    file.sync_all()?;
    let open = OpenSegment::new(file, None);
    let (segment, buffer) = (SegmentId(1), WalBuffer::zeroed(BLOCK_SIZE_BYTES));
    let end = WalPosition::new(segment, BLOCK_SIZE_BYTES as u64);
    let mut write = WalWrite { segment, offset_bytes: 0, buffer, end };
    // Storage that compresses or deduplicates could skip a block of zeros.
    aws_lc_rs::rand::fill(write.buffer.as_mut_bytes()).map_err(io::Error::other)?;
    let (began, mut samples) = (Instant::now(), Vec::new());
    while samples.is_empty() || samples.len() < SAMPLES_MAX && began.elapsed() < TIME_MAX {
        write.buffer.as_mut_bytes()[..8].copy_from_slice(&write.offset_bytes.to_le_bytes());
        let started = Instant::now();
        open.write_and_sync(&write).map_err(|fault| match fault {
            Fault::WalWrite { error, .. } | Fault::WalSync { error, .. } => error,
            fault => io::Error::other(fault.to_string()),
        })?;
        samples.push(started.elapsed());
        write.offset_bytes += BLOCK_SIZE_BYTES as u64;
    }
    let latency = Latency::of(samples).expect("there is a sample");
    Ok(Syncs::Measured { latency, is_direct, is_dsync: open.sync_mode() == SyncMode::Dsync })
}

impl Syncs {
    /// Runs the test in a child process.
    pub(super) fn test(directory: &Path) -> Syncs {
        match probe::run(&Job::Sync { directory: directory.to_path_buf() }) {
            Ok(syncs) => syncs,
            Err(error @ ProbeError::TimedOut) => Syncs::Failed(error.to_string()),
            Err(error) => Syncs::Untested(error.to_string()),
        }
    }

    pub(super) fn judge_direct_io(&self) -> Finding {
        match self {
            Syncs::Measured { is_direct: true, .. } => Check::DirectIo.pass("supported"),
            Syncs::Measured { .. } => Check::DirectIo.warning(
                "the file system refuses direct I/O",
                "The WAL goes through the page cache, which is safe but may be slower.",
                "Put the directory on ext4 or XFS.",
            ),
            Syncs::Failed(_) => Check::DirectIo.unknown("not tested, because the sync test failed"),
            Syncs::Untested(reason) => Check::DirectIo.unknown(format!("not tested: {reason}")),
        }
    }

    pub(super) fn judge_latency(&self, medium: Medium, election_timeout_ms: u64) -> Finding {
        let check = Check::SyncLatency;
        let (latency, is_dsync) = match self {
            Syncs::Measured { latency, is_dsync, .. } => (latency, *is_dsync),
            Syncs::Untested(reason) => return check.unknown(format!("not measured: {reason}")),
            Syncs::Failed(error) => {
                return check.failure(
                    format!("the test of writes and syncs failed: {error}"),
                    "A member exits when a WAL write fails, and commits nothing while one hangs.",
                    "Look for disk errors in dmesg, and for a frozen, full or throttled volume.",
                );
            }
        };
        let mode = if is_dsync { "RWF_DSYNC" } else { "fdatasync" };
        let found = format!(
            "p50 {}, p99 {}, max {} in {} of 4 KiB with {mode}",
            duration(latency.p50_us),
            duration(latency.p99_us),
            duration(latency.max_us),
            count(latency.samples as u64, "write"),
        );
        let faster = "Use an SSD with power-loss protection, and keep other programs' writes off \
                      it. --wal-dir gives a new member's WAL a disk of its own.";
        let plausible_us = if medium.has_platter { PLATTER_US_MIN } else { DEVICE_US_MIN };
        let finding = if election_timeout_ms * 1000 <= latency.max_us {
            let why = format!(
                "A sync took longer than the election timeout of {election_timeout_ms} ms. A \
                 leader then treats its disk as stuck and gives up its leadership."
            );
            check.failure(found, why, faster)
        } else if P50_US_MAX < latency.p50_us {
            let limit = duration(P50_US_MAX);
            let why = format!("Every commit waits for a sync, and p50 is above {limit}.");
            check.failure(found, why, faster)
        } else if P99_US_MAX < latency.p99_us {
            let limit = duration(P99_US_MAX);
            let why = format!("Every commit waits for a sync, and p99 is above {limit}.");
            check.warning(found, why, faster)
        } else if medium.may_skip_unnamed {
            check.unknown(format!(
                "{found}; this file system may skip the sync of an unnamed file, so the WAL's \
                 syncs can take longer"
            ))
        } else if medium.is_in_memory || latency.p50_us < plausible_us {
            check.warning(
                found,
                "That is too fast for this storage to have made the data durable, so a power cut \
                 may lose acknowledged writes.",
                "Use a disk, and make sure that no layer below the file system ignores flushes, \
                 such as a hypervisor with cache=unsafe.",
            )
        } else {
            check.pass(format!("{found}; p99 is within {}", duration(P99_US_MAX)))
        };
        latency.attach(finding).value("mode", mode)
    }
}

const SAMPLES_MAX: usize = 500;
const TIME_MAX: Duration = Duration::from_secs(2);
/// The limit that etcd's operators know.
const P99_US_MAX: u64 = 10_000;
/// A leader whose writes wait this long hands over to a member with a faster disk.
const P50_US_MAX: u64 = 25_000;
/// No NVMe device completes a durable write faster.
const DEVICE_US_MIN: u64 = 8;
/// Half a turn of the fastest platters takes twice as long.
const PLATTER_US_MIN: u64 = 1_000;

#[cfg(test)]
mod tests {
    use super::super::finding::Status::*;
    use super::*;

    #[test]
    fn latency_is_judged_against_the_thresholds() {
        let ssd = Medium::default();
        for (p50_us, p99_us, max_us, medium, status, text) in [
            (25, 60, 900, ssd, Pass, "p50 25 µs, p99 60 µs"),
            (4_000, 10_000, 80_000, ssd, Pass, "within 10 ms"),
            (4_000, 10_001, 80_000, ssd, Warning, "p99 is above 10 ms"),
            (26_000, 30_000, 80_000, ssd, Failure, "p50 is above 25 ms"),
            (100, 200, 1_000_000, ssd, Failure, "election timeout"),
            (3, 9, 20, ssd, Warning, "too fast"),
            (20, 40, 50, Medium { is_in_memory: true, ..ssd }, Warning, "too fast"),
            (200, 400, 500, Medium { has_platter: true, ..ssd }, Warning, "too fast"),
            (3, 9, 20, Medium { may_skip_unnamed: true, ..ssd }, Unknown, "unnamed"),
        ] {
            let latency = Latency { samples: 500, p50_us, p99_us, max_us };
            let syncs = Syncs::Measured { latency, is_direct: false, is_dsync: false };
            syncs.judge_latency(medium, 1000).assert(status, text);
            syncs.judge_direct_io().assert(Warning, "page cache");
        }
        Syncs::Failed("it hung".into()).judge_latency(ssd, 1000).assert(Failure, "it hung");
    }
}
