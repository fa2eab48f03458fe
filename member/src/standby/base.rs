//! Loads a snapshot of the source into a standby: its first one, or one that replaces revisions which
//! the source has compacted.
//!
//! A later snapshot is compared with the store (`overlap.rs`), and merged into it. The versions that the
//! standby has are skipped. Stale keys are deleted at a revision that the standby compacts too.
//! An interrupted load continues in the same way, from any newer snapshot.
//!
//! Invariant: the snapshot is published last, after its leases and users.

use std::sync::Arc;

use api::KeyValue;
use engine::command::standby::{HistoryMark, Mismatch, Step};
use engine::mvcc::version::Position;
use indicatif::ProgressBar;
use serde_json::json;
use tokio::sync::mpsc;
use tonic::Status;

use super::overlap::{Overlap, Sides};
use super::snapshot::{self, blocking};
use super::writer::{Cutter, Writer};
use super::{Context, leases, mismatch, proof};
use crate::remote::source::{Source, Verdict};
use crate::restore::contents::Contents;
use crate::restore::file::BackupFile;
use crate::restore::{SnapshotError, versions};

/// The steps that are read ahead of the one in flight.
const QUEUED_STEPS_MAX: usize = 2;

pub(super) async fn load(
    cx: &Context,
    writer: &mut Writer<'_>,
    source: &Source,
) -> Result<(), Status> {
    let verdict = proof::judge(cx, &writer.state, source).await?;
    let endpoint = ("source", json!(source.endpoint().to_string()));
    cx.logger
        .info("the standby is loading a snapshot of its source", std::slice::from_ref(&endpoint));
    let file = Arc::new(snapshot::download(cx, source).await?);
    let reader = Arc::clone(&file);
    let contents = blocking(move || Contents::read(&reader)).await?;
    let (revision, compact_revision) = (contents.revision, contents.compact_revision);
    let (standby, published) = (writer.standby(), writer.state.revision);
    // An interrupted load cannot continue from a snapshot that is compacted less far. A lagging member
    // may send one, and is asked again below. If the source can still read before that compaction, a
    // restore has undone it. That is no proof by itself: corestone's snapshots count as compacted at
    // their own revision, whatever the source keeps.
    if let Some(compacted) = standby.loading
        && compact_revision.max(1) < compacted
        && compacted <= revision
        && !source.is_compacted(compacted - 1).await?
    {
        return Err(mismatch::stop(cx, Mismatch::Behind).await);
    }
    if revision < standby.last.main.max(published) || Some(compact_revision) < standby.loading {
        let message = "the source's member sent a snapshot that is older than the standby's data";
        return Err(Status::unavailable(message));
    }
    // A watch of the standby from that revision would miss its deletions unnoticed.
    if contents.has_dropped_events {
        let message = "the source was full and has dropped the events of its newest revision; the \
                       standby can load a snapshot after the source's next write";
        return Err(Status::failed_precondition(message));
    }
    let (accounts, accounts_version) = snapshot::accounts_step(cx, &file)?;
    let written = standby.last.max(Position::last_of(published));
    let is_bumped = contents.bumped_to.is_some_and(|bumped_to| written.main < bumped_to);
    let is_restored = standby.has_base && (verdict == Verdict::Replaced || is_bumped);
    let sides = Sides { published, written, compact_revision, is_restored };
    let is_empty = !standby.has_base && standby.last == Position::default();
    let merge = Merge {
        written,
        stale_keys: if is_empty {
            Vec::new()
        } else {
            stale_keys(cx, writer, &file, sides).await?
        },
        stale_at: Position::first_of((compact_revision - 1).max(published + 1))
            .max(standby.last.successor()),
    };
    if !merge.stale_keys.is_empty() && compact_revision < merge.stale_at.main {
        return Err(mismatch::stop(cx, Mismatch::Keys).await);
    }

    let (source_id, id) =
        (source.head().await?.cluster_id, source.history().await?.id_at(revision));
    writer.write(&Step::Load { source_id, compact_revision }).await?;
    writer.write(&Step::Mark(HistoryMark { id, revision })).await?;
    let (queue, mut steps) = mpsc::channel(QUEUED_STEPS_MAX);
    let read = blocking(move || merge.cut(&file, &mut |step| queue.blocking_send(step).is_ok()));
    let write = async {
        while let Some(step) = steps.recv().await {
            writer.write_encoded(step).await?;
        }
        Ok(())
    };
    tokio::try_join!(read, write)?;
    leases::load(&cx.local, writer, contents.leases.iter().copied().collect()).await?;
    if accounts_version != standby.accounts {
        writer.write_encoded(accounts).await?;
    }
    writer.write(&Step::Changes { records: Vec::new(), complete: revision }).await?;
    cx.logger
        .info("the standby has loaded the snapshot", &[endpoint, ("revision", json!(revision))]);
    cx.link.trust(source).await
}

/// Compares the standby's keys with the snapshot, and stops the standby if they are of two histories.
async fn stale_keys(
    cx: &Context,
    writer: &mut Writer<'_>,
    file: &Arc<BackupFile>,
    sides: Sides,
) -> Result<Vec<Vec<u8>>, Status> {
    let (file, mut overlap) = (Arc::clone(file), Overlap::new(sides));
    let read = blocking(move || {
        versions::for_each(&file, &ProgressBar::hidden(), |at, kv, is_deletion| {
            overlap.on_version(at, kv, is_deletion);
            Ok(())
        })?;
        Ok(overlap)
    });
    let mut overlap = read.await?;
    cx.local.for_each_key(|key, own| overlap.on_own_key(key, own)).await?;
    // The keys were listed in pieces. This fails if a new leader has changed them meanwhile.
    writer.write(&Step::End { ids: Vec::new() }).await?;
    match overlap.finish() {
        Ok(stale_keys) => Ok(stale_keys),
        Err(found) => Err(mismatch::stop(cx, found).await),
    }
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
