//! Sends a client's call to the core that runs its group, with a charge for the time that it spends in
//! the queue between the cores.

use super::SessionLayer;
use crate::call::{Call, Message, Origin, Outcome, Unavailable};
use crate::effect::{Effect, Effects};
use crate::ids::CoreId;
use crate::memory::SMALL_CALL_BYTES_MAX;

/// The queue's length bounds the calls below this size, which are not worth an update of one counter
/// from two cores.
const CHARGED_BYTES_MIN: usize = 1 << 10;

impl SessionLayer {
    /// Forwards a call, or refuses it. Only the replica refuses a small call, which may be a revocation,
    /// or a watch, whose refusal must keep its place in the stream.
    #[inline(never)]
    pub fn forward(&mut self, to: CoreId, origin: Origin, call: Call, fx: &mut Effects) {
        let size_bytes = call.heap_bytes();
        if size_bytes < CHARGED_BYTES_MIN {
            return fx.push(Effect::Forward { to, message: Box::new(Message::Call(origin, call)) });
        }
        let memory = &self.context.memory;
        let session =
            self.sessions.get(&origin.connection).filter(|_| origin.core == self.context.core());
        let budget = match session {
            Some(session) => session.meter.calls(origin.group, memory),
            None => memory.unchecked_calls(origin.group),
        };
        let may_refuse =
            session.is_some() && SMALL_CALL_BYTES_MAX < size_bytes && call.has_response();
        if may_refuse && !budget.fits(size_bytes) {
            let refusal = Outcome::Failed(Unavailable::TooManyRequests);
            self.on_message(&mut Message::response(origin, self.context.raft_term, refusal));
            return fx.step_again();
        }
        let charged = Box::new((origin, call, budget.charge(size_bytes)));
        fx.push(Effect::Forward { to, message: Box::new(Message::ChargedCall(charged)) });
    }
}
