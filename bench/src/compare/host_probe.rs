//! Times durable 4 KiB writes while a load runs, to distinguish a pause of the host or its disk from one of
//! the server.
//!
//! Invariant: a pause counts for every write that it has displaced, as it does for the load's calls.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::error::{BenchError, io_error};
use crate::floor::DurableWriter;
use crate::load::Tally;

/// The time from one write to the next. More writes would slow the server's own.
const PERIOD: Duration = Duration::from_millis(10);

/// A thread that writes until this is dropped. It inherits the generator's CPUs.
pub(super) struct HostProbe {
    /// The writes so far, and when the next one is due.
    writes: Arc<Mutex<(Tally, Instant)>>,
    stop: Sender<()>,
    thread: JoinHandle<std::io::Result<()>>,
}

impl HostProbe {
    pub fn start(directory: &Path) -> Result<HostProbe, BenchError> {
        let mut writer = DurableWriter::create(directory)?;
        let (stop, stopped) = mpsc::channel();
        let mut due = Instant::now();
        let writes = Arc::new(Mutex::new((Tally::default(), due)));
        let recorded = Arc::clone(&writes);
        let thread = std::thread::spawn(move || {
            let time_until = |due: Instant| due.saturating_duration_since(Instant::now());
            while stopped.recv_timeout(time_until(due)) == Err(RecvTimeoutError::Timeout) {
                writer.write()?;
                let mut writes = recorded.lock().unwrap_or_else(PoisonError::into_inner);
                due = record(&mut writes.0, due, Instant::now());
                writes.1 = due;
            }
            Ok(())
        });
        Ok(HostProbe { writes, stop, thread })
    }

    /// Returns the writes since the previous call. Those that are overdue count with their age.
    pub fn take(&self) -> Tally {
        let (writes, due) = &mut *self.writes.lock().unwrap_or_else(PoisonError::into_inner);
        record(writes, *due, Instant::now());
        std::mem::take(writes)
    }

    /// Ends the thread, and returns the error of a write that failed.
    pub fn stop(self) -> Result<(), BenchError> {
        drop(self.stop);
        let written = self.thread.join().expect("the probe reports errors, it does not panic");
        written.map_err(io_error("measuring durable writes"))
    }
}

/// Records a write that has ended `now`, as if it had also served those that became due meanwhile.
/// Returns when the next one is due.
fn record(writes: &mut Tally, mut due: Instant, now: Instant) -> Instant {
    while due <= now {
        writes.record_latency(now - due, 1);
        due += PERIOD;
    }
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_for_each_write_that_it_displaces() {
        let (mut writes, start) = (Tally::default(), Instant::now());
        let due = record(&mut writes, start, start + PERIOD / 10);
        assert_eq!((due, writes.latencies_ns().len()), (start + PERIOD, 1));
        let due = record(&mut writes, due, due + 7 * PERIOD / 2);
        assert_eq!((due, writes.latencies_ns().len()), (start + 5 * PERIOD, 5));
        assert_eq!(writes.latency_max().as_millis(), 35);
    }
}
