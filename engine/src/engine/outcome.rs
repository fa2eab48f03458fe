//! What applying a log entry returns: the response for the client, and which parts of the state
//! changed.

use api::{Charge, KeyRange, OverBudget, ProposalId, Response};

use crate::auth::LostAccess;
use crate::lease::LeaseChange;
use crate::mvcc::read::open_txn::OpenTxn;
use crate::mvcc::write::claim::Claimed;

/// The result of applying an entry, or one slice of it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "nearly every entry is done at once")]
pub enum Applied {
    /// The entry is applied and its revision published.
    Done(Outcome),
    /// The entry is long: call [`super::Engine::apply_more`] in the next step. Until it is done,
    /// reads see
    /// the last published revision.
    More,
}

/// The outcome of an applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The ID of the proposal.
    pub proposal: ProposalId,
    /// The response, which is the same on every replica.
    pub response: Response,
    /// Whether the caller's event list received all events of the entry.
    pub events: EventsState,
    /// For an entry with too many events: ranges that contain all changed keys. `None` means that
    /// any key may have changed.
    pub changed_ranges: Option<Vec<KeyRange>>,
    /// For a transaction with long ranges, or a repeated write: the reads that remain. `open_txn_step`
    /// finishes them and returns the full response, which `response` is not. Set only if a response
    /// is wanted.
    pub open: Option<Box<OpenTxn>>,
    /// The charge for the key-values of the response. After an error the entry is applied in full, but
    /// `response` lacks key-values and must not be sent.
    pub memory: Result<Charge, OverBudget>,
    /// The lease that the entry granted or revoked. An extended transaction has its leases in `response`.
    pub lease_change: Option<LeaseChange>,
    /// What else it did, if it has a claim or has ended unused leases.
    pub coordinated: Option<Box<Coordinated>>,
    /// What the entry imported. It has no events and no `lease_change` for that.
    pub imported: Option<Imported>,
    /// What a step of a standby did. It may publish several revisions, and has no events.
    pub followed: Option<Box<Followed>>,
    /// The entry is a stamped write that was not executed, because another copy was or may have been.
    pub is_copy: bool,
    /// Whether the authentication state may have changed.
    pub auth_changed: bool,
    /// Whose access that change may have taken away.
    pub lost_access: Option<Box<LostAccess>>,
    /// For a change of a password: the user, and the auth revision since which the old one was valid.
    pub password_change: Option<Box<(String, u64)>>,
    /// Whether alarms may have changed.
    pub alarms_changed: bool,
    /// Whether the member list may have changed.
    pub members_changed: bool,
    /// Whether the list of keyspaces may have changed, or authentication was turned on or off.
    pub catalog_changed: bool,
}

/// The effects of an entry that its response does not show on every member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coordinated {
    /// The unused leases that it has ended.
    pub ended_leases: Vec<i64>,
    /// What its claim has taken, with the index of the claim's result.
    pub(crate) claim: Option<(usize, Claimed)>,
}

/// How much of a backup the store has after an import batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Imported {
    /// More batches follow.
    Part,
    /// The import is finished.
    All,
}

/// What a step of a standby changed besides keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Followed {
    /// The changes of leases, in order.
    pub leases: Vec<LeaseChange>,
    /// Whether the users and roles were replaced.
    pub has_accounts: bool,
    /// Whether the store has become writable.
    pub is_promotion: bool,
}

/// Whether a caller's list holds all events of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventsState {
    /// The list has all events, or there were none.
    Complete,
    /// The events exceed `ENTRY_EVENTS_SIZE_BYTES_MAX` or come from a range tombstone. The list has
    /// none of them, and watchers must read history.
    TooMany,
}
