//! Locks and elections: recipes over keys, leases and watches that the server follows for its client.
//!
//! Who wants a lock puts a key under its name and waits until no key there is older; an election is
//! the same with a value. Each recipe is a row of the calls that a client could make itself, one at a
//! time. Invariants: the answer to one call, or an event of the newest watch, brings the next; who is
//! given up while it waits takes its key away; one that had no answer to its first write yet does not,
//! since the key may be that of a lock it holds, nor does one whose member stops.
//! Source: fact sheet of semantics, section 8; recorded in tests/e2e/etcd/scripts/concurrency.txt.

mod parts;
mod request;

use api::status::{Code, Status};
use api::{
    DeleteRangeRequest, Event, EventType, KeyValue, PutRequest, RangeRequest, RangeResponse,
    RequestOp, Response, SortOrder, TxnRequest, TxnResponse, status,
};
use net::etcd::encode::message_bytes;
use net::etcd::proto::{v3electionpb, v3lockpb};
use parts::{
    first_of, header, is_created, leader_message, oldest_of, prefix_end, with_unknown_code,
};

use super::grpc::response;
use super::{Context, admission};
use crate::call::{Call, Claim, Outcome, WatchCreate, WatchNoticeKind};
use crate::input::ConnectionId;

/// Seconds that a lease lives which the server grants itself, as in etcd; nobody keeps it alive.
const OWN_LEASE_TTL_S: i64 = 60;

const SESSION_EXPIRED: Status = Status::fixed(Code::Unknown, "mutex: session is expired");
const NOT_LEADER: Status = Status::fixed(Code::Unknown, "election: not leader");
const NO_LEADER: Status = Status::fixed(Code::Unknown, "election: no leader");

/// One call of a client on its way.
pub(super) struct Recipe {
    connection: ConnectionId,
    stream: u64,
    /// By which the client names itself.
    claim: Claim,
    goal: Goal,
    step: Step,
    /// What all keys of the lock or election begin with: its name and a slash.
    prefix: Vec<u8>,
    /// The own key; of `Observe` the leader's.
    key: Vec<u8>,
    value: Vec<u8>,
    lease: i64,
    /// Revision that created `key`.
    create_revision: i64,
    /// The store's when the own key was put.
    enqueue_revision: i64,
    /// The newest watch; 0 before the first.
    watch_id: i64,
}

/// What the client wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
}

/// Whose answer is awaited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Nothing was asked yet.
    Start,
    /// A lease of its own.
    Grant,
    /// The own key is put, unless it is there.
    Enqueue,
    /// The own key was there with another value: it gets the new one.
    UpdateValue,
    /// The newest key that is older than the own one.
    FindOlder,
    /// Its deletion.
    AwaitDeletion,
    /// Whether the own key is still there.
    CheckOwn,
    /// The only call of a short recipe.
    Single,
    /// The oldest key.
    FindLeader,
    /// Any key at all.
    AwaitLeader,
    /// Changes of the leader's key.
    Follow,
}

/// What comes of an answer or an event.
pub(super) enum RecipeOutput {
    /// The next one is awaited.
    Pending,
    /// A message, and more may follow.
    Message(Vec<u8>),
    /// The last message.
    Last(Vec<u8>),
    /// It came to nothing.
    Failure(Status),
}

impl Recipe {
    /// Makes the first call.
    pub fn begin(
        &mut self,
        (connection, stream): (ConnectionId, u64),
        claim: &Claim,
        context: &mut Context,
    ) -> RecipeOutput {
        assert!(self.step == Step::Start);
        (self.connection, self.stream, self.claim) = (connection, stream, claim.clone());
        match self.goal {
            Goal::Lock | Goal::Campaign | Goal::Proclaim if self.lease == 0 => {
                let call = admission::lease_grant(context, 0, OWN_LEASE_TTL_S);
                self.submit(Step::Grant, call, context)
            }
            Goal::Lock | Goal::Campaign => self.enqueue(context),
            Goal::Unlock => {
                let request = DeleteRangeRequest { key: &self.key, ..Default::default() };
                let call = admission::delete_range(context, &request);
                self.submit(Step::Single, call, context)
            }
            Goal::Proclaim | Goal::Resign => self.change_leader(context),
            Goal::Leader | Goal::Observe => self.find_leader(context),
        }
    }

