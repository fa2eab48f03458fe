//! Callers that went away with answers under way.
//!
//! Invariant: what they wait for is looked for once a step, however many they are: a connection may end with
//! thousands of reads.

use crate::call::Origin;
use crate::input::{ConnectionId, CoreId};

/// Those of the calls since the last step.
#[derive(Debug, Default)]
pub(crate) struct Cancellations {
    /// Connections, and which stream of theirs; `None` is the whole connection.
    gone: Vec<(CoreId, ConnectionId, Option<u64>)>,
}

impl Cancellations {
    /// Whether nobody went.
    pub fn is_empty(&self) -> bool {
        self.gone.is_empty()
    }

    /// A caller is gone.
    pub fn add(&mut self, Origin { core, connection, stream }: Origin) {
        self.gone.push((core, connection, Some(stream)));
    }

    /// A connection is gone with all that it asked.
    pub fn add_connection(&mut self, Origin { core, connection, .. }: Origin) {
        self.gone.push((core, connection, None));
    }

    /// All of them, to be asked for.
    pub fn take(&mut self) -> Canceled {
        let mut gone = std::mem::take(&mut self.gone);
        gone.sort_unstable();
        Canceled(gone)
    }
}

/// Those that went, in order.
pub(crate) struct Canceled(Vec<(CoreId, ConnectionId, Option<u64>)>);

impl Canceled {
    /// Whether nobody waits for an answer to `origin` any more.
    pub fn has(&self, Origin { core, connection, stream }: Origin) -> bool {
        let is_listed = |stream| self.0.binary_search(&(core, connection, stream)).is_ok();
        is_listed(None) || is_listed(Some(stream))
    }
}
