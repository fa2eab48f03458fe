//! Appends commands to the leader's log, and tracks this member's proposals until they are applied
//! or lost.
//!
//! Besides clients' commands, a replica proposes commands of its own: alarms, and background tasks
//! such as writing the store to disk.
//!
//! Invariants:
//! - A proposal is appended at most once.
//! - A client's command is never re-encoded. This module only writes the proposal ID into the bytes
//!   that it is given.
//! - A proposal does not overtake an earlier proposal that is waiting for a leader or for its turn. Only
//!   `watch_hold.rs` and `throttle.rs` let other commands pass the writes that they hold.
//! - The members' commands in flight together fit the leader's bounds, so a burst waits where it arrives.

use std::collections::VecDeque;

use api::{AlarmAction, AlarmType, Caller, Charge, Command, ProposalId, Response};
use bytes::{Bytes, BytesMut};
use engine::auth::ROOT;
use engine::command;
use raft::{EntryKind, ProposeError};

use super::add_gate::{self, AddGate, NotInLog, Proposer};
use super::cost::revokes_access;
use super::forward::Forwarding;
use super::member_change;
use super::pending::{PendingProposals, Waiter};
use super::throttle::Throttle;
use super::ticks::Ticks;
use super::watch_hold::WatchHold;
use crate::call::{MemberChangeKind, ProposalClass, Unavailable};
use crate::config::Config;
use crate::replica::disk::due::Reason;
use crate::replica::state::context::Context;
use crate::replica::state::step::Step;
use crate::replica::state::waits::Line;

/// The commands that all members have in flight together. The WAL refuses writes only above this.
const IN_FLIGHT_BYTES_MAX: usize = 40 << 20;
/// A member may always have this much in flight.
const IN_FLIGHT_BYTES_MIN: usize = 1 << 20;

/// This member's proposals. The methods that involve another member are in `forward.rs`.
#[derive(Debug)]
pub(crate) struct Proposals {
    pub(super) pending: PendingProposals,
    pub(super) forwarding: Forwarding,
    pub(super) add_gate: AddGate,
    pub watch_hold: WatchHold,
    pub throttle: Throttle,
    pub ticks: Ticks,
    /// The replica's own proposals that were lost, until the parts that made them are notified.
    lost: VecDeque<Waiter>,
    is_task_pending: bool,
    is_alarm_pending: bool,
    /// This leader appended a command in the current step.
    has_appended: bool,
    /// The index of the last checkpoint entry that this member appended for a follower.
    pub(super) follower_checkpoint: u64,
}

impl Proposals {
    pub fn new(config: &Config, incarnation: u64) -> Proposals {
        Proposals {
            pending: PendingProposals::new(config.member_id, incarnation, config.seed),
            forwarding: Forwarding::default(),
            add_gate: AddGate::default(),
            watch_hold: WatchHold::default(),
            throttle: Throttle::default(),
            ticks: Ticks::default(),
            lost: VecDeque::new(),
            is_task_pending: false,
            is_alarm_pending: false,
            has_appended: false,
            follower_checkpoint: 0,
        }
    }

    pub fn begin_step(&mut self) {
        self.has_appended = false;
    }

    /// Whether this leader appended a command in the current step, so that a WAL write follows.
    pub fn has_appended(&self) -> bool {
        self.has_appended
    }

    /// The number of proposals that wait to be applied.
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    /// What is charged for the proposals that went straight into this member's log.
    pub fn logged_bytes(&self) -> usize {
        self.pending.logged_bytes()
    }

    /// Whether another client's proposal may be accepted.
    #[inline]
    pub fn has_capacity(&self, step: &Step, entry: &[u8]) -> bool {
        (self.pending.has_capacity() || revokes_access(command::operation(entry)))
            && !step.is_wal_full()
    }

    /// Whether a command may be appended or sent now, or must wait until earlier ones are applied.
    #[inline]
    pub(super) fn fits_in_flight(&self, cx: &Context, command_bytes: usize) -> bool {
        let in_flight_bytes = self.pending.in_flight_bytes();
        let part_bytes = || {
            let total_bytes = cx.config.storage.uncommitted_bytes_max().min(IN_FLIGHT_BYTES_MAX);
            total_bytes / cx.raft.configuration().voters.len().max(1)
        };
        in_flight_bytes < IN_FLIGHT_BYTES_MIN || in_flight_bytes + command_bytes <= part_bytes()
    }

    /// Proposes an encoded command. Only a client's command is refused for lack of capacity,
    /// because the replica bounds its own.
    pub fn propose_within_capacity(
        &mut self,
        cx: &mut Context,
        command: BytesMut,
        waiter: Waiter,
        charge: Charge,
    ) -> Result<(), Unavailable> {
        if matches!(waiter, Waiter::Call { .. }) && !self.has_capacity(&cx.step, &command) {
            return Err(Unavailable::TooManyRequests);
        }
        self.propose(cx, command, waiter, charge)
    }

