//! Collects the client streams and connections that have closed, so that their pending calls can be
//! cancelled together.
//!
//! One connection can close with thousands of pending calls. Collecting the closures lets the
//! replica search its queues once per pass of the event loop, instead of once per stream.

use crate::call::Origin;
use crate::ids::{ConnectionId, CoreId};

/// The cancellations since the last step.
#[derive(Debug, Default)]
pub(crate) struct Cancellations {
    /// Each connection with its stream, or with `None` for all of its streams.
    gone: Vec<(CoreId, ConnectionId, Option<u64>)>,
}

impl Cancellations {
    /// Whether there are no cancellations.
    pub fn is_empty(&self) -> bool {
        self.gone.is_empty()
    }

    /// Records a closed stream.
    pub fn add(&mut self, Origin { core, connection, stream, .. }: Origin) {
        self.gone.push((core, connection, Some(stream)));
    }

    /// Records a closed connection.
    pub fn add_connection(&mut self, Origin { core, connection, .. }: Origin) {
        self.gone.push((core, connection, None));
    }

    /// Takes all cancellations, in a form that can be searched.
    pub fn take(&mut self) -> Canceled {
        let mut gone = std::mem::take(&mut self.gone);
        gone.sort_unstable();
        Canceled(gone)
    }
}

/// Cancellations, sorted.
pub(crate) struct Canceled(Vec<(CoreId, ConnectionId, Option<u64>)>);

impl Canceled {
    /// Whether the stream or the connection of `origin` was closed.
    pub fn has(&self, Origin { core, connection, stream, .. }: Origin) -> bool {
        let is_listed = |stream| self.0.binary_search(&(core, connection, stream)).is_ok();
        is_listed(None) || is_listed(Some(stream))
    }
}
