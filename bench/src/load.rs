//! The load generator. A [`Plan`] describes the requests and their pacing. The generator runs on
//! its own thread until it is stopped or has sent all requests. Meanwhile, the caller takes
//! measurements over time windows of its choice.

use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::error::{BenchError, io_error};
use crate::member::cpu_time_of;
pub use crate::recorder::Tally;
use crate::recorder::{Recorder, Shared};
use crate::workload::Workload;
use crate::{binary, grpc};

/// The client protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Protocol {
    /// etcd's gRPC API, through tonic.
    Grpc,
    /// corestone's pipelined binary protocol.
    Binary,
}

/// The type of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Operation {
    /// Write one key.
    Put,
    /// Read one key, linearizably.
    Get,
    /// Compare-and-swap: write a key if its revision is unchanged, otherwise read it.
    Txn,
}

/// When requests are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pacing {
    /// Closed loop: each response triggers the next request.
    Closed {
        /// The number of requests in flight, over all connections.
        outstanding: usize,
    },
    /// Open loop: requests are sent at a fixed rate, regardless of responses.
    Open {
        /// Requests per second.
        per_s: u32,
    },
}

/// The description of a load.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The client protocol.
    pub protocol: Protocol,
    /// The `host:port` of each member to load. Connections are assigned round-robin.
    pub addresses: Vec<String>,
    /// The type of request.
    pub operation: Operation,
    /// Keys and values.
    pub workload: Workload,
    /// The number of connections.
    pub connections: usize,
    /// When requests are sent.
    pub pacing: Pacing,
    /// The number of requests to send. `None` runs until stopped.
    pub calls: Option<u64>,
}

/// The results of one measured window.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The window's length.
    pub elapsed: Duration,
    /// The requests that completed in the window.
    pub tally: Tally,
    /// The total CPU time of the members in the window, if their process IDs are known.
    pub member_cpu: Option<Duration>,
}

impl Outcome {
    /// Successful requests per second.
    pub fn per_s(&self) -> f64 {
        self.tally.calls() as f64 / self.elapsed.as_secs_f64()
    }

    /// The members' CPU time per request, in microseconds.
    pub fn cpu_us(&self) -> Option<f64> {
        let calls = self.tally.calls().max(1) as f64;
        self.member_cpu.map(|cpu| cpu.as_secs_f64() * 1e6 / calls)
    }
}

/// A handle to a running load.
#[derive(Debug)]
pub struct Running {
    shared: Arc<Shared>,
    thread: JoinHandle<Result<(), BenchError>>,
}

impl Running {
    /// Discards the results so far and starts a new window.
    pub fn begin_window(&self) -> Instant {
        drop(self.shared.take());
        Instant::now()
    }

    /// Returns the results since the window began.
    pub fn end_window(&self) -> Tally {
        self.shared.take()
    }

    /// Waits for `warmup`, then measures a window of length `measured`.
    ///
    /// # Errors
    /// If the load ended early or a member's process has exited.
    pub fn measure(
        &self,
        [warmup, measured]: [Duration; 2],
        processes: &[u32],
    ) -> Result<Outcome, BenchError> {
        std::thread::sleep(warmup);
        let cpu_before = cpu_time_of_all(processes)?;
        let begin = self.begin_window();
        std::thread::sleep(measured);
        let tally = self.end_window();
        let elapsed = begin.elapsed();
        let cpu_after = cpu_time_of_all(processes)?;
        if self.thread.is_finished() {
            return Err(BenchError::Call("the load ended before the measurement did".to_owned()));
        }
        let member_cpu = (!processes.is_empty()).then(|| cpu_after - cpu_before);
        Ok(Outcome { elapsed, tally, member_cpu })
    }

    /// Runs `work` while the load is paused; the load blocks at its next response. That request's
    /// latency excludes the pause, but the latency of other requests in flight includes it.
    pub fn pause_for<T>(&self, work: impl FnOnce() -> T) -> T {
        let _held = self.shared.tally();
        work()
    }

    /// Stops the load and waits for the requests in flight.
    ///
    /// # Errors
    /// The error that ended the load early, if any.
    pub fn stop(self) -> Result<Tally, BenchError> {
        self.shared.stop();
        self.join()
    }

    /// Waits until all planned requests have completed.
    ///
    /// # Errors
    /// The error that ended the load early, if any.
    pub fn join(self) -> Result<Tally, BenchError> {
        self.thread.join().expect("a load reports errors, it does not panic")?;
        Ok(self.shared.take())
    }
}

impl Plan {
    /// Starts the load on a new thread, which inherits the caller's CPU affinity.
    ///
    /// # Errors
    /// If the plan is invalid or the thread cannot be spawned.
    pub fn start(self) -> Result<Running, BenchError> {
        let calls = match self.pacing {
            Pacing::Closed { outstanding } => outstanding,
            Pacing::Open { per_s } => per_s as usize,
        };
        if self.addresses.is_empty() || self.connections == 0 || calls < self.connections {
            return Err(BenchError::Usage(
                "the clients or the rate must be at least the number of connections".to_owned(),
            ));
        }
        let shared = Arc::new(Shared::default());
        let theirs = shared.clone();
        let thread = std::thread::Builder::new()
            .name("load".to_owned())
            .spawn(move || self.run_here(theirs))
            .map_err(io_error("starting the load's thread"))?;
        Ok(Running { shared, thread })
    }

    /// Starts the load, measures one window after a warm-up, and stops it. `windows` holds both
    /// durations.
    ///
    /// # Errors
    /// The error that ended the load early, if any.
    pub fn run(self, windows: [Duration; 2], processes: &[u32]) -> Result<Outcome, BenchError> {
        let running = self.start()?;
        let outcome = running.measure(windows, processes);
        // If the load failed, report its error rather than the fact that it ended early.
        running.stop()?;
        outcome
    }

    /// The address for the connection with this index.
    pub(crate) fn address_of(&self, connection: usize) -> &str {
        &self.addresses[connection % self.addresses.len()]
    }

    fn run_here(self, shared: Arc<Shared>) -> Result<(), BenchError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(io_error("building the load's runtime"))?;
        let local = tokio::task::LocalSet::new();
        let recorder = Rc::new(Recorder::new(shared, self.workload.clone(), self.calls));
        runtime.block_on(local.run_until(async move {
            match self.protocol {
                Protocol::Binary => binary::run(&self, &recorder).await,
                Protocol::Grpc => grpc::run(&self, &recorder).await,
            }
        }))
    }
}

fn cpu_time_of_all(processes: &[u32]) -> Result<Duration, BenchError> {
    processes.iter().map(|process| cpu_time_of(*process)).sum()
}
