//! Loads a snapshot of the source into a standby: its first one, or one that replaces revisions which
//! the source has compacted.
//!
//! A later snapshot is merged into the store. The versions that the standby has are skipped. Keys whose
//! deletions were compacted are *stale*, and are deleted at a revision that the standby compacts too.
//! An interrupted load continues in the same way, from any newer snapshot.
//!
//! Invariant: the snapshot is published last, after its leases and users.

use std::collections::HashSet;
use std::sync::Arc;

use api::KeyValue;
use engine::command::standby::Step;
use engine::mvcc::version::Position;
use indicatif::ProgressBar;
use serde_json::json;
use tokio::sync::mpsc;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_128;

use super::Context;
use super::leases::SourceLeases;
use super::snapshot::{self, blocking};
use super::writer::{Cutter, Writer};
use crate::backup::contents::Contents;
use crate::backup::file::BackupFile;
use crate::backup::{SnapshotError, versions};
use crate::source::Source;

/// The steps that are read ahead of the one in flight.
const QUEUED_STEPS_MAX: usize = 2;

pub(super) async fn load(
    cx: &Context,
    writer: &mut Writer<'_>,
    source: &Source,
    source_id: u64,
) -> Result<(), Status> {
    let endpoint = ("source", json!(source.endpoint().to_string()));
    cx.logger
        .info("the standby is loading a snapshot of its source", std::slice::from_ref(&endpoint));
    let file = Arc::new(snapshot::download(cx, source).await?);
    let reader = Arc::clone(&file);
    let contents = blocking(move || Contents::read(&reader)).await?;
    let (revision, compact_revision) = (contents.revision, contents.compact_revision);
    let (standby, published) = (writer.standby(), writer.state.revision);
    if revision < standby.last.main.max(published) || Some(compact_revision) < standby.loading {
        let message = "the source's member sent a snapshot that is older than the standby's data";
        return Err(Status::unavailable(message));
    }
    let (accounts, accounts_version) = snapshot::accounts_step(cx, &file)?;
    let merge = Merge {
        written: standby.last.max(Position::last_of(published)),
        stale_keys: stale_keys(cx, &file, standby.last, compact_revision).await?,
        stale_at: Position::first_of((compact_revision - 1).max(published + 1))
            .max(standby.last.successor()),
    };
    if !merge.stale_keys.is_empty() && compact_revision < merge.stale_at.main {
        let message = "the source lacks keys that it never deleted; if it was restored from a \
                       backup, create a new standby";
        return Err(Status::failed_precondition(message));
    }

    writer.write(&Step::Load { source_id, compact_revision }).await?;
    let (queue, mut steps) = mpsc::channel(QUEUED_STEPS_MAX);
    let read = blocking(move || merge.cut(&file, &mut |step| queue.blocking_send(step).is_ok()));
    let write = async {
        while let Some(step) = steps.recv().await {
            writer.write_encoded(step).await?;
        }
        Ok(())
    };
    tokio::try_join!(read, write)?;
    for step in SourceLeases::of(&contents.leases).steps(&cx.local).await? {
        writer.write_encoded(step).await?;
    }
    if accounts_version != standby.accounts {
        writer.write_encoded(accounts).await?;
    }
    writer.write(&Step::Changes { records: Vec::new(), complete: revision }).await?;
    cx.logger
        .info("the standby has loaded the snapshot", &[endpoint, ("revision", json!(revision))]);
    Ok(())
}

/// The standby's keys that were not live at the snapshot's compact revision, and have not been written
/// since, unless the merge writes their deletions from the snapshot.
async fn stale_keys(
    cx: &Context,
    file: &Arc<BackupFile>,
    last: Position,
    compact_revision: i64,
) -> Result<Vec<Vec<u8>>, Status> {
    let (file, mut stale) = (Arc::clone(file), Vec::new());
    if last == Position::default() {
        return Ok(stale);
    }
    let kept = blocking(move || {
        let mut kept = HashSet::new();
        versions::for_each(&file, &ProgressBar::hidden(), |at, kv, is_deletion| {
            if is_deletion && at <= last && at.main <= compact_revision {
                // The merge skips it. An interrupted load may have passed it in a snapshot from
                // which it had already been compacted.
                kept.remove(&xxh3_128(kv.key));
            } else if at.main <= compact_revision {
                kept.insert(xxh3_128(kv.key));
            }
            Ok(())
        })?;
        Ok(kept)
    });
    let kept = kept.await?;
    let visit = |key: Vec<u8>, mod_revision| {
        if mod_revision <= compact_revision && !kept.contains(&xxh3_128(&key)) {
            stale.push(key);
        }
    };
    cx.local.for_each_key(visit).await.map(|()| stale)
}

/// What to write of a snapshot, and what besides.
struct Merge {
    /// The standby has the snapshot's versions up to here.
    written: Position,
    stale_keys: Vec<Vec<u8>>,
    /// The first free position for their deletions. They follow the versions of that revision.
    stale_at: Position,
}

impl Merge {
    /// Passes the steps to `send`, until that returns false.
    fn cut(
        mut self,
        file: &BackupFile,
        send: &mut dyn FnMut(Vec<u8>) -> bool,
    ) -> Result<(), SnapshotError> {
        let mut cutter = Cutter::default();
        let stopped = || SnapshotError::Usage("the load was stopped".to_owned());
        let mut push = |at, kv: KeyValue<'_>, is_deletion| {
            cutter
                .push(at, kv, is_deletion)
                .is_none_or(&mut *send)
                .then_some(())
                .ok_or_else(stopped)
        };
        versions::for_each(file, &ProgressBar::hidden(), |at, kv, is_deletion| {
            if self.stale_at.main < at.main {
                self.delete_stale(&mut push)?;
            } else {
                self.stale_at = self.stale_at.max(at.successor());
            }
            if self.written < at { push(at, kv, is_deletion) } else { Ok(()) }
        })?;
        self.delete_stale(&mut push)?;
        send(cutter.take()).then_some(()).ok_or_else(stopped)
    }

    fn delete_stale(
        &mut self,
        push: &mut impl FnMut(Position, KeyValue<'_>, bool) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        for key in std::mem::take(&mut self.stale_keys) {
            push(self.stale_at, KeyValue { key: &key, ..KeyValue::default() }, true)?;
            self.stale_at = self.stale_at.successor();
        }
        Ok(())
    }
}
