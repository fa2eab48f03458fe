//! `step`: measures the CPU cost of a call in the server's deterministic state machine,
//! `Shard`. It calls `Shard::step` directly, on heap pages and without I/O, so the disk and the
//! network do not affect the result.
//!
//! `step [binary|grpc] [KEYS] [PUTS] [CONNECTIONS] [CALLS]` prints nanoseconds per put, or with
//! `--gets` or `--swaps` per get or compare-and-swap. It times only `Shard::step`, not the client or
//! the initial fill. To count instructions, which a busy machine does not affect, run:
//!
//! ```text
//! valgrind --tool=callgrind --collect-atstart=no --toggle-collect='*measured_step*' step grpc
//! ```

pub(super) mod cores;

use clap::Parser;
use shard::input::{ConnectionId, Input, ListenerKind};

use crate::error::BenchError;
use crate::interrupt;
use crate::load::{DataSet, Distribution, Protocol};
use cost::client::Client;
use cost::driver::Driver;

/// The default number of requests in flight, over all connections.
const CALLS: usize = 256;
const KEY_SIZE_BYTES: usize = 16;
const VALUE_SIZE_BYTES: usize = 256;

/// Measures the CPU time of a call in the server's state machine, without disk or network.
#[derive(Debug, Parser)]
pub struct Arguments {
    /// The protocol of the simulated clients.
    #[arg(value_enum, default_value_t = Protocol::Binary)]
    protocol: Protocol,
    /// Number of keys, all written before the measurement.
    #[arg(default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Number of measured calls.
    #[arg(default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
    puts: u64,
    /// Number of connections.
    #[arg(default_value_t = 16)]
    connections: usize,
    /// Number of requests in flight, over all connections.
    #[arg(default_value_t = CALLS)]
    calls: usize,
    /// Measure linearizable gets of durable pages instead of puts.
    #[arg(long)]
    gets: bool,
    /// Measure successful compare-and-swaps instead of puts.
    #[arg(long, conflicts_with = "gets")]
    swaps: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Put,
    Get,
    Swap,
}

/// Runs the measurement and prints its result.
///
/// # Errors
/// If there are no connections, or more connections than calls.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let Arguments { protocol, keys, puts, connections, calls, gets, swaps } = *arguments;
    if !(1..=calls).contains(&connections) {
        return Err(BenchError::Usage("CONNECTIONS must be between 1 and CALLS".to_owned()));
    }
    let mut load = Load::opened(protocol == Protocol::Grpc, keys, connections);
    load.calls_each = (CALLS / connections).max(1);
    load.run(keys)?;
    if gets {
        load.driver.idle();
        load.call = Call::Get;
    } else if swaps {
        load.call = Call::Swap;
    }
    load.calls_each = calls / connections;
    load.data = load.data.ordered(Distribution::Uniform);
    load.driver.is_measured = true;
    load.run(puts)?;
    let Driver { steps, wal_writes, checkpoints, spent, .. } = load.driver;
    let nanoseconds = spent.as_nanos() as f64 / puts as f64;
    let call = format!("{:?}", load.call).to_lowercase();
    println!(
        "{puts} {call}s: {nanoseconds:.0} ns a {call}, {steps} steps, {wal_writes} WAL writes"
    );
    eprintln!("checkpoints during the measurement: {checkpoints}");
    Ok(())
}

/// A shard and its clients.
struct Load {
    driver: Driver,
    clients: Vec<Client>,
    data: DataSet,
    key: Vec<u8>,
    /// The number of requests in flight per connection.
    calls_each: usize,
    call: Call,
}

impl Load {
    fn opened(is_grpc: bool, keys: u64, connections: usize) -> Load {
        let mut driver = Driver::serving();
        let listener = if is_grpc { ListenerKind::Client } else { ListenerKind::Binary };
        let mut clients: Vec<Client> = (0..connections).map(|_| Client::new(is_grpc)).collect();
        for (number, client) in clients.iter_mut().enumerate() {
            let connection = ConnectionId(number as u64);
            driver.inputs.push(Input::Accepted { connection, listener });
            driver.inputs.push(Input::Received { connection, bytes: client.take_output() });
        }
        let sizes = [KEY_SIZE_BYTES, VALUE_SIZE_BYTES];
        let data = DataSet::new("step/", keys, sizes, Distribution::Shuffled);
        Load { driver, clients, data, key: Vec::new(), calls_each: 1, call: Call::Put }
    }

    /// Runs `count` calls to completion, keeping every connection's pipeline full.
    fn run(&mut self, count: u64) -> Result<(), BenchError> {
        let (mut made, mut completed, mut received_bytes) = (0, 0, 0);
        while completed < count {
            interrupt::check()?;
            for (number, client) in self.clients.iter_mut().enumerate() {
                while client.outstanding < self.calls_each && made < count {
                    let value = self.data.next_put(&mut self.key);
                    match self.call {
                        Call::Get => client.get(&self.key),
                        Call::Put => client.put(&self.key, &value),
                        Call::Swap => client.swap(&self.key, &value),
                    }
                    made += 1;
                }
                let bytes = client.take_output();
                if !bytes.is_empty() {
                    let connection = ConnectionId(number as u64);
                    self.driver.inputs.push(Input::Received { connection, bytes });
                }
            }
            self.driver.step();
            for (connection, bytes) in self.driver.sent.drain(..) {
                completed += self.clients[connection.0 as usize].take_responses(&bytes);
                received_bytes += bytes.len() as u64;
            }
        }
        let has_values = count * VALUE_SIZE_BYTES as u64 <= received_bytes;
        let failure = match self.call {
            Call::Get if !has_values => "the gets did not return their values",
            Call::Swap if has_values => "the comparisons failed",
            _ => return Ok(()),
        };
        Err(BenchError::Call(failure.to_owned()))
    }
}
