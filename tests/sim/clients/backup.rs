//! Draws the backup that a simulated restore sends to one shard, and encodes it in import batches.
//!
//! The records are in the order of `corestone ctl keyspace restore`. The batches are much smaller than
//! that command's, so that many faults fall between two of them.

use api::AuthChange;
use engine::command::import::{Finish, RECORDS_MAX, Record, begin_batch};
use engine::lease::Lease;
use engine::mvcc::version::Position;

use super::protocol::{PASSWORD, USER};
use super::workload::{Seen, Workload};
use crate::check::restores::Backup;
use crate::member::fake_hash;
use crate::model::{Event, Range, Request, Store};
use crate::plan::{Plan, Shares};
use crate::random::Random;

/// The number in the backup's values, which no caller has.
const AUTHOR: u64 = 0;
const WRITES: Shares =
    Shares { put: 30, read: 0, delete: 2, txn: 10, lease: 0, compact: 0, mistake: 0 };
/// The records are split into at most this many batches.
const BATCHES_MAX: usize = 16;

/// Draws a backup of the keys that the shard's callers use too.
pub(super) fn draw(plan: &Plan, key_prefix: &str, random: &mut Random) -> Backup {
    let (writes, size_bytes_max) = *random.pick(&[(0, 1), (20, 6_000), (60, 300), (300, 300)]);
    let mut workload = Workload::new(AUTHOR, plan.keys, size_bytes_max, WRITES);
    workload.key_prefix = key_prefix.to_owned();
    let ids = 1..=random.between(0, 4) as i64;
    ids.clone().for_each(|id| workload.on_granted(id));
    let leases = ids.map(|id| (id, random.between(1, 6) as i64)).collect();
    let mut store = Store::default();
    for _ in 0..writes {
        let revision = store.revision();
        let request = workload.draw(random, Seen { revision, ..Seen::default() });
        let events = store.evaluate(&request, revision).expect("it is no mistake").events;
        if !events.is_empty() {
            store.commit(events);
        }
        // If one file is split, the other shards get some of its revisions.
        if !key_prefix.is_empty() && random.chance(400) {
            store.skip_revision();
        }
    }
    let compact_revision = *random.pick(&[0, store.revision() / 2, store.revision()]);
    Backup { store, compact_revision, leases }
}

/// The reads that show whether a member has the backup. The first one returns all of its keys.
pub(super) fn inspections(backup: &Backup) -> Vec<Request> {
    let local = Range { is_serializable: true, ..Range::everything() };
    let ranges = [
        Range { revision: backup.store.revision(), ..local.clone() },
        Range { is_count_only: true, ..local },
        Range { is_count_only: true, ..Range::everything() },
    ];
    let leases = backup.leases.keys().map(|id| Request::LeaseTimeToLive { id: *id });
    ranges.into_iter().map(Request::Range).chain(leases).collect()
}

/// Encodes a backup. With `has_auth`, it has a root with the cluster's password, and authentication on.
pub(super) fn batches(backup: &Backup, has_auth: bool, random: &mut Random) -> Vec<Vec<u8>> {
    let password_hash = &fake_hash(PASSWORD)[..];
    let leases = backup.leases.iter().map(|(&id, &ttl_s)| Record::Lease(Lease { id, ttl_s }));
    let accounts = [
        AuthChange::RoleAdd { role: USER },
        AuthChange::UserAdd { name: USER, password_hash },
        AuthChange::UserGrantRole { name: USER, role: USER },
    ];
    let accounts = accounts.into_iter().filter(|_| has_auth).map(Record::Account);
    // A backup that was taken during a compaction still has older versions.
    let floor = *random.pick(&[backup.compact_revision, backup.compact_revision / 2]);
    let records: Vec<_> = leases.chain(accounts).chain(versions(&backup.store, floor)).collect();
    let finish = [Record::Finish(Finish {
        revision: backup.store.revision(),
        compact_revision: backup.compact_revision,
        auth_revision: if has_auth { random.between(4, 20) } else { 0 },
        root_password_hash: has_auth.then_some(password_hash),
    })];
    let size = records.len().div_ceil(1 + random.slot(BATCHES_MAX)).clamp(1, RECORDS_MAX);
    let parts = records.chunks(size).chain(records.is_empty().then_some(&[][..]));
    let import_id = random.bits();
    let encode = |(records, sequence): (&[Record<'_>], u64)| {
        let mut bytes = begin_batch(import_id, sequence);
        records.iter().for_each(|record| record.encode(&mut bytes));
        bytes
    };
    parts.chain([&finish[..]]).zip(0..).map(encode).collect()
}

/// The versions that a compaction at `floor` leaves.
fn versions(store: &Store, floor: i64) -> impl Iterator<Item = Record<'_>> {
    (1..=store.revision()).flat_map(move |main| {
        (0..).zip(store.changes(main)).filter_map(move |(sub, Event { key, kv, .. })| {
            let at = Position { main, sub };
            match kv {
                Some(kv) => (floor <= main || store.key_at(key, floor) == Some(kv))
                    .then(|| Record::Put { at, kv: kv.as_key_value() }),
                None => (floor <= main).then_some(Record::Deletion { at, key }),
            }
        })
    })
}
