//! Implements etcd's Lock and Election services. Each RPC runs as a small state machine, called a
//! *recipe*, that makes a sequence of key, lease and watch calls on the client's behalf.
//!
//! To take a lock, a client puts a key under the lock's name and waits until no older key exists
//! there. An election is a lock whose keys have values.
//!
//! Invariants:
//! - A recipe has one call outstanding at a time. The response, or an event of the recipe's latest
//!   watch, triggers the next call.
//! - If an RPC is canceled while it waits for the lock, the client's key is deleted, unless this
//!   member is shutting down. A cancellation at any other point leaves the key in place.
//!
//! etcd's behaviour is recorded in tests/e2e/etcd/scripts/concurrency.txt.

mod parts;
mod request;

use api::status::{Code, Status};
use api::{
    Charge, DeleteRangeRequest, Event, EventType, KeyValue, PutRequest, RangeRequest,
    RangeResponse, RequestOp, Response, SortOrder, TxnRequest, TxnResponse, prefix_end, status,
};
use net::etcd::encode::message_bytes;
use net::etcd::proto::{v3electionpb, v3lockpb};
use parts::{first_of, header, is_created, leader_message, oldest_of, with_unknown_code};

use super::route::Route;
use super::{Context, admission};
use crate::call::errors::{error_status, login_needed};
use crate::call::{Call, Claim, Outcome, ProposalClass, WatchCreate, WatchNoticeKind};
use crate::ids::ConnectionId;
use crate::memory::{Pool, SMALL_CALL_BYTES_MAX};

/// The TTL of the lease that the server grants when the request has none, as in etcd. It is never
/// renewed.
const OWN_LEASE_TTL_S: i64 = 60;

const SESSION_EXPIRED: Status = Status::fixed(Code::Unknown, "mutex: session is expired");
const NOT_LEADER: Status = Status::fixed(Code::Unknown, "election: not leader");
const NO_LEADER: Status = Status::fixed(Code::Unknown, "election: no leader");

/// The state of one Lock or Election RPC.
pub(super) struct Recipe {
    connection: ConnectionId,
    stream: u64,
    route: Route,
    /// The client's credentials.
    claim: Claim,
    goal: Goal,
    step: Step,
    /// The common prefix of the lock's or election's keys: its name and a slash.
    prefix: Vec<u8>,
    /// The client's own key.
    key: Vec<u8>,
    value: Vec<u8>,
    lease: i64,
    /// The revision at which `key` was created.
    create_revision: i64,
    /// The store's revision when the client joined the queue.
    enqueue_revision: i64,
    /// The ID of the latest watch, or 0 before the first.
    watch_id: i64,
    charge: Charge,
}

/// The RPC that the client called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
}

/// What the recipe is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// No call has been made yet.
    Start,
    /// The grant of a lease for a request that has none.
    Grant,
    /// The transaction that puts the client's key unless it exists.
    Enqueue,
    /// The update of the client's key, which existed with another value.
    UpdateValue,
    /// The read of the newest key that is older than the client's.
    FindOlder,
    /// The deletion of that older key.
    AwaitDeletion,
    /// The read that checks that the client's key still exists.
    CheckOwn,
    /// The final write of `Unlock`, `Proclaim` or `Resign`.
    Single,
    /// The read of the oldest key, which is the leader's.
    FindLeader,
    /// The creation of any key, when there is no leader.
    AwaitLeader,
    /// Changes to the leader's key.
    Follow,
}

/// What to send to the client after a recipe has advanced.
pub(super) enum RecipeOutput {
    /// Nothing yet.
    Pending,
    /// A message, which more may follow.
    Message(Vec<u8>),
    /// The final message.
    Last(Vec<u8>),
    /// An error, which ends the RPC.
    Failure(Status),
}

