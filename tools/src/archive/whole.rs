//! Chooses the keyspaces of a restore with `--all`: those that the cluster had at the moment.
//!
//! Invariant: a keyspace is left out only if the archive shows that it did not exist then. In doubt it
//! is chosen, and its restore may fail.

use super::error::{ArchiveError, defect_of};
use super::group::Group;
use super::listing::{LISTING_PATH, Listing};
use super::moment::{Target, UNCERTAINTY_US_MAX};
use super::periods;
use super::series::Series;
use super::store::Store;

/// The series of keyspaces that end together may seem this far apart, because an idle one lags.
const END_SPREAD_US: i64 = 60_000_000;

/// A keyspace to restore.
#[derive(Debug)]
pub(super) struct Wanted {
    /// Its first shard.
    pub group: Group,
    pub target: Target,
    /// Set if the keyspace has ended before the moment, and is restored at that end.
    pub timeline: Option<u64>,
}

/// Returns the keyspaces to restore, and the names of those that did not exist.
pub(super) async fn keyspaces_at(
    store: &Store,
    target: Target,
) -> Result<(Vec<Wanted>, Vec<String>), ArchiveError> {
    let listing = defect_of(Listing::read(store).await)?.ok().flatten();
    let is_partial = listing.as_ref().is_some_and(|it| it.is_partial);
    let listed = listing.and_then(|it| it.keyspaces);
    let listed_at_us = match listed {
        Some(_) => store.written_at_us(LISTING_PATH).await?,
        None => i64::MIN,
    };
    let listed = listed.unwrap_or_default();
    let mut all = [store.groups().await?, listed.clone(), vec![Group::default_keyspace()]].concat();
    all.sort();
    all.dedup_by(|a, b| a.is_sibling_of(b));
    let default = Series::open(store, &Group::default_keyspace()).await?;
    let created_after_us = created_after_us(&default, time_of(target)).await?;
    let (mut wanted, mut absent) = (Vec::new(), Vec::new());
    for namesakes in all.chunk_by(|a, b| a.keyspace == b.keyspace) {
        let (mut candidates, mut all_series) = (Vec::new(), Vec::new());
        for group in namesakes {
            all_series.push(Series::open(store, &Group { shard: 0, ..group.clone() }).await?);
        }
        let begins_us = all_series.iter().map(begin_us);
        let last_begin_us = begins_us.filter(|it| *it <= time_of(target)).max();
        let has_moment = |it: &Series| (begin_us(it)..=it.end_us()).contains(&time_of(target));
        let is_name_taken = all_series.iter().any(has_moment);
        for series in &all_series {
            let group = &series.group;
            if time_of(target) < begin_us(series) && !group.is_default() {
                let first = periods::read(series).await?.first().map(|it| it.from_us);
                if is_name_taken
                    || created_after_us < first.unwrap_or(i64::MAX).min(begin_us(series))
                {
                    continue;
                }
            }
            // Release 0.2.4 may have added the keyspace after the listing was written.
            let is_unlisted = !listed.contains(group)
                && begin_us(series) < listed_at_us
                && (!is_partial || series.end_us() + END_SPREAD_US < default.end_us());
            let is_dropped = series.tail.as_ref().is_some_and(|tail| 0 < tail.dropped_for_us);
            let is_gone = !group.is_default() && (is_unlisted || is_dropped);
            let gone_at_us = if is_gone { Some(first_end_us(store, group).await?) } else { None };
            let is_lost = Some(begin_us(series)) == last_begin_us && was_lost(series, &default);
            let chosen = choose(series, gone_at_us, is_lost, target);
            candidates.extend(chosen.map(|it| (!is_gone, begin_us(series), it)));
        }
        // Of two that may have had the name then, the later one has taken it over.
        match candidates.into_iter().max_by_key(|(exists, begin_us, _)| (*exists, *begin_us)) {
            Some((_, _, keyspace)) => wanted.push(keyspace),
            None => absent.push(namesakes[0].keyspace.clone()),
        }
    }
    Ok((wanted, absent))
}

/// When the series began, or 0 if that is not known.
fn begin_us(series: &Series) -> i64 {
    series.spans.first().filter(|_| series.retained_from() == 1).map_or(0, |span| span.from_us)
}

/// A keyspace whose first era begins after the returned time did not exist at `time_us`. If the backup was stopped
/// then, each keyspace that it found at its next start may have existed.
async fn created_after_us(default: &Series, time_us: i64) -> Result<i64, ArchiveError> {
    let (mut next, defects) = (default.tail.clone(), &mut Vec::new());
    while let Some(era) = next.and_then(|header| header.era) {
        if era.from_us <= time_us {
            let first = default.readable_header(era.sequence, era.sequence, defects).await?;
            match first.filter(|first| time_us < first.time_us) {
                Some(first) => return Ok(first.time_us + END_SPREAD_US),
                None => break,
            }
        }
        let before = era.sequence.saturating_sub(1);
        next = default.readable_header(default.retained_from(), before, defects).await?;
    }
    Ok(time_us.saturating_sub(UNCERTAINTY_US_MAX))
}

fn time_of(target: Target) -> i64 {
    if let Target::Time { time_us, .. } = target { time_us } else { i64::MAX }
}

/// Whether a keyspace has ended together with a history of the `default` one, and so without a drop. That happens
/// when a member loses its directory, and when only the default keyspace is restored.
fn was_lost(series: &Series, default: &Series) -> bool {
    let mut ended = default.by_timeline().filter(|it| it.timeline() != default.timeline());
    !series.has_expired() && ended.any(|it| (it.end_us() - series.end_us()).abs() <= END_SPREAD_US)
}

fn choose(
    series: &Series,
    gone_at_us: Option<i64>,
    is_lost: bool,
    target: Target,
) -> Option<Wanted> {
    let wanted = |target, timeline| Some(Wanted { group: series.group.clone(), target, timeline });
    match (target, gone_at_us) {
        (_, None) => wanted(target, None),
        (Target::Time { time_us, .. }, Some(end_us)) if time_us <= end_us => wanted(target, None),
        _ if is_lost || time_of(target) <= series.end_us() + END_SPREAD_US => {
            wanted(Target::Latest, Some(series.timeline()))
        }
        _ => None,
    }
}

/// The last time that all shards of a keyspace reach.
async fn first_end_us(store: &Store, group: &Group) -> Result<i64, ArchiveError> {
    let mut end_us = i64::MAX;
    for shard in group.siblings() {
        end_us = end_us.min(Series::open(store, &shard).await?.end_us());
    }
    Ok(end_us)
}
