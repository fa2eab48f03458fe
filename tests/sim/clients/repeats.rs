//! The stamps of a simulated caller's writes, and the rules by which it sends further copies.
//!
//! All copies of a write are one call in the history. So `check::durable` fails if two of them are applied, or
//! if the response is not that of the one that was.

use std::collections::{BTreeMap, VecDeque};

use api::status::WRITE_FORGOTTEN;
use api::wire::ClientRequest;
use api::{Stamp, Stamper};

use crate::model::{Failure, Request};
use crate::random::Random;

/// How many finished writes may still have a copy under way.
const STRAGGLERS_MAX: usize = 16;
/// The gRPC status code of a refusal for lack of capacity.
const RESOURCE_EXHAUSTED: u32 = 8;

/// The writes are named by the index of their call in the history.
#[derive(Debug, Default)]
pub struct Repeats {
    stamper: Stamper,
    open: BTreeMap<usize, Stamp>,
    /// The open writes of which no copy awaits its response.
    due: VecDeque<usize>,
    /// Finished writes that have been through the log.
    stragglers: VecDeque<(usize, Stamp)>,
    /// The writes that may have been applied, and that the group then refused as forgotten.
    pub forgotten: Vec<usize>,
}

impl Repeats {
    /// A member has reported its epoch.
    pub fn on_epoch(&mut self, epoch: u64) {
        if epoch != 0 {
            self.stamper.epoch = epoch;
        }
    }

    /// Stamps a new call, if it is a write and the group takes stamps.
    pub fn begin(&mut self, slot: usize, request: &Request, random: &mut Random) -> Option<Stamp> {
        let request = request.wire();
        if self.stamper.epoch == 0 || !request.is_write() || !request.opcode().takes_stamp() {
            return None;
        }
        if random.chance(10) {
            // As after a full window.
            self.stamper.restart(self.stamper.epoch);
        }
        let stamp = self.stamper.begin(|| random.bits())?;
        self.open.insert(slot, stamp);
        Some(stamp)
    }

    /// The number of writes that wait to be sent again.
    pub fn due_count(&self) -> usize {
        self.due.len()
    }

    /// The next write to send again.
    pub fn next_due(&mut self) -> Option<(usize, Stamp)> {
        self.due.pop_front().map(|slot| (slot, self.open[&slot]))
    }

    /// A copy that the network has delayed beyond the end of its call.
    pub fn straggler(&self, random: &mut Random) -> Option<(usize, Stamp)> {
        let is_there = !self.stragglers.is_empty() && random.chance(30);
        is_there.then(|| self.stragglers[random.slot(self.stragglers.len())])
    }

    /// A copy gets no response. Returns whether another will be sent.
    pub fn on_lost(&mut self, slot: usize) -> bool {
        let Some(stamp) = self.open.get_mut(&slot) else { return false };
        stamp.is_repeat = true;
        self.due.push_back(slot);
        true
    }

    /// A member has refused a copy without the log. Returns whether the call's outcome is still open.
    ///
    /// The refusal says nothing about an earlier copy. Like `corestone-client`, the caller sends another only if
    /// the refusal can pass, and otherwise leaves the outcome unknown.
    pub fn on_refused(&mut self, slot: usize, failure: &Failure) -> bool {
        let is_repeated = self.is_repeated(slot);
        if !failure.is_definite() || (is_repeated && failure.code == RESOURCE_EXHAUSTED) {
            return self.on_lost(slot);
        }
        self.end(slot);
        is_repeated
    }

    /// The log has refused a copy. Returns whether the call's outcome is still open.
    pub fn on_settled(&mut self, slot: usize, failure: &Failure, epoch: u64) -> bool {
        if failure.message != WRITE_FORGOTTEN.message {
            self.on_done(slot);
            return false;
        }
        let stamp = self.end(slot).expect("only a stamped write is forgotten");
        self.stamper.on_forgotten(&stamp, epoch);
        self.forgotten.extend(stamp.is_repeat.then_some(slot));
        true
    }

    /// Whether a write has had several copies.
    pub fn is_repeated(&self, slot: usize) -> bool {
        self.open.get(&slot).is_some_and(|stamp| stamp.is_repeat)
    }

    /// A call has its result.
    pub fn on_done(&mut self, slot: usize) {
        if let Some(stamp) = self.end(slot) {
            self.stragglers.truncate(STRAGGLERS_MAX - 1);
            self.stragglers.push_front((slot, stamp));
        }
    }

    /// The caller no longer waits for a write.
    pub fn end(&mut self, slot: usize) -> Option<Stamp> {
        self.open.remove(&slot).inspect(|stamp| self.stamper.end(stamp))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Put;
    use crate::model::failure::{EMPTY_KEY, TOO_MANY_REQUESTS};

    /// Returns whether the outcome is open after a refusal, and whether another copy is due.
    fn refuse(is_repeated: bool, failure: (u32, &str)) -> (bool, bool) {
        let mut repeats = Repeats::default();
        repeats.on_epoch(1);
        repeats.begin(0, &Request::Put(Put::default()), &mut Random::new(1)).expect("a stamp");
        if is_repeated {
            repeats.on_lost(0);
            repeats.next_due().expect("a second copy");
        }
        (repeats.on_refused(0, &failure.into()), repeats.next_due().is_some())
    }

    #[test]
    fn a_refused_copy_is_sent_again_only_if_the_refusal_can_pass() {
        assert_eq!(refuse(false, EMPTY_KEY), (false, false));
        assert_eq!(refuse(true, EMPTY_KEY), (true, false));
        assert_eq!(refuse(false, TOO_MANY_REQUESTS), (false, false));
        assert_eq!(refuse(true, TOO_MANY_REQUESTS), (true, true));
        assert_eq!(refuse(false, (14, "etcdserver: no leader")), (true, true));
    }
}
