//! Decides when to dial each peer, and times out handshakes.
//!
//! Invariants:
//! - At most one dial of a peer's Raft connection is in progress. Snapshots dial a separate
//!   connection.
//! - After a failed dial the next one waits exponentially longer, up to a bound.
//! - A lost connection is redialed at once. If that dial is refused, nothing listens on the peer's
//!   port, so the peer's process is reported as gone (`PeerEvent::Gone`).

use net::peer::Purpose;
use serde_json::json;

use super::link::{Link, Phase};
use super::peer::{Dialing, Peer};
use super::reachability::Failure;
use super::{LINKS_MAX, PeerEvent, Peers};
use crate::effect::{Effect, Effects};
use crate::ids::{ConnectionId, DialId};
use crate::input::DialFailure;

/// The time limit for a handshake.
const HANDSHAKE_US_MAX: u64 = 2_000_000;

impl Peers {
    /// Warns once that recovery lost WAL metadata records. The records about peers may then be out
    /// of date, so a peer's disk that was wiped or restored from an old copy could go undetected.
    #[cold]
    #[inline(never)]
    fn warn_of_lost_metadata(&mut self, fx: &mut Effects) {
        self.is_metadata_lost = false;
        let message = "the WAL is corrupt: the records of the peers' data directories may be out \
                       of date; check that no peer's disk was recently wiped or restored";
        fx.warn(message, vec![("members-known", json!(self.peers.len()))]);
        for peer in self.peers.values_mut() {
            // Rewrite the record at the peer's next hello, even if nothing has changed.
            peer.is_record_stale = true;
        }
    }

    /// Dials the peers that are due, and closes connections whose handshake has timed out.
    pub fn tick(&mut self, now_us: u64, fx: &mut Effects) {
        assert!(self.now_us <= now_us);
        self.now_us = now_us;
        if self.is_metadata_lost {
            self.warn_of_lost_metadata(fx);
        }
        if !self.unopened.is_empty() {
            self.end_late_handshakes(fx);
        }
        if self.peers.values().any(Peer::wants_dial) && self.may_dial(fx) {
            self.dial_members(fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn end_late_handshakes(&mut self, fx: &mut Effects) {
        let now_us = self.now_us;
        let links = &self.links;
        self.unopened.retain(|connection| links.get(connection).is_some_and(|it| !it.is_open()));
        let mut overdue = Vec::new();
        for (connection, link) in &self.links {
            if link.is_open() || matches!(link.phase, Phase::Recording { .. }) {
                continue;
            }
            let until_us = link.opened_us + HANDSHAKE_US_MAX;
            if until_us <= now_us {
                overdue.push(*connection);
            } else {
                fx.wake_at(until_us);
            }
        }
        for connection in overdue {
            let reason = "the other end accepted the connection, but did not respond to the \
                          handshake; it is stalled or still starting, or it is an etcd member, and \
                          etcd cannot be a peer of corestone";
            self.close_because(connection, reason, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn dial_members(&mut self, fx: &mut Effects) {
        let now_us = self.now_us;
        let members: Vec<_> = self.peers.iter().filter(|(_, peer)| peer.wants_dial()).collect();
        let members: Vec<_> = members.iter().map(|(id, peer)| (**id, peer.redial_at_us)).collect();
        for (member, redial_at_us) in members {
            if now_us < redial_at_us {
                fx.wake_at(redial_at_us);
                continue;
            }
            if let Some(dial) = self.dial(member, Purpose::Raft, fx) {
                let peer = self.peers.get_mut(&member).expect("the key was listed above");
                peer.dialing = Some(Dialing::Dial(dial));
            }
        }
    }

    /// Dials a dedicated connection for a snapshot. Returns false if no dial could be started.
    /// Otherwise `SnapshotLinkOpened` or `SnapshotLinkClosed` follows.
    pub fn dial_for_snapshot(&mut self, member: u64, fx: &mut Effects) -> bool {
        self.dial(member, Purpose::Snapshot, fx).is_some()
    }

    fn dial(&mut self, member: u64, purpose: Purpose, fx: &mut Effects) -> Option<DialId> {
        let peer = self.peers.get(&member)?;
        self.dial_url(member, purpose, peer.urls.get(peer.url_next)?.clone(), fx)
    }

    pub(super) fn dial_url(
        &mut self,
        member: u64,
        purpose: Purpose,
        url: String,
        fx: &mut Effects,
    ) -> Option<DialId> {
        // Unidentified inbound connections do not count, so they cannot block outbound dials.
        let known = self.links.values().filter(|link| link.member.is_some()).count();
        if self.is_withdrawn || LINKS_MAX <= known + self.dials.len() {
            return None;
        }
        self.next_dial += 1;
        let dial = DialId(self.next_dial);
        self.dials.insert(dial, (member, purpose));
        fx.push(Effect::Dial { dial, url });
        Some(dial)
    }

    /// Handles a successful dial by queueing this member's hello.
    pub fn on_dialed(&mut self, dial: DialId, connection: ConnectionId) {
        let (member, purpose) = self.dials.remove(&dial).expect("each dial completes exactly once");
        let peer = net::peer::PeerConnection::dialer(&self.hello_for(member, purpose));
        let link = Link::dialed(dial, member, purpose, peer, self.now_us);
        self.add_link(connection, link);
        self.touch(connection);
        if purpose == Purpose::Raft {
            let peer = self.peers.get_mut(&member).expect("a dialed member is known");
            assert!(peer.dialing == Some(Dialing::Dial(dial)));
            peer.dialing = Some(Dialing::Handshake(connection));
        }
    }

    /// Keeps the description of a dial's failure for the log. `on_dial_failed` follows.
    pub fn on_dial_error(&mut self, dial: DialId, error: String) {
        if let Some((member, Purpose::Raft | Purpose::Snapshot)) = self.dials.get(&dial)
            && let Some(peer) = self.peers.get_mut(member)
        {
            peer.reachability.on_dial_error(error);
        }
    }

    /// Handles a failed dial.
    pub fn on_dial_failed(&mut self, dial: DialId, failure: DialFailure) {
        let (member, purpose) = self.dials.remove(&dial).expect("each dial completes exactly once");
        if purpose == Purpose::Check {
            return;
        }
        if purpose == Purpose::Snapshot {
            if let Some(peer) = self.peers.get_mut(&member) {
                peer.url_next = (peer.url_next + 1) % peer.urls.len().max(1);
            }
            let (connection, is_dialed) = (None, true);
            return self.events.push(PeerEvent::SnapshotLinkClosed {
                member,
                connection,
                is_dialed,
            });
        }
        let peer = self.peers.get_mut(&member).expect("a dialed member is known");
        assert!(peer.dialing == Some(Dialing::Dial(dial)));
        peer.dialing = None;
        peer.reachability.on_failure(Failure::Dial(match failure {
            DialFailure::Refused => "connection refused: no process listens at the peer's URL",
            DialFailure::Unreachable => {
                "the peer's host is unreachable, or its name does not resolve"
            }
        }));
        match failure {
            DialFailure::Refused => self.on_dial_rejected(member),
            // An unreachable peer may still be running, so the election timeout decides.
            DialFailure::Unreachable => peer.back_off(self.now_us, &mut self.random),
        }
    }
}
