//! The one account of a step's background work, and the table of the share that each job gets.
//!
//! Invariants:
//! - The jobs of a step share one budget, which adds a quarter to a full step.
//! - No job starves: each gets its least slice even if the others have spent that budget.
//!
//! Source: docs/design/runtime.md.

use super::step::{STEP_WORK_UNITS, Step};
use crate::call::WaitCause;

/// The shared budget in a step that has applied less. A request that arrives waits for it once at each of
/// its own steps.
const JOB_UNITS_MIN: u32 = 128;
/// Jobs get a fifth of a busy core. With half of it, a member at half of its capacity could never clear a
/// backlog.
const APPLIED_UNITS_PER_JOB_UNIT: u32 = 4;
/// The least slice of a job that can pause anywhere.
const SLICE_UNITS_MIN: u32 = 32;

/// Work that no client waits for, or that must not delay the other clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    Backup,
    Hash,
    Usage,
    /// It needs this much to keep pace with the writes.
    Sealing {
        due_units: u32,
    },
    EarlyWrites,
    CheckpointWrites,
    /// What is left to do in memory once a checkpoint is durable.
    Tidying,
    /// Returning free pages to the file system.
    Release,
    /// Evicting pages, and the survey.
    Paging,
    /// Applying a step of compaction.
    Removal,
    /// Preparing a step of compaction, or weighing events.
    Planning,
    Scrub,
    /// Its rate allows this many pages per millisecond.
    SnapshotSend {
        pages_per_ms: u32,
    },
}

/// The size of a job's slice, in work units.
enum Share {
    /// What is left of the shared budget, and at least this much.
    Shared(u32),
    /// A batch of pages or a log entry. A smaller one would take more syncs or system calls.
    Fixed(u32),
}

impl Job {
    /// The table of shares, with the cause that a request which waits for the job reports.
    #[inline(always)]
    fn row(self, step: &Step) -> (WaitCause, Share) {
        use Share::{Fixed, Shared};
        match self {
            Job::Backup => (WaitCause::Backup, Shared(SLICE_UNITS_MIN)),
            // Each key that is written during its pass costs it a lookup.
            Job::Hash => {
                let due_units = step.applied_units().saturating_sub(step.jobs().units);
                (WaitCause::Hash, Shared(due_units.max(SLICE_UNITS_MIN)))
            }
            Job::Usage => (WaitCause::Usage, Shared(SLICE_UNITS_MIN)),
            // It may take most of a step's budget, and what the requests have left of theirs.
            Job::Sealing { due_units } => {
                let units_max = step.part_of(STEP_WORK_UNITS / 4 * 3)
                    + step.work_units_left().saturating_sub(step.served_units());
                (WaitCause::Sealing, Shared(due_units.clamp(SLICE_UNITS_MIN, units_max)))
            }
            Job::EarlyWrites => (WaitCause::Sealing, Fixed(1_024)),
            Job::CheckpointWrites => (WaitCause::Sealing, Fixed(64)),
            Job::Tidying => (WaitCause::Sealing, Shared(JOB_UNITS_MIN)),
            Job::Release => (WaitCause::Release, Shared(SLICE_UNITS_MIN)),
            Job::Paging => (WaitCause::Requests, Fixed(192)),
            Job::Removal => (WaitCause::Compaction, Fixed(JOB_UNITS_MIN)),
            Job::Planning => (WaitCause::Compaction, Shared(SLICE_UNITS_MIN)),
            Job::Scrub => (WaitCause::Scrub, Fixed(64)),
            Job::SnapshotSend { pages_per_ms } => {
                (WaitCause::SnapshotSend, Fixed(pages_per_ms.max(SLICE_UNITS_MIN)))
            }
        }
    }

    /// The work that the job may do now. Report what it has done to [`Step::on_job`].
    #[inline(always)]
    pub fn slice(self, step: &Step) -> u32 {
        match self.row(step).1 {
            Share::Shared(units_min) => shared_units_left(step).max(units_min),
            Share::Fixed(units) => units,
        }
    }

    /// Whether its work is part of what the step has applied or served.
    fn is_requested(self) -> bool {
        matches!(self, Job::Backup | Job::Hash | Job::Usage | Job::Removal)
    }
}

/// What the step's jobs have left of their budget.
pub(crate) fn shared_units_left(step: &Step) -> u32 {
    let units = (step.applied_units() / APPLIED_UNITS_PER_JOB_UNIT).max(JOB_UNITS_MIN);
    units.saturating_sub(step.jobs().units)
}

/// The work of a step's jobs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Account {
    pub units: u32,
    /// The part of it that was neither applied nor served.
    pub own_units: u32,
    /// The job that has done the most at once, and how much.
    pub longest: (WaitCause, u32),
}

impl Account {
    /// The account of `step` after more work of `job`.
    pub(crate) fn with(step: &Step, job: Job, units: u32) -> Account {
        let before = step.jobs();
        Account {
            units: before.units + units,
            own_units: before.own_units + if job.is_requested() { 0 } else { units },
            longest: if before.longest.1 < units {
                (job.row(step).0, units)
            } else {
                before.longest
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::mvcc::budget::WorkBudget;

    use super::*;

    const OWN_JOBS: [Job; 9] = [
        Job::Sealing { due_units: 0 },
        Job::EarlyWrites,
        Job::CheckpointWrites,
        Job::Tidying,
        Job::Release,
        Job::Paging,
        Job::Planning,
        Job::Scrub,
        Job::SnapshotSend { pages_per_ms: 16 },
    ];

    fn step_after(applied_units: u32, is_short: bool) -> Step {
        let mut step = Step::new(0);
        step.begin_turn(is_short);
        step.begin_work(false);
        step.on_applied(&WorkBudget::new(step.work_units_left() - applied_units));
        step
    }

    #[test]
    fn all_work_is_counted_once_and_no_job_starves() {
        for is_short in [false, true] {
            let (mut step, mut used_units) = (step_after(100, is_short), 100);
            step.on_job(Job::Removal, 100);
            for job in [Job::Backup, Job::Hash, Job::Usage].into_iter().chain(OWN_JOBS) {
                let units = job.slice(&step);
                assert!(SLICE_UNITS_MIN <= units, "{job:?}");
                step.on_job(job, units);
                step.on_served(if OWN_JOBS.contains(&job) { 0 } else { units });
                used_units += units;
                assert_eq!(step.used_units(), used_units, "{job:?}");
            }
            assert_eq!(step.job().0, WaitCause::Sealing);
        }
    }

    #[test]
    fn jobs_share_a_budget_that_grows_with_the_writes() {
        for (applied_units, backup_units, hash_units) in [(0, 128, 128), (1_000, 250, 1_000)] {
            let mut step = step_after(applied_units, false);
            assert_eq!(
                [Job::Backup, Job::Hash].map(|job| job.slice(&step)),
                [backup_units, hash_units]
            );
            step.on_job(Job::Scrub, 64);
            assert_eq!(Job::Backup.slice(&step), backup_units - 64);
        }
    }

    #[test]
    fn sealing_keeps_pace_within_what_the_requests_leave() {
        let mut step = step_after(400, false);
        let slice = |step: &Step, due_units| Job::Sealing { due_units }.slice(step);
        assert_eq!([0, 700, 9_000].map(|due_units| slice(&step, due_units)), [128, 700, 1_350]);
        step.on_served(2_600);
        assert_eq!(slice(&step, 9_000), 750);
    }
}
