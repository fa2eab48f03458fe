//! What a sharded client knows about each shard's leader, and the connections to the leaders.
//!
//! A *lane* is a connection to one core of one member. The shards that this member leads on that
//! core share it. A lane opens when a shard first needs it, and closes when none uses it any more.
//!
//! Invariants:
//! - A shard's leader is never replaced by that of an earlier term.
//! - A client that was given TLS endpoints opens no lane without TLS.

use std::sync::Arc;
use std::time::Duration;

use api::Member;
use tokio::time::Instant;

use crate::destination::{Destination, Purpose};
use crate::response::Response;
use crate::shared::{Handle, Readiness, Shared};

pub(super) struct Routes {
    /// The seed's epoch, to which all the rest belongs.
    epoch: u64,
    shards: Vec<Route>,
    members: Vec<Member>,
}

#[derive(Clone, Default)]
struct Route {
    /// 0 until a leader is known.
    leader: u64,
    term: u64,
    lane: Option<Lane>,
    /// Something suggests that the leader has changed.
    is_doubted: bool,
    /// When the first call since the shard's last response began.
    waiting_since: Option<Instant>,
}

#[derive(Clone)]
pub(super) struct Lane {
    pub(super) connection: Arc<Handle>,
    pub(super) opened_at: Instant,
}

impl Routes {
    /// Starts without leaders, so all are in doubt.
    pub(super) fn new(shards: usize, epoch: u64) -> Routes {
        Routes {
            epoch,
            shards: vec![Route { is_doubted: true, ..Route::default() }; shards],
            members: Vec::new(),
        }
    }

    /// Starts again if the seed has other endpoints, other credentials or another cluster.
    #[inline]
    pub(super) fn enter(&mut self, epoch: u64) {
        if self.epoch != epoch {
            *self = Routes::new(self.shards.len(), epoch);
        }
    }

    /// Returns the lane for a call that begins at `now`, or `None` if no leader is known.
    pub(super) fn lane(
        &mut self,
        shard: u16,
        seed: &Shared,
        now: Instant,
    ) -> Option<(Lane, Readiness)> {
        let route = &mut self.shards[usize::from(shard)];
        route.waiting_since.get_or_insert(now);
        let leader = Some(route.leader).filter(|leader| *leader != 0)?;
        let check = |lane: &Option<Lane>| {
            let lane = lane.as_ref()?;
            let readiness = lane.connection.readiness(shard);
            (readiness != Readiness::OtherCore).then(|| (lane.clone(), readiness))
        };
        if let Some(found) = check(&route.lane) {
            return Some(found);
        }
        let mut siblings = self.shards.iter().filter(|route| route.leader == leader);
        let found = siblings.find_map(|route| check(&route.lane));
        let found =
            found.unwrap_or_else(|| (self.open(leader, shard, seed), Readiness::Connecting));
        self.shards[usize::from(shard)].lane = Some(found.0.clone());
        Some(found)
    }

    /// Looks for the member among the client's own endpoints, and then at the URLs that it
    /// advertises, which may be unreachable from here or name its loopback address.
    fn open(&self, member_id: u64, shard: u16, seed: &Shared) -> Lane {
        let mut destination = Destination {
            purpose: Purpose::Core { member_id, shard },
            shuffle: None,
            last: None,
            ..seed.destination()
        };
        let mut advertised = destination.advertised(urls_of(&self.members, member_id));
        advertised.retain(|endpoint| !destination.endpoints.contains(endpoint));
        destination.endpoints.extend(advertised);
        destination.options.backoff_max = seed.options.backoff_max.max(LANE_BACKOFF_MAX);
        let connection = Arc::new(Handle::start(destination));
        Lane { connection, opened_at: Instant::now() }
    }

    /// Records a response. Returns whether its term puts the leader in doubt.
    pub(super) fn on_response(&mut self, shard: u16, term: u64) -> bool {
        let route = &mut self.shards[usize::from(shard)];
        route.waiting_since = None;
        route.term < term
    }

    pub(super) fn doubt(&mut self, shard: u16) {
        self.shards[usize::from(shard)].is_doubted = true;
    }

    /// Returns the shards whose leader should be looked up: those in doubt, and those that have been
    /// silent for `silence` although a call may still be waiting.
    pub(super) fn take_doubted(&mut self, silence: Duration, call_limit: Duration) -> Vec<u16> {
        let mut doubted = Vec::new();
        for (route, shard) in self.shards.iter_mut().zip(0..) {
            let waited = route.waiting_since.map(|since| since.elapsed());
            route.waiting_since.take_if(|_| Some(call_limit) < waited);
            if std::mem::take(&mut route.is_doubted) || Some(silence) <= waited {
                doubted.push(shard);
            }
        }
        doubted
    }

    /// Records a member's response about a shard's leader. Returns whether the leader has changed.
    pub(super) fn on_leader(&mut self, shard: u16, response: &Response<u64>) -> bool {
        let route = &mut self.shards[usize::from(shard)];
        // A member that knows of no leader may be the one that is cut off.
        if response.body == 0 || response.header.raft_term < route.term {
            return false;
        }
        route.term = response.header.raft_term;
        let has_changed = std::mem::replace(&mut route.leader, response.body) != response.body;
        route.lane.take_if(|_| has_changed);
        has_changed
    }

    /// Records the members, and gives up the lanes to those whose URLs have changed.
    pub(super) fn on_members(&mut self, members: Vec<Member>) {
        for Route { leader, lane, .. } in &mut self.shards {
            lane.take_if(|_| urls_of(&members, *leader) != urls_of(&self.members, *leader));
        }
        self.members = members;
    }
}

fn urls_of(members: &[Member], id: u64) -> &[String] {
    members.iter().find(|member| member.id == id).map_or(&[], |member| &member.binary_urls)
}

/// A lane that cannot connect delays no call, so it can try less often than the client does.
const LANE_BACKOFF_MAX: Duration = Duration::from_secs(5);
