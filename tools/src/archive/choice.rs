//! Chooses what a restore reads: the keyspace, its timeline, and the moment in each of its shards.
//!
//! Invariants:
//! - All shards come from one timeline.
//! - A revision that several timelines or keyspaces may hold is refused until one is named.
//! - The newest timeline is not chosen by default if it began empty.

use super::empty_start::began_empty;
use super::error::ArchiveError;
use super::group::{Group, Selector};
use super::moment::{Moment, Target};
use super::series::{Series, no_timeline};
use super::store::{Scratch, Store};
use super::time;

/// What the operator has asked for.
#[derive(Debug)]
pub(super) struct Request<'a> {
    pub keyspace: &'a Selector,
    pub keyspace_id: Option<u64>,
    pub timeline: Option<u64>,
    pub target: Target,
    pub base: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Choice {
    /// One group, or all shards of a keyspace.
    pub groups: Vec<Group>,
    pub timeline: u64,
    /// Whether the keyspace has other timelines.
    pub has_others: bool,
}

impl Request<'_> {
    pub(super) async fn choose(
        &self,
        store: &Store,
        scratch: &Scratch,
    ) -> Result<Choice, ArchiveError> {
        let keyspaces = self.keyspaces(store).await?;
        let mut timelines: Vec<_> = keyspaces.iter().flat_map(Series::by_timeline).collect();
        timelines.sort_by_key(Series::timeline);
        timelines.retain(|it| self.timeline.is_none_or(|name| name == it.timeline()));
        let newest = timelines.last().ok_or_else(|| no_timeline(self.timeline.unwrap_or(1)))?;
        let series = match self.target {
            _ if timelines.len() == 1 => newest,
            Target::Latest => {
                self.check_start(store, &timelines, scratch).await?;
                newest
            }
            Target::Revision(revision) => {
                self.holder_of(revision, &timelines).await?.unwrap_or(newest)
            }
            Target::Time { time_us, .. } => self.current_at(time_us, &timelines).await?,
        };
        let group = &series.group;
        let is_sharded = self.keyspace.shard.is_none() && 1 < group.shards;
        if is_sharded && (matches!(self.target, Target::Revision(_)) || self.base.is_some()) {
            return Err(ArchiveError::Refused(
                "each shard has its own revisions and bases; give --to-time or --latest, or name one \
                 shard as NAME/SHARD"
                    .to_owned(),
            ));
        }
        let shards = self.keyspace.shard.map_or(0..group.shards, |shard| shard..shard + 1);
        Ok(Choice {
            groups: shards.map(|shard| Group { shard, ..group.clone() }).collect(),
            timeline: series.timeline(),
            has_others: 1 < series.timelines.len(),
        })
    }

    /// Refuses the last of `timelines` if it began without the data of the one before.
    async fn check_start(
        &self,
        store: &Store,
        timelines: &[Series],
        scratch: &Scratch,
    ) -> Result<(), ArchiveError> {
        let Some((newest, others)) = timelines.split_last() else { return Ok(()) };
        // A store may have begun empty several times.
        let has_writes = |it: &&Series| it.spans.iter().any(|span| 1 < span.last.last_revision);
        let Some(earlier) = others.iter().rfind(has_writes).or(others.last()) else {
            return Ok(());
        };
        if self.timeline.is_some() || !began_empty(store, newest, earlier, scratch).await? {
            return Ok(());
        }
        let (old, new) = (earlier.timeline(), newest.timeline());
        Err(ArchiveError::Refused(format!(
            "timeline {new} of keyspace {} began empty, or with no key of timeline {old}, as when a \
             member has lost its directory; give --timeline {old} for the data from before, which \
             ends at {}, or --timeline {new} for what was written since; with --all, give that time as \
             --to-time",
            self.keyspace,
            time::show(earlier.end_us())
        )))
    }

    /// Finds the moment in one of the chosen groups.
    pub(super) async fn moment_in(
        &self,
        store: &Store,
        group: &Group,
        timeline: u64,
    ) -> Result<(Series, Moment), ArchiveError> {
        let whole = Series::open(store, group).await?;
        let is_superseded =
            self.target == Target::Latest && self.timeline.is_none() && timeline < whole.timeline();
        let series = whole.by_timeline().find(|it| it.timeline() == timeline && !is_superseded);
        let series = series.ok_or_else(|| {
            ArchiveError::Refused(format!(
                "keyspace {group} is in timeline {}, and the restore began with timeline {timeline}; \
                 run it again once the backup has caught up, or give --timeline",
                whole.timeline()
            ))
        })?;
        let moment = Moment::find(&series, self.target, self.base).await?;
        Ok((series, moment))
    }

    /// One series for each keyspace that may be meant.
    async fn keyspaces(&self, store: &Store) -> Result<Vec<Series>, ArchiveError> {
        store.expect_readable().await?;
        let (selector, mut groups) = (self.keyspace, store.groups().await?);
        groups.retain(|it| selector.matches(it) && self.keyspace_id.is_none_or(|id| id == it.id));
        groups.dedup_by_key(|group| (group.id, group.shards));
        let mut keyspaces = Vec::new();
        for group in &groups {
            keyspaces.push(Series::open(store, group).await?);
        }
        keyspaces.retain(|series| !series.has_expired());
        let mut ids: Vec<_> = keyspaces.iter().map(|it| format!("{:x}", it.group.id)).collect();
        ids.dedup();
        match (&ids[..], self.target) {
            ([], _) => Err(ArchiveError::Refused(format!(
                "the archive has no keyspace {selector}; `corestone backup list` shows its keyspaces"
            ))),
            ([_], _) | (_, Target::Time { .. }) => Ok(keyspaces),
            _ => Err(ArchiveError::Refused(format!(
                "the archive has several keyspaces called {selector}; give --keyspace-id one of {}",
                ids.join(", ")
            ))),
        }
    }

    async fn holder_of<'a>(
        &self,
        revision: i64,
        timelines: &'a [Series],
    ) -> Result<Option<&'a Series>, ArchiveError> {
        let mut holders = Vec::new();
        for series in timelines {
            match Moment::find(series, self.target, self.base).await {
                // A lost file may have held it.
                Ok(_) | Err(ArchiveError::Defect(_)) => holders.push(series),
                Err(ArchiveError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        if holders.len() <= 1 {
            return Ok(holders.pop());
        }
        let names: Vec<_> = holders.iter().map(|it| it.timeline().to_string()).collect();
        Err(ArchiveError::Refused(format!(
            "several timelines of keyspace {} have a revision {revision}; give --timeline one of {}, \
             which `corestone backup list` describes",
            self.keyspace,
            names.join(", ")
        )))
    }

    /// The last to have begun of the timelines that have the time. If none has it, the last to have
    /// begun before it, whose search then gives the reason.
    async fn current_at<'a>(
        &self,
        time_us: i64,
        timelines: &'a [Series],
    ) -> Result<&'a Series, ArchiveError> {
        let mut best = ((false, false, None), &timelines[0]);
        for series in timelines {
            let (has_time, may_have_time) = match Moment::find(series, self.target, None).await {
                Ok(_) => (true, true),
                Err(ArchiveError::Defect(_)) => (false, true),
                Err(ArchiveError::Refused(_)) => (false, false),
                Err(error) => return Err(error),
            };
            let start_us = series.spans.first().map(|it| it.from_us).filter(|it| *it <= time_us);
            if best.0 < (has_time, may_have_time, start_us) {
                best = ((has_time, may_have_time, start_us), series);
            }
        }
        Ok(best.1)
    }
}
