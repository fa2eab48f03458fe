//! The read path of a replica. This file admits reads and starts the read-index rounds that make
//! them linearizable. `queue.rs` holds the reads while they wait for those or for memory, and
//! `waiting.rs` while they wait for a page. `begin.rs` and `execute.rs` run them, within the
//! limits of `allowance.rs`.
//!
//! Invariants:
//! - A linearizable read waits for a round that begins after the read arrived. It is served from a
//!   state that includes that round's read index.
//! - Linearizable reads that arrive in one pass of the event loop share a round.
//! - A serializable read needs no round, and does not queue behind linearizable reads that are
//!   waiting for theirs.
//! - A backup begins like a linearizable read. Without a quorum it begins anyway, and is marked. One that
//!   was kept at a cut needs no round.
//!
//! Source: Raft thesis, section 6.4.

mod allowance;
pub(super) mod backup;
mod begin;
mod digests;
pub(super) mod execute;
mod kept;
pub(super) mod maintenance;
pub(super) mod queue;
mod range_stream;
mod spill_files;
mod usage;
mod waiting;
mod work;

use api::Charge;
use engine::engine::Outcome as Applied;
use net::peer::LeaderRequest;
use queue::{Read, ReadQueue};
use work::{Running, Work};

use super::access::may_refuse;
use super::state::context::Context;
use super::state::identity::Identity;
use super::state::waits::Line;
use super::write::forward::{ForwardedRequest, call_of, leader_request_of};
use super::write::propose::Proposals;
use crate::call::{Call, Consistency, Credentials, Origin, Outcome, Unavailable};
use crate::limits::{READS_LOCAL_RESERVED, READS_MAX};
use crate::memory::Pool;
use crate::metrics::Scalar;

/// How long a member that is behind holds a read. etcd's client tries 100 times, and may have no other member.
const HOLD_US: u64 = 500_000;

impl ReadQueue {
    /// Queues a client's read, or forwards it if only the leader can serve it.
    pub fn submit(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        origin: Origin,
        (call, identity): (Call, Identity),
        consistency: Consistency,
    ) {
        if matches!(call, Call::Backup { .. }) && self.interrupted_backups.contains(&origin) {
            return self.fail(cx, origin, &call, Unavailable::Corrupt);
        }
        if maintenance::is_health_known(cx, &call) {
            return cx.respond(origin, maintenance::health(cx, None));
        }
        let is_local = match call {
            Call::Backup { cut } => cut != 0 || self.begun_backup(origin).is_some(),
            _ => consistency == Consistency::Serializable,
        };
        // No quorum will confirm it. A backup begins without one.
        if cx.is_withdrawn()
            && !is_local
            && origin.is_client()
            && !matches!(call, Call::Backup { .. })
        {
            return self.fail(cx, origin, &call, Unavailable::Stopped);
        }
        if READS_MAX - if is_local { 0 } else { READS_LOCAL_RESERVED } <= self.count {
            return self.fail(cx, origin, &call, Unavailable::Busy);
        }
        let Some(charge) = charge_read(cx, &call, &identity) else {
            return self.fail(cx, origin, &call, Unavailable::Busy);
        };
        let deadline_us = cx.request_deadline_us();
        if is_local {
            self.count += 1;
            return self.local.push(Read { origin, call, identity, deadline_us, charge });
        }
        match leader_request_of(&call) {
            // The leader authorizes a renewal, so that it needs nothing of this member's disk.
            Some(request @ LeaderRequest::LeaseKeepAlive { .. }) if !cx.is_leader() => {
                let caller = identity;
                proposals.forward_request(
                    cx,
                    ForwardedRequest { origin, request, caller, deadline_us, charge },
                );
            }
            Some(request) if forwards_at_once(cx) => {
                let caller = Identity::Member;
                proposals.forward_request(
                    cx,
                    ForwardedRequest { origin, request, caller, deadline_us, charge },
                );
            }
            _ => self.arrive(Read { origin, call, identity, deadline_us, charge }),
        }
    }

    /// Queues a request that was waiting for a leader when this member became one, or whose caller the
    /// leader has not authorized.
    pub fn submit_own(&mut self, cx: &mut Context, forwarded: ForwardedRequest) {
        let ForwardedRequest { origin, request, caller: identity, deadline_us, charge } = forwarded;
        let call = call_of(request);
        if cx.sends_call_away(origin, &call) && !cx.is_leader() {
            return cx.fail(origin, Unavailable::Behind);
        }
        self.arrive(Read { origin, call, identity, deadline_us, charge });
    }

