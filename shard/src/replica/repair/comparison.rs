//! Detects members whose stores differ, by comparing the checksums of their checkpoints.
//!
//! A checkpoint is the store at one log index, written to disk. Its pages depend only on the log,
//! so they should be identical on all members. A checkpoint's root, the *meta page*, depends on the
//! checksums of all the other pages. Comparing meta pages therefore compares entire stores without
//! reading them.
//!
//! A difference means a bug or faulty hardware. A member that differs from a majority of the voters
//! discards its store and fetches another member's. If no majority agrees, the leader raises the
//! CORRUPT alarm.
//!
//! Invariants:
//! - Only checkpoints that end at the same entry are compared.
//! - A majority is counted among all voters, not only among those that have sent a checksum.
//! - Stores with one origin have one vote, unless all voters agree (`origin.rs`).
//!
//! Source: docs/design/repair.md.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api::AlarmType;
use engine::page::map::{Checksum, checksum};
use net::peer::PeerMessage;
use raft::{EntryId, Index, ReplicaId, Term};
use serde_json::json;

use super::origin::Origins;
use crate::config::Config;
use crate::effect::{Effect, Effects};
use crate::log_fields::hex_id;
use crate::peers::GroupPeers;
use crate::replica::state::context::{Context, Stage};
use crate::replica::write::propose::Proposals;
use crate::wal::GroupWal;

/// The number of checkpoints that are remembered per member.
const KEPT_MAX: usize = 8;
/// How long the initial corruption check waits for the reports of connected members.
const FIRST_COMPARISON_US_MAX: u64 = 5_000_000;
/// How long members that differ wait for the voters that could decide between them.
const DISPUTE_US_MAX: u64 = 10_000_000;

/// A member's checkpoint. The default value, at index 0, says that it has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sum {
    last: EntryId,
    checksum: Checksum,
}

#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// The checkpoints of each member, this one included, oldest first.
    sums: BTreeMap<u64, VecDeque<Sum>>,
    pub origins: Origins,
    /// The newest local checkpoint that was sent to the others.
    announced: Sum,
    /// No store has a majority, and the CORRUPT alarm does not say so yet.
    is_alarm_due: bool,
    /// The newest entry at which a majority agreed.
    settled: Index,
    dispute: Option<Dispute>,
    /// This member differs from these, and has not begun to re-seed yet.
    outvoted_by: Option<Vec<u64>>,
    started_us: u64,
}

/// A difference that no majority has decided.
#[derive(Clone, Copy, Debug)]
struct Dispute {
    index: Index,
    deadline_us: u64,
    /// This member's checkpoint is among those that differ.
    is_own: bool,
}

/// What the checkpoints of one entry show.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// No difference, and no majority yet.
    Incomplete,
    /// The votes of `agreeing` are a majority, or all voters are among them.
    Majority { agreeing: Vec<u64>, differing: Vec<u64> },
    /// The checksums differ, and the voters that have not reported could still form a majority.
    Undecided,
    /// They differ, and no store can get a majority.
    NoMajority,
}

impl Comparison {
    pub fn new(own: u64, wal: &GroupWal<'_>, now_us: u64) -> Comparison {
        Comparison { origins: Origins::new(own, wal), started_us: now_us, ..Comparison::default() }
    }

    fn add(&mut self, member: u64, sum: Sum) {
        let sums = self.sums.entry(member).or_default();
        // After a snapshot a member may report another checksum for the same entry. The newer counts.
        sums.retain(|known| known.last.index < sum.last.index);
        sums.push_back(sum);
        if KEPT_MAX < sums.len() {
            sums.pop_front();
        }
    }

    fn checksum_at(&self, member: u64, last: EntryId) -> Option<Checksum> {
        self.sums.get(&member)?.iter().find(|sum| sum.last == last).map(|sum| sum.checksum)
    }

