//! Fuzzes corestone's zero-copy protobuf decoders for the requests of etcd and of the Coordination service, and the validation of the
//! decoded requests.
//!
//! Input: one protobuf message, which is passed to every decoder.
//!
//! If both a decoder and the prost crate accept the input, prost re-encodes the message. Decoding
//! those new bytes must give the same request as decoding the input.

use net::etcd::proto::{corestonepb, etcdserverpb as pb};
use net::etcd::{check, decode};
use prost::Message;

use super::gateway_json::REQUESTS;
use crate::golden::protobuf_of;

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

pub fn run(data: &[u8]) -> bool {
    let accepted = [
        compare!(data, pb::RangeRequest, decode::decode_range)
            .is_some_and(|range| check::check_range_stream(&range).is_ok()),
        compare!(data, pb::PutRequest, decode::decode_put)
            .is_some_and(|put| check::check_put(&put).is_ok()),
        compare!(data, pb::DeleteRangeRequest, decode::decode_delete_range)
            .is_some_and(|delete| check::check_delete(&delete).is_ok()),
        compare!(data, pb::TxnRequest, decode_txn)
            .is_some_and(|txn| check::check_txn(&txn, check::TXN_OPS_MAX).is_ok()),
        compare!(data, pb::CompactionRequest, decode::decode_compaction).is_some(),
        compare!(data, pb::WatchRequest, decode::decode_watch).is_some(),
        compare!(data, pb::LeaseGrantRequest, decode::decode_lease_grant).is_some(),
        compare!(data, pb::LeaseRevokeRequest, decode::decode_lease_revoke).is_some(),
        compare!(data, pb::LeaseKeepAliveRequest, decode::decode_lease_keep_alive).is_some(),
        compare!(data, pb::LeaseTimeToLiveRequest, decode::decode_lease_time_to_live).is_some(),
        compare!(data, corestonepb::AddRequest, decode::decode_add).is_some_and(is_valid),
        compare!(data, corestonepb::AppendRequest, decode::decode_append).is_some_and(is_valid),
        compare!(data, corestonepb::ClaimRequest, decode::decode_claim).is_some_and(is_valid),
        compare!(data, corestonepb::PutWithTtlRequest, decode::decode_put_with_ttl)
            .is_some_and(is_valid),
        compare!(data, corestonepb::ExtendedTxnRequest, decode_extended_txn).is_some_and(is_valid),
        compare!(data, corestonepb::ListRequest, decode::decode_list)
            .is_some_and(|list| list.as_range(&mut Vec::new()).is_ok()),
    ];
    accepted.contains(&true)
}

fn decode_txn(data: &[u8]) -> Result<api::TxnRequest<'_>, api::status::Status> {
    decode::decode_txn(data, check::TXN_OPS_MAX)
}

fn decode_extended_txn(data: &[u8]) -> Result<api::ExtendedTxn<'_>, api::status::Status> {
    decode::decode_extended_txn(data, check::TXN_OPS_MAX)
}

fn is_valid(extended: api::ExtendedTxn<'_>) -> bool {
    check::check_extended(&extended, check::TXN_OPS_MAX).is_ok()
}

pub fn seeds() -> Vec<Vec<u8>> {
    REQUESTS.map(|(method, text)| protobuf_of(method, text)).into()
}
