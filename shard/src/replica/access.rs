//! Decides whether a caller may make a request, according to the users and roles in this member's
//! store.
//!
//! A read is authorized when it executes, against the same state that it reads. A write is
//! authorized when its log entry is applied. The entry names the caller, so that every member
//! reaches the same decision.
//!
//! Invariant: requests that come from a cluster member rather than a client need no permission.
//! This includes the member's own internal requests.

use api::{Access, AlarmType, Caller, Command, Reject, TxnRequest};
use bytes::{Bytes, BytesMut};
use engine::auth::{Auth, Interval};
use engine::command;
use engine::engine::Engine;
use engine::page::map::PageError;

use super::state::context::Context;
use super::state::identity::Identity;
use crate::call::{AdminRead, AuthCall, Call, Credentials, InsightCall, KeyspaceCall};

/// The most pages that one attempt to authorize the list of leases requests.
const LEASE_PAGES_REQUESTED_MAX: usize = 256;

/// The alarm with which a standby fences its source. An alarm for real corruption names a member.
const FENCE: (u64, AlarmType) = (0, AlarmType::Corrupt);

/// Adds the caller's name to an encoded command, if authentication is on. A caller that is no user is
/// refused.
#[inline]
pub(crate) fn with_caller(
    cx: &Context,
    command: BytesMut,
    identity: &Identity,
) -> Result<BytesMut, Reject> {
    if !is_restricted(cx, identity) {
        return Ok(command);
    }
    let caller = identity.caller().ok_or(Reject::UserEmpty)?;
    if is_stranger(cx, identity) {
        // These are the texts that the entry would get. In the log, it could raise NOSPACE or take a lease.
        return Err(match command::decode(&command) {
            Ok((_, Command::Compact { .. } | Command::Auth(_) | Command::Alarm { .. })) => {
                Reject::UserNotFound
            }
            _ => Reject::PermissionDenied,
        });
    }
    let mut bytes = Vec::with_capacity(command.len() + caller.name.len() + 16);
    command::encode_with_caller(&caller, &command, &mut bytes);
    Ok(Bytes::from(bytes).into())
}

/// Whether the current rules apply to the caller.
#[inline]
fn is_restricted(cx: &Context, identity: &Identity) -> bool {
    cx.rules().is_enabled() && *identity != Identity::Member
}

/// Whether the caller has a name, as from a certificate, but is no user.
pub(crate) fn is_stranger(cx: &Context, identity: &Identity) -> bool {
    identity.user().is_some_and(|name| !cx.rules().users().contains_key(&**name))
}

/// Whether [`authorize`] refuses any call in the store's current state.
pub(crate) fn may_refuse(cx: &Context) -> bool {
    cx.rules().is_enabled()
        || cx.engine.is_importing()
        || cx.engine.is_standby()
        || cx.engine.alarms().contains(&FENCE)
}

/// Checks a call against the current rules. Checking a lease reads its keys, and so may fail on a
/// page that is corrupt or not in memory. It never waits for the disk.
pub(crate) fn authorize(
    cx: &Context,
    identity: &Identity,
    call: &Call,
) -> Result<Result<(), Reject>, PageError> {
    if cx.engine.is_importing() && needs_contents(call) {
        return Ok(Err(Reject::Restoring));
    }
    if cx.engine.is_standby()
        && let Some(reject) = standby_reject(&cx.engine, identity, call)
    {
        return Ok(Err(reject));
    }
    if matches!(call, Call::LeaseKeepAlive { .. }) && cx.engine.alarms().contains(&FENCE) {
        return Ok(Err(Reject::Corrupt));
    }
    if !is_restricted(cx, identity) || call.properties().credentials != Credentials::Required {
        return Ok(Ok(()));
    }
    let (auth, engine, caller) = (cx.rules(), &cx.engine, identity.caller());
    let (caller, pager) = (caller.as_ref(), engine.store().pager());
    let check_lease =
        |wanted, id| pager.without_blocking(|| engine.check_lease(caller, wanted, id));
    Ok(match call {
        Call::Range(range) => {
            let request = range.request();
            auth.check_range(caller, Access::Read, (request.key, request.range_end))
        }
        Call::ReadTxn { command, .. } => auth.check_txn(caller, &txn_of(command)),
        Call::WatchCreate(watch) => {
            auth.check_range(caller, Access::Read, (&watch.key, &watch.range_end))
        }
        Call::LeaseKeepAlive { .. } if is_stranger(cx, identity) => Err(Reject::PermissionDenied),
        Call::LeaseKeepAlive { id } => check_lease(Access::Write, *id)?,
        Call::LeaseTimeToLive { id, keys: true } => check_lease(Access::Read, *id)?,
        Call::Auth(call) => authorize_auth_call(auth, caller, call),
        Call::Keyspace(KeyspaceCall::Summary) => auth.check_authenticated(caller),
        Call::Hash
        | Call::HashKv { .. }
        | Call::Backup { .. }
        | Call::Cut(_)
        | Call::MemberChange(_)
        | Call::MoveLeader { .. }
        | Call::ClusterUpgrade
        | Call::Keyspace(_)
        | Call::Standby(_)
        | Call::Defragment
        | Call::Downgrade(_) => auth.check_root(caller),
        Call::Propose { .. }
        | Call::LeaseTimeToLive { keys: false, .. }
        // Its slices check each lease.
        | Call::Admin(AdminRead::Leases(_))
        | Call::Status
        // Its response is limited to what the caller may read.
        | Call::Insight(_)
        | Call::Admin(AdminRead::Alarms(_) | AdminRead::Members { .. }) => auth.check_authenticated(caller),
        Call::Claimed(_, call) => return authorize(cx, identity, call),
        Call::Observed(_) => unreachable!("the observer has unwrapped the call"),
        Call::Health { .. }
        // No check here: the next chunk of a streamed range is authorized as the user who is recorded in its
        // cursor.
        | Call::NextChunk(_)
        | Call::WatchCancel { .. }
        | Call::WatchProgress(_)
        | Call::WatchCredit { .. }
        | Call::WatchStreamClosed
        | Call::Withdraw
        | Call::Abandon
        | Call::AbandonAll => Ok(()),
    })
}

