//! Holds a request of etcd's API whose keyspace is not in this core's catalog yet. The other requests
//! of its connection go on meanwhile.
//!
//! Invariants:
//! - A request waits for [`KEYSPACE_WAIT_US`], and at most one tick of the sessions longer.
//! - Its messages count as anonymous input of the core's own keyspace.

use api::Charge;
use api::keyspace::GroupKey;
use api::status::{Status, TOO_MANY_REQUESTS};

use super::Context;
use super::directory::{Binding, KEYSPACE_WAIT_US};
use super::route::Route;
use crate::memory::Pool;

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
        let charge = context.memory.of(GroupKey::OWN)[Pool::AnonymousInput].charge(0);
        let has_dedicated_port = binding.has_dedicated_port();
        let waiting = Waiting { name, has_dedicated_port, until_us, messages: Vec::new(), charge };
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

    /// Whether [`Destination::review`] may change anything.
    pub fn needs_review(&self, context: &Context) -> bool {
        self.route().is_none_or(|route| context.directory.is_dropped(route))
    }

    /// Looks at the catalog and the time. If the keyspace has appeared, returns the messages that
    /// waited for it. An error ends the request.
    pub fn review(&mut self, context: &Context) -> Result<Option<Vec<Vec<u8>>>, Status> {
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
                let messages = std::mem::take(&mut waiting.messages);
                *self = Destination::Known(route);
                Ok(Some(messages))
            }
            None if context.now_us < waiting.until_us => Ok(None),
            None => Err(context.missing_keyspace(waiting.has_dedicated_port)),
        }
    }
}

/// The name that a request waits for, and its messages so far.
pub(crate) struct Waiting {
    name: Box<[u8]>,
    has_dedicated_port: bool,
    until_us: u64,
    messages: Vec<Vec<u8>>,
    charge: Charge,
}

impl Waiting {
    #[cold]
    pub fn hold(&mut self, message: &[u8]) -> Result<(), Status> {
        if !self
            .charge
            .try_resize(self.charge.size_bytes() + message.len() + MESSAGE_OVERHEAD_BYTES)
        {
            return Err(TOO_MANY_REQUESTS);
        }
        self.messages.push(message.to_vec());
        Ok(())
    }
}
