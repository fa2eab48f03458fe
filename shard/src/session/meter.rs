//! Charges a connection's memory to the keyspace that it uses.
//!
//! A connection is *proven* once a replica has accepted one of its calls that needs credentials. Until
//! then it pays in the keyspace that it last named, from the anonymous pools if that keyspace has
//! authentication. From then on it pays in the keyspace that last accepted a call.
//!
//! Invariant: naming a keyspace gives no access to the memory of its authenticated clients.
//!
//! Source: docs/design/memory.md.

use api::keyspace::GroupKey;
use api::{Charge, MemoryBudget, Response};
use net::http2::InputPurpose;

use crate::call::{AdminResponse, AuthResponse, Outcome};
use crate::core_memory::CoreMemory;
use crate::memory::{OffHeap, Pool};

/// Small responses are never refused. Connections are closed for them only once all responses take
/// twice their pool, and at least this much.
const OVERDRAWN_OUTPUT_BYTES_MIN: usize = 64 << 20;
/// An idle connection holds less.
pub(super) const SMALL_CONNECTION_BYTES: usize = 64 << 10;

/// The keyspace that pays for a connection, and from which pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Payer {
    keyspace: u16,
    is_anonymous: bool,
}

/// The charges of one connection.
pub(crate) struct Meter {
    pub(super) payer: Payer,
    /// A group of that keyspace.
    pub(super) group: GroupKey,
    is_proven: bool,
    /// The client's certificate names a user, which every keyspace accepts as authenticated.
    pub(super) is_certified: bool,
    /// What the connection holds without having reserved it.
    pub(super) state: Charge,
    /// Its reservations for input.
    pub(super) input: Charge,
    /// The part of them that is not allocated.
    pub(super) window: Charge,
    /// Its encoded output.
    pub(super) output: Charge,
    /// The part of `output` that the kernel holds.
    pub(super) socket_output: Charge,
    /// The part of `state` that the kernel holds.
    pub(super) socket_input: Charge,
}

/// A pool in which a payer holds so much that some of its connections must close.
pub(super) struct Overdraft {
    pub pool: Pool,
    /// The fraction of its memory in that pool that the payer must give up.
    pub excess: f64,
    /// Connections that hold less stay open.
    pub spared_bytes: usize,
}

impl Meter {
    pub fn new(memory: &CoreMemory) -> Meter {
        let group = GroupKey::OWN;
        let payer = Payer { keyspace: 0, is_anonymous: memory.is_protected(group) };
        let (state, input, window, output, socket_output, socket_input) = Default::default();
        let mut meter = Meter {
            payer,
            group,
            is_proven: false,
            is_certified: false,
            state,
            input,
            window,
            output,
            socket_output,
            socket_input,
        };
        meter.move_charges(memory);
        meter
    }

    #[inline]
    pub fn is_proven(&self) -> bool {
        self.is_proven
    }

    /// Whether it has named a keyspace with authentication, and has no credentials that were accepted.
    #[inline]
    pub fn is_anonymous(&self) -> bool {
        self.payer.is_anonymous
    }

    /// Whether `group` has authentication, and the connection pays in another keyspace.
    #[inline]
    pub fn is_stranger_to(&self, group: GroupKey, memory: &CoreMemory) -> bool {
        memory.is_protected(group) && self.payer.keyspace != memory.keyspace_of(group)
    }

    /// A request of the connection is for `group`.
    #[inline]
    pub fn on_named(&mut self, group: GroupKey, memory: &CoreMemory) {
        if !self.is_proven {
            self.pay_in(group, memory.is_protected(group) && !self.is_certified, memory);
        }
    }

    /// `group` has accepted the connection's credentials.
    #[inline]
    pub fn on_proven(&mut self, group: GroupKey, memory: &CoreMemory) {
        if !self.is_proven || self.group != group {
            self.is_proven = true;
            self.pay_in(group, false, memory);
        }
    }

    /// `group` has responded to the connection.
    #[inline]
    pub fn on_outcome(&mut self, group: GroupKey, outcome: &Outcome, memory: &CoreMemory) {
        match outcome {
            Outcome::Refused(_)
            | Outcome::Failed(_)
            | Outcome::Applied(Response::Rejected { .. })
            // Probes get these without credentials.
            | Outcome::Auth(AuthResponse::Status { .. })
            | Outcome::Health(_)
            | Outcome::Status(_)
            | Outcome::Admin(AdminResponse::Members(_)) => self.on_named(group, memory),
            _ => self.on_proven(group, memory),
        }
    }

