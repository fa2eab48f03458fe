//! The fake server's side of extended transactions, listings and fences. It records each request, and
//! refuses those that a test names.

use std::collections::VecDeque;

use api::status::FENCED;
use api::wire::CoordinationRequest;
use api::{
    Computed, ExtendedResponse, FENCES_REMOVED_MAX, FenceRequest, KeyValue, PutResponse,
    RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};

use super::{PendingResponse, ServerState};

#[derive(Default)]
pub struct Coordination {
    /// The name of each request.
    pub requests: Vec<&'static str>,
    /// The names of the next requests that a fence refuses.
    pub refusals: VecDeque<&'static str>,
    /// The results of every extended transaction.
    pub computed: Vec<Computed>,
    /// The number of fences.
    pub fences: u64,
}

pub(super) fn execute(
    state: &mut Coordination,
    request: CoordinationRequest<'_>,
) -> PendingResponse {
    let (name, response) = match request {
        CoordinationRequest::Txn(extended) => {
            let responses = vec![ResponseOp::Put(PutResponse::default())];
            let txn = TxnResponse { revision: 1, succeeded: true, responses };
            let response = ExtendedResponse::new(txn, state.computed.clone());
            let name = if extended.fence.is_some() { "fenced" } else { "txn" };
            (name, PendingResponse::Extended(response))
        }
        CoordinationRequest::List(list) => {
            let name = if list.serializable { "stale list" } else { "list" };
            (name, PendingResponse::Range(RangeResponse::default()))
        }
        CoordinationRequest::Fence(FenceRequest::Begin { .. }) => {
            ("begin", PendingResponse::Fence(state.requests.len() as u64))
        }
        CoordinationRequest::Fence(FenceRequest::Verify { .. }) => {
            ("verify", PendingResponse::Fence(0))
        }
        CoordinationRequest::Fence(FenceRequest::Raise { point, .. }) => {
            assert_eq!(state.requests[point as usize..], ["begin", "verify"]);
            ("raise", PendingResponse::Fence(0))
        }
        CoordinationRequest::Fence(FenceRequest::Remove { .. }) => {
            let count = state.fences.min(FENCES_REMOVED_MAX);
            state.fences -= count;
            ("remove", PendingResponse::Fence(count))
        }
    };
    state.requests.push(name);
    if state.refusals.front() != Some(&name) {
        return response;
    }
    state.refusals.pop_front();
    PendingResponse::Failed(FENCED)
}

/// Runs just enough of a transaction for a client to take a free lock.
pub(super) fn take_lock(state: &mut ServerState, txn: &TxnRequest<'_>) -> PendingResponse {
    let mut range = RangeResponse::default();
    if let Some(RequestOp::Put(put)) = txn.success.first() {
        state.put(put.key, put.value);
        range.kvs.push(KeyValue { key: put.key, value: put.value, ..KeyValue::default() });
    }
    let responses = vec![ResponseOp::Range(range)];
    PendingResponse::Txn(TxnResponse { revision: state.revision(), succeeded: true, responses })
}
