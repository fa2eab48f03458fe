//! Sends a client's call to the core that runs its group, with a charge for the time that it spends in
//! the queue between the cores.

use super::SessionLayer;
use crate::call::{Call, Message, Origin, Outcome, Unavailable};
use crate::effect::Effects;
use crate::ids::CoreId;
use crate::memory::{Pool, SMALL_CALL_BYTES_MAX};

/// The queue's length bounds the calls below this size, which are not worth an update of one counter
/// from two cores.
const CHARGED_BYTES_MIN: usize = 1 << 10;

impl SessionLayer {
    /// Forwards a call, or refuses it. Only the replica refuses a small call, which may be a revocation,
    /// or a watch, whose refusal must keep its place in the stream.
    #[inline(never)]
    pub fn forward(&mut self, to: CoreId, origin: Origin, call: Call, fx: &mut Effects) {
        let (size_bytes, memory) = (call.heap_bytes(), &self.context.memory);
        let session =
            || self.sessions.get(&origin.connection).filter(|_| origin.core == self.context.core());
        let is_unproven = memory.is_protected(origin.group)
            && !session().is_some_and(|it| it.meter.is_client_of(origin.group, memory));
        if size_bytes < CHARGED_BYTES_MIN && !is_unproven {
            return fx.forward(to, Message::Call(origin, call));
        }
        let pool = if is_unproven { Pool::AnonymousCalls } else { Pool::Calls };
        let budget = &memory.of(origin.group)[pool];
        let may_refuse =
            SMALL_CALL_BYTES_MAX < size_bytes && call.has_response() && session().is_some();
        if may_refuse && !budget.fits(size_bytes) {
            let refusal = Outcome::Failed(Unavailable::for_lack_of_memory(&call));
            self.on_message(&mut Message::response(origin, self.context.raft_term, refusal));
            return fx.step_again();
        }
        let charged = Box::new((origin, call, budget.charge(size_bytes)));
        let kind = if is_unproven { Message::UnprovenCall } else { Message::ChargedCall };
        fx.forward(to, kind(charged));
    }
}
