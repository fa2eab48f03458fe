//! Installs a received snapshot: copies its pages from a temporary *staging file* into the store's
//! file, and then opens the store.
//!
//! An install that replaces the Raft log makes four things durable, in this order: the staging
//! file, a WAL record that announces the install, the copied pages, and the meta page that points
//! to those pages. After a crash, the next start repeats the announced copy or finds it complete.
//!
//! Invariants:
//! - The store is opened only after the meta page is durable.
//! - During an install, nothing reads the store and no entry is applied.

use engine::engine::OpenError;
use engine::page::checkpoint::PageBytes;
use engine::page::meta::Meta;
use engine::snapshot::manifest::Manifest;
use engine::wal::record::Install as InstallRecord;
use raft::{ReadyNumber, Snapshot};
use serde_json::json;

use super::receive::Receiver;
use crate::effect::{Effect, Effects};
use crate::replica::state::context::Context;
use crate::wal::GroupWal;

/// A snapshot is copied at most this often before its corrupt pages are repaired one by one.
const COPIES_MAX: u32 = 2;

/// An install in progress.
#[derive(Debug)]
pub(crate) struct Install {
    target: Installed,
    stage: Stage,
    copies: u32,
}

/// The snapshot that an install puts in place.
#[derive(Debug)]
pub(crate) struct Installed {
    pub manifest: Box<Manifest>,
    pub snapshot: Snapshot,
    /// The log is intact and continues. Only the pages are replaced.
    pub keeps_log: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The record is durable when the Ready with this number is.
    Recording(ReadyNumber),
    /// The record is durable when the WAL is idle. Raft is not running, so there is no Ready.
    RecordingAtStart,
    Recorded,
    Copying,
    WritingMeta,
    /// Everything is durable, and the pages that opening the store reads are being fetched.
    Opening,
}

impl Install {
    pub fn on_persisted(&mut self, number: ReadyNumber) {
        if let Stage::Recording(awaited) = self.stage
            && awaited <= number
        {
            self.stage = Stage::Recorded;
        }
    }

    /// Begins the copy once the record is durable.
    #[cold]
    #[inline(never)]
    pub fn run(&mut self, wal: &GroupWal<'_>, fx: &mut Effects) {
        if self.stage == Stage::Recorded || (self.stage == Stage::RecordingAtStart && wal.is_idle())
        {
            self.stage = Stage::Copying;
            self.copies += 1;
            let manifest = &self.target.manifest;
            let checkpoint_pages = Some(manifest.meta().page_count);
            fx.push(Effect::PagesInstall { runs: manifest.runs.clone(), checkpoint_pages });
        }
    }

    /// The pages are durable in the page file. Writes the meta page that points to them.
    pub fn on_copied(&mut self, fx: &mut Effects) {
        assert!(self.stage == Stage::Copying);
        self.stage = Stage::WritingMeta;
        let manifest = &self.target.manifest;
        let (meta, bytes) = (manifest.meta(), PageBytes::copy_from_slice(&manifest.meta_page));
        fx.push(Effect::MetaWrite { interval: meta.interval, slot: meta.slot(), bytes });
    }

    /// The meta page of `interval` is durable.
    pub fn on_meta_synced(&mut self, interval: u64) {
        let meta = self.target.manifest.meta();
        assert!(self.stage == Stage::WritingMeta && meta.interval == interval);
        assert!(meta.applied_index == self.target.manifest.last.index);
        self.stage = Stage::Opening;
    }

    /// The meta page, once it is durable.
    pub fn durable_meta(&self) -> Option<Meta> {
        (self.stage == Stage::Opening).then(|| self.target.manifest.meta())
    }

    pub fn may_copy_again(&self) -> bool {
        self.copies < COPIES_MAX
    }

    /// The copied store cannot be opened. Returns false if another copy cannot help.
    pub fn copy_again(&mut self, error: &OpenError, fx: &mut Effects) -> bool {
        self.stage = Stage::Recorded;
        if matches!(error, OpenError::State) {
            let reason = format!(
                "the installed snapshot is from a newer release; upgrade this member: {error}"
            );
            fx.push(Effect::Fail { reason });
            return false;
        }
        let message = "the installed snapshot cannot be opened; copying it again. Check this disk";
        fx.warn(message, vec![("error", json!(error.to_string()))]);
        true
    }

    pub fn finish(self) -> Installed {
        self.target
    }
}

fn begin(cx: &mut Context, target: Installed, stage: Stage) {
    assert!(!cx.repair.is_writing_pages(), "no snapshot is fetched while a repair is written");
    cx.store.begin_install(Box::new(Install { target, stage, copies: 0 }));
}

/// Installs the snapshot with which Raft has replaced its log. Returns the record for the WAL.
pub(crate) fn begin_replacing_log(
    cx: &mut Context,
    receiver: &mut Receiver,
    snapshot: &Snapshot,
    number: ReadyNumber,
) -> InstallRecord {
    let (manifest, _) = receiver.take_staged();
    assert!(snapshot.last.index.0 == manifest.last.index);
    let record = manifest.install();
    // The snapshot contains what was committed and not applied.
    cx.apply.discard_all();
    begin(
        cx,
        Installed { manifest, snapshot: snapshot.clone(), keeps_log: false },
        Stage::Recording(number),
    );
    record
}

/// Installs a snapshot that the log contains, to replace pages that cannot be repaired.
///
/// The WAL gets no record, because that would end the log at the snapshot. After a crash in the
/// middle the store is corrupt, as it is now, and is replaced again.
pub(crate) fn begin_keeping_log(cx: &mut Context, receiver: &mut Receiver, wal: &GroupWal<'_>) {
    // A meta page must not be ahead of the durable log.
    if receiver.staged().is_some_and(|staged| wal.is_synced_to(staged.last.index)) {
        let (manifest, snapshot) = receiver.take_staged();
        begin(cx, Installed { manifest, snapshot, keeps_log: true }, Stage::Recorded);
        cx.disk.report(&mut cx.raft, true);
    }
}

/// Installs the snapshot from which a start continues.
pub(crate) fn begin_at_start(cx: &mut Context, manifest: Box<Manifest>, snapshot: Snapshot) {
    begin(cx, Installed { manifest, snapshot, keeps_log: false }, Stage::RecordingAtStart);
    cx.step.run_again();
}
