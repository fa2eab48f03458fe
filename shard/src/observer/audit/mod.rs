//! Makes one line of the audit log for each write, login and administrative call that reaches a replica
//! of this core. The line is complete when the replica responds, whether or not the client still waits.
//!
//! Invariants:
//! - Every audited call gets exactly one line. If no response comes, its result is `unknown`.
//! - A user is looked up before the call runs, because the call may end the user's token.

mod describe;

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{Reject, Response, TxnResponse};
pub(crate) use describe::is_audited;
use serde_json::json;

use super::{NameOfGroup, UserOfToken, user_of};
use crate::audit_line::AuditLine;
use crate::call::{Call, Claim, MemberChangeKind, Message, Origin, Outcome, error_status};
use crate::effect::{Effect, Effects};
use crate::log_fields;

/// A call that has been silent for this long gets its line. A dropped keyspace responds to nothing.
const SILENCE_US_MAX: u64 = 600_000_000;
const REVIEW_INTERVAL_US: u64 = 10_000_000;
/// The most keys in the line of a call that had no effect, which even a client without a login can make.
const REFUSED_KEYS_MAX: usize = 8;

#[derive(Debug)]
struct Pending {
    line: AuditLine,
    /// The credentials, until their user is known.
    claim: Claim,
    /// Whether the replica drops the call without a response if its client leaves.
    is_read: bool,
    silent_since_us: u64,
}

/// The audited calls that have had no response, in the order of their arrival for each origin.
#[derive(Debug, Default)]
pub(crate) struct AuditTrail {
    pending: BTreeMap<(Origin, u64), Pending>,
    calls: u64,
    next_review_us: u64,
}

impl AuditTrail {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn on_call(
        &mut self,
        origin: Origin,
        (client, claim, call): (Option<Arc<str>>, &Claim, &Call),
        (names, users): (NameOfGroup<'_>, UserOfToken<'_>),
        now_us: u64,
        fx: &mut Effects,
    ) {
        let (first, last) = match call {
            Call::AbandonAll => (0, u64::MAX),
            _ => (origin.stream, origin.stream),
        };
        let [first, last] = [first, last].map(|stream| Origin { stream, ..origin });
        let mut earlier = self.pending.range_mut((first, 0)..=(last, u64::MAX));
        if let Call::Abandon | Call::AbandonAll = call {
            let reads = earlier.filter(|(_, pending)| pending.is_read).map(|(id, _)| *id);
            for id in reads.collect::<Vec<_>>() {
                let pending = self.pending.remove(&id).expect("it was listed above");
                pending.fail("error", "the client canceled the request", fx);
            }
        } else if let (Call::Backup { .. }, Some((_, download))) = (call, earlier.next()) {
            download.silent_since_us = now_us;
            download.find_user(origin, users);
        } else if let Some(mut line) = describe::line_of(call) {
            line.client = client;
            (line.keyspace, line.shard) = names(origin.group);
            let (claim, is_read) = (claim.clone(), call.properties().read.is_some());
            let mut pending = Pending { line, claim, is_read, silent_since_us: now_us };
            pending.find_user(origin, users);
            self.calls += 1;
            self.pending.insert((origin, self.calls), pending);
        }
    }

    /// Completes the line that a replica's message responds to, if there is one.
    #[inline(never)]
    pub fn on_message(&mut self, message: &Message, users: UserOfToken<'_>, fx: &mut Effects) {
        let origin = match message {
            Message::Put(ack) => ack.origin,
            Message::Copy(origin) => *origin,
            Message::Response(response) => match &response.outcome {
                Outcome::Backup(Ok(piece)) if piece.checksum.is_none() => return,
                _ => response.origin,
            },
            _ => return,
        };
        let oldest = self.pending.range_mut((origin, 0)..=(origin, u64::MAX)).next();
        let Some((&id, pending)) = oldest else { return };
        if let Message::Copy(_) = message {
            return pending.line.details.push(("copy", json!(true)));
        }
        let mut pending = self.pending.remove(&id).expect("it was found above");
        pending.find_user(origin, users);
        match message {
            Message::Put(ack) => {
                pending.line.details.push(("revision", json!(ack.revision)));
                pending.emit("ok", fx);
            }
            Message::Response(response) => pending.complete(&response.outcome, fx),
            _ => unreachable!("only these have an origin"),
        }
    }

