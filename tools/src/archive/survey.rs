//! Works out what an archive can restore and which of its files are defective, for `corestone backup
//! list` and `verify`.
//!
//! Invariant: a range is reported only if none of the files that it needs has a known defect.

use std::pin::pin;

use futures_util::StreamExt;
use member::base::progress;
use member::restore::versions;

use super::error::{ArchiveError, Defect, defect_of};
use super::group::{Group, Selector};
use super::leases::{Gap, Leases};
use super::listing::Listing;
use super::periods::{self, Period};
use super::segment::{Base, Doubt, Header, Segment};
use super::series::{SEGMENT_UNRELATED, Series, Span, no_timeline};
use super::store::{Scratch, Store};

/// How closely the files are examined.
#[derive(Clone, Copy, Debug)]
pub(super) enum Depth<'a> {
    /// Only whether they exist, and a few headers.
    Names,
    /// Every byte.
    Contents(&'a Scratch),
}

#[derive(Debug)]
pub(super) struct Survey {
    pub cluster_id: u64,
    pub is_verified: bool,
    pub groups: Vec<GroupSurvey>,
}

#[derive(Debug)]
pub(super) struct GroupSurvey {
    pub group: Group,
    /// Oldest first.
    pub timelines: Vec<TimelineSurvey>,
    /// The periods whose times may be wrong.
    pub doubtful: Vec<Period>,
}

#[derive(Debug)]
pub(super) struct TimelineSurvey {
    pub name: u64,
    /// What can be restored, oldest first.
    pub ranges: Vec<Range>,
    /// Each with its path, oldest first.
    pub bases: Vec<(Base, String)>,
    pub segments: usize,
    pub defects: Vec<Defect>,
    /// Only the contents show this.
    pub unknown_ttls: Option<Gap>,
}

/// Consecutive revisions, and the times of the first and the last moment. The ends are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range {
    /// The first is above the last if the moments can be restored only by their times.
    pub revisions: (i64, i64),
    pub times_us: (i64, i64),
}

impl Survey {
    pub(super) fn timelines(&self) -> impl Iterator<Item = &TimelineSurvey> {
        self.groups.iter().flat_map(|group| &group.timelines)
    }
}

impl GroupSurvey {
    fn add_defect(&mut self, defect: Defect) {
        if let Some(newest) = self.timelines.last_mut() {
            newest.defects.push(defect);
        }
    }
}

impl TimelineSurvey {
    /// The revisions between the ranges, as the first and the last of each gap.
    pub(super) fn uncovered(&self) -> Vec<(i64, i64)> {
        let gaps = self.ranges.windows(2).map(|it| (it[0].revisions.1 + 1, it[1].revisions.0 - 1));
        gaps.filter(|(first, last)| first <= last).collect()
    }
}

pub(super) async fn survey(
    store: &Store,
    selector: Option<&Selector>,
    timeline: Option<u64>,
    depth: Depth<'_>,
) -> Result<Survey, ArchiveError> {
    let cluster_id = store.expect_readable().await?;
    let listed = async { Listing::read(store).await?.map_or(Ok(Vec::new()), Listing::known) };
    let listed = defect_of(listed.await)?;
    let expected = listed.as_deref().unwrap_or_default();
    // A keyspace or a shard that has no directory must not go unnoticed.
    let mut keyspaces = [store.groups().await?, expected.to_vec()].concat();
    keyspaces.sort();
    keyspaces.dedup_by(|a, b| a.is_sibling_of(b));
    let groups = keyspaces.iter().flat_map(Group::siblings);
    let mut surveys = Vec::new();
    for group in groups.filter(|group| selector.is_none_or(|it| it.matches(group))) {
        let is_expected = timeline.is_none() && expected.iter().any(|it| it.is_sibling_of(&group));
        let mut survey = survey_group(store, group, timeline, depth).await?;
        if is_expected
            && survey.timelines.iter().all(|it| it.bases.is_empty() && it.defects.is_empty())
        {
            let reason =
                "the keyspace has no base yet, so it was never archived; see the backup's log";
            let path = survey.group.bases_directory();
            survey.add_defect(Defect { sequence: 0, path, reason: reason.to_owned() });
        }
        surveys.push(survey);
    }
    if let (Err(defect), Some(first), None) = (listed, surveys.first_mut(), selector) {
        first.add_defect(defect);
    }
    if surveys.is_empty() {
        return Err(ArchiveError::Refused(match selector {
            Some(selector) => format!("the archive has no keyspace {selector}"),
            None => "the archive has no keyspace, so nothing can be restored".to_owned(),
        }));
    }
    surveys.retain(|group| !group.timelines.is_empty());
    if let Some(name) = timeline.filter(|_| surveys.is_empty()) {
        return Err(no_timeline(name));
    }
    Ok(Survey { cluster_id, is_verified: matches!(depth, Depth::Contents(_)), groups: surveys })
}

async fn survey_group(
    store: &Store,
    group: Group,
    timeline: Option<u64>,
    depth: Depth<'_>,
) -> Result<GroupSurvey, ArchiveError> {
    let (whole, mut timelines) = (Series::open(store, &group).await?, Vec::new());
    for series in whole.by_timeline().filter(|it| timeline.is_none_or(|name| name == it.timeline()))
    {
        timelines.push(survey_timeline(store, series, depth).await?);
    }
    let mut doubtful = periods::read(&whole).await?;
    doubtful.retain(|period| period.doubt != Doubt::None && period.from_us <= period.last.time_us);
    Ok(GroupSurvey { group, timelines, doubtful })
}

