//! The rule that decides when a member proposes a checkpoint, and the reasons for one.
//!
//! Without a proposal, an interval ends at the size that the log determines (`engine::engine::interval`).
//! That size is the same on all members, so only a log entry can end an interval sooner.
//!
//! Source: docs/design/storage.md.

use crate::metrics::Scalar;

/// Why an interval ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// It has the size that the log determines. No member proposes this.
    Full,
    /// The changed pages can then leave memory, and a restart has nothing to replay.
    Idle,
    /// Freed pages return only after further checkpoints.
    FreedSpace,
    /// The memory budget is too small for a whole interval.
    Memory,
    /// The unwritten pages must fit in the free disk space or the reserve.
    DiskSpace,
    /// Each small write takes a whole block, so the WAL can grow large while few pages change.
    Wal,
    /// The load is too light for a long interval to be worth its memory.
    LightLoad,
    /// A new, lagging, damaged or forced member needs a checkpoint to begin from.
    Member,
}

/// An amount that grows with the interval, and the most of it that this member allows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub reason: Reason,
    pub used: u64,
    pub allowed: u64,
}

/// The limits at which a leader ends an interval even if applying must then wait for the last checkpoint.
pub(crate) type Limits = [Limit; 5];

/// What a member may decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    /// It has applied all that it knows to be committed, and no alarm is raised.
    Follower,
}

/// The state of a member that is able to propose a checkpoint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    pub role: Role,
    pub is_under_way: bool,
    /// A long entry may fill the interval by itself, which shows only at its end.
    pub is_applying: bool,
    pub limits: Limits,
    /// The WAL's segments. They are never worth a wait, because the checkpoint may be waiting for space.
    pub segments: Limit,
    /// The growth of the WAL, and the WAL's share of the disk.
    pub wal_growth: Limit,
    pub is_long: bool,
    pub is_light: bool,
    pub is_space_short: bool,
    /// The store is idle, and its last changes are in no checkpoint.
    pub is_newly_idle: bool,
    /// A further checkpoint would return space that is worth having.
    pub returns_space: bool,
}

impl Reason {
    /// The counter of this reason.
    pub fn scalar(self) -> Scalar {
        match self {
            Reason::Full => Scalar::DueFull,
            Reason::Idle => Scalar::DueIdle,
            Reason::FreedSpace => Scalar::DueFreedSpace,
            Reason::Memory => Scalar::DueMemory,
            Reason::DiskSpace => Scalar::DueDiskSpace,
            Reason::Wal => Scalar::DueWal,
            Reason::LightLoad => Scalar::DueLightLoad,
            Reason::Member => Scalar::DueMember,
        }
    }
}

impl Limit {
    #[inline]
    fn is_reached(&self) -> bool {
        self.allowed <= self.used
    }
}

/// Why this member should propose a checkpoint now, if it should.
#[inline]
pub(crate) fn due(facts: &Facts) -> Option<Reason> {
    if facts.role == Role::Follower {
        // Its disk may be smaller. The margin lets a leader with the same share go first.
        let Limit { used, allowed, .. } = facts.wal_growth;
        let lacks_space = (facts.is_long && facts.is_space_short).then_some(Reason::DiskSpace);
        return (allowed + allowed / 4 <= used).then_some(Reason::Wal).or(lacks_space);
    }
    let is_light = facts.is_long && facts.is_light;
    if let Some(limit) = facts.limits.iter().find(|it| it.is_reached() && !facts.is_applying) {
        // A light load does not extend the reserve, and so meets its limit.
        let is_unextended = is_light && !facts.is_space_short && limit.reason == Reason::DiskSpace;
        return Some(if is_unextended { Reason::LightLoad } else { limit.reason });
    }
    let wishes = [
        (facts.is_newly_idle, Reason::Idle),
        (facts.returns_space, Reason::FreedSpace),
        (facts.segments.is_reached(), facts.segments.reason),
        (is_light, Reason::LightLoad),
    ];
    wishes.into_iter().find_map(|(is_so, reason)| (is_so && !facts.is_under_way).then_some(reason))
}

#[cfg(test)]
mod tests {
    use Reason::{DiskSpace, FreedSpace, Idle, LightLoad, Memory, Wal};

    use super::*;

    /// A change of the facts, and what is due then: on a leader, on one with a checkpoint under way, and
    /// on a follower.
    type Row = (fn(&mut Facts), [Option<Reason>; 3]);

    const ROWS: [Row; 14] = [
        (|_| {}, [None; 3]),
        (|it| it.limits[0].used = 100, [Some(Memory), Some(Memory), None]),
        (|it| (it.limits[0].used, it.is_applying) = (100, true), [None; 3]),
        (|it| it.limits[2].used = 100, [Some(DiskSpace), Some(DiskSpace), None]),
        (|it| it.limits[4].used = 100, [Some(Wal), Some(Wal), None]),
        (|it| it.segments.used = 100, [Some(Wal), None, None]),
        (|it| it.wal_growth.used = 124, [None; 3]),
        (|it| it.wal_growth.used = 125, [None, None, Some(Wal)]),
        (|it| it.is_light = true, [None; 3]),
        (|it| (it.is_long, it.is_light) = (true, true), [Some(LightLoad), None, None]),
        (
            |it| (it.is_long, it.is_light, it.limits[2].used) = (true, true, 100),
            [Some(LightLoad), Some(LightLoad), None],
        ),
        (|it| (it.is_long, it.is_space_short) = (true, true), [None, None, Some(DiskSpace)]),
        (|it| it.is_newly_idle = true, [Some(Idle), None, None]),
        (|it| it.returns_space = true, [Some(FreedSpace), None, None]),
    ];

    #[test]
    fn each_fact_gives_its_reason() {
        let limit = |reason| Limit { reason, used: 99, allowed: 100 };
        for (row, (change, expected)) in ROWS.into_iter().enumerate() {
            let mut facts = Facts {
                role: Role::Leader,
                is_under_way: false,
                is_applying: false,
                limits: [Memory, Memory, DiskSpace, DiskSpace, Wal].map(limit),
                segments: limit(Wal),
                wal_growth: limit(Wal),
                is_long: false,
                is_light: false,
                is_space_short: false,
                is_newly_idle: false,
                returns_space: false,
            };
            change(&mut facts);
            let busy = Facts { is_under_way: true, ..facts };
            let follower = Facts { role: Role::Follower, ..facts };
            assert_eq!([facts, busy, follower].map(|it| due(&it)), expected, "row {row}");
        }
    }
}
