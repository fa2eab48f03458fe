//! Waits for a free file descriptor, for the files that a member must be able to open.

use std::io;
use std::time::Duration;

/// Runs `open` on a thread that may block, and repeats it for a while if no descriptor is free. When many
/// peers connect at once, it takes a moment until clients have given way.
///
/// # Errors
/// The error of the last attempt.
pub fn with_descriptor<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..RETRIES_MAX {
        match open() {
            Err(error) if lacks_descriptor(&error) => std::thread::sleep(RETRY_INTERVAL),
            outcome => return outcome,
        }
    }
    open()
}

/// Whether an error means that the process or the host has no free descriptor.
pub fn lacks_descriptor(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

const RETRIES_MAX: u32 = 1_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