impl Recipe {
    /// Makes the first call.
    pub fn begin(
        &mut self,
        route: Route,
        (connection, stream): (ConnectionId, u64),
        claim: &Claim,
        context: &mut Context,
    ) -> RecipeOutput {
        assert!(self.step == Step::Start);
        (self.connection, self.stream, self.claim) = (connection, stream, claim.clone());
        self.route = route;
        let checked = match self.prefix.is_empty() {
            true => route.check_key(&self.key, b""),
            false => route.check_whole_range(&self.prefix, &prefix_end(&self.prefix)),
        };
        if let Err(status) = checked {
            return RecipeOutput::Failure(status);
        }
        // The connection's own charge bounds the number of small ones.
        let (budget, size_bytes) =
            (context.memory.unchecked_calls(route.group()), self.size_bytes());
        if SMALL_CALL_BYTES_MAX < size_bytes && !budget.fits(size_bytes) {
            return RecipeOutput::Failure(with_unknown_code(status::TOO_MANY_REQUESTS));
        }
        self.charge = budget.charge(size_bytes);
        match self.goal {
            Goal::Lock | Goal::Campaign | Goal::Proclaim if self.lease == 0 => {
                let call = admission::lease_grant(context, 0, OWN_LEASE_TTL_S);
                self.submit(Step::Grant, call, context)
            }
            Goal::Lock | Goal::Campaign => self.enqueue(context),
            Goal::Unlock => {
                let request = DeleteRangeRequest { key: &self.key, ..Default::default() };
                let call = admission::delete_range(context, self.route, &request);
                self.submit(Step::Single, call, context)
            }
            Goal::Proclaim | Goal::Resign => self.change_leader(context),
            Goal::Leader | Goal::Observe => self.find_leader(context),
        }
    }

    fn size_bytes(&self) -> usize {
        let has_own_key = matches!(self.goal, Goal::Lock | Goal::Campaign);
        let key_bytes = if has_own_key { self.prefix.len() } else { self.key.capacity() };
        size_of::<Recipe>() + self.prefix.capacity() + key_bytes + self.value.capacity()
    }

    /// The connection has moved to another core, where it has a new ID.
    pub fn on_moved(&mut self, connection: ConnectionId) {
        self.connection = connection;
    }

    fn send(&self, call: Call, context: &mut Context) {
        context.send(self.route, (self.connection, self.stream), call);
    }

    fn send_as_client(&self, call: Call, context: &mut Context) {
        context.send_as(self.route, (self.connection, self.stream), &self.claim, call);
    }

    /// Advances the recipe with the response to its outstanding call.
    pub fn on_response(&mut self, outcome: &Outcome, context: &mut Context) -> RecipeOutput {
        if let Some(status) = error_status(outcome) {
            return RecipeOutput::Failure(with_unknown_code(status));
        }
        // The caller is authenticated. If this exceeds the pool, the recipe gets no watch to wait on.
        self.charge =
            context.memory.of(self.route.group())[Pool::Watches].charge(self.size_bytes());
        match (self.step, outcome) {
            (Step::Grant, Outcome::Applied(Response::LeaseGrant { id, .. })) => {
                self.lease = *id;
                match self.goal {
                    Goal::Proclaim => self.change_leader(context),
                    _ => self.enqueue(context),
                }
            }
            (Step::Enqueue, Outcome::Applied(Response::Txn(txn))) => self.on_enqueued(txn, context),
            (Step::UpdateValue, Outcome::Applied(Response::Txn(txn))) => match txn.succeeded {
                true => self.find_older(context),
                false => RecipeOutput::Failure(NOT_LEADER),
            },
            (Step::FindOlder, Outcome::Range(Ok(range))) => self.on_older(range, context),
            // Another RPC with this lease may have deleted and recreated the key, at the back of
            // the queue.
            (Step::CheckOwn, Outcome::Range(Ok(range))) => match range.kvs.first() {
                Some(own) if own.create_revision == self.create_revision => {
                    self.acquired(range.revision, context)
                }
                _ => RecipeOutput::Failure(SESSION_EXPIRED),
            },
            (Step::Single, Outcome::Applied(response)) => self.on_single(response, context),
            (Step::FindLeader, Outcome::Range(Ok(range))) => self.on_leader(range, context),
            (step, outcome) => unreachable!("unexpected outcome in step {step:?}: {outcome:?}"),
        }
    }

