//! Decides which member's imported store a cluster starts from.
//!
//! etcd's members stop at different moments, so their stores may differ, while corestone's must
//! start with identical pages. Each member therefore reports its store's *fingerprint*, a hash of
//! all its pages, and waits. The fingerprint that a member settles on becomes its epoch, and only
//! members with the same epoch communicate.
//!
//! Invariants:
//! - A member keeps its store only if a majority of the voters report its fingerprint.
//! - A member gives its store up only for one that a majority report, or for the most up-to-date log
//!   among all voters. Every write that etcd acknowledged is in the log of a majority, so it is in
//!   either store.
//! - All members that see the same reports choose the same store.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What a member that has built its store sends the others while it waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub cluster_id: u64,
    pub member_id: u64,
    pub fingerprint: u64,
    /// The term and index at the end of etcd's log.
    pub term: u64,
    pub index: u64,
    pub revision: i64,
    /// The voters' IDs, ascending.
    pub voters: Vec<u64>,
}

/// What is known of a voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Waiting(Report),
    /// It has settled on this fingerprint, and runs.
    Settled(u64),
    /// It does not count, for this reason.
    Absent(String),
}

impl Standing {
    fn fingerprint(&self) -> Option<u64> {
        match self {
            Standing::Waiting(report) => Some(report.fingerprint),
            Standing::Settled(fingerprint) => Some(*fingerprint),
            Standing::Absent(_) => None,
        }
    }
}

/// The fingerprint that the member `own` settles on, or `None` if it must wait. `voters` has all
/// voters, including `own` unless it is a learner.
pub(super) fn decide(own: &Report, voters: &BTreeMap<u64, Standing>) -> Option<u64> {
    let fingerprints: Vec<u64> = voters.values().filter_map(Standing::fingerprint).collect();
    let count = |wanted: u64| fingerprints.iter().filter(|it| **it == wanted).count();
    if let Some(common) = fingerprints.iter().find(|it| voters.len() < 2 * count(**it)) {
        return Some(*common);
    }
    let reports = voters.values().filter_map(|standing| match standing {
        Standing::Waiting(report) => Some(report),
        _ => None,
    });
    let newest =
        reports.clone().max_by_key(|it| (it.term, it.index, it.revision, it.fingerprint))?;
    // A voter that has settled on the newest store had no newer log itself.
    let is_comparable = |standing: &Standing| match standing {
        Standing::Waiting(report) => report.voters == own.voters,
        other => other.fingerprint() == Some(newest.fingerprint),
    };
    let is_decided = voters.values().all(is_comparable) && newest.fingerprint != own.fingerprint;
    is_decided.then_some(newest.fingerprint)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log is its term and index. Equal logs give equal stores.
    fn report(member_id: u64, (term, index): (u64, u64), voters: u64) -> Report {
        let (fingerprint, voters) = (term * 100 + index, (0..voters).collect());
        Report { cluster_id: 1, member_id, fingerprint, term, index, revision: 1, voters }
    }

    /// Lets the members in `order` decide in turn until none does, and returns their choices.
    fn settle(logs: &[Option<(u64, u64)>], order: &[u64]) -> Vec<Option<u64>> {
        let standing = |(id, log): (u64, &Option<_>)| match log {
            Some(log) => (id, Standing::Waiting(report(id, *log, logs.len() as u64))),
            None => (id, Standing::Absent(String::new())),
        };
        let mut voters: BTreeMap<_, _> = (0..).zip(logs).map(standing).collect();
        for id in order.iter().cycle().take(order.len() * logs.len()) {
            if let Standing::Waiting(own) = &voters[id]
                && let Some(chosen) = decide(own, &voters)
            {
                voters.insert(*id, Standing::Settled(chosen));
            }
        }
        let settled =
            |it: &Standing| it.fingerprint().filter(|_| matches!(it, Standing::Settled(_)));
        voters.values().map(settled).collect()
    }

    #[test]
    fn five_members_settle_on_one_store_that_is_as_new_as_a_majority() {
        let kinds = [(2, 5), (2, 7), (3, 6), (3, 8)];
        for number in 0..kinds.len().pow(5) {
            let logs = [0, 1, 2, 3, 4].map(|at| Some(kinds[number >> (2 * at) & 3]));
            for order in [[0, 1, 2, 3, 4], [3, 1, 4, 0, 2]] {
                let chosen = settle(&logs, &order);
                let first = chosen[0].expect("all members are there");
                assert_eq!(chosen, [Some(first); 5], "{logs:?}");
                let covered = logs.iter().flatten().filter(|it| **it <= (first / 100, first % 100));
                assert!(3 <= covered.count(), "{logs:?}");
            }
        }
    }

    #[test]
    fn a_missing_member_is_needed_only_if_the_others_differ() {
        let (old, new) = (Some((2, 5)), Some((2, 7)));
        assert_eq!(settle(&[new, None, new], &[0, 2]), [Some(207), None, Some(207)]);
        assert_eq!(settle(&[old, None, new], &[0, 2]), [None; 3]);
        assert_eq!(settle(&[new, None, None], &[0]), [None; 3]);
    }

    #[test]
    fn a_member_waits_for_what_it_cannot_compare() {
        let own = report(0, (2, 5), 3);
        let newer = Standing::Waiting(report(1, (2, 7), 3));
        for third in [Standing::Settled(999), Standing::Waiting(report(2, (2, 9), 4))] {
            let voters = [(0, Standing::Waiting(own.clone())), (1, newer.clone()), (2, third)];
            assert_eq!(decide(&own, &voters.into()), None);
        }
    }
}