    /// Starts one read-index round for all reads that have arrived. Without a leader they keep
    /// waiting, so that clients see a pause rather than an error.
    #[inline]
    pub fn start_round(&mut self, cx: &mut Context, proposals: &mut Proposals) {
        if !self.arrived.is_empty() && cx.leader().is_some() {
            self.request_read_index(cx, proposals);
        }
    }

    #[inline(never)]
    fn request_read_index(&mut self, cx: &mut Context, proposals: &mut Proposals) {
        let mut reads = std::mem::take(&mut self.arrived);
        if forwards_at_once(cx) {
            reads.retain_mut(
                |&mut Read { origin, ref call, ref identity, deadline_us, ref mut charge }| {
                    // The leader may just have refused any other caller.
                    let request = leader_request_of(call).filter(|_| *identity == Identity::Member);
                    let Some(request) = request else { return true };
                    let charge = std::mem::take(charge);
                    self.count -= 1;
                    proposals.forward_request(
                        cx,
                        ForwardedRequest {
                            origin,
                            request,
                            caller: Identity::Member,
                            deadline_us,
                            charge,
                        },
                    );
                    false
                },
            );
            if reads.is_empty() {
                return;
            }
        }
        self.next_context += 1;
        if cx.raft.read_index(self.next_context).is_ok() {
            return self.rounds.push_back((self.next_context, reads));
        }
        cx.counters.count(Scalar::ReadIndexesFailed);
        self.count -= reads.len();
        for read in reads {
            self.fail(cx, read.origin, &read.call, Unavailable::NoLeader);
        }
    }

    /// Sends the response of an applied entry. If it is a transaction with long ranges, they are
    /// read first, in slices.
    #[inline]
    pub fn respond_to_write(&mut self, cx: &mut Context, origin: Origin, applied: Applied) {
        match (applied.memory, applied.open) {
            (Ok(charge), None) => {
                cx.respond_charged(origin, Outcome::Applied(applied.response), charge)
            }
            (Ok(charge), Some(txn)) => {
                self.count += 1;
                let running = Running::new(
                    (origin, Identity::Member, cx.memory.budget(Pool::Calls).charge(0)),
                    Work::OpenTxn { txn },
                    cx.step.now_us(),
                    cx.step.now_us(),
                );
                self.running.push_back(Running { charge, ..running });
                cx.step.run_again();
            }
            (Err(_), _) => cx.fail(origin, Unavailable::for_lost_response(&applied.response)),
        }
    }

    /// Sends the outcome of a read that was counted.
    fn finish(&mut self, cx: &mut Context, origin: Origin, outcome: Outcome, charge: Charge) {
        assert!(0 < self.count);
        self.count -= 1;
        // A compaction may have waited for this read.
        cx.step.run_again_if(!cx.apply.is_empty());
        cx.respond_charged(origin, outcome, charge);
    }

    /// Fails a call. A health check gets a report that includes the failure instead.
    pub fn fail(&mut self, cx: &mut Context, origin: Origin, call: &Call, why: Unavailable) {
        self.drop_backup(origin, call);
        match call {
            Call::Health { .. } => cx.respond(origin, maintenance::health(cx, Some(why))),
            _ => cx.fail(origin, why),
        }
    }

    /// Runs on every Raft tick.
    pub fn on_tick(&mut self, cx: &mut Context) {
        self.memory.free_spare_block();
        self.release_unconfirmed_backups(cx);
        if !self.awaiting_slot.is_empty() {
            self.fill_slots(cx.request_deadline_us());
            cx.step.run_again_if(!self.local.is_empty());
        }
        if cx.lag.is_lagging() {
            self.send_away(cx);
        }
        self.fail_overdue(cx);
        if cx.disk.has_just_stalled(cx.step.now_us()) {
            // These health checks would otherwise learn of the stall only when they time out.
            for read in self.take_if(|read| matches!(read.call, Call::Health { .. })) {
                cx.respond(read.origin, maintenance::health(cx, None));
            }
        }
    }

