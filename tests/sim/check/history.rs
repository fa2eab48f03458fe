//! The record of all client calls in a simulator run, which the correctness checkers read. Each
//! call has its request, its outcome, and its start and end in simulated time. Also defines
//! [`Violation`], the checkers' error type.

use std::fmt;

use crate::model::{Failure, Request, Response};

/// The outcome of a call, as its client knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The call succeeded.
    Done {
        /// The revision in the response header.
        revision: i64,
        /// The response.
        response: Response,
    },
    /// The call was refused: it had no effect and never will.
    Refused(Failure),
    /// The call may or may not take effect: the connection broke, the call timed out, or the error
    /// is not definite.
    Unknown,
}

/// One call of one client.
#[derive(Clone, Debug)]
pub struct Call {
    /// The connection that carried the call. Numbers are never reused, so calls with the same
    /// number were served by one process.
    pub connection: u64,
    /// When the request was sent, in microseconds.
    pub invoked_us: u64,
    /// When the response arrived; [`NEVER_US`] if the outcome is unknown.
    pub returned_us: u64,
    /// The request.
    pub request: Request,
    /// The outcome.
    pub outcome: Outcome,
}

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker.
    pub check: &'static str,
    /// A description of what the checker found.
    pub what: String,
}

impl Violation {
    /// A violation found by the checker named `check`.
    pub fn new(check: &'static str, what: impl Into<String>) -> Violation {
        Violation { check, what: what.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.check, self.what)
    }
}

/// The calls of a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The calls, in no particular order.
    pub calls: Vec<Call>,
}

impl Call {
    /// The revision in the response header, if the call succeeded.
    pub fn revision(&self) -> Option<i64> {
        match &self.outcome {
            Outcome::Done { revision, .. } => Some(*revision),
            _ => None,
        }
    }

    /// Whether the response says that the call changed a key.
    pub fn is_effective(&self) -> bool {
        let Outcome::Done { response, .. } = &self.outcome else { return false };
        if let Request::Extended(extended) = &self.request
            && extended.claimed(response).is_some_and(|(_, jobs)| 0 < jobs.count)
        {
            return true;
        }
        match response {
            Response::Put { .. } => true,
            Response::Delete { deleted, .. } => 0 < *deleted,
            Response::Txn { responses, .. } | Response::Extended { responses, .. } => {
                responses.iter().any(has_changed)
            }
            _ => false,
        }
    }
}

fn has_changed(response: &crate::model::OpResponse) -> bool {
    use crate::model::OpResponse;
    match response {
        OpResponse::Range { .. } => false,
        OpResponse::Put { .. } => true,
        OpResponse::Delete { deleted, .. } => 0 < *deleted,
        OpResponse::Txn { responses, .. } => responses.iter().any(has_changed),
    }
}

/// The return time of a call that never returned.
pub const NEVER_US: u64 = u64::MAX;
