//! Quorum arithmetic for simple and joint configurations: decides elections, and finds the highest
//! value (such as a log index) that a majority of the voters has reached.
//!
//! Invariants:
//! - An empty set of voters always counts as having a majority. A simple configuration can
//!   therefore be treated as a joint configuration with one empty half.
//! - No function here allocates.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", sections 3.3 and 4.3.

use crate::message::Verdict;
use crate::types::{Configuration, ReplicaId};

/// The state of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// Neither won nor lost yet.
    Pending,
    /// A majority of each half has granted its vote.
    Won,
    /// One half can no longer reach a majority.
    Lost,
}

/// The size of a majority of `count` voters.
pub fn majority_count(count: usize) -> usize {
    count / 2 + 1
}

/// The highest value that a majority of `voters` has reached, where `reached` gives each voter's
/// value. Returns `u64::MAX` if there are no voters.
pub fn majority_reached(voters: &[ReplicaId], reached: impl Fn(ReplicaId) -> u64) -> u64 {
    assert!(voters.len() <= MEMBERS_COUNT_MAX);
    if voters.is_empty() {
        return u64::MAX;
    }
    let mut numbers = [0u64; MEMBERS_COUNT_MAX];
    let numbers = &mut numbers[..voters.len()];
    for (number, voter) in numbers.iter_mut().zip(voters) {
        *number = reached(*voter);
    }
    numbers.sort_unstable();
    // For example, with five sorted values, three voters have reached the one at position 2.
    numbers[voters.len() - majority_count(voters.len())]
}

/// The highest value that a majority of each half of the configuration has reached.
pub fn joint_reached(
    configuration: &Configuration,
    reached: impl Fn(ReplicaId) -> u64 + Copy,
) -> u64 {
    let incoming = majority_reached(&configuration.voters, reached);
    incoming.min(majority_reached(&configuration.voters_outgoing, reached))
}

/// The state of an election among `voters`.
pub fn majority_vote(
    voters: &[ReplicaId],
    verdict: impl Fn(ReplicaId) -> Option<Verdict>,
) -> VoteResult {
    if voters.is_empty() {
        return VoteResult::Won;
    }
    let mut granted_count = 0;
    let mut open_count = 0;
    for voter in voters {
        match verdict(*voter) {
            Some(Verdict::Granted) => granted_count += 1,
            Some(Verdict::Refused) => {}
            None => open_count += 1,
        }
    }
    let majority = majority_count(voters.len());
    if majority <= granted_count {
        VoteResult::Won
    } else if majority <= granted_count + open_count {
        VoteResult::Pending
    } else {
        VoteResult::Lost
    }
}

/// The state of an election that needs a majority of each half of the configuration.
pub fn joint_vote(
    configuration: &Configuration,
    verdict: impl Fn(ReplicaId) -> Option<Verdict> + Copy,
) -> VoteResult {
    let incoming = majority_vote(&configuration.voters, verdict);
    let outgoing = majority_vote(&configuration.voters_outgoing, verdict);
    match (incoming, outgoing) {
        (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
        (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
        (VoteResult::Pending, _) | (_, VoteResult::Pending) => VoteResult::Pending,
    }
}

/// The maximum length of each list of members in a configuration.
pub const MEMBERS_COUNT_MAX: usize = 32;
