//! Decodes etcd requests from their protobuf encoding.
//!
//! Frequent requests borrow from the message: nothing is copied, and only a transaction allocates
//! (for its lists). Input that the server's own request types (the [`api`] crate) cannot represent,
//! such as an unknown sort order or an empty operation, is refused here with etcd's error. All
//! other validation is in [`super::check`].
//!
//! Invariants:
//! - Decoding follows the protobuf rules: fields may come in any order, the last value of a scalar
//!   wins, an embedded message that appears twice is merged, and unknown fields are skipped.

mod coordination;
mod kv;
mod lease;
mod txn;
mod watch;

#[cfg(test)]
mod differential_test;

use api::status::{Code, Status};
pub use coordination::{
    decode_add, decode_append, decode_claim, decode_extended_txn, decode_list, decode_put_with_ttl,
};
pub use kv::{CompactionRequest, decode_compaction, decode_delete_range, decode_put, decode_range};
pub use lease::{
    LeaseGrantRequest, LeaseTimeToLiveRequest, decode_lease_grant, decode_lease_keep_alive,
    decode_lease_revoke, decode_lease_time_to_live,
};
pub use txn::{TXN_DEPTH_MAX, decode_txn};
pub use watch::{WatchCreateRequest, WatchFilters, WatchRequest, decode_watch};

/// Decodes an infrequent request into its generated type.
pub fn decode_message<M: prost::Message + Default>(message: &[u8]) -> Result<M, Status> {
    M::decode(message).map_err(|error| {
        let text = format!("grpc: error unmarshalling request: proto: {error}");
        Status::new(Code::Internal, text)
    })
}
