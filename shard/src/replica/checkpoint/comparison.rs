//! Whether the members' stores are equal, checkpoint by checkpoint.
//!
//! A checkpoint ends where the log says, and its pages are a function of the log; its meta page names
//! their checksums. So two members have equal stores at an entry if their meta pages are equal there:
//! each tells the others the checksum of every checkpoint, and nothing is read for it. Where they
//! differ, a program or a machine calculated wrongly. A member that differs from a majority of the
//! voters re-seeds itself. Without such a majority the leader raises the CORRUPT alarm.
//! Invariants: checkpoints of the same entry are compared, no others; a majority is one of all voters,
//! not of those that were heard.
//! Source: fact sheet of semantics, section 12.

use std::collections::{BTreeMap, VecDeque};

use api::{AlarmAction, AlarmType, ClusterVersion, Command};
use engine::page::map::{Checksum, PageMap, checksum};
use engine::wal::record::EntryId as WalEntryId;
use net::peer::PeerMessage;
use raft::{EntryId, Index, ReplicaId, Term};
use serde_json::json;

use crate::effect::{Effect, Effects, LogLevel};
use crate::peers::Peers;
use crate::replica::{Replica, Stage};

/// Checkpoints of each member that are remembered.
const KEPT_MAX: usize = 8;
/// A start that is to be compared first waits so long for those who are connected.
const FIRST_COMPARISON_US_MAX: u64 = 5_000_000;
/// Members that differ wait this long for the voters that could decide between them.
const DISPUTE_US_MAX: u64 = 10_000_000;

/// A checkpoint of a member. That of no entry stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sum {
    last: EntryId,
    checksum: Checksum,
}

/// What is known of the members' checkpoints.
#[derive(Debug, Default)]
pub(crate) struct Comparison {
    /// By member, this one too; oldest first.
    sums: BTreeMap<u64, VecDeque<Sum>>,
    /// The newest own one that the others were told of.
    announced: Sum,
    /// Members for which the leader is to raise the alarm; 0 is no member in particular.
    differing: Vec<u64>,
    /// The newest entry at which a majority agreed.
    settled: Index,
    dispute: Option<Dispute>,
    /// This member differs from these, and has not begun to re-seed yet.
    outvoted_by: Option<Vec<u64>>,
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
    /// A majority of the voters is among `agreeing`.
    Majority { agreeing: Vec<u64>, differing: Vec<u64> },
    /// They differ, and voters that were not heard could still make a majority.
    Undecided,
    /// They differ, and no store can get a majority.
    NoMajority,
}

impl Comparison {
    /// Takes note of a checkpoint.
    fn add(&mut self, member: u64, sum: Sum) {
        let sums = self.sums.entry(member).or_default();
        // One that was sent a state may say another thing of the same entry: the newer word counts.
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
        let count = |wanted: Option<Checksum>| {
            voters.iter().filter(|voter| self.checksum_at(voter.0, last) == wanted).count()
        };
        let best = found.iter().map(|(_, sum)| *sum).max_by_key(|sum| count(Some(*sum)));
        let Some(best) = best.filter(|_| last.index != Index(0)) else {
            return Verdict::Incomplete;
        };
        let members = found.iter().map(|(member, _)| *member);
        let (agreeing, differing): (Vec<_>, Vec<_>) =
            members.partition(|member| self.checksum_at(*member, last) == Some(best));
        if voters.len() < 2 * count(Some(best)) {
            Verdict::Majority { agreeing, differing }
        } else if differing.is_empty() {
            Verdict::Incomplete
        } else if voters.len() < 2 * (count(Some(best)) + count(None)) {
            Verdict::Undecided
        } else {
            Verdict::NoMajority
        }
    }

    /// Another member's store replaced this one's: the old checksums say nothing about it.
    pub fn on_store_replaced(&mut self, own: u64) {
        self.sums.remove(&own);
        self.outvoted_by = None;
    }

