//! The contents of a store at one revision: how a write changes them, and how a backup file holds them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use kit::blocking::{Client, Read};
use net::etcd::backup::record::{self, RevisionKey};
use net::etcd::backup::{Reader, Source};
use net::etcd::proto::etcdserverpb as pb;
use net::etcd::proto::etcdserverpb::request_op::Request;
use net::etcd::proto::mvccpb::KeyValue;

#[derive(Clone, Debug, PartialEq)]
pub struct State {
    pub revision: i64,
    /// Whole records: the value, both revisions, the version and the lease.
    pub keys: BTreeMap<Bytes, KeyValue>,
}

impl State {
    pub fn empty() -> State {
        State { revision: 1, keys: BTreeMap::new() }
    }

    pub fn read(client: &Client, read: Read) -> Result<State, tonic::Status> {
        client.read(read).map(|(revision, keys)| State { revision, keys })
    }

    /// Applies an operation as a part of this revision.
    pub fn apply(&mut self, operation: &Request) {
        match operation {
            Request::RequestPut(pb::PutRequest { key, value, lease, .. }) => {
                let create_revision = self.revision;
                let new = || KeyValue { key: key.clone(), create_revision, ..Default::default() };
                let kv = self.keys.entry(key.clone()).or_insert_with(new);
                (kv.value, kv.lease, kv.mod_revision) = (value.clone(), *lease, self.revision);
                kv.version += 1;
            }
            Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, .. }) => {
                self.keys.retain(|it, _| !(key..range_end).contains(&it));
            }
            other => unreachable!("{other:?}"),
        }
    }

    /// Applies a watch event, or a record of a backup file.
    pub fn change(&mut self, kv: KeyValue, is_deletion: bool) {
        match is_deletion {
            true => self.keys.remove(&kv.key),
            false => self.keys.insert(kv.key.clone(), kv),
        };
    }

    /// Describes each key whose record is not the expected one.
    pub fn differences(&self, expected: &State) -> Vec<String> {
        let show = |state: &State, key| match state.keys.get(key) {
            None => "absent".to_owned(),
            Some(KeyValue { value, create_revision, mod_revision, version, lease, .. }) => format!(
                "{value:?} (revisions {create_revision} and {mod_revision}, version {version}, \
                 lease {lease})"
            ),
        };
        let keys: BTreeSet<&Bytes> = self.keys.keys().chain(expected.keys.keys()).collect();
        let differing = keys.into_iter().filter(|it| self.keys.get(*it) != expected.keys.get(*it));
        differing
            .map(|key| {
                let name = String::from_utf8_lossy(key);
                format!("{name:.20} is {}, not {}", show(self, key), show(expected, key))
            })
            .collect()
    }

    /// Reads a backup file, which costs much less than starting a member. Also returns its leases' TTLs.
    pub fn of_file(path: &Path) -> (State, BTreeMap<i64, i64>) {
        let reader = Reader::open(BackupFile(File::open(path).unwrap())).unwrap();
        let for_each = |bucket, visit: &mut dyn FnMut(&[u8], &[u8])| {
            let visited = reader.for_each(bucket, |key, value| {
                visit(key, value);
                ControlFlow::Continue(())
            });
            visited.unwrap();
        };
        let (mut state, mut leases) = (State::empty(), BTreeMap::new());
        for_each(record::KEYS, &mut |place, value| {
            let (place, is_deletion) = RevisionKey::decode(place).unwrap();
            state.revision = place.main;
            // An empty record stands for a revision without changes.
            if !value.is_empty() {
                state.change(prost::Message::decode(value).unwrap(), is_deletion);
            }
        });
        for_each(record::META, &mut |key, value| {
            if key == record::COMPACTED {
                state.revision = state.revision.max(RevisionKey::decode(value).unwrap().0.main);
            }
        });
        for_each(record::LEASES, &mut |_, value| {
            leases.extend([record::decode_lease(value).unwrap()]);
        });
        (state, leases)
    }
}

struct BackupFile(File);

impl Source for BackupFile {
    type Error = std::io::Error;

    fn read_exact_at(&self, offset_bytes: u64, out: &mut [u8]) -> std::io::Result<()> {
        self.0.read_exact_at(out, offset_bytes)
    }
}
