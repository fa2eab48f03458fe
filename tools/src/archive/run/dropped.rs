//! Removes the series of the keyspaces that have not existed for as long as the retention.
//!
//! That time is measured in uptime. Each pass records it in an empty segment, so it outlasts a restart.
//!
//! Invariants:
//! - The shards of a keyspace expire together, because a restore needs all of them.
//! - No removal depends on a successful write.

use std::collections::{BTreeMap, BTreeSet};

use member::base::log::LogLevel;
use serde_json::json;

use super::clock::uptime_us;
use super::context::Context;
use super::retention::remove_before;
use crate::archive::error::ArchiveError;
use crate::archive::group::Group;
use crate::archive::segment::Header;
use crate::archive::series::Series;
use crate::archive::time::microseconds;

/// For the first shard of each dropped keyspace, its last segment and the uptime of the drop.
#[derive(Debug, Default)]
pub(super) struct Dropped(BTreeMap<Group, (u64, i64)>);

impl Dropped {
    /// Makes one pass over the archive's keyspaces other than `existing`.
    pub(super) async fn expire_all_but(&mut self, context: &Context, existing: &BTreeSet<Group>) {
        let warn = |error: ArchiveError| {
            let message = "cannot remove expired files from the archive";
            context.logger.log(LogLevel::Warn, message, &[("error", json!(error.to_string()))]);
        };
        let Ok(mut groups) = context.store.groups().await.map_err(warn) else { return };
        groups.retain(|it| !it.is_default() && !existing.contains(it));
        self.0.retain(|group, _| groups.binary_search(group).is_ok());
        for shards in groups.chunk_by(Group::is_sibling_of) {
            self.expire(context, shards).await.unwrap_or_else(warn);
        }
    }

    async fn expire(&mut self, context: &Context, shards: &[Group]) -> Result<(), ArchiveError> {
        let first = Series::open(&context.store, &shards[0]).await?;
        let recorded_us = first.tail.as_ref().map_or(0, |tail| tail.dropped_for_us);
        let found = (first.last_sequence(), uptime_us() - recorded_us);
        let Some((sequence, since_us)) = self.0.get_mut(&first.group).filter(|it| it.0 == found.0)
        else {
            // A task or another process may still be writing to it.
            self.0.insert(first.group, found);
            return Ok(());
        };
        let dropped_for_us = uptime_us() - *since_us;
        if dropped_for_us < microseconds(context.retention) {
            if let Some(tail) = first.tail.as_ref().filter(|_| !first.has_expired()) {
                let header = Header { dropped_for_us, ..tail.next() };
                *sequence += u64::from(append(context, &first.group, header).await?);
            }
            return Ok(());
        }
        let (mut removed, mut had_files) = (Ok(()), false);
        for group in shards.iter().rev() {
            let series = Series::open(&context.store, group).await?;
            had_files |= 0 < series.last_sequence();
            removed = removed.and(remove(context, &series, dropped_for_us).await);
        }
        if removed.is_ok() && had_files {
            let logger = context.logger.for_keyspace(&first.group.keyspace);
            logger.log(LogLevel::Info, "removed a dropped keyspace from the archive", &[]);
        }
        removed
    }
}

/// Removes a series. If a segment can be written first, an interruption leaves it empty but intact.
async fn remove(
    context: &Context,
    series: &Series,
    dropped_for_us: i64,
) -> Result<(), ArchiveError> {
    let (group, mut last) = (&series.group, series.last_sequence());
    if let Some(tail) = series.tail.as_ref().filter(|_| !series.has_expired()) {
        last += 1;
        let mut header =
            Header { sequence: last, retained_from: last, dropped_for_us, ..tail.next() };
        header.begin_chain(tail.last_revision);
        if let Ok(false) = append(context, group, header).await {
            return Err(ArchiveError::Failed(format!(
                "another process writes to keyspace {group}"
            )));
        }
    }
    context.store.remove_before(&group.bases_directory(), u64::MAX).await?;
    remove_before(&context.store, group, last).await?;
    remove_before(&context.store, group, last + 1).await
}

async fn append(
    context: &Context,
    group: &Group,
    mut header: Header,
) -> Result<bool, ArchiveError> {
    context.create_segment(&group.segment_path(header.sequence), &header.seal(&[])).await
}