async fn survey_timeline(
    store: &Store,
    mut series: Series,
    depth: Depth<'_>,
) -> Result<TimelineSurvey, ArchiveError> {
    series.sequences.retain(|sequence| series.scope.contains(sequence));
    let (mut defects, mut bad_bases) = (series.defects.clone(), Vec::new());
    // A base settles the leases of all revisions up to its own, so only the last one matters.
    let mut leases = None;
    for Span { base, .. } in &series.spans {
        match defect_of(check_base(&series, base, depth).await)? {
            Ok(of_base) => leases = of_base.map(|it| (base.replay_from, it)),
            Err(defect) => bad_bases.push(defect),
        }
    }
    if let Depth::Contents(_) = depth {
        let visit = |segment: &Segment| match &mut leases {
            Some((first, leases)) if *first <= segment.header.sequence => leases.add_all(segment),
            _ => {}
        };
        check_segments(&series, &mut defects, visit).await?;
    }
    let unknown_ttls = leases.and_then(|(_, leases)| leases.gap());
    if !defects.is_empty() || !bad_bases.is_empty() {
        // Files that expired while they were examined are not missing.
        let first = Series::open(store, &series.group).await?.retained_from();
        if series.retained_from() < first {
            series.spans.retain(|span| first <= span.base.replay_from);
            defects.retain(|defect| first <= defect.sequence);
            bad_bases
                .retain(|it| series.spans.iter().any(|span| span.base.sequence == it.sequence));
        }
    }
    defects.sort();
    defects.dedup();
    let ranges = ranges_of(&series, &defects, &bad_bases).await?;
    defects.extend(bad_bases);
    let bases = series.spans.iter().map(|span| (span.base.clone(), series.base_path(&span.base)));
    let (bases, segments) = (bases.collect(), series.sequences.len());
    Ok(TimelineSurvey { name: series.timeline(), ranges, bases, segments, defects, unknown_ttls })
}

async fn check_segments(
    series: &Series,
    defects: &mut Vec<Defect>,
    mut visit: impl FnMut(&Segment),
) -> Result<(), ArchiveError> {
    let bar = progress::percent("Verifying the segments", series.sequences.len() as u64);
    let mut segments = pin!(series.segments(series.sequences.iter().copied()));
    let mut previous: Option<Header> = None;
    while let Some(segment) = segments.next().await {
        bar.inc(1);
        match defect_of(segment)? {
            Err(defect) => defects.push(defect),
            Ok(segment) => {
                visit(&segment);
                let header = segment.header;
                let is_next = |previous: &Header| previous.sequence + 1 == header.sequence;
                let is_linked = previous.filter(is_next).is_none_or(|it| header.follows(&it));
                if !is_linked && header.chain != header.sequence {
                    defects.push(series.defect(header.sequence, SEGMENT_UNRELATED));
                }
                previous = Some(header);
            }
        }
    }
    Ok(())
}

/// Returns the base's leases, if its contents are read.
async fn check_base(
    series: &Series,
    base: &Base,
    depth: Depth<'_>,
) -> Result<Option<Leases>, ArchiveError> {
    let Depth::Contents(scratch) = depth else {
        return series.find_base(base).await.map(|()| None);
    };
    let (backup, contents) = series.fetch_base(base, scratch).await?;
    let bar = progress::percent("Verifying a base", contents.versions_count);
    let checked = versions::for_each(&backup, &bar, |_, _, _| Ok(()));
    checked.map_err(|error| series.unusable_base(base, error))?;
    Ok(Some(Leases::of_base(base.revision, &contents.leases)))
}

/// Cuts each span at its first defective segment, and joins the spans that continue each other.
async fn ranges_of(
    series: &Series,
    defects: &[Defect],
    bad_bases: &[Defect],
) -> Result<Vec<Range>, ArchiveError> {
    let (mut ranges, mut continues_at): (Vec<Range>, _) = (Vec::new(), 0);
    for Span { base, first_revision, last, .. } in &series.spans {
        let is_whole = |sequence: &u64| series.sequences.binary_search(sequence).is_ok();
        let needed = base.replay_from..=last.sequence;
        let first_defect = defects.iter().map(|it| it.sequence).find(|it| needed.contains(it));
        let last = match first_defect {
            // A run of missing segments is reported by its first, which may be in an earlier span.
            _ if !is_whole(&base.replay_from) => None,
            _ if bad_bases.iter().any(|defect| defect.sequence == base.sequence) => None,
            Some(end) => series.readable_header(base.sequence, end - 1, &mut Vec::new()).await?,
            None => Some(last.clone()),
        };
        let Some(last) = last else { continue };
        match ranges
            .last_mut()
            .filter(|_| continues_at == base.sequence && last.chain < base.sequence)
        {
            Some(range) => {
                (range.revisions.1, range.times_us.1) = (last.last_revision, last.time_us)
            }
            None => ranges.push(Range {
                revisions: (*first_revision, last.last_revision),
                times_us: (base.time_us, last.time_us),
            }),
        }
        continues_at = last.sequence + 1;
    }
    Ok(ranges)
}
