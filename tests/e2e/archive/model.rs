//! Makes random writes, and works out by itself what the store must hold after each revision.

use bytes::Bytes;
use kit::archive::now_us;
use kit::blocking::{Client, State};
use kit::random;
use kit::random::Random;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use net::etcd::proto::etcdserverpb::request_op::Request;
use net::etcd::proto::mvccpb::KeyValue;

/// The TTL that a restore gives a lease whose own it does not know.
const UNKNOWN_TTL_S: i64 = 60;

/// A revision's state, and the times between which it was written.
struct Written {
    state: State,
    sent_us: i64,
    acknowledged_us: i64,
}

pub struct Model {
    pub random: Random,
    pub now: State,
    /// From revision 1 on.
    history: Vec<Written>,
    leases_granted: i64,
}

impl Model {
    /// The model of an empty store.
    pub fn new(test: &str) -> Model {
        let now = State { revision: 1, ..State::default() };
        let history = vec![Written { state: now.clone(), sent_us: 0, acknowledged_us: 0 }];
        Model { random: random::for_this_run(test), now, history, leases_granted: 0 }
    }

    /// Makes random requests until the store has `count` more revisions.
    pub fn write(&mut self, client: &Client, count: i64) {
        let end = self.now.revision + count;
        while self.now.revision < end {
            match self.random.below(20) {
                0..2 => self.grant(client),
                2 => self.revoke(client),
                _ => {
                    let operations = self.operations();
                    self.transact(client, operations);
                }
            }
        }
    }

    pub fn put(&mut self, client: &Client, key: &str, value: Vec<u8>) {
        let put = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.into(),
            ..Default::default()
        };
        self.transact(client, vec![Request::RequestPut(put)]);
    }

    /// One to three operations, each on its own set of keys.
    fn operations(&mut self) -> Vec<Request> {
        let (first, count) = (self.random.below(4), 1 + self.random.below(3));
        let operation = |set: u64| {
            let key = Bytes::from(format!("{}/{}", set % 4, self.random.below(6)));
            match self.random.below(12) {
                0 => {
                    let range_end = format!("{}/~", set % 4).into();
                    Request::RequestDeleteRange(pb::DeleteRangeRequest {
                        key,
                        range_end,
                        prev_kv: false,
                    })
                }
                1 | 2 => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key,
                    ..Default::default()
                }),
                kind => {
                    let value =
                        (0..self.random.below(40)).map(|_| self.random.bits() as u8).collect();
                    let lease = self.any_lease().filter(|_| kind < 6).unwrap_or(0);
                    Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
                }
            }
        };
        (first..first + count).map(operation).collect()
    }

    fn any_lease(&mut self) -> Option<i64> {
        let count = self.now.leases.len().max(1) as u64;
        self.now.leases.keys().nth(self.random.below(count) as usize).copied()
    }

    fn grant(&mut self, client: &Client) {
        self.leases_granted += 1;
        // Some IDs are negative, which a backup file sorts after the others.
        let id = self.leases_granted * if self.leases_granted % 4 == 0 { -1 } else { 1 };
        let _: pb::LeaseGrantResponse =
            client.call(Method::LeaseGrant, pb::LeaseGrantRequest { id, ttl: ttl_of(id) });
        self.now.leases.insert(id, ttl_of(id));
    }

    fn revoke(&mut self, client: &Client) {
        let (Some(id), sent_us) = (self.any_lease(), now_us()) else { return };
        let response: pb::LeaseRevokeResponse =
            client.call(Method::LeaseRevoke, pb::LeaseRevokeRequest { id });
        self.now.leases.remove(&id);
        self.now.keys.retain(|_, kv| kv.lease != id);
        self.finish(sent_us, response.header.unwrap().revision);
    }

    fn transact(&mut self, client: &Client, operations: Vec<Request>) {
        let (keys, next) = (&mut self.now.keys, self.now.revision + 1);
        for operation in &operations {
            match operation {
                Request::RequestPut(pb::PutRequest { key, value, lease, .. }) => {
                    let new = || KeyValue {
                        key: key.clone(),
                        create_revision: next,
                        ..Default::default()
                    };
                    let kv = keys.entry(key.clone()).or_insert_with(new);
                    (kv.value, kv.lease, kv.mod_revision) = (value.clone(), *lease, next);
                    kv.version += 1;
                }
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, .. }) => {
                    keys.retain(|it, _| it != key && !(key < it && it < range_end));
                }
                other => unreachable!("{other:?}"),
            }
        }
        let success =
            operations.into_iter().map(|it| pb::RequestOp { request: Some(it) }).collect();
        let sent_us = now_us();
        let response: pb::TxnResponse =
            client.call(Method::Txn, pb::TxnRequest { success, ..Default::default() });
        self.finish(sent_us, response.header.unwrap().revision);
    }

    fn finish(&mut self, sent_us: i64, revision: i64) {
        if self.now.keys != self.history.last().unwrap().state.keys {
            self.now.revision += 1;
            self.history.push(Written {
                state: self.now.clone(),
                sent_us,
                acknowledged_us: now_us(),
            });
        }
        assert_eq!(revision, self.now.revision);
    }

    /// The newest revision that may have been written at a time.
    pub fn sent_by(&self, time_us: i64) -> i64 {
        self.history.partition_point(|it| it.sent_us <= time_us) as i64
    }

    /// The newest revision that had surely been written at a time.
    pub fn acknowledged_by(&self, time_us: i64) -> i64 {
        self.history.partition_point(|it| it.acknowledged_us <= time_us) as i64
    }

    pub fn random_between(&mut self, first: i64, last: i64) -> i64 {
        first + self.random.below((last - first + 1) as u64) as i64
    }

    /// Checks a store that was restored to `revision`. Its keys must be exact, and their leases must
    /// exist. Leases are polled, so those without keys may be of a moment shortly before.
    #[track_caller]
    pub fn check(&self, restored: &State, revision: i64) {
        assert_eq!(restored.revision, revision);
        assert_eq!(restored.keys, self.history[revision as usize - 1].state.keys, "at {revision}");
        for kv in restored.keys.values().filter(|kv| kv.lease != 0) {
            assert!(restored.leases.contains_key(&kv.lease), "{kv:?} at {revision}");
        }
        for (id, ttl_s) in &restored.leases {
            let may_be_unknown = *ttl_s == UNKNOWN_TTL_S && !self.now.leases.contains_key(id);
            assert!(
                *ttl_s == ttl_of(*id) || may_be_unknown,
                "lease {id} has {ttl_s} s at {revision}"
            );
        }
    }
}

fn ttl_of(lease: i64) -> i64 {
    10_000 + lease
}
