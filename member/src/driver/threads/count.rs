//! Counts the threads that a member needs, and those that it can use if the host allows them.

use super::TaskLimit;
use crate::config::{IoDriver, Settings};
use crate::driver::pages::page_worker::PageWorker;
use crate::driver::uring::read_ring::READS_MAX;
use crate::driver::wal::files::SegmentWorker;
use crate::driver::wal::writer::WalWorker;
use crate::driver::workers::password::PasswordWorker;
use crate::driver::workers::thread::Worker;
use crate::driver::workers::token::TokenWorker;

/// The features of a member that take threads.
#[derive(Clone, Copy, Debug, Default)]
pub struct Uses {
    /// The number of fixed keyspaces, without the default one.
    pub fixed_keyspaces: usize,
    /// Its cores may use io_uring.
    pub has_rings: bool,
    /// Its tokens are JWTs.
    pub signs_tokens: bool,
    /// It writes an audit log.
    pub has_audit_log: bool,
    /// It follows another cluster.
    pub is_standby: bool,
}

/// What decides the necessary workers of one core.
#[derive(Clone, Copy, Debug)]
pub struct CoreRole {
    /// It owns the default keyspace or a fixed one.
    pub is_owner: bool,
    /// It may run hosted groups.
    pub is_host: bool,
    /// It uses io_uring.
    pub has_rings: bool,
    /// Its tokens are JWTs.
    pub signs_tokens: bool,
}

/// The threads of a member, including those that the kernel starts for io_uring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needs {
    /// Those that the host must allow.
    pub necessary: usize,
    /// The most that are added under load.
    pub optional: usize,
    cores_with_rings: usize,
}

impl Uses {
    /// The features that `settings` turn on.
    pub fn of(settings: &Settings, fixed_keyspaces: usize, io_driver: IoDriver) -> Uses {
        Uses {
            fixed_keyspaces,
            has_rings: io_driver != IoDriver::Portable,
            signs_tokens: settings.token_files.is_some(),
            has_audit_log: settings.audit_log.is_some(),
            is_standby: settings.follow.is_some(),
        }
    }
}

impl CoreRole {
    /// The names of its necessary workers. Of a pool, only the first thread is necessary.
    pub(super) fn workers(self) -> impl Iterator<Item = &'static str> {
        let by_role = [
            self.is_owner.then_some(PageWorker::NAME),
            self.is_host.then_some("group-pages"),
            (!self.has_rings).then_some(WalWorker::NAME),
            self.signs_tokens.then_some(TokenWorker::NAME),
        ];
        let always = [SegmentWorker::NAME, PasswordWorker::NAME, "page-reads", SPARE];
        always.into_iter().chain(by_role.into_iter().flatten())
    }
}

impl Needs {
    /// Lowers the optional threads to what `limit` allows. A quarter of the spare tasks is left to
    /// other processes under the same limit, such as a container's probes.
    #[must_use]
    pub fn within(self, limit: Option<&TaskLimit>) -> Needs {
        let spare = limit.map_or(usize::MAX, |it| it.available().saturating_sub(self.necessary));
        Needs { optional: self.optional.min(spare / 4 * 3), ..self }
    }

    /// The reads that each ring may have in flight, and the optional workers of the whole process.
    pub(super) fn divide_optional(&self) -> (usize, usize) {
        let for_rings = self.optional * OPTIONAL_PER_RING / (OPTIONAL_PER_RING + OPTIONAL_PER_CORE);
        let per_ring = for_rings.checked_div(self.cores_with_rings).unwrap_or(0);
        (1 + per_ring, self.optional - per_ring * self.cores_with_rings)
    }
}

/// The threads of a member with `cores` cores, on a host without a limit.
pub fn needs(cores: u16, uses: Uses) -> Needs {
    let Uses { fixed_keyspaces, has_rings, signs_tokens, has_audit_log, is_standby } = uses;
    let cores = usize::from(cores);
    let cores_with_rings = if has_rings { cores } else { 0 };
    let workers = (0..cores).flat_map(|core| {
        let is_owner = core <= fixed_keyspaces;
        CoreRole { is_owner, is_host: core == 0 || !is_owner, has_rings, signs_tokens }.workers()
    });
    let of_process = NECESSARY_PER_PROCESS
        + usize::from(has_audit_log)
        + usize::from(is_standby) * (1 + STANDBY_BLOCKING_THREADS);
    let optional = cores * OPTIONAL_PER_CORE + cores_with_rings * OPTIONAL_PER_RING;
    Needs {
        necessary: of_process + cores + workers.count() + cores_with_rings * NECESSARY_FOR_RINGS,
        optional: optional.min(OPTIONAL_MAX),
        cores_with_rings,
    }
}

/// The most threads with which a standby resolves names and reads snapshots.
pub const STANDBY_BLOCKING_THREADS: usize = 8;
/// The thread that runs a core's jobs when they are refused threads of their own.
pub(super) const SPARE: &str = "spare";
/// The main thread, `log`, `signals`, `placement`, `monitor` and `checkup`.
const NECESSARY_PER_PROCESS: usize = 6;
/// glommio's helper, a kernel thread for the WAL, and one for reads.
const NECESSARY_FOR_RINGS: usize = 3;
/// Enough to fill a core's pools for page reads and hosted groups, beside its DNS lookups.
const OPTIONAL_PER_CORE: usize = 72;
const OPTIONAL_PER_RING: usize = READS_MAX as usize - 1;
/// The cores share their disks, so more threads would cost memory and only wait in a disk's queue.
const OPTIONAL_MAX: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_threads_fit_any_limit_that_the_necessary_ones_fit() {
        for (cores, has_rings) in [(1, true), (4, true), (4, false), (64, true)] {
            let needs = needs(cores, Uses { has_rings, ..Uses::default() });
            for spare in 0..3_000 {
                let tasks = needs.necessary + 7 + spare;
                let limit = TaskLimit { tasks, used_by_others: 7, setting: "" };
                let (ring_reads, workers) = needs.within(Some(&limit)).divide_optional();
                let optional = (ring_reads - 1) * needs.cores_with_rings + workers;
                assert!(optional <= spare.min(OPTIONAL_MAX));
            }
        }
    }

    #[test]
    fn without_a_limit_the_default_cores_fill_their_rings() {
        let needs = needs(4, Uses { has_rings: true, ..Uses::default() }).within(None);
        assert_eq!(needs.necessary, 43);
        assert_eq!(needs.divide_optional(), (READS_MAX as usize, 4 * OPTIONAL_PER_CORE));
    }
}
