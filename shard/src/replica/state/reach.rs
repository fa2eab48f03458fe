//! Which members this replica reaches, and which of them reach each other. Membership checks,
//! transfers, priorities, the balancing of leaders and surveys all take their judgement from here.
//!
//! A peer *works* if it is connected, its connection is not silent, and it receives from this member.
//!
//! Invariant: a peer whose release reports nothing is assumed to reach all members.
//!
//! Source: docs/design/availability.md.

use std::collections::BTreeMap;

use raft::ReplicaId;

use crate::peers::GroupPeers;

#[derive(Debug, Default)]
pub(crate) struct Reach {
    own: u64,
    peers: BTreeMap<u64, Connected>,
}

#[derive(Debug, Default)]
struct Connected {
    since_us: u64,
    is_silent: bool,
    /// The members from which it receives, if it has reported them.
    reach: Option<Vec<u64>>,
}

impl Connected {
    fn receives_from(&self, id: u64) -> bool {
        self.reach.as_ref().is_none_or(|reach| reach.contains(&id))
    }
}

impl Reach {
    pub fn new(own: u64) -> Reach {
        Reach { own, peers: BTreeMap::new() }
    }

    pub fn on_connected(&mut self, id: u64, now_us: u64) {
        self.peers.insert(id, Connected { since_us: now_us, ..Connected::default() });
    }

    pub fn on_disconnected(&mut self, id: u64) {
        self.peers.remove(&id);
    }

    pub fn on_silence(&mut self, id: u64, is_silent: bool) {
        self.peers.entry(id).and_modify(|peer| peer.is_silent = is_silent);
    }

    /// Copies what the peers have reported. An event for each report would wake all quiescent groups.
    pub fn refresh(&mut self, peers: &GroupPeers<'_>) {
        for (id, peer) in &mut self.peers {
            let reported = peers.reach_of(*id);
            if peer.reach.as_deref() != reported {
                peer.reach = reported.map(<[u64]>::to_vec);
            }
        }
    }

    /// The peers with an open connection, whether it works or not, in ascending order.
    pub fn connected(&self) -> impl Iterator<Item = u64> {
        self.peers.keys().copied()
    }

    /// Since when a peer has been connected without interruption.
    pub fn connected_since_us(&self, id: u64) -> Option<u64> {
        self.peers.get(&id).map(|peer| peer.since_us)
    }

    /// Whether `id` is this member, or a peer whose connection is not silent. Unlike [`Reach::works`],
    /// this changes only with an event.
    pub fn is_responding(&self, id: u64) -> bool {
        id == self.own || self.peers.get(&id).is_some_and(|peer| !peer.is_silent)
    }

    /// Whether `id` is this member, or a peer that works.
    pub fn works(&self, id: u64) -> bool {
        self.is_responding(id)
            && self.peers.get(&id).is_none_or(|peer| peer.receives_from(self.own))
    }

    /// The peers that work, in ascending order.
    pub fn working(&self) -> impl Iterator<Item = u64> {
        self.connected().filter(|id| self.works(*id))
    }

    /// Whether two members work, and receive from each other.
    pub fn are_linked(&self, one: u64, other: u64) -> bool {
        let receives = |id, from| self.peers.get(&id).is_none_or(|peer| peer.receives_from(from));
        self.works(one)
            && self.works(other)
            && (one == other || (receives(one, other) && receives(other, one)))
    }

    /// Whether `target` works, and reaches each of `voters` that this member reaches.
    pub fn may_lead(&self, target: u64, voters: &[ReplicaId]) -> bool {
        let has_report = self.peers.get(&target).is_some_and(|peer| peer.reach.is_some());
        let is_served =
            |voter: &ReplicaId| !self.works(voter.0) || self.are_linked(target, voter.0);
        self.works(target) && (!has_report || voters.iter().all(is_served))
    }
}
