//! Repeats a step until it succeeds, and reports what it waits for.

use std::time::{Duration, Instant};

use member::base::safe_text::escaped_controls;

use crate::common::terminal::say;

const PAUSE: Duration = Duration::from_secs(1);

/// An error is only ever shown, as the reason for waiting or for failing.
pub(super) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Writes a line to the container's log.
pub(super) fn report(line: &str) {
    say(escaped_controls(line));
}

/// Repeats `step`, which receives the time that has passed. After `limit`, returns its last error.
pub(super) fn repeat<T>(limit: Duration, mut step: impl FnMut(Duration) -> Result<T>) -> Result<T> {
    let (began, mut reported) = (Instant::now(), String::new());
    loop {
        let line = match step(began.elapsed()) {
            Err(reason) if began.elapsed() < limit => format!("waiting: {reason}"),
            outcome => return outcome,
        };
        if line != reported {
            report(&line);
            reported = line;
        }
        std::thread::sleep(PAUSE);
    }
}
