//! Encodes the responses of the Lease service.

use super::Header;
use crate::etcd::protobuf::writer;

/// The field of a `LeaseTimeToLiveResponse` that holds the keys.
pub(super) const KEYS_FIELD: u32 = 5;
/// What precedes the ID of a listed lease, and the most that both take.
pub(super) const STATUS_HEAD_BYTES: usize = 3;
pub(super) const STATUS_BYTES_MAX: usize = STATUS_HEAD_BYTES + 10;

/// Writes an `etcdserverpb.LeaseGrantResponse`; `ttl_s` is the time granted.
pub fn encode_lease_grant(out: &mut Vec<u8>, header: &Header, id: i64, ttl_s: i64) {
    header.encode(out);
    writer::int64(out, 2, id);
    writer::int64(out, 3, ttl_s);
}

/// Writes an `etcdserverpb.LeaseRevokeResponse`.
pub fn encode_lease_revoke(out: &mut Vec<u8>, header: &Header) {
    header.encode(out);
}

/// Writes an `etcdserverpb.LeaseKeepAliveResponse`. The header's revision is the one before the
/// renewal. `ttl_s` is 0 if the lease does not exist.
pub fn encode_lease_keep_alive(out: &mut Vec<u8>, header: &Header, id: i64, ttl_s: i64) {
    header.encode(out);
    writer::int64(out, 2, id);
    writer::int64(out, 3, ttl_s);
}

/// The remaining and granted time of a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTimeToLive {
    /// The lease's id.
    pub id: i64,
    /// Whole seconds left; -1 if the lease does not exist.
    pub ttl_s: i64,
    /// Seconds granted; 0 if the lease does not exist.
    pub granted_ttl_s: i64,
}

/// Writes an `etcdserverpb.LeaseTimeToLiveResponse` with the keys attached, if they were asked
/// for.
pub fn encode_lease_time_to_live<'a>(
    out: &mut Vec<u8>,
    header: &Header,
    lease: &LeaseTimeToLive,
    keys: impl IntoIterator<Item = &'a [u8]>,
) {
    header.encode(out);
    writer::int64(out, 2, lease.id);
    writer::int64(out, 3, lease.ttl_s);
    writer::int64(out, 4, lease.granted_ttl_s);
    for key in keys {
        writer::bytes_element(out, KEYS_FIELD, key);
    }
}

/// Writes an `etcdserverpb.LeaseLeasesResponse` of the ids.
pub fn encode_lease_leases(out: &mut Vec<u8>, header: &Header, ids: impl IntoIterator<Item = i64>) {
    header.encode(out);
    ids.into_iter().for_each(|id| lease_status(out, id));
}

/// Writes one lease of that list.
#[inline]
pub(super) fn lease_status(out: &mut Vec<u8>, id: i64) {
    writer::message_head(out, 2, writer::int64_size_bytes(1, id));
    writer::int64(out, 1, id);
}
