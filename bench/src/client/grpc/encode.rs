//! Encodes requests as gRPC messages, straight into the connection's output.
//!
//! Source: the field numbers in net/proto.

use net::etcd::protobuf::writer::{boolean, bytes, int64, message, uint64, varint};
use net::grpc::framing::{PREFIX_SIZE_BYTES, patch_prefix};

use crate::client::model::{Consistency, List, Request, WatchOptions};

pub(super) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
pub(super) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// `Compare.CompareTarget.MOD`.
const TARGET_MOD: u64 = 2;

pub(super) fn path<'a>(request: &Request<'a>) -> &'a str {
    match request {
        Request::Put { .. } => "/etcdserverpb.KV/Put",
        Request::Get { .. } | Request::List(_) => "/etcdserverpb.KV/Range",
        Request::ListStream(_) => "/etcdserverpb.KV/RangeStream",
        Request::Create { .. } | Request::Swap { .. } | Request::DeleteIf { .. } => {
            "/etcdserverpb.KV/Txn"
        }
        Request::Delete { .. } | Request::Take { .. } => "/etcdserverpb.KV/DeleteRange",
        Request::Add { .. } => "/corestonepb.Coordination/Add",
        Request::Append { .. } => "/corestonepb.Coordination/Append",
        Request::LeaseGrant { .. } => "/etcdserverpb.Lease/LeaseGrant",
        Request::LeaseKeepAlive { .. } => "/etcdserverpb.Lease/LeaseKeepAlive",
        Request::LeaseRevoke { .. } => "/etcdserverpb.Lease/LeaseRevoke",
        Request::Lock { .. } => "/v3lockpb.Lock/Lock",
        Request::Unlock { .. } => "/v3lockpb.Lock/Unlock",
        Request::Compact { .. } => "/etcdserverpb.KV/Compact",
        Request::Snapshot { .. } => "/etcdserverpb.Maintenance/Snapshot",
        Request::Status => "/etcdserverpb.Maintenance/Status",
        Request::Members => "/etcdserverpb.Cluster/MemberList",
        Request::Authenticate { .. } => AUTHENTICATE,
        Request::Encoded { path, .. } => path,
    }
}

/// Appends gRPC's message prefix and the message that `write` appends.
fn framed(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; PREFIX_SIZE_BYTES]);
    write(out);
    patch_prefix(&mut out[start..]);
}

pub(super) fn request(request: &Request<'_>, out: &mut Vec<u8>) {
    framed(out, |out| match *request {
        Request::Put { key, value, lease } => put(key, value, lease, out),
        Request::Get { key, consistency } => {
            range(&List { key, consistency, ..List::default() }, out);
        }
        Request::List(list) | Request::ListStream(list) => range(list, out),
        Request::Create { key, value, lease } => guarded_put(key, 0, value, lease, out),
        Request::Swap { key, expected, value, lease } => {
            guarded_put(key, expected, value, lease, out);
            otherwise_get(key, out);
        }
        Request::DeleteIf { key, expected } => {
            guarded(key, expected, key.len(), out, |out| {
                message(out, 3, key.len(), |out| bytes(out, 1, key));
            });
            otherwise_get(key, out);
        }
        Request::Delete { key, range_end } | Request::Take { key, range_end } => {
            bytes(out, 1, key);
            bytes(out, 2, range_end);
            boolean(out, 3, matches!(request, Request::Take { .. }));
        }
        Request::Add { key, delta } => {
            bytes(out, 1, key);
            int64(out, 2, delta);
        }
        Request::Append { prefix, value } => {
            bytes(out, 1, prefix);
            bytes(out, 2, value);
        }
        Request::LeaseGrant { id, ttl_s } => {
            int64(out, 1, ttl_s);
            int64(out, 2, id);
        }
        Request::LeaseKeepAlive { id } | Request::LeaseRevoke { id } => int64(out, 1, id),
        Request::Lock { name, lease } => {
            bytes(out, 1, name);
            int64(out, 2, lease);
        }
        Request::Unlock { key } => bytes(out, 1, key),
        Request::Compact { revision, physical } => {
            int64(out, 1, revision);
            boolean(out, 2, physical);
        }
        Request::Snapshot { .. } | Request::Status | Request::Members => {}
        Request::Authenticate { name, password } => {
            bytes(out, 1, name.as_bytes());
            bytes(out, 2, password.as_bytes());
        }
        Request::Encoded { message, .. } => out.extend_from_slice(message),
    });
}

fn put(key: &[u8], value: &[u8], lease: i64, out: &mut Vec<u8>) {
    bytes(out, 1, key);
    bytes(out, 2, value);
    int64(out, 3, lease);
}

fn range(list: &List<'_>, out: &mut Vec<u8>) {
    bytes(out, 1, list.key);
    bytes(out, 2, list.range_end);
    int64(out, 3, list.limit);
    int64(out, 4, list.revision);
    boolean(out, 7, list.consistency == Consistency::Serializable);
    boolean(out, 8, list.keys_only);
    boolean(out, 9, list.count_only);
}

/// A transaction that runs one operation of about `size_bytes` if the key's mod revision is
/// `expected`.
fn guarded(
    key: &[u8],
    expected: i64,
    size_bytes: usize,
    out: &mut Vec<u8>,
    write_operation: impl FnOnce(&mut Vec<u8>),
) {
    message(out, 1, key.len(), |out| {
        uint64(out, 2, TARGET_MOD);
        bytes(out, 3, key);
        // A member of a oneof is written even if it is 0.
        varint(out, 6 << 3);
        varint(out, expected.cast_unsigned());
    });
    message(out, 2, size_bytes, write_operation);
}

fn guarded_put(key: &[u8], expected: i64, value: &[u8], lease: i64, out: &mut Vec<u8>) {
    let size = key.len() + value.len();
    guarded(key, expected, size, out, |out| {
        message(out, 2, size, |out| put(key, value, lease, out))
    });
}

/// The branch of a transaction for when its comparison fails.
fn otherwise_get(key: &[u8], out: &mut Vec<u8>) {
    message(out, 3, key.len(), |out| message(out, 1, key.len(), |out| bytes(out, 1, key)));
}

pub(super) fn watch_create(options: &WatchOptions<'_>, id: u64, out: &mut Vec<u8>) {
    framed(out, |out| {
        message(out, 1, 0, |out| {
            bytes(out, 1, options.key);
            bytes(out, 2, options.range_end);
            int64(out, 3, options.start_revision);
            boolean(out, 4, options.progress_notify);
            boolean(out, 6, options.prev_kv);
            uint64(out, 7, id);
        });
    });
}

pub(super) fn watch_progress(out: &mut Vec<u8>) {
    framed(out, |out| message(out, 3, 0, |_| {}));
}

pub(super) fn watch_cancel(id: u64, out: &mut Vec<u8>) {
    framed(out, |out| message(out, 2, 0, |out| uint64(out, 1, id)));
}
