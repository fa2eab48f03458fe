//! The workload. Most writes are routine: they have the same effect in each history that repeats them,
//! so two histories can agree in their last revisions and differ in earlier ones.

use api::random::Random;
use net::etcd::proto::etcdserverpb as pb;
use net::etcd::proto::etcdserverpb::request_op::Request;

use crate::plan::between;

#[derive(Clone, Copy, Debug)]
pub enum Write {
    Heartbeat,
    /// A key with a lease.
    Session {
        key: u64,
        lease: i64,
    },
    Revoke(i64),
    /// Deletes one key and puts another, in one revision.
    Rename(u64),
    /// Its key differs between histories.
    Order(u64),
    /// Only its value differs between histories.
    Setting(u64),
    /// Only its lease differs between histories.
    Lock(u64),
    /// A hundred keys.
    Bulk {
        set: i64,
        key_size_bytes: usize,
    },
    /// A hundred keys, each with a lease of its own that is never revoked.
    Burst(i64),
    DeleteAll(&'static str),
}

/// The leases up to this ID are shared, and may be revoked.
pub const LEASES: i64 = 3;

pub fn ttl_of(lease: i64) -> i64 {
    10_000 + lease
}

impl Write {
    pub fn random(random: &mut Random) -> Write {
        let (key, lease) = (random.below(10), between(random, 1, LEASES));
        match random.below(20) {
            0..5 => Write::Heartbeat,
            5..8 => Write::Session { key, lease },
            8 => Write::Revoke(lease),
            9..12 => Write::Rename(key),
            12..15 => Write::Order(key),
            15..17 => Write::Setting(key),
            17..19 => Write::Lock(key),
            _ => Write::DeleteAll("orders/"),
        }
    }

    /// The transaction that makes this write in the history with this number.
    pub fn operations(self, history: i64) -> Vec<Request> {
        match self {
            Write::Heartbeat => vec![put("heartbeat".to_owned(), "alive", 0)],
            Write::Session { key, lease } => vec![put(format!("sessions/{key}"), "open", lease)],
            Write::Revoke(_) => Vec::new(),
            Write::Rename(key) => vec![
                delete_all(&format!("names/{}/", key % 2)),
                put(format!("names/{}/{key}", 1 - key % 2), "", 0),
            ],
            Write::Order(key) => vec![put(format!("orders/{history}/{key}"), "paid", 0)],
            Write::Setting(key) => vec![put(format!("settings/{key}"), &history.to_string(), 0)],
            Write::Lock(key) => vec![put(format!("locks/{key}"), "held", 1 + history % LEASES)],
            Write::Bulk { set, key_size_bytes } => (0..100)
                .map(|key| put(format!("bulk/{set}/{key:-<key_size_bytes$}"), "x", 0))
                .collect(),
            Write::Burst(set) => (100..200)
                .map(|key| 100 * set + key)
                .map(|lease| put(format!("t/{lease}"), "", lease))
                .collect(),
            Write::DeleteAll(prefix) => vec![delete_all(prefix)],
        }
    }
}

fn put(key: String, value: &str, lease: i64) -> Request {
    let (key, value) = (key.into(), value.to_owned().into());
    Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
}

fn delete_all(prefix: &str) -> Request {
    let (key, range_end) = (prefix.to_owned().into(), format!("{prefix}~").into());
    Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
}
