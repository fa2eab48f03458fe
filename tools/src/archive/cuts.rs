//! Brings the shards of a keyspace to one moment: the newest recorded *cut* that fits the target.
//!
//! Invariants:
//! - A cut fits only if every shard can restore its revision, and it has no write after the target.
//! - A cut does not fit if it lacks a write that is older than its `delay_us_max`. Cuts had stopped
//!   then, and the shards' own moments hold more than the operator would expect to lose.

use std::pin::pin;

use futures_util::StreamExt;

use super::error::{ArchiveError, defect_of};
use super::moment::{Moment, Target};
use super::segment::{Cut, Record, Segment};
use super::series::Series;

/// The cuts that are tried. The newest fails only if a shard has lost files, or has no base for it.
const CUTS_MAX: usize = 8;
/// How far from the target further cuts are looked for. It exceeds every `delay_us_max`.
const REACH_US: i64 = 200_000_000;
/// A base is followed by a cut, which may take this many segments of shard 0 to appear.
const SEGMENTS_BEFORE_BASE: u64 = 64;

/// How the shards' moments relate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Alignment {
    /// They are those of the cut with this time.
    Cut(i64),
    /// Each is its own. The time is that of a cut which is too old.
    Separate(Option<i64>),
}

enum Fit {
    Fits(Moment),
    Unrestorable,
    Outdated,
}

/// Replaces the moments of all `shards` with those of a cut, if one fits.
pub(super) async fn align(
    shards: &mut [(Series, Moment)],
    target: Target,
) -> Result<Alignment, ArchiveError> {
    let (count, (first, own)) = (shards.len(), &shards[0]);
    let cuts = cuts_near(first, own, target).await?;
    'cuts: for cut in cuts.iter().filter(|cut| cut.revisions.len() == count) {
        let mut moments = Vec::new();
        for (series, own) in shards.iter() {
            match fit(cut, series, own, target).await? {
                Fit::Fits(moment) => moments.push(moment),
                Fit::Unrestorable => continue 'cuts,
                Fit::Outdated => return Ok(Alignment::Separate(Some(cut.time_us))),
            }
        }
        shards.iter_mut().zip(moments).for_each(|((_, own), moment)| *own = moment);
        return Ok(Alignment::Cut(cut.time_us));
    }
    Ok(Alignment::Separate(None))
}

fn end_of(series: &Series, target: Target) -> i64 {
    match target {
        Target::Time { time_us, .. } => time_us,
        _ => series.end_us(),
    }
}

/// The last cuts up to the target in shard 0's series, newest first. A missing or corrupt segment is
/// passed over, because the replay reports those that it needs.
async fn cuts_near(
    series: &Series,
    own: &Moment,
    target: Target,
) -> Result<Vec<Cut>, ArchiveError> {
    let end_us = end_of(series, target);
    let cuts_of =
        |segment: &Segment| Vec::from_iter(segment.marks().filter_map(|it| it.cut.clone()));
    let within = |first: u64, end: u64| {
        let is_within = move |it: &u64| (first..end).contains(it) && series.scope.contains(it);
        series.sequences.iter().copied().filter(is_within)
    };
    // A cut is recorded some time after it was taken. Only the times of one era can be compared.
    let (mut cuts, mut era) = (Vec::new(), None);
    let mut later = pin!(series.segments(within(own.sequence, u64::MAX)));
    while let Some(segment) = later.next().await {
        let Ok(segment) = defect_of(segment)? else { continue };
        if *era.get_or_insert(segment.header.era) != segment.header.era {
            break;
        }
        cuts.extend(cuts_of(&segment));
        let is_late = |cut: &Cut| end_us < cut.time_us;
        if cuts.last().is_some_and(is_late)
            || end_us.saturating_add(REACH_US) < segment.header.time_us
        {
            break;
        }
    }
    cuts.retain(|cut| target == Target::Latest || cut.time_us <= end_us);
    cuts.reverse();
    let first = own.base.replay_from.saturating_sub(SEGMENTS_BEFORE_BASE);
    let mut earlier = pin!(series.segments(within(first, own.sequence).rev()));
    while cuts.len() < CUTS_MAX
        && let Some(segment) = earlier.next().await
    {
        let Ok(segment) = defect_of(segment)? else { continue };
        cuts.extend(cuts_of(&segment).into_iter().rev());
        if !cuts.is_empty() && segment.header.time_us + REACH_US < end_us {
            break;
        }
    }
    cuts.truncate(CUTS_MAX);
    Ok(cuts)
}

async fn fit(
    cut: &Cut,
    series: &Series,
    own: &Moment,
    target: Target,
) -> Result<Fit, ArchiveError> {
    let revision = cut.revisions[usize::from(series.group.shard)];
    let Some(moment) = if_present(own.at_cut(series, revision).await)? else {
        return Ok(Fit::Unrestorable);
    };
    let end_us = end_of(series, target);
    let oldest_us = end_us.saturating_sub(cut.delay_us_max);
    let is_recent = (oldest_us..=end_us).contains(&cut.time_us)
        || series.spans.iter().all(|span| span.last.last_revision <= revision)
        || oldest_us <= unchanged_until_us(series, revision).await?;
    Ok(if is_recent { Fit::Fits(moment) } else { Fit::Outdated })
}

/// A time after which the revision that follows `revision` was written.
async fn unchanged_until_us(series: &Series, revision: i64) -> Result<i64, ArchiveError> {
    let next = Moment::find(series, Target::Revision(revision + 1), None).await;
    let Some(Moment { sequence, .. }) = if_present(next)? else { return Ok(0) };
    let previous = series.readable_header(1, sequence - 1, &mut Vec::new()).await?;
    let mut mark_us = previous.map_or(0, |header| header.mark_us);
    for record in series.segment(sequence).await?.into_iter().flat_map(|it| it.records) {
        match record {
            Record::Revision(next) if revision < next.number => break,
            Record::Mark(mark) => mark_us = mark_us.max(mark.time_us),
            _ => {}
        }
    }
    Ok(mark_us)
}

/// `None` if the archive cannot give the moment.
fn if_present(found: Result<Moment, ArchiveError>) -> Result<Option<Moment>, ArchiveError> {
    match found {
        Err(ArchiveError::Refused(_) | ArchiveError::Defect(_)) => Ok(None),
        other => other.map(Some),
    }
}
