//! Decides whether a member pins its cores, and to which CPUs. It makes no system call.
//!
//! In order of importance, a core gets a CPU of its own, a physical core of its own, and the NUMA
//! node of the member's other cores.

use std::collections::BTreeSet;
use std::fmt;

use crate::config::Pin;

/// A CPU that the process may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cpu {
    /// The kernel's number for it.
    pub number: usize,
    /// Its package and its physical core there, which it shares with its SMT siblings.
    pub physical: (usize, usize),
    /// Its NUMA node.
    pub node: usize,
    /// How many other members have pinned a core to it.
    pub claims: usize,
    /// How many of those cores are their member's first, which is its busiest.
    pub first_claims: usize,
}

/// Where a member's cores run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// On these CPUs, in the order of the cores.
    Pinned(Vec<Cpu>),
    /// On any CPU of the process, for this reason.
    Unpinned(&'static str),
}

impl Choice {
    /// The CPU of each core. It is empty if they are not pinned.
    pub fn numbers(&self) -> Vec<usize> {
        self.cpus().iter().map(|cpu| cpu.number).collect()
    }

    /// The NUMA nodes of those CPUs.
    pub fn nodes(&self) -> BTreeSet<usize> {
        self.cpus().iter().map(|cpu| cpu.node).collect()
    }

    fn cpus(&self) -> &[Cpu] {
        match self {
            Choice::Pinned(cpus) => cpus,
            Choice::Unpinned(_) => &[],
        }
    }
}

impl fmt::Display for Choice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Choice::Unpinned(reason) = self {
            return write!(out, "not pinned, because {reason}");
        }
        let count = |n, noun| format!("{n} {noun}{}", if n == 1 { "" } else { "s" });
        let physical = count(physical_cores(self.cpus(), |_| true).len(), "physical core");
        write!(out, "pinned to {physical} in {}", count(self.nodes().len(), "NUMA node"))
    }
}

/// Places `cores` cores on `cpus`, under a `quota` of whole CPUs. Members that cannot see each
/// other's claims get different CPUs if they have consecutive values of `preference`.
pub fn choose(
    pin: Pin,
    cpus: &[Cpu],
    quota: Option<usize>,
    cores: u16,
    preference: usize,
) -> Choice {
    let cores = usize::from(cores);
    match pin {
        Pin::Never => Choice::Unpinned("--pin=false is set"),
        _ if cpus.is_empty() => Choice::Unpinned("the CPUs are unknown"),
        // A quota that covers every CPU is what a container with exclusive CPUs has.
        Pin::UnlessShared if quota.is_some_and(|quota| quota < cpus.len()) => {
            Choice::Unpinned("the member has a CPU quota instead of CPUs of its own")
        }
        Pin::UnlessShared if cpus.len() < cores => {
            Choice::Unpinned("the member has more cores than CPUs")
        }
        Pin::UnlessShared if cpus.iter().filter(|cpu| cpu.claims == 0).count() < cores => {
            Choice::Unpinned("other members on this host have left too few CPUs")
        }
        Pin::UnlessShared | Pin::Always => {
            Choice::Pinned(pick(search_order(cpus, cores, preference), cores))
        }
    }
}

/// Lists one CPU of each physical core, node by node, and then their siblings. The list is rotated
/// by whole blocks of `cores` first, so that on a large host no two preferences overlap.
fn search_order(cpus: &[Cpu], cores: usize, preference: usize) -> Vec<Cpu> {
    let mut order = cpus.to_vec();
    order.sort_by_cached_key(|cpu| {
        let siblings = cpus.iter().filter(|it| it.physical == cpu.physical);
        (siblings.filter(|it| it.number < cpu.number).count(), cpu.node, cpu.number)
    });
    let mut starts: Vec<_> = (0..cpus.len()).collect();
    starts.sort_by_key(|start| start % cores);
    order.rotate_left(starts[preference % starts.len()]);
    order
}

