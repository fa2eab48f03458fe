//! Appends segments to one group's series. Callers give times as uptimes.
//!
//! Invariants:
//! - A segment is created under the next number, or not at all. If another process has taken that
//!   number, this appender ends, so the series never forks.
//! - Each revision and base gets a later time than everything before it in its era.
//! - A file is removed after a segment has declared it expired, or when no segment can be written.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use member::base::log::LogLevel;
use member::files::data_directory::random_u64;
use member::remote::source::History;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::clock::{Setting, TOLERANCE_US, host_offset_us, uptime_us};
use super::context::{Job, Warning};
use super::health::Health;
use super::retention::Retention;
use super::session::End;
use crate::archive::error::{ArchiveError, Defect, failed};
use crate::archive::segment::{Base, Doubt, Era, Header, Lease, Mark, Record, Revision};
use crate::archive::series::Series;
use crate::archive::time::microseconds;

const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How far the storage may round a file's time down.
const FILE_TIME_STEP_US: i64 = 1_000_000;

/// Another process has written the next segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Overtaken;

pub(super) struct Appender {
    job: Job,
    /// The header of the open segment.
    header: Header,
    body: Vec<u8>,
    /// Whether the open segment can continue a chain. If not, [`Appender::begin_chain`] is needed.
    has_chain: bool,
    /// The digest of the next revision's parts, if some have been added.
    partial_digest: Option<u32>,
    /// `None` until [`Appender::check_clock`], which must precede the first record.
    setting: Option<Setting>,
    /// The uptime of the latest mark.
    marked_at_us: Option<i64>,
    /// The time of a mark without changes. A later one replaces it, unless a revision comes between.
    held_mark_us: Option<i64>,
    bytes_since_base: u64,
    written_at: Instant,
    retention: Retention,
    health: Arc<Health>,
    _checks: JoinSet<()>,
}

