//! Proposes a standby's steps, one at a time, and cuts the source's changes into steps.
//!
//! Invariant: a writer's steps are numbered from the state in which it was created. After a step of any
//! other writer, all of its steps are refused. What it reads from the source after its creation
//! therefore never overwrites something newer.

use api::status::STANDBY_STEP_OUTDATED;
use api::{Command, KeyValue, ProposalId};
use bytes::Bytes;
use engine::command::import::{RECORDS_MAX, Record};
use engine::command::standby::{self, HistoryMark, Step};
use engine::engine::Standby;
use engine::mvcc::version::Position;
use shard::call::{Call, ProposalClass, StandbyState};
use tonic::Status;

use super::quota::Quota;
use super::{Context, is};
use crate::remote::source::{Revision, Source};

/// The size of keys and values at which a step is cut. A larger change is a step of its own.
const STEP_SIZE_BYTES: usize = 256 << 10;

pub(super) struct Writer<'a> {
    cx: &'a Context,
    /// Without it, no step counts toward the quota.
    quota: Option<Quota>,
    /// The state after the last step.
    pub state: StandbyState,
}

impl Writer<'_> {
    pub async fn new(cx: &Context) -> Result<Writer<'_>, Status> {
        Ok(Writer { cx, quota: None, state: cx.local.current_state().await? })
    }

    /// A writer of the changes of `source`. The connection is used once more after the writer was
    /// created, so a barrier that follows the end of the source's process outdates the writer.
    pub async fn copying<'a>(cx: &'a Context, source: &Source) -> Result<Writer<'a>, Status> {
        let writer = Writer { quota: Some(Quota::new(source.clone())), ..Writer::new(cx).await? };
        source.head().await.map(|_| writer)
    }

    pub fn standby(&self) -> Standby {
        self.state.standby.unwrap_or_default()
    }

    pub async fn write(&mut self, step: &Step<'_>) -> Result<(), Status> {
        self.write_encoded(step.encode(0)).await
    }

    pub async fn write_all(&mut self, steps: &[Step<'_>]) -> Result<(), Status> {
        for step in steps {
            self.write(step).await?;
        }
        Ok(())
    }

    /// Outdates all other writers.
    pub async fn write_barrier(mut self) -> Result<(), Status> {
        let written = self.write(&Step::Barrier).await;
        written
            .or_else(|error| if is(&error, &STANDBY_STEP_OUTDATED) { Ok(()) } else { Err(error) })
    }

    /// Proposes a step that was encoded with any sequence number, and waits until it is applied.
    pub async fn write_encoded(&mut self, mut step: Vec<u8>) -> Result<(), Status> {
        let sequence = self.standby().sequence;
        standby::set_sequence(&mut step, sequence);
        let (mut class, cost_bytes) = (ProposalClass::Other, step.len() as u64);
        if let Some(quota) = self.quota.as_mut().filter(|_| standby::takes_space(&step))
            && quota.is_exceeded(&self.state, cost_bytes, &self.cx.logger).await?
        {
            class = ProposalClass::Write { cost_bytes };
        }
        let mut entry = Vec::new();
        engine::command::encode(
            &Command::Standby { step: &step },
            ProposalId::default(),
            &mut entry,
        );
        self.cx.local.call(Call::Propose { command: Bytes::from(entry).into(), class }).await?;
        self.state = self.cx.local.state().await?;
        // The state may already include another writer's step.
        self.state.standby.iter_mut().for_each(|standby| standby.sequence = sequence + 1);
        Ok(())
    }

    /// Records that the changes from `revision` on have this history ID, unless that is known.
    pub async fn mark(&mut self, id: Option<u64>, revision: i64) -> Result<(), Status> {
        match self.standby().mark.id == id {
            true => Ok(()),
            false => self.write(&Step::Mark(HistoryMark { id, revision })).await,
        }
    }

    /// Writes and publishes the revisions that follow the standby's.
    pub async fn write_revisions(&mut self, revisions: &[Revision]) -> Result<(), Status> {
        for span in revisions.chunk_by(|one, other| one.history_id == other.history_id) {
            self.mark(span[0].history_id, span[0].number).await?;
            self.write_changes(span).await?;
        }
        Ok(())
    }

    /// Only a revision that is larger than a step is split, because a standby that has a part of one
    /// cannot be promoted by force.
    async fn write_changes(&mut self, revisions: &[Revision]) -> Result<(), Status> {
        let (mut cutter, written) = (Cutter::default(), self.standby().last);
        for Revision { number, offset, changes, has_more, .. } in revisions {
            let size_bytes = changes.iter().map(|it| it.kv.key.len() + it.kv.value.len()).sum();
            if !cutter.can_take(changes.len(), size_bytes) {
                self.write_encoded(cutter.take()).await?;
            }
            for (sub, change) in (*offset as u32..).zip(changes) {
                let (at, kv) = (Position { main: *number, sub }, KeyValue::from(&change.kv));
                if written < at
                    && let Some(step) = cutter.push(at, kv, change.is_deletion)
                {
                    self.write_encoded(step).await?;
                }
            }
            if !has_more {
                cutter.complete = *number;
            }
        }
        self.write_encoded(cutter.take()).await
    }

    /// Compacts at the source's compact revision, unless the standby has done so or is not there yet.
    pub async fn compact(&mut self, revision: i64) -> Result<(), Status> {
        match self.state.compact_revision.max(0) < revision && revision <= self.state.revision {
            true => self.write(&Step::Compact { revision }).await,
            false => Ok(()),
        }
    }
}

/// Collects changes into steps of a bounded size.
#[derive(Default)]
pub(super) struct Cutter {
    /// The revision whose changes have all been pushed and which the next step publishes, or 0.
    pub complete: i64,
    records: Vec<u8>,
    count: usize,
    /// The size of the records' keys and values.
    size_bytes: usize,
}

impl Cutter {
    /// Whether the step is empty, or can take `count` more changes of this total size.
    fn can_take(&self, count: usize, size_bytes: usize) -> bool {
        self.count == 0
            || (self.count + count <= RECORDS_MAX
                && self.size_bytes + size_bytes <= STEP_SIZE_BYTES)
    }

    /// Adds a change. Returns the step before it, if that is full.
    pub fn push(&mut self, at: Position, kv: KeyValue<'_>, is_deletion: bool) -> Option<Vec<u8>> {
        let size_bytes = kv.key.len() + kv.value.len();
        let full = (!self.can_take(1, size_bytes)).then(|| self.take());
        match is_deletion {
            true => Record::Deletion { at, key: kv.key }.encode(&mut self.records),
            false => Record::Put { at, kv }.encode(&mut self.records),
        }
        self.count += 1;
        self.size_bytes += size_bytes;
        full
    }

    /// Returns the step with the changes so far.
    pub fn take(&mut self) -> Vec<u8> {
        let Cutter { complete, records, .. } = std::mem::take(self);
        // A step's records are at its end.
        [Step::Changes { records: Vec::new(), complete }.encode(0), records].concat()
    }
}
