//! Measures what it costs a cluster when many watches resume in a long history.
//!
//! Each watch has a key of its own, which is written once after the history. The watch is current when
//! that event arrives. One operation is the whole catch-up, and the latencies are those of its watches.
//! A *replay* has one watch of the whole data set instead, and each event that it receives is an operation.
//!
//! Invariant: the connections are open before the charged time begins.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::catalog::{Start, Workload, resuming_watches};
use super::contender::Contender;
use super::window::{Measured, latency, microseconds};
use super::{Arguments, idle};
use crate::client::{Connection, Event, WatchOptions, block_on, prefix_end};
use crate::error::BenchError;
use crate::host::Stolen;
use crate::interrupt;
use crate::load::{Plan, Tally};
use crate::results::Window;

const POLL: Duration = Duration::from_millis(5);
const TIME_MAX: Duration = Duration::from_secs(600);

/// Lets the watches resume once, in as many of the latest revisions as the data set has.
pub(super) fn measure(
    contender: &Contender<'_>,
    workload: &Workload,
    (plan, start): (Plan, Start),
    arguments: &Arguments,
) -> Result<Measured, BenchError> {
    let (cluster, is_replay) = (&contender.cluster, start == Start::Replay);
    let count = if is_replay { 1 } else { resuming_watches(arguments) };
    let measured = block_on(async {
        let connections = idle::connect(&plan, workload.connections).await?;
        let revision = connections[0].status().await?.revision;
        let keys = (0..count).map(|number| format!("{}watch/{number}", plan.data.prefix()));
        let keys: Vec<_> = keys.zip(connections.iter().cloned().cycle()).collect();
        let mut puts = JoinSet::new();
        for (key, connection) in keys.clone() {
            puts.spawn_local(async move { connection.put(key.as_bytes(), b"", 0).await });
        }
        puts.join_all().await.into_iter().try_for_each(|put| put.map(drop))?;
        contender.settle(Some(Instant::now()))?;

        let revisions = workload.data.keys(arguments) as i64;
        let watches = keys.into_iter().zip(0..).map(|((key, connection), number)| {
            // The factor is a prime, so every place is taken, and neighbours are far apart.
            let place = if start == Start::Scattered { number * 7_919 % count as i64 } else { 0 };
            let prefix = plan.data.prefix().as_bytes();
            let range = if is_replay {
                [prefix.to_vec(), prefix_end(prefix)]
            } else {
                [key.into(), Vec::new()]
            };
            (connection, range, revision + 1 - revisions + revisions * place / count as i64)
        });
        let (before, stolen_before) = (cluster.usage(), Stolen::now());
        let mut tally = catch_up(watches.collect(), revision).await?;
        tally.calls = if is_replay { tally.events } else { 1 };
        let after = cluster.usage();
        let cpu = after.since(&before).cpu;
        let window = Window {
            duration_s: tally.elapsed.as_secs_f64(),
            operations: tally.calls(),
            rate_per_s: tally.per_s(),
            latency: latency(&tally),
            cpu_per_operation_us: cpu.map(|cpu| microseconds(cpu) / tally.calls() as f64),
            server_cpu_share: cpu.map(|cpu| cpu.div_duration_f64(tally.elapsed)),
            memory_bytes: after.resident_bytes,
            stolen_share: Stolen::now().since(&stolen_before).share_of(tally.elapsed),
            ..Window::default()
        };
        Ok(Measured { window, tally, is_cut_short: false })
    })?;
    interrupt::check()?;
    let measured = measured.map_err(|error| cluster.explain(error))?;
    contender.settle(None)?;
    Ok(measured)
}

/// Creates the watches at once, each of a range and from a revision. Returns when all have received an
/// event after `revision`.
async fn catch_up(
    watches: Vec<(Connection, [Vec<u8>; 2], i64)>,
    revision: i64,
) -> Result<Tally, BenchError> {
    let (tally, begun) = (Rc::new(RefCell::new(Tally::default())), Instant::now());
    let (count, mut tasks) = (watches.len() as u64, JoinSet::new());
    for (connection, [key, range_end], start_revision) in watches {
        let tally = Rc::clone(&tally);
        let on_event = move |event: &Event<'_>| {
            let mut tally = tally.borrow_mut();
            tally.events += 1;
            if revision < event.revision {
                tally.elapsed = begun.elapsed();
                tally.record_latency(begun.elapsed(), 1);
            }
        };
        tasks.spawn_local(async move {
            let (key, range_end) = (&key, &range_end);
            let options =
                WatchOptions { key, range_end, start_revision, ..WatchOptions::default() };
            match connection.watch(&options, on_event).await {
                Ok(watch) => watch.ended().await,
                Err(error) => error,
            }
        });
    }
    while tally.borrow().latencies_ns().len() < count {
        interrupt::check()?;
        if let Some(ended) = tasks.try_join_next() {
            let error = ended.expect("a watch reports errors, it does not panic");
            return Err(BenchError::Call(format!("a watch ended: {error}")));
        }
        if TIME_MAX < begun.elapsed() {
            return Err(BenchError::Call(format!("watches are still behind after {TIME_MAX:?}")));
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(tally.take())
}
