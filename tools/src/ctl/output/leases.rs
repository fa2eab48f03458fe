//! The output of the `lease` commands.

use corestone_client::{Granted, LeaseTimeToLive};
use serde_json::json;

use super::Text;
use crate::ctl::json::{Header, base64};
use crate::ctl::printer::Format::{Fields, Json, Protobuf, Simple};
use crate::ctl::printer::Output;

pub(in crate::ctl) const GRANT: &Output<Granted> = &[
    (Simple, simple_grant),
    (Json, |out, lease| {
        json_lease(out, lease);
        out.json_member("Error", "");
    }),
    (Fields, lease_fields),
    (Protobuf, only_header),
];

pub(in crate::ctl) const KEEP_ALIVE: &Output<Granted> = &[
    (Simple, |out, it| out.line(format!("lease {:016x} keepalived with TTL({})", it.id, it.ttl_s))),
    (Json, json_lease),
    (Fields, lease_fields),
    (Protobuf, only_header),
];

pub(in crate::ctl) const REVOKE: &Output<i64> = &[
    (Simple, |out, id| out.line(format!("lease {id:016x} revoked"))),
    (Json, |out, _| out.json_header()),
    (Fields, |out, _| out.header_fields()),
];

/// A lease, and whether its keys were requested.
pub(in crate::ctl) const TIME_TO_LIVE: &Output<(LeaseTimeToLive, bool)> = &[
    (Simple, |out, (LeaseTimeToLive { id, ttl_s, granted_ttl_s, keys }, has_keys)| {
        let line =
            format!("lease {id:016x} granted with TTL({granted_ttl_s}s), remaining({ttl_s}s)");
        match (granted_ttl_s, ttl_s) {
            (0, -1) => out.line(format!("lease {id:016x} already expired")),
            _ if !has_keys => out.line(line),
            _ => out.raw_line(
                [line.as_bytes(), b", attached keys([", &keys.join(&b' '), b"])"].concat(),
            ),
        }
    }),
    (Json, |out, (lease, _)| {
        let keys: Vec<_> = lease.keys.iter().map(|key| base64(key)).collect();
        out.json(&Header::of(&out.header));
        out.json_member("id", lease.id);
        out.json_member("ttl", lease.ttl_s);
        out.json_member("granted-ttl", lease.granted_ttl_s);
        out.json_member("keys", (!keys.is_empty()).then_some(keys));
    }),
    (Fields, |out, (lease, _)| {
        lease_fields(out, &Granted { id: lease.id, ttl_s: lease.ttl_s });
        out.field("GrantedTTL", lease.granted_ttl_s);
        lease.keys.iter().for_each(|key| out.quoted("Key", key));
    }),
    (Protobuf, only_header),
];

pub(in crate::ctl) const LIST: &Output<Vec<i64>> = &[
    (Simple, |out, ids| {
        out.line(format!("found {} leases", ids.len()));
        ids.iter().for_each(|id| out.line(format!("{id:016x}")));
    }),
    (Json, |out, ids| {
        out.json(&Header::of(&out.header));
        out.json_member("leases", Vec::from_iter(ids.iter().map(|id| json!({"id": id}))));
    }),
    (Fields, |out, ids| {
        out.header_fields();
        ids.iter().for_each(|id| out.lease_id("ID", *id));
    }),
    (Protobuf, only_header),
];

pub(in crate::ctl) fn simple_grant(out: &mut Text, lease: &Granted) {
    out.line(format!("lease {:016x} granted with TTL({}s)", lease.id, lease.ttl_s));
}

fn json_lease(out: &mut Text, lease: &Granted) {
    out.json(&Header::of(&out.header));
    out.json_member("ID", lease.id);
    out.json_member("TTL", lease.ttl_s);
}

fn lease_fields(out: &mut Text, lease: &Granted) {
    out.header_fields();
    out.lease_id("ID", lease.id);
    out.field("TTL", lease.ttl_s);
}

/// etcdctl prints nothing else of these responses.
fn only_header<T>(out: &mut Text, _: &T) {
    out.protobuf(&out.protobuf_header());
}
