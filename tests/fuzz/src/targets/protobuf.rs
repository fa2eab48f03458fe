//! Fuzzes corestone's zero-copy protobuf decoders for etcd requests, and the validation of the
//! decoded requests.
//!
//! Input: one protobuf message, which is passed to every decoder.
//!
//! If both a decoder and the prost crate accept the input, prost re-encodes the message. Decoding
//! those new bytes must give the same request as decoding the input.

#![no_main]

use net::etcd::proto::etcdserverpb as pb;
use net::etcd::{check, decode};
use prost::Message;

/// Decodes `$data` with `$decode`, compares the result with prost's `$type`, and returns it.
macro_rules! compare {
    ($data:expr, $type:ty, $decode:expr) => {{
        let request = $decode($data).ok();
        if let (Some(request), Ok(message)) = (&request, <$type>::decode($data)) {
            let canonical = message.encode_to_vec();
            assert_eq!($decode(&canonical).as_ref(), Ok(request));
        }
        request
    }};
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let Some(range) = compare!(data, pb::RangeRequest, decode::decode_range) {
        let _ = check::check_range_stream(&range);
    }
    if let Some(put) = compare!(data, pb::PutRequest, decode::decode_put) {
        let _ = check::check_put(&put);
    }
    if let Some(delete) = compare!(data, pb::DeleteRangeRequest, decode::decode_delete_range) {
        let _ = check::check_delete(&delete);
    }
    if let Some(txn) = compare!(data, pb::TxnRequest, decode_txn) {
        let _ = check::check_txn(&txn, check::TXN_OPS_MAX);
    }
    compare!(data, pb::CompactionRequest, decode::decode_compaction);
    compare!(data, pb::WatchRequest, decode::decode_watch);
    compare!(data, pb::LeaseGrantRequest, decode::decode_lease_grant);
    compare!(data, pb::LeaseRevokeRequest, decode::decode_lease_revoke);
    compare!(data, pb::LeaseKeepAliveRequest, decode::decode_lease_keep_alive);
    compare!(data, pb::LeaseTimeToLiveRequest, decode::decode_lease_time_to_live);
});

fn decode_txn(data: &[u8]) -> Result<api::TxnRequest<'_>, api::status::Status> {
    decode::decode_txn(data, check::TXN_OPS_MAX)
}
