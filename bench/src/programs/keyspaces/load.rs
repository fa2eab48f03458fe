//! Saturates a keyspace with puts over real connections, with one thread for each of the member's
//! cores.
//!
//! Invariants:
//! - A put goes to a connection on the core that runs its shard.
//! - Any failure ends the measurement, except a refusal for lack of space where that is expected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use api::PutRequest;
use corestone_client::{Completion, Error, Pipeline, Request};

use super::calls::{address_of, block_on, failed, in_time, run_all};
use super::workload::{CONNECTIONS, Keys, Workload};
use crate::cluster::member::Member;
use crate::cluster::poll;
use crate::error::BenchError;

const WARM_UP_TIMEOUT: Duration = Duration::from_secs(300);

/// The response that a load counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// The put succeeded.
    Success,
    /// The keyspace is over its quota. Until then, puts succeed and are not counted.
    NoSpace,
}

/// One core's part of the load.
struct Lane {
    address: String,
    keyspace: &'static str,
    /// One of the core's shards.
    shard: u16,
    calls_per_connection: usize,
    expected: Expected,
    keys: Keys,
    counted: AtomicU64,
    is_stopped: AtomicBool,
}

/// A running load. Dropping it ends its threads.
pub struct Load {
    lanes: Vec<Arc<Lane>>,
    threads: Vec<JoinHandle<Result<(), BenchError>>>,
}

impl Load {
    /// Starts the load, and waits until each core has given as many expected responses as it has
    /// keys.
    pub fn start(
        member: &Member,
        keyspace: &'static str,
        workload: Workload,
        expected: Expected,
    ) -> Result<Load, BenchError> {
        let address = address_of(member);
        let (_, map) = block_on(in_time(Pipeline::connect_to_shard(&address, keyspace, 0)))?;
        let mut shards_by_core = BTreeMap::<u16, Vec<u16>>::new();
        for (shard, core) in (0..).zip(map.cores) {
            shards_by_core.entry(core).or_default().push(shard);
        }
        if shards_by_core.len() != usize::from(workload.cores) {
            let (actual, wanted) = (shards_by_core.len(), workload.cores);
            let text = format!("the member runs the shards on {actual} cores instead of {wanted}");
            return Err(BenchError::Other(text));
        }
        let lane = |shards: &Vec<u16>| {
            Ok(Arc::new(Lane {
                address: address.clone(),
                keyspace,
                shard: shards[0],
                calls_per_connection: workload.calls_per_connection(),
                expected,
                keys: workload.keys_of(shards)?,
                counted: AtomicU64::new(0),
                is_stopped: AtomicBool::new(false),
            }))
        };
        let lanes = shards_by_core.values().map(lane).collect::<Result<Vec<_>, BenchError>>()?;
        let spawn = |lane: Arc<Lane>| {
            let connections = (0..CONNECTIONS).map(move |number| Arc::clone(&lane).run(number));
            std::thread::spawn(move || block_on(run_all(connections)))
        };
        let mut load = Load { threads: lanes.iter().cloned().map(spawn).collect(), lanes };
        let is_warm = |lane: &Arc<Lane>| lane.keys.count() <= lane.counted.load(Ordering::Relaxed);
        let warm = poll(WARM_UP_TIMEOUT, || {
            if load.threads.iter().any(JoinHandle::is_finished) {
                load.stop()?;
            }
            Ok(load.lanes.iter().all(is_warm).then_some(()))
        })?;
        let text = || format!("the load on the keyspace {keyspace} did not warm up in time");
        warm.map(|()| load).ok_or_else(|| BenchError::Other(text()))
    }

    /// The expected responses so far.
    pub fn counted(&self) -> u64 {
        self.lanes.iter().map(|lane| lane.counted.load(Ordering::Relaxed)).sum()
    }

    /// Ends the load, and returns the error of a thread that has failed.
    pub fn stop(&mut self) -> Result<(), BenchError> {
        self.lanes.iter().for_each(|lane| lane.is_stopped.store(true, Ordering::Relaxed));
        let panicked = |_| Err(BenchError::Other("a thread of the load panicked".to_owned()));
        let outcomes: Vec<_> =
            self.threads.drain(..).map(|thread| thread.join().unwrap_or_else(panicked)).collect();
        outcomes.into_iter().collect()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // Threads are left only if another error is being reported.
        let _ = self.stop();
    }
}

impl Lane {
    /// Keeps one connection's pipeline full until the load stops.
    async fn run(self: Arc<Lane>, number: usize) -> Result<(), BenchError> {
        let connecting = Pipeline::connect_to_shard(&self.address, self.keyspace, self.shard);
        let (mut pipeline, _) = in_time(connecting).await?;
        let mut keys = self.keys.of_connection(number);
        while !self.is_stopped.load(Ordering::Relaxed) {
            while pipeline.in_flight() < self.calls_per_connection {
                let (shard, key, value) = keys.next_put();
                let put = Request::Put(PutRequest { key, value, ..PutRequest::default() });
                pipeline.submit_to(Some(shard), &put, 0).map_err(|_full| {
                    BenchError::Usage("a connection is full; lower --clients".to_owned())
                })?;
            }
            let (mut counted, mut failure) = (0, None);
            let mut on_completion = |completion: Completion<'_>| match self.judge(completion) {
                Ok(counts) => counted += u64::from(counts),
                Err(error) => failure = Some(error),
            };
            in_time(pipeline.drive(&mut on_completion)).await?;
            failure.map_or(Ok(()), |error| Err(failed(error)))?;
            self.counted.fetch_add(counted, Ordering::Relaxed);
            // A socket that always has data would otherwise starve the other connections.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Whether a response counts.
    fn judge(&self, completion: Completion<'_>) -> Result<bool, Error> {
        if completion.is_ok() {
            return Ok(self.expected == Expected::Success);
        }
        match completion.answer() {
            Err(Error::Status { message, .. })
                if self.expected == Expected::NoSpace && message.contains("space exceeded") =>
            {
                Ok(true)
            }
            other => other.map(|_| false),
        }
    }
}
