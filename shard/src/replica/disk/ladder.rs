//! What a member does as its quota or its disk fills, in the order in which it happens. Each rung costs more
//! than the one before, and stays in force on the later ones. A *sweep* rewrites pages to remove compacted
//! versions, which are their *garbage*. The *space reserve* is a file of up to 320 MiB that is set aside for a full disk.
//!
//! **As the quota fills.** The *headroom* is the last tenth of the quota; see [`reaches_headroom`]. The sizes
//! in the last column are for a quota of 2 GiB.
//!
//! | rung | what happens | where | begins at |
//! |---|---|---|---|
//! | 1 | Sweeps leave less garbage, and take more disk writes. | `compaction/requests.rs` | Garbage takes over half of what is left ([`garbage_target_bytes`]). |
//! | 2 | Compaction runs at full speed. | `compaction/pace.rs` | 1,683 MiB ([`is_early_compaction_near`]) |
//! | 3 | With automatic compaction, the oldest history goes before its retention has passed. | `compaction/early.rs` | 1,811 MiB ([`needs_early_compaction`]) |
//! | 4 | Backups no longer hold compaction back, and may fail. | `compaction/pins.rs` | 1,843 MiB ([`is_space_short`]) |
//! | 5 | Appends are refused, so that a queue's consumers have the rest. | `write/backlog.rs` | 1,946 MiB ([`pauses_appends`]) |
//! | 6 | With automatic compaction, a queue's consumers are asked to repeat their results until it has freed space. | `write/backlog.rs` | 2,022 MiB ([`slows_finishing`]) |
//! | 7 | The store is *full*. | below | 2,048 MiB ([`is_exceeded`]) |
//!
//! Without automatic compaction, rungs 3 and 6 do not exist, and rung 2 begins with rung 4.
//!
//! **As the disk fills.**
//!
//! | rung | what happens | where | begins when |
//! |---|---|---|---|
//! | 1 | Sweeps leave less garbage, as above. | `compaction/requests.rs` | Garbage takes over half of the free space. |
//! | 2 | WAL segments become small, each segment's worth of writes gets a checkpoint, and compaction runs at full speed. | `wal/segments`, `due.rs` | Less than 256 MiB is free for each WAL. |
//! | 3 | The member gives up its space reserve piece by piece, and the store is *full*. | `pages/space_reserve.rs` | A write finds no space. |
//!
//! **Once the store is full,** for either reason:
//!
//! | rung | what happens | where |
//! |---|---|---|
//! | 1 | NOSPACE is raised, and writes that add data are refused. Root may still add a few users and permissions, which emptying the store may need. | `write/quota.rs` |
//! | 2 | Sweeps are thorough, a checkpoint begins once a second, and all free pages return to the file system. | `due.rs`, `checkpoint/space.rs` |
//! | 3 | If a compaction has not freed enough, it also drops the watch events of its own revision, which are usually kept. | `compaction/kept_events.rs` |
//! | 4 | On a full disk, deletions are refused until the next compaction, once they have used their part of the reserve ([`have_deletions_used_reserve`]). | `write/quota.rs` |
//! | 5 | When only the reserve's last 4 MiB are left, page writes and WAL segments wait for space. Those 4 MiB let the member restart. | `pages/space_reserve.rs` |
//!
//! The store stays full until space is freed and the operator disarms the alarm (docs/disks.md).
//!
//! Source: docs/design/storage.md.

use api::AlarmType;
use engine::engine::Engine;
use engine::page::map::PAGE_SIZE_BYTES;

use crate::config::{AutoCompaction, Config};

/// The headroom holds at least this many of the largest requests.
const HEADROOM_REQUESTS_MIN: u64 = 4;
/// An early compaction tries to free 1/16 of the quota.
pub(crate) const EARLY_WANTED_SHARE: u64 = 16;
/// It is skipped if it would free less than 1/64.
pub(crate) const EARLY_NOTABLE_SHARE: u64 = 64;
/// Garbage may take half of the space that is left.
const GARBAGE_ALLOWED_SHARE: u64 = 2;
/// A requested sweep brings it down to a quarter, so that the next request is not due at once.
const GARBAGE_WANTED_SHARE: u64 = 4;
/// Deletions may take a quarter of the space reserve. Their compaction and its checkpoints need the rest.
const DELETIONS_RESERVE_SHARE: u64 = 4;

