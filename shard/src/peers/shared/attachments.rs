//! Tracks which of a hosted group's other replicas can be reached through the shared connections.
//!
//! A replica is *attached* once both members know that the other runs the group. To the group, that
//! is the opening of a connection, and it carries the same watermark as a hello does.
//!
//! Invariants:
//! - No message is delivered from, or sent to, a replica that is not attached.
//! - An attachment ends with its connection.
//! - A member that the group has removed is not attached, and is notified of that.

use std::collections::BTreeMap;

use api::keyspace::HostedId;
use net::peer::{HostedMessage, PeerMessage, Watermark};

use super::SharedPeers;
use crate::ids::ConnectionId;
use crate::peers::PeerEvent;
use crate::wal::GroupWal;

/// One hosted group's peers.
#[derive(Debug)]
pub(crate) struct Attachments {
    id: HostedId,
    attached: Vec<(u64, ConnectionId)>,
    /// The members that are to be sent an `Attach`.
    due: Vec<u64>,
    /// The last watermark that each peer sent.
    watermarks: BTreeMap<u64, Watermark>,
    /// The peers whose last watermark is not in the WAL yet.
    unstored: Vec<u64>,
    /// The events for the replica, oldest first.
    pub events: Vec<PeerEvent>,
}

impl Attachments {
    /// Begins with the watermarks in the WAL, and is about to attach to every connected member.
    pub fn new(id: HostedId, shared: &SharedPeers, wal: &GroupWal<'_>) -> Attachments {
        let records = wal.metadata_records().filter(|(member, _)| *member != shared.member_id());
        let watermarks = records.filter_map(|(member, value)| {
            Some((member, Watermark::from_bytes(value.first_chunk()?)))
        });
        Attachments {
            id,
            attached: Vec::new(),
            due: shared.known_members().collect(),
            watermarks: watermarks.collect(),
            unstored: Vec::new(),
            events: Vec::new(),
        }
    }

    pub fn id(&self) -> HostedId {
        self.id
    }

    #[inline]
    pub fn connection_of(&self, member: u64) -> Option<ConnectionId> {
        self.attached.iter().find(|(id, _)| *id == member).map(|(_, connection)| *connection)
    }

    /// A connection with `member` is open, which may be this group's.
    pub fn on_opened(&mut self, member: u64) {
        if !self.due.contains(&member) {
            self.due.push(member);
        }
    }

    /// Sends the `Attach` messages that are due. Returns false if a full connection has left some.
    #[inline]
    pub fn attach_due(&mut self, shared: &mut SharedPeers) -> bool {
        for member in std::mem::take(&mut self.due) {
            self.detach_if_lost(shared, member);
            let Some(connection) = shared.route(self.id, member) else { continue };
            let attach = HostedMessage::Attach(self.witnessed(member));
            if self.connection_of(member).is_none() && !self.send(shared, connection, attach) {
                self.due.push(member);
            }
        }
        self.due.is_empty()
    }

    /// Sends an `Attach` to every connected member, even to those that are attached. One whose group has
    /// removed this member, or has been dropped, responds with `Removed`.
    #[cold]
    pub fn inquire(&self, shared: &mut SharedPeers) {
        for member in shared.known_members().collect::<Vec<_>>() {
            if let Some(connection) = shared.route(self.id, member) {
                self.send(shared, connection, HostedMessage::Attach(self.witnessed(member)));
            }
        }
    }

    fn witnessed(&self, member: u64) -> Watermark {
        self.watermarks.get(&member).copied().unwrap_or_default()
    }

    fn send(&self, shared: &mut SharedPeers, on: ConnectionId, message: HostedMessage) -> bool {
        shared.send_on(on, self.id, &PeerMessage::Hosted(message)).is_ok()
    }

    /// Handles a message for this group, and returns it if it is for the replica.
    #[inline]
    pub fn on_message(
        &mut self,
        shared: &mut SharedPeers,
        (member, connection): (u64, ConnectionId),
        message: PeerMessage,
        removed_ids: &[u64],
    ) -> Option<PeerMessage> {
        match message {
            PeerMessage::Hosted(HostedMessage::Attach(_) | HostedMessage::Attached(_))
                if removed_ids.binary_search(&member).is_ok() =>
            {
                self.send(shared, connection, HostedMessage::Removed);
            }
            PeerMessage::Hosted(HostedMessage::Attach(watermark)) => {
                if self.send(shared, connection, HostedMessage::Attached(self.witnessed(member))) {
                    self.attach(shared, member, connection, watermark);
                } else {
                    self.on_opened(member);
                }
            }
            PeerMessage::Hosted(HostedMessage::Attached(watermark)) => {
                self.attach(shared, member, connection, watermark);
            }
            PeerMessage::Hosted(HostedMessage::Removed) => {
                self.detach(member);
                self.events.push(PeerEvent::Removed);
            }
            message => {
                let is_attached = self.connection_of(member) == Some(connection);
                return (is_attached || shared.is_snapshot_link_of(self.id, connection))
                    .then_some(message);
            }
        }
        None
    }

    #[cold]
    fn attach(
        &mut self,
        shared: &SharedPeers,
        member: u64,
        connection: ConnectionId,
        watermark: Watermark,
    ) {
        self.detach_if_lost(shared, member);
        if self.connection_of(member).is_none() && shared.route(self.id, member) == Some(connection)
        {
            self.attached.push((member, connection));
            self.events.push(PeerEvent::Witnessed { member, watermark });
            self.events.push(shared.opened_event(member));
        }
    }

    /// Ends the attachment of `member` if its connection has closed or been superseded.
    pub fn detach_if_lost(&mut self, shared: &SharedPeers, member: u64) {
        if self.connection_of(member) != shared.route(self.id, member) {
            self.detach(member);
        }
    }

    fn detach(&mut self, member: u64) {
        if self.connection_of(member).is_some() {
            self.attached.retain(|(id, _)| *id != member);
            self.events.push(PeerEvent::Closed { member });
        }
    }

    /// Notifies and detaches the members that the group has removed.
    pub fn detach_removed(&mut self, shared: &mut SharedPeers, removed_ids: &[u64]) {
        for member in removed_ids {
            if let Some(connection) = self.connection_of(*member) {
                if !self.send(shared, connection, HostedMessage::Removed) {
                    // Its response to an `Attach` leads to another attempt.
                    self.on_opened(*member);
                }
                self.detach(*member);
            }
            if self.watermarks.remove(member).is_some() {
                self.unstored.push(*member);
            }
        }
    }

    pub fn on_watermark(&mut self, member: u64, watermark: Watermark) {
        self.watermarks.insert(member, watermark);
        self.unstored.push(member);
    }

    /// Writes new watermarks to the WAL, as far as it has capacity for them.
    #[inline]
    pub fn store_watermarks(&mut self, wal: &mut GroupWal<'_>) {
        while let Some(member) = self.unstored.pop() {
            let bytes = self.watermarks.get(&member).map(|watermark| watermark.to_bytes());
            if wal.has_capacity_for_peer(member) {
                wal.append_lazy_metadata(member, bytes.as_ref().map_or(&[], |bytes| bytes));
            }
        }
    }
}
