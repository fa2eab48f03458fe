//! Checks Raft's safety properties against what simulated members report and what their disks hold.
//!
//! - Election safety: each term has at most one leader. On a member's disk the term never
//!   decreases, and the vote of a term never changes.
//! - Log matching: entries with the same index and term are equal and follow the same entry.
//! - State machine safety: all disks agree on committed entries, also across restarts.
//! - Leader completeness: a new leader's last log index is at least the highest commit index
//!   observed in any earlier term. The two previous checks cover the contents of those entries.
//!
//! Source: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", figure 3.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::history::Violation;

const CHECK: &str = "raft log";

/// A log entry read from a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct DiskEntry {
    pub index: u64,
    pub term: u64,
    pub kind: u8,
    pub data: Vec<u8>,
}

/// A group's hard state and log, as read from a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct DiskLog {
    pub term: u64,
    pub vote: u64,
    pub commit: u64,
    pub entries: Vec<DiskEntry>,
}

/// Everything observed of one Raft group so far.
#[derive(Clone, Debug, Default)]
pub struct RaftChecker {
    leaders: BTreeMap<u64, u64>,
    /// Highest commit index seen in each term.
    commits: BTreeMap<u64, u64>,
    /// The term and vote last read from each member's disk.
    votes: BTreeMap<u64, (u64, u64)>,
    /// For each (index, term): the entry's hash, and the term of the entry before it if known.
    entries: BTreeMap<(u64, u64), (u64, Option<u64>)>,
    /// Term of each committed index.
    committed: BTreeMap<u64, u64>,
}

impl RaftChecker {
    /// Records that a member leads a term.
    ///
    /// # Errors
    /// Another member led this term.
    pub fn on_leader(&mut self, member: u64, term: u64) -> Result<(), Violation> {
        let leader = *self.leaders.entry(term).or_insert(member);
        if leader != member {
            let what = format!("term {term} has two leaders: {leader} and {member}");
            return Err(Violation::new(CHECK, what));
        }
        Ok(())
    }

    /// Records the status of a running member. `leads_to` is its last log index if it has just
    /// become the leader.
    ///
    /// # Errors
    /// Another member led its term, or its log lacks entries committed in an earlier term.
    pub fn on_status(
        &mut self,
        member: u64,
        term: u64,
        commit: u64,
        leads_to: Option<u64>,
    ) -> Result<(), Violation> {
        let newest = self.commits.entry(term).or_default();
        *newest = commit.max(*newest);
        let Some(last) = leads_to else { return Ok(()) };
        let before = self.commits.range(..term).map(|(_, commit)| *commit).max();
        if last < before.unwrap_or_default() {
            let what = format!(
                "member {member} leads term {term} with a log up to {last}; {before:?} were \
                 committed before"
            );
            return Err(Violation::new(CHECK, what));
        }
        self.on_leader(member, term)
    }

    /// Records the contents of a member's disk, read before a restart or at the end of the run.
    ///
    /// # Errors
    /// They contradict an earlier state of this disk, or another disk.
    pub fn on_disk(&mut self, member: u64, log: &DiskLog) -> Result<(), Violation> {
        let (term, vote) = self.votes.get(&member).copied().unwrap_or_default();
        let is_other_vote = log.term == term && vote != 0 && log.vote != vote;
        if log.term < term || is_other_vote {
            let what = format!(
                "member {member} had term {term} and vote {vote:x}, now {} and {:x}",
                log.term, log.vote
            );
            return Err(Violation::new(CHECK, what));
        }
        self.votes.insert(member, (log.term, log.vote));
        let mut before: Option<&DiskEntry> = None;
        for entry in &log.entries {
            self.on_entry(member, entry, before)?;
            if entry.index <= log.commit {
                self.on_committed(member, entry)?;
            }
            before = Some(entry);
        }
        Ok(())
    }

    /// Forgets a member's term and vote, because its disk was restored from an older copy.
    pub fn on_rolled_back(&mut self, member: u64) {
        self.votes.remove(&member);
    }

    /// The number of distinct committed entries seen.
    pub fn committed_count(&self) -> usize {
        self.committed.len()
    }