/// Gives each core in turn the best CPU. Among equals, the earliest wins.
fn pick(mut cpus: Vec<Cpu>, cores: usize) -> Vec<Cpu> {
    let taken = physical_cores(&cpus, |cpu| 0 < cpu.claims);
    let home = cpus.iter().map(|cpu| cpu.node).min_by_key(|node| {
        let in_node = physical_cores(&cpus, |cpu| cpu.node == *node);
        cores.saturating_sub(in_node.difference(&taken).count())
    });
    let mut picked = Vec::new();
    for core in 0..cores {
        let cost = |index: &usize| {
            let cpu = &cpus[*index];
            let siblings = cpus.iter().filter(|it| it.physical == cpu.physical);
            let on_physical: usize = siblings.map(|it| it.claims).sum();
            let own = picked.iter().filter(|it: &&Cpu| it.number == cpu.number).count();
            let rivals = if core == 0 { cpu.first_claims } else { own };
            (rivals, cpu.claims, on_physical, Some(cpu.node) != home)
        };
        let best = (0..cpus.len()).min_by_key(cost).expect("a process has a CPU");
        picked.push(cpus[best]);
        cpus[best].claims += 1;
    }
    picked
}

fn physical_cores(cpus: &[Cpu], counts: impl Fn(&Cpu) -> bool) -> BTreeSet<(usize, usize)> {
    cpus.iter().filter(|cpu| counts(cpu)).map(|cpu| cpu.physical).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two nodes of four physical cores, each with two CPUs.
    fn host(physical_of: fn(usize) -> usize) -> Vec<Cpu> {
        let cpu = |number| {
            let (node, core) = (physical_of(number) / 4, physical_of(number) % 4);
            Cpu { number, physical: (node, core), node, ..Cpu::default() }
        };
        (0..16).map(cpu).collect()
    }

    fn by_default(cpus: &[Cpu], cores: u16, preference: usize) -> Choice {
        choose(Pin::UnlessShared, cpus, None, cores, preference)
    }

    #[test]
    fn cores_get_whole_physical_cores_in_the_fewest_nodes_under_any_numbering() {
        for cpus in [host(|n| n / 2), host(|n| n % 8), host(|n| n % 2 * 4 + n / 2 % 4)] {
            for (cores, preference) in (1..=16).flat_map(|n| (0..16).map(move |it| (n, it))) {
                let (choice, cores) = (by_default(&cpus, cores, preference), usize::from(cores));
                assert_eq!(BTreeSet::from_iter(choice.numbers()).len(), cores);
                assert_eq!(physical_cores(choice.cpus(), |_| true).len(), cores.min(8));
                assert_eq!(choice.nodes().len(), cores.div_ceil(4).min(2));
            }
        }
    }

    #[test]
    fn a_node_without_enough_free_physical_cores_is_passed_over() {
        let mut cpus = host(|n| n / 2);
        assert_eq!(by_default(&cpus[4..], 3, 0).numbers(), [8, 10, 12]);
        cpus[1].claims = 1;
        assert_eq!(by_default(&cpus, 3, 0).numbers(), [2, 4, 6]);
        assert_eq!(by_default(&cpus, 4, 0).numbers(), [8, 10, 12, 14]);
    }

    #[test]
    fn consecutive_preferences_do_not_overlap() {
        let numbers = (0..4).flat_map(|rank| by_default(&host(|n| n / 2), 4, rank).numbers());
        assert_eq!(numbers.collect::<BTreeSet<_>>().len(), 16);
    }

    #[test]
    fn shared_cpus_are_pinned_only_on_request() {
        let mut cpus = host(|n| n / 2);
        cpus[0].claims = 1;
        for (quota, cores, expected) in [
            (Some(4), 4, "CPU quota"),
            (None, 17, "more cores than CPUs"),
            (None, 16, "other members"),
            (Some(16), 4, "pinned to 4 physical cores in 1 NUMA node"),
        ] {
            let with = |pin| choose(pin, &cpus, quota, cores, 0);
            assert!(with(Pin::UnlessShared).to_string().contains(expected), "{expected}");
            assert_eq!(with(Pin::Always).numbers().len(), usize::from(cores));
            assert!(with(Pin::Never).numbers().is_empty());
        }
    }
}
