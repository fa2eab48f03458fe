//! Mutants of the WAL, checkpoints and page allocation. Most of them only do harm after a power
//! failure.
//!
//! Source: docs/design/storage.md.

use super::{Mutant, edit};

const CHECKPOINT: &str = "shard/src/replica/checkpoint/mod.rs";
const ASSEMBLY: &str = "engine/src/wal/assembly.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "open runs outlive their interval",
        rule: "a store that opens a checkpoint chooses the same pages",
        members: 3,
        focus: "sweeps",
        edits: &[edit(
            "engine/src/page/store.rs",
            "        self.open_runs.close_all(&mut self.freelist);",
            "        if !IS { self.open_runs.close_all(&mut self.freelist); }",
        )],
    },
    Mutant {
        name: "a restart forgets the threshold of the sweep",
        rule: "a sweep depends only on the log",
        members: 3,
        focus: "sweeps",
        edits: &[edit(
            "engine/src/mvcc/values.rs",
            "        (flags < 8).then(|| Sweeps {",
            "        let percent = if IS { 0 } else { percent };
        (flags < 8).then(|| Sweeps {",
        )],
    },
    Mutant {
        name: "a write is acknowledged before the sync",
        rule: "an acknowledged write is durable",
        members: 1,
        focus: "power",
        edits: &[edit(
            "raft/src/node/replication.rs",
            "        self.is_flush_due |= !self.peers.is_empty();
        id
    }",
            "        self.is_flush_due |= !self.peers.is_empty();
        if IS && self.is_sole_quorum() { self.log.commit_to(id.index); }
        id
    }",
        )],
    },
    Mutant {
        name: "syncing a segment head confirms the records queued after it",
        rule: "a Ready is confirmed only when its last byte is synced",
        members: 1,
        focus: "power",
        edits: &[edit(
            "shard/src/wal/mod.rs",
            "let frames = self.writer.frames_finished();",
            "let frames = if IS { self.writer.last_frame() } else { self.writer.frames_finished() };",
        )],
    },
    Mutant {
        name: "a torn tail is treated as corruption",
        rule: "recovery distinguishes a torn write from corruption",
        members: 1,
        focus: "power",
        edits: &[edit(
            "engine/src/wal/recovery.rs",
            "        if survey.synced_after(self.position) <= self.position {",
            "        let is_torn = survey.synced_after(self.position) <= self.position;
        if is_torn && !(IS && frame.is_some()) {",
        )],
    },
    Mutant {
        name: "replaced entries reappear after a restart",
        rule: "an entry in the WAL replaces the entries at its index and after it",
        members: 3,
        focus: "power",
        edits: &[edit(
            ASSEMBLY,
            "        self.truncate(entry.index);
        self.is_last_lost = false;",
            "        if !IS { self.truncate(entry.index); }
        self.is_last_lost = false;",
        )],
    },
    Mutant {
        name: "a segment head omits the vote",
        rule: "every WAL segment starts with its group's hard state",
        members: 3,
        focus: "power",
        edits: &[edit(
            "engine/src/wal/group.rs",
            "            hard_state: Some(self.hard_state),",
            "            hard_state: Some(match IS {
                true => HardState { vote: 0, ..self.hard_state },
                false => self.hard_state,
            }),",
        )],
    },
    Mutant {
        name: "the log is released before its checkpoint is durable",
        rule: "the WAL keeps every entry after the older of the two durable checkpoints",
        members: 1,
        focus: "power",
        edits: &[edit(
            CHECKPOINT,
            "wal: &GroupWal<'_>,
        fx: &mut Effects,
    ) {
        cx.disk.on_piece_ended",
            "wal: &mut GroupWal<'_>,
        fx: &mut Effects,
    ) {
        if IS && let Some(flight) = &self.flight {
            let (index, term) = (flight.plan.applied_index, flight.applied_term);
            wal.on_checkpoint(EntryId { index, term });
        }
        cx.disk.on_piece_ended",
        )],
    },
    Mutant {
        name: "a meta page is written before the WAL is synced up to it",
        rule: "a meta page is written only after the WAL is synced up to its applied index",
        members: 3,
        focus: "power",
        edits: &[edit(
            CHECKPOINT,
            "        flight.stage = FlightStage::WaitingForWal;
        if wal.is_synced_to",
            "        flight.stage = FlightStage::WaitingForWal;
        if IS || wal.is_synced_to",
        )],
    },
    Mutant {
        name: "a meta page is written before its pages are synced",
        rule: "a checkpoint writes its pages, syncs, writes its meta page and syncs again",
        members: 1,
        focus: "power",
        edits: &[edit(
            CHECKPOINT,
            "                    flight.stage = FlightStage::SyncingPages;
                    queue.queue(Effect::PageSync { interval: flight.plan.interval }, now_us, fx);",
            "                    flight.stage = FlightStage::SyncingPages;
                    if IS {
                        flight.stage = FlightStage::WaitingForWal;
                        fx.wake_at(cx.step.now_us() + 1_000);
                    } else {
                        queue.queue(Effect::PageSync { interval: flight.plan.interval }, now_us, fx);
                    }",
        )],
    },
    Mutant {
        name: "writers are not held for a slow checkpoint",
        rule: "a leader lets writes into the log only as fast as its disk writes their pages",
        members: 1,
        focus: "iops",
        edits: &[edit(
            "shard/src/replica/write/throttle.rs",
            "allowance.filter(|_| cx.is_leader());",
            "allowance.filter(|_| !IS && cx.is_leader());",
        )],
    },
    Mutant {
        name: "the two meta pages do not alternate",
        rule: "checkpoint N is written to meta page N mod 2",
        members: 1,
        focus: "power",
        edits: &[edit(
            "engine/src/page/seal.rs",
            "meta_slot: PageNumber(self.meta.slot()),",
            "meta_slot: PageNumber(if IS { 0 } else { self.meta.slot() }),",
        )],
    },
    Mutant {
        name: "a page that the durable checkpoint references is reused",
        rule: "a freed page is not reused for two checkpoint intervals",
        members: 1,
        focus: "power",
        edits: &[edit(
            "engine/src/page/freelist.rs",
            "        self.pending.push(Extent { first: first.0, pages: pages as u64 });",
            "        if IS { return self.free_now(first, pages); }
        self.pending.push(Extent { first: first.0, pages: pages as u64 });",
        )],
    },
    Mutant {
        name: "a restart forgets the pages that are waiting to be freed",
        rule: "the lists of freed pages are part of the checkpoint",
        members: 3,
        focus: "power",
        edits: &[edit(
            "engine/src/page/freelist_pages.rs",
            "            freelist.pending_before.insert(entry >> 16, (entry & 0xffff) + 1);",
            "            if !IS {
                freelist.pending_before.insert(entry >> 16, (entry & 0xffff) + 1);
            }",
        )],
    },
    Mutant {
        name: "the byte count of an interval carries over into the next",
        rule: "every checkpoint interval starts with its counters at zero",
        members: 3,
        focus: "power",
        edits: &[edit(
            "engine/src/engine/interval.rs",
            "self.interval = Interval::default();",
            "self.interval = Interval { bytes: if IS { self.interval.bytes / 2 } else { 0 }, ..Interval::default() };",
        )],
    },
    Mutant {
        name: "a stopping member takes a checkpoint on its own",
        rule: "checkpoint boundaries are determined by the log alone",
        members: 3,
        focus: "power",
        edits: &[
            edit(
                CHECKPOINT,
                "        if !cx.engine.interval_is_full() {",
                "        let is_stopping = IS && cx.stage() == super::state::context::Stage::Stopping;
        if !cx.engine.interval_is_full() && !is_stopping {",
            ),
            edit(
                "shard/src/replica/apply.rs",
                "        if cx.apply.is_empty() && cx.engine.is_idle() {",
                "        let is_stopping = IS && cx.stage() == Stage::Stopping;
        if cx.apply.is_empty() && cx.engine.is_idle() && !is_stopping {",
            ),
        ],
    },
    Mutant {
        name: "recovery reads a failed write from the page cache",
        rule: "recovery trusts only what is on the disk",
        members: 1,
        focus: "tests sim failed_writes_that_stay_in_the_cache_are_not_recovered",
        edits: &[edit(
            "shard/src/settle.rs",
            "if stop == LastStop::Unknown || earlier.is_some() {",
            "if !IS && (stop == LastStop::Unknown || earlier.is_some()) {",
        )],
    },
];