    fn propose(
        &mut self,
        cx: &mut Context,
        mut command: BytesMut,
        waiter: Waiter,
        charge: Charge,
    ) -> Result<(), Unavailable> {
        let id = self.pending.next_id();
        command::set_proposal_id(&mut command, id);
        let mut command = command.freeze();
        let may_wait = !waiter.is_bound_to_term();
        let cost = (command.len(), charge);
        if self.watch_hold.stops(&command) {
            let proposer = Proposer::Own { counter: id.counter };
            self.watch_hold.held.push(proposer, command, cx.request_deadline_us());
            self.pending.insert(waiter, cost, cx.request_deadline_us(), 0);
            return Ok(());
        }
        if !may_wait || (!self.forwarding.is_holding() && self.fits_in_flight(cx, command.len())) {
            if may_wait && !self.throttle.admits(&command) {
                let proposer = Proposer::Own { counter: id.counter };
                self.throttle.held.push(proposer, command, cx.request_deadline_us());
                self.pending.insert(waiter, cost, cx.request_deadline_us(), 0);
                return Ok(());
            }
            match self.append(cx, &mut command) {
                Ok(()) => {
                    self.pending.insert(waiter, cost, cx.request_deadline_us(), cx.term());
                    return Ok(());
                }
                Err(NotInLog::TooEarly) if may_wait => {
                    if !self.add_gate.hold(Proposer::Own { counter: id.counter }, command) {
                        return Err(Unavailable::TooManyRequests);
                    }
                    self.pending.insert(waiter, cost, cx.request_deadline_us(), 0);
                    return Ok(());
                }
                Err(NotInLog::Refused(ProposeError::TooManyUncommitted)) => {
                    return Err(Unavailable::TooManyRequests);
                }
                Err(NotInLog::Refused(ProposeError::Change(error))) => {
                    return Err(member_change::refusal_of_error(&cx.config, error, &command));
                }
                Err(NotInLog::TooEarly | NotInLog::Refused(_)) => {}
            }
        }
        if !may_wait {
            // It is appended in the leader's own term or not at all.
            return Err(Unavailable::NoLeader);
        }
        self.forwarding.hold(id.counter, command);
        self.pending.insert(waiter, cost, cx.request_deadline_us(), 0);
        cx.step.run_again();
        Ok(())
    }

    /// Appends to this leader's log. The log takes the bytes on success, and leaves them otherwise.
    pub(super) fn append(&mut self, cx: &mut Context, command: &mut Bytes) -> Result<(), NotInLog> {
        self.ticks.precede_entry(cx);
        if command::changes_configuration(command) {
            return append_change(cx, command.clone());
        }
        cx.raft.propose_taking(EntryKind::Command, command)?;
        self.has_appended = true;
        Ok(())
    }

    /// Appends a tick of the lease clock that no other entry follows.
    pub fn append_tick(&mut self, cx: &mut Context) {
        self.has_appended |= self.ticks.append(cx);
    }

    /// Proposes a command of the replica's own. Returns whether it was accepted.
    pub fn propose_own(&mut self, cx: &mut Context, command: &Command<'_>, waiter: Waiter) -> bool {
        self.propose(cx, encoded(command), waiter, Charge::default()).is_ok()
    }

    /// Whether a follower has proposed a checkpoint to this leader, at `index` or later.
    pub fn has_follower_checkpoint_from(&self, index: u64) -> bool {
        index <= self.follower_checkpoint
    }

    pub fn is_task_pending(&self) -> bool {
        self.is_task_pending
    }

    /// Proposes a background task. The caller has checked that none is pending.
    pub fn propose_task(&mut self, cx: &mut Context, command: &Command<'_>) {
        self.is_task_pending = self.propose_own(cx, command, Waiter::Background);
    }

    /// Proposes a checkpoint as a task, and counts its reason. Returns whether it was accepted.
    #[cold]
    pub fn propose_checkpoint(&mut self, cx: &mut Context, reason: Reason) -> bool {
        let is_accepted = self.propose_own(cx, &Command::Checkpoint, Waiter::Background);
        if is_accepted {
            self.is_task_pending = true;
            cx.counters.count(reason.scalar());
        }
        is_accepted
    }

    /// Proposes an automatic compaction, which does not wait for other tasks.
    pub fn propose_compaction(&mut self, cx: &mut Context, revision: i64) {
        self.is_task_pending |= self.propose_as_root(cx, Command::Compact { revision });
    }

