//! Decodes the requests of the Lease service.

use api::status::Status;

use crate::etcd::protobuf::reader::{Fields, Malformed};

/// A client's request for a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseGrantRequest {
    /// The requested TTL in seconds, not yet clamped.
    pub ttl_s: i64,
    /// The requested ID; 0 lets the server choose.
    pub id: i64,
}

/// A client's request for the remaining time of a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTimeToLiveRequest {
    /// The lease's id.
    pub id: i64,
    /// Whether to list the keys attached.
    pub keys: bool,
}

/// Decodes an `etcdserverpb.LeaseGrantRequest`. Fails if it is malformed.
pub fn decode_lease_grant(message: &[u8]) -> Result<LeaseGrantRequest, Status> {
    let mut request = LeaseGrantRequest::default();
    let mut fields = Fields::new(message);
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => request.ttl_s = value.int64()?,
            2 => request.id = value.int64()?,
            _ => {}
        }
    }
    Ok(request)
}

/// Decodes an `etcdserverpb.LeaseRevokeRequest` and returns the lease ID. Fails if it is malformed.
pub fn decode_lease_revoke(message: &[u8]) -> Result<i64, Status> {
    Ok(decode_id(message)?)
}

/// Decodes an `etcdserverpb.LeaseKeepAliveRequest` and returns the lease ID. Fails if it is
/// malformed.
pub fn decode_lease_keep_alive(message: &[u8]) -> Result<i64, Status> {
    Ok(decode_id(message)?)
}

/// Decodes an `etcdserverpb.LeaseTimeToLiveRequest`. Fails if it is malformed.
pub fn decode_lease_time_to_live(message: &[u8]) -> Result<LeaseTimeToLiveRequest, Status> {
    let mut request = LeaseTimeToLiveRequest::default();
    let mut fields = Fields::new(message);
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => request.id = value.int64()?,
            2 => request.keys = value.boolean()?,
            _ => {}
        }
    }
    Ok(request)
}

fn decode_id(message: &[u8]) -> Result<i64, Malformed> {
    let mut id = 0;
    let mut fields = Fields::new(message);
    while let Some((number, value)) = fields.next_field()? {
        if number == 1 {
            id = value.int64()?;
        }
    }
    Ok(id)
}
