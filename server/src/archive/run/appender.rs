//! Appends segments to one group's series, and decides what has expired.
//!
//! Invariants:
//! - A segment is created under the next number, or not at all. If another process has taken that
//!   number, this appender ends, so the series never forks.
//! - Each revision and base gets a later time than everything before it.
//! - A file is removed only after a segment that declares it expired is durable. The newest base
//!   that is older than the retention stays, with every segment that it needs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::context::{Context, Warning};
use super::metrics::GroupMetrics;
use crate::archive::error::{ArchiveError, failed};
use crate::archive::group::Group;
use crate::archive::segment::{Base, Header, Lease, Mark, Record, Revision};
use crate::archive::series::Series;
use crate::archive::store::Store;
use crate::archive::time::{microseconds, now_us};
use crate::data_directory::random_u64;
use crate::log::{LogLevel, Logger};

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Another process has written the next segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Overtaken;

pub(super) struct Appender {
    context: Arc<Context>,
    group: Group,
    metrics: Arc<GroupMetrics>,
    logger: Logger,
    /// The header of the open segment.
    header: Header,
    body: Vec<u8>,
    /// Whether the open segment can continue a chain. If not, [`Appender::begin_chain`] is needed.
    has_chain: bool,
    /// The time of a mark without changes. A later one replaces it, unless a revision comes between.
    held_mark_us: Option<i64>,
    /// The bases that have not expired, oldest first.
    bases: VecDeque<Base>,
    bytes_since_base: u64,
    needs_base: bool,
    written_at: Instant,
    /// The files before this segment are known to be gone.
    removed_before: u64,
    removal: JoinSet<Option<u64>>,
}

impl Appender {
    /// Continues the series after its last segment.
    pub(super) fn new(
        context: &Arc<Context>,
        series: Series,
        metrics: Arc<GroupMetrics>,
    ) -> Result<Appender, ArchiveError> {
        let last = series.sequences.last().copied().unwrap_or(0);
        let has_chain = series.tail.as_ref().is_some_and(|tail| tail.sequence == last);
        let tail = series.tail.clone().unwrap_or_default();
        let header = Header {
            group: series.group.directory_name(),
            sequence: last + 1,
            writer: random_u64().map_err(|error| failed("cannot read /dev/urandom", error))?,
            previous_checksum: tail.checksum(),
            after_revision: tail.last_revision,
            retained_from: series.retained_from(),
            ..tail
        };
        if let Some(span) = series.spans.last() {
            publish(&metrics, &span.last);
        }
        Ok(Appender {
            context: Arc::clone(context),
            logger: context.logger.for_keyspace(&series.group.to_string()),
            group: series.group,
            metrics,
            header,
            body: Vec::new(),
            has_chain,
            held_mark_us: None,
            bases: series.spans.into_iter().map(|span| span.base).collect(),
            bytes_since_base: 0,
            needs_base: false,
            written_at: Instant::now(),
            removed_before: 1,
            removal: JoinSet::new(),
        })
    }

    /// The state of the series, including the open segment.
    pub(super) fn header(&self) -> &Header {
        &self.header
    }

    pub(super) fn has_chain(&self) -> bool {
        self.has_chain
    }

    pub(super) fn is_full(&self) -> bool {
        self.context.buffer_size_bytes() <= self.body.len()
    }

    /// The size of the revisions that this process has added since the newest base.
    pub(super) fn bytes_since_base(&self) -> u64 {
        self.bytes_since_base
    }

    /// Notes that a file is lost which a restore from the newest base needs.
    pub(super) fn require_base(&mut self) {
        self.needs_base = true;
    }

    /// Whether new revisions cannot be restored until a base is added.
    pub(super) fn needs_base(&self) -> bool {
        self.needs_base
    }

    /// Begins a chain after `revision`, which was the newest at `time_us`. The open segment must be
    /// empty.
    pub(super) async fn begin_chain(
        &mut self,
        cluster_id: u64,
        revision: i64,
        time_us: i64,
    ) -> Result<(), Overtaken> {
        let header = &mut self.header;
        (header.cluster_id, header.chain, header.previous_checksum) =
            (cluster_id, header.sequence, 0);
        (header.after_revision, header.last_revision) = (revision, revision);
        (header.last_digest, header.base) = (None, None);
        (header.mark_us, header.time_us) = (time_us, header.time_us.max(time_us));
        self.has_chain = true;
        self.write().await
    }

    /// Records the digest of the last revision, which was not known.
    pub(super) fn set_last_digest(&mut self, digest: u32) {
        self.header.last_digest = Some(digest);
    }

    /// Adds the next revision.
    pub(super) fn add_revision(&mut self, mut revision: Revision) {
        assert!(self.has_chain && revision.number == self.header.last_revision + 1);
        self.release_mark();
        revision.time_us = self.advance_to(revision.time_us);
        (self.header.last_revision, self.header.last_digest) =
            (revision.number, Some(revision.digest()));
        let size_bytes = self.body.len();
        Record::Revision(revision).append_to(&mut self.body);
        self.bytes_since_base += (self.body.len() - size_bytes) as u64;
    }

    pub(super) fn add_mark(&mut self, mark: Mark) {
        let header = &mut self.header;
        header.mark_us = header.mark_us.max(mark.time_us);
        header.time_us = header.time_us.max(mark.time_us);
        if mark != (Mark { time_us: mark.time_us, ..Mark::default() }) {
            self.release_mark();
            Record::Mark(mark).append_to(&mut self.body);
            return;
        }
        self.held_mark_us = Some(mark.time_us);
        if self.body.is_empty() {
            // Nothing has changed since the last segment, so the archive lacks nothing.
            publish(&self.metrics, header);
        }
    }

