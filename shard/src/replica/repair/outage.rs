//! A store that cannot be used, and cannot be rebuilt from its own checkpoint and log.
//!
//! A member with peers re-seeds itself: it fetches a newer checkpoint from one of them. A member
//! without peers halts: it keeps running to report the cause, and serves no data.
//! Invariants: during an outage nothing is read from the store or applied to it; a re-seeding member
//! still votes and appends, but does not campaign, and hands its leadership over.

use api::Command;
use engine::page::map::{Corruption, PageMap};
use raft::ReplicaId;
use serde_json::json;

use super::alarm::SALVAGE_REMEDY;
use crate::call::{Call, Origin, Outcome, Unavailable, WatchNoticeKind};
use crate::effect::{Effect, Effects, LogLevel};
use crate::metrics::{Metrics, Scalar};
use crate::replica::auth::Identity;
use crate::replica::write::pending::Waiter;
use crate::replica::{Replica, Stage};

/// Time between two attempts to re-seed.
const RETRY_US: u64 = 500_000;

/// Why the store is out of service.
#[derive(Debug)]
pub(crate) struct Outage {
    cause: Cause,
    is_reported: bool,
    next_attempt_us: u64,
}

#[derive(Debug)]
enum Cause {
    /// The log cannot be applied without a corrupt page, and there is no other member.
    Halted(Corruption),
    /// The same, with other members, but without the entries to replay from the checkpoint.
    Unreplayable(Corruption),
    /// The store differs from that of these members, which include a majority of the voters.
    Diverged(Vec<u64>),
}

impl Outage {
    /// Whether the member's checkpoint must not be given to others.
    pub fn is_diverged(&self) -> bool {
        matches!(self.cause, Cause::Diverged(_))
    }

    /// Whether the outage lasts until the process ends.
    pub fn is_halted(&self) -> bool {
        matches!(self.cause, Cause::Halted(_))
    }

    /// Whether a member's store may replace this one.
    pub fn trusts(&self, member: u64) -> bool {
        match &self.cause {
            Cause::Diverged(majority) => majority.contains(&member),
            Cause::Halted(_) | Cause::Unreplayable(_) => true,
        }
    }

    /// Clients retry `Stopped` at another member.
    fn refusal(&self) -> Unavailable {
        if self.is_halted() { Unavailable::Corrupt } else { Unavailable::Stopped }
    }

    fn report(&self, index: u64, metrics: &mut Metrics, fx: &mut Effects) {
        let mut fields = vec![("applied-index", json!(index))];
        let (level, message) = match &self.cause {
            Cause::Halted(corruption) => {
                fields.push(("error", json!(corruption.to_string())));
                fields.push(("remedy", json!(SALVAGE_REMEDY)));
                (LogLevel::Error, "the log needs a corrupt page: all data requests are refused")
            }
            Cause::Unreplayable(corruption) => {
                fields.push(("error", json!(corruption.to_string())));
                (LogLevel::Warn, "re-seeding the store: the log needs a corrupt page")
            }
            Cause::Diverged(_) => {
                (LogLevel::Warn, "re-seeding the store: it differs from the majority's")
            }
        };
        metrics.add(Scalar::Reseeds, u64::from(!self.is_halted()));
        fx.log(level, message.to_string(), fields);
    }
}

impl<M: PageMap> Replica<M> {
    /// The store needs a corrupt page, and cannot wait for its repair.
    #[cold]
    #[inline(never)]
    pub(crate) fn abandon_corrupt_store(&mut self, corruption: &Corruption) {
        if self.has_others() {
            return self.begin_outage(Cause::Unreplayable(*corruption));
        }
        self.on_page_lost_alone(corruption);
        self.begin_outage(Cause::Halted(*corruption));
    }

    /// The store differs from that of `majority`.
    pub(crate) fn abandon_diverged_store(&mut self, majority: Vec<u64>) {
        self.begin_outage(Cause::Diverged(majority));
    }

