//! Validates the input that a replica cannot trust: messages from peers, and the log that the
//! caller recovered from disk.
//!
//! Invariants:
//! - Validation happens before any state changes, so refused input has no effect.

use std::collections::VecDeque;

use crate::error::{StartError, StepError};
use crate::log::RaftLog;
use crate::membership;
use crate::message::{Body, Message};
use crate::types::{
    Entry, EntryId, EntryKind, HardState, INDEX_MAX, Index, ReplicaId, TERM_MAX, Term,
};

/// Refuses a message that no correct peer would send. `own` is the ID of the receiver.
pub(crate) fn check_message(message: &Message, own: ReplicaId) -> Result<(), StepError> {
    if message.to != own || message.from == own {
        return Err(StepError::Misaddressed);
    }
    if message.from == ReplicaId(0) || TERM_MAX < message.term {
        return Err(StepError::Malformed);
    }
    // Term 0 is valid only in a response from a replica that has not seen any term yet.
    let is_response = matches!(message.body, Body::PreVoteResponse { .. } | Body::StaleTerm);
    if message.term == Term(0) && !is_response {
        return Err(StepError::Malformed);
    }
    let is_valid = match &message.body {
        Body::Append { previous, entries, .. } => is_contiguous(*previous, entries, message.term),
        Body::Commit { previous, .. } => is_contiguous(*previous, &[], message.term),
        Body::Snapshot { snapshot } => {
            Index(0) < snapshot.last.index
                && snapshot.last.index <= INDEX_MAX
                && snapshot.last.term <= message.term
                && !snapshot.configuration.voters.is_empty()
                && membership::check_configuration(&snapshot.configuration).is_ok()
        }
        Body::PreVoteRequest { last, .. } | Body::VoteRequest { last, .. } => {
            last.term < message.term && last.index <= INDEX_MAX
        }
        _ => true,
    };
    if is_valid { Ok(()) } else { Err(StepError::Malformed) }
}

/// Whether `entries` follow `previous` without a gap, with terms that never decrease or exceed
/// `term`.
fn is_contiguous(previous: EntryId, entries: &[Entry], term: Term) -> bool {
    let mut before = previous;
    if INDEX_MAX < before.index || (before.index == Index(0)) != (before.term == Term(0)) {
        return false;
    }
    for entry in entries {
        let follows = entry.index.0 == before.index.0 + 1 && entry.index <= INDEX_MAX;
        if !follows || entry.term < before.term || entry.term == Term(0) {
            return false;
        }
        before = entry.id();
    }
    before.term <= term
}

/// Validates the recovered entries and builds the log from them.
pub(crate) fn restore_log(
    hard_state: &HardState,
    log_base: EntryId,
    applied: EntryId,
    entries: Vec<Entry>,
) -> Result<RaftLog, StartError> {
    let keeps_applied = log_base.index < applied.index
        && entries.first().is_some_and(|first| first.index == log_base.index.next())
        && entries.iter().any(|entry| entry.id() == applied);
    let base = if keeps_applied { log_base } else { applied };
    let mut before = base;
    if hard_state.term < applied.term || INDEX_MAX < applied.index {
        return Err(StartError::TermOrder { index: applied.index });
    }
    let mut kept = VecDeque::new();
    for entry in entries {
        if entry.index <= base.index {
            continue;
        }
        if entry.index.0 != before.index.0 + 1 || INDEX_MAX < entry.index {
            let expected = Index(before.index.0 + 1);
            return Err(StartError::LogGap { expected, found: entry.index });
        }
        if entry.term < before.term || hard_state.term < entry.term {
            return Err(StartError::TermOrder { index: entry.index });
        }
        before = entry.id();
        kept.push_back(entry);
    }
    // A leader proposes a change only after it has applied the previous one, so every change in a
    // log except the last is committed. Without this rule, a replica that lost its commit index
    // could win an election in a configuration that is two changes out of date.
    let changes = kept.iter().rev().filter(|entry| entry.kind == EntryKind::ConfigChange);
    let changes = changes.filter(|entry| applied.index < entry.index);
    let change_committed = changes.map(|entry| entry.index).nth(1).unwrap_or_default();
    let commit = hard_state.commit.max(change_committed).clamp(applied.index, before.index);
    Ok(RaftLog::new(base, kept, applied.index, commit))
}
