//! The write path of a replica, from a client's command to the leader's log.
//!
//! [`Writes::submit`] adds the caller's identity to the command, charges its memory (`cost.rs`), and checks that
//! the store has space for it (`waiting.rs` and `quota.rs`). The leader then appends the command to its log
//! (`propose.rs`). Any other member sends it to the leader (`forward.rs`). `pending.rs` remembers the client
//! until the entry is applied.
//!
//! # Why a write waits
//!
//! A write usually passes straight through. These are all the places in which it can wait, in order. The last
//! column has the labels `resource` and `work` under which `corestone_request_wait_seconds_total` counts the wait.
//! A wait without labels is not counted there.
//!
//! | place | the write waits because | until | labels |
//! |---|---|---|---|
//! | `session/pacing.rs` | Several keyspaces are active on its connection's core. | Its keyspace has its turn. | |
//! | `session/waiting.rs` | Its keyspace is new, and this core does not know it yet. | The catalog arrives. | |
//! | `session/inbox.rs` | It came through another core, and several keyspaces are active on its group's core. | Its keyspace has its turn. | |
//! | `auth/held.rs` | Its token is newer than this member's store, or is a JWT. | The token's entry is applied, or its signature verified. | |
//! | `waiting.rs` | It adds data, the quota or a disk has no space for it, and space is being freed. | Space returns, or nothing more can be freed. | |
//! | `preflight.rs`, `order.rs` | A page that it needs is not in memory or is corrupt, or it is queued behind such a write. | The page is fetched or repaired. | page, fetch |
//! | `watch_hold.rs` | This member is far behind with its watch events. | The watches catch up, or a second has passed. | core, watches |
//! | `forward.rs` | There is no leader, the leader cannot accept it yet, or this member has too many bytes in flight. | A leader can take it. | quorum |
//! | `throttle.rs` | The leader's disk is behind with a checkpoint (`disk/pace.rs`). | The checkpoint advances. | disk, checkpoint |
//! | `throttle.rs` | A cut of its keyspace is being taken (`cut/hold.rs`). | All shards have held their writes, or the hold's time is up. | quorum |
//! | `add_gate.rs` | It adds a member, and the leader has no checkpoint to send that member, or has never had a peer. | The leader is prepared. | quorum |
//! | The log | Its entry is not durable on a quorum. | The WAL and the followers have synced it. | disk, wal during the local sync, and then quorum |
//! | `state/apply_queue.rs` | An earlier entry is long, or misses a page. | That entry is applied. | core or page, with the entry's work |
//! | `state/apply_queue.rs` | The next checkpoint is due, and the last one is still being written. | That checkpoint is durable. | disk, checkpoint |
//!
//! `forward.rs` and `throttle.rs` need separate queues. `forward.rs` keeps all of this member's commands in order.
//! `throttle.rs` holds every member's writes on the leader, and lets other commands pass.
//!
//! Invariant: a command that is refused here was not appended to any log.

pub(super) mod add_gate;
mod alarm;
mod cost;
pub(super) mod forward;
mod held;
pub(super) mod member_change;
mod order;
pub(super) mod pending;
pub(super) mod preflight;
pub(super) mod propose;
pub(super) mod quota;
pub(super) mod throttle;
pub(super) mod ticks;
mod trimming;
mod waiting;
mod waiting_keys;
mod watch_hold;

use std::borrow::Cow;

use alarm::AlarmEnd;
use api::{Charge, ClusterVersion};
use bytes::BytesMut;
use engine::auth::ROOT;
use engine::command::{self, Operation};
use pending::Waiter;
use preflight::Preflights;
use propose::Proposals;
use quota::Quota;
use trimming::Trimming;
use waiting::{WaitingWrites, Write};

use super::access::{is_root, with_caller};
use super::disk::ladder;
use super::state::cancel::Canceled;
use super::state::context::Context;
use super::state::identity::Identity;
use crate::call::{Origin, Outcome, ProposalClass, Unavailable};
use crate::config::Config;

#[derive(Debug)]
pub(crate) struct Writes {
    pub proposals: Proposals,
    pub quota: Quota,
    alarm_end: AlarmEnd,
    waiting: WaitingWrites,
    preflights: Preflights,
    trimming: Trimming,
}

/// The caller that an entry names. The rules for applying entries know no member, so its cleanup of a client's
/// key runs as root, whichever password that has.
#[inline]
fn authority(class: ProposalClass, identity: &Identity) -> Cow<'_, Identity> {
    match (class, identity) {
        (ProposalClass::Cleanup, Identity::Member) => {
            Cow::Owned(Identity::User(ROOT.into(), u64::MAX))
        }
        _ => Cow::Borrowed(identity),
    }
}

impl Writes {
    pub fn new(config: &Config, incarnation: u64) -> Writes {
        let proposals = Proposals::new(config, incarnation);
        let (quota, alarm_end, waiting, preflights, trimming) = Default::default();
        Writes { proposals, quota, alarm_end, waiting, preflights, trimming }
    }

