//! Describes a load of puts on a sharded keyspace, and divides its keys among the cores.
//!
//! Invariants:
//! - The keys and their order depend only on their number, not on the number of shards.
//! - A put goes to a connection on the core that runs its shard.

use std::collections::BTreeMap;

use api::keyspace::shard_of;
use corestone_client::Pipeline;

use super::calls::{address_of, block_on, endpoint_of, in_time};
use crate::cluster::member::Member;
use crate::error::BenchError;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Protocol, Running};

/// The connections to each core.
pub const CONNECTIONS: usize = 4;
const KEY_SIZE_BYTES: usize = 16;
const VALUE_SIZE_BYTES: usize = 256;

/// A closed loop of puts.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The member's cores.
    pub cores: u16,
    /// The keyspace's shards, at least one per core.
    pub shards: u16,
    /// The keys per core.
    pub keys: u64,
    /// The puts in flight per core.
    pub clients: usize,
}

impl Workload {
    /// The puts in flight on each connection.
    pub fn calls_per_connection(&self) -> usize {
        self.clients.div_ceil(CONNECTIONS)
    }

    /// The keys of the core that runs `shards`, as an endless cycle in a shuffled order, and their number.
    ///
    /// # Errors
    /// If these shards have no key.
    pub fn keys_of(&self, shards: &[u16]) -> Result<(DataSet, u64), BenchError> {
        let sizes = [KEY_SIZE_BYTES, VALUE_SIZE_BYTES];
        let count = self.keys * u64::from(self.cores);
        DataSet::new("k/", count, sizes, Distribution::Shuffled)
            .only(|key| shards.contains(&shard_of(key, self.shards)))
            .ok_or_else(|| BenchError::Usage("a core has no keys; raise --keys".to_owned()))
    }

    /// Returns a load over real connections for each of the member's cores, once each core has
    /// completed as many calls as it has keys.
    ///
    /// # Errors
    /// If the shards are not on the expected cores, or a call fails.
    pub fn warm_up(
        &self,
        member: &Member,
        keyspace: &'static str,
        operation: Operation,
    ) -> Result<Vec<Plan>, BenchError> {
        let address = address_of(member);
        let (_, map) = block_on(in_time(Pipeline::connect_to_shard(&address, keyspace, 0)))?;
        let mut shards_by_core = BTreeMap::<u16, Vec<u16>>::new();
        for (shard, core) in (0..).zip(map.cores) {
            shards_by_core.entry(core).or_default().push(shard);
        }
        if shards_by_core.len() != usize::from(self.cores) {
            let (actual, wanted) = (shards_by_core.len(), self.cores);
            let text = format!("the member runs the shards on {actual} cores instead of {wanted}");
            return Err(BenchError::Other(text));
        }
        let (mut plans, mut loads) = (Vec::new(), Vec::<Running>::new());
        for shards in shards_by_core.values() {
            let endpoint = endpoint_of(member).with_keyspace(keyspace).near_shard(shards[0]);
            let (data, keys) = self.keys_of(shards)?;
            let plan = Plan {
                protocol: Protocol::Binary,
                connections: CONNECTIONS,
                pacing: Pacing::Closed { outstanding: CONNECTIONS * self.calls_per_connection() },
                ..Plan::new(vec![endpoint], operation, data)
            };
            loads.push(Plan { calls: Some(keys), ..plan.clone() }.start()?);
            plans.push(plan);
        }
        loads.into_iter().try_for_each(|load| load.join()?.check())?;
        Ok(plans)
    }
}
