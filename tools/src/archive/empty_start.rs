//! Finds out whether a timeline began with an empty store, as when a member has lost its directory and
//! restarted. The data is then in the timeline before.
//!
//! Clients may write to the new store before the backup sees it, so its first base need not be empty.

use std::collections::HashSet;

use api::KeyValue;

use super::error::{ArchiveError, defect_of};
use super::moment::Moment;
use super::rebuild::{Rebuilt, name_of};
use super::series::{Series, Span};
use super::store::{Scratch, Store};

/// A store whose first known revision is this high has been raised by a recovery.
const RAISED_REVISION_MIN: i64 = 1_000_000_000;

/// Whether `newest` began without the keys that `earlier` ends with. Both are timelines of one shard.
/// If a file that would show it is lost, it may have.
pub(super) async fn began_empty(
    store: &Store,
    newest: &Series,
    earlier: &Series,
    scratch: &Scratch,
) -> Result<bool, ArchiveError> {
    let (Some(first), Some(last)) = (newest.spans.first(), earlier.spans.last()) else {
        return Ok(false);
    };
    let is_same_store = first.last.identity.is_some() && first.last.identity == last.last.identity;
    if RAISED_REVISION_MIN <= first.base.revision || (is_same_store && 1 < first.base.revision) {
        return Ok(false);
    }
    // Clients that write the same again make a new store look like a restored one.
    let start = newest.timelines.iter().find(|it| it.0 == newest.timeline()).map_or(0, |it| it.1);
    let start = newest.segment(start).await?;
    let is_marked = start.is_some_and(|segment| segment.marks().any(|mark| mark.began_empty));
    let compared = async {
        let mut inherited = HashSet::new();
        let at_start = |series: &Series| series.spans.first().map(moment_of_base);
        if !is_marked {
            visit(store, newest, at_start, scratch, |kv| inherited.extend([digest_of(kv)])).await?;
        }
        let (mut had_keys, mut shares_key) = (false, false);
        let at_end = |series: &Series| series.spans.last().map(moment_at_end);
        let compare = |kv: &KeyValue<'_>| {
            had_keys = true;
            shares_key =
                shares_key || (!inherited.is_empty() && inherited.contains(&digest_of(kv)));
        };
        visit(store, earlier, at_end, scratch, compare).await?;
        Ok(had_keys && !shares_key)
    };
    Ok(defect_of(compared.await)?.unwrap_or(true))
}

fn moment_of_base(Span { base, .. }: &Span) -> Moment {
    Moment::at(base, base.revision, base.sequence)
}

fn moment_at_end(Span { base, last, .. }: &Span) -> Moment {
    Moment::at(base, last.last_revision, last.sequence)
}

/// Visits the keys of all shards in the timeline of `shard`.
async fn visit(
    store: &Store,
    shard: &Series,
    moment_in: impl Fn(&Series) -> Option<Moment>,
    scratch: &Scratch,
    mut visit: impl FnMut(&KeyValue<'_>),
) -> Result<(), ArchiveError> {
    for group in shard.group.siblings() {
        if let Some(series) = Series::open_timeline(store, &group, shard.timeline()).await?
            && let Some(moment) = moment_in(&series)
        {
            Rebuilt::read(&series, &moment, scratch).await?.for_each_key(&mut visit)?;
        }
    }
    Ok(())
}

fn digest_of(kv: &KeyValue<'_>) -> [u8; 16] {
    name_of(&[&name_of(kv.key)[..], &name_of(kv.value), &kv.mod_revision.to_le_bytes()].concat())
}