    fn verdict_at(&self, last: EntryId, voters: &[ReplicaId]) -> Verdict {
        let of_member = |member: &u64| Some((*member, self.checksum_at(*member, last)?));
        let found: Vec<_> = self.sums.keys().filter_map(of_member).collect();
        let voters_with = |wanted: Option<Checksum>| {
            voters.iter().filter(move |voter| self.checksum_at(voter.0, last) == wanted)
        };
        let votes = |sum: Checksum| {
            let origins = voters_with(Some(sum)).map(|voter| self.origins.of(voter.0));
            origins.collect::<BTreeSet<_>>().len()
        };
        let best = found.iter().map(|(_, sum)| *sum).max_by_key(|sum| votes(*sum));
        let Some(best) = best.filter(|_| last.index != Index(0)) else {
            return Verdict::Incomplete;
        };
        let members = found.iter().map(|(member, _)| *member);
        let (agreeing, differing): (Vec<_>, Vec<_>) =
            members.partition(|member| self.checksum_at(*member, last) == Some(best));
        let is_unanimous = !voters.is_empty() && voters_with(Some(best)).count() == voters.len();
        if is_unanimous || voters.len() < 2 * votes(best) {
            Verdict::Majority { agreeing, differing }
        } else if differing.is_empty() {
            Verdict::Incomplete
        } else if voters.len() < 2 * (votes(best) + voters_with(None).count()) {
            Verdict::Undecided
        } else {
            Verdict::NoMajority
        }
    }

    /// A snapshot replaced this member's store, so its old checksums no longer apply.
    pub fn on_store_replaced(&mut self, own: u64) {
        self.sums.remove(&own);
        self.origins.on_installed();
        self.outvoted_by = None;
    }

    /// Sends a newly connected member this member's checkpoints, or that it has none.
    #[cold]
    #[inline(never)]
    pub fn on_connected(&self, own: u64, member: u64, peers: &mut GroupPeers<'_>) {
        match self.sums.get(&own) {
            Some(sums) => sums.iter().for_each(|sum| self.report(member, *sum, peers)),
            None => _ = send(member, Sum::default(), peers),
        }
    }

    /// Sends a checkpoint, after the origin of an unconfirmed store. A member whose connection is full
    /// is not compared.
    fn report(&self, member: u64, sum: Sum, peers: &mut GroupPeers<'_>) {
        let naming = |origin| Sum { checksum: Checksum(origin), ..Sum::default() };
        if self.origins.own_copy().is_none_or(|origin| send(member, naming(origin), peers)) {
            send(member, sum, peers);
        }
    }

    /// Another member reported a checkpoint. Its addition need not be applied here yet.
    ///
    /// At index 0, a checksum other than zero is the origin of the member's next report.
    #[cold]
    #[inline(never)]
    pub fn on_checkpoint(
        &mut self,
        cx: &Context,
        member: u64,
        last: EntryId,
        checksum: Checksum,
        fx: &mut Effects,
    ) {
        if last.index == Index(0) && checksum.0 != 0 {
            return self.origins.on_named(member, checksum.0);
        }
        self.origins.on_reported(member);
        self.compare(cx, member, Sum { last, checksum }, fx);
    }

    /// Whether there is a new checkpoint to announce, a confirmation to record, or a difference to act on.
    #[inline]
    pub fn is_due(&self, cx: &Context) -> bool {
        let has_difference =
            self.is_alarm_due || self.dispute.is_some() || self.outvoted_by.is_some();
        has_difference || self.origins.is_outdated() || self.unannounced(cx).is_some()
    }