    fn on_entry(
        &mut self,
        member: u64,
        entry: &DiskEntry,
        before: Option<&DiskEntry>,
    ) -> Result<(), Violation> {
        let term_before = match before {
            Some(before) if before.index + 1 != entry.index || entry.term < before.term => {
                let what = format!("member {member}: {entry:?} follows {before:?}");
                return Err(Violation::new(CHECK, what));
            }
            before => before.map(|before| before.term),
        };
        let hash = xxh3_64_with_seed(&entry.data, u64::from(entry.kind));
        let place = (entry.index, entry.term);
        let known = self.entries.entry(place).or_insert((hash, term_before));
        let is_other_before = known.1.is_some() && term_before.is_some() && known.1 != term_before;
        if known.0 != hash || is_other_before {
            let what = format!("(index, term) {place:?} is another entry at member {member}");
            return Err(Violation::new(CHECK, what));
        }
        known.1 = known.1.or(term_before);
        Ok(())
    }

    fn on_committed(&mut self, member: u64, entry: &DiskEntry) -> Result<(), Violation> {
        let term = *self.committed.entry(entry.index).or_insert(entry.term);
        if term != entry.term {
            let what = format!(
                "entry {} was committed in term {term}, member {member} committed one of {}",
                entry.index, entry.term
            );
            return Err(Violation::new(CHECK, what));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(term: u64, vote: u64, commit: u64, terms: &[u64]) -> DiskLog {
        let entry = |(slot, term): (usize, &u64)| DiskEntry {
            index: slot as u64 + 1,
            term: *term,
            kind: 1,
            data: vec![*term as u8, slot as u8],
        };
        DiskLog { term, vote, commit, entries: terms.iter().enumerate().map(entry).collect() }
    }

    #[test]
    fn consistent_logs_pass() {
        let mut checker = RaftChecker::default();
        checker.on_disk(1, &log(2, 1, 2, &[1, 1, 2])).expect("the first");
        checker.on_disk(2, &log(3, 2, 1, &[1, 1, 3])).expect("another uncommitted tail");
        checker.on_disk(1, &log(3, 2, 3, &[1, 1, 3])).expect("the tail was replaced");
        assert_eq!(checker.committed_count(), 3);
        checker.on_leader(1, 2).expect("the first");
        checker.on_leader(1, 2).expect("the same");
        checker.on_leader(2, 3).expect("another term");
    }

    #[test]
    fn inconsistent_logs_are_violations() {
        let seen = || {
            let mut checker = RaftChecker::default();
            checker.on_leader(1, 2).expect("the first");
            checker.on_disk(1, &log(2, 1, 2, &[1, 1, 2])).expect("the first");
            checker
        };
        let violation = |result: Result<(), Violation>| result.expect_err("a violation").what;
        assert!(violation(seen().on_leader(2, 2)).contains("two leaders"));
        let mut checker = seen();
        checker.on_status(1, 2, 3, None).expect("no leader");
        checker.on_status(2, 3, 1, Some(3)).expect("it has all three");
        assert!(violation(checker.on_status(1, 4, 1, Some(2))).contains("committed before"));
        assert!(violation(seen().on_disk(1, &log(2, 2, 2, &[1, 1, 2]))).contains("vote"));
        assert!(violation(seen().on_disk(1, &log(1, 1, 2, &[1, 1]))).contains("had term 2"));
        assert!(violation(seen().on_disk(2, &log(3, 1, 2, &[1, 3]))).contains("was committed"));
        let mut other = log(2, 1, 0, &[1, 1, 2]);
        other.entries[2].data.push(0);
        assert!(violation(seen().on_disk(2, &other)).contains("another entry"));
        assert!(violation(seen().on_disk(2, &log(3, 1, 0, &[1, 2, 2]))).contains("another entry"));
        assert!(violation(seen().on_disk(2, &log(3, 1, 0, &[2, 1]))).contains("follows"));
        let mut gap = log(2, 1, 0, &[1, 1, 2]);
        gap.entries.remove(1);
        assert!(violation(seen().on_disk(2, &gap)).contains("follows"));
    }
}
