//! Checks that a simulated member's queues and buffers stay within their limits.
//!
//! A member works in steps. A step is one pass of its event loop, and returns a list of I/O actions
//! to perform, called effects. The simulator can observe these quantities:
//! - the unsent bytes of each connection;
//! - the WAL writes, page fetches and direct page reads in flight;
//! - the open spill files of each group;
//! - the number of effects of one step;
//! - the number of steps in a row that ask for another step immediately. A high number reveals a
//!   busy loop.

use super::history::Violation;

const CHECK: &str = "bounds";

/// Limit on the bytes of a connection that the socket has not accepted yet: the shard's own limit,
/// plus one response that may exceed it.
pub const UNSENT_BYTES_MAX: usize = shard::limits::UNSENT_BYTES_MAX + (16 << 20);
/// Limit on WAL writes in flight.
pub const WAL_WRITES_MAX: usize = 1;
/// Limit on page fetches in flight.
pub const PAGE_FETCHES_MAX: usize = engine::page::fetches::FETCHES_IN_FLIGHT_MAX;
/// Limit on direct page reads in flight, for the scrub and snapshots together.
pub const PAGE_READS_MAX: usize = 128;
/// Limit on the spill files of one group: one for each backup in progress.
pub const SPILL_FILES_MAX: usize = 4;
/// Limit on the effects of one step: a bounded number of calls, each with a bounded number of
/// effects.
pub const EFFECTS_MAX: usize = 4 * shard::limits::STEP_CALLS_MAX;
/// Limit on consecutive steps that each request another step at once.
pub const CONSECUTIVE_STEPS_MAX: usize = 20_000;

/// A quantity that has a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Bound {
    UnsentBytes,
    WalWrites,
    PageFetches,
    PageReads,
    SpillFiles,
    Effects,
    ConsecutiveSteps,
}

/// Checks one value observed at one member.
///
/// # Errors
/// The value is above its limit.
pub fn check(member: u64, bound: Bound, value: usize) -> Result<(), Violation> {
    let max = match bound {
        Bound::UnsentBytes => UNSENT_BYTES_MAX,
        Bound::WalWrites => WAL_WRITES_MAX,
        Bound::PageFetches => PAGE_FETCHES_MAX,
        Bound::PageReads => PAGE_READS_MAX,
        Bound::SpillFiles => SPILL_FILES_MAX,
        Bound::Effects => EFFECTS_MAX,
        Bound::ConsecutiveSteps => CONSECUTIVE_STEPS_MAX,
    };
    if max < value {
        let what = format!("member {member}: {bound:?} is {value}, at most {max} is allowed");
        return Err(Violation::new(CHECK, what));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_above_its_bound_is_a_violation() {
        check(1, Bound::WalWrites, 1).expect("allowed");
        check(1, Bound::WalWrites, 2).expect_err("two");
        check(1, Bound::UnsentBytes, UNSENT_BYTES_MAX + 1).expect_err("too much");
        check(1, Bound::Effects, EFFECTS_MAX + 1).expect_err("too many");
        check(1, Bound::ConsecutiveSteps, CONSECUTIVE_STEPS_MAX + 1).expect_err("a loop");
    }
}