/// Whether a call must wait for the end of a restore. Logins and the calls about the group's health
/// need not. Writes are refused when they are applied.
#[cold]
fn needs_contents(call: &Call) -> bool {
    match call {
        Call::Claimed(_, call) => needs_contents(call),
        Call::Status | Call::Admin(AdminRead::Alarms(_) | AdminRead::Members { .. }) => false,
        Call::MoveLeader { .. } | Call::Propose { .. } => false,
        Call::Keyspace(KeyspaceCall::Group(_)) => false,
        Call::Keyspace(KeyspaceCall::Summary | KeyspaceCall::Survey | KeyspaceCall::Disarm(_)) => {
            false
        }
        Call::Insight(call) => matches!(**call, InsightCall::Usage { .. }),
        call => call.properties().credentials == Credentials::Required,
    }
}

/// Why a standby does not serve a call. Writes are refused when they are applied.
#[cold]
#[inline(never)]
fn standby_reject(engine: &Engine, identity: &Identity, call: &Call) -> Option<Reject> {
    let has_base = engine.standby().is_some_and(|standby| standby.has_base);
    match call {
        Call::LeaseKeepAlive { .. } => Some(Reject::Standby),
        // There are no users to check the caller yet.
        Call::MemberChange(_) if !has_base => Some(Reject::StandbyLoading),
        Call::Standby(_) => None,
        _ if has_base || *identity == Identity::Member => None,
        _ => needs_contents(call).then_some(Reject::StandbyLoading),
    }
}

/// Checks that the caller may read a key or a range of keys.
#[cold]
pub(crate) fn authorize_range(
    cx: &Context,
    identity: &Identity,
    range: (&[u8], &[u8]),
) -> Result<(), Reject> {
    let check = || cx.rules().check_range(identity.caller().as_ref(), Access::Read, range);
    if is_restricted(cx, identity) { check() } else { Ok(()) }
}

/// The keys that the caller may read.
pub(crate) fn readable(cx: &Context, identity: &Identity) -> Result<Vec<Interval>, Reject> {
    match is_restricted(cx, identity) {
        true => cx.rules().readable(identity.caller().as_ref()),
        false => Ok(vec![Interval::default()]),
    }
}

/// Whether the caller may do everything.
pub(crate) fn is_root(cx: &Context, identity: &Identity) -> bool {
    !is_restricted(cx, identity) || cx.rules().check_root(identity.caller().as_ref()).is_ok()
}

/// Checks that the caller may run an encoded read-only transaction.
#[cold]
pub(crate) fn authorize_txn(
    cx: &Context,
    identity: &Identity,
    command: &[u8],
) -> Result<(), Reject> {
    let check = || cx.rules().check_txn(identity.caller().as_ref(), &txn_of(command));
    if is_restricted(cx, identity) { check() } else { Ok(()) }
}

/// Checks that the caller may read the keys of these leases. The check goes on after a missing page,
/// so that the next attempt finds many more.
pub(crate) fn authorize_leases(
    cx: &Context,
    identity: &Identity,
    ids: impl Iterator<Item = i64>,
) -> Result<Result<(), Reject>, PageError> {
    let (engine, caller, mut errors) = (&cx.engine, identity.caller(), Vec::<PageError>::new());
    for id in ids {
        let check = || engine.check_lease(caller.as_ref(), Access::Read, id);
        match engine.store().pager().without_blocking(check) {
            Ok(Ok(())) => {}
            Ok(refused) => return Ok(refused),
            Err(_) if LEASE_PAGES_REQUESTED_MAX <= errors.len() => break,
            Err(error) if errors.last() == Some(&error) => {}
            Err(error) => errors.push(error),
        }
    }
    errors.first().map_or(Ok(Ok(())), |error| Err(*error))
}

/// A user may read its own record and its own roles. Everything else needs root.
fn authorize_auth_call(
    auth: &Auth,
    caller: Option<&Caller<'_>>,
    call: &AuthCall,
) -> Result<(), Reject> {
    let user = caller.and_then(|caller| auth.users().get(caller.name));
    match call {
        AuthCall::Status | AuthCall::Authenticate { .. } | AuthCall::Login { .. } => Ok(()),
        AuthCall::UserGet { name } if caller.is_some_and(|caller| caller.name == name) => {
            auth.check_authenticated(caller)
        }
        AuthCall::RoleGet { role } if user.is_some_and(|user| user.roles.contains(role)) => Ok(()),
        AuthCall::UserGet { .. }
        | AuthCall::RoleGet { .. }
        | AuthCall::UserList
        | AuthCall::RoleList
        | AuthCall::UserAdd { .. }
        | AuthCall::UserChangePassword { .. } => auth.check_root(caller),
    }
}

/// Whether authentication is on and `password_hash` is still the user's.
pub(crate) fn is_current_password(auth: &Auth, name: &str, password_hash: &str) -> bool {
    let user = auth.users().get(name);
    auth.is_enabled() && user.is_some_and(|user| user.password_hash == password_hash)
}

/// Decodes the command of a `Call::ReadTxn`.
pub(crate) fn txn_of(bytes: &[u8]) -> TxnRequest<'_> {
    match command::decode(bytes) {
        Ok((_, Command::Txn(txn))) => txn,
        _ => unreachable!("a session of this member encoded the transaction"),
    }
}
