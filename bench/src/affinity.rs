//! Divides the available CPU cores between the member under test and the load generator.
//!
//! A child process inherits the affinity mask of the thread that spawns it, so a member is pinned
//! before it creates any thread.
//!
//! Invariant: the load gets a member's CPU, or a sibling hyperthread of one, only if there is no
//! other CPU. A busy sibling slows a member down and inflates its CPU time.

use std::sync::OnceLock;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::error::{BenchError, io_error};

/// The cores that this process may use.
#[derive(Clone, Debug)]
pub struct Cores {
    allowed: Vec<usize>,
    /// The load's CPUs beside a member with 1, 2, ... CPUs, and whether they are their siblings.
    loads: Vec<(Vec<usize>, bool)>,
}

impl Cores {
    /// Returns the affinity mask as it was at the first call, because threads narrow their masks
    /// later.
    ///
    /// # Errors
    /// If the mask cannot be read.
    pub fn allowed() -> Result<Cores, BenchError> {
        static ALLOWED: OnceLock<Cores> = OnceLock::new();
        if let Some(cores) = ALLOWED.get() {
            return Ok(cores.clone());
        }
        let set = sched_getaffinity(None).map_err(io_error("reading the affinity mask"))?;
        let allowed: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect();
        assert!(!allowed.is_empty(), "a running thread has a core");
        let siblings = |cpu: &usize| {
            let path = format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
            crate::host::read(path).unwrap_or_else(|| cpu.to_string())
        };
        let siblings: Vec<String> = allowed.iter().map(siblings).collect();
        Ok(ALLOWED.get_or_init(|| Cores::new(allowed, &siblings)).clone())
    }

    /// `physical` has a value for each allowed CPU, which is equal for hyperthreads of one core.
    fn new(allowed: Vec<usize>, physical: &[impl PartialEq]) -> Cores {
        let beside = |count: usize| {
            let is_apart = |index: &usize| !physical[..count].contains(&physical[*index]);
            let apart = (count..allowed.len()).filter(is_apart).map(|index| allowed[index]);
            let apart: Vec<usize> = apart.collect();
            match apart.is_empty() {
                true => (allowed[count.min(allowed.len() - 1)..].to_vec(), count < allowed.len()),
                false => (apart, false),
            }
        };
        let loads = (1..=allowed.len()).map(beside).collect();
        Cores { allowed, loads }
    }

    /// The member's cores: the first `count`, or all if `count` is 0.
    pub fn of_member(&self, count: usize) -> &[usize] {
        let count = if count == 0 { self.allowed.len() } else { count.min(self.allowed.len()) };
        &self.allowed[..count]
    }

    /// The load's cores: those on physical cores that the member does not use, or else the member's
    /// sibling hyperthreads, or else the last core.
    pub fn of_load(&self, member_count: usize) -> &[usize] {
        &self.loads[self.of_member(member_count).len() - 1].0
    }

    /// Whether only the member's sibling hyperthreads were left for the load.
    pub fn load_has_sibling_of_member(&self, member_count: usize) -> bool {
        self.loads[self.of_member(member_count).len() - 1].1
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
        let cores = Cores::new(vec![2, 5, 7], &[0, 1, 2]);
        assert_eq!((cores.of_member(1), cores.of_load(1)), (&[2][..], &[5, 7][..]));
        assert_eq!((cores.of_member(0), cores.of_load(0)), (&[2, 5, 7][..], &[7][..]));
        let one = Cores::new(vec![3], &[0]);
        assert_eq!((one.of_member(1), one.of_load(1)), (&[3][..], &[3][..]));
    }

    #[test]
    fn the_load_avoids_the_siblings_of_the_member() {
        let cores = Cores::new(vec![0, 1, 2, 3], &['a', 'b', 'a', 'b']);
        let load = |count| (cores.of_load(count).to_vec(), cores.load_has_sibling_of_member(count));
        assert_eq!(
            [1, 2, 4].map(load),
            [(vec![1, 3], false), (vec![2, 3], true), (vec![3], false)]
        );
    }
}
