//! Exports the store's newest revision as an etcd backup file. The export is incremental: each call
//! does a bounded amount of work and returns at most one piece of the file. The caller appends
//! the SHA-256 of all pieces.
//!
//! The file holds what etcd would hold after a compaction at that revision. The file's first pages
//! refer to its last page, so its size must be known before it is written. The export therefore
//! makes two passes over the versions: one to measure the file, which needs only the sizes of the
//! records, and one to write it. They share one scan of the keys, unless the spill file fails.
//!
//! Invariants:
//! - Both passes see the same key versions.
//! - After a call has failed on a page, the next one resumes where it stopped.
//! - A compaction does not change the file. The export ends with an error once the removal of the
//!   compacted versions has reached its revision.

use api::{Event, EventType, KeyValue, Reject};
use engine::auth::Auth;
use engine::engine::{Engine, Step};
use engine::lease::Lease;
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::ahead::EventsAhead;
use engine::mvcc::read::history::{EventSink, HistoryProgress, SinkState};
use engine::mvcc::read::spill::SpillPort;
use engine::mvcc::read::versions_read::VersionsRead;
use engine::mvcc::version::Position;
use engine::page::map::PageError;

use super::record::{self, RevisionKey};
use super::{Plan, Writer, users};

/// The next part of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Bytes of the file.
    pub bytes: Vec<u8>,
    /// Bytes of the file that follow, not counting the checksum.
    pub remaining_bytes: u64,
}

/// A backup in progress.
#[derive(Debug)]
pub struct Export {
    metadata: Metadata,
    /// The older versions, for the first pass and for the second.
    versions: VersionsRead,
    /// Set once this pass has written the older versions.
    events: Option<EventsRead>,
    /// `None` after the last piece.
    output: Option<Output>,
    sent_bytes: u64,
}

/// Everything in the backup except the key versions. Captured once for both passes.
#[derive(Debug)]
struct Metadata {
    leases: Vec<Lease>,
    auth: Auth,
    applied_index: u64,
    applied_term: u64,
    /// Whether the store has kept the events of the revision.
    has_events: bool,
}

/// The output of one pass.
#[derive(Debug)]
struct Output {
    writer: Writer,
    /// What the first pass measured; `None` during that pass, whose bytes are discarded.
    plan: Option<Plan>,
    bytes: Vec<u8>,
    /// Whether a record of the backup's own revision was written.
    has_newest: bool,
    /// Buffer for one encoded record.
    value: Vec<u8>,
}

/// Progress through the events of the backup's revision.
#[derive(Debug)]
struct EventsRead {
    /// Where the next scan of history starts.
    from: Position,
    /// Number of events before `from`.
    scanned: i64,
    /// Number of events written. Exceeds `scanned` after a scan that failed on a page.
    written: i64,
    ahead: EventsAhead,
}

impl Export {
    /// Starts a backup of what `engine` has applied.
    ///
    /// # Errors
    /// A page with leases cannot be read.
    pub fn new(engine: &Engine) -> Result<Export, PageError> {
        Export::with_window(engine, WINDOW_SIZE_BYTES)
    }

    /// As [`Export::new`], with this much memory for putting the keys in the order of their
    /// revisions.
    pub fn with_window(engine: &Engine, window_size_bytes: usize) -> Result<Export, PageError> {
        let metadata = Metadata {
            leases: engine.leases()?,
            auth: engine.auth().clone(),
            applied_index: engine.applied_index(),
            applied_term: engine.applied_term(),
            has_events: engine.first_event_revision() <= engine.revision(),
        };
        Ok(Export {
            metadata,
            versions: engine.versions_start(window_size_bytes),
            events: None,
            output: Some(Output::new(None)),
            sent_bytes: 0,
        })
    }

    /// The exchange with the export's spill file. Unless it is opened, each pass scans the keys once
    /// per window.
    pub fn spill(&mut self) -> &mut SpillPort {
        self.versions.spill()
    }

    /// Whether the last piece was returned.
    pub fn is_finished(&self) -> bool {
        self.output.is_none()
    }

    /// Bytes of the window.
    pub fn window_size_bytes(&self) -> usize {
        self.versions.window_size_bytes()
    }

    /// The memory of the window, of the piece in progress, and of the copies of the leases and accounts.
    pub fn size_bytes(&self) -> usize {
        let Metadata { leases, auth, .. } = &self.metadata;
        let output = self.output.iter().map(|it| it.bytes.capacity() + it.value.capacity());
        self.window_size_bytes()
            + leases.capacity() * size_of::<Lease>()
            + auth.size_bytes()
            + output.sum::<usize>()
    }