    fn on_enqueued(&mut self, txn: &TxnResponse, context: &mut Context) -> RecipeOutput {
        self.enqueue_revision = txn.revision;
        let own = first_of(&txn.responses[0]);
        self.create_revision = own.map_or(txn.revision, |own| own.create_revision);
        if self.goal == Goal::Campaign {
            return match own {
                Some(own) if own.value != self.value => {
                    let call = self.change_own(true, context);
                    self.submit(Step::UpdateValue, call, context)
                }
                _ => self.find_older(context),
            };
        }
        match txn.responses.get(1).and_then(first_of) {
            Some(oldest) if oldest.create_revision != self.create_revision => {
                self.find_older(context)
            }
            _ => self.acquired(txn.revision, context),
        }
    }

    fn on_older(&mut self, range: &RangeResponse, context: &mut Context) -> RecipeOutput {
        let Some(older) = range.kvs.first() else {
            return match self.goal {
                Goal::Campaign => self.acquired(self.enqueue_revision, context),
                _ => {
                    let own = RangeRequest { key: &self.key, ..Default::default() };
                    self.submit(Step::CheckOwn, admission::range(&own), context)
                }
            };
        };
        self.watch(Step::AwaitDeletion, older.key, b"", range.revision, context)
    }

    /// Builds the final response once no older key remains.
    fn acquired(&self, revision: i64, context: &Context) -> RecipeOutput {
        let header = header(revision, context);
        let key = self.key.clone().into();
        RecipeOutput::Last(match self.goal {
            Goal::Campaign => {
                let name = self.prefix[..self.prefix.len() - 1].to_vec().into();
                let (rev, lease) = (self.create_revision, self.lease);
                let leader = Some(v3electionpb::LeaderKey { name, key, rev, lease });
                message_bytes(&v3electionpb::CampaignResponse { header, leader })
            }
            _ => message_bytes(&v3lockpb::LockResponse { header, key }),
        })
    }

    fn on_single(&self, response: &Response, context: &Context) -> RecipeOutput {
        RecipeOutput::Last(match (self.goal, response) {
            (Goal::Unlock, Response::DeleteRange(delete)) => {
                message_bytes(&v3lockpb::UnlockResponse {
                    header: header(delete.revision, context),
                })
            }
            (Goal::Proclaim, Response::Txn(txn)) if !txn.succeeded => {
                return RecipeOutput::Failure(NOT_LEADER);
            }
            (Goal::Proclaim, Response::Txn(txn)) => {
                message_bytes(&v3electionpb::ProclaimResponse {
                    header: header(txn.revision, context),
                })
            }
            // Whether or not the key still existed, this client is no longer the leader.
            (Goal::Resign, Response::Txn(txn)) => message_bytes(&v3electionpb::ResignResponse {
                header: header(txn.revision, context),
            }),
            (goal, response) => unreachable!("unexpected response for {goal:?}: {response:?}"),
        })
    }

    fn on_leader(&mut self, range: &RangeResponse, context: &mut Context) -> RecipeOutput {
        match (self.goal, range.kvs.first()) {
            (Goal::Leader, None) => RecipeOutput::Failure(NO_LEADER),
            (Goal::Leader, Some(leader)) => {
                RecipeOutput::Last(leader_message(leader, range.revision, context))
            }
            (_, Some(leader)) => self.follow(leader, range.revision, context),
            (_, None) => {
                let prefix = self.prefix.clone();
                let from = range.revision + 1;
                self.watch(Step::AwaitLeader, &prefix, &prefix_end(&prefix), from, context)
            }
        }
    }

