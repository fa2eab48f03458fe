//! The calls and samples that sessions send to the observer.

use std::collections::VecDeque;
use std::sync::Arc;

use api::keyspace::GroupKey;
use net::etcd::method::Method;

use super::{Call, Claim};

/// The longest period that `top` summarises.
pub(crate) const PERIOD_S_MAX: u32 = 10;

/// A call that passes through the observer on its way to the replica.
#[derive(Debug)]
pub struct ObservedCall {
    /// The client's address.
    pub(crate) client: Option<Arc<str>>,
    pub(crate) call: Call,
}

/// One finished request.
#[derive(Clone, Debug)]
pub struct Sample {
    pub(crate) group: GroupKey,
    pub(crate) method: Method,
    /// The start of its first key; empty if it has none.
    pub(crate) key: Box<[u8]>,
    /// The client's address.
    pub(crate) client: Option<Arc<str>>,
    /// Once the sample is stored, this is `Certified` with the user's name, or `Anonymous`.
    pub(crate) claim: Claim,
    pub(crate) ended_us: u64,
    pub(crate) latency_us: u64,
    pub(crate) request_bytes: usize,
    pub(crate) response_bytes: usize,
    /// The gRPC status code.
    pub(crate) code: u32,
    /// The number of requests that it stands for. 0 marks the record of a slow request.
    pub(crate) weight: f64,
}

impl Sample {
    /// The user of a stored sample, or the empty string.
    pub(crate) fn user(&self) -> &str {
        if let Claim::Certified(user) = &self.claim { user } else { "" }
    }
}

/// The samples of a core at one moment, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recent {
    pub(crate) batches: VecDeque<Arc<[Sample]>>,
    pub(crate) slow: VecDeque<Arc<Sample>>,
}
