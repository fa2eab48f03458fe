//! What is known about the copies of one request, and whether another may be sent.
//!
//! Invariants:
//! - A write that may have been applied is sent again only with the same stamp, as the same user and to the
//!   same cluster. Only a grant or a revocation is repeated without a stamp.
//! - If it may have been applied, it fails with an error for which [`Error::is_outcome_unknown`] is true.
//!
//! Source: docs/design/exactly-once.md.

use std::sync::{Mutex, MutexGuard, PoisonError};

use api::status::WRITE_FORGOTTEN;
use api::wire::{ClientRequest, Opcode, ShardReport};
use api::{Stamp, Stamper};
use tokio::time::Instant;

use crate::backoff::random_bits;
use crate::error::{Error, RESOURCE_EXHAUSTED, UNAVAILABLE};

/// A client's stampers.
#[derive(Default)]
pub(crate) struct Stampers(Mutex<Identity>);

#[derive(Default)]
struct Identity {
    /// Counts the changes of user and of cluster.
    number: u64,
    by_shard: Vec<Stamper>,
}

impl Stampers {
    fn lock(&self) -> MutexGuard<'_, Identity> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A member that is starting knows no epoch, and the last one stays in use.
    pub(crate) fn on_reports(&self, reports: &[ShardReport]) {
        let stampers = &mut self.lock().by_shard;
        stampers.resize_with(stampers.len().max(reports.len()), Stamper::default);
        for (stamper, report) in stampers.iter_mut().zip(reports).filter(|(_, it)| it.epoch != 0) {
            stamper.epoch = report.epoch;
        }
    }

    /// The client has another user or another cluster, to which no earlier write may be repeated.
    pub(crate) fn on_other_identity(&self) {
        let mut identity = self.lock();
        identity.number += 1;
        identity.by_shard.iter_mut().for_each(|stamper| stamper.restart(0));
    }
}

/// One call's record. Dropping it ends the write's stamp, so that a late copy is refused.
pub(crate) struct Attempts<'a> {
    stampers: &'a Stampers,
    shard: usize,
    opcode: Opcode,
    is_write: bool,
    /// With the number of the identity under which it was made.
    stamp: Option<(Stamp, u64)>,
    /// A copy awaits its response.
    is_pending: bool,
    /// An earlier copy of a write may have been applied.
    is_in_doubt: bool,
    /// For a grant: when the first copy was sent that may have been applied.
    pub(crate) sent_at: Option<Instant>,
    /// The refusal of the last copy.
    refusal: Option<Error>,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(
        stampers: &'a Stampers,
        shard: Option<u16>,
        request: &impl ClientRequest,
    ) -> Self {
        Attempts {
            stampers,
            shard: shard.unwrap_or(0).into(),
            opcode: request.opcode(),
            is_write: request.is_write(),
            stamp: None,
            is_pending: false,
            is_in_doubt: false,
            sent_at: None,
            refusal: None,
        }
    }

    /// The stamp of the next copy, for a member that takes stamps or not.
    pub(crate) fn next_stamp(&mut self, takes_stamps: bool) -> Result<Option<Stamp>, Error> {
        if self.is_in_doubt {
            let Some((stamp, number)) = self.stamp else { return Ok(None) };
            let is_known_there = takes_stamps && number == self.stampers.lock().number;
            return is_known_there
                .then_some(Some(Stamp { is_repeat: true, ..stamp }))
                .ok_or(Error::Disconnected);
        }
        self.end_stamp();
        if takes_stamps && self.is_write && self.opcode.takes_stamp() {
            let Identity { number, by_shard } = &mut *self.stampers.lock();
            let stamp = by_shard.get_mut(self.shard).and_then(|stamper| stamper.begin(random_bits));
            self.stamp = stamp.map(|stamp| (stamp, *number));
        }
        Ok(self.stamp.map(|(stamp, _)| stamp))
    }

    fn end_stamp(&mut self) {
        if let Some((stamp, _)) = self.stamp.take() {
            self.stampers.lock().by_shard[self.shard].end(&stamp);
        }
    }

    pub(crate) fn on_sent(&mut self) {
        (self.is_pending, self.refusal) = (true, None);
        if self.opcode == Opcode::LeaseGrant && !self.is_in_doubt {
            self.sent_at = Some(Instant::now());
        }
    }

    /// The member has not executed the pending copy, and will not.
    pub(crate) fn on_not_executed(&mut self, refusal: Option<&Error>) {
        (self.is_pending, self.refusal) = (false, refusal.cloned());
    }

    /// Whether another copy could be sent if the pending one got no response.
    pub(crate) fn may_repeat(&self) -> bool {
        !self.is_write
            || !self.is_pending && !self.is_in_doubt
            || self.stamp.is_some()
            || matches!(self.opcode, Opcode::LeaseGrant | Opcode::LeaseRevoke)
    }

    /// The pending copy, if there is one, will get no response.
    pub(crate) fn on_lost(&mut self) -> Result<(), Error> {
        self.is_in_doubt |= self.is_write && self.is_pending;
        self.may_repeat().then_some(()).ok_or(Error::Disconnected)
    }

    /// A member has refused the pending copy without the log. Returns whether to send another.
    pub(crate) fn on_refused(&mut self, refusal: &Error) -> bool {
        self.is_in_doubt |= self.is_write && refusal.is_outcome_unknown();
        self.on_not_executed(Some(refusal));
        let may_pass = refusal.is_transient()
            || matches!(refusal, Error::Status { code: RESOURCE_EXHAUSTED, .. });
        self.is_in_doubt && may_pass && self.may_repeat()
    }

    /// The log has refused the pending copy. Returns whether to send another.
    pub(crate) fn on_settled(&mut self, refusal: &Error, epoch: u64) -> bool {
        self.on_not_executed(Some(refusal));
        let Some((stamp, _)) = self.stamp else { return false };
        if !matches!(refusal, Error::Status { message, .. } if *message == WRITE_FORGOTTEN.message)
        {
            self.is_in_doubt = false;
            return false;
        }
        self.stampers.lock().by_shard[self.shard].on_forgotten(&stamp, epoch);
        !self.is_in_doubt
    }

    /// Whether a refusal may be due to an earlier copy, because the copies have no stamp.
    pub(crate) fn may_have_met_itself(&self) -> bool {
        self.is_in_doubt && self.stamp.is_none()
    }

    /// The error of a call whose time is up. `None` if nothing was sent.
    pub(crate) fn timeout(&mut self) -> Option<Error> {
        self.refusal.take().or((self.is_pending || self.is_in_doubt).then_some(Error::Timeout))
    }

    /// Converts the error with which the call ends.
    pub(crate) fn conclude(&self, error: Error) -> Error {
        if !self.is_in_doubt || error.is_outcome_unknown() {
            return error;
        }
        let message =
            format!("the write may have taken effect, and repeating it has failed: {error}");
        Error::Status { code: UNAVAILABLE, message }
    }
}

impl Drop for Attempts<'_> {
    fn drop(&mut self) {
        self.end_stamp();
    }
}