    /// A number that changes when the export advances.
    pub fn place(&self) -> u64 {
        let events = self.events.as_ref().map_or(0, |events| events.scanned as u64 + 1);
        self.versions.place() ^ events << 32
    }

    /// Works on the next piece; `None` if the budget ends first, or the spill file has a job.
    ///
    /// # Errors
    /// Outer: a page cannot be read yet. Inner: the revision was compacted and removed.
    pub fn step(
        &mut self,
        engine: &Engine,
        budget: &mut WorkBudget,
    ) -> Result<Result<Option<Piece>, Reject>, PageError> {
        loop {
            let is_pass_over = match self.write_keys(engine, budget)? {
                Ok(is_done) => is_done,
                Err(reject) => return Ok(Err(reject)),
            };
            if is_pass_over && let Some(piece) = self.end_pass() {
                return Ok(Ok(Some(piece)));
            }
            let output = self.output.as_mut().expect("the last piece was not returned");
            if let Some(plan) = output.plan.filter(|_| output.state() == SinkState::Full) {
                let next = Vec::with_capacity(PIECE_SIZE_BYTES + PIECE_SIZE_BYTES / 8);
                let bytes = std::mem::replace(&mut output.bytes, next);
                return Ok(Ok(Some(self.piece(plan, bytes))));
            }
            if budget.is_spent() || self.spill().is_waiting() {
                return Ok(Ok(None));
            }
        }
    }

    /// Continues writing the key bucket. Returns true when it is complete.
    ///
    /// The bucket holds the older key versions that are still current, then every put and deletion
    /// of the backup's revision. Deletions are included because a watch may start at that revision.
    /// If the revision has no put or deletion, a deletion without a key is written instead, because
    /// etcd's tools read the store's revision from the last record. If the store has dropped the revision's
    /// events, its puts come from the versions, and its deletions are missing.
    fn write_keys(
        &mut self,
        engine: &Engine,
        budget: &mut WorkBudget,
    ) -> Result<Result<bool, Reject>, PageError> {
        let (revision, has_events) = (self.versions.revision(), self.metadata.has_events);
        let output = self.output.as_mut().expect("a finished export is not stepped");
        let Some(events) = &mut self.events else {
            let key_of = |at: Position| RevisionKey { main: at.main, sub: at.sub.into() }.encode();
            let (versions, size_of) = (&mut self.versions, record::key_value_size_bytes);
            let step = match output.plan {
                None => engine.sizes_step(versions, budget, size_of, &mut |at, size_bytes| {
                    if at.main < revision || !has_events {
                        output.has_newest = at.main == revision;
                        output.measure(&key_of(at), size_bytes);
                    }
                })?,
                Some(_) => engine.versions_step(versions, budget, &mut |at, kv| {
                    if at.main < revision || !has_events {
                        output.has_newest = at.main == revision;
                        output.put(&key_of(at), &kv);
                    }
                    output.state()
                })?,
            };
            if step == Ok(Step::Done(())) {
                let (from, ahead) = (Position::first_of(revision), EventsAhead::default());
                self.events = Some(EventsRead { from, scanned: 0, written: 0, ahead });
            }
            return Ok(step.map(|step| step == Step::Done(()) && !has_events));
        };
        let next = RevisionKey { main: revision, sub: events.scanned };
        let mut sink = EventWriter { output, next, written: &mut events.written };
        let pager = engine.store().pager();
        let progress = pager.scanning(|| engine.revision_events(events.from, budget, &mut sink));
        if let Ok(Ok(HistoryProgress::More { next })) = progress {
            (events.from, events.scanned) = (next, sink.next.sub);
        }
        if progress != Ok(Ok(HistoryProgress::Done)) && pager.may_miss() {
            engine.read_events_ahead(&mut events.ahead, events.from, revision, &|_| true);
        }
        let progress = progress?;
        Ok(progress.map(|progress| progress == HistoryProgress::Done))
    }

    /// Writes the other buckets. Starts the second pass, or returns the last piece after it.
    fn end_pass(&mut self) -> Option<Piece> {
        let Output { mut writer, plan, mut bytes, has_newest, .. } =
            self.output.take().expect("a pass is in progress");
        let newest = RevisionKey { main: self.versions.revision(), sub: 0 };
        if self.events.take().expect("a pass ends with the events").written == 0 && !has_newest {
            writer.put(&newest.encode_deletion(), &[], &mut bytes);
        }
        writer.end_bucket(record::KEYS, &mut bytes);
        self.metadata.write(newest, &mut writer, &mut bytes);
        let measured = writer.finish(&mut bytes);
        if plan.is_none() {
            self.output = Some(Output::new(Some(measured)));
        }
        plan.map(|plan| self.piece(plan, bytes))
    }

