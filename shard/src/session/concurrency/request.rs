//! Decodes the requests of etcd's Lock and Election services (`v3lockpb` and `v3electionpb`). Each
//! request becomes a `Recipe`, the state machine that will carry out the RPC.

use api::Charge;
use api::status::{Code, Status};
use net::etcd::decode;
use net::etcd::proto::{v3electionpb, v3lockpb};

use super::{Goal, Recipe, Step};
use crate::call::Claim;
use crate::ids::ConnectionId;
use crate::session::route::Route;

const LEADER_MISSING: Status = Status::fixed(Code::Unknown, "\"leader\" field must be provided");

impl Recipe {
    /// Decodes a request.
    ///
    /// # Errors
    /// The message is malformed, or lacks a field that etcd requires.
    pub fn new(goal: Goal, body: &[u8]) -> Result<Recipe, Status> {
        let mut recipe = Recipe {
            connection: ConnectionId(0),
            stream: 0,
            route: Route::OWN,
            claim: Claim::Anonymous,
            goal,
            step: Step::Start,
            prefix: Vec::new(),
            key: Vec::new(),
            value: Vec::new(),
            lease: 0,
            create_revision: 0,
            enqueue_revision: 0,
            watch_id: 0,
            charge: Charge::default(),
        };
        match goal {
            Goal::Lock => {
                let request: v3lockpb::LockRequest = decode::decode_message(body)?;
                recipe.set_name(&request.name, request.lease);
            }
            Goal::Unlock => {
                let request: v3lockpb::UnlockRequest = decode::decode_message(body)?;
                recipe.key = request.key.into();
            }
            Goal::Campaign => {
                let request: v3electionpb::CampaignRequest = decode::decode_message(body)?;
                recipe.set_name(&request.name, request.lease);
                recipe.value = request.value.into();
            }
            Goal::Proclaim => {
                let request: v3electionpb::ProclaimRequest = decode::decode_message(body)?;
                recipe.set_leader_key(request.leader)?;
                recipe.value = request.value.into();
            }
            Goal::Resign => {
                let request: v3electionpb::ResignRequest = decode::decode_message(body)?;
                recipe.set_leader_key(request.leader)?;
            }
            Goal::Leader | Goal::Observe => {
                let request: v3electionpb::LeaderRequest = decode::decode_message(body)?;
                recipe.set_name(&request.name, 0);
            }
        }
        Ok(recipe)
    }

    fn set_name(&mut self, name: &[u8], lease: i64) {
        self.lease = lease;
        self.prefix = [name, b"/"].concat();
    }

    fn set_leader_key(&mut self, leader: Option<v3electionpb::LeaderKey>) -> Result<(), Status> {
        let leader = leader.ok_or(LEADER_MISSING)?;
        (self.lease, self.create_revision) = (leader.lease, leader.rev);
        self.key = leader.key.into();
        Ok(())
    }
}
