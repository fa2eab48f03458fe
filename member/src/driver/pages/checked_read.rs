//! Reads memory-mapped pages, and returns an ordinary error if the disk cannot read them.
//!
//! The kernel reports a failed read of a mapped file as SIGBUS. If that happens during such a read,
//! the signal handler maps zeros at the faulting address so that the computation can finish. The
//! file's mapping is restored before the error is returned.
//!
//! Invariants:
//! - The zeros are never visible outside [`read_mapped`], unless its caller copies them and ignores the error.
//!
//! Source: mmap(2), signal-safety(7).

use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, compiler_fence};

/// The memory range that this thread is reading.
struct Check {
    start: AtomicUsize,
    /// 0 while no read runs.
    size_bytes: AtomicUsize,
    has_failed: AtomicBool,
}

thread_local! {
    // Constant and without a destructor, so a signal handler may use it.
    static CHECK: Check = const {
        Check {
            start: AtomicUsize::new(0),
            size_bytes: AtomicUsize::new(0),
            has_failed: AtomicBool::new(false),
        }
    };
}

/// What `read` makes of `bytes`, or `None` if they cannot be read. They may turn to zeros while it runs. It
/// must not call this function.
///
/// # Safety
/// `bytes` must lie in a shared, read-only map of `file`, at `offset_bytes` of the file, and no
/// other thread may use that map.
pub unsafe fn read_mapped<T>(
    bytes: &[u8],
    file: &File,
    offset_bytes: usize,
    read: impl FnOnce(&[u8]) -> T,
) -> Option<T> {
    CHECK.with(|check| {
        check.start.store(bytes.as_ptr().addr(), Ordering::Relaxed);
        check.size_bytes.store(bytes.len(), Ordering::Relaxed);
        compiler_fence(Ordering::SeqCst);
        let found = std::hint::black_box(read(bytes));
        compiler_fence(Ordering::SeqCst);
        check.size_bytes.store(0, Ordering::Relaxed);
        if !check.has_failed.load(Ordering::Relaxed) {
            return Some(found);
        }
        check.has_failed.store(false, Ordering::Relaxed);
        let lead_bytes = bytes.as_ptr().addr() % rustix::param::page_size();
        let offset = libc::off_t::try_from(offset_bytes - lead_bytes).expect("within the map");
        // SAFETY: by this function's contract, the call restores the mapping that the range had.
        let mapped = unsafe {
            libc::mmap(
                bytes.as_ptr().wrapping_sub(lead_bytes).cast_mut().cast(),
                lead_bytes + bytes.len(),
                libc::PROT_READ,
                libc::MAP_SHARED | libc::MAP_FIXED | libc::MAP_NORESERVE,
                file.as_raw_fd(),
                offset,
            )
        };
        assert!(mapped != libc::MAP_FAILED, "the page file cannot be mapped again");
        None
    })
}

/// Called by the SIGBUS handler. Returns true if the fault interrupted a read that can now go
/// on.
pub fn recover_from_fault(address: usize) -> bool {
    CHECK.with(|check| {
        let start = check.start.load(Ordering::Relaxed);
        let size_bytes = check.size_bytes.load(Ordering::Relaxed);
        if size_bytes <= address.wrapping_sub(start) {
            return false;
        }
        check.has_failed.store(true, Ordering::Relaxed);
        // Up to the end of the run: each further unreadable page would wait for the disk again.
        let first = address - address % rustix::param::page_size();
        // SAFETY: the range lies in the map that this thread is reading, and `read_mapped`
        // maps the file there again. On Linux mmap is a plain system call, safe in a signal
        // handler.
        let mapped = unsafe {
            libc::mmap(
                std::ptr::without_provenance_mut(first),
                start + size_bytes - first,
                libc::PROT_READ,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED,
                -1,
                0,
            )
        };
        mapped != libc::MAP_FAILED
    })
}
