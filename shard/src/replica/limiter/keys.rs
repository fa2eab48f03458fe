//! Counts keys for the limit on them. A key has no owner, so a user's keys are those that it may write.
//!
//! Invariant: no count waits for the disk. Where a page is missing, it is requested, and the count errs
//! towards a refusal.

use api::{Access, Command, Computation, ExtendedTxn, PutRequest, RequestOp, TxnRequest};
use engine::auth::ROOT;

use crate::call::Unavailable;
use crate::replica::state::context::Context;

/// A user with more roles or permissions than this is taken to have all keys.
const PERMISSIONS_MAX: usize = 128;
/// Producers leave the last tenth of the limit to other writers.
const PRODUCERS_MARGIN_SHARE: u64 = 10;

/// What a write would do to the number of keys if it were applied now.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Growth {
    /// The most keys that it creates.
    pub created: u64,
    /// The same, less those that it certainly deletes.
    pub net: u64,
    pub writer: Writer,
}

/// Who makes a write. A backlog must stop a queue's producers before its consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Writer {
    /// It appends, and deletes no existing key.
    Producer,
    /// The same, but it appends only where no key is, so there is no backlog.
    FirstProducer,
    /// It claims, or deletes several existing keys, as it does with a job and its mark.
    Consumer,
    #[default]
    Other,
}

impl Growth {
    /// The keys to count for this write, and the most keys that there may then be under a limit of `max`.
    /// With a limit of 1,000, producers stop at 900. Consumers go on up to 2,000, as each job may have a mark.
    /// An empty queue takes a job up to 1,100, so that the keys of its idle waiters cannot keep it empty.
    pub fn added_and_allowed(&self, max: u64) -> (u64, u64) {
        match self.writer {
            Writer::Producer => (self.net, max - max / PRODUCERS_MARGIN_SHARE),
            Writer::FirstProducer => {
                (self.net, max.saturating_add(max.div_ceil(PRODUCERS_MARGIN_SHARE)))
            }
            // A claim may find fewer jobs than it asks for, so only the keys that exist count.
            Writer::Consumer => (0, max.saturating_mul(2)),
            Writer::Other => (self.net, max),
        }
    }

    /// The refusal of this write if the stored keys alone leave no capacity for it. Clients do not repeat it.
    pub fn lasting_refusal(&self) -> Option<Unavailable> {
        match self.writer {
            Writer::Producer | Writer::FirstProducer => Some(Unavailable::BacklogNearKeyLimit),
            Writer::Consumer => Some(Unavailable::FarBeyondKeyLimit),
            Writer::Other => None,
        }
    }
}

pub(super) fn growth(cx: &Context, command: &Command<'_>) -> Growth {
    let finishes = |txn| {
        let deletions = cx.store.is_open().then(|| cx.engine.deletions(txn));
        1 < deletions.iter().flatten().filter(|finds| **finds == Some(true)).count()
    };
    let writer = match command {
        Command::Extended(txn) if cx.store.is_open() && cx.engine.only_appends(txn) => {
            if has_backlog(cx, txn) {
                Writer::Producer
            } else {
                Writer::FirstProducer
            }
        }
        Command::Extended(txn) if txn.claims().next().is_some() => Writer::Consumer,
        Command::Extended(txn) if finishes(txn.placeholders()) => Writer::Consumer,
        Command::Txn(txn) if finishes(txn) => Writer::Consumer,
        _ => Writer::Other,
    };
    Growth { writer, ..of_command(cx, command) }
}

fn has_backlog(cx: &Context, txn: &ExtendedTxn<'_>) -> bool {
    let mut appends = txn.all_computed().filter(|(_, it)| *it == Computation::Append);
    appends.any(|(put, _)| count(cx, put.key, &api::prefix_end(put.key)) != Some(0))
}

fn of_command(cx: &Context, command: &Command<'_>) -> Growth {
    match command {
        Command::Put(put) => of_put(cx, put),
        Command::Txn(txn) => of_txn(cx, txn),
        Command::Extended(extended) => {
            // These create their keys even if their placeholder's exists.
            let missed = extended.all_computed().map(|(put, computation)| match computation {
                Computation::Append => 1 - of_put(cx, put).created,
                Computation::Claim(search) => search.jobs_max() as u64 - of_put(cx, put).created,
                Computation::Add { .. } | Computation::Grant { .. } => 0,
            });
            let missed: u64 = missed.sum();
            let growth = of_txn(cx, extended.placeholders());
            Growth { created: growth.created + missed, net: growth.net + missed, ..growth }
        }
        _ => Growth::default(),
    }
}

fn of_put(cx: &Context, put: &PutRequest<'_>) -> Growth {
    let created = u64::from(count(cx, put.key, b"") != Some(1));
    Growth { created, net: created, ..Growth::default() }
}

fn of_txn(cx: &Context, txn: &TxnRequest<'_>) -> Growth {
    let [one, other] = [&txn.success, &txn.failure].map(|ops| {
        let (mut created, mut deleted) = (0, 0);
        for op in ops {
            match op {
                RequestOp::Put(put) => created += of_put(cx, put).created,
                RequestOp::Txn(nested) => created += of_txn(cx, nested).created,
                // Deletions may overlap, so only the largest is certain.
                RequestOp::DeleteRange(it) => {
                    deleted = count(cx, it.key, it.range_end).unwrap_or(0).max(deleted)
                }
                RequestOp::Range(_) => {}
            }
        }
        Growth { created, net: created.saturating_sub(deleted), ..Growth::default() }
    });
    Growth { created: one.created.max(other.created), net: one.net.max(other.net), ..one }
}

/// The keys of a user, or of the whole group, unless they cannot be counted now.
pub(super) fn held_by(cx: &Context, user: Option<&str>) -> Option<u64> {
    user.map_or(Some(cx.engine.keys_count()), |user| writable(cx, user))
}

fn writable(cx: &Context, user: &str) -> Option<u64> {
    let Some(user) = cx.rules().users().get(user) else { return Some(0) };
    let roles = user.roles.iter().filter_map(|role| cx.rules().roles().get(role));
    let has_many = PERMISSIONS_MAX < user.roles.len()
        || PERMISSIONS_MAX < roles.clone().map(|role| role.len()).sum();
    if has_many || user.roles.contains(ROOT) {
        return Some(cx.engine.keys_count());
    }
    let writable = roles.flatten().filter(|(_, access)| **access != Access::Read);
    let mut ranges: Vec<_> = writable.map(|(range, _)| range).collect();
    ranges.sort_unstable();
    // Ranges may overlap. The keys below `next` have been counted.
    let (mut sum, mut next) = (0, Vec::new());
    for (key, range_end) in ranges {
        let start = key.max(&next);
        let end = match range_end[..] {
            [0] => return Some(sum + count(cx, start, range_end)?),
            [] => [&key[..], &[0]].concat(),
            _ => range_end.clone(),
        };
        if *start < end {
            sum += count(cx, start, &end)?;
            next = end;
        }
    }
    Some(sum)
}

/// The number of keys in a range, unless that cannot be read now.
pub(super) fn count(cx: &Context, key: &[u8], range_end: &[u8]) -> Option<u64> {
    cx.store.is_open().then(|| cx.engine.count_keys_now(key, range_end))?
}
