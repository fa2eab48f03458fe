//! Decodes the requests of etcd's Lock and Election services (`v3lockpb` and `v3electionpb`) into
//! recipes that have not started.

use api::status::{Code, Status};
use net::etcd::decode;
use net::etcd::method::Method;
use net::etcd::proto::{v3electionpb, v3lockpb};

use super::{Goal, Recipe, Step};
use crate::call::Claim;
use crate::input::ConnectionId;

const LEADER_MISSING: Status = Status::fixed(Code::Unknown, "\"leader\" field must be provided");

impl Recipe {
    /// Decodes a request.
    ///
    /// # Errors
    /// The message is malformed, or lacks a field that etcd requires.
    pub fn new(method: Method, body: &[u8]) -> Result<Recipe, Status> {
        let mut recipe = Recipe {
            connection: ConnectionId(0),
            stream: 0,
            claim: Claim::Anonymous,
            goal: Goal::Unlock,
            step: Step::Start,
            prefix: Vec::new(),
            key: Vec::new(),
            value: Vec::new(),
            lease: 0,
            create_revision: 0,
            enqueue_revision: 0,
            watch_id: 0,
        };
        match method {
            Method::Lock => {
                let request: v3lockpb::LockRequest = decode::decode_message(body)?;
                recipe.set_name(Goal::Lock, &request.name, request.lease);
            }
            Method::Unlock => {
                let request: v3lockpb::UnlockRequest = decode::decode_message(body)?;
                recipe.key = request.key.into();
            }
            Method::Campaign => {
                let request: v3electionpb::CampaignRequest = decode::decode_message(body)?;
                recipe.set_name(Goal::Campaign, &request.name, request.lease);
                recipe.value = request.value.into();
            }
            Method::Proclaim => {
                let request: v3electionpb::ProclaimRequest = decode::decode_message(body)?;
                recipe.set_leader_key(Goal::Proclaim, request.leader)?;
                recipe.value = request.value.into();
            }
            Method::Resign => {
                let request: v3electionpb::ResignRequest = decode::decode_message(body)?;
                recipe.set_leader_key(Goal::Resign, request.leader)?;
            }
            Method::Leader | Method::Observe => {
                let request: v3electionpb::LeaderRequest = decode::decode_message(body)?;
                let goal = if method == Method::Leader { Goal::Leader } else { Goal::Observe };
                recipe.set_name(goal, &request.name, 0);
            }
            other => unreachable!("{other:?} is no recipe"),
        }
        Ok(recipe)
    }

    fn set_name(&mut self, goal: Goal, name: &[u8], lease: i64) {
        (self.goal, self.lease) = (goal, lease);
        self.prefix = [name, b"/"].concat();
    }

    fn set_leader_key(
        &mut self,
        goal: Goal,
        leader: Option<v3electionpb::LeaderKey>,
    ) -> Result<(), Status> {
        let leader = leader.ok_or(LEADER_MISSING)?;
        (self.goal, self.lease, self.create_revision) = (goal, leader.lease, leader.rev);
        self.key = leader.key.into();
        Ok(())
    }
}
