//! Judges whether each open Raft connection works, and replaces those that do not. An open socket proves
//! nothing: a frozen process keeps it, and so does a proxy that has lost its other side.
//!
//! Both ends check their connections several times a second, and send a message on each.
//! A connection on which nothing arrives for an election timeout is *silent*.
//!
//! Invariants:
//! - Any received byte counts, so a slow link that makes progress is not silent.
//! - A check counts as one interval however late it is, so a pause of this member is not blamed on a peer.
//!
//! Source: docs/design/availability.md.

use net::peer::PeerMessage;
use net::peer::limits::REACH_MEMBERS_MAX;

use super::{PeerEvent, Peers};
use crate::config::RaftOptions;
use crate::effect::Effects;

const REPLACED: &str = "nothing arrived on the connection, so it was closed and is dialed again";

/// What the checks know about one connection.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// Bytes have arrived since the last check.
    pub has_received: bool,
    /// For how long no bytes have arrived.
    pub quiet_us: u64,
    pub is_silent: bool,
    /// The members from which the peer receives, once it has reported them.
    pub peer_reach: Option<Vec<u64>>,
}

impl Peers {
    /// Checks and signals on a group's own connections, if that is due. Returns the time of the next check.
    pub fn keep_alive(&mut self, options: &RaftOptions, fx: &mut Effects) -> u64 {
        if self.next_check_us <= self.now_us {
            self.next_check_us = self.now_us + options.peer_check_interval_us();
            self.check_silence(options, fx);
            self.recheck_addresses(fx);
            self.send_reach(&self.reach().take(REACH_MEMBERS_MAX).collect::<Vec<_>>());
        }
        self.next_check_us
    }

    /// Reports the connections that have become silent or no longer are, and closes those that stay so.
    pub(super) fn check_silence(&mut self, options: &RaftOptions, fx: &mut Effects) {
        let mut dead = Vec::new();
        for (&member, peer) in &self.peers {
            let Some(connection) = peer.link else { continue };
            let link = self.links.get_mut(&connection).expect("an open connection is in the table");
            let liveness = &mut link.liveness;
            liveness.quiet_us = match std::mem::take(&mut liveness.has_received) {
                true => 0,
                false => liveness.quiet_us + options.peer_check_interval_us(),
            };
            let is_silent = options.election_timeout_us <= liveness.quiet_us;
            if std::mem::replace(&mut liveness.is_silent, is_silent) != is_silent {
                self.events.push(PeerEvent::Silence { member, is_silent });
            }
            if options.request_timeout_us() <= liveness.quiet_us {
                dead.push(connection);
            }
        }
        dead.into_iter().for_each(|connection| self.close_because(connection, REPLACED, fx));
    }

    /// The members whose connections are open and not silent, in ascending order.
    pub(super) fn reach(&self) -> impl Iterator<Item = u64> {
        let is_working = |connection| !self.links[&connection].liveness.is_silent;
        let working = self.peers.iter().filter(move |(_, peer)| peer.link.is_some_and(is_working));
        working.map(|(member, _)| *member)
    }

    /// Sends `members` to each peer.
    pub(super) fn send_reach(&mut self, members: &[u64]) {
        let message = PeerMessage::Reach { members: members.to_vec() };
        for connection in self.peers.values().filter_map(|peer| peer.link).collect::<Vec<_>>() {
            let link = self.links.get_mut(&connection).expect("an open connection is in the table");
            // A full queue holds other messages, which show as well that this member is alive.
            if link.peer.send(self.group.unwrap_or(0), &message).is_ok() {
                self.touch(connection);
            }
        }
    }

    /// The members from which `member` receives, if it is connected and has reported them.
    pub fn reach_of(&self, member: u64) -> Option<&[u64]> {
        self.links.get(&self.connection_of(member)?)?.liveness.peer_reach.as_deref()
    }
}
