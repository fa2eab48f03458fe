//! Takes a store out of service when it is unusable and cannot be rebuilt from this member's own
//! files. This state is called an outage.
//!
//! A member with peers then replaces its store with a newer copy from one of them. A member without
//! peers halts: it keeps running to report the cause, and serves no data.
//!
//! Invariants:
//! - During an outage nothing is read from the store or applied to it.
//! - While a member replaces its store, it still votes and appends entries. It does not campaign,
//!   and it gives up its leadership.

use engine::page::map::PageError;
use raft::{RaftNode, ReplicaId};
use serde_json::json;

use super::alarm::SALVAGE_REMEDY;
use super::replay::Replay;
use crate::call::Unavailable;
use crate::effect::{Effect, Effects, LogLevel};
use crate::metrics::{Metrics, Scalar};
use crate::replica::disk::due::Wish;
use crate::replica::snapshot::receive::Receiver;
use crate::replica::state::context::{Context, Stage};
use crate::replica::state::reach::Reach;
use crate::replica::state::store_state::StoreState;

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
pub(crate) enum Cause {
    /// The log cannot be applied without a corrupt page, and there is no other member.
    Halted(PageError),
    /// The same, with other members, but without the entries to replay from the checkpoint.
    Unreplayable(PageError),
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
    pub fn refusal(&self) -> Unavailable {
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

/// Takes the store out of service. Returns the error for the requests that wait for it.
pub(crate) fn begin(cx: &mut Context, cause: Cause) -> Unavailable {
    let outage = Box::new(Outage { cause, is_reported: false, next_attempt_us: 0 });
    let why = outage.refusal();
    let mut replay = match std::mem::take(&mut cx.store) {
        StoreState::Open => {
            cx.repair.keep_rules(cx.engine.auth());
            Replay::new(cx.engine.applied_index(), cx.engine.revision(), cx.engine.is_applying())
        }
        StoreState::Replaying(replay) | StoreState::Outage(_, replay) => replay,
        StoreState::Opening(_) | StoreState::Installing(..) => {
            unreachable!("a store that is being opened or replaced is not read")
        }
    };
    replay.expect_new_store();
    cx.store = StoreState::Outage(outage, replay);
    cx.disk.report(&mut cx.raft, true);
    cx.step.refresh_gauges();
    cx.step.run_again();
    why
}

/// Reports the outage, if there is one, and tries to re-seed the store.
pub(crate) fn run(
    cx: &mut Context,
    receiver: &mut Receiver,
    metrics: &mut Metrics,
    fx: &mut Effects,
) {
    let StoreState::Outage(outage, _) = &mut cx.store else { return };
    if !std::mem::replace(&mut outage.is_reported, true) {
        outage.report(cx.engine.applied_index(), metrics, fx);
    }
    if outage.is_halted() {
        if cx.stage() == Stage::Starting {
            // Clients must be able to connect to see the alarm.
            cx.begin_serving();
            fx.push(Effect::Serve);
        }
    } else if outage.next_attempt_us <= cx.step.now_us() {
        outage.next_attempt_us = cx.step.now_us() + RETRY_US;
        let sources: Vec<u64> =
            cx.members.reach.working().filter(|member| outage.trusts(*member)).collect();
        if cx.is_leader() {
            transfer_leadership(&mut cx.raft, &cx.members.reach, &sources);
        }
        if receiver.is_idle() && !sources.is_empty() {
            cx.wish_for_checkpoint(Wish::Reseed);
            receiver.request_store_from(&sources);
        }
    }
}

fn transfer_leadership(raft: &mut RaftNode, reach: &Reach, trusted: &[u64]) {
    let status = raft.status();
    let is_successor =
        |id: ReplicaId| trusted.contains(&id.0) && status.configuration.voters.contains(&id);
    let peers = status.peers.iter().filter(|peer| is_successor(peer.id));
    let may_lead = |id: ReplicaId| reach.may_lead(id.0, &status.configuration.voters);
    let best = peers.max_by_key(|peer| (may_lead(peer.id), peer.is_recently_active, peer.matched));
    if let (Some(best), None) = (best, status.transfer_target) {
        // If this is refused, the next attempt tries again.
        let _ = raft.leave_leadership_to(best.id);
    }
}
