//! What a Kubernetes cluster of a given size stores: its resources, keys and values.
//!
//! Invariant: keys, sizes and bytes come from fixed seeds, so both servers get the same data.

use std::time::Duration;

use api::random::Random;
use bytes::Bytes;

use super::results::Operation;

/// The cluster that a trial simulates, and for how long.
#[derive(Clone, Copy, Debug)]
pub struct Model {
    /// The number of Kubernetes nodes.
    pub nodes: u32,
    /// How long an Event is kept.
    pub event_lifetime: Duration,
    /// The length of the measurement, which is three compaction intervals.
    pub measurement: Duration,
    /// What an operator does in that time.
    pub operation: Option<Operation>,
}

impl Model {
    /// Kubernetes' default intervals.
    pub fn full(nodes: u32) -> Model {
        let [event_lifetime, measurement] = [3600, 900].map(Duration::from_secs);
        Model { nodes, event_lifetime, measurement, operation: None }
    }

    /// The same rates, with less history and fewer Events.
    pub fn scaled(nodes: u32) -> Model {
        let [event_lifetime, measurement] = [300, 180].map(Duration::from_secs);
        Model { nodes, event_lifetime, measurement, operation: None }
    }

    pub(super) fn compaction_interval(&self) -> Duration {
        self.measurement / 3
    }

    /// The time until the history has reached its largest size.
    pub(super) fn warm_up(&self) -> Duration {
        2 * self.compaction_interval()
    }

    /// The number of objects in a steady state.
    pub(super) fn objects(&self, resource: Resource) -> u64 {
        match resource {
            Resource::Lease | Resource::Node => self.nodes.into(),
            Resource::Pod => u64::from(self.nodes * PODS_PER_NODE),
            Resource::Event => self.events_in(self.event_lifetime),
        }
    }

    /// How long an API server gives new Events the same lease. It is added to the lease's TTL.
    pub(super) fn lease_reuse(&self) -> Duration {
        (self.event_lifetime / 20).min(Duration::from_secs(60))
    }

    pub(super) fn events_per_lease(&self) -> u64 {
        (self.events_in(self.lease_reuse()) / API_SERVERS as u64).clamp(1, EVENTS_PER_LEASE_MAX)
    }

    fn events_in(&self, time: Duration) -> u64 {
        u64::from(self.nodes * EVENTS_PER_POD) * time.as_secs() / POD_PERIOD_S
    }
}

/// A type of object. `Lease` and `Event` are Kubernetes' objects, not etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Resource {
    Lease,
    Node,
    Pod,
    Event,
}

impl Resource {
    pub const ALL: [Resource; 4] =
        [Resource::Lease, Resource::Node, Resource::Pod, Resource::Event];

    pub fn prefix(self) -> &'static [u8] {
        match self {
            Resource::Lease => b"/registry/leases/",
            Resource::Node => b"/registry/minions/",
            Resource::Pod => b"/registry/pods/",
            Resource::Event => b"/registry/events/",
        }
    }

    pub fn mean_size_bytes(self) -> u64 {
        match self {
            Resource::Lease => 500,
            Resource::Node => 8000,
            Resource::Pod => 4000,
            Resource::Event => 600,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Object {
    pub resource: Resource,
    pub node: u32,
    /// Numbers the Pods of a node, or its Events.
    pub serial: u32,
}

impl Object {
    /// Names are scattered, so neither the fill nor the load writes in key order.
    pub fn key(self) -> Vec<u8> {
        let name = self.random().bits();
        let digits = (0..16).map(|at| b"0123456789abcdef"[(name >> (4 * at)) as usize & 15]);
        let mut key = Vec::with_capacity(64);
        key.extend_from_slice(self.resource.prefix());
        match self.resource {
            Resource::Lease => key.extend_from_slice(b"kube-node-lease/node-"),
            Resource::Node => key.extend_from_slice(b"node-"),
            Resource::Pod | Resource::Event => {
                key.extend_from_slice(b"namespace-");
                key.extend(digits.clone().take(2));
                key.extend_from_slice(b"/workload-");
            }
        }
        key.extend(digits);
        key
    }

    /// Its place among the `SLOTS_PER_NODE` of each node. An Event is written once and has none.
    pub fn slot(self) -> Option<usize> {
        let within = match self.resource {
            Resource::Lease => 0,
            Resource::Node => 1,
            Resource::Pod => 2 + self.serial % (PODS_PER_NODE + 1),
            Resource::Event => return None,
        };
        Some(self.node as usize * SLOTS_PER_NODE + within as usize)
    }

    /// Its first number is different for each object of a resource.
    fn random(self) -> Random {
        Random::new(u64::from(self.node) << 32 | u64::from(self.serial))
    }
}

/// Random bytes, of which every value is a slice.
pub(super) struct Values(Bytes);

impl Values {
    pub fn new() -> Values {
        let mut random = Random::new(0);
        Values((0..POOL_BYTES / 8).flat_map(|_| random.bits().to_le_bytes()).collect())
    }

    /// An object keeps its size, and `version` chooses the bytes.
    pub fn of(&self, object: Object, version: u64) -> Bytes {
        let (mut random, mean) = (object.random(), object.resource.mean_size_bytes());
        let size = mean / 2 + random.below(mean + 1);
        let start = Random::new(random.bits() ^ version).below(POOL_BYTES - size);
        self.0.slice(start as usize..(start + size) as usize)
    }
}

pub(super) const API_SERVERS: usize = 3;
pub(super) const PODS_PER_NODE: u32 = 10;
/// Each node replaces one Pod in this time.
pub(super) const POD_PERIOD_S: u64 = 200;
pub(super) const EVENTS_PER_POD: u32 = 4;
pub(super) const EVENTS_PER_LEASE_MAX: u64 = 1000;
/// The Lease, the Node, the Pods, and the Pod that is being deleted.
pub(super) const SLOTS_PER_NODE: usize = PODS_PER_NODE as usize + 3;
const POOL_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_has_the_documented_size() {
        let model = Model::full(100_000);
        let objects = Resource::ALL.map(|it| model.objects(it));
        let bytes = Resource::ALL.map(|it| model.objects(it) * it.mean_size_bytes());
        assert_eq!([objects, bytes].map(|it| it.iter().sum::<u64>()), [8_400_000, 9_170_000_000]);
        let times = |it: Model| [it.compaction_interval(), it.warm_up()].map(|it| it.as_secs());
        assert_eq!([model, Model::scaled(1)].map(times), [[300, 600], [60, 120]]);
        assert_eq!([model, Model::scaled(1)].map(|it| it.events_per_lease()), [1000, 1]);
    }

    #[test]
    fn sizes_are_spread_around_the_mean() {
        let values = Values::new();
        let lease = |node| Object { resource: Resource::Lease, node, serial: 0 };
        let mut sizes: Vec<_> = (0..10_000).map(|node| values.of(lease(node), 0).len()).collect();
        sizes.sort_unstable();
        assert_eq!((sizes[0], sizes[9999]), (250, 750));
        assert!(sizes[2500].abs_diff(375) < 10 && sizes[5000].abs_diff(500) < 10);
        assert_ne!(values.of(lease(0), 0), values.of(lease(0), 1));
    }
}
