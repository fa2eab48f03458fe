//! Samples the revision of a cluster on a thread of its own, and derives a standby's lag from the
//! samples of both sides.
//!
//! Invariant: a revision that the standby never showed has an infinite lag, and is not left out.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::client::{BlockingClient, Consistency, Endpoint, Security};
use crate::error::BenchError;

/// The pause between two reads.
const INTERVAL: Duration = Duration::from_millis(10);
/// A member that does not respond in this time is replaced by the next.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// When a cluster first showed a revision.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    at: Instant,
    revision: i64,
}

/// Reads a cluster's revision until it is finished or dropped.
pub struct Sampler {
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<Vec<Sample>>>,
}

/// The revision of a member, from a serializable read.
pub fn revision_of(client: &mut BlockingClient) -> Result<i64, BenchError> {
    Ok(client.run(async |it| it.get(b"sample", Consistency::Serializable).await)?.revision)
}

impl Sampler {
    /// Reads from the first of `endpoints`, and moves to the next whenever that fails.
    pub fn start(endpoints: Vec<Endpoint>) -> Sampler {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_stopped);
        let thread = std::thread::spawn(move || {
            let mut samples = Vec::new();
            for endpoint in endpoints.iter().cycle() {
                if read_member(endpoint, &flag, &mut samples).is_ok()
                    || flag.load(Ordering::Relaxed)
                {
                    break;
                }
                std::thread::sleep(INTERVAL);
            }
            samples
        });
        Sampler { is_stopped, thread: Some(thread) }
    }

    /// The samples, in ascending order of time and revision.
    pub fn finish(mut self) -> Vec<Sample> {
        let thread = self.thread.take().expect("only this takes the thread");
        drop(self);
        thread.join().expect("the sampler does not panic")
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

fn read_member(
    endpoint: &Endpoint,
    is_stopped: &AtomicBool,
    samples: &mut Vec<Sample>,
) -> Result<(), BenchError> {
    let mut client = BlockingClient::open(endpoint, &Security::default())?;
    client.set_timeout(READ_TIMEOUT);
    loop {
        // The last read begins after the stop, so that it sees the final revision.
        let is_last = is_stopped.load(Ordering::Relaxed);
        let revision = revision_of(&mut client)?;
        if samples.last().is_none_or(|last| last.revision < revision) {
            samples.push(Sample { at: Instant::now(), revision });
        }
        if is_last {
            return Ok(());
        }
        std::thread::sleep(INTERVAL);
    }
}

/// For each revision that the source showed within `window`, the milliseconds until the standby did.
pub fn lags_ms(source: &[Sample], standby: &[Sample], window: &Range<Instant>) -> Vec<f64> {
    let lag_ms = |shown: &Sample| {
        let reached = standby.get(standby.partition_point(|it| it.revision < shown.revision));
        reached.map_or(f64::INFINITY, |it| milliseconds(it.at.saturating_duration_since(shown.at)))
    };
    source.iter().filter(|it| window.contains(&it.at)).map(lag_ms).collect()
}

/// The longest time without a new revision that overlaps `window`, in milliseconds.
pub fn longest_pause_ms(samples: &[Sample], window: &Range<Instant>) -> f64 {
    let overlaps = |pair: &&[Sample]| window.start < pair[1].at && pair[0].at < window.end;
    let pauses = samples.windows(2).filter(overlaps).map(|pair| pair[1].at - pair[0].at);
    pauses.max().map_or(f64::INFINITY, milliseconds)
}

fn milliseconds(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_the_time_until_the_standby_shows_a_revision() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let sample = |(ms, revision)| Sample { at: at(ms), revision };
        let source = [(0, 5), (10, 9), (20, 12), (30, 20)].map(sample);
        let standby = [(4, 5), (9, 9), (70, 15)].map(sample);
        assert_eq!(lags_ms(&source, &standby, &(at(0)..at(40))), [4.0, 0.0, 50.0, f64::INFINITY]);
        assert_eq!(lags_ms(&source, &standby, &(at(15)..at(25))), [50.0]);
        assert_eq!(longest_pause_ms(&standby, &(at(0)..at(8))), 5.0);
        assert_eq!(longest_pause_ms(&standby, &(at(0)..at(20))), 61.0);
    }
}
