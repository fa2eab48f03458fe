//! Tests at startup whether io_uring works on this host, by using it on a temporary thread exactly
//! as the io_uring driver will.
//!
//! Checking the kernel version is not enough, because io_uring can fail in several ways:
//! - with EPERM under the default seccomp profile of containers;
//! - with EINVAL on kernels before 6.1;
//! - with ENOSYS under gVisor;
//! - with ENOMEM if the memlock limit is low.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use engine::wal::buffer::WalBuffer;
use engine::wal::limits::BLOCK_SIZE_BYTES;
use engine::wal::position::{SegmentId, WalPosition};
use engine::wal::writer::WalWrite;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Resource, getrlimit};

use super::executor;
use super::read_ring::ReadRing;
use super::ring::RingWalWriter;
use crate::driver::pages::space_reserve::{SpaceReserve, retry_if_full};
use crate::driver::wal::open_segments::OpenSegment;
use crate::driver::wal::writer::WalWriter;

/// The executor refuses to start if the memlock limit is lower, even for root.
pub const MEMLOCK_BYTES_MIN: u64 = 512 << 10;

/// The step of the probe that failed, and its error.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {error}")]
pub struct ProbeError {
    what: &'static str,
    error: io::Error,
}

impl ProbeError {
    /// The kernel's error number, if there is one.
    pub fn errno(&self) -> Option<i32> {
        self.error.raw_os_error()
    }

    /// What an operator can do about the failure.
    pub fn remedy(&self) -> &'static str {
        const RAISE_MEMLOCK: &str = "raise the memlock limit (ulimit -l) to 8 MiB or more";
        let memlock_bytes = getrlimit(Resource::Memlock).current.unwrap_or(u64::MAX);
        match self.error.raw_os_error() {
            Some(libc::EPERM | libc::EACCES) => {
                "allow the io_uring system calls in the seccomp profile, and set \
                 kernel.io_uring_disabled=0"
            }
            Some(libc::EINVAL) => "run on Linux 6.1 or later",
            Some(libc::ENOSYS | libc::EOPNOTSUPP) => "run on a kernel with io_uring",
            Some(libc::ENOMEM) => RAISE_MEMLOCK,
            Some(libc::EAGAIN) => "raise the limit on tasks (TasksMax=, --pids-limit or ulimit -u)",
            // The executor checks the limit itself, and its error has no number.
            None if memlock_bytes < MEMLOCK_BYTES_MIN => RAISE_MEMLOCK,
            _ => "set --io-driver=portable to skip io_uring and silence this warning",
        }
    }
}

/// Creates an executor and a ring, and completes one durable write in the WAL directory. On a full
/// disk this may use part of `reserve`.
pub fn probe(wal_directory: &Path, reserve: Option<&Arc<SpaceReserve>>) -> Result<(), ProbeError> {
    let path = wal_directory.join("preparing-probe-uring");
    // Allocate the block first, so that a full disk is not mistaken for an io_uring failure.
    let written = retry_if_full(reserve, || fs::write(&path, [0; BLOCK_SIZE_BYTES]));
    let outcome = written
        .and_then(|()| fs::File::options().write(true).open(&path))
        .map_err(failed(FILE))
        .and_then(|file| probe_on_thread(OpenSegment::new(file, reserve.cloned())));
    // If this fails, the file is deleted later along with incomplete segments.
    let _ = fs::remove_file(&path);
    outcome
}

/// Like [`probe`], but writes the first block of a file that is already open.
pub fn probe_on_thread(open: OpenSegment) -> Result<(), ProbeError> {
    let thread = std::thread::Builder::new()
        .name("uring-probe".to_owned())
        .spawn(move || probe_here(open))
        .map_err(failed("cannot start a thread"))?;
    thread.join().expect("a panic ends the process")
}

const FILE: &str = "cannot create a test file in the WAL directory";

fn failed(what: &'static str) -> impl FnOnce(io::Error) -> ProbeError {
    move |error| ProbeError { what, error }
}