    pub(super) fn add_lease_ttl(&mut self, lease: Lease) {
        Record::LeaseTtl(lease).append_to(&mut self.body);
    }

    fn release_mark(&mut self) {
        if let Some(time_us) = self.held_mark_us.take() {
            Record::Mark(Mark { time_us, ..Mark::default() }).append_to(&mut self.body);
        }
    }

    fn advance_to(&mut self, time_us: i64) -> i64 {
        self.header.time_us = time_us.max(self.header.time_us + 1);
        self.header.time_us
    }

    /// Adds an uploaded base, whose revision the series has reached, in a segment of its own.
    pub(super) async fn add_base(&mut self, mut base: Base) -> Result<(), Overtaken> {
        self.flush().await?;
        let is_first = self.header.base.is_none();
        base.first_revision = if is_first { base.revision } else { self.header.last_revision };
        (base.sequence, base.time_us) = (self.header.sequence, self.advance_to(now_us()));
        self.header.base = Some(base.clone());
        self.bases.push_back(base);
        (self.bytes_since_base, self.needs_base) = (0, false);
        self.write().await
    }

    /// Writes the open segment if it has changes, or if none was written for a long time.
    pub(super) async fn flush_if_due(&mut self) -> Result<(), Overtaken> {
        let is_due =
            !self.body.is_empty() || self.context.idle_interval() <= self.written_at.elapsed();
        if is_due { self.flush().await } else { Ok(()) }
    }

    /// Writes the open segment if it has any record.
    pub(super) async fn flush(&mut self) -> Result<(), Overtaken> {
        self.release_mark();
        if self.body.is_empty() { Ok(()) } else { self.write().await }
    }

    /// Writes the open segment, however long the archive is unavailable.
    async fn write(&mut self) -> Result<(), Overtaken> {
        let limit_us = now_us().saturating_sub(microseconds(self.context.retention));
        while let Some(next) = self.bases.get(1).filter(|next| next.time_us <= limit_us) {
            self.header.retained_from = self.header.retained_from.max(next.replay_from);
            self.bases.pop_front();
        }
        let segment = self.header.seal(&std::mem::take(&mut self.body));
        let (store, path) = (&self.context.store, self.group.segment_path(self.header.sequence));
        let mut warning = Warning::default();
        loop {
            match create(store, &path, &segment).await {
                Ok(true) => break,
                Ok(false) => return Err(Overtaken),
                Err(error) => {
                    self.metrics.errors.add(1);
                    let message =
                        "cannot write to the archive; the backup falls behind until it can";
                    warning.log(&self.logger, message, error);
                    sleep(RETRY_DELAY).await;
                }
            }
        }
        self.metrics.written_bytes.add(segment.len() as i64);
        publish(&self.metrics, &self.header);
        self.written_at = Instant::now();
        self.header.previous_checksum = self.header.checksum();
        self.header.after_revision = self.header.last_revision;
        self.header.sequence += 1;
        self.remove_expired();
        Ok(())
    }

    /// Starts to remove the expired files, unless that is under way.
    fn remove_expired(&mut self) {
        if let Some(Ok(Some(sequence))) = self.removal.try_join_next() {
            self.removed_before = sequence;
        }
        let sequence = self.header.retained_from;
        if sequence <= self.removed_before || !self.removal.is_empty() {
            return;
        }
        let (context, group) = (Arc::clone(&self.context), self.group.clone());
        let (logger, metrics) = (self.logger.clone(), Arc::clone(&self.metrics));
        self.removal.spawn(async move {
            let Err(error) = remove_before(&context.store, &group, sequence).await else {
                return Some(sequence);
            };
            metrics.errors.add(1);
            let fields = [("error", json!(error.to_string()))];
            logger.log(LogLevel::Warn, "cannot remove expired files from the archive", &fields);
            sleep(context.idle_interval()).await;
            None
        });
    }

    /// Removes the whole series. An interrupted attempt leaves one that is empty but intact.
    pub(super) async fn remove_all(mut self) -> Result<(), ArchiveError> {
        let Header { cluster_id, last_revision, time_us, sequence, .. } = self.header;
        (self.header.retained_from, self.removed_before) = (sequence, sequence);
        self.bases.clear();
        if self.begin_chain(cluster_id, last_revision.max(1), time_us).await.is_ok() {
            remove_before(&self.context.store, &self.group, sequence).await?;
            remove_before(&self.context.store, &self.group, sequence + 1).await?;
        }
        Ok(())
    }
}

/// Returns whether the path now has this segment. An earlier attempt may have failed only seemingly.
async fn create(store: &Store, path: &str, segment: &bytes::Bytes) -> Result<bool, ArchiveError> {
    if store.create(path, segment.clone()).await? {
        return Ok(true);
    }
    let found = store.read_start(path, segment.len() as u64).await?;
    // S3 also refuses a write while another to the same name is in progress, which may yet fail.
    found.map(|found| found == segment).ok_or_else(|| failed(path, "the name is in use"))
}

async fn remove_before(store: &Store, group: &Group, sequence: u64) -> Result<(), ArchiveError> {
    store.remove_before(&group.bases_directory(), sequence).await?;
    store.remove_before(&group.segments_directory(), sequence).await
}

/// Reports what a durable header makes restorable.
fn publish(metrics: &GroupMetrics, header: &Header) {
    if let Some(base) = &header.base {
        metrics.safe_until_us.set(header.mark_us);
        metrics.archived_revision.set(header.last_revision);
        metrics.base_time_us.set(base.time_us);
    }
}
