//! Tests of how a replica rejoins its group after it may have lost votes or log entries.

use raft::{
    Body, CampaignCause, CampaignError, Configuration, EntryId, Index, RaftNode, RecoveryReport,
    RecoveryStage, Role, StepError, Term, Verdict,
};

use crate::harness::id;
use crate::harness::solo::*;

fn report(term: u64, last: EntryId) -> RecoveryReport {
    let configuration = Configuration::of_voters((1..=3).map(id));
    RecoveryReport { term: Term(term), last, applied: Index(0), configuration }
}

fn verdict(node: &mut RaftNode, term: u64, last: EntryId) -> Verdict {
    let request =
        Body::VoteRequest { last, committed: EntryId::default(), cause: CampaignCause::Transfer };
    match step(node, 2, term, request)[0].body {
        Body::VoteResponse { verdict, .. } => verdict,
        ref other => panic!("{other:?}"),
    }
}

fn recovering() -> RaftNode {
    let mut node = solo(1, 3, &[1], 2);
    node.begin_recovery();
    node
}

#[test]
fn a_recovering_replica_promises_nothing_until_every_other_voter_has_reported() {
    let mut node = recovering();
    node.on_recovery_report(id(2), report(5, entry_id(1, 1)));
    assert_eq!(node.missing_reports(), [id(3)]);
    assert_eq!(verdict(&mut node, 6, entry_id(9, 5)), Verdict::Refused);
    assert_eq!(node.campaign(), Err(CampaignError::Unhealthy));
    assert_eq!(step(&mut node, 2, 6, append(entry_id(1, 1), &[6], 1)), []);
    assert_eq!(step(&mut node, 2, 6, heartbeat(0, 1)), []);
    assert_eq!(node.poll_recovery(), RecoveryStage::Collecting);
}

#[test]
fn a_recovering_replica_votes_only_in_a_later_term_for_an_up_to_date_log() {
    let mut node = recovering();
    node.on_recovery_report(id(2), report(5, entry_id(2, 4)));
    node.on_recovery_report(id(3), report(7, entry_id(3, 4)));
    drain(&mut node);
    assert_eq!(node.soft_state().term, Term(7));
    assert_eq!(node.campaign(), Err(CampaignError::Unhealthy));
    assert_eq!(verdict(&mut node, 7, entry_id(3, 4)), Verdict::Refused);
    assert_eq!(verdict(&mut node, 8, entry_id(2, 4)), Verdict::Refused);
    assert_eq!(verdict(&mut node, 9, entry_id(3, 4)), Verdict::Granted);
    assert_eq!(node.poll_recovery(), RecoveryStage::CatchingUp);
    step(&mut node, 2, 9, append(entry_id(1, 1), &[4, 4], 3));
    assert_eq!(node.poll_recovery(), RecoveryStage::Done);
}

#[test]
fn a_voter_that_lost_its_unsynced_entries_does_not_block_the_recovery() {
    let mut node = recovering();
    node.on_recovery_report(id(2), report(2, entry_id(1, 1)));
    node.on_recovery_report(id(3), report(2, entry_id(5, 2)));
    drain(&mut node);
    assert_eq!(node.poll_recovery(), RecoveryStage::CatchingUp);
    node.on_recovery_report(id(3), report(2, entry_id(1, 1)));
    assert_eq!(node.poll_recovery(), RecoveryStage::Done);
}

#[test]
fn a_heartbeat_that_commits_beyond_the_log_begins_a_recovery() {
    let mut node = solo(1, 3, &[1], 1);
    assert_eq!(step(&mut node, 2, 1, heartbeat(5, 1)), []);
    assert_eq!(node.poll_recovery(), RecoveryStage::Collecting);
}

#[test]
fn a_leader_does_not_spin_on_lost_entries_and_sends_them_again_after_its_report() {
    let mut node = solo(1, 3, &[1, 1], 1);
    make_leader(&mut node);
    step(&mut node, 2, 2, accepted(3));
    node.report_closed(id(2));
    drain(&mut node);
    assert_eq!(step(&mut node, 2, 2, rejected(3, entry_id(1, 1))), []);
    assert_eq!(node.recovery_report(id(2)).last, entry_id(3, 2));
    drain(&mut node);
    let sent = step(&mut node, 2, 2, rejected(3, entry_id(1, 1)));
    assert!(
        matches!(&sent[0].body, Body::Append { entries, .. } if entries.len() == 2),
        "{sent:?}"
    );
    assert_eq!(node.soft_state().role, Role::Leader);
}

#[test]
fn a_leader_whose_log_contradicts_dropped_entries_is_noticed() {
    let mut node = solo(1, 3, &[1, 1, 1], 1);
    step(&mut node, 2, 1, heartbeat(3, 1));
    node.applied(Index(3));
    node.compact_log(Index(3));
    let body = append(entry_id(1, 1), &[2], 1);
    let stepped = node.step(raft::Message { from: id(3), to: id(1), term: Term(2), body });
    assert_eq!(stepped, Err(StepError::CommittedConflict { index: Index(2) }));
}
