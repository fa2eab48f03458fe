//! Stops the Raft clock of a hosted group that has nothing to do. Such a group is *quiescent*: its
//! leader sends no heartbeats, and its followers run no election timer. The heartbeats of the shared
//! connections show that the leader's member is alive.
//!
//! Waking costs no round trip, because the group keeps its leader and its term.
//!
//! Invariants:
//! - A leader quiesces only if it reaches a quorum, and every follower that it reaches has its whole
//!   log.
//! - A follower quiesces only when its leader says so. It wakes when that leader sends anything else,
//!   or can no longer be reached.
//! - A leader that loses its term notifies its followers.
//!
//! Source: docs/design/keyspaces.md.

use net::peer::{HostedMessage, PeerMessage};
use raft::{Body, RaftNode, Ready, ReplicaId, Role};

use crate::peers::{GroupPeers, PeerEvent};
use crate::replica::state::context::{Context, Stage};
use crate::replica::state::members::Members;

/// A leader quiesces after this many heartbeat intervals without work. Its followers then know its
/// commit index.
const QUIET_HEARTBEATS: u64 = 2;

#[derive(Debug, Default)]
pub(in crate::replica) struct Quiescence {
    is_quiescent: bool,
    /// The ticks since the group last had work.
    quiet_ticks: u64,
    /// The term in which this member last led.
    led_term: Option<u64>,
}

impl Quiescence {
    #[inline]
    pub fn is_quiescent(&self) -> bool {
        self.is_quiescent
    }

    #[inline]
    pub fn wake(&mut self) {
        (self.is_quiescent, self.quiet_ticks) = (false, 0);
    }

    #[inline]
    pub fn on_peer_event(&mut self, cx: &mut Context, event: &PeerEvent, are_writes_idle: bool) {
        let member = match *event {
            PeerEvent::Message { member, ref message, .. } => match message {
                PeerMessage::Hosted(HostedMessage::Quiesce { term, commit })
                    if cx.leader() == Some(member) =>
                {
                    let is_same = (term.0, *commit) == (cx.term(), cx.raft.commit());
                    self.is_quiescent = is_same && is_idle(cx, are_writes_idle);
                    return;
                }
                PeerMessage::Raft(raft::Message {
                    body: Body::HeartbeatResponse { .. }, ..
                })
                | PeerMessage::Hosted(_)
                | PeerMessage::Watermark(_)
                | PeerMessage::Pin(_)
                | PeerMessage::Limit(_)
                | PeerMessage::Checkpoint { .. }
                | PeerMessage::CommitNoticeMode { .. } => return,
                // Only a leader's heartbeats let a follower quiesce again, and these bring none.
                PeerMessage::Raft(_) => member,
                _ if cx.is_leader() => member,
                _ => return,
            },
            PeerEvent::Silence { member, is_silent } => {
                if is_silent && self.is_quiescent && cx.leader() == Some(member) {
                    // The election timeout has passed already.
                    cx.raft.peer_unreachable_hint(ReplicaId(member));
                    return self.wake();
                }
                member
            }
            PeerEvent::Opened { member, .. }
            | PeerEvent::Closed { member }
            | PeerEvent::Gone { member } => member,
            _ => return,
        };
        if cx.is_leader() || cx.leader() == Some(member) {
            self.wake();
        }
    }

    /// Call this before the replica handles `ready`.
    #[inline]
    pub fn on_ready(&mut self, cx: &Context, ready: &Ready, peers: &mut GroupPeers<'_>) {
        let is_sending = self.is_quiescent && cx.is_leader() && !ready.messages_now.is_empty();
        if is_sending
            || !ready.entries.is_empty()
            || (cx.is_leader() && !ready.committed.is_empty())
        {
            self.wake();
        }
        if let Some(soft) = ready.soft_state {
            self.wake();
            let led_term = (soft.role == Role::Leader).then_some(soft.term.0);
            // The new term wakes the followers that the new leader cannot reach.
            if std::mem::replace(&mut self.led_term, led_term).is_some_and(|led| led < soft.term.0)
                && led_term.is_none()
            {
                announce(&cx.raft, &cx.members, peers);
            }
        }
    }

    /// Returns whether Raft gets this tick.
    pub fn on_tick(
        &mut self,
        cx: &Context,
        are_writes_idle: bool,
        peers: &mut GroupPeers<'_>,
    ) -> bool {
        if !is_idle(cx, are_writes_idle) {
            self.wake();
        } else if cx.is_leader() && !self.is_quiescent {
            let heartbeat_ticks =
                cx.config.raft.heartbeat_interval_us.div_ceil(cx.config.raft.tick_us());
            self.quiet_ticks += 1;
            self.is_quiescent = QUIET_HEARTBEATS * heartbeat_ticks < self.quiet_ticks
                && Self::is_replicated(&cx.raft, &cx.members)
                && announce(&cx.raft, &cx.members, peers);
        }
        !self.is_quiescent
    }

    /// Whether this leader reaches a quorum, and has nothing to send to those that it reaches.
    fn is_replicated(raft: &RaftNode, members: &Members) -> bool {
        let status = raft.status();
        let is_reached = |id: ReplicaId| members.reach.is_responding(id.0);
        let (last, voters) = (status.last.index, &status.configuration.voters);
        (status.commit, status.persisted, status.transfer_target) == (last, last, None)
            && status.peers.iter().all(|peer| peer.matched == last || !is_reached(peer.id))
            && voters.len() < 2 * voters.iter().filter(|id| is_reached(**id)).count()
    }
}

/// Whether the replica has nothing that needs Raft's clock.
fn is_idle(cx: &Context, are_writes_idle: bool) -> bool {
    are_writes_idle
        && cx.stage() != Stage::Stopping
        && cx.store.is_open()
        && !cx.is_out_of_raft()
        && !cx.raft.has_pending_reads()
}

/// Sends this member's term and commit index to all attached members. Returns false if one of their
/// queues is full.
fn announce(raft: &RaftNode, members: &Members, peers: &mut GroupPeers<'_>) -> bool {
    let (term, commit) = (raft.soft_state().term, raft.commit());
    let message = PeerMessage::Hosted(HostedMessage::Quiesce { term, commit });
    members.connected().filter(|member| peers.send(*member, &message).is_err()).count() == 0
}
