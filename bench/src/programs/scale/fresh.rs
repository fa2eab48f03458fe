//! Measures an empty member on all cores: first start time, idle CPU and memory use, and recovery
//! from a kill during start-up.

use std::time::Duration;

use api::random::Random;

use super::Arguments;
use crate::cluster::member::{Member, MemberOptions, cpu_time_of};
use crate::error::BenchError;
use crate::interrupt;
use crate::report::units::size;
use crate::statistics::median;

pub(super) fn measure(arguments: &Arguments, options: &MemberOptions) -> Result<(), BenchError> {
    let options = MemberOptions { cores: 0, ..options.clone() };
    let mut starts_ms = Vec::new();
    for _ in 0..STARTS {
        let member = Member::start(&options)?;
        starts_ms.push(member.ready_after.as_secs_f64() * 1e3);
    }
    println!("first start, from nothing to a read served: {:.0} ms", median(starts_ms));
    measure_idle(&options)?;
    if 0 < arguments.kills {
        measure_kills(arguments.kills, &options)?;
    }
    Ok(())
}

fn measure_idle(options: &MemberOptions) -> Result<(), BenchError> {
    let member = Member::start(options)?;
    interrupt::sleep(SETTLE)?;
    let before = cpu_time_of(member.process())?;
    interrupt::sleep(IDLE)?;
    let cpu = cpu_time_of(member.process())? - before;
    let memory = member.memory()?;
    println!(
        "idle: {:.2} % of a core over {} s, resident {} (private {}, mapped {}), on disk {}",
        100.0 * cpu.as_secs_f64() / IDLE.as_secs_f64(),
        IDLE.as_secs(),
        size(memory.resident_bytes()),
        size(memory.anonymous_bytes),
        size(memory.file_bytes),
        size(member.disk_size_bytes()?)
    );
    Ok(())
}

/// Repeatedly kills a member at a random time in its first second, and restarts it on the same
/// data.
fn measure_kills(kills: u32, options: &MemberOptions) -> Result<(), BenchError> {
    let mut random = Random::new(1);
    let (mut failed, mut slowest) = (0, Duration::ZERO);
    for number in 0..kills {
        let mut member = Member::launch(options)?;
        let moment = Duration::from_micros(random.below(1_000_000));
        interrupt::sleep(moment)?;
        member.kill()?;
        match member.restart() {
            Ok(elapsed) => slowest = slowest.max(elapsed),
            Err(BenchError::Interrupted) => return Err(BenchError::Interrupted),
            Err(error) => {
                failed += 1;
                println!("kill {number} after {} ms: {error}", moment.as_millis());
            }
        }
    }
    println!(
        "killed {kills} times in its first second: came up again {} times, at the latest after \
         {:.0} ms",
        kills - failed,
        slowest.as_secs_f64() * 1e3
    );
    Ok(())
}

const STARTS: usize = 5;

/// How long to wait for background start-up work to finish.
const SETTLE: Duration = Duration::from_secs(2);

const IDLE: Duration = Duration::from_secs(10);