    /// Reports the leader to the client and watches its key.
    fn follow(
        &mut self,
        leader: KeyValue<'_>,
        revision: i64,
        context: &mut Context,
    ) -> RecipeOutput {
        self.watch(Step::Follow, leader.key, b"", revision + 1, context);
        RecipeOutput::Message(leader_message(leader, revision, context))
    }

    /// Advances the recipe with an event of watch `watch_id`.
    pub fn on_event(
        &mut self,
        watch_id: i64,
        event: &Event<'_>,
        revision: i64,
        context: &mut Context,
    ) -> RecipeOutput {
        if watch_id != self.watch_id {
            // The event was in flight when its watch was canceled.
            return RecipeOutput::Pending;
        }
        let is_deleted = event.event_type == EventType::Delete;
        match self.step {
            Step::AwaitDeletion if is_deleted => self.find_older(context),
            Step::AwaitLeader if !is_deleted => {
                self.follow(event.kv, event.kv.mod_revision, context)
            }
            Step::Follow if is_deleted => self.find_leader(context),
            Step::Follow => RecipeOutput::Message(leader_message(event.kv, revision, context)),
            _ => RecipeOutput::Pending,
        }
    }

    /// Advances the recipe with a notice for watch `watch_id`, which is -1 for a refused watch.
    pub fn on_notice(
        &mut self,
        watch_id: i64,
        kind: WatchNoticeKind,
        context: &mut Context,
    ) -> RecipeOutput {
        match kind {
            // The events were compacted away, so read the current state again.
            WatchNoticeKind::Compacted { .. } if watch_id == self.watch_id => match self.step {
                Step::AwaitDeletion => self.find_older(context),
                Step::AwaitLeader | Step::Follow => self.find_leader(context),
                _ => RecipeOutput::Pending,
            },
            WatchNoticeKind::RefusedTooMany => {
                RecipeOutput::Failure(with_unknown_code(status::TOO_MANY_REQUESTS))
            }
            WatchNoticeKind::RefusedStopped => {
                RecipeOutput::Failure(with_unknown_code(status::STOPPED))
            }
            WatchNoticeKind::Revoked(reject) => RecipeOutput::Failure(
                login_needed(reject)
                    .unwrap_or_else(|| with_unknown_code(status::from_reject(reject))),
            ),
            WatchNoticeKind::RefusedAuth(reject) => {
                RecipeOutput::Failure(with_unknown_code(status::from_reject(reject)))
            }
            _ => RecipeOutput::Pending,
        }
    }

    /// Releases the recipe's watch. If the RPC failed or was canceled while it waited, its key is
    /// deleted so that it does not block others.
    ///
    /// The key stays if the write that puts it has had no response yet. It may have existed before,
    /// and the client may already hold the lock with it.
    ///
    /// During shutdown the key stays. The client at once requests the same key from another member,
    /// and a late deletion would leave the lock with two holders.
    pub fn end(&self, is_given_up: bool, context: &mut Context) {
        if self.watch_id != 0 {
            self.send(Call::WatchStreamClosed, context);
        }
        if is_given_up
            && matches!(self.step, Step::Grant | Step::Enqueue | Step::UpdateValue | Step::Single)
        {
            self.send(Call::Withdraw, context);
        }
        let is_waiting = matches!(
            self.step,
            Step::UpdateValue | Step::FindOlder | Step::AwaitDeletion | Step::CheckOwn
        );
        if is_given_up && is_waiting && !context.is_stopping {
            let mut call =
                self.change_own(false, context).expect("the key passed validation when it was put");
            if let Call::Propose { class, .. } = &mut call {
                *class = ProposalClass::Cleanup;
            }
            // A read may still be outstanding, and the audit log must not take its response for this one.
            let request_id = (self.connection, self.stream | 1 << 63);
            // The client's credentials may have ended. It was allowed to put the key.
            context.send_as(self.route, request_id, &Claim::Member, call);
        }
    }

