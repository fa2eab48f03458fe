//! The way of a command into the log.
//!
//! Invariants: a proposal is made once; what is refused was not appended; the bytes that are
//! replicated are those that the front laid out, with their proposal id stamped in.

use api::{AlarmAction, AlarmType, ClusterVersion, Command, ProposalId, RequestOp, TxnRequest};
use bytes::{Bytes, BytesMut};
use engine::command;
use engine::page::limits::VALUE_SIZE_BYTES_MAX_OF_V1;
use engine::page::map::PageMap;
use raft::ProposeError;

use super::add_gate::{NotInLog, Proposer};
use super::pending::Waiter;
use crate::call::{MemberChangeKind, Origin, Outcome, ProposalClass, Unavailable};
use crate::effect::{Effects, LogLevel};
use crate::limits::{QUOTA_DEFAULT_BYTES, REQUEST_TIMEOUT_BASE_US};
use crate::replica::Replica;
use crate::replica::auth::Identity;

/// Refusals that wait for their alarm; more are told at once.
const REFUSED_MAX: usize = 4096;

impl<M: PageMap> Replica<M> {
    pub(crate) fn on_propose(
        &mut self,
        origin: Origin,
        command: BytesMut,
        class: ProposalClass,
        identity: &Identity,
    ) {
        // Also while the member stops: sessions see to it that nothing new comes, a moment later.
        if !self.pending.has_capacity() || self.is_wal_full {
            return self.fail(origin, Unavailable::TooManyRequests);
        }
        let command = match self.named(command, identity) {
            Ok(command) => command,
            Err(reject) => return self.answer(origin, Outcome::Refused(reject)),
        };
        if self.engine.cluster_version() < ClusterVersion::V2 && has_value_beyond_v1(&command) {
            return self.fail(origin, Unavailable::ClusterVersionTooOld);
        }
        if let ProposalClass::Write { cost_bytes } = class
            && self.exceeds_quota(cost_bytes)
        {
            return self.refuse_for_space(origin);
        }
        self.propose_checked(command, Waiter::Call { origin, class });
    }

    /// Proposes an encoded command.
    pub(crate) fn propose(
        &mut self,
        mut command: BytesMut,
        waiter: Waiter,
    ) -> Result<(), Unavailable> {
        let id = self.pending.next_id();
        command::set_proposal_id(&mut command, id);
        let mut command = command.freeze();
        let may_wait = !waiter.is_bound_to_term();
        if !self.forwarding.is_holding() || !may_wait {
            match self.append(&mut command) {
                Ok(()) => {
                    self.insert_pending(waiter, self.raft.soft_state().term.0);
                    return Ok(());
                }
                Err(NotInLog::TooEarly) if may_wait => {
                    if !self.growth.hold(Proposer::Own { counter: id.counter }, command) {
                        return Err(Unavailable::TooManyRequests);
                    }
                    self.insert_pending(waiter, 0);
                    return Ok(());
                }
                Err(NotInLog::Refused(ProposeError::TooManyUncommitted)) => {
                    return Err(Unavailable::TooManyRequests);
                }
                Err(NotInLog::Refused(ProposeError::Change(error))) => {
                    return Err(self.refusal_of_change(error, &command));
                }
                Err(NotInLog::TooEarly | NotInLog::Refused(_)) => {}
            }
        }
        if !may_wait {
            // It is proposed in the leader's own term or not at all.
            return Err(Unavailable::NoLeader);
        }
        if !self.forwarding.has_room(command.len()) {
            return Err(Unavailable::TooManyRequests);
        }
        self.forwarding.hold(id.counter, command);
        self.insert_pending(waiter, 0);
        self.needs_step = true;
        Ok(())
    }

    fn insert_pending(&mut self, waiter: Waiter, term: u64) {
        let deadline_us = self.now_us + self.request_timeout_us();
        self.pending.insert(waiter, deadline_us, term);
    }

    /// Proposes a command of this member's own.
    pub(crate) fn propose_own(&mut self, command: &Command<'_>, waiter: Waiter) -> bool {
        self.propose(encoded(command), waiter).is_ok()
    }

