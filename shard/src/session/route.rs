//! Says which Raft group a client's request goes to, and refuses requests whose keys belong to
//! another shard of the keyspace. All protocols use these checks.
//!
//! Invariants:
//! - No write puts a key into a shard other than its own.
//! - A keyspace with one shard admits every request, without hashing a key.

use api::keyspace::{GroupKey, HostedId, KeyspaceRecord, shard_of};
use api::routing::{
    CROSS_SHARD_TXN, LOCAL_LEASE_MARK, LOCAL_LEASE_RANDOM_BITS, WRONG_SHARD, shard_of_extended,
    shard_of_range, shard_of_txn,
};
use api::status::{Code, Status};
use api::{ExtendedTxn, TxnRequest};

/// One shard of one keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// The index of the entry that created the keyspace, or 0 for the core's own.
    created_index: u64,
    group: GroupKey,
    shard: u16,
    shards: u16,
}

impl Route {
    /// The core's own keyspace.
    pub const OWN: Route = Route { created_index: 0, group: GroupKey::OWN, shard: 0, shards: 1 };

    /// The route to a shard of a keyspace in the catalog, or else of the core's own.
    pub fn to_shard(record: Option<&KeyspaceRecord>, shard: u16) -> Result<Route, Status> {
        let shards = record.map_or(1, |record| record.options.shards);
        if shards <= shard {
            let last = shards - 1;
            let message = format!("corestone: the keyspace has only the shards 0 to {last}");
            return Err(Status::new(Code::InvalidArgument, message));
        }
        Ok(record.map_or(Route::OWN, |record| {
            let (created_index, group) = (record.created_index, record.group(shard).key());
            Route { created_index, group, shard, shards }
        }))
    }

    #[inline]
    pub fn group(self) -> GroupKey {
        self.group
    }

    /// The same for all shards of a keyspace.
    #[inline]
    pub fn created_index(self) -> u64 {
        self.created_index
    }

    /// Makes the ID of a local lease of a `random` one. Its lowest bits are the shard's number. A keyspace with
    /// one shard marks its IDs too, so that resharding it need not copy them to every shard.
    pub fn local_lease_id(self, random: i64) -> i64 {
        let bits = (1 << LOCAL_LEASE_RANDOM_BITS) - i64::from(self.shards.next_power_of_two());
        LOCAL_LEASE_MARK << LOCAL_LEASE_RANDOM_BITS | random & bits | i64::from(self.shard)
    }

    pub fn is_sharded(self) -> bool {
        1 < self.shards
    }

    /// The group's full ID, unless it is the core's own keyspace.
    pub fn hosted(self) -> Option<HostedId> {
        (self.group != GroupKey::OWN).then(|| HostedId::new(self.created_index, self.group.slot()))
    }

    /// Checks a put, get or delete. One with a range end covers this shard's part of the range.
    #[inline]
    pub fn check_key(self, key: &[u8], range_end: &[u8]) -> Result<(), Status> {
        let is_checked = 1 < self.shards && range_end.is_empty() && !key.is_empty();
        if is_checked && shard_of(key, self.shards) != self.shard {
            return Err(WRONG_SHARD);
        }
        Ok(())
    }

    /// Checks a range that must have no key in another shard, such as the keys of a lock.
    pub fn check_whole_range(self, key: &[u8], range_end: &[u8]) -> Result<(), Status> {
        self.check_shard(shard_of_range(key, range_end, self.shards).ok_or(CROSS_SHARD_TXN)?)
    }

    #[inline]
    pub fn check_txn(self, txn: &TxnRequest<'_>) -> Result<(), Status> {
        if self.shards == 1 {
            return Ok(());
        }
        shard_of_txn(txn, self.shards)?.map_or(Ok(()), |shard| self.check_shard(shard))
    }

    pub fn check_extended(self, extended: &ExtendedTxn<'_>) -> Result<(), Status> {
        if self.shards == 1 {
            return Ok(());
        }
        shard_of_extended(extended, self.shards)?.map_or(Ok(()), |shard| self.check_shard(shard))
    }

    fn check_shard(self, shard: u16) -> Result<(), Status> {
        if shard == self.shard { Ok(()) } else { Err(WRONG_SHARD) }
    }
}
