//! An open-loop writer: it sends puts at a fixed rate without waiting for responses, so that a test
//! can measure how long a cluster accepts no writes.
//!
//! Invariant: at most [`OUTSTANDING_MAX`] puts are in flight. At that limit, further puts are
//! skipped.

use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kit::grpc::Client;
use kit::runtime::{block_on, with_timeout};

use crate::TIMEOUT;

/// One completed put.
#[derive(Clone, Debug)]
pub struct Sample {
    pub sent: Instant,
    pub completed: Instant,
    /// The error, if the put failed.
    pub error: Option<String>,
}

/// A running writer.
pub struct OpenLoopWriter {
    samples: Arc<Mutex<Vec<Sample>>>,
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl OpenLoopWriter {
    /// Starts writing through the member at `url`.
    pub fn start(url: &str) -> OpenLoopWriter {
        let samples = Arc::new(Mutex::new(Vec::new()));
        let is_stopped = Arc::new(AtomicBool::new(false));
        let (url, theirs, over) = (url.to_owned(), samples.clone(), is_stopped.clone());
        let thread = std::thread::spawn(move || {
            block_on(tokio::task::LocalSet::new().run_until(run(&url, &theirs, &over)));
        });
        OpenLoopWriter { samples, is_stopped, thread }
    }

    /// Waits until a put sent after `since` succeeds, and returns the time from `since` to its
    /// response.
    ///
    /// # Panics
    /// If none succeeds within [`TIMEOUT`].
    pub fn first_success(&self, since: Instant) -> Duration {
        loop {
            let samples = self.samples.lock().unwrap();
            let found =
                samples.iter().filter(|sample| since <= sample.sent && sample.error.is_none());
            if let Some(first) = found.map(|sample| sample.completed).min() {
                return first - since;
            }
            drop(samples);
            assert!(since.elapsed() < TIMEOUT, "no write succeeded");
            std::thread::sleep(INTERVAL);
        }
    }

    /// Stops the writer and returns the completed puts in order of completion.
    pub fn stop(self) -> Vec<Sample> {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        self.samples.lock().unwrap().clone()
    }
}

/// The longest time within `[begin, end]` in which no write succeeded.
pub fn longest_gap(samples: &[Sample], [begin, end]: [Instant; 2]) -> Duration {
    let mut successes: Vec<Instant> = samples
        .iter()
        .filter(|sample| sample.error.is_none())
        .map(|sample| sample.completed)
        .collect();
    successes.retain(|at| (begin..end).contains(at));
    successes.push(end);
    successes.sort();
    let mut last = begin;
    let mut longest = Duration::ZERO;
    for at in successes {
        longest = longest.max(at - last);
        last = at;
    }
    longest
}

async fn run(url: &str, samples: &Arc<Mutex<Vec<Sample>>>, is_stopped: &AtomicBool) {
    let client = Rc::new(Client::lazy(url));
    let outstanding = Rc::new(());
    let mut clock = tokio::time::interval(INTERVAL);
    clock.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    for number in 0_u64.. {
        clock.tick().await;
        if is_stopped.load(Ordering::Relaxed) {
            break;
        }
        if OUTSTANDING_MAX < Rc::strong_count(&outstanding) {
            continue;
        }
        let (client, samples, held) = (client.clone(), samples.clone(), outstanding.clone());
        tokio::task::spawn_local(async move {
            let sent = Instant::now();
            let put = format!(r#"key: "spray/{}" value: "{number}""#, number % KEYS);
            let response = with_timeout(client.rpc("KV.Put", &put)).await;
            let error = response.err().map(|error| format!("{error:?}"));
            samples.lock().unwrap().push(Sample { sent, completed: Instant::now(), error });
            drop(held);
        });
    }
}

/// The time between two puts.
const INTERVAL: Duration = Duration::from_millis(4);
/// The limit on puts in flight. At one put per [`INTERVAL`], requests time out before it is
/// reached.
const OUTSTANDING_MAX: usize = 4000;
const KEYS: u64 = 100;

const _: () = assert!(8 * 250 <= OUTSTANDING_MAX && 8 <= TIMEOUT.as_secs());
