//! The audit log (`--audit-log`): a queue from the cores to a thread that appends lines to a file.
//!
//! Invariants:
//! - A core never waits for the file. If the queue is full or a write fails, lines are dropped.
//! - Every dropped line is counted in a metric, in the process log, and in the file once it takes lines
//!   again.

mod file;
mod format;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::{Duration, Instant, SystemTime};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use file::AuditFile;
use serde_json::json;
use shard::observer::{AuditKey, AuditLine};

use crate::base::log::Logger;

/// The most memory for lines that wait for the file.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// What a line takes besides its keys, roughly.
const LINE_BYTES: usize = 512;
/// Lines are written once this much text has been formatted, or none is waiting.
const WRITE_BYTES: usize = 64 << 10;
/// How often an idle thread tries to record the lines that were dropped.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);

enum Item {
    Line(SystemTime, Box<AuditLine>),
    /// The thread signals this channel once all earlier lines are written.
    Flush(Sender<()>),
}

/// A handle to the audit log. Clones write to the same file.
#[derive(Clone)]
pub struct AuditLog {
    queue: Sender<Item>,
    shared: Arc<Shared>,
}

struct Shared {
    queued_bytes: AtomicUsize,
    dropped: AtomicU64,
    /// When the process log may next get a warning, in milliseconds since `started_at`.
    next_warning_ms: AtomicU64,
    started_at: Instant,
    logger: Logger,
}

impl AuditLog {
    /// Opens the file, and starts the thread.
    ///
    /// # Errors
    /// Fails if the file cannot be opened for appending.
    pub fn start(path: &Path, logger: Logger) -> io::Result<AuditLog> {
        let (file, (queue, items)) = (AuditFile::open(path)?, unbounded());
        let shared = Arc::new(Shared {
            queued_bytes: AtomicUsize::new(0),
            dropped: AtomicU64::new(0),
            next_warning_ms: AtomicU64::new(0),
            started_at: Instant::now(),
            logger,
        });
        let writer = Writer { file, shared: Arc::clone(&shared), recorded_drops: 0 };
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || writer.run(&items))?;
        Ok(AuditLog { queue, shared })
    }

    /// Queues a line, or counts it as dropped.
    pub fn append(&self, line: Box<AuditLine>) {
        let (size_bytes, queued_bytes) = (size_of_line(&line), &self.shared.queued_bytes);
        let is_full = QUEUE_BYTES_MAX < queued_bytes.fetch_add(size_bytes, Relaxed) + size_bytes;
        if is_full || self.queue.send(Item::Line(SystemTime::now(), line)).is_err() {
            queued_bytes.fetch_sub(size_bytes, Relaxed);
            self.shared.drop_lines(1, "the queue is full");
        }
    }

    /// The number of lines that were dropped.
    pub fn dropped(&self) -> u64 {
        self.shared.dropped.load(Relaxed)
    }

    /// Waits until all earlier lines are written, for a limited time.
    pub fn flush(&self) {
        let (done, written) = bounded(1);
        if self.queue.send(Item::Flush(done)).is_ok()
            && written.recv_timeout(FLUSH_WAIT_MAX).is_err()
        {
            let message = "the audit log's last lines were not written before the exit; check the \
                           disk of --audit-log";
            self.shared.logger.warn(message, &[("lines", json!(self.queue.len()))]);
        }
    }
}

impl Shared {
    fn drop_lines(&self, count: u64, reason: &str) {
        let dropped = self.dropped.fetch_add(count, Relaxed) + count;
        let now_ms = self.started_at.elapsed().as_millis() as u64;
        let postpone =
            |due_ms| (due_ms <= now_ms).then_some(now_ms + WARNING_INTERVAL.as_millis() as u64);
        if self.next_warning_ms.fetch_update(Relaxed, Relaxed, postpone).is_ok() {
            let message = "audit log lines were dropped; check the disk of --audit-log";
            self.logger.warn(message, &[("reason", json!(reason)), ("total", json!(dropped))]);
        }
    }
}

fn size_of_line(line: &AuditLine) -> usize {
    let size_of_key = |key: &AuditKey| size_of::<AuditKey>() + key.key.len() + key.range_end.len();
    LINE_BYTES + line.keys.iter().map(size_of_key).sum::<usize>()
}

struct Writer {
    file: AuditFile,
    shared: Arc<Shared>,
    /// The number of dropped lines that the file accounts for.
    recorded_drops: u64,
}

impl Writer {
    fn run(mut self, items: &Receiver<Item>) {
        loop {
            let first = match items.recv_timeout(RETRY_INTERVAL) {
                Ok(item) => Some(item),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            self.write_some(first.into_iter().chain(items.try_iter()));
        }
    }

    fn write_some(&mut self, items: impl Iterator<Item = Item>) {
        let (mut text, mut flushed) = (String::new(), None);
        for item in items {
            match item {
                Item::Line(at, line) => {
                    format::write_line(&mut text, at, &line);
                    self.shared.queued_bytes.fetch_sub(size_of_line(&line), Relaxed);
                }
                Item::Flush(done) => flushed = Some(done),
            }
            if flushed.is_some() || WRITE_BYTES <= text.len() {
                break;
            }
        }
        if let Err((lost, error)) = self.file.append(&text) {
            self.shared.drop_lines(lost, &error.to_string());
        }
        let dropped = self.shared.dropped.load(Relaxed);
        if self.recorded_drops < dropped {
            let notice = format::drop_notice(SystemTime::now(), dropped - self.recorded_drops);
            if self.file.append(&notice).is_ok() {
                self.recorded_drops = dropped;
            }
        }
        if let Some(done) = flushed {
            // The caller may have stopped waiting.
            let _ = done.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    #[test]
    fn a_blocked_file_drops_lines_and_then_accounts_for_each() {
        let directory = tempfile::tempdir().unwrap();
        let (path, log_path) = (directory.path().join("pipe"), directory.path().join("log"));
        mkfifoat(CWD, &path, Mode::RWXU).unwrap();
        let pipe = std::fs::File::options().read(true).write(true).open(&path).unwrap();
        let logger = Logger::start("warn", true, &[log_path.display().to_string()]).unwrap();
        let audit = AuditLog::start(&path, logger.clone()).unwrap();

        let lines = (QUEUE_BYTES_MAX / LINE_BYTES + 10_000) as u64;
        (0..lines).for_each(|_| audit.append(Box::default()));
        assert!((1..=10_000).contains(&audit.dropped()), "{}", audit.dropped());
        logger.flush();
        let log = std::fs::read_to_string(log_path).unwrap();
        assert!(log.contains("audit log lines were dropped"), "{log}");

        let (mut written, mut dropped, mut file) = (0, 0, BufReader::new(pipe).lines());
        while written + dropped < lines {
            let line: serde_json::Value =
                serde_json::from_str(&file.next().unwrap().unwrap()).unwrap();
            match line["dropped"].as_u64() {
                Some(count) => dropped += count,
                None => written += 1,
            }
        }
        assert_eq!((written + dropped, dropped), (lines, audit.dropped()));
    }

    #[test]
    fn lines_that_cannot_be_written_are_counted() {
        let logger = Logger::start("error", true, &[]).unwrap();
        let audit = AuditLog::start(Path::new("/dev/full"), logger).unwrap();
        (0..3).for_each(|_| audit.append(Box::default()));
        let (done, written) = bounded(1);
        audit.queue.send(Item::Flush(done)).unwrap();
        written.recv().unwrap();
        assert_eq!(audit.dropped(), 3);
    }
}
