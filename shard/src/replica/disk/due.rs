//! Decides when a checkpoint begins. `corestone_checkpoints_due_total` counts each [`Reason`].
//!
//! An *interval* is the log entries between two checkpoints. It ends by itself at a size that every member
//! computes from the log (`engine/src/engine/interval.rs`). That size is the same on all members, so only a log
//! entry can end an interval sooner. A member proposes that entry for one of these causes, which [`due`]
//! tries in order:
//!
//! 1. Another component has a [`Wish`] for a checkpoint.
//! 2. The interval has reached one of this member's limits: on memory, on disk space or on the WAL.
//! 3. The store is idle, a checkpoint would return space, or the interval has filled too many WAL segments.
//! 4. A *long* interval, which goes on past the usual size to save disk writes, no longer saves enough.
//!
//! Source: docs/design/storage.md.

use engine::wal::limits::SEGMENTS_MAX;

use super::long_interval::Load;
use crate::metrics::Scalar;

/// A store is idle when nothing has changed it for this long.
pub(crate) const IDLE_US: u64 = 1_000_000;
/// An idle store's checkpoint is delayed by a tenth of its estimated write time, so that a short pause does
/// not start a long checkpoint.
const IDLE_WRITING_SHARE: u64 = 10;
/// An idle store is *settled* after this many checkpoints. The first has its last changes. After two more,
/// neither meta page refers to the pages that those changes freed, and their entries have left the WAL.
/// A store that has changed little gets only the first.
pub(crate) const SETTLING_CHECKPOINTS: u32 = 3;
/// A checkpoint that gains little waits until the store has been idle for this long: the first if little has
/// changed, and the other two if they would return little space. Even the smallest writes about ten times as
/// much as a put does, so writes that come every few seconds must share one.
const LONG_IDLE_US: u64 = 30_000_000;
/// The WAL segments that one interval may fill. Two intervals are kept, and other members' WALs differ a
/// little.
const SEGMENTS_PER_INTERVAL_MAX: u64 = SEGMENTS_MAX as u64 / 16;

/// Why an interval ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// It has the size that the log determines. No member proposes this.
    Full,
    /// The store is idle. Its changed pages can then leave memory, and a restart has nothing to replay.
    Idle,
    /// Freed pages and WAL segments return only after further checkpoints.
    FreedSpace,
    /// The memory budget is too small for a whole interval.
    Memory,
    /// The unwritten pages must fit in the free disk space or the reserve.
    DiskSpace,
    /// The WAL has grown too much, or cannot release a segment. Each small write takes a whole block, so that
    /// can happen while few pages change.
    Wal,
    /// The load is too light for a long interval to be worth its memory.
    LightLoad,
    /// A new, lagging, damaged or forced member needs a checkpoint to begin from.
    Member,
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

/// What another component needs a checkpoint for. A wish lasts for one step, and its component repeats it for as
/// long as it needs one. Of several wishes in a step, the last in this list counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wish {
    /// Writes or a sweep wait for freed pages, which can be used or released only after two checkpoints.
    FreeSpace,
    /// A shared WAL cannot release a segment, because this group's entries in it have left memory.
    ReleaseWal,
    /// A member is to be added, and the leader has no checkpoint to send it.
    SeedNewMember,
    /// A follower needs a snapshot, and the log in memory does not reach back to the newest checkpoint.
    SeedLaggingMember,
    /// A cluster that `--force-new-cluster` has made of one member must be durable before it serves.
    ForceCluster,
    /// This member's store is damaged. Only a newer checkpoint can replace it, and an idle cluster makes none.
    Reseed,
}

/// What a member may decide, apart from wishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    /// It has applied all that it knows to be committed.
    Follower,
    /// It is starting, stopping, catching up or damaged.
    Other,
}

/// What the open interval has used, and what this member can afford.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// The size of the changed pages, and the memory for them.
    pub dirty_bytes: u64,
    pub dirty_bytes_max: u64,
    /// The size of the interval's log entries, and the memory for them.
    pub entry_bytes: u64,
    pub entry_bytes_max: u64,
    /// What the space reserve covers of the pages. `None` unless the interval may become long.
    pub covered_bytes: Option<u64>,
    /// What the reserve covers of the pages and of the entries, while it is smaller than usual.
    pub small_cover_bytes: Option<u64>,
    /// How much the WAL has grown in this interval, by any group's entries, and how much it may.
    pub wal_bytes: u64,
    pub wal_bytes_max: u64,
    /// This group has enough entries in that growth for its checkpoint to be worth while.
    pub holds_wal: bool,
    pub segment_bytes: u64,
    /// The WAL's disk has little free space.
    pub is_space_short: bool,
    /// NOSPACE is raised or proposed.
    pub is_alarmed: bool,
}

