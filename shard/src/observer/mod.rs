//! Observes the calls to the replicas of one core, for `corestone ctl top` and the audit log.
//!
//! Only a connection's core knows the client's address, and only the replica knows the user of a
//! token. The connection's core therefore sends samples and audited calls here with their address.
//!
//! Invariants:
//! - Observing changes no call's result.
//! - No value, password or token is kept beyond the call that it belongs to.

mod audit;
mod samples;
pub(crate) mod top;

use std::sync::Arc;

use api::keyspace::GroupKey;
pub(crate) use audit::{AuditTrail, is_audited};
pub(crate) use samples::SampleStore;

pub use crate::audit_line::{AuditKey, AuditLine};
use crate::call::{Call, Claim, InsightCall, ObservedCall, Origin};
use crate::effect::Effects;

/// Finds a group's keyspace, unless it has been dropped, and its shard, if it is sharded.
pub(crate) type NameOfGroup<'a> = &'a dyn Fn(GroupKey) -> (Option<String>, Option<u16>);
/// Finds the user of a token in a group of this core.
pub(crate) type UserOfToken<'a> = &'a dyn Fn(GroupKey, &[u8]) -> Option<Arc<str>>;

#[derive(Debug, Default)]
pub(crate) struct Observer {
    pub samples: SampleStore,
    pub audit: AuditTrail,
}

impl Observer {
    /// Returns the call for the replica.
    #[cold]
    #[inline(never)]
    pub fn on_call(
        &mut self,
        origin: Origin,
        ObservedCall { client, mut call }: ObservedCall,
        (names, users): (NameOfGroup<'_>, UserOfToken<'_>),
        now_us: u64,
        fx: &mut Effects,
    ) -> Call {
        let (claim, inner) = match &mut call {
            Call::Claimed(claim, inner) => (&*claim, &mut **inner),
            call => (&Claim::Anonymous, call),
        };
        if let Call::Insight(insight) = inner
            && let InsightCall::Top(query) = &mut **insight
        {
            query.recent = self.samples.recent();
        } else {
            self.audit.on_call(origin, (client, claim, inner), (names, users), now_us, fx);
        }
        call
    }
}

/// The user that `claim` names in `group`, if it is known.
fn user_of(claim: &Claim, group: GroupKey, users: UserOfToken<'_>) -> Option<Arc<str>> {
    match claim {
        Claim::Token(token) => users(group, token),
        Claim::Certified(user) => Some(Arc::clone(user)),
        Claim::LoggedIn(login) => Some(Arc::clone(&login.name)),
        Claim::Anonymous | Claim::Member => None,
    }
}