    /// Completes the lines of the calls that have been silent for too long, or all if the core stops.
    #[inline(never)]
    pub fn review(&mut self, now_us: u64, is_stopping: bool, fx: &mut Effects) {
        if now_us < self.next_review_us && !is_stopping {
            return;
        }
        self.next_review_us = now_us + REVIEW_INTERVAL_US;
        for (id, pending) in std::mem::take(&mut self.pending) {
            if is_stopping {
                pending.fail("unknown", "the member stopped before the call ended", fx);
            } else if pending.silent_since_us + SILENCE_US_MAX <= now_us {
                pending.fail("unknown", "the call has not ended after ten minutes", fx);
            } else {
                self.pending.insert(id, pending);
            }
        }
    }
}

impl Pending {
    /// A token may become known only while its call waits.
    fn find_user(&mut self, origin: Origin, users: UserOfToken<'_>) {
        if self.line.user.is_none() {
            self.line.user = user_of(&self.claim, origin.group, users);
        }
    }

    fn complete(mut self, outcome: &Outcome, fx: &mut Effects) {
        let Some(status) = error_status(outcome) else {
            add_result(&mut self.line, outcome);
            return self.emit("ok", fx);
        };
        let may_have_effect = match outcome {
            Outcome::Failed(why) => why.may_have_effect() && !self.is_read,
            // The promotion may have fenced the source, or its last step may still be committed.
            Outcome::Standby(_) => true,
            Outcome::Applied(Response::Rejected { reject, .. }) => {
                matches!(reject, Reject::WriteForgotten | Reject::ResultGone)
            }
            _ => false,
        };
        if !may_have_effect {
            self.line.keys.truncate(REFUSED_KEYS_MAX);
        }
        self.fail(if may_have_effect { "unknown" } else { "error" }, &status.message, fx);
    }

    fn fail(mut self, result: &'static str, error: &str, fx: &mut Effects) {
        self.line.details.push(("error", json!(error)));
        self.emit(result, fx);
    }

    fn emit(self, result: &'static str, fx: &mut Effects) {
        let mut line = AuditLine { result, ..self.line };
        let omitted = line.writes_by_branch.iter().sum::<usize>().saturating_sub(line.keys.len());
        line.details.extend((0 < omitted).then(|| ("omitted_keys", json!(omitted))));
        line.keys.shrink_to_fit();
        fx.push(Effect::Audit(Box::new(line)));
    }
}

/// Adds what only the result of a successful call shows.
fn add_result(line: &mut AuditLine, outcome: &Outcome) {
    let revision = match outcome {
        Outcome::Applied(Response::Put(put)) => put.revision,
        Outcome::Applied(Response::DeleteRange(delete)) => {
            line.details.push(("deleted", json!(delete.deleted)));
            delete.revision
        }
        Outcome::Applied(Response::Txn(txn)) => add_branch(line, txn),
        Outcome::Applied(Response::Extended(extended)) => {
            let revision = add_branch(line, &extended.txn);
            describe::add_computed(line, &extended.computed);
            revision
        }
        Outcome::Applied(Response::LeaseRevoke { revision }) => *revision,
        Outcome::MembersChanged { kind: MemberChangeKind::Added { id }, .. } => {
            return line.details.push(("member", log_fields::hex_id(*id)));
        }
        _ => return,
    };
    line.details.push(("revision", json!(revision)));
}

/// Keeps only the keys of the branch that ran, and returns the revision.
fn add_branch(line: &mut AuditLine, txn: &TxnResponse) -> i64 {
    line.keys.retain(|key| key.branch == Some(txn.succeeded));
    line.writes_by_branch[usize::from(!txn.succeeded)] = 0;
    line.details.push(("succeeded", json!(txn.succeeded)));
    txn.revision
}
