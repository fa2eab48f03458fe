//! Checks a group that is restored from a backup:
//! - No call and no watch is served before the last batch is sent, or from a part of the backup.
//! - Once that batch is acknowledged, no write and no linearizable read is refused as too early.
//! - Reads of the backup's revisions and leases give what the backup has.
//!
//! The other checkers take over from there: `durable` begins with the backup's revisions, and
//! [`Restore::explain`] gives them its leases and its compaction.

use std::collections::BTreeMap;

use super::durable::is_write;
use super::history::{Call, History, NEVER_US, Outcome, Violation};
use super::linearizable::is_ordered;
use super::watches::{WatchHistory, WatchMessage};
use crate::model::failure::{OLD_LOGIN, RESTORING};
use crate::model::{Request, Response, Store};

const CHECK: &str = "restores";

/// The contents of one group's backup.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    /// All revisions, including the compacted ones.
    pub store: Store,
    /// The revision that it is compacted at, or 0.
    pub compact_revision: i64,
    /// The TTL of each lease, in seconds.
    pub leases: BTreeMap<i64, i64>,
}

/// A restore, as the client that sends it knows it.
#[derive(Clone, Copy, Debug)]
pub struct Restore<'a> {
    /// What is restored.
    pub backup: &'a Backup,
    /// When the last batch was first sent, or [`NEVER_US`].
    pub sent_us: u64,
    /// When the last batch was acknowledged, or [`NEVER_US`].
    pub finished_us: u64,
}

impl Restore<'_> {
    /// Checks the calls and the watches of the group's other clients.
    ///
    /// # Errors
    /// The first one that contradicts the restore.
    pub fn check(&self, history: &History, watches: &[WatchHistory]) -> Result<(), Violation> {
        for call in &history.calls {
            if let Some(fault) = self.fault_of(call, history) {
                return Err(Violation::new(CHECK, format!("{fault}: {call:?}")));
            }
        }
        for (at_us, message) in watches.iter().flat_map(|watch| &watch.messages) {
            if matches!(message, WatchMessage::Created(revision) if self.is_early(*at_us, Some(*revision)))
            {
                let what =
                    format!("a watch was served during the restore: {message:?} at {at_us} us");
                return Err(Violation::new(CHECK, what));
            }
        }
        Ok(())
    }

    fn is_early(&self, at_us: u64, revision: Option<i64>) -> bool {
        at_us < self.sent_us || revision.is_some_and(|it| it < self.backup.store.revision())
    }

    fn fault_of(&self, call: &Call, history: &History) -> Option<&'static str> {
        let revision = call.revision().filter(|_| is_ordered(&call.request));
        match &call.outcome {
            Outcome::Done { .. } if self.is_early(call.returned_us, revision) => {
                Some("a call was served during the restore")
            }
            Outcome::Done { response, .. } => (!self.agrees(&call.request, response, history))
                .then_some("a response differs from the backup"),
            Outcome::Refused(failure) if failure.is(RESTORING) => {
                let has_keys = is_write(&call.request) || matches!(call.request, Request::Range(_));
                (has_keys && !call.request.is_serializable() && self.finished_us < call.invoked_us)
                    .then_some("a call was refused after the restore")
            }
            Outcome::Refused(_) | Outcome::Unknown => None,
        }
    }

    fn agrees(&self, request: &Request, response: &Response, history: &History) -> bool {
        let Backup { store, leases, .. } = self.backup;
        match (request, response) {
            (Request::Range(range), Response::Range(read))
                if (1..=store.revision()).contains(&range.revision) =>
            {
                store.is_response(range, store.revision(), read)
            }
            (_, &Response::LeaseTimeToLive { id: lease, ttl_s: 0.., granted_ttl_s }) => {
                let grants_again =
                    |it: &Call| matches!(it.request, Request::LeaseGrant { id, .. } if id == lease);
                leases.get(&lease).is_none_or(|ttl_s| *ttl_s == granted_ttl_s)
                    || history.calls.iter().any(grants_again)
            }
            _ => true,
        }
    }

    /// Prepares a history for the checkers that know no restores. The last batch counts as the calls that
    /// grant the backup's leases and compact it. The calls that were refused before it, or whose login it
    /// ended, are removed, so they must have had no effect.
    pub fn explain(&self, history: &mut History) {
        history.calls.retain(|call| {
            !matches!(&call.outcome, Outcome::Refused(it) if it.is(RESTORING) || it.is(OLD_LOGIN))
        });
        if self.sent_us == NEVER_US {
            return;
        }
        let Backup { store, compact_revision, leases } = self.backup;
        let grants = leases.iter().map(|(&id, &ttl_s)| {
            (Request::LeaseGrant { id, ttl_s }, Response::LeaseGrant { id, ttl_s })
        });
        let compact = Request::Compact { revision: *compact_revision, is_physical: false };
        let compaction = (0 < *compact_revision).then_some((compact, Response::Compact));
        history.calls.extend(grants.chain(compaction).map(|(request, response)| Call {
            connection: 0,
            invoked_us: self.sent_us,
            returned_us: self.finished_us,
            request,
            outcome: match self.finished_us {
                NEVER_US => Outcome::Unknown,
                _ => Outcome::Done { revision: store.revision(), response },
            },
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::durable::tests::put;
    use crate::check::leases;
    use crate::model::Range;

    /// A store with one key, at revision 2.
    fn store(value: &str) -> Store {
        let (mut store, request) = (Store::default(), put("a", value, (0, 0), None).request);
        store.commit(store.evaluate(&request, 1).expect("it is valid").events);
        store
    }

    /// Checks a call against a restore whose last batch takes from 10 to 20 us.
    fn check(at_us: u64, request: &Request, outcome: Outcome) -> Result<(), Violation> {
        let backup = Backup { store: store("1"), compact_revision: 0, leases: [(7, 3)].into() };
        let restore = Restore { backup: &backup, sent_us: 10, finished_us: 20 };
        let request = request.clone();
        let call = Call { connection: 1, invoked_us: at_us, returned_us: at_us, request, outcome };
        let mut history = History { calls: vec![call] };
        restore.check(&history, &[])?;
        restore.explain(&mut history);
        leases::check(&history, 1_000)
    }

    #[test]
    fn the_whole_backup_is_served_from_the_last_batch_on() {
        let read = Request::Range(Range { revision: 2, ..Range::everything() });
        let done = |value, revision| {
            let response = store(value).evaluate(&read, 2).expect("it is valid").response;
            Outcome::Done { revision, response }
        };
        check(15, &read, done("1", 2)).expect("right");
        check(5, &read, done("1", 2)).expect_err("it is early");
        check(25, &read, done("1", 1)).expect_err("the member lacks a part");
        check(25, &read, done("2", 2)).expect_err("the value differs");
        check(15, &read, Outcome::Refused(RESTORING.into())).expect("right");
        check(25, &read, Outcome::Refused(RESTORING.into())).expect_err("the restore is over");
    }

    #[test]
    fn a_lease_has_its_whole_ttl_after_the_restore() {
        let query = Request::LeaseTimeToLive { id: 7 };
        let done = |ttl_s, granted_ttl_s| Outcome::Done {
            revision: 2,
            response: Response::LeaseTimeToLive { id: 7, ttl_s, granted_ttl_s },
        };
        check(25, &query, done(2, 3)).expect("right");
        check(25, &query, done(2, 4)).expect_err("the TTL differs");
        check(3_000_005, &query, done(-1, 0)).expect_err("it has expired early");
        check(3_000_015, &query, done(-1, 0)).expect("right");
    }
}
