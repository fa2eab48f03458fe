//! Fuzzes the import's readers of etcd's WAL, its snapshot file and its membership changes.
//!
//! Input: a byte for the database's applied index, a field with the v2 store in the snapshot at
//! index 2, a field with the corruption to apply to each finished segment, then a list of records.
//! A record is a kind and a field. The target adds the framing and the checksums.
//!
//! Invariant: no record adds more than one revision to the store.

use net::etcd::backup::record::{APPLIED_INDEX, META};
use serde_json::{Value, json};

use crate::database;
use crate::etcd::{self, CRC, ENTRY, SNAPSHOT, STATE, member_change, message};
use crate::input::{Input, corrupt, field};

pub fn run(data: &[u8]) -> bool {
    let mut input = Input(data);
    let applied = database::record(META, APPLIED_INDEX, &u64::from(input.byte()).to_be_bytes());
    let (snapshot, edits) = (message(&[], input.field()), input.field());
    let mut records = Vec::new();
    while !input.is_empty() {
        records.push((input.byte(), input.field().to_vec()));
    }
    let mut files = etcd::segments(&records);
    files.iter_mut().for_each(|(_, segment)| corrupt(segment, edits));
    let snapshot = message(&[crc32c::crc32c(&snapshot).into()], &snapshot);
    files.push((format!("snap/{:016x}-{:016x}.snap", 1, 2), snapshot));
    let Some(restored) = etcd::import(&applied, files) else { return false };
    assert!(restored.revision <= 1 + records.len() as i64);
    1 < restored.revision
}

pub fn seeds() -> Vec<Vec<u8>> {
    let put = |term, index| (ENTRY, message(&[0, term, index], b"\x22\x06\x0a\x01k\x12\x01v"));
    let change = |index, kind, member| (ENTRY, member_change(index, kind, 2, member));
    let commit = |term, index| (STATE, message(&[term, 1, index], b""));
    let seed = |applied, v2_store: &str, records: &[(u8, Vec<u8>)]| {
        // The edit changes nothing until it is mutated.
        let mut seed = [vec![applied], field(v2_store.as_bytes()), field(&[16, 0, 0])].concat();
        for (kind, data) in etcd::first_records().iter().chain(records) {
            seed.extend([vec![*kind], field(data)].concat());
        }
        seed
    };
    let new_leader = [put(1, 2), put(1, 3), commit(1, 2), (CRC, vec![]), put(2, 3), commit(2, 3)];
    // A learner is added, promoted, moved and removed.
    let changes = [
        put(1, 2),
        change(3, 3, r#"{"peerURLs":["http://b.invalid:1"],"isLearner":true}"#),
        change(4, 0, r#"{"isPromote":true}"#),
        change(5, 2, r#"{"peerURLs":["https://[::1]:1/"]}"#),
        change(6, 1, ""),
    ];
    // A snapshot from the leader, whose file is the only source of the members.
    let received = [(SNAPSHOT, message(&[2, 1], b"")), commit(1, 2), put(1, 3)];
    vec![
        seed(0, "", &new_leader),
        seed(1, "", &changes[..2]),
        seed(1, "", &changes),
        seed(2, &v2_store(), &received),
    ]
}

fn v2_store() -> String {
    let directory = |children: Value| json!({"Children": children});
    let member = directory(json!({
        "attributes": {"Value": r#"{"name":"a"}"#},
        "raftAttributes": {"Value": r#"{"peerURLs":["http://a.invalid:1"]}"#},
    }));
    let cluster = directory(json!({
        "members": directory(json!({"1": member})),
        "removed_members": directory(json!({"3": {}})),
    }));
    json!({"Root": directory(json!({"0": cluster}))}).to_string()
}
