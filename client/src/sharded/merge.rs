//! Combines the responses of a keyspace's shards into the response that one store with all their
//! keys would give.
//!
//! Invariants:
//! - A key is in only one shard, so only a folder can be in several responses.
//! - As in one store, rows that are equal in the sort column are in ascending key order.

use std::cmp::Ordering;

use api::status::Status;
use api::{
    DeleteRangeResponse, KeyValue, KvList, RangeRequest, RangeResponse, SortOrder, SortTarget,
};

use crate::error::{Error, UNKNOWN, invalid_argument};

/// The request that each shard gets for a range over several of them.
pub(super) fn part_of(range: RangeRequest<'_>) -> Result<RangeRequest<'_>, Error> {
    let revisions = [
        range.revision.max(0),
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    if revisions != [0; 5] || matches!(range.sort_target, SortTarget::Create | SortTarget::Mod) {
        return Err(invalid_argument(
            "each shard counts its own revisions, so a range over several shards cannot be read \
             at one revision, nor filtered or sorted by revision; use a cursor, or keys with one \
             {tag}",
        ));
    }
    Ok(RangeRequest {
        // Without a direction, a shard would apply the limit before it sorts.
        sort_order: match range.sort_order {
            SortOrder::None => SortOrder::Ascend,
            order => order,
        },
        keys_only: range.keys_only && range.sort_target != SortTarget::Value,
        ..range
    })
}

/// Merges the responses to [`part_of`] a range.
pub(super) fn ranges(range: &RangeRequest<'_>, parts: &[RangeResponse]) -> RangeResponse {
    let mut rows: Vec<KeyValue<'_>> = parts.iter().flat_map(|part| part.kvs.iter()).collect();
    // The stable sort merges runs that are already in order.
    rows.sort_by(|one, other| compare(range, one, other));
    let limit = rows_max(range.limit);
    let more = limit < rows.len() || parts.iter().any(|part| part.more);
    let strip = |kv| if range.keys_only { KeyValue { value: b"", ..kv } } else { kv };
    let kvs = rows.into_iter().take(limit).map(strip).collect();
    RangeResponse { revision: 0, kvs, more, count: sum(parts.iter().map(|part| part.count)) }
}

/// Merges the responses to a listing.
pub(super) fn listings(limit: i64, parts: &[RangeResponse]) -> RangeResponse {
    let mut rows: Vec<KeyValue<'_>> = parts.iter().flat_map(|part| part.kvs.iter()).collect();
    rows.sort_by_key(|kv| kv.key);
    rows.dedup_by_key(|kv| kv.key);
    let more = rows_max(limit) < rows.len() || parts.iter().any(|part| part.more);
    rows.truncate(rows_max(limit));
    RangeResponse { revision: 0, count: rows.len() as i64, kvs: KvList::from_iter(rows), more }
}

/// The limit with which each of several shards is read first. Hashing spreads keys evenly, so twice a shard's
/// share of a page is nearly always enough. Any order but by key has the member sort the whole range, which must not
/// happen twice.
pub(super) fn first_limit(range: &RangeRequest<'_>, shards: usize) -> i64 {
    const SPARE_ROWS: i64 = 16;
    if range.limit <= 0 || range.count_only || range.sort_target != SortTarget::Key {
        return range.limit;
    }
    (range.limit / shards as i64).saturating_mul(2).saturating_add(SPARE_ROWS).min(range.limit)
}

/// The positions of the parts that end before the page does, although their shards have more.
pub(super) fn incomplete(range: &RangeRequest<'_>, parts: &[&RangeResponse]) -> Vec<usize> {
    let mut rows: Vec<KeyValue<'_>> = parts.iter().flat_map(|part| part.kvs.iter()).collect();
    rows.sort_by(|one, other| compare(range, one, other));
    rows.dedup_by_key(|kv| kv.key);
    let page_end = rows.get(rows_max(range.limit) - 1);
    let ends_early = |part: &RangeResponse| match (part.kvs.iter().last(), page_end) {
        (Some(last), Some(end)) => compare(range, &last, end).is_lt(),
        _ => true,
    };
    (0..parts.len()).filter(|at| parts[*at].more && ends_early(parts[*at])).collect()
}

fn rows_max(limit: i64) -> usize {
    usize::try_from(limit).ok().filter(|limit| 0 < *limit).unwrap_or(usize::MAX)
}

fn compare(range: &RangeRequest<'_>, one: &KeyValue<'_>, other: &KeyValue<'_>) -> Ordering {
    let ascending = match range.sort_target {
        SortTarget::Key => one.key.cmp(other.key),
        SortTarget::Version => one.version.cmp(&other.version),
        SortTarget::Value => one.value.cmp(other.value),
        SortTarget::Create | SortTarget::Mod => unreachable!("part_of refuses these"),
    };
    let is_descending = range.sort_order == SortOrder::Descend;
    let by_column = if is_descending { ascending.reverse() } else { ascending };
    by_column.then_with(|| one.key.cmp(other.key))
}

pub(super) fn deletions(parts: &[DeleteRangeResponse]) -> DeleteRangeResponse {
    let mut rows: Vec<KeyValue<'_>> = parts.iter().flat_map(|part| part.prev_kvs.iter()).collect();
    rows.sort_by_key(|kv| kv.key);
    let deleted = sum(parts.iter().map(|part| part.deleted));
    DeleteRangeResponse { revision: 0, deleted, prev_kvs: KvList::from_iter(rows) }
}

fn sum(counts: impl Iterator<Item = i64>) -> i64 {
    counts.fold(0, i64::saturating_add)
}

/// Returns every shard's response to a write, or one error for all of them. The error has a known
/// outcome only if no shard can have changed.
pub(crate) fn writes<T>(action: &str, outcomes: Vec<Result<T, Error>>) -> Result<Vec<T>, Error> {
    let errors = || {
        let errors = outcomes.iter().map(|outcome| outcome.as_ref().err());
        errors.enumerate().filter_map(|(shard, error)| Some((shard, error?)))
    };
    let unknown = errors().find(|(_, error)| error.is_outcome_unknown());
    let Some((shard, error)) = unknown.or_else(|| errors().next()) else {
        return outcomes.into_iter().collect();
    };
    let (count, done) = (outcomes.len(), outcomes.len() - errors().count());
    if done == 0 {
        return Err(error.clone());
    }
    let message = format!(
        "{action} succeeded in only {done} of {count} shards; repeat it to finish (shard {shard}: \
         {error})"
    );
    Err(Error::Status { code: UNKNOWN, message })
}

/// Like [`writes`], for a write that a shard refuses with `done` if it has been made before. That
/// is an error only if every shard says so, which lets a caller finish a write that partly failed.
pub(super) fn repeatable_writes<T>(
    action: &str,
    outcomes: Vec<Result<T, Error>>,
    done: &Status,
) -> Result<Vec<T>, Error> {
    let done = Error::from_status(done);
    if outcomes.iter().all(|outcome| outcome.as_ref().is_err_and(|error| *error == done)) {
        return Err(done);
    }
    let outcomes = outcomes.into_iter().map(|outcome| match outcome {
        Err(error) if error == done => Ok(None),
        outcome => outcome.map(Some),
    });
    Ok(writes(action, outcomes.collect())?.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(keys: &[&str], more: bool) -> RangeResponse {
        let rows = keys.iter().map(|key| KeyValue { key: key.as_bytes(), ..Default::default() });
        RangeResponse { kvs: rows.collect(), more, ..RangeResponse::default() }
    }

    #[test]
    fn a_shard_is_read_for_its_share_and_again_only_if_the_page_goes_past_it() {
        let page = |limit| RangeRequest { limit, ..RangeRequest::default() };
        let limits = [(1000, 100), (1000, 2), (10, 100), (0, 100), (i64::MAX, 1)];
        assert_eq!(
            limits.map(|(limit, shards)| first_limit(&page(limit), shards)),
            [36, 1000, 10, 0, i64::MAX]
        );
        assert_eq!(
            first_limit(&RangeRequest { sort_target: SortTarget::Value, ..page(1000) }, 100),
            1000
        );

        let parts = [&part(&["a/", "c"], true), &part(&["a/", "d"], true), &part(&["b"], false)];
        assert_eq!(
            [3, 4, 5].map(|limit| incomplete(&page(limit), &parts)),
            [vec![], vec![0], vec![0, 1]]
        );
    }

    #[test]
    fn a_folder_of_several_shards_is_listed_and_counted_once() {
        let parts = [part(&["a/", "c"], false), part(&["a/", "b/"], false), part(&[], false)];
        let all = RangeResponse { count: 3, ..part(&["a/", "b/", "c"], false) };
        assert_eq!([listings(0, &parts), listings(3, &parts)], [all.clone(), all]);
        assert_eq!(listings(2, &parts), RangeResponse { count: 2, ..part(&["a/", "b/"], true) });
        assert!(listings(1, &[part(&["a/"], false), part(&["a/"], true)]).more);
    }

    #[test]
    fn a_write_has_a_known_outcome_only_if_no_shard_can_have_changed() {
        let refused = || Err::<(), _>(invalid_argument("no"));
        let error_of = |outcomes| writes("the deletion", outcomes).unwrap_err();
        assert_eq!(error_of(vec![refused(), refused()]), invalid_argument("no"));
        assert_eq!(error_of(vec![refused(), Err(Error::Timeout)]), Error::Timeout);
        let partial = error_of(vec![Ok(()), refused()]);
        assert!(partial.is_outcome_unknown());
        let text =
            "the deletion succeeded in only 1 of 2 shards; repeat it to finish (shard 1: no)";
        assert_eq!(partial.to_string(), text);
    }
}