    fn piece(&mut self, plan: Plan, bytes: Vec<u8>) -> Piece {
        self.sent_bytes += bytes.len() as u64;
        assert!(self.sent_bytes <= plan.size_bytes());
        assert!(!self.is_finished() || self.sent_bytes == plan.size_bytes());
        Piece { bytes, remaining_bytes: plan.size_bytes() - self.sent_bytes }
    }
}

impl Metadata {
    fn write(&self, compacted: RevisionKey, writer: &mut Writer, bytes: &mut Vec<u8>) {
        for lease in &self.leases {
            let (key, value) = record::encode_lease(lease.id, lease.ttl_s);
            writer.put(&key, &value, bytes);
        }
        writer.end_bucket(record::LEASES, bytes);
        let compacted = compacted.encode();
        let deletions: (&[u8], &[u8]) = match self.has_events {
            true => (record::KEEPS_DELETIONS, &[1]),
            false => (record::LACKS_DELETIONS, &compacted),
        };
        let meta: [(&[u8], &[u8]); 6] = [
            (record::APPLIED_INDEX, &self.applied_index.to_be_bytes()),
            deletions,
            (record::COMPACTED, &compacted),
            (record::COMPACTING, &compacted),
            (record::STORAGE_VERSION, SCHEMA_VERSION),
            (record::APPLIED_TERM, &self.applied_term.to_be_bytes()),
        ];
        assert!(meta.is_sorted_by_key(|(key, _)| *key));
        meta.iter().for_each(|(key, value)| writer.put(key, value, bytes));
        writer.end_bucket(record::META, bytes);
        for name in record::OTHERS {
            for (key, value) in users::entries_of(name, &self.auth) {
                writer.put(&key, &value, bytes);
            }
            writer.end_bucket(name, bytes);
        }
    }
}

impl Output {
    fn new(plan: Option<Plan>) -> Output {
        let mut bytes = Vec::new();
        Output {
            writer: Writer::new(plan, &mut bytes),
            plan,
            bytes,
            has_newest: false,
            value: Vec::new(),
        }
    }

    fn put(&mut self, key: &[u8], kv: &KeyValue<'_>) {
        self.value.clear();
        record::encode_key_value(&mut self.value, kv);
        self.writer.put(key, &self.value, &mut self.bytes);
        if self.plan.is_none() {
            self.bytes.clear();
        }
    }

    /// In the first pass, counts a record of this size.
    fn measure(&mut self, key: &[u8], size_bytes: u32) {
        self.writer.measure(key, size_bytes as usize, &mut self.bytes);
        self.bytes.clear();
    }

    fn state(&self) -> SinkState {
        if self.bytes.len() < PIECE_SIZE_BYTES { SinkState::Ready } else { SinkState::Full }
    }
}

/// Writes the events of one scan, except those that an interrupted scan already wrote.
struct EventWriter<'a> {
    output: &'a mut Output,
    next: RevisionKey,
    written: &'a mut i64,
}

impl EventSink for EventWriter<'_> {
    fn wants_prev_kv(&self, _key: &[u8]) -> bool {
        false
    }

    fn on_event(&mut self, event: Event<'_>) -> SinkState {
        if self.next.sub == *self.written {
            match event.event_type {
                EventType::Put => self.output.put(&self.next.encode(), &event.kv),
                EventType::Delete => {
                    let tombstone = KeyValue { key: event.kv.key, ..KeyValue::default() };
                    self.output.put(&self.next.encode_deletion(), &tombstone);
                }
            }
            *self.written += 1;
        }
        self.next.sub += 1;
        self.output.state()
    }
}

/// The storage schema that a backup declares. etcd refuses a schema that is newer than itself, and
/// upgrades an older one. 3.6 is the first schema with this record, and etcd 3.5 ignores it.
const SCHEMA_VERSION: &[u8] = b"3.6.0";
/// The default size of the window.
const WINDOW_SIZE_BYTES: usize = 64 << 20;
/// Usual size of a piece; a large value makes it larger.
const PIECE_SIZE_BYTES: usize = 256 << 10;

#[cfg(test)]
#[path = "spill_test.rs"]
mod spill_tests;
#[cfg(test)]
#[path = "export_test.rs"]
mod tests;
