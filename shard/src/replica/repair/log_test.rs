//! Tests the repair of a Raft log that has lost entries. Depending on the peers' responses, the
//! repair must fill the holes with a peer's entries, replace the log with a peer's log, or keep
//! waiting.

use bytes::Bytes;
use raft::{Configuration, HardState, ReplicaId, Term};

use super::*;

fn entry(index: u64, term: u64) -> Entry {
    let data = Bytes::from(format!("{index}/{term}"));
    Entry { index: Index(index), term: Term(term), kind: EntryKind::Command, data }
}

/// Entries with these terms, starting at index `first`.
fn log(first: u64, terms: &[u64]) -> Vec<Entry> {
    (first..).zip(terms).map(|(index, term)| entry(index, *term)).collect()
}

/// The repair on member 1 of three, whose log had these terms and lost `holes`.
fn repair(terms: &[u64], holes: &[(u64, u64)]) -> LogRepair {
    let all = log(1, terms);
    let is_lost =
        |entry: &Entry| holes.iter().any(|(first, last)| (*first..=*last).contains(&entry.index.0));
    let last = all.last().unwrap().id();
    let term = last.term;
    let mut restored = Restored {
        hard_state: HardState { term, ..HardState::default() },
        configuration: Configuration::of_voters([ReplicaId(1), ReplicaId(2), ReplicaId(3)]),
        entries: all.into_iter().filter(|entry| !is_lost(entry)).collect(),
        ..Restored::default()
    };
    LogRepair::begin(&mut restored, &raft::Config::new(ReplicaId(1)), holes, last).unwrap()
}

/// Feeds the repair the responses of `member`, whose log has these terms.
fn receive_log(repair: &mut LogRepair, member: u64, terms: &[u64]) {
    while !repair.peer_logs[&member].is_complete {
        let (_, last) = repair.range();
        let next = repair.next_of(&repair.peer_logs[&member]);
        repair.peer_logs.get_mut(&member).unwrap().request = Some((7, 0));
        // Two entries per response.
        let response = log(1, terms).into_iter().filter(|entry| next <= entry.index.0);
        let response = response.take_while(|entry| entry.index.0 <= last).take(2).collect();
        repair.on_entries(member, 7, response);
    }
}

fn ids(entries: &VecDeque<Entry>) -> Vec<(u64, u64)> {
    entries.iter().map(|entry| (entry.index.0, entry.term.0)).collect()
}

#[test]
fn a_log_that_agrees_behind_the_hole_fills_it() {
    let mut repair = repair(&[1, 1, 2, 2, 3, 3], &[(2, 3), (5, 5)]);
    assert_eq!(repair.range(), (2, 6));
    receive_log(&mut repair, 2, &[1, 1, 2]);
    assert_eq!(repair.fill(), None, "this log ends inside of what is lost");
    receive_log(&mut repair, 3, &[1, 1, 2, 2, 3, 3, 3]);
    assert_eq!(ids(&repair.fill().unwrap()), [(2, 1), (3, 2), (5, 3)]);
}

#[test]
fn holes_may_be_filled_by_different_logs() {
    let mut repair = repair(&[1, 1, 1, 1, 2], &[(2, 2), (5, 5)]);
    receive_log(&mut repair, 2, &[1, 1, 1]);
    assert_eq!(repair.fill(), None);
    receive_log(&mut repair, 3, &[1, 1, 1, 1, 2]);
    assert_eq!(ids(&repair.fill().unwrap()), [(2, 1), (5, 2)]);
}

#[test]
fn a_log_of_another_leader_does_not_fill_the_end() {
    // Only this member had the last entry, of term 2. The others continued in term 3.
    let mut repair = repair(&[1, 1, 2], &[(3, 3)]);
    receive_log(&mut repair, 2, &[1, 1, 3, 3]);
    assert!(!repair.have_all_voters_responded());
    receive_log(&mut repair, 3, &[1, 1]);
    assert_eq!(repair.fill(), None);
    assert!(
        repair.have_all_voters_responded(),
        "no voter has the entry, so it was never committed"
    );
    repair.restart(Phase::Replace, 0);
    assert_eq!(repair.range(), (1, 3));
    receive_log(&mut repair, 3, &[1, 1]);
    receive_log(&mut repair, 2, &[1, 1, 3, 3]);
    assert_eq!(ids(&repair.best().unwrap()), [(1, 1), (2, 1), (3, 3)]);
}

#[test]
fn the_most_complete_log_replaces_as_in_an_election() {
    let mut repair = repair(&[1, 1, 1, 2], &[(3, 4)]);
    repair.restart(Phase::Replace, 0);
    receive_log(&mut repair, 2, &[1, 1, 1]);
    receive_log(&mut repair, 3, &[1, 3]);
    assert_eq!(ids(&repair.best().unwrap()), [(1, 1), (2, 3)], "a later term goes before length");
}