    #[inline]
    fn unannounced<'a>(&self, cx: &'a Context) -> Option<(EntryId, &'a [u8])> {
        let (id, _, meta) = cx.durable.newest()?;
        let last = EntryId { index: Index(id.index), term: Term(id.term) };
        (last != self.announced.last).then_some((last, meta))
    }

    /// Announces a new checkpoint. Returns the majority that outvoted this member, if it must re-seed.
    #[cold]
    #[inline(never)]
    pub fn announce_newest(
        &mut self,
        cx: &Context,
        wal: &mut GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) -> Option<Vec<u64>> {
        if let Some((last, meta)) = self.unannounced(cx) {
            let sum = Sum { last, checksum: checksum(meta) };
            self.announced = sum;
            self.sums.retain(|id, _| cx.members.contains(*id));
            self.origins.retain(|id| cx.members.contains(id));
            self.origins.on_own_checkpoint();
            self.compare(cx, cx.config.member_id, sum, fx);
            cx.members.connected().for_each(|member| self.report(member, sum, peers));
        }
        self.origins.write(wal);
        self.outvoted_by.take_if(|_| !cx.is_out_of_raft() && !cx.store.is_installing())
    }

    /// Ends an overdue dispute. On the leader, raises the alarm for members that cannot re-seed.
    #[cold]
    #[inline(never)]
    pub fn raise_alarms(&mut self, cx: &mut Context, proposals: &mut Proposals, fx: &mut Effects) {
        if let Some(dispute) =
            self.dispute.take_if(|dispute| dispute.deadline_us <= cx.step.now_us())
        {
            self.on_no_majority(&cx.config, cx.stage(), dispute, fx);
        }
        if self.is_alarm_due {
            let is_raised = cx.engine.alarms().contains(&(0, AlarmType::Corrupt));
            self.is_alarm_due = cx.is_leader() && cx.store.outage().is_none() && !is_raised;
            if self.is_alarm_due {
                proposals.propose_alarm(cx, 0, AlarmType::Corrupt);
            }
        }
    }

    fn compare(&mut self, cx: &Context, member: u64, sum: Sum, fx: &mut Effects) {
        let index = sum.last.index;
        self.add(member, sum);
        let wait_us = match self.verdict_at(sum.last, &cx.raft.configuration().voters) {
            Verdict::Incomplete => return,
            Verdict::Majority { agreeing, differing } => {
                return self.on_majority(cx, index, agreeing, differing, fx);
            }
            Verdict::Undecided => DISPUTE_US_MAX,
            Verdict::NoMajority => 0,
        };
        if self.settled < index {
            let is_own = self.checksum_at(cx.config.member_id, sum.last).is_some();
            let dispute =
                self.dispute.get_or_insert(Dispute { index, deadline_us: u64::MAX, is_own: false });
            dispute.deadline_us = dispute.deadline_us.min(cx.step.now_us() + wait_us);
            dispute.is_own |= is_own;
        }
    }

    fn on_majority(
        &mut self,
        cx: &Context,
        index: Index,
        agreeing: Vec<u64>,
        differing: Vec<u64>,
        fx: &mut Effects,
    ) {
        self.settled = self.settled.max(index);
        self.origins.confirm(&agreeing);
        self.dispute.take_if(|dispute| dispute.index <= index);
        if differing.is_empty() {
            return;
        }
        log_difference(index, &differing, "these members re-seed themselves", fx);
        if differing.contains(&cx.config.member_id) {
            let is_known = cx.store.outage().is_some_and(|outage| outage.is_diverged());
            self.outvoted_by = (!is_known).then_some(agreeing);
        }
    }

    fn on_no_majority(
        &mut self,
        config: &Config,
        stage: Stage,
        dispute: Dispute,
        fx: &mut Effects,
    ) {
        let remedy = "no store has a majority: start the voters that are down, or replace the members \
                      whose data is wrong; then run `corestone ctl alarm disarm`";
        log_difference(dispute.index, &[0], remedy, fx);
        if config.storage.has_initial_corrupt_check && stage == Stage::Starting && dispute.is_own {
            let reason = format!("this member's store differs from its peers', and {remedy}");
            fx.push(Effect::Fail { reason });
        }
        self.is_alarm_due = true;
    }

    /// Whether the initial corruption check keeps this member from serving yet.
    pub fn delays_start(&self, cx: &Context) -> bool {
        let is_in_doubt =
            self.outvoted_by.is_some() || self.dispute.is_some_and(|dispute| dispute.is_own);
        let is_awaited = |id: u64| cx.members.contains(id) && !self.sums.contains_key(&id);
        let is_early = cx.step.now_us() < self.started_us + FIRST_COMPARISON_US_MAX;
        cx.config.storage.has_initial_corrupt_check
            && cx.durable.newest().is_some()
            && (is_in_doubt || (is_early && cx.members.connected().any(is_awaited)))
    }
}

