//! The time for which a hypervisor kept this machine's CPUs from running.

use std::time::Duration;

use procfs::{CurrentSI, KernelStats};

/// Above this share of stolen time, latencies say more about the machine than about the server.
pub const STOLEN_SHARE_MAX: f64 = 0.02;

/// The stolen time of each CPU, in the kernel's clock ticks. It is empty if the kernel reports none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stolen(Vec<u64>);

impl Stolen {
    /// Since the machine started.
    pub fn now() -> Stolen {
        KernelStats::current().map(Stolen::of).unwrap_or_default()
    }

    fn of(stat: KernelStats) -> Stolen {
        Stolen(stat.cpu_time.iter().filter_map(|cpu| cpu.steal).collect())
    }

    pub fn since(&self, before: &Stolen) -> Stolen {
        Stolen(self.0.iter().zip(&before.0).map(|(now, then)| now.saturating_sub(*then)).collect())
    }

    pub fn add(&mut self, other: &Stolen) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        self.0.iter_mut().zip(&other.0).for_each(|(sum, ticks)| *sum += ticks);
    }

    /// The share of `elapsed` on the CPU that lost most. It is unknown if a single tick would exceed
    /// [`STOLEN_SHARE_MAX`].
    pub fn share_of(&self, elapsed: Duration) -> Option<f64> {
        let ticks = elapsed.as_secs_f64() * rustix::param::clock_ticks_per_second() as f64;
        let most = *self.0.iter().max()? as f64;
        (1.0 <= ticks * STOLEN_SHARE_MAX).then(|| most / ticks)
    }
}

/// Whether a stretch with this share of stolen time is marked.
pub fn is_stolen(share: Option<f64>) -> bool {
    share.is_some_and(|share| STOLEN_SHARE_MAX < share)
}

#[cfg(test)]
mod tests {
    use procfs::FromReadSI;

    use super::*;

    fn stat([first, second]: [u64; 2]) -> Stolen {
        let row = |name, stolen| format!("{name} 1 2 3 4 5 6 7 {stolen} 0 0\n");
        let rows = [row("cpu ", first + second), row("cpu0", first), row("cpu1", second)];
        let text = rows.concat() + "intr 1 2 3 4 5 6 7 999\nctxt 1\nbtime 1\nprocesses 1\n";
        Stolen::of(KernelStats::from_read(text.as_bytes(), procfs::current_system_info()).unwrap())
    }

    #[test]
    fn the_share_is_that_of_the_cpu_that_lost_most_in_all_windows_together() {
        let mut stolen = Stolen::default();
        assert_eq!(stolen.share_of(Duration::from_secs(2)), None);
        stolen.add(&stat([104, 51]).since(&stat([100, 50])));
        assert!(!is_stolen(stolen.share_of(Duration::from_secs(2))));
        stolen.add(&stat([104, 56]).since(&stat([104, 51])));
        assert_eq!(stolen.share_of(Duration::from_secs(2)), Some(0.03));
        assert_eq!(stolen.share_of(Duration::from_millis(200)), None);
    }
}