/// How much garbage a sweep should leave, if there is too much for the `left_bytes` of the quota or the disk.
/// For example, with 400 MiB left, over 200 MiB of garbage are swept down to 100 MiB.
pub(crate) fn garbage_target_bytes(garbage_bytes: u64, left_bytes: u64) -> Option<u64> {
    (left_bytes / GARBAGE_ALLOWED_SHARE < garbage_bytes)
        .then_some(left_bytes / GARBAGE_WANTED_SHARE)
}

/// Whether an early compaction is needed once the store has grown by what one would free. From then on, the
/// leader should know which revisions this member's watches need.
pub(crate) fn is_early_compaction_near(config: &Config, engine: &Engine) -> bool {
    needs_early_compaction_after(config, engine, |quota| quota / EARLY_WANTED_SHARE)
}

/// Early compaction starts 1/64 of the quota before members stop protecting their backups' revisions, so that
/// the leader can still spare those revisions.
#[inline]
pub(crate) fn needs_early_compaction(config: &Config, engine: &Engine) -> bool {
    needs_early_compaction_after(config, engine, |_| 0)
}

#[inline]
fn needs_early_compaction_after(config: &Config, engine: &Engine, growth: fn(u64) -> u64) -> bool {
    let is_near =
        |quota| reaches_headroom(config, engine, quota / EARLY_NOTABLE_SHARE + growth(quota));
    config.storage.auto_compaction != AutoCompaction::Off
        && config.storage.quota_bytes().is_some_and(is_near)
}

/// Whether NOSPACE is raised, or so near that compacted versions must go at once.
pub(crate) fn is_space_short(config: &Config, engine: &Engine) -> bool {
    reaches_headroom(config, engine, 0) || has_any_alarm(engine)
}

/// Whether `growth_bytes` more would reach the headroom, which background work leaves to clients.
pub(crate) fn reaches_headroom(config: &Config, engine: &Engine, growth_bytes: u64) -> bool {
    is_exceeded(config, engine, headroom_bytes(config) + growth_bytes)
}

/// Whether a write would reach the last half of the headroom. Early compaction has the first half in which to
/// catch up, so that history alone stops no producer.
#[inline]
pub(crate) fn pauses_appends(config: &Config, engine: &Engine, cost_bytes: u64) -> bool {
    is_exceeded(config, engine, headroom_bytes(config) / 2 + cost_bytes)
}

/// Whether a write would reach the last eighth of the headroom, which is left for claims and sessions.
pub(crate) fn slows_finishing(config: &Config, engine: &Engine, cost_bytes: u64) -> bool {
    is_exceeded(config, engine, headroom_bytes(config) / 8 + cost_bytes)
}

/// A tenth of the quota, or four of the largest requests if that is more, but at most half of the quota.
#[inline]
fn headroom_bytes(config: &Config) -> u64 {
    let requests_bytes = HEADROOM_REQUESTS_MIN * config.clients.max_request_bytes as u64;
    config.storage.quota_bytes().map_or(0, |quota| requests_bytes.clamp(quota / 10, quota / 2))
}

/// Whether a write of `cost_bytes` would reach the quota.
#[inline]
pub(crate) fn is_exceeded(config: &Config, engine: &Engine, cost_bytes: u64) -> bool {
    let in_use = engine.in_use_size_bytes();
    config.storage.quota_bytes().is_some_and(|quota| quota <= in_use.saturating_add(cost_bytes))
}

/// Whether any member has raised NOSPACE.
#[inline]
pub(crate) fn has_any_alarm(engine: &Engine) -> bool {
    engine.alarms().iter().any(|(_, alarm)| *alarm == AlarmType::NoSpace)
}

/// The space that must be freed for the quota to accept a small write. If a small write already fits, this is
/// the space for the largest request instead. It is `None` if that fits too.
pub(crate) fn excess_bytes(config: &Config, engine: &Engine) -> Option<u64> {
    let (quota, in_use) = (config.storage.quota_bytes()?, engine.in_use_size_bytes());
    let costs = [PAGE_SIZE_BYTES as u64, (config.clients.max_request_bytes as u64).min(quota / 2)];
    costs.into_iter().find_map(|cost| Some((in_use + cost).checked_sub(quota)? + 1))
}

/// Whether the store has grown too much, by `grown_bytes`, since the disk became full. A deleted key takes
/// more space until it is compacted, and a store without any reserve cannot write the checkpoints that free it.
pub(crate) fn have_deletions_used_reserve(reserve_bytes: u64, grown_bytes: u64) -> bool {
    reserve_bytes / DELETIONS_RESERVE_SHARE < grown_bytes
}
