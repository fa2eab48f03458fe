//! Measures the puts per second of a sharded keyspace on several cores, in process. Each core is a
//! pinned thread with its own state machine (`Shard`), heap pages and simulated clients.
//!
//! Invariants:
//! - A client sends only the keys of its own core's shards.
//! - The measured time runs from the first core's start to the last core's end.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::{Duration, Instant};

use api::PutRequest;
use api::keyspace::{KeyspaceOptions, shard_of};
use api::wire::{KeyspaceRequest, Request};
use cost::client::{Client, Protocol};
use cost::driver::{Driver, Mesh};
use cost::load::Load;
use shard::input::CoreId;

use crate::affinity::{Cores, pin_to};
use crate::error::BenchError;
use crate::interrupt;
use crate::load::DataSet;
use crate::programs::keyspaces::workload::{CONNECTIONS, Workload};

const KEYSPACE: &str = "sharded";
/// How long a core waits for its shards, or for the other cores.
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
const WAIT_PAUSE: Duration = Duration::from_micros(100);

/// Lets the cores start together.
#[derive(Default)]
struct StartLine {
    ready_cores: AtomicU16,
    has_core_ended: AtomicBool,
}

/// Releases the waiting cores when its own ends, even by a panic.
struct Ending<'a>(&'a StartLine);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.has_core_ended.store(true, Ordering::SeqCst);
    }
}

/// Writes all keys, and then times `puts` puts on each core.
///
/// # Errors
/// If the keyspace does not start, or the run is interrupted.
pub fn puts_per_s(workload: Workload, puts: u64) -> Result<f64, BenchError> {
    let (allowed, line) = (Cores::allowed()?, &StartLine::default());
    let cpus = allowed.of_member(workload.cores.into()).iter().cycle();
    let spans = std::thread::scope(|scope| {
        let spawn = |(mesh, cpu): (Mesh, &usize)| {
            let cpu = *cpu;
            scope.spawn(move || {
                let _ending = Ending(line);
                pin_to(&[cpu])?;
                run_core(mesh, workload, puts, line)
            })
        };
        let threads: Vec<_> =
            Mesh::of_member(workload.cores).into_iter().zip(cpus).map(spawn).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined
            .map(|span| span.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect::<Result<Vec<_>, _>>()
    })?;
    let (begin, end) = (spans.iter().map(|it| it[0]).min(), spans.iter().map(|it| it[1]).max());
    let elapsed = end.zip(begin).map(|(end, begin)| end - begin).expect("there is a core");
    Ok(puts as f64 * f64::from(workload.cores) / elapsed.as_secs_f64())
}

/// Returns when the core's measured puts began and ended.
fn run_core(
    mesh: Mesh,
    workload: Workload,
    puts: u64,
    line: &StartLine,
) -> Result<[Instant; 2], BenchError> {
    let is_first = mesh.core == CoreId(0);
    let mut core = Load::connected(Driver::of_core(mesh), Protocol::Binary, CONNECTIONS);
    if is_first {
        let options = KeyspaceOptions { shards: workload.shards, ..KeyspaceOptions::default() };
        core.clients[0].request_to(None, &KeyspaceRequest::Create { name: KEYSPACE, options });
    }
    let shards = wait(&mut core, line, |core| core.driver.serving_shards(workload.shards))?;
    wait(&mut core, line, responded)?;
    for client in &mut core.clients {
        client.request_to(Some(shards[0]), &KeyspaceRequest::Select { name: KEYSPACE, id: 0 });
    }
    wait(&mut core, line, responded)?;
    let (mut keys, count) = workload.keys_of(&shards)?;
    put(&mut core, count, &mut keys, workload)?;
    line.ready_cores.fetch_add(1, Ordering::SeqCst);
    wait(&mut core, line, |_| {
        (line.ready_cores.load(Ordering::SeqCst) == workload.cores).then_some(())
    })?;
    let begin = Instant::now();
    put(&mut core, puts, &mut keys, workload)?;
    Ok([begin, Instant::now()])
}

fn responded(core: &Load) -> Option<()> {
    core.clients.iter().all(|client| client.outstanding == 0).then_some(())
}

/// Keeps stepping until `outcome` has a value, because another core may depend on this one.
fn wait<T>(
    core: &mut Load,
    line: &StartLine,
    outcome: impl Fn(&Load) -> Option<T>,
) -> Result<T, BenchError> {
    let begin = Instant::now();
    loop {
        let is_hopeless =
            line.has_core_ended.load(Ordering::SeqCst) || WAIT_TIMEOUT < begin.elapsed();
        if let Some(value) = outcome(core) {
            return Ok(value);
        }
        interrupt::sleep(WAIT_PAUSE)?;
        if is_hopeless {
            return Err(BenchError::Member("a core did not start in process".to_owned()));
        }
        core.exchange(Driver::idle_step);
    }
}

fn put(
    core: &mut Load,
    count: u64,
    keys: &mut DataSet,
    workload: Workload,
) -> Result<(), BenchError> {
    let mut key = Vec::new();
    let call = |client: &mut Client| {
        let value = keys.next_put(&mut key);
        let put = PutRequest { key: &key, value: &value, ..PutRequest::default() };
        client.request_to(Some(shard_of(&key, workload.shards)), &Request::Put(put));
    };
    core.run(count, workload.calls_per_connection(), call, interrupt::check)
}
