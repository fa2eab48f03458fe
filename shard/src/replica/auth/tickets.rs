//! Keeps the *tickets* of a group: tokens with which the cluster's operator backs it up without an
//! account in it. The default keyspace has authorized each of them.
//!
//! Invariants:
//! - A ticket is never stored or replicated, and permits no change.
//! - Use does not extend its life, so the default keyspace checks its holder again.
//! - The tickets are bounded in number and size.

use std::collections::VecDeque;

use api::Reject;
use api::policy::TICKET_PREFIX;

use crate::call::{AdminRead, AuthCall, Call, Credentials, StandbyCall, Ticket};
use crate::replica::state::identity::Identity;

/// A further ticket ends the oldest, whose holder then asks again.
const TICKETS_MAX: usize = 16;

/// Each ticket with its expiry, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Tickets(VecDeque<(Ticket, u64)>);

/// Whether `token` is meant as a ticket for `call`.
#[inline]
pub(super) fn is_ticket(token: &[u8], call: &Call) -> bool {
    token.starts_with(TICKET_PREFIX.as_bytes())
        && call.properties().credentials != Credentials::Ignored
}

impl Tickets {
    pub fn add(&mut self, ticket: Ticket, expires_us: u64) {
        if self.0.len() == TICKETS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((ticket, expires_us));
    }

    fn find(&self, token: &[u8]) -> Option<&(Ticket, u64)> {
        // The time of a comparison must not show how much of a guess is right.
        let differences = |own: &[u8]| own.iter().zip(token).fold(0, |bits, (a, b)| bits | (a ^ b));
        let mut candidates = self.0.iter().filter(|(it, _)| it.token.len() == token.len());
        candidates.rfind(|(it, _)| differences(it.token.as_bytes()) == 0)
    }

    pub(super) fn holder_of(&self, token: &[u8]) -> Option<&str> {
        self.find(token).map(|(ticket, _)| ticket.holder.as_str())
    }

    /// The holder reads as the member does: without permissions or limits.
    #[cold]
    pub(super) fn admit(&self, token: &[u8], call: &Call, now_us: u64) -> Result<Identity, Reject> {
        if self.find(token).is_none_or(|(_, expires_us)| *expires_us <= now_us) {
            return Err(Reject::InvalidAuthToken);
        }
        match call {
            Call::Backup { .. }
            | Call::Cut(_)
            | Call::Range(_)
            | Call::WatchCreate(_)
            | Call::Admin(AdminRead::Leases(_))
            | Call::LeaseTimeToLive { .. }
            | Call::HashKv { .. }
            | Call::Status
            | Call::Auth(AuthCall::Status) => Ok(Identity::Member),
            Call::Standby(call)
                if matches!(**call, StandbyCall::History | StandbyCall::Status(_)) =>
            {
                Ok(Identity::Member)
            }
            _ => Err(Reject::PermissionDenied),
        }
    }
}
