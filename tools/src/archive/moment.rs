//! Finds a moment in a group's series, and replays the segments up to it.
//!
//! Invariants:
//! - The result for a revision or a time depends only on the segments up to the one that holds that
//!   moment. It therefore stays the same while the archive grows, unless it becomes a refusal or
//!   a new chain begins at that very revision.
//! - A restore to a time has no write that was made after that time, and lacks none that was made
//!   more than [`UNCERTAINTY_US_MAX`] before it. If the archive cannot promise that, it refuses.

use std::pin::pin;

use futures_util::TryStreamExt;
use member::base::progress;

use super::error::{ArchiveError, defect_of};
use super::leases::Leases;
use super::segment::{Base, Header, Record, Revision};
use super::series::{SEGMENT_UNRELATED, Series, Span};
use super::{periods, time};

pub(super) const UNCERTAINTY_US_MAX: i64 = 5_000_000;

/// What to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// The first moment at which the archive has this revision.
    Revision(i64),
    /// With `trusts_clock`, times that may be wrong are used too.
    Time {
        time_us: i64,
        trusts_clock: bool,
    },
    Latest,
}

/// Where a target is in a series.
#[derive(Clone, Debug)]
pub(super) struct Moment {
    target: Target,
    pub base: Base,
    /// The last segment to read.
    pub sequence: u64,
    /// The times of earlier segments cannot be compared with the target.
    timed_from: u64,
    /// If set, the replay goes up to this revision, and no further.
    cut: Option<i64>,
}

impl Moment {
    fn new(target: Target, base: &Base, sequence: u64) -> Moment {
        Moment { target, base: base.clone(), sequence, timed_from: 0, cut: None }
    }

    /// The moment of a cut's revision. Where it can, it keeps this moment's base, and so its users.
    pub(super) async fn at_cut(
        &self,
        series: &Series,
        revision: i64,
    ) -> Result<Moment, ArchiveError> {
        let first = Moment::find(series, Target::Revision(revision), None).await?;
        if revision < self.base.revision {
            return Ok(first);
        }
        if self.sequence < first.sequence {
            return Moment::find(series, first.target, Some(self.base.sequence)).await;
        }
        Ok(Moment { cut: Some(revision), ..self.clone() })
    }

    /// A revision that the segments from a base up to `sequence` reach.
    pub(super) fn at(base: &Base, revision: i64, sequence: u64) -> Moment {
        Moment::new(Target::Revision(revision), base, sequence)
    }

    /// With `base`, the restore starts from the base that this segment added.
    pub(super) async fn find(
        series: &Series,
        target: Target,
        base: Option<u64>,
    ) -> Result<Moment, ArchiveError> {
        let Some(sequence) = base else { return Moment::with_own_base(series, target).await };
        let span_of = |sequence| series.spans.iter().find(|span| span.base.sequence == sequence);
        let refused = || {
            ArchiveError::Refused(format!(
                "no base {sequence} leads to that moment; `corestone backup list` shows the bases"
            ))
        };
        let Span { base, last, .. } = span_of(sequence).ok_or_else(refused)?;
        if let Target::Revision(revision) = target
            && (base.revision..=base.first_revision).contains(&revision)
        {
            return Ok(Moment::at(base, revision, sequence));
        }
        let own = Moment::with_own_base(series, target).await?;
        let is_earlier = sequence <= own.base.sequence
            && span_of(own.base.sequence).is_some_and(|span| span.last.chain == last.chain);
        is_earlier.then(|| Moment { base: base.clone(), ..own }).ok_or_else(refused)
    }

    async fn with_own_base(series: &Series, target: Target) -> Result<Moment, ArchiveError> {
        let Target::Time { time_us, trusts_clock } = target else {
            return Moment::search(series, target).await;
        };
        let periods = periods::read(series).await?;
        if periods.is_empty() || series.spans.is_empty() {
            return Moment::search(series, target).await;
        }
        let period = periods::find(&periods, time_us, trusts_clock).map_err(|reason| {
            let name = series.name();
            ArchiveError::Refused(format!(
                "the revision of {name} at that time is unknown, because {reason}"
            ))
        })?;
        let mut part = series.clone();
        part.spans.retain_mut(|span| {
            if span.sequence < period.sequence {
                (span.sequence, span.from_us) = (period.sequence, period.from_us);
            }
            if period.last.sequence < span.last.sequence {
                span.last = period.last.clone();
            }
            span.sequence <= span.last.sequence
        });
        Ok(Moment { timed_from: period.sequence, ..Moment::search(&part, target).await? })
    }