#[test]
fn nothing_is_replaced_over_a_change_of_members() {
    let mut repair = repair(&[1, 1, 1], &[(3, 3)]);
    repair.restart(Phase::Replace, 0);
    receive_log(&mut repair, 2, &[1, 1]);
    receive_log(&mut repair, 3, &[1, 1]);
    assert!(repair.best().is_some());
    repair.peer_logs.get_mut(&3).unwrap().entries[1].kind = EntryKind::ConfigChange;
    assert_eq!(repair.best(), None);
}

#[test]
fn a_log_truncated_between_two_responses_is_fetched_again() {
    let mut repair = repair(&[1, 1, 1, 1, 4], &[(2, 4)]);
    let respond = |repair: &mut LogRepair, response: Vec<Entry>| {
        repair.peer_logs.get_mut(&2).unwrap().request = Some((7, 0));
        repair.on_entries(2, 7, response);
    };
    respond(&mut repair, log(2, &[2, 2]));
    assert_eq!(repair.next_of(&repair.peer_logs[&2]), 3);
    // The peer's entries of term 2 were overwritten, so entry 3 no longer matches.
    respond(&mut repair, log(3, &[1, 1, 4]));
    assert!(repair.peer_logs[&2].entries.is_empty() && !repair.peer_logs[&2].is_complete);
    respond(&mut repair, log(2, &[1, 1, 1, 4]));
    assert_eq!(ids(&repair.fill().unwrap()), [(2, 1), (3, 1), (4, 1)]);
}

#[test]
fn malformed_responses_are_dropped() {
    let mut repair = repair(&[1, 1, 1, 1], &[(2, 3)]);
    for (sequence, response) in [(8, log(2, &[1])), (7, log(3, &[1])), (7, log(2, &[1, 1, 1, 1]))] {
        repair.peer_logs.get_mut(&2).unwrap().request = Some((7, 0));
        repair.on_entries(2, sequence, response);
        repair.on_entries(9, 7, log(2, &[1]));
        assert!(repair.peer_logs[&2].entries.is_empty() && !repair.peer_logs[&2].is_complete);
    }
}

#[test]
fn a_non_voter_may_fill_a_hole_but_is_not_waited_for() {
    let mut repair = repair(&[1, 1, 2, 2], &[(2, 3)]);
    assert!(repair.next_request(9, 0).is_some(), "it may have joined since");
    receive_log(&mut repair, 2, &[1]);
    receive_log(&mut repair, 3, &[1, 1]);
    assert!(repair.have_all_voters_responded(), "only voters are waited for");
    receive_log(&mut repair, 9, &[1, 1, 2, 2]);
    assert_eq!(ids(&repair.fill().unwrap()), [(2, 1), (3, 2)]);
    repair.restart(Phase::Replace, 0);
    assert_eq!(repair.next_request(9, RETRY_US), None);
    assert!(repair.next_request(3, RETRY_US).is_some());
}

#[test]
fn a_response_to_a_repeated_request_is_accepted() {
    let mut repair = repair(&[1, 1, 1, 1], &[(2, 3)]);
    let first = repair.next_request(2, 0).unwrap();
    repair.peer_logs.get_mut(&2).unwrap().request = Some((first, 0));
    assert_eq!(repair.next_request(2, RETRY_US - 1), None);
    assert_eq!(repair.next_request(2, RETRY_US), Some(first));
    repair.on_entries(2, first, log(2, &[1, 1]));
    assert_eq!(repair.peer_logs[&2].entries.len(), 2);
    assert_ne!(repair.next_request(2, RETRY_US), Some(first), "a new request has a new number");
}

#[test]
fn a_corrupt_member_sends_only_the_entries_it_has() {
    let repair = repair(&[1, 1, 1, 1, 2], &[(3, 3)]);
    let read = |first: u64| {
        let mut out = Vec::new();
        repair.read(first, &mut out).map(|()| out.iter().map(|one| one.index.0).collect())
    };
    assert_eq!(read(1), Some(vec![1, 2]));
    assert_eq!(read(2), None, "it would say that the log ends there");
    assert_eq!(read(3), None);
    assert_eq!(read(4), Some(vec![4, 5]));
    assert_eq!(read(5), Some(vec![5]));
    assert_eq!(read(6), Some(vec![]), "its log ends before");
}

#[test]
fn holes_before_the_checkpoint_need_no_repair() {
    let mut restored = Restored {
        applied: EntryId { index: Index(4), term: Term(1) },
        entries: [log(1, &[1, 1]), log(4, &[1, 1])].concat(),
        ..Restored::default()
    };
    let last = EntryId { index: Index(5), term: Term(1) };
    let config = raft::Config::new(ReplicaId(1));
    assert!(LogRepair::begin(&mut restored, &config, &[(3, 3)], last).is_none());
    assert_eq!(restored.entries, log(5, &[1]));
    assert_eq!(restored.log_base, restored.applied);
}
