//! Reads a member's log as it is written, and keeps the few lines that explain a failure.
//!
//! The log goes through a pipe and not to a file, so it survives a full disk and does not count as
//! bytes that the member wrote.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::client::printable;

/// The log of one process.
#[derive(Debug)]
pub(super) struct Log(Arc<(Mutex<Kept>, Condvar)>);

#[derive(Debug, Default)]
struct Kept {
    last: VecDeque<String>,
    /// The first line of a fatal error. A long stack trace or usage text may follow it.
    fatal: Option<String>,
    mentions_full_disk: bool,
    is_closed: bool,
}

impl Log {
    /// Reads `source` on a thread of its own until it closes.
    pub(super) fn follow(source: impl Read + Send + 'static) -> Log {
        let shared: Arc<(Mutex<Kept>, Condvar)> = Arc::default();
        let log = Log(Arc::clone(&shared));
        std::thread::spawn(move || {
            let mut source = BufReader::new(source);
            let mut line = Vec::new();
            while let Ok(1..) = source.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
                log.kept().add(&String::from_utf8_lossy(&line));
                line.clear();
            }
            log.kept().is_closed = true;
            log.0.1.notify_all();
        });
        Log(shared)
    }

    /// Waits briefly for the rest of the log of a process that has exited.
    pub(super) fn drain(&self) {
        drop(self.0.1.wait_timeout_while(self.kept(), DRAIN_TIMEOUT, |kept| !kept.is_closed));
    }

    /// The fatal error, or else the last lines, as one line.
    pub(super) fn tail(&self) -> String {
        let mut kept = self.kept();
        let tail = kept.fatal.clone().unwrap_or_else(|| kept.last.make_contiguous().join(" | "));
        printable(&tail)
    }

    pub(super) fn mentions_full_disk(&self) -> bool {
        self.kept().mentions_full_disk
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Kept {
    fn add(&mut self, line: &str) {
        self.mentions_full_disk |= FULL_DISK.iter().any(|text| line.contains(text));
        let shortened: String = line.trim_end().chars().take(CHARACTERS_SHOWN).collect();
        if self.fatal.is_none() && FATAL.iter().any(|start| line.starts_with(start)) {
            self.fatal = Some(shortened.clone());
        }
        if self.last.len() == LINES_SHOWN {
            self.last.pop_front();
        }
        self.last.push_back(shortened);
    }
}

const FULL_DISK: [&str; 3] = ["o space left on device", "isk quota exceeded", "the disk is full"];
const FATAL: [&str; 5] =
    [r#"{"level":"fatal""#, r#"{"level":"panic""#, "panic: ", "error: ", "flag provided but not"];
const LINE_BYTES_MAX: u64 = 16 << 10;
const LINES_SHOWN: usize = 3;
const CHARACTERS_SHOWN: usize = 400;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fatal_line_outlasts_its_stack_trace() {
        let read = |text: &'static str| {
            let log = Log::follow(text.as_bytes());
            log.drain();
            (log.tail(), log.mentions_full_disk())
        };
        assert_eq!(read("a\nb\nc\nd\n"), ("b | c | d".to_owned(), false));
        let crash = read("a\npanic: no space left on device\n1\n2\n3\n4\n");
        assert_eq!(crash, ("panic: no space left on device".to_owned(), true));
    }
}
