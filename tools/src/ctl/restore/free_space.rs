//! Stops a restore before it takes the disk space that the live keyspaces need.
//!
//! The estimate of a backup's size is a low one, and other files may grow meanwhile. So the restore sends only a
//! quarter of what the fullest disk has above a margin, and then asks the members again.
//!
//! Source: docs/reference/backup.md and docs/design/keyspaces.md.

use std::time::Duration;

use net::etcd::proto::corestonepb::MemberSummary;
use shard::resource_plan::ResourcePlan;
use tokio::time::{Instant, sleep};

use super::failure;
use super::fit::{members, stores_of};
use crate::common::failure::Failure;
use crate::common::size::human_size;
use crate::ctl::capacity::plan_of;
use crate::ctl::options::CtlOptions;

/// A store that gets no writes makes a checkpoint after a second, and a member measures its disks every second.
pub(super) const REPORT_DELAY: Duration = Duration::from_millis(2_200);
/// A shortage counts once this many reports in a row have shown it.
pub(super) const REPORTS_MAX: u32 = 3;
/// The members are asked at least this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);
/// What is sent takes space in the WAL and in the store, and checkpoints copy pages.
const DISK_BYTES_PER_BYTE: u64 = 4;
/// The margin grows with the backup, for the pages that are not written yet, up to this size.
const UNWRITTEN_BYTES_MAX: u64 = 192 << 20;
const UNWRITTEN_SHARE: u64 = 4;

pub(super) struct FreeSpace {
    shards: u64,
    store_bytes: u64,
    asks_all: bool,
    /// What may be sent before the next report.
    allowed_bytes: u64,
    reported_at: Instant,
    /// The member that has set that allowance.
    fullest_id: Option<u64>,
}

impl FreeSpace {
    pub fn new(shards: u64, store_bytes: u64, asks_all: bool) -> FreeSpace {
        FreeSpace {
            shards,
            store_bytes,
            asks_all,
            allowed_bytes: 0,
            reported_at: Instant::now(),
            fullest_id: None,
        }
    }

    /// The space that must stay free at a member. With one core and a backup of 200 MiB, that is 16 MiB for the
    /// WAL and 50 MiB for pages.
    pub fn margin_bytes(&self, member: &MemberSummary) -> Option<u64> {
        let plan = plan_of(member)?;
        // The restoring shards may have been counted among the groups already.
        let restoring = member.groups.iter().filter(|group| group.is_restoring).count() as u64;
        let groups = plan.groups + self.shards.saturating_sub(restoring);
        let wal_bytes = ResourcePlan { groups, ..plan }.disk_bytes_min();
        Some(wal_bytes + UNWRITTEN_BYTES_MAX.min(self.store_bytes / UNWRITTEN_SHARE))
    }

    /// Takes note of a report. Returns the member with the least space, and its free bytes.
    pub fn allow<'m>(&mut self, all: &'m [MemberSummary]) -> Option<(&'m MemberSummary, u64)> {
        let spare = all.iter().filter_map(|member| {
            let free_bytes = stores_of(member)?.free_bytes;
            Some((free_bytes.saturating_sub(self.margin_bytes(member)?), member, free_bytes))
        });
        let fullest = spare.min_by_key(|(spare_bytes, ..)| *spare_bytes);
        self.allowed_bytes =
            fullest.map_or(u64::MAX, |(spare_bytes, ..)| spare_bytes / DISK_BYTES_PER_BYTE);
        (self.reported_at, self.fullest_id) = (Instant::now(), fullest.map(|it| it.1.id));
        fullest.map(|(_, member, free_bytes)| (member, free_bytes))
    }

    pub async fn before_sending(
        &mut self,
        size_bytes: u64,
        options: &CtlOptions,
    ) -> Result<(), Failure> {
        if REPORT_INTERVAL <= self.reported_at.elapsed() {
            let (left_bytes, fullest_id) = (self.allowed_bytes, self.fullest_id);
            self.allow(&members(options, self.asks_all).await);
            // This report may lack the last writes, so it can only lower the allowance.
            if left_bytes < self.allowed_bytes {
                (self.allowed_bytes, self.fullest_id) = (left_bytes, fullest_id);
            }
        }
        let mut reports = 0;
        while self.allowed_bytes < size_bytes {
            sleep(REPORT_DELAY).await;
            let all = members(options, self.asks_all).await;
            reports += 1;
            // One missed report must not lift the limit. A member that stays away is no longer considered.
            let has_fullest =
                |it: &MemberSummary| Some(it.id) == self.fullest_id && it.resources.is_some();
            if reports < REPORTS_MAX && !all.iter().any(has_fullest) {
                continue;
            }
            if let Some((member, free_bytes)) = self.allow(&all)
                && self.allowed_bytes < size_bytes
                && reports == REPORTS_MAX
            {
                return Err(failure(format!(
                    "the restore has stopped, because member {} has only {} of disk space left, which its other \
                     keyspaces need; free some space there",
                    member.name.escape_debug(),
                    human_size(free_bytes.cast_signed())
                )));
            }
        }
        self.allowed_bytes -= size_bytes;
        Ok(())
    }
}