    pub fn is_alarm_pending(&self) -> bool {
        self.is_alarm_pending
    }

    /// Proposes to raise an alarm, unless a proposal of one is pending.
    #[cold]
    pub fn propose_alarm(&mut self, cx: &mut Context, member_id: u64, alarm: AlarmType) {
        if !self.is_alarm_pending {
            let action = AlarmAction::Activate;
            let transient = Command::SpaceAlarm { action, member_id };
            let may_end = alarm == AlarmType::NoSpace
                && transient.first_version() <= cx.engine.cluster_version();
            self.is_alarm_pending = match may_end {
                true => self.propose_own(cx, &transient, Waiter::Background),
                false => self.propose_as_root(cx, Command::Alarm { action, member_id, alarm }),
            };
        }
    }

    /// Proposes a command that needs a caller while authentication is on.
    fn propose_as_root(&mut self, cx: &mut Context, command: Command<'_>) -> bool {
        let caller = Caller { name: ROOT, revision: cx.rules().revision() };
        let command = match cx.rules().is_enabled() {
            true => Command::AsUser { caller, command: Box::new(command) },
            false => command,
        };
        self.propose_own(cx, &command, Waiter::Background)
    }

    /// A task or an alarm was applied.
    pub fn on_task_applied(&mut self, response: &Response) {
        match response {
            Response::Alarm { .. } => self.is_alarm_pending = false,
            // An earlier entry enabled authentication. The response does not say which of the two it was.
            Response::Rejected { .. } => self.forget_tasks(),
            _ => self.is_task_pending = false,
        }
    }

    /// Stops waiting for the pending task and alarm, so that they can be proposed again.
    pub fn forget_tasks(&mut self) {
        (self.is_task_pending, self.is_alarm_pending) = (false, false);
    }

    /// The entry with this ID was applied. Returns its waiter, if this member has one.
    #[inline]
    pub fn complete(&mut self, id: ProposalId) -> Option<(Waiter, u64)> {
        let deadline_us = self.pending.deadline_us(id.counter)?;
        Some((self.pending.complete(id)?, deadline_us))
    }

    /// A proposal will get no response from its entry. A client is failed at once; other waiters
    /// are returned by [`Proposals::next_lost`].
    #[cold]
    #[inline(never)]
    pub(super) fn on_lost(&mut self, cx: &mut Context, waiter: Waiter, why: Unavailable) {
        if let Waiter::Call { origin, class } = waiter {
            cx.counters.on_proposal_failed();
            if let ProposalClass::Members(MemberChangeKind::Promoted { .. }) = class {
                cx.counters.on_promotion_refused(why);
            }
            return cx.fail(origin, why);
        }
        if waiter == Waiter::Background {
            self.forget_tasks();
        }
        self.lost.push_back(waiter);
    }

    #[inline]
    pub fn next_lost(&mut self) -> Option<Waiter> {
        self.lost.pop_front()
    }

    pub fn next_deadline_us(&self) -> Option<u64> {
        self.pending.next_deadline_us()
    }

    /// Times out the proposals whose deadline is at or before `until_us`.
    #[cold]
    #[inline(never)]
    pub fn fail_overdue(&mut self, cx: &mut Context, until_us: u64) {
        while let Some(waiter) = self.pending.take_overdue(until_us) {
            // An expiry is in this term's log: it will be applied, or a new leader reloads the leases.
            // Proposed twice, it could revoke a lease with the same ID that was granted in between.
            if !matches!(waiter, Waiter::Expiry { .. }) {
                self.on_lost(cx, waiter, Unavailable::TimedOut);
            }
            if let Waiter::Call { origin, .. } = waiter {
                let now_us = cx.step.now_us();
                cx.explain(origin, now_us, cx.waits_in(Line::Writes, now_us));
            }
        }
    }
}

#[cold]
#[inline(never)]
fn append_change(cx: &mut Context, command: Bytes) -> Result<(), NotInLog> {
    let change =
        member_change::configuration_change(&command).expect("the command was decoded before");
    if cx.is_leader() {
        member_change::check_as_leader(&cx.config, &cx.raft, &cx.members, (&change, &command))
            .map_err(ProposeError::Change)?;
        if add_gate::is_too_early(cx, &change) {
            return Err(NotInLog::TooEarly);
        }
    }
    cx.raft.propose_configuration(&change, command)?;
    Ok(())
}

/// Encodes a command with an empty proposal ID.
pub(crate) fn encoded(command: &Command<'_>) -> BytesMut {
    let mut bytes = Vec::new();
    command::encode(command, ProposalId::default(), &mut bytes);
    // A field after a large one doubles the buffer, and the log counts only what is used.
    bytes.shrink_to_fit();
    Bytes::from(bytes).into()
}