    /// Searches spans in which the revisions, or the times if the target is one, only rise.
    async fn search(series: &Series, target: Target) -> Result<Moment, ArchiveError> {
        let spans = &series.spans;
        let begun = |span: &&Span| match target {
            Target::Revision(revision) => span.first_revision <= revision,
            Target::Time { time_us, .. } => span.from_us <= time_us,
            Target::Latest => true,
        };
        let reaches = |header: &Header| match target {
            Target::Revision(revision) => revision <= header.last_revision,
            Target::Time { time_us, .. } => time_us <= header.time_us,
            Target::Latest => false,
        };
        let holders: Vec<_> = spans.iter().filter(begun).filter(|it| reaches(&it.last)).collect();
        let Some(mut span) = holders.first() else {
            return Moment::after_span(series, target, spans.iter().rfind(begun));
        };
        // A chain begins at the last revision of the one before if that one has lost a file.
        for later in holders.iter().filter(|_| matches!(target, Target::Revision(_))) {
            let exists = |sequence| series.sequences.binary_search(&sequence).is_ok();
            if span.last.chain < later.last.chain
                && (later.base.replay_from..=later.base.sequence).all(exists)
                && defect_of(series.find_base(&later.base).await)?.is_ok()
            {
                span = later;
            }
        }
        // A binary search. If it passes over the segment with the target because that is unreadable,
        // the replay reports it.
        let (mut first, mut sequence) = (span.sequence, span.last.sequence);
        while first < sequence {
            let middle = first + (sequence - first) / 2;
            match series.readable_header(first, middle, &mut Vec::new()).await? {
                Some(header) if reaches(&header) => sequence = header.sequence,
                _ => first = middle + 1,
            }
        }
        Ok(Moment::new(target, &span.base, sequence))
    }

    /// Handles a target that is after the end of `span` and before the next, or before all spans.
    fn after_span(
        series: &Series,
        target: Target,
        span: Option<&Span>,
    ) -> Result<Moment, ArchiveError> {
        let end = span.map_or(0, |span| span.last.sequence);
        let next = series.spans.iter().find(|next| end < next.sequence);
        let between = end + 1..next.map_or(u64::MAX, |next| next.sequence);
        if let Some(defect) = series.defects.iter().find(|it| between.contains(&it.sequence)) {
            return Err(defect.clone().into());
        }
        let from = |span: &Span| place(span.first_revision, span.from_us);
        let to = |Span { last, .. }: &Span| place(last.last_revision, last.time_us);
        let reason = match (span, next, target) {
            (Some(span), _, Target::Latest) => {
                return Ok(Moment::new(target, &span.base, end));
            }
            // Only the addition of the next base lies between them.
            (Some(span), Some(next), Target::Time { time_us, .. })
                if span.last.chain == next.last.chain =>
            {
                check_certainty(series, time_us, span.last.mark_us, span.last.last_revision)?;
                return Ok(Moment::new(target, &span.base, end));
            }
            (Some(span), Some(next), _) => {
                format!("covers nothing between {} and {}", to(span), from(next))
            }
            (Some(span), None, _) => format!("ends at {}", to(span)),
            (None, Some(next), _) => format!("begins at {}", from(next)),
            (None, None, _) => "has no base yet".to_owned(),
        };
        Err(ArchiveError::Refused(format!(
            "the archive of {} {reason}; `corestone backup list` shows what it can restore",
            series.name()
        )))
    }