fn probe_here(open: OpenSegment) -> Result<(), ProbeError> {
    probe_bare_ring().map_err(failed("cannot create an io_uring"))?;
    let executor = executor(glommio::Placement::Unbound)
        .map_err(failed("cannot create an io_uring executor"))?;
    executor.run(async {
        let mut writer =
            RingWalWriter::new().map_err(failed("cannot create an io_uring for the WAL"))?;
        ReadRing::new().map_err(failed("cannot create an io_uring for page reads"))?;
        let segment = SegmentId(1);
        writer.attach(segment, open);
        write_once(&mut writer, segment).map_err(failed("cannot write and sync through io_uring"))
    })
}

/// Tries the first io_uring calls directly, because glommio's error lacks the kernel's error number.
fn probe_bare_ring() -> io::Result<()> {
    let ring = io_uring::IoUring::new(BARE_RING_ENTRIES)?;
    ring.submitter().register_probe(&mut io_uring::Probe::new())
}

const BARE_RING_ENTRIES: u32 = 8;

fn write_once(writer: &mut RingWalWriter, segment: SegmentId) -> io::Result<()> {
    let other = |fault: crate::base::error::Fault| io::Error::other(fault.to_string());
    let end = WalPosition::new(segment, BLOCK_SIZE_BYTES as u64);
    let buffer = WalBuffer::zeroed(BLOCK_SIZE_BYTES);
    writer.write(WalWrite { segment, offset_bytes: 0, buffer, end }).map_err(other)?;
    let began = Instant::now();
    let mut inputs = Vec::new();
    loop {
        writer.completed(&mut inputs).map_err(other)?;
        if !inputs.is_empty() {
            return Ok(());
        }
        if WRITE_TIMEOUT < began.elapsed() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        // A completion that arrived meanwhile has already signalled the eventfd and will not do so
        // again.
        if !writer.is_quiet() {
            continue;
        }
        let limit = Timespec { tv_sec: 1, tv_nsec: 0 };
        let mut files = [PollFd::from_borrowed_fd(writer.event_file(), PollFlags::IN)];
        poll(&mut files, Some(&limit))?;
        if !files[0].revents().is_empty() {
            writer.on_event();
        }
    }
}

/// How long the probe waits for its write. A slower disk is not io_uring's fault, but startup must
/// not hang.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::uring::skip::skip;

    #[test]
    fn a_probe_leaves_nothing_behind() {
        let directory = tempfile::tempdir().unwrap();
        // Whether io_uring works depends on the host. No file may remain in either case.
        if let Err(failure) = probe(directory.path(), None) {
            assert!(!failure.remedy().is_empty());
        }
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    /// On tmpfs, a write can complete while the eventfd is being read.
    #[test]
    fn the_probe_does_not_sleep_through_a_completion() {
        let Ok(mut writer) = RingWalWriter::new() else {
            return skip("io_uring is unavailable");
        };
        let in_memory = tempfile::tempfile_in("/dev/shm");
        let file = in_memory.or_else(|_| tempfile::tempfile()).unwrap();
        writer.attach(SegmentId(1), OpenSegment::new(file, None));
        for _ in 0..200 {
            let began = Instant::now();
            write_once(&mut writer, SegmentId(1)).unwrap();
            assert!(
                began.elapsed() < Duration::from_secs(1),
                "the probe slept through a completion"
            );
        }
    }

    #[test]
    fn a_probe_error_has_a_remedy() {
        for (errno, part) in [
            (libc::EPERM, "seccomp"),
            (libc::EINVAL, "Linux 6.1"),
            (libc::ENOSYS, "kernel with io_uring"),
            (libc::ENOMEM, "memlock"),
        ] {
            let error = io::Error::from_raw_os_error(errno);
            let failure = ProbeError { what: "a ring", error };
            assert!(failure.remedy().contains(part));
            assert!(failure.to_string().starts_with("a ring: "));
        }
    }

    #[test]
    fn an_unwritable_directory_fails_the_probe() {
        assert!(probe(Path::new("/proc/self/nowhere"), None).is_err());
    }
}