    /// Lets the backups that no quorum has confirmed in two election timeouts begin without that.
    fn release_unconfirmed_backups(&mut self, cx: &mut Context) {
        let (now_us, waited_us) = (cx.step.now_us(), 2 * cx.config.raft.election_timeout_us);
        self.unconfirmed_backups.retain(|(origin, deadline_us)| {
            now_us <= *deadline_us || self.awaiting_slot.iter().any(|read| read.origin == *origin)
        });
        let is_due = |read: &mut Read| {
            matches!(read.call, Call::Backup { .. })
                && read.deadline_us + waited_us <= cx.request_deadline_us()
        };
        for reads in self.rounds.iter_mut().map(|(_, reads)| reads).chain([&mut self.arrived]) {
            for read in reads.extract_if(.., is_due) {
                self.unconfirmed_backups.push((read.origin, read.deadline_us));
                self.local.push(read);
            }
        }
    }

    /// Fails the clients' reads that have waited briefly for this member to catch up.
    #[cold]
    fn send_away(&mut self, cx: &mut Context) {
        let is_due = |read: &mut Read| {
            cx.sends_call_away(read.origin, &read.call)
                && read.deadline_us + HOLD_US <= cx.request_deadline_us()
        };
        let rounds = self.rounds.iter_mut().chain(&mut self.confirmed).map(|(_, reads)| reads);
        let lines = rounds.chain([&mut self.arrived]);
        let waiting: Vec<_> = lines.flat_map(|reads| reads.extract_if(.., is_due)).collect();
        self.confirmed.retain(|(_, reads)| !reads.is_empty());
        self.count -= waiting.len();
        for read in waiting {
            self.fail(cx, read.origin, &read.call, Unavailable::Behind);
        }
    }

    /// Times out the reads that have waited too long for a leader, a round, an entry or a page.
    fn fail_overdue(&mut self, cx: &mut Context) {
        for mut running in self.waiting.take_overdue(cx.step.now_us()) {
            let outcome = Outcome::Failed(Unavailable::TimedOut);
            self.finish(cx, running.origin, outcome, Charge::default());
            running.explain(cx);
        }
        if self.count == self.running.len() + self.waiting.len() {
            return;
        }
        let overdue = self.take_overdue(cx.step.now_us());
        if !overdue.is_empty() {
            cx.counters.count(Scalar::SlowReadIndexes);
        }
        for read in overdue {
            self.fail(cx, read.origin, &read.call, Unavailable::TimedOut);
            cx.explain(read.origin, read.deadline_us, cx.waits_in(Line::Reads, read.deadline_us));
        }
    }

    /// Fails the reads that wait for a page that could not be repaired.
    pub fn fail_waiting_for(&mut self, cx: &mut Context, page: u64, why: Unavailable) {
        for running in self.waiting.take_for(page) {
            self.finish(cx, running.origin, Outcome::Failed(why), Charge::default());
        }
    }

    /// Fails every read, because the store is out of service.
    pub fn fail_all(&mut self, cx: &mut Context, why: Unavailable) {
        for read in self.take_overdue(u64::MAX) {
            self.fail(cx, read.origin, &read.call, why);
        }
        // These hold data of the abandoned store, or belong to transactions that were applied.
        let waiting = self.waiting.take_if(|_| true).into_iter();
        let waiting = waiting.chain(self.take_overdue_parked(u64::MAX));
        for running in std::mem::take(&mut self.running).into_iter().chain(waiting) {
            self.count -= 1;
            cx.fail(running.origin, Unavailable::TimedOut);
        }
        self.interrupted_backups = self.backups.iter().map(|(origin, _)| *origin).collect();
        self.store_mark = Default::default();
        self.kept = Default::default();
    }
}

#[inline]
fn charge_read(cx: &mut Context, call: &Call, identity: &Identity) -> Option<Charge> {
    if let Call::NextChunk(_) = call {
        // Its cursor is charged already.
        return Some(Charge::default());
    }
    // A probe acts as the member, but any client can send one.
    let payer = if matches!(call, Call::Health { .. }) { &Identity::Anonymous } else { identity };
    cx.charge_call(payer, size_of::<Read>() + call.heap_bytes(), |_| match call {
        _ if call.properties().credentials == Credentials::Ignored => Some(Pool::Logins),
        Call::LeaseKeepAlive { .. } => Some(Pool::Upkeep),
        _ => (call.properties().read == Some(Consistency::Serializable)).then_some(Pool::Upkeep),
    })
}

/// Whether a request for the leader is forwarded without a round. If it may be refused, a follower
/// first needs a round, so that it authorizes the caller by the current state.
fn forwards_at_once(cx: &Context) -> bool {
    !cx.is_leader() && !may_refuse(cx)
}
