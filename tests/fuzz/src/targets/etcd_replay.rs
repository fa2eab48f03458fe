//! Fuzzes the import's loading of etcd's database, and its replay of the requests in the WAL.
//!
//! Input: a field with the records of the [`database`], then a list of requests. A request is its
//! field number in etcd's `InternalRaftRequest` (two bytes), a byte for the sender's auth revision,
//! and fields with the sender's name and the body. The target writes an intact WAL around them.

use net::etcd::method::Method;
use net::etcd::protobuf::writer;

use crate::database;
use crate::etcd::{self, ENTRY, message};
use crate::golden::{self, protobuf_of};
use crate::input::{Input, field};

pub fn run(data: &[u8]) -> bool {
    let mut input = Input(data);
    let (stored, mut records) = (input.field(), etcd::first_records());
    for index in 2..64 {
        if input.is_empty() {
            break;
        }
        let kind = u16::from_le_bytes([input.byte(), input.byte()]).max(1);
        let (mut header, mut request) = (Vec::new(), Vec::new());
        writer::uint64(&mut header, 3, input.byte().into());
        writer::bytes(&mut header, 2, input.field());
        writer::bytes(&mut request, 100, &header);
        writer::bytes_element(&mut request, kind.into(), input.field());
        records.push((ENTRY, message(&[0, 1, index], &request)));
    }
    // A request that is rejected leaves a warning.
    etcd::import(stored, etcd::segments(&records))
        .is_some_and(|restored| 1 < restored.revision && restored.warnings.is_empty())
}

pub fn seeds() -> Vec<Vec<u8>> {
    let sent_by = |user: &str, requests: &[Request]| {
        let encode = |&(kind, method, text): &Request| {
            let (user, body) = (field(user.as_bytes()), field(&protobuf_of(method, text)));
            [&kind.to_le_bytes()[..], &[16], &user, &body].concat()
        };
        requests.iter().flat_map(encode).collect::<Vec<_>>()
    };
    let mut seeds = Vec::new();
    for version in [b"3.4.0", b"3.7.0"] {
        let stored = field(&database::record("cluster", b"clusterVersion", version));
        seeds.push([stored.clone(), sent_by("", ALARMS), sent_by("", WRITES)].concat());
        let (grants, revocations) = (sent_by("", GRANTS), sent_by("root", REVOCATIONS));
        seeds.push([stored, grants, sent_by("u", WRITES), revocations].concat());
    }
    for base in golden::archive_files(2, "bases") {
        seeds.push([field(&database::records_in(&base)), sent_by("root", &WRITES[..4])].concat());
    }
    seeds
}

type Request = (u16, Method, &'static str);

const WRITES: &[Request] = &[
    (8, Method::LeaseGrant, r#"{"TTL":5,"ID":77}"#),
    (4, Method::Put, r#"{"key":"Yw==","value":"dg==","lease":77,"prev_kv":true}"#),
    (
        6,
        Method::Txn,
        r#"{"compare":[{"key":"YQ==","target":"MOD","result":"LESS","mod_revision":3}],
        "success":[{"request_put":{"key":"YQ=="}},{"request_range":{"key":"YQ=="}},
        {"request_txn":{"success":[{"request_put":{"key":"Yg=="}}]}}],
        "failure":[{"request_range":{"key":"YQ==","revision":9}},
        {"request_delete_range":{"key":"Yw=="}}]}"#,
    ),
    (5, Method::DeleteRange, r#"{"key":"YQ==","range_end":"Yg==","prev_kv":true}"#),
    (7, Method::Compact, r#"{"revision":3}"#),
    (9, Method::LeaseRevoke, r#"{"ID":77}"#),
];

const ALARMS: &[Request] = &[
    (10, Method::Alarm, r#"{"action":1,"memberID":1,"alarm":1}"#),
    (10, Method::Alarm, r#"{"action":2,"memberID":1,"alarm":1}"#),
];

const GRANTS: &[Request] = &[
    (1100, Method::UserAdd, r#"{"name":"root","hashedPassword":"aA=="}"#),
    (1104, Method::UserGrantRole, r#"{"user":"root","role":"root"}"#),
    (1100, Method::UserAdd, r#"{"name":"u","options":{"no_password":true}}"#),
    (1200, Method::RoleAdd, r#"{"name":"r"}"#),
    (
        1203,
        Method::RoleGrantPermission,
        r#"{"name":"r","perm":{"permType":2,"key":"YQ==","range_end":"eg=="}}"#,
    ),
    (1104, Method::UserGrantRole, r#"{"user":"u","role":"r"}"#),
    (1000, Method::AuthEnable, "{}"),
];

const REVOCATIONS: &[Request] = &[
    (1103, Method::UserChangePassword, r#"{"name":"root","hashedPassword":"aQ=="}"#),
    (1204, Method::RoleRevokePermission, r#"{"role":"r","key":"YQ==","range_end":"eg=="}"#),
    (1105, Method::UserRevokeRole, r#"{"name":"u","role":"r"}"#),
    (1201, Method::RoleDelete, r#"{"role":"r"}"#),
    (1101, Method::UserDelete, r#"{"name":"u"}"#),
    (1011, Method::AuthDisable, "{}"),
];
