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
            Err(error) if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => {
                std::thread::sleep(RETRY_INTERVAL)
            }
            outcome => return outcome,
        }
    }
    open()
}

const RETRIES_MAX: u32 = 1_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
