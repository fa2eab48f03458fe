//! The messages of a streamed range. Each *chunk* of rows comes with a *cursor*, which the session
//! sends back to get the next. The last rows come as an ordinary range response.
//!
//! Invariant: between chunks the cursor owns all that the stream holds. Dropping it on any core
//! releases the memory and the pin, however the stream ends.

use std::any::Any;

use api::{Charge, KvList};

/// Rows of a streamed range, after which more follow.
#[derive(Debug)]
pub struct RangeChunk {
    /// The revision that is read.
    pub(crate) revision: i64,
    pub(crate) kvs: KvList,
    pub(crate) cursor: Box<RangeCursor>,
}

/// Where a streamed range continues.
#[derive(Debug)]
pub struct RangeCursor {
    /// Only the replica knows its type.
    pub(crate) state: Box<dyn Any + Send + Sync>,
    /// For `state`. It counts as a response, because the client decides how long it is held.
    pub(crate) charge: Charge,
}
