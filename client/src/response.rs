//! The types that wrap the result of a successful request.

use std::ops::Deref;

use api::Member;

/// Metadata that accompanies every response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResponseHeader {
    /// The ID of the cluster.
    pub cluster_id: u64,
    /// The ID of the member that sent the response.
    pub member_id: u64,
    /// The store's revision when the request was executed. It is 0 in responses about members,
    /// leadership and versions.
    pub revision: i64,
    /// The Raft term of the member that sent the response.
    pub raft_term: u64,
}

/// A successful response. It dereferences to its body, so `response.kvs` means `response.body.kvs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response<T> {
    /// The responding member and the store's revision.
    pub header: ResponseHeader,
    /// The result of the request.
    pub body: T,
}

impl<T> Deref for Response<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

/// A lease that was granted or renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Granted {
    /// The ID of the lease.
    pub id: i64,
    /// The time to live in seconds. After a renewal, 0 or less means that the lease no longer
    /// exists.
    pub ttl_s: i64,
}

/// The result of [`Client::member_add`](crate::Client::member_add).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAdded {
    /// The ID of the new member.
    pub id: u64,
    /// All members, including the new one.
    pub members: Vec<Member>,
}