/// What has happened since the store last changed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rest {
    /// The time since that change, and the checkpoints since.
    pub idle_us: u64,
    pub checkpoints: u32,
    /// The time since the last checkpoint entry was applied.
    pub since_checkpoint_us: u64,
    /// The open interval or one of the two before it has changed much.
    pub has_changed_much: bool,
    /// Since the store was last settled, history was compacted or many pages were freed.
    pub has_freed_much: bool,
    /// The store has become much smaller, and has not had its checkpoints for that yet.
    pub has_shrunk: bool,
}

/// All that the decision depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    pub wish: Option<Wish>,
    pub role: Role,
    /// This member has proposed a checkpoint or another background entry, which is not applied yet.
    pub is_task_pending: bool,
    /// The last checkpoint is still being written.
    pub is_under_way: bool,
    /// The interval has its full size, and ends without a proposal.
    pub is_full: bool,
    /// An entry is half applied. It may fill the interval by itself, which shows only at its end.
    pub is_applying: bool,
    pub is_long: bool,
    pub usage: Usage,
    pub load: Load,
    pub rest: Rest,
}

/// Why this member should propose a checkpoint now, if it should.
#[inline]
pub(crate) fn due(facts: &Facts) -> Option<Reason> {
    if let Some(reason) = facts.wish.and_then(|wish| grant(wish, facts)) {
        return Some(reason);
    }
    match facts.role {
        _ if facts.is_task_pending || facts.is_full => None,
        Role::Leader => reached_limit(facts).or_else(|| opportunity(facts)),
        Role::Follower => reached_limit_of_follower(facts),
        Role::Other => None,
    }
}

/// A wish is granted in any role, also under an alarm and on a damaged store.
fn grant(wish: Wish, facts: &Facts) -> Option<Reason> {
    match wish {
        // A damaged store applies nothing, so its pending task and its checkpoint may never end.
        Wish::Reseed => Some(Reason::Member),
        _ if facts.is_task_pending || facts.is_under_way => None,
        Wish::FreeSpace => (!facts.is_full).then_some(Reason::FreedSpace),
        Wish::ReleaseWal => Some(Reason::Wal),
        Wish::SeedNewMember | Wish::SeedLaggingMember | Wish::ForceCluster => Some(Reason::Member),
    }
}

/// A limit ends the interval even if applying must then wait for the last checkpoint.
#[inline]
fn reached_limit(facts: &Facts) -> Option<Reason> {
    let limits = facts.usage.limits();
    let reason = limits.iter().find(|it| it.is_reached() && !facts.is_applying)?.reason;
    // Under a light load, the reserve is not extended. Its limit is then reached although the disk has space.
    let is_unextended = reason == Reason::DiskSpace && !facts.usage.is_space_short;
    Some(if is_unextended && facts.is_long && facts.load.is_light() {
        Reason::LightLoad
    } else {
        reason
    })
}

/// A follower's disk may be smaller than the leader's, so it looks after its own space.
fn reached_limit_of_follower(facts: &Facts) -> Option<Reason> {
    let Limit { used, allowed, .. } = facts.usage.wal_growth();
    if facts.usage.is_alarmed {
        None
    } else if allowed + allowed / 4 <= used {
        // The extra quarter lets a leader with the same limit go first.
        Some(Reason::Wal)
    } else {
        // The pages that a long interval frees are reused only two intervals later.
        (facts.is_long && facts.usage.is_space_short).then_some(Reason::DiskSpace)
    }
}

