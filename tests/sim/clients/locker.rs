//! The part of a simulated caller that takes its group's lock, raises the fence and writes under it.
//!
//! It takes the lock by deleting the present holder's key, as an expiry would. That holder carries on until a
//! call is refused.
//!
//! Invariant: each of the three steps is sent only after the response to the one before.

use super::workload::Workload;
use crate::check::{History, Outcome};
use crate::model::{Delete, Extended, FenceStep, Holder, Op, Put, Request, Response, Txn};
use crate::random::Random;

/// The chance, per turn, that a caller without the lock takes it.
const TAKE_PERMILLE: u64 = 100;
/// The chance, per turn, that it sends a call again whose outcome is unknown.
const REPEAT_PERMILLE: u64 = 100;
/// The chance that it freezes between its verification and its raise, and the most turns that it loses.
const FREEZE_PERMILLE: u64 = 400;
const FROZEN_TURNS_MAX: usize = 30;

/// A caller's use of the lock.
#[derive(Debug, Default)]
pub struct Locker {
    holder: Holder,
    point: u64,
    /// The index of its last call in the history.
    last: Option<usize>,
    frozen_turns: usize,
}

impl Locker {
    /// The next request, if one is due. The caller must add it to the history at once.
    pub fn next(
        &mut self,
        history: &History,
        workload: &mut Workload,
        random: &mut Random,
    ) -> Option<Request> {
        if 0 < self.frozen_turns {
            self.frozen_turns -= 1;
            return None;
        }
        let last = self.last.map(|slot| &history.calls[slot]).map(|it| (&it.request, &it.outcome));
        let request = match last {
            Some((_, Outcome::Unknown)) if !random.chance(REPEAT_PERMILLE) => return None,
            Some((request @ Request::Fence(..), Outcome::Unknown)) => request.clone(),
            Some((Request::Txn(_), Outcome::Done { revision, .. })) => {
                self.holder.create_revision = *revision;
                self.step(FenceStep::Begin)
            }
            Some((
                Request::Fence(_, FenceStep::Begin),
                Outcome::Done { response: Response::Fence { number }, .. },
            )) => {
                self.point = *number;
                if random.chance(FREEZE_PERMILLE) {
                    self.frozen_turns = random.slot(FROZEN_TURNS_MAX);
                }
                self.step(FenceStep::Verify)
            }
            Some((Request::Fence(_, FenceStep::Verify), Outcome::Done { .. })) => {
                self.step(FenceStep::Raise { point: self.point })
            }
            None | Some((Request::Txn(_) | Request::Fence(_, FenceStep::Verify), _)) => {
                if !random.chance(TAKE_PERMILLE) {
                    return None;
                }
                self.take(workload, history.calls.len())
            }
            Some((_, Outcome::Refused(_))) if random.chance(700) => self.step(FenceStep::Begin),
            Some(_) if random.chance(50) => self.step(FenceStep::Remove),
            Some(_) => {
                let success = vec![Op::Put(Put { lease: 0, ..workload.put(random) })];
                let txn = Txn { success, ..Txn::default() };
                Request::Extended(Extended { txn, fence: Some(self.holder.clone()) })
            }
        };
        self.last = Some(history.calls.len());
        Some(request)
    }

    fn step(&self, step: FenceStep) -> Request {
        Request::Fence(self.holder.clone(), step)
    }

    /// Replaces all keys of the lock by one that is named after the call.
    fn take(&mut self, workload: &Workload, slot: usize) -> Request {
        let (name, key) = (workload.path("lock/"), workload.path(&format!("lock/{slot}")));
        let delete = |key, range_end| Op::Delete(Delete { key, range_end, wants_previous: false });
        let success = vec![
            delete(name.clone(), key.clone()),
            delete([&key[..], &[0]].concat(), workload.path("lock0")),
            Op::Put(Put { key: key.clone(), ..Put::default() }),
        ];
        self.holder = Holder { name, key, create_revision: 0 };
        Request::Txn(Txn { success, ..Txn::default() })
    }
}