fn send(member: u64, Sum { last, checksum }: Sum, peers: &mut GroupPeers<'_>) -> bool {
    peers.send(member, &PeerMessage::Checkpoint { last, checksum }).is_ok()
}

fn log_difference(index: Index, members: &[u64], remedy: &str, fx: &mut Effects) {
    let ids = members.iter().copied().map(hex_id).collect();
    let fields = vec![("index", json!(index.0)), ("member-ids", ids), ("remedy", json!(remedy))];
    fx.error("found data inconsistency with peers", fields);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(index: u64, checksum: u64) -> Sum {
        let last = EntryId { index: Index(index), term: Term(1) };
        Sum { last, checksum: Checksum(checksum) }
    }

    /// Members 1, 2, ... report these checksums; the first `voters` of all members vote.
    fn verdict(voters: u64, checksums: &[u64]) -> Verdict {
        verdict_with_copies(voters, checksums, &[])
    }

    /// `copies` has the members whose stores are unconfirmed, each with its origin.
    fn verdict_with_copies(voters: u64, checksums: &[u64], copies: &[(u64, u64)]) -> Verdict {
        let mut comparison = Comparison::default();
        for (member, origin) in copies {
            comparison.origins.on_named(*member, *origin);
            comparison.origins.on_reported(*member);
        }
        for (member, checksum) in (1..).zip(checksums) {
            comparison.add(member, sum(9, member));
            comparison.add(member, sum(10, *checksum));
        }
        let voters: Vec<_> = (1..=voters).map(ReplicaId).collect();
        comparison.verdict_at(sum(10, 0).last, &voters)
    }

    #[test]
    fn only_a_majority_of_all_voters_decides() {
        let majority = |agreeing: &[u64], differing: &[u64]| Verdict::Majority {
            agreeing: agreeing.to_vec(),
            differing: differing.to_vec(),
        };
        assert_eq!(verdict(3, &[7]), Verdict::Incomplete);
        assert_eq!(verdict(3, &[7, 7]), majority(&[1, 2], &[]));
        assert_eq!(verdict(3, &[7, 8]), Verdict::Undecided);
        assert_eq!(verdict(3, &[7, 8, 7]), majority(&[1, 3], &[2]));
        assert_eq!(verdict(3, &[7, 8, 9]), Verdict::NoMajority);
        assert_eq!(verdict(2, &[7, 8]), Verdict::NoMajority);
        assert_eq!(verdict(5, &[7, 8, 7]), Verdict::Undecided);
        assert_eq!(verdict(1, &[7, 8, 8]), majority(&[1], &[2, 3]), "learners do not count");
    }

    #[test]
    fn stores_with_one_origin_have_one_vote_unless_all_voters_agree() {
        let is_decided = |voters, checksums: &[u64], copies: &[(u64, u64)]| {
            matches!(verdict_with_copies(voters, checksums, copies), Verdict::Majority { .. })
        };
        assert_eq!(verdict_with_copies(3, &[7, 7], &[(2, 1)]), Verdict::Incomplete);
        assert_eq!(verdict_with_copies(3, &[7, 7, 8], &[(2, 1)]), Verdict::NoMajority);
        assert_eq!(verdict_with_copies(5, &[7, 7, 7, 8], &[(2, 1)]), Verdict::Undecided);
        assert!(!is_decided(3, &[7, 7, 8], &[(1, 9), (2, 9)]), "their origin was removed");
        assert!(is_decided(3, &[8, 7, 7], &[(2, 1)]), "the origin has changed since");
        assert!(is_decided(3, &[7, 7, 7], &[(2, 1), (3, 1)]));
    }

    #[test]
    fn a_newer_report_replaces_an_older_one_and_few_are_kept() {
        let mut comparison = Comparison::default();
        comparison.add(1, sum(10, 7));
        comparison.add(1, sum(10, 8));
        assert_eq!(comparison.checksum_at(1, sum(10, 0).last), Some(Checksum(8)));
        (11..40).for_each(|index| comparison.add(1, sum(index, index)));
        assert_eq!(comparison.sums[&1].len(), KEPT_MAX);
    }
}