    fn has_work(&self) -> bool {
        !self.differing.is_empty() || self.dispute.is_some() || self.outvoted_by.is_some()
    }

    /// Whether a member said which checkpoints it has.
    fn has_reported(&self, member: u64) -> bool {
        self.sums.contains_key(&member)
    }
}

impl<M: PageMap> Replica<M> {
    /// A member can be talked to: it hears which checkpoints there are, or that there is none.
    #[cold]
    #[inline(never)]
    pub(crate) fn tell_checkpoints(&mut self, member: u64, peers: &mut Peers) {
        let own = self.comparison.sums.get(&self.config.member_id);
        let none = [Sum::default()];
        let sums = own.map_or(none.iter().collect::<Vec<_>>(), |own| own.iter().collect());
        for sum in sums {
            self.tell_checkpoint(member, *sum, peers);
        }
    }

    fn tell_checkpoint(&self, member: u64, sum: Sum, peers: &mut Peers) {
        let Sum { last, checksum } = sum;
        // One that speaks an older version, or takes nothing now, is not compared.
        let _ = peers.send(member, &PeerMessage::Checkpoint { last, checksum });
    }

    /// Another member has a checkpoint.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_checkpoint_told(
        &mut self,
        member: u64,
        last: EntryId,
        checksum: Checksum,
        fx: &mut Effects,
    ) {
        // A member may be heard before it is known here that it is one.
        self.compare(member, Sum { last, checksum }, fx);
    }

    /// Tells the others of a new checkpoint; the leader raises the alarm for who differs.
    pub(crate) fn run_comparison(&mut self, peers: &mut Peers, fx: &mut Effects) {
        let told = self.comparison.announced.last;
        let is_told = |id: WalEntryId| (id.index, id.term) == (told.index.0, told.term.0);
        if self.checkpoint.newest().is_some_and(|(id, ..)| !is_told(id))
            || self.comparison.has_work()
        {
            self.compare_newest(peers, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn compare_newest(&mut self, peers: &mut Peers, fx: &mut Effects) {
        if let Some((id, _, meta)) = self.checkpoint.newest()
            && let last = (EntryId { index: Index(id.index), term: Term(id.term) })
            && last != self.comparison.announced.last
        {
            let sum = Sum { last, checksum: checksum(meta) };
            self.comparison.announced = sum;
            let members = &self.members;
            let is_member = |id: &u64| members.iter().any(|member| member.id == *id);
            self.comparison.sums.retain(|id, _| is_member(id));
            self.compare(self.config.member_id, sum, fx);
            let others: Vec<_> = self.connected_since_us.keys().copied().collect();
            others.into_iter().for_each(|member| self.tell_checkpoint(member, sum, peers));
        }
        if !self.is_mending()
            && !self.is_installing()
            && let Some(majority) = self.comparison.outvoted_by.take()
        {
            self.abandon_diverged_store(majority);
        }
        let now_us = self.now_us;
        if let Some(dispute) = self.comparison.dispute.take_if(|it| it.deadline_us <= now_us) {
            self.on_no_majority(dispute, fx);
        }
        while let Some(member_id) = self.comparison.differing.last().copied() {
            let (action, alarm) = (AlarmAction::Activate, AlarmType::Corrupt);
            if self.is_leader()
                && self.outage.is_none()
                && !self.engine.alarms().contains(&(member_id, alarm))
            {
                if !self.background.is_alarm_proposed {
                    let command = Command::Alarm { action, member_id, alarm };
                    let is_proposed = self.propose_as_root(command);
                    self.background.is_alarm_proposed = is_proposed;
                }
                return;
            }
            self.comparison.differing.pop();
        }
    }

    fn compare(&mut self, member: u64, sum: Sum, fx: &mut Effects) {
        let (own, index) = (self.config.member_id, sum.last.index);
        let comparison = &mut self.comparison;
        comparison.add(member, sum);
        let wait_us = match comparison.verdict_at(sum.last, &self.raft.configuration().voters) {
            Verdict::Incomplete => return,
            Verdict::Majority { agreeing, differing } => {
                return self.on_majority(index, agreeing, differing, fx);
            }
            Verdict::Undecided => DISPUTE_US_MAX,
            Verdict::NoMajority => 0,
        };
        if comparison.settled < index {
            let new = Dispute { index, deadline_us: u64::MAX, is_own: false };
            let is_own = comparison.checksum_at(own, sum.last).is_some();
            let dispute = comparison.dispute.get_or_insert(new);
            dispute.deadline_us = dispute.deadline_us.min(self.now_us + wait_us);
            dispute.is_own |= is_own;
        }
    }

    fn on_majority(
        &mut self,
        index: Index,
        agreeing: Vec<u64>,
        differing: Vec<u64>,
        fx: &mut Effects,
    ) {
        let comparison = &mut self.comparison;
        comparison.settled = comparison.settled.max(index);
        comparison.dispute.take_if(|dispute| dispute.index <= index);
        if differing.is_empty() {
            return;
        }
        log_difference(index, &differing, "these members re-seed themselves", fx);
        if differing.contains(&self.config.member_id) {
            let is_known = self.outage.as_ref().is_some_and(|outage| outage.is_diverged());
            comparison.outvoted_by = (!is_known).then_some(agreeing);
        } else if self.engine.cluster_version() == ClusterVersion::V1 {
            // A member of the first release does not re-seed itself, and would go on serving.
            comparison.differing = differing;
        }
    }

    fn on_no_majority(&mut self, dispute: Dispute, fx: &mut Effects) {
        let remedy = "no store has a majority: start the voters that are down, or replace the members \
                      whose data is wrong; then run `etcdctl alarm disarm`";
        log_difference(dispute.index, &[0], remedy, fx);
        if self.config.storage.has_initial_corrupt_check
            && self.stage == Stage::Starting
            && dispute.is_own
        {
            let reason = format!("its store is not that of its peers, and {remedy}");
            fx.push(Effect::Fail { reason });
        }
        self.comparison.differing = vec![0];
    }

    /// Whether a member that is to be compared before it serves waits for another's word.
    pub(crate) fn is_comparison_awaited(&self) -> bool {
        let comparison = &self.comparison;
        let is_in_doubt =
            comparison.outvoted_by.is_some() || comparison.dispute.is_some_and(|it| it.is_own);
        let is_unheard =
            |id: u64| self.connected_since_us.contains_key(&id) && !comparison.has_reported(id);
        let is_early = self.now_us < self.started_us + FIRST_COMPARISON_US_MAX;
        self.config.storage.has_initial_corrupt_check
            && self.checkpoint.newest().is_some()
            && (is_in_doubt
                || (is_early && self.members.iter().any(|member| is_unheard(member.id))))
    }
}

fn log_difference(index: Index, members: &[u64], remedy: &str, fx: &mut Effects) {
    let ids: Vec<_> = members.iter().map(|id| format!("{id:x}")).collect();
    let fields =
        vec![("index", json!(index.0)), ("member-ids", json!(ids)), ("remedy", json!(remedy))];
    fx.log(LogLevel::Error, "found data inconsistency with peers".to_string(), fields);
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
        let mut comparison = Comparison::default();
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
    fn a_newer_report_replaces_an_older_one_and_few_are_kept() {
        let mut comparison = Comparison::default();
        comparison.add(1, sum(10, 7));
        comparison.add(1, sum(10, 8));
        assert_eq!(comparison.checksum_at(1, sum(10, 0).last), Some(Checksum(8)));
        (11..40).for_each(|index| comparison.add(1, sum(index, index)));
        assert_eq!(comparison.sums[&1].len(), KEPT_MAX);
    }
}