impl Appender {
    /// Continues the series after its last segment. `defects` include that of its newest base.
    pub(super) fn new(
        job: &Job,
        series: &Series,
        defects: &[Defect],
    ) -> Result<Appender, ArchiveError> {
        let last = series.last_sequence();
        let header = Header {
            cluster_id: job.route.cluster_id,
            group: series.group.directory_name(),
            sequence: last + 1,
            writer: random_u64().map_err(|error| failed("cannot call getrandom", error))?,
            retained_from: series.retained_from(),
            dropped_for_us: 0,
            ..series.tail.clone().unwrap_or_default().next()
        };
        let (health, mut checks) = (Arc::new(Health::new(job, series, defects)), JoinSet::new());
        checks.spawn(Arc::clone(&health).watch());
        Ok(Appender {
            job: job.clone(),
            header,
            body: Vec::new(),
            has_chain: series.tail.as_ref().is_some_and(|tail| tail.sequence == last),
            partial_digest: None,
            setting: None,
            marked_at_us: None,
            held_mark_us: None,
            bytes_since_base: 0,
            written_at: Instant::now(),
            retention: Retention::new(job, series),
            health,
            _checks: checks,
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
        self.job.context.buffer_size_bytes() <= self.body.len()
    }

    /// The size of the revisions that this process has added since the newest base.
    pub(super) fn bytes_since_base(&self) -> u64 {
        self.bytes_since_base
    }

    /// The time since a base was added. A wrong clock can only make it too long.
    pub(super) fn time_since_us(&self, base: &Base) -> i64 {
        let by_clock_us = self.time_at(uptime_us()).saturating_sub(base.time_us);
        by_clock_us.max(self.retention.age_us().saturating_sub(base.series_age_us()))
    }

    /// Whether new revisions cannot be restored until a base is added.
    pub(super) fn needs_base(&self) -> bool {
        !self.health.is_restorable()
    }

    /// The newest revision of which any part has been added.
    pub(super) fn begun_revision(&self) -> i64 {
        self.header.last_revision + i64::from(self.partial_digest.is_some())
    }

    /// The uptime of the latest mark.
    pub(super) fn marked_at_us(&self) -> Option<i64> {
        self.marked_at_us
    }

    /// Begins a chain after `revision` of `history`. The open segment must have no revision.
    pub(super) async fn begin_chain(
        &mut self,
        timeline: u64,
        revision: i64,
        history: &History,
    ) -> Result<(), Overtaken> {
        self.header.begin_chain(revision);
        (self.header.timeline, self.has_chain) = (timeline, true);
        self.resume(history);
        self.write().await
    }

    /// Records that the store of the chain which begins next is a new one.
    pub(super) fn note_empty_start(&mut self) {
        Record::Mark(Mark { began_empty: true, ..Mark::default() }).append_to(&mut self.body);
    }

    /// Continues the chain from a source whose `history` is proved to contain it.
    pub(super) fn resume(&mut self, history: &History) {
        self.header.identity = history.identity();
        self.header.history_id = history.id_at(self.header.last_revision);
        self.partial_digest = None;
        // A reader can then rely on the first list of leases.
        self.header.writer = self.header.writer.wrapping_add(1);
    }

    /// Begins an era if the clock's setting has changed. It costs no request while the clocks agree.
    pub(super) async fn check_clock(&mut self) -> Result<(), End> {
        let stale_before_us = uptime_us() - microseconds(self.job.context.check_interval());
        let known = self.job.context.clock().setting(host_offset_us(), stale_before_us);
        let setting = match known {
            Some(setting) => setting,
            None => {
                let storage_us = self.measure_storage_offset().await?;
                self.job.context.compare_clocks(storage_us)
            }
        };
        if self.setting.is_none_or(|earlier| !setting.continues(earlier)) {
            self.flush().await?;
            self.begin_era(setting);
        }
        self.setting = Some(setting);
        Ok(())
    }

    /// Writes a segment, and returns the bounds of the storage's clock minus the uptime.
    async fn measure_storage_offset(&mut self) -> Result<RangeInclusive<i64>, End> {
        let (mut before_us, mut after_us) = (0, 0);
        // A slow write says little about the clock.
        for _ in 0..3 {
            self.release_mark();
            before_us = uptime_us();
            self.write().await?;
            after_us = uptime_us();
            if after_us - before_us <= FILE_TIME_STEP_US {
                break;
            }
        }
        let path = self.job.route.group.segment_path(self.header.sequence - 1);
        let time_us = self.job.context.store.written_at_us(&path).await?;
        Ok(time_us - after_us..=time_us + FILE_TIME_STEP_US - before_us)
    }

    fn begin_era(&mut self, Setting { offset_us, mut doubt }: Setting) {
        let (header, now_us) = (&mut self.header, (uptime_us() + offset_us).max(1));
        let are_trusted = [doubt, header.era.unwrap_or_default().doubt()] == [Doubt::None; 2];
        if are_trusted && now_us + TOLERANCE_US < header.time_us {
            doubt = Doubt::WentBack;
        }
        let mut from_us = header.time_us;
        if !are_trusted || doubt != Doubt::None {
            (header.time_us, header.mark_us, from_us) = (now_us, 0, now_us + 1);
        } else if header.time_us == 0 {
            // A restore of every keyspace must not take this one for absent from then on.
            from_us = self.job.absent_at_us.saturating_add(offset_us).clamp(1, now_us + 1);
            (header.time_us, header.mark_us) = (now_us, 0);
        }
        let (sequence, run) = (header.sequence, self.job.context.run);
        header.era = Some(Era { sequence, from_us, run, doubt: doubt.into() });
        self.job.metrics.doubts_clock.set((doubt != Doubt::None).into());
        if doubt != Doubt::None {
            let message = "the clock may be wrong, so restores to these times need --trust-clock; \
                           correct the clocks, or restart the backup if they are right";
            self.job.logger.log(LogLevel::Warn, message, &[("reason", json!(doubt.reason()))]);
        }
    }

    /// The time that is recorded for an uptime.
    pub(super) fn time_at(&self, uptime_us: i64) -> i64 {
        uptime_us + self.setting.expect("a session checks the clock first").offset_us
    }

    /// Adds the next revision or its next part, which was known at the uptime `known_at_us`.
    pub(super) fn add_revision(
        &mut self,
        mut part: Revision,
        history_id: Option<u64>,
        known_at_us: i64,
    ) {
        assert!(self.has_chain && part.number == self.header.last_revision + 1);
        self.release_mark();
        let earlier = self.partial_digest.take().filter(|_| 0 < part.offset);
        let digest = Some(part.digest_after(earlier.unwrap_or(0)));
        if part.has_more {
            self.partial_digest = digest;
        } else {
            part.time_us = self.advance_to(known_at_us);
            let header = &mut self.header;
            (header.last_revision, header.last_digest, header.history_id) =
                (part.number, digest, history_id);
        }
        let size_bytes = self.body.len();
        Record::Revision(part).append_to(&mut self.body);
        self.bytes_since_base += (self.body.len() - size_bytes) as u64;
    }

    /// Adds a mark, and gives it the time of the uptime `asked_at_us`.
    pub(super) fn add_mark(&mut self, mark: Mark, asked_at_us: i64) {
        let time_us = self.time_at(asked_at_us);
        self.marked_at_us = Some(asked_at_us);
        self.header.mark_us = self.header.mark_us.max(time_us);
        self.header.time_us = self.header.time_us.max(time_us);
        if mark != Mark::default() {
            self.release_mark();
            Record::Mark(Mark { time_us, ..mark }).append_to(&mut self.body);
            return;
        }
        self.held_mark_us = self.held_mark_us.max(Some(time_us));
        if self.body.is_empty() {
            // Nothing has changed since the last segment, so the archive lacks nothing.
            self.health.publish(self.marked_at_us);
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

    fn advance_to(&mut self, uptime_us: i64) -> i64 {
        self.header.time_us = self.time_at(uptime_us).max(self.header.time_us + 1);
        self.header.time_us
    }

    /// Adds an uploaded base, whose revision the series has reached, in a segment of its own.
    pub(super) async fn add_base(&mut self, mut base: Base) -> Result<(), Overtaken> {
        self.flush().await?;
        let is_first = self.header.base.is_none();
        base.first_revision = if is_first { base.revision } else { self.header.last_revision };
        (base.sequence, base.time_us) = (self.header.sequence, self.advance_to(uptime_us()));
        base.age_us = Some(self.retention.age_us());
        (self.header.base, self.bytes_since_base) = (Some(base.clone()), 0);
        self.write().await?;
        self.retention.add(base);
        Ok(())
    }

    /// Writes the open segment if it has changes, or if none was written for a long time.
    pub(super) async fn flush_if_due(&mut self) -> Result<(), Overtaken> {
        let is_due =
            !self.body.is_empty() || self.job.context.idle_interval() <= self.written_at.elapsed();
        if is_due { self.flush().await } else { Ok(()) }
    }

    /// Writes the open segment if it has any record.
    pub(super) async fn flush(&mut self) -> Result<(), Overtaken> {
        self.release_mark();
        if self.body.is_empty() { Ok(()) } else { self.write().await }
    }

    /// Removes what has expired while no session runs. The proof that precedes one needs space too.
    pub(super) async fn expire(&mut self) -> Result<(), Overtaken> {
        let is_due = self.has_chain && self.header.retained_from < self.retention.advance().await;
        if is_due { self.write().await } else { Ok(()) }
    }

    /// Writes the open segment, however long the archive is unavailable.
    async fn write(&mut self) -> Result<(), Overtaken> {
        // Another process may have taken over so long ago that this segment's number is free again.
        if 2 * self.job.context.idle_interval() <= self.written_at.elapsed()
            && let Ok(series) = Series::open(&self.job.context.store, &self.job.route.group).await
            && self.header.sequence <= series.last_sequence()
        {
            return Err(Overtaken);
        }
        // An empty segment declares what was removed while this one waited for space.
        while self.write_one().await? != self.header.retained_from {}
        self.health.publish(self.marked_at_us);
        Ok(())
    }

    /// Returns the first segment that has not expired.
    async fn write_one(&mut self) -> Result<u64, Overtaken> {
        let mut retained_from = self.retention.advance().await;
        (self.header.retained_from, self.header.age_us) =
            (retained_from, Some(self.retention.age_us()));
        let segment = self.header.seal(&std::mem::take(&mut self.body));
        let path = self.job.route.group.segment_path(self.header.sequence);
        let mut warning = Warning::default();
        loop {
            match self.job.context.create_segment(&path, &segment).await {
                Ok(true) => break,
                Ok(false) => return Err(Overtaken),
                Err(error) => {
                    self.job.metrics.errors.add(1);
                    let message =
                        "cannot write to the archive; the backup falls behind until it can";
                    warning.log(&self.job.logger, message, error);
                    retained_from = self.retention.advance().await;
                    self.remove_before(retained_from);
                    sleep(RETRY_DELAY).await;
                }
            }
        }
        self.job.metrics.written_bytes.add(segment.len() as i64);
        self.health.note_written(&self.header);
        (self.header, self.written_at) = (self.header.next(), Instant::now());
        self.remove_before(retained_from);
        Ok(retained_from)
    }

    fn remove_before(&self, retained_from: u64) {
        self.health.note_expired(retained_from);
        self.retention.remove_expired();
    }
}
