//! Holds a request of etcd's API whose keyspace is not in this core's catalog yet. The other requests
//! of its connection go on meanwhile.
//!
//! Invariants:
//! - A request waits for [`KEYSPACE_WAIT_US`], and at most one tick of the sessions longer.
//! - Its messages count against the core's input budget until [`Waiting::release`].

use api::status::{Status, TOO_MANY_REQUESTS};

use super::Context;
use super::directory::{Binding, KEYSPACE_WAIT_US};
use super::route::Route;

/// What a message takes besides its bytes. It also bounds the number of empty messages.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// Where a request goes.
pub(crate) enum Destination {
    Known(Route),
    Awaited(Box<Waiting>),
}

impl Destination {
    /// Finds the destination of a request that has `named` a keyspace, or none.
    #[inline]
    pub fn of(
        binding: &Binding,
        named: Option<&[u8]>,
        context: &Context,
    ) -> Result<Destination, Status> {
        match binding.name_for(named) {
            None => Ok(Destination::Known(Route::OWN)),
            Some(name) => Destination::of_name(binding, name, context),
        }
    }

    #[inline(never)]
    fn of_name(binding: &Binding, name: &[u8], context: &Context) -> Result<Destination, Status> {
        if let Some(route) = context.directory.route(binding, Some(name))? {
            return Ok(Destination::Known(route));
        }
        let (name, until_us) = (name.into(), context.now_us + KEYSPACE_WAIT_US);
        let waiting = Waiting { name, until_us, messages: Vec::new(), reserved_bytes: 0 };
        Ok(Destination::Awaited(Box::new(waiting)))
    }

    /// The route, which a request must know before it makes a call.
    #[inline]
    pub fn route(&self) -> Option<Route> {
        match self {
            Destination::Known(route) => Some(*route),
            Destination::Awaited(_) => None,
        }
    }

    /// The part of the input budget that the request holds.
    pub fn reserved_bytes(&self) -> usize {
        match self {
            Destination::Known(_) => 0,
            Destination::Awaited(waiting) => waiting.reserved_bytes,
        }
    }

    /// Whether [`Destination::review`] may change anything.
    pub fn needs_review(&self, context: &Context) -> bool {
        self.route().is_none_or(|route| context.directory.is_dropped(route))
    }

    /// Looks at the catalog and the time. If the keyspace has appeared, returns the messages that
    /// waited for it. An error ends the request.
    pub fn review(&mut self, context: &mut Context) -> Result<Option<Vec<Vec<u8>>>, Status> {
        let waiting = match self {
            Destination::Known(route) if context.directory.is_dropped(*route) => {
                return Err(api::status::KEYSPACE_NOT_FOUND);
            }
            Destination::Known(_) => return Ok(None),
            Destination::Awaited(waiting) => waiting,
        };
        // The port's own rule was applied when the request began to wait.
        match context.directory.route(&Binding::default(), Some(&waiting.name))? {
            Some(route) => {
                let messages = waiting.release(context);
                *self = Destination::Known(route);
                Ok(Some(messages))
            }
            None if context.now_us < waiting.until_us => Ok(None),
            None => Err(context.missing_keyspace()),
        }
    }
}

/// The name that a request waits for, and its messages so far.
pub(crate) struct Waiting {
    name: Box<[u8]>,
    until_us: u64,
    messages: Vec<Vec<u8>>,
    reserved_bytes: usize,
}

impl Waiting {
    #[cold]
    pub fn hold(&mut self, message: &[u8], context: &mut Context) -> Result<(), Status> {
        let size_bytes = message.len() + MESSAGE_OVERHEAD_BYTES;
        if !context.reserve_spare_input(size_bytes) {
            return Err(TOO_MANY_REQUESTS);
        }
        self.reserved_bytes += size_bytes;
        self.messages.push(message.to_vec());
        Ok(())
    }

    /// Takes the messages, and returns their memory to the input budget.
    pub fn release(&mut self, context: &mut Context) -> Vec<Vec<u8>> {
        context.release_input(std::mem::take(&mut self.reserved_bytes));
        std::mem::take(&mut self.messages)
    }
}
