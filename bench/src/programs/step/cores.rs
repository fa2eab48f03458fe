//! Measures the puts per second of a sharded keyspace on several cores, in process. Each core is a
//! pinned thread with its own state machine (`Shard`), heap pages and simulated clients.
//!
//! Invariants:
//! - A client sends only the keys of its own core's shards.
//! - The measured time runs from the first core's start to the last core's end.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::time::{Duration, Instant};

use api::PutRequest;
use api::keyspace::KeyspaceOptions;
use api::wire::{KeyspaceRequest, Request};
use shard::input::{ConnectionId, CoreId, Input, ListenerKind};

use crate::affinity::{Cores, pin_to};
use crate::error::BenchError;
use crate::interrupt;
use crate::programs::keyspaces::workload::{CONNECTIONS, Keys, Workload};
use cost::client::Client;
use cost::driver::{Driver, Mesh};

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
    let mut core = Core::connected(Driver::of_core(mesh));
    if is_first {
        let options = KeyspaceOptions { shards: workload.shards, ..KeyspaceOptions::default() };
        core.clients[0].request_to(None, &KeyspaceRequest::Create { name: KEYSPACE, options });
    }
    let shards = core.wait(line, |core| core.driver.serving_shards(workload.shards))?;
    core.wait(line, Core::responded)?;
    for client in &mut core.clients {
        client.request_to(Some(shards[0]), &KeyspaceRequest::Select { name: KEYSPACE, id: 0 });
    }
    core.wait(line, Core::responded)?;
    let mut keys = workload.keys_of(&shards)?;
    core.put(keys.count(), &mut keys, workload)?;
    line.ready_cores.fetch_add(1, Ordering::SeqCst);
    core.wait(line, |_| (line.ready_cores.load(Ordering::SeqCst) == workload.cores).then_some(()))?;
    let begin = Instant::now();
    core.put(puts, &mut keys, workload)?;
    Ok([begin, Instant::now()])
}

/// A state machine and its clients.
struct Core {
    driver: Driver,
    clients: Vec<Client>,
}

impl Core {
    fn connected(mut driver: Driver) -> Core {
        for connection in (0..CONNECTIONS as u64).map(ConnectionId) {
            driver.inputs.push(Input::Accepted { connection, listener: ListenerKind::Binary });
        }
        Core { driver, clients: (0..CONNECTIONS).map(|_| Client::new(false)).collect() }
    }

    fn responded(&self) -> Option<()> {
        self.clients.iter().all(|client| client.outstanding == 0).then_some(())
    }

    /// Runs `step` on the clients' requests, and returns the number of responses.
    fn exchange(&mut self, step: fn(&mut Driver)) -> u64 {
        for (number, client) in self.clients.iter_mut().enumerate() {
            let (connection, bytes) = (ConnectionId(number as u64), client.take_output());
            if !bytes.is_empty() {
                self.driver.inputs.push(Input::Received { connection, bytes });
            }
        }
        step(&mut self.driver);
        let sent = self.driver.sent.drain(..);
        sent.map(|(to, bytes)| self.clients[to.0 as usize].take_responses(&bytes)).sum()
    }

    /// Keeps stepping until `outcome` has a value, because another core may depend on this one.
    fn wait<T>(
        &mut self,
        line: &StartLine,
        outcome: impl Fn(&Core) -> Option<T>,
    ) -> Result<T, BenchError> {
        let begin = Instant::now();
        loop {
            let is_hopeless =
                line.has_core_ended.load(Ordering::SeqCst) || WAIT_TIMEOUT < begin.elapsed();
            if let Some(value) = outcome(self) {
                return Ok(value);
            }
            interrupt::sleep(WAIT_PAUSE)?;
            if is_hopeless {
                return Err(BenchError::Member("a core did not start in process".to_owned()));
            }
            self.exchange(Driver::idle_step);
        }
    }

    fn put(&mut self, count: u64, keys: &mut Keys, workload: Workload) -> Result<(), BenchError> {
        let (mut made, mut completed) = (0, 0);
        while completed < count {
            interrupt::check()?;
            for client in &mut self.clients {
                while client.outstanding < workload.calls_per_connection() && made < count {
                    let (shard, key, value) = keys.next_put();
                    let put = PutRequest { key, value, ..PutRequest::default() };
                    client.request_to(Some(shard), &Request::Put(put));
                    made += 1;
                }
            }
            completed += self.exchange(Driver::step);
        }
        Ok(())
    }
}