    /// Proposes a client's encoded command, or sends the client a refusal.
    pub fn submit(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        command: BytesMut,
        class: ProposalClass,
        identity: &Identity,
    ) {
        if cx.sends_away(origin) && class != ProposalClass::Cleanup {
            return cx.fail(origin, Unavailable::Behind);
        }
        if cx.has_lost_files()
            && let Some(why) = cx.refusal_without_files(&command)
        {
            return cx.fail(origin, why);
        }
        // A stopping member still accepts it: the sessions stop sending a moment later.
        if !self.proposals.has_capacity(&cx.step, &command) {
            return cx.fail(origin, Unavailable::TooManyRequests);
        }
        let command = match with_caller(cx, command, &authority(class, identity)) {
            Ok(command) => command,
            Err(reject) => return cx.respond(origin, Outcome::Refused(reject)),
        };
        // An operator's call can reach a group that does not serve yet, where its entry might do nothing.
        if cx.engine.cluster_version() < ClusterVersion::OLDEST_SERVED {
            return cx.fail(origin, Unavailable::Behind);
        }
        let operation = command::operation(&command);
        let cost_bytes = match class {
            ProposalClass::Write { cost_bytes } => Some(cost_bytes),
            ProposalClass::Other if may_delete(operation) && self.quota.refuses_deletions(cx) => {
                return cx.fail(origin, Unavailable::NoSpace);
            }
            _ if !cost::adds_account(operation) => None,
            // Emptying a full store may take another user or permission.
            _ if is_root(cx, identity) && self.quota.spend_allowance(cx, command.len()) => None,
            // The store refuses other writes under this alarm when it applies them, but not these.
            _ if ladder::has_any_alarm(&cx.engine) => return cx.fail(origin, Unavailable::NoSpace),
            _ => Some(command.len() as u64),
        };
        let Some(charge) = cost::charge(cx, (&command, operation), class, identity) else {
            return cx.fail(origin, Unavailable::TooManyRequests);
        };
        let is_near_limit = cost_bytes.is_some_and(|cost_bytes| {
            let needed_bytes = cost_bytes + cx.capacity.kept_from_appends();
            !cx.capacity.fits(&cx.engine, needed_bytes + self.admitted_bytes(cx))
        });
        if is_near_limit || self.wait_for_space() {
            return self
                .submit_near_limit(cx, Write { origin, class, command, charge, cost_bytes });
        }
        self.propose_call(cx, command, Waiter::Call { origin, class }, charge);
    }

    #[inline(always)]
    fn propose_call(
        &mut self,
        cx: &mut Context,
        command: BytesMut,
        waiter: Waiter,
        charge: Charge,
    ) {
        if let Err(why) = self.propose(cx, command, waiter, charge) {
            self.proposals.on_lost(cx, waiter, why);
        }
    }

    /// Proposes a command once it is known that this member can apply it.
    #[inline]
    pub fn propose(
        &mut self,
        cx: &mut Context,
        command: BytesMut,
        waiter: Waiter,
        charge: Charge,
    ) -> Result<(), Unavailable> {
        if self.preflights.is_empty() && !(preflight::is_needed(cx) && cx.store.is_open()) {
            return self.proposals.propose_within_capacity(cx, command, waiter, charge);
        }
        // No check is possible in a closed store, but a write must not pass an earlier one that waits.
        if !cx.store.is_open()
            && !matches!(waiter, Waiter::Call { origin, .. } if self.preflights.has_writes_of(origin))
        {
            return self.proposals.propose_within_capacity(cx, command, waiter, charge);
        }
        self.preflights.begin(cx, &mut self.proposals, command, waiter, charge)
    }

    #[inline]
    pub fn run_preflight(&mut self, cx: &mut Context) {
        if !self.preflights.is_empty() {
            self.preflights.run(cx, &mut self.proposals);
        }
    }

    /// Keeps the writes of clients that have left from being sent or appended.
    pub fn withdraw(&mut self, cx: &mut Context, gone: &Canceled) {
        self.waiting.fail_if(cx, Unavailable::Canceled, |origin| gone.has(origin));
        if !self.preflights.is_empty() {
            self.preflights.withdraw(gone);
        }
        self.proposals.withdraw(cx, gone);
    }

    /// Runs a few times a second.
    pub fn review_writers(&mut self, cx: &mut Context) {
        self.trimming.review(cx, &mut self.proposals);
        self.alarm_end.review(cx, &mut self.proposals);
    }

    pub fn on_lease_ended(&mut self, lease: i64) {
        self.preflights.cancel_expiry(lease);
    }

    /// Resumes the commands that wait for one of `pages`.
    pub fn resume(&mut self, pages: std::ops::Range<u64>) {
        self.preflights.resume(pages);
    }

    /// Fails the commands that wait for a page that could not be repaired.
    pub fn fail_waiting_for(&mut self, cx: &mut Context, page: u64, why: Unavailable) {
        for waiter in self.preflights.take_waiting_for(page) {
            self.proposals.on_lost(cx, waiter, why);
        }
    }

    /// Fails every command, because the store is out of service.
    pub fn fail_all(&mut self, cx: &mut Context, why: Unavailable) {
        self.waiting.fail_if(cx, why, |_| true);
        for waiter in self.preflights.take_all() {
            self.proposals.on_lost(cx, waiter, why);
        }
        // These may be in the log and take effect later, so they time out rather than fail.
        self.proposals.fail_overdue(cx, u64::MAX);
    }

    /// The commands that wait for a page before they are proposed.
    #[inline]
    pub fn paging(&self) -> usize {
        self.preflights.paging()
    }

    pub fn is_idle(&self) -> bool {
        self.proposals.len() == 0
            && self.waiting.is_empty()
            && self.preflights.is_empty()
            && !self.proposals.watch_hold.is_holding()
            && !self.proposals.throttle.is_holding()
    }
}

fn is_repeat(entry: &[u8]) -> bool {
    command::stamp(entry).is_some_and(|stamp| stamp.is_repeat)
}

fn may_delete(operation: Option<Operation>) -> bool {
    matches!(operation, Some(Operation::DeleteRange | Operation::Txn | Operation::LeaseRevoke))
}
