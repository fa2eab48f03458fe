//! Notifies the groups that limit their connections when one that they have counted is gone. Other
//! groups are not involved, so their calls cost nothing here.
//!
//! Invariant: an entry is made only for one in a group's bounded ledger, and ends with its connection.

use std::collections::BTreeSet;

use api::keyspace::GroupKey;

use super::SessionLayer;
use crate::call::{Call, Origin};
use crate::ids::ConnectionId;

/// The connections of this core, each with a group that has counted it.
#[derive(Debug, Default)]
pub(crate) struct Counted(BTreeSet<(ConnectionId, GroupKey)>);

impl Counted {
    /// A group has counted the connection of `origin`, which may have closed since.
    pub fn add(&mut self, origin: Origin, layer: &mut SessionLayer) {
        self.0.insert((origin.connection, origin.group));
        if !layer.sessions.contains_key(&origin.connection) {
            self.on_closed(origin.connection, layer);
        }
    }

    pub fn on_closed(&mut self, connection: ConnectionId, layer: &mut SessionLayer) {
        while let Some(&(found, group)) = self.0.range((connection, GroupKey::OWN)..).next()
            && found == connection
        {
            self.0.remove(&(connection, group));
            let origin = Origin { core: layer.context.core(), group, connection, stream: 0 };
            layer.context.calls.push((origin, Call::AbandonAll));
        }
    }

    /// Releases the connections that have moved to another core, where they have new IDs.
    pub fn review(&mut self, layer: &mut SessionLayer) {
        for connection in std::mem::take(&mut layer.departed) {
            self.on_closed(connection, layer);
        }
    }
}