/// The causes that are ignored while the previous checkpoint is being written.
#[inline]
fn opportunity(facts: &Facts) -> Option<Reason> {
    let Facts { rest, load, usage, .. } = facts;
    let segments = usage.segments();
    let is_prompt = rest.has_changed_much || usage.is_alarmed || usage.is_space_short;
    let delay_us = if is_prompt { IDLE_US } else { LONG_IDLE_US };
    if facts.is_under_way {
        None
    } else if rest.checkpoints == 0
        && delay_us + load.writing_us() / IDLE_WRITING_SHARE <= rest.idle_us
    {
        Some(Reason::Idle)
    } else if returns_space(facts) {
        Some(Reason::FreedSpace)
    } else if segments.is_reached() {
        Some(segments.reason)
    } else {
        (facts.is_long && load.is_light()).then_some(Reason::LightLoad)
    }
}

/// Whether a further checkpoint would return space that is worth having.
#[inline]
fn returns_space(Facts { rest, load, usage, .. }: &Facts) -> bool {
    if IDLE_US <= rest.idle_us {
        let is_wanted = rest.has_freed_much || usage.is_alarmed || usage.is_space_short;
        let is_settling = (1..SETTLING_CHECKPOINTS).contains(&rest.checkpoints);
        return is_settling && (is_wanted || rest.has_changed_much && LONG_IDLE_US <= rest.idle_us);
    }
    // A busy store gets such a checkpoint once a second at most. That includes a full store, which clients keep
    // busy by repeating their refused writes.
    let is_affordable = usage.is_space_short || !load.is_dear_to_write();
    IDLE_US <= rest.since_checkpoint_us && (usage.is_alarmed || rest.has_shrunk && is_affordable)
}

/// An amount that grows with the interval, and the most of it that this member allows.
#[derive(Clone, Copy, Debug)]
struct Limit {
    reason: Reason,
    used: u64,
    allowed: u64,
}

impl Limit {
    #[inline]
    fn is_reached(&self) -> bool {
        self.allowed <= self.used
    }
}

impl Usage {
    /// How near the interval is to the first of its limits, in thousandths.
    pub fn used_permille(&self) -> u64 {
        let permille = |it: Limit| (it.used * 1_000 / it.allowed.max(1)).min(1_000);
        self.limits().into_iter().map(permille).fold(permille(self.segments()), u64::max)
    }

    /// Under NOSPACE, the alarm bounds the unwritten pages. The limits for space then do not apply, because
    /// applying must not wait for a checkpoint that may itself be waiting for space.
    #[inline]
    fn limits(&self) -> [Limit; 5] {
        let limit = |reason, used, allowed: Option<u64>| Limit {
            reason,
            used,
            allowed: allowed.unwrap_or(u64::MAX),
        };
        let Usage { dirty_bytes, entry_bytes, .. } = *self;
        let filling_bytes = self.is_space_short.then_some(self.segment_bytes);
        let fitting_bytes = filling_bytes.into_iter().chain(self.small_cover_bytes).min();
        [
            limit(Reason::Memory, dirty_bytes, Some(self.dirty_bytes_max)),
            limit(Reason::Memory, entry_bytes, Some(self.entry_bytes_max)),
            limit(Reason::DiskSpace, dirty_bytes, self.covered_bytes),
            // The unwritten pages must still fit when the disk fills up, if it is nearly full or the reserve is small.
            limit(
                Reason::DiskSpace,
                dirty_bytes.max(entry_bytes),
                fitting_bytes.filter(|_| !self.is_alarmed),
            ),
            limit(
                Reason::Wal,
                self.wal_growth().used.max(entry_bytes),
                (!self.is_alarmed).then_some(self.wal_bytes_max),
            ),
        ]
    }

    /// The growth of the WAL, if a checkpoint of this group would free it.
    #[inline]
    fn wal_growth(&self) -> Limit {
        let used = if self.holds_wal { self.wal_bytes } else { 0 };
        Limit { reason: Reason::Wal, used, allowed: self.wal_bytes_max }
    }

    /// The WAL's segments. On a disk that is full or nearly so, an interval may fill only one, because the
    /// reserve holds few segments, and refused writes use the WAL too.
    #[inline]
    fn segments(&self) -> Limit {
        let (reason, count) = match self.is_alarmed || self.is_space_short {
            true => (Reason::DiskSpace, 1),
            false => (Reason::Wal, SEGMENTS_PER_INTERVAL_MAX),
        };
        Limit { reason, used: self.wal_bytes, allowed: count * self.segment_bytes }
    }
}

#[cfg(test)]
#[path = "due_test.rs"]
mod tests;
