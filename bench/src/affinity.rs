//! Divides the available CPU cores between the member under test and the load generator.
//!
//! A child process inherits the affinity mask of the thread that spawns it, so a member is pinned
//! before it creates any thread.

use std::sync::OnceLock;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::error::{BenchError, io_error};

/// The cores that this process may use.
#[derive(Clone, Debug)]
pub struct Cores {
    allowed: Vec<usize>,
}

impl Cores {
    /// Returns the affinity mask as it was at the first call, because threads narrow their masks
    /// later.
    ///
    /// # Errors
    /// If the mask cannot be read.
    pub fn allowed() -> Result<Cores, BenchError> {
        static ALLOWED: OnceLock<Vec<usize>> = OnceLock::new();
        if let Some(allowed) = ALLOWED.get() {
            return Ok(Cores { allowed: allowed.clone() });
        }
        let set = sched_getaffinity(None).map_err(io_error("reading the affinity mask"))?;
        let allowed: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect();
        assert!(!allowed.is_empty(), "a running thread has a core");
        Ok(Cores { allowed: ALLOWED.get_or_init(|| allowed).clone() })
    }

    /// The member's cores: the first `count`, or all if `count` is 0.
    pub fn of_member(&self, count: usize) -> &[usize] {
        let count = if count == 0 { self.allowed.len() } else { count.min(self.allowed.len()) };
        &self.allowed[..count]
    }

    /// The load's cores: those that the member does not use, or the last core if it uses all.
    pub fn of_load(&self, member_count: usize) -> &[usize] {
        let member_count = self.of_member(member_count).len();
        let begin = member_count.min(self.allowed.len() - 1);
        &self.allowed[begin..]
    }

    /// The number of cores.
    pub fn count(&self) -> usize {
        self.allowed.len()
    }
}

/// Pins the calling thread, and the threads and processes that it starts later, to `cores`.
///
/// # Errors
/// If the mask cannot be set.
pub fn pin_to(cores: &[usize]) -> Result<(), BenchError> {
    let mut set = CpuSet::new();
    for core in cores {
        set.set(*core);
    }
    sched_setaffinity(None, &set).map_err(io_error("setting the affinity mask"))
}

/// Runs `work` on a new thread that is pinned to `cores`, so that the caller's mask is unchanged.
///
/// # Errors
/// If the mask cannot be set, or `work` fails.
pub fn run_on<T: Send>(
    cores: &[usize],
    work: impl FnOnce() -> Result<T, BenchError> + Send,
) -> Result<T, BenchError> {
    std::thread::scope(|scope| scope.spawn(|| pin_to(cores).and_then(|()| work())).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_and_load_share_a_core_only_if_there_is_no_other() {
        let cores = Cores { allowed: vec![2, 5, 7] };
        assert_eq!((cores.of_member(1), cores.of_load(1)), (&[2][..], &[5, 7][..]));
        assert_eq!((cores.of_member(0), cores.of_load(0)), (&[2, 5, 7][..], &[7][..]));
        let one = Cores { allowed: vec![3] };
        assert_eq!((one.of_member(1), one.of_load(1)), (&[3][..], &[3][..]));
    }
}
