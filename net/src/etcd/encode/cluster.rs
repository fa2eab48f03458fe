//! Encodes the frequent or simple responses of the Maintenance and Health services. It writes the
//! protobuf bytes directly, without the message types that prost generates.

use api::AlarmType;

use super::Header;
use crate::etcd::protobuf::writer;

/// An active alarm and the member that it is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AlarmMember {
    /// The member's ID; 0 if it is unknown which member is corrupt.
    pub member_id: u64,
    /// The type of the alarm.
    pub alarm: AlarmType,
}

/// Writes a response that has only a header. Defragment and MoveLeader pass `None`, because etcd
/// omits their header.
pub fn encode_header_only(out: &mut Vec<u8>, header: Option<&Header>) {
    if let Some(header) = header {
        header.encode(out);
    }
}

/// Writes an `etcdserverpb.AlarmResponse`.
pub fn encode_alarms(
    out: &mut Vec<u8>,
    header: &Header,
    alarms: impl IntoIterator<Item = AlarmMember>,
) {
    header.encode(out);
    for AlarmMember { member_id, alarm } in alarms {
        let alarm = alarm as u64;
        let size = writer::uint64_size_bytes(1, member_id) + writer::uint64_size_bytes(2, alarm);
        writer::message_head(out, 2, size);
        writer::uint64(out, 1, member_id);
        writer::uint64(out, 2, alarm);
    }
}

/// Writes an `etcdserverpb.HashResponse`.
pub fn encode_hash(out: &mut Vec<u8>, header: &Header, hash: u32) {
    header.encode(out);
    writer::uint64(out, 2, u64::from(hash));
}

/// Writes an `etcdserverpb.HashKVResponse`: the hash of what was stored up to `hash_revision`.
pub fn encode_hash_kv(
    out: &mut Vec<u8>,
    header: &Header,
    hash: u32,
    compact_revision: i64,
    hash_revision: i64,
) {
    header.encode(out);
    writer::uint64(out, 2, u64::from(hash));
    writer::int64(out, 3, compact_revision);
    writer::int64(out, 4, hash_revision);
}

/// Writes an `etcdserverpb.SnapshotResponse`, which has no header. `remaining_bytes` counts the
/// bytes that follow `blob`, and `version` is the storage version.
pub fn encode_snapshot(
    out: &mut Vec<u8>,
    remaining_bytes: u64,
    blob: &[u8],
    version: &str,
    (may_be_behind, cut): (bool, u64),
) {
    out.reserve(blob.len() + version.len() + 32);
    writer::uint64(out, 2, remaining_bytes);
    writer::bytes(out, 3, blob);
    writer::bytes(out, 4, version.as_bytes());
    if may_be_behind {
        // The writer handles only small field numbers.
        prost::encoding::bool::encode(1001, &true, out);
    }
    if cut != 0 {
        prost::encoding::uint64::encode(1002, &cut, out);
    }
}

/// Writes a `grpc.health.v1.HealthCheckResponse`.
pub fn encode_health_check(out: &mut Vec<u8>, is_serving: bool) {
    writer::uint64(out, 1, if is_serving { 1 } else { 2 });
}

/// Writes the `grpc.health.v1.HealthCheckResponse` for a watch on an unknown service.
pub fn encode_health_unknown_service(out: &mut Vec<u8>) {
    writer::uint64(out, 1, 3);
}