    /// A proposal will not be answered by its entry any more.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_proposal_lost(&mut self, waiter: Waiter, why: Unavailable) {
        match waiter {
            Waiter::Call { origin, class } => {
                self.figures.on_proposal_failed();
                if let ProposalClass::Members(MemberChangeKind::Promoted) = class {
                    self.figures.on_promotion_refused(why);
                }
                self.answer(origin, Outcome::Failed(why));
            }
            Waiter::Expiry { lease } => self.leases.put_back(lease),
            Waiter::Renewals { batch } => self.on_renewals_lost(batch),
            Waiter::LeaseTick => {}
            Waiter::Mirror => self.on_followed(false),
            Waiter::Background => {
                self.background.on_proposal_lost();
                self.tell_refused();
            }
        }
    }

    /// What may be stored; `None` is no bound.
    pub(crate) fn quota_bytes(&self) -> Option<u64> {
        match self.config.storage.quota_backend_bytes {
            0 => Some(QUOTA_DEFAULT_BYTES),
            quota => u64::try_from(quota).ok(),
        }
    }

    /// etcd's 5 s and two election timeouts.
    pub(crate) fn request_timeout_us(&self) -> u64 {
        REQUEST_TIMEOUT_BASE_US + 2 * self.config.raft.election_timeout_us
    }

    /// What is in use counts, not what is allocated: freed pages are taken again, nobody has to
    /// defragment first.
    fn exceeds_quota(&self, cost_bytes: u64) -> bool {
        let in_use = self.engine.in_use_size_bytes();
        self.quota_bytes().is_some_and(|quota| quota <= in_use.saturating_add(cost_bytes))
    }

    /// The refusal is told once the alarm is up: who was refused finds it there.
    #[cold]
    #[inline(never)]
    fn refuse_for_space(&mut self, origin: Origin) {
        if self.has_space_alarm() {
            return self.fail(origin, Unavailable::NoSpace);
        }
        self.propose_space_alarm();
        if self.background.is_alarm_proposed && self.background.refused.len() < REFUSED_MAX {
            self.background.refused.push(origin);
        } else {
            self.fail(origin, Unavailable::NoSpace);
        }
    }

    /// A member whose disk is full but for its reserve says so while it still can: from then on no
    /// member takes in what needs space (storage.md, Pages 7). The alarm stays until somebody
    /// disarms it, and comes back if that was too early.
    ///
    /// So does a member whose quota is used up by writes that other members accepted.
    pub(crate) fn raise_space_alarm(&mut self) {
        let is_over_quota = std::mem::take(&mut self.background.has_grown) && self.exceeds_quota(0);
        if (self.background.is_space_short || is_over_quota) && !self.has_space_alarm() {
            self.propose_space_alarm();
        }
    }

    /// The driver tells how the disk stands.
    #[cold]
    #[inline(never)]
    pub fn on_space_short(&mut self, is_short: bool, fx: &mut Effects) {
        assert!(is_short != self.background.is_space_short, "told when it changes");
        self.background.is_space_short = is_short;
        let (level, message) = match is_short {
            true => (LogLevel::Warn, "the disk is full: the member lives on its space reserve"),
            false => (LogLevel::Info, "the disk has room again: the space reserve is whole"),
        };
        fx.log(level, message.to_string(), Vec::new());
    }

    fn has_space_alarm(&self) -> bool {
        self.engine.alarms().contains(&(self.config.member_id, AlarmType::NoSpace))
    }

    #[cold]
    #[inline(never)]
    fn propose_space_alarm(&mut self) {
        if self.background.is_alarm_proposed {
            return;
        }
        let (member_id, alarm) = (self.config.member_id, AlarmType::NoSpace);
        let command = Command::Alarm { action: AlarmAction::Activate, member_id, alarm };
        self.background.is_alarm_proposed = self.propose_as_root(command);
    }

    /// The alarm is up, or it was not to be had.
    #[cold]
    #[inline(never)]
    pub(crate) fn tell_refused(&mut self) {
        for origin in std::mem::take(&mut self.background.refused) {
            self.fail(origin, Unavailable::NoSpace);
        }
    }
}

/// A command of the replica's own as it is proposed; its id is stamped then.
pub(crate) fn encoded(command: &Command<'_>) -> BytesMut {
    let mut bytes = Vec::new();
    command::encode(command, ProposalId::default(), &mut bytes);
    Bytes::from(bytes).into()
}

/// Whether an entry may put a value that a member of cluster version 1 cannot store.
fn has_value_beyond_v1(entry: &[u8]) -> bool {
    fn in_command(command: &Command<'_>) -> bool {
        match command {
            Command::Put(put) => VALUE_SIZE_BYTES_MAX_OF_V1 < put.value.len(),
            Command::Txn(txn) => in_txn(txn),
            Command::AsUser { command, .. } => in_command(command),
            _ => false,
        }
    }
    fn in_txn(txn: &TxnRequest<'_>) -> bool {
        txn.success.iter().chain(&txn.failure).any(|op| match op {
            RequestOp::Put(put) => VALUE_SIZE_BYTES_MAX_OF_V1 < put.value.len(),
            RequestOp::Txn(nested) => in_txn(nested),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
        })
    }
    VALUE_SIZE_BYTES_MAX_OF_V1 < entry.len()
        && command::decode(entry).is_ok_and(|(_, command)| in_command(&command))
}

#[cfg(test)]
mod tests {
    use api::{Caller, PutRequest};

    use super::*;

    #[test]
    fn a_value_beyond_version_1_is_found_wherever_it_is() {
        let bytes = vec![7; VALUE_SIZE_BYTES_MAX_OF_V1 + 1];
        for (value, expected) in [(&bytes[1..], false), (&bytes[..], true)] {
            let put = PutRequest { key: b"k", value, ..PutRequest::default() };
            let inner = TxnRequest { failure: vec![RequestOp::Put(put)], ..TxnRequest::default() };
            let outer =
                TxnRequest { success: vec![RequestOp::Txn(inner)], ..TxnRequest::default() };
            for command in [Command::Put(put), Command::Txn(outer)] {
                assert_eq!(has_value_beyond_v1(&encoded(&command)), expected);
                let caller = Caller { name: "ann", revision: 1 };
                let named = Command::AsUser { caller, command: Box::new(command) };
                assert_eq!(has_value_beyond_v1(&encoded(&named)), expected);
            }
        }
    }
}