    /// Passes each revision after the base's and up to the moment to `visit`. `leases` are those of
    /// the base, with their TTLs. The parts of a revision may begin again, or end unfinished.
    pub(super) async fn replay(
        &self,
        series: &Series,
        leases: &[(i64, i64)],
        mut visit: impl FnMut(&Revision) -> Result<(), ArchiveError>,
    ) -> Result<Replayed, ArchiveError> {
        let Base { replay_from, revision, .. } = self.base;
        let leases = Leases::of_base(revision, leases);
        let mut state = Replayed { revision, leases, has_newer_users: false, settings: None };
        let bar = progress::percent("Reading the segments", self.sequence + 1 - replay_from);
        let mut segments = pin!(series.segments(replay_from..=self.sequence));
        let mut previous: Option<Header> = None;
        let mut next_offset = 0;
        'segments: while self.target != Target::Revision(state.revision)
            && let Some(segment) = segments.try_next().await?
        {
            state.leases.begin(&segment);
            let header = segment.header;
            let is_linked = match &previous {
                Some(previous) => header.follows(previous),
                None => header.after_revision <= revision,
            };
            if !is_linked {
                return Err(series.defect(header.sequence, SEGMENT_UNRELATED).into());
            }
            let end_us = match self.target {
                Target::Time { time_us, .. } if self.timed_from <= header.sequence => time_us,
                _ => i64::MAX,
            };
            let timed = previous.filter(|previous| self.timed_from <= previous.sequence);
            let mut mark_us = timed.map_or(0, |previous| previous.mark_us);
            let mut position = header.after_revision;
            for record in &segment.records {
                match (record, self.target) {
                    (_, Target::Revision(last)) if last == state.revision => break,
                    (Record::Revision(next), _)
                        if self.cut.is_some_and(|cut| cut < next.number) =>
                    {
                        break 'segments;
                    }
                    (Record::Mark(mark), _)
                        if end_us < mark.time_us && self.cut <= Some(position) =>
                    {
                        break;
                    }
                    (Record::Revision(next), _) if end_us < next.time_us && self.cut.is_none() => {
                        check_certainty(series, end_us, mark_us, position)?;
                        break;
                    }
                    (Record::Revision(next), _) => {
                        position = next.number - i64::from(next.has_more);
                        if revision < next.number {
                            if ![0, next_offset].contains(&next.offset) {
                                return Err(series
                                    .defect(header.sequence, SEGMENT_UNRELATED)
                                    .into());
                            }
                            visit(next)?;
                            let end = next.offset + next.changes.len() as u64;
                            (state.revision, next_offset) =
                                (position, if next.has_more { end } else { 0 });
                        }
                    }
                    (Record::Mark(mark), _) => {
                        mark_us = mark_us.max(mark.time_us);
                        state.has_newer_users |=
                            mark.has_newer_users && self.base.sequence < header.sequence;
                        state.settings = mark.settings.clone().or(state.settings);
                    }
                    (Record::LeaseTtl(_), _) => {}
                }
                state.leases.add(record);
            }
            previous = Some(header);
            bar.inc(1);
        }
        Ok(state)
    }
}

/// The state at a moment, apart from the keys.
#[derive(Debug)]
pub(super) struct Replayed {
    pub revision: i64,
    pub leases: Leases,
    /// Whether users or roles changed between the base and the moment.
    pub has_newer_users: bool,
    /// The last that a mark has.
    pub settings: Option<String>,
}

fn place(revision: i64, time_us: i64) -> String {
    match time_us {
        0 => format!("revision {revision}"),
        _ => format!("revision {revision} ({})", time::show(time_us)),
    }
}

/// Refuses a time if the revision after `revision` may have been written long before it. All that is
/// known is that it was written after `mark_us`.
fn check_certainty(
    series: &Series,
    time_us: i64,
    mark_us: i64,
    revision: i64,
) -> Result<(), ArchiveError> {
    if time_us.saturating_sub(mark_us) <= UNCERTAINTY_US_MAX {
        return Ok(());
    }
    Err(ArchiveError::Refused(format!(
        "the revision of keyspace {} at that time is unknown, because the backup was not following \
         the cluster after {}; give that time, a later one, or --to-revision",
        series.group,
        place(revision, mark_us)
    )))
}