    #[inline(never)]
    fn pay_in(&mut self, group: GroupKey, is_anonymous: bool, memory: &CoreMemory) {
        let payer = Payer { keyspace: memory.keyspace_of(group), is_anonymous };
        self.group = group;
        if std::mem::replace(&mut self.payer, payer) != payer {
            self.move_charges(memory);
        }
    }

    /// Moves the charges to the payer's accounts on this core.
    pub fn move_charges(&mut self, memory: &CoreMemory) {
        let pools = match self.payer.is_anonymous {
            true => [Pool::AnonymousConnections, Pool::AnonymousInput, Pool::AnonymousConnections],
            false => [Pool::Connections, Pool::Input, Pool::Responses],
        };
        for (charge, pool) in
            [&mut self.state, &mut self.input, &mut self.output].into_iter().zip(pools)
        {
            charge.move_to(&memory.of(self.group)[pool]);
        }
        let OffHeap { windows, responses, connections } = &memory.shared.pools.off_heap;
        self.window.move_to(windows);
        self.socket_input.move_to(connections);
        self.socket_output.move_to(if self.payer.is_anonymous { connections } else { responses });
    }

    /// Whether the connection counts as an authenticated client of the keyspace of `group`.
    pub fn is_client_of(&self, group: GroupKey, memory: &CoreMemory) -> bool {
        self.payer == Payer { keyspace: memory.keyspace_of(group), is_anonymous: false }
    }

    /// Reserves memory for an HTTP/2 connection. Windows and streams leave half of it for messages.
    pub fn reserve(&mut self, size_bytes: usize, purpose: InputPurpose) -> bool {
        let budget = self.input.budget();
        let is_allowed = match purpose {
            InputPurpose::Message => true,
            InputPurpose::Window if self.payer.is_anonymous => false,
            InputPurpose::Window => budget.used_bytes() + size_bytes <= budget.limit_bytes() / 3,
            InputPurpose::Stream => budget.used_bytes() + size_bytes <= budget.limit_bytes() / 2,
        };
        is_allowed && self.input.try_resize(self.input.size_bytes() + size_bytes)
    }

    pub fn release(&mut self, size_bytes: usize) {
        let left_bytes = self.input.size_bytes().checked_sub(size_bytes);
        self.input.resize(left_bytes.expect("only what was reserved is released"));
    }

    /// Whether some connections of the payer must close. While the member is over its budget, the pools
    /// hold only half as much before that.
    #[inline(never)]
    pub(super) fn overdrawn(&self) -> Option<Overdraft> {
        let (state, output) = (self.state.budget(), self.output.budget());
        let overdraft = |pool, budget: &MemoryBudget, divisor, spared_bytes| {
            let excess = 1.0 - (budget.limit_bytes() / divisor) as f64 / budget.used_bytes() as f64;
            Some(Overdraft { pool, excess, spared_bytes })
        };
        let is_anonymous = self.payer.is_anonymous;
        let pool = if is_anonymous { Pool::AnonymousConnections } else { Pool::Connections };
        if state.ceiling_bytes() < state.used_bytes() {
            return overdraft(pool, state, 1, 0);
        }
        if SMALL_CONNECTION_BYTES <= self.held_bytes(pool)
            && state.ceiling_bytes() / 2 < state.used_bytes()
            && state.is_over_budget()
        {
            return overdraft(pool, state, 2, SMALL_CONNECTION_BYTES);
        }
        let is_overdrawn = output.ceiling_bytes() < output.used_bytes()
            && OVERDRAWN_OUTPUT_BYTES_MIN < output.pool_used_bytes()
            && (output.is_overdrawn() || output.is_over_budget());
        if is_overdrawn { overdraft(Pool::Responses, output, 1, 0) } else { None }
    }

    /// What the connection holds in a pool that [`Meter::overdrawn`] has named.
    pub(super) fn held_bytes(&self, pool: Pool) -> usize {
        match pool {
            Pool::Responses => self.output.size_bytes(),
            Pool::Connections => self.state.size_bytes(),
            _ => self.state.size_bytes() + self.output.size_bytes(),
        }
    }
}