    fn enqueue(&mut self, context: &mut Context) -> RecipeOutput {
        let sign = if self.lease < 0 { "-" } else { "" };
        let number = format!("{sign}{:x}", self.lease.unsigned_abs());
        self.key = [&self.prefix[..], number.as_bytes()].concat();
        let own = RequestOp::Range(RangeRequest { key: &self.key, ..Default::default() });
        let end = prefix_end(&self.prefix);
        let oldest = RequestOp::Range(oldest_of(&self.prefix, &end));
        let (mut success, mut failure) = (vec![self.put_own()], vec![own]);
        if self.goal == Goal::Lock {
            success.push(oldest.clone());
            failure.push(oldest);
        }
        let txn = TxnRequest { compare: vec![is_created(&self.key, 0)], success, failure };
        let call = admission::txn(context, self.route, txn);
        self.submit(Step::Enqueue, call, context)
    }

    fn put_own(&self) -> RequestOp<'_> {
        let (key, value, lease) = (&self.key[..], &self.value[..], self.lease);
        RequestOp::Put(PutRequest { key, value, lease, ..Default::default() })
    }

    /// Updates the leader's value for `Proclaim`, or deletes its key for `Resign`.
    fn change_leader(&mut self, context: &mut Context) -> RecipeOutput {
        let call = self.change_own(self.goal == Goal::Proclaim, context);
        self.submit(Step::Single, call, context)
    }

    /// Builds a transaction that puts or deletes the client's key, provided that it has not been
    /// recreated.
    fn change_own(&self, is_kept: bool, context: &Context) -> Result<Call, Status> {
        let delete = DeleteRangeRequest { key: &self.key, ..Default::default() };
        let op = if is_kept { self.put_own() } else { RequestOp::DeleteRange(delete) };
        let compare = vec![is_created(&self.key, self.create_revision)];
        admission::txn(
            context,
            self.route,
            TxnRequest { compare, success: vec![op], failure: Vec::new() },
        )
    }

    fn find_older(&mut self, context: &mut Context) -> RecipeOutput {
        let end = prefix_end(&self.prefix);
        let older = RangeRequest {
            sort_order: SortOrder::Descend,
            max_create_revision: self.create_revision - 1,
            ..oldest_of(&self.prefix, &end)
        };
        let call = admission::range(&older);
        self.submit(Step::FindOlder, call, context)
    }

    fn find_leader(&mut self, context: &mut Context) -> RecipeOutput {
        let end = prefix_end(&self.prefix);
        let call = admission::range(&oldest_of(&self.prefix, &end));
        self.submit(Step::FindLeader, call, context)
    }

    fn submit(
        &mut self,
        step: Step,
        call: Result<Call, Status>,
        context: &mut Context,
    ) -> RecipeOutput {
        match call {
            Ok(call) => {
                self.step = step;
                self.send_as_client(call, context);
                RecipeOutput::Pending
            }
            Err(status) => RecipeOutput::Failure(with_unknown_code(status)),
        }
    }

    /// Replaces the recipe's watch with one on these keys.
    fn watch(
        &mut self,
        step: Step,
        key: &[u8],
        range_end: &[u8],
        start_revision: i64,
        context: &mut Context,
    ) -> RecipeOutput {
        if self.watch_id != 0 {
            let call = Call::WatchCancel { watch_id: self.watch_id };
            self.send(call, context);
        }
        self.watch_id += 1;
        self.step = step;
        let create = WatchCreate {
            key: key.to_vec(),
            range_end: range_end.to_vec(),
            start_revision,
            watch_id: self.watch_id,
            no_put: step == Step::AwaitDeletion,
            recipe_key: Some(self.key[..].into()),
            ..WatchCreate::default()
        };
        let call = Call::WatchCreate(create);
        self.send_as_client(call, context);
        RecipeOutput::Pending
    }
}
