//! `step`: measures the CPU cost of a call in the server's deterministic state machine,
//! `Shard`. It calls `Shard::step` directly, on heap pages and without I/O, so the disk and the
//! network do not affect the result.
//!
//! `step [binary|grpc] [KEYS] [PUTS] [CONNECTIONS] [CALLS]` prints nanoseconds per put, or with
//! `--gets` or `--swaps` per get or compare-and-swap. It times only `Shard::step`, not the client or
//! the initial fill. To count instructions, which a busy machine does not affect, run:
//!
//! ```text
//! valgrind --tool=callgrind --collect-atstart=no --toggle-collect='*measured_step*' corestone-bench step grpc
//! ```

pub(super) mod cores;

use clap::Parser;
use cost::client::Client;
use cost::driver::Driver;
use cost::load::Load;

use crate::error::BenchError;
use crate::interrupt;
use crate::load::{DataSet, Distribution, Protocol};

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
    let protocol = match protocol {
        Protocol::Binary => cost::client::Protocol::Binary,
        Protocol::Grpc => cost::client::Protocol::Grpc,
    };
    let mut load = Load::connected(Driver::serving(), protocol, connections);
    let sizes = [KEY_SIZE_BYTES, VALUE_SIZE_BYTES];
    let mut data = DataSet::new("step/", keys, sizes, Distribution::Shuffled);
    Call::Put.repeat(&mut load, &mut data, keys, (CALLS / connections).max(1))?;
    let call = if gets {
        load.driver.idle();
        Call::Get
    } else if swaps {
        Call::Swap
    } else {
        Call::Put
    };
    load.driver.is_measured = true;
    call.repeat(&mut load, &mut data.ordered(Distribution::Uniform), puts, calls / connections)?;
    let Driver { steps, wal_writes, checkpoints, spent, .. } = load.driver;
    let nanoseconds = spent.as_nanos() as f64 / puts as f64;
    let call = format!("{call:?}").to_lowercase();
    println!(
        "{puts} {call}s: {nanoseconds:.0} ns a {call}, {steps} steps, {wal_writes} WAL writes"
    );
    eprintln!("checkpoints during the measurement: {checkpoints}");
    Ok(())
}

impl Call {
    /// Completes `count` calls of this kind, with `calls_each` in flight per connection.
    fn repeat(
        self,
        load: &mut Load,
        data: &mut DataSet,
        count: u64,
        calls_each: usize,
    ) -> Result<(), BenchError> {
        let mut key = Vec::new();
        let call = |client: &mut Client| {
            let value = data.next_put(&mut key);
            match self {
                Call::Get => client.get(&key),
                Call::Put => client.put(&key, &value),
                Call::Swap => client.swap(&key, &value),
            }
        };
        let before = load.total(|client| client.received_bytes);
        load.run(count, calls_each, call, interrupt::check)?;
        let received_bytes = load.total(|client| client.received_bytes) - before;
        let has_values = count * VALUE_SIZE_BYTES as u64 <= received_bytes;
        let failure = match self {
            Call::Get if !has_values => "the gets did not return their values",
            Call::Swap if has_values => "the comparisons failed",
            _ => return Ok(()),
        };
        Err(BenchError::Call(failure.to_owned()))
    }
}