    /// The call that was made last is answered.
    pub fn on_response(&mut self, outcome: &Outcome, context: &mut Context) -> RecipeOutput {
        if let Some(status) = response::error_status(outcome) {
            return RecipeOutput::Failure(with_unknown_code(status));
        }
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
            // Another call with this lease may have left and come again, at the end of the row.
            (Step::CheckOwn, Outcome::Range(Ok(range))) => match range.kvs.first() {
                Some(own) if own.create_revision == self.create_revision => {
                    self.acquired(range.revision, context)
                }
                _ => RecipeOutput::Failure(SESSION_EXPIRED),
            },
            (Step::Single, Outcome::Applied(response)) => self.on_single(response, context),
            (Step::FindLeader, Outcome::Range(Ok(range))) => self.on_leader(range, context),
            (step, outcome) => unreachable!("{step:?} was answered by {outcome:?}"),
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

    /// Nobody came before.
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
            // Whoever leads now, it is not this one.
            (Goal::Resign, Response::Txn(txn)) => message_bytes(&v3electionpb::ResignResponse {
                header: header(txn.revision, context),
            }),
            (goal, response) => unreachable!("{goal:?} was answered by {response:?}"),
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

    /// Tells who leads, and watches the key.
    fn follow(
        &mut self,
        leader: KeyValue<'_>,
        revision: i64,
        context: &mut Context,
    ) -> RecipeOutput {
        self.watch(Step::Follow, leader.key, b"", revision + 1, context);
        RecipeOutput::Message(leader_message(leader, revision, context))
    }

    /// An event of the watch `watch_id`.
    pub fn on_event(
        &mut self,
        watch_id: i64,
        event: &Event<'_>,
        revision: i64,
        context: &mut Context,
    ) -> RecipeOutput {
        if watch_id != self.watch_id {
            // It was on its way when the watch ended.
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

    /// Something else about the watch `watch_id`; -1 is one that was refused.
    pub fn on_notice(
        &mut self,
        watch_id: i64,
        kind: WatchNoticeKind,
        context: &mut Context,
    ) -> RecipeOutput {
        match kind {
            // What the watch was to tell is gone: how it stands is read anew.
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
            WatchNoticeKind::RefusedAuth(reject) => {
                RecipeOutput::Failure(with_unknown_code(status::from_reject(reject)))
            }
            _ => RecipeOutput::Pending,
        }
    }

    /// It is over, one way or the other: what the replica holds for it goes. Who `is_given_up` while
    /// it waits does not stand in the way of others, unless the member stops: then it asks another member for
    /// the same key at once, and a deletion that came late would leave the lock with two holders.
    pub fn end(&self, is_given_up: bool, context: &mut Context) {
        if self.watch_id != 0 {
            context.call(self.connection, self.stream, Call::WatchStreamClosed);
        }
        let is_waiting = matches!(
            self.step,
            Step::UpdateValue | Step::FindOlder | Step::AwaitDeletion | Step::CheckOwn
        );
        if is_given_up && is_waiting && !context.is_stopping {
            let call = self.change_own(false, context).expect("it was put before");
            context.call_as(self.connection, self.stream, &self.claim, call);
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
        let call = admission::txn(context, txn);
        self.submit(Step::Enqueue, call, context)
    }

    fn put_own(&self) -> RequestOp<'_> {
        let (key, value, lease) = (&self.key[..], &self.value[..], self.lease);
        RequestOp::Put(PutRequest { key, value, lease, ..Default::default() })
    }

    /// Who leads says something new, or leads no more.
    fn change_leader(&mut self, context: &mut Context) -> RecipeOutput {
        let call = self.change_own(self.goal == Goal::Proclaim, context);
        self.submit(Step::Single, call, context)
    }

    /// Puts or deletes the own key if it is still the one that was put.
    fn change_own(&self, is_kept: bool, context: &Context) -> Result<Call, Status> {
        let delete = DeleteRangeRequest { key: &self.key, ..Default::default() };
        let op = if is_kept { self.put_own() } else { RequestOp::DeleteRange(delete) };
        let compare = vec![is_created(&self.key, self.create_revision)];
        admission::txn(context, TxnRequest { compare, success: vec![op], failure: Vec::new() })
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
                context.call_as(self.connection, self.stream, &self.claim, call);
                RecipeOutput::Pending
            }
            Err(status) => RecipeOutput::Failure(with_unknown_code(status)),
        }
    }

    /// Watches these keys in the place of the last ones.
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
            context.call(self.connection, self.stream, call);
        }
        self.watch_id += 1;
        self.step = step;
        let create = WatchCreate {
            key: key.to_vec(),
            range_end: range_end.to_vec(),
            start_revision,
            watch_id: self.watch_id,
            no_put: step == Step::AwaitDeletion,
            ..WatchCreate::default()
        };
        let call = Call::WatchCreate(create);
        context.call_as(self.connection, self.stream, &self.claim, call);
        RecipeOutput::Pending
    }
}
