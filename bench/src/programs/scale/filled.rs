//! Fills a member with keys, in key order or shuffled, and measures its memory use and the time to
//! count all keys. After a shuffled fill it also measures the restart time, and runs the
//! put-latency benchmark in `steady.rs`.

use std::time::{Duration, Instant};

use super::{Arguments, steady};
use crate::affinity::{Cores, pin_to};
use crate::cluster::member::{Member, MemberOptions};
use crate::error::BenchError;
use crate::interrupt;
use crate::load::{DataSet, Distribution, Operation, Plan, Protocol};
use crate::report::ms;
use crate::report::units::size;
use crate::statistics::median;

pub(super) fn measure_shuffled(
    arguments: &Arguments,
    options: &MemberOptions,
) -> Result<(), BenchError> {
    println!("# {} keys of {} B, random order", arguments.keys, arguments.value_bytes);
    let data = data(arguments);
    let mut member = filled(options, &data, Distribution::Shuffled)?;
    measure_memory(&member, &data)?;
    measure_count(&member, &data)?;
    measure_restarts(&mut member, &data)?;
    let write_revisions =
        || write(&member, data.ordered(Distribution::Uniform), arguments.revisions);
    steady::measure(arguments, &member, &data, &write_revisions)?;
    member.stop()
}

pub(super) fn measure_ordered(
    arguments: &Arguments,
    options: &MemberOptions,
) -> Result<(), BenchError> {
    println!("# {} keys of {} B, key order", arguments.keys, arguments.value_bytes);
    let data = data(arguments);
    let mut member = filled(options, &data, Distribution::Ascending)?;
    measure_memory(&member, &data)?;
    measure_count(&member, &data)?;
    member.stop()
}

fn data(arguments: &Arguments) -> DataSet {
    let sizes = [arguments.key_bytes, arguments.value_bytes];
    DataSet::new("scale/", arguments.keys, sizes, Distribution::Ascending)
}

fn filled(
    options: &MemberOptions,
    data: &DataSet,
    order: Distribution,
) -> Result<Member, BenchError> {
    let member = Member::start(options)?;
    let cores = Cores::allowed()?;
    pin_to(cores.of_load(options.cores))?;
    let begin = Instant::now();
    write(&member, data.ordered(order), data.keys())?;
    let elapsed = begin.elapsed();
    let per_s = data.keys() as f64 / elapsed.as_secs_f64();
    println!("loaded in {:.1} s ({per_s:.0} puts/s)", elapsed.as_secs_f64());
    pin_to(cores.of_member(0))?;
    Ok(member)
}

/// Writes `count` keys as fast as the member accepts them.
fn write(member: &Member, data: DataSet, count: u64) -> Result<(), BenchError> {
    let (protocol, endpoint, connections) = match member.binary_endpoint() {
        Some(endpoint) => (Protocol::Binary, endpoint, 4),
        None => (Protocol::Grpc, member.endpoint(), 16),
    };
    Plan { protocol, connections, ..Plan::new(vec![endpoint], Operation::Put, data) }
        .complete(count)
}

/// Measures resident memory before and after a compaction. All keys are read first, because a page
/// counts as resident only once it has been touched.
fn measure_memory(member: &Member, data: &DataSet) -> Result<(), BenchError> {
    let mut client = member.client()?;
    client.read_everything()?;
    print_memory("before a compaction, everything read", member, data)?;
    let revision = client.put(b"mark", b"")?;
    let begin = Instant::now();
    client.compact(revision)?;
    println!("compacted {revision} revisions in {}", ms(begin.elapsed()));
    let begin = Instant::now();
    wait_for_memory_to_settle(member)?;
    print_memory(&format!("{} after it", ms(begin.elapsed())), member, data)?;
    client.read_everything()?;
    print_memory("with everything read again", member, data)
}

/// Waits until resident memory stops falling, which takes a few idle checkpoints.
fn wait_for_memory_to_settle(member: &Member) -> Result<(), BenchError> {
    let deadline = Instant::now() + SETTLE_MAX;
    let (mut lowest, mut since) = (u64::MAX, Instant::now());
    while since.elapsed() < SETTLE && Instant::now() < deadline {
        interrupt::sleep(SETTLE_POLL)?;
        let resident = member.memory()?.resident_bytes();
        if resident < lowest {
            (lowest, since) = (resident, Instant::now());
        }
    }
    Ok(())
}

fn print_memory(when: &str, member: &Member, data: &DataSet) -> Result<(), BenchError> {
    let memory = member.memory()?;
    let live = data.live_size_bytes() as f64;
    println!(
        "resident {when}: {:.2} x live ({}: private {}, mapped {}; on disk {})",
        memory.resident_bytes() as f64 / live,
        size(memory.resident_bytes()),
        size(memory.anonymous_bytes),
        size(memory.file_bytes),
        size(member.disk_size_bytes()?)
    );
    Ok(())
}

fn measure_count(member: &Member, data: &DataSet) -> Result<(), BenchError> {
    let mut client = member.client()?;
    let mut times_ms = Vec::new();
    for _ in 0..COUNTS {
        let begin = Instant::now();
        let count = client.count()?;
        times_ms.push(begin.elapsed().as_secs_f64() * 1e3);
        // The data set's keys plus the key `mark`.
        if count != data.keys() as i64 + 1 {
            return Err(BenchError::Call(format!(
                "the member holds an unexpected number of keys: {count}"
            )));
        }
    }
    println!("count over everything: {:.3} ms", median(times_ms));
    Ok(())
}

fn measure_restarts(member: &mut Member, data: &DataSet) -> Result<(), BenchError> {
    let mut clean_ms = Vec::new();
    let mut killed_ms = Vec::new();
    for _ in 0..RESTARTS {
        write(member, data.ordered(Distribution::Uniform), WRITES_BEFORE_STOP)?;
        let begin = Instant::now();
        member.stop()?;
        let stopping = begin.elapsed();
        clean_ms.push(member.restart()?.as_secs_f64() * 1e3);
        write(member, data.ordered(Distribution::Uniform), WRITES_BEFORE_STOP)?;
        member.kill()?;
        killed_ms.push(member.restart()?.as_secs_f64() * 1e3);
        println!(
            "stopped in {}; restart to the first read: {:.0} ms, after kill -9 {:.0} ms",
            ms(stopping),
            clean_ms[clean_ms.len() - 1],
            killed_ms[killed_ms.len() - 1]
        );
    }
    println!(
        "restart to the first linearizable read: {:.0} ms after a clean stop",
        median(clean_ms)
    );
    println!("restart to the first linearizable read: {:.0} ms after kill -9", median(killed_ms));
    Ok(())
}

const COUNTS: usize = 21;
const RESTARTS: usize = 3;

/// The number of puts before each stop, so that the restart has entries to replay.
const WRITES_BEFORE_STOP: u64 = 20_000;

/// Memory counts as settled once it has not fallen for this long. After a load, a member may keep freed
/// memory for 8 s.
const SETTLE: Duration = Duration::from_secs(10);
const SETTLE_MAX: Duration = Duration::from_secs(30);
const SETTLE_POLL: Duration = Duration::from_millis(100);