    fn begin_outage(&mut self, cause: Cause) {
        let outage = Outage { cause, is_reported: false, next_attempt_us: 0 };
        let why = outage.refusal();
        self.outage = Some(Box::new(outage));
        self.abandon_rewind();
        self.tell_health(true);
        self.next_publish_us = 0;
        self.needs_step = true;
        self.refuse_all_looks(why);
        while let Some(waiter) = self.pending.take_overdue(u64::MAX) {
            if !matches!(waiter, Waiter::Expiry { .. }) {
                // It may be in the log and take effect later: the error must leave that open.
                self.on_proposal_lost(waiter, Unavailable::TimedOut);
            }
        }
        for read in self.reads.take_overdue(u64::MAX) {
            self.fail_call(read.origin, &read.call, why);
        }
        // These hold data of the abandoned store, or belong to transactions that were applied.
        let waiting = std::mem::take(&mut self.reads.waiting).into_iter().map(|(_, read)| read);
        let waiting = waiting.chain(self.reads.take_overdue_parked(u64::MAX));
        for running in std::mem::take(&mut self.reads.running).into_iter().chain(waiting) {
            self.reads.count -= 1;
            self.fail(running.origin, Unavailable::TimedOut);
        }
        self.interrupted_backups = self.reads.backups.iter().map(|(origin, _)| *origin).collect();
        self.cancel_all_watches();
    }

    /// Answers a call during an outage. Returns the call if it can be handled as usual.
    #[cold]
    #[inline(never)]
    pub(crate) fn answer_in_outage(
        &mut self,
        origin: Origin,
        call: Call,
        identity: &Identity,
    ) -> Option<Call> {
        let why = self.outage.as_ref().expect("the caller checked").refusal();
        let outcome = match &call {
            Call::Status => return Some(call),
            Call::AlarmList { alarm } => self.alarm_list(*alarm),
            Call::MemberList { serializable: true } => Outcome::MemberList(self.member_list()),
            Call::WatchCreate(_) => {
                self.notify(origin, -1, WatchNoticeKind::RefusedStopped);
                return None;
            }
            _ if !call.has_response() => return Some(call),
            _ => {
                self.fail_call(origin, &call, why);
                return None;
            }
        };
        match self.authorize(identity, &call) {
            Ok(Ok(())) => self.answer(origin, outcome),
            Ok(Err(reject)) => self.refuse(origin, &call, reject),
            Err(_) => self.fail(origin, why),
        }
        None
    }

    /// One more step of the outage, if there is one.
    pub(crate) fn run_outage(&mut self, metrics: &mut Metrics, fx: &mut Effects) {
        if self.outage.is_some() && !self.is_installing() {
            self.continue_outage(metrics, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn continue_outage(&mut self, metrics: &mut Metrics, fx: &mut Effects) {
        let outage = self.outage.as_mut().expect("the caller checked");
        if !std::mem::replace(&mut outage.is_reported, true) {
            outage.report(self.engine.applied_index(), metrics, fx);
        }
        if outage.is_halted() {
            if self.stage == Stage::Starting {
                // Clients have to get in to see the alarm.
                self.stage = Stage::Serving;
                fx.push(Effect::Serve);
            }
        } else if outage.next_attempt_us <= self.now_us {
            outage.next_attempt_us = self.now_us + RETRY_US;
            let connected = self.connected_since_us.keys().copied();
            let sources: Vec<u64> = connected.filter(|member| outage.trusts(*member)).collect();
            self.try_reseed(&sources);
        }
    }

    fn try_reseed(&mut self, sources: &[u64]) {
        if self.is_leader() {
            let status = self.raft.status();
            let is_successor = |id: ReplicaId| {
                sources.contains(&id.0) && status.configuration.voters.contains(&id)
            };
            let peers = status.peers.iter().filter(|peer| is_successor(peer.id));
            let best = peers.max_by_key(|peer| (peer.is_recently_active, peer.matched));
            if let (Some(best), None) = (best, status.transfer_target) {
                // If it is refused, the next attempt asks again.
                let _ = self.raft.transfer_leader(best.id);
            }
        }
        if self.receiving.is_idle() && !sources.is_empty() {
            // Only a checkpoint that is ahead of this store can replace it, and an idle cluster makes none.
            self.propose_own(&Command::Checkpoint, Waiter::Background);
            self.receiving.want_store_of_next(sources);
        }
    }
}
