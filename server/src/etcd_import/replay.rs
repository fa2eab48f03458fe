//! Applies the requests in etcd's log that its database lacks to the new store.
//!
//! Invariants:
//! - A request has the effect that it has in etcd. One that etcd rejects, for example for its
//!   user's permissions, changes nothing.
//! - An entry that cannot change the data is not applied, so it leaves no trace in the pages.
//! - A request that this module does not know is an error. It is never skipped.
//!
//! Source: etcd's server/etcdserver/apply and `api/etcdserverpb/raft_internal.proto`.

use api::{
    Access, AlarmAction, AlarmType, AuthChange, Caller, Command, RequestOp, RevokeCause, TxnRequest,
};
use base64::Engine;
use engine::auth::ROOT;
use engine::limits::PUT_KEY_SIZE_BYTES_MAX;
use engine::page::limits::VALUE_SIZE_BYTES_MAX;
use net::etcd::proto::etcdserverpb as pb;
use net::etcd::protobuf::reader::{Fields, Value};
use net::etcd::{check, decode};
use prost::Message;

use crate::backup::SnapshotError;
use crate::backup::new_store::NewStore;

/// Why an entry cannot be applied.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplayError {
    #[error("it is corrupt or too large")]
    Invalid,
    #[error("it holds a request of the unknown type {0}")]
    Unknown(u32),
    #[error(transparent)]
    Store(#[from] SnapshotError),
}

/// The sender of a request.
#[derive(Message)]
struct Header {
    #[prost(string, tag = "2")]
    user: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

/// Applies the entry `data`. `password_cost` is for the passwords that etcd 3.4 logs unhashed.
pub(super) fn apply(
    store: &mut NewStore,
    data: &[u8],
    password_cost: u32,
) -> Result<(), ReplayError> {
    let (mut header, mut request) = (Header::default(), None);
    let mut fields = Fields::new(data);
    while let Some((number, value)) = valid(fields.next_field())? {
        match (number, value) {
            // The entry is for the v2 store, and its other fields mean something else.
            (2, _) => return Ok(()),
            (100, Value::Length(bytes)) => header = parse(bytes)?,
            (_, Value::Length(bytes)) => request = Some((number, bytes)),
            _ => {}
        }
    }
    let Some((kind, body)) = request else { return Ok(()) };
    let auth = store.engine.auth();
    // etcd refuses access to keys with a token from before any change to users and roles.
    let is_stale = auth.is_enabled() && header.auth_revision < auth.revision();
    let user = header.user.as_str();
    let command = match kind {
        4 => Command::Put(valid(decode::decode_put(body))?),
        5 => Command::DeleteRange(valid(decode::decode_delete_range(body))?),
        6 => Command::Txn(valid(decode::decode_txn(body, TXN_OPS_MAX))?),
        7 => {
            let revision = parse::<pb::CompactionRequest>(body)?.revision;
            return Ok(apply_as(store, ROOT, Command::Compact { revision })?);
        }
        8 => {
            let pb::LeaseGrantRequest { id, ttl } = parse(body)?;
            let ttl_s = ttl.max(LEASE_TTL_S_MIN);
            return Ok(apply_as(store, ROOT, Command::LeaseGrant { id, ttl_s })?);
        }
        9 => {
            let id = valid(decode::decode_lease_revoke(body))?;
            let is_root = auth.users().get(user).is_some_and(|it| it.roles.contains(ROOT));
            // A name that no user has can revoke only a lease without keys.
            let user = if user.is_empty() || is_stale && !is_root { NO_USER } else { user };
            let revoke = Command::LeaseRevoke { id, cause: RevokeCause::Client };
            return Ok(apply_as(store, user, revoke)?);
        }
        10 => {
            let pb::AlarmRequest { action, member_id, alarm } = parse(body)?;
            let action = match action {
                1 => AlarmAction::Activate,
                2 => AlarmAction::Deactivate,
                _ => return Ok(()),
            };
            let Some(alarm) = alarm_type(alarm) else { return Ok(()) };
            return Ok(apply_as(store, ROOT, Command::Alarm { action, member_id, alarm })?);
        }
        // Reads, logins, lease checkpoints, and the versions and attributes of members.
        3 | 11 | 1012 | 1013 | 1102 | 1106 | 1107 | 1202 | 1300..=1302 | 9900 => return Ok(()),
        _ => return apply_auth(store, user, (kind, body), password_cost),
    };
    check_write(&command)?;
    if !is_stale {
        apply_as(store, user, command)?;
    }
    Ok(())
}

fn apply_auth(
    store: &mut NewStore,
    user: &str,
    (kind, body): (u32, &[u8]),
    password_cost: u32,
) -> Result<(), ReplayError> {
    let mut change = |change: AuthChange<'_>| Ok(apply_as(store, user, Command::Auth(change))?);
    match kind {
        1000 => change(AuthChange::Enable),
        1011 => change(AuthChange::Disable),
        1100 => {
            let add: pb::AuthUserAddRequest = parse(body)?;
            let hash = match add.options {
                Some(options) if options.no_password => String::new(),
                _ => password_hash(&add.password, &add.hashed_password, password_cost)?,
            };
            change(AuthChange::UserAdd { name: &add.name, password_hash: &hash })
        }
        1101 => {
            change(AuthChange::UserDelete { name: &parse::<pb::AuthUserDeleteRequest>(body)?.name })
        }
        1103 => {
            let new: pb::AuthUserChangePasswordRequest = parse(body)?;
            let hash = password_hash(&new.password, &new.hashed_password, password_cost)?;
            change(AuthChange::UserChangePassword { name: &new.name, password_hash: &hash })
        }
        1104 => {
            let pb::AuthUserGrantRoleRequest { user, role } = &parse(body)?;
            change(AuthChange::UserGrantRole { name: user, role })
        }
        1105 => {
            let pb::AuthUserRevokeRoleRequest { name, role } = &parse(body)?;
            change(AuthChange::UserRevokeRole { name, role })
        }
        1200 => change(AuthChange::RoleAdd { role: &parse::<pb::AuthRoleAddRequest>(body)?.name }),
        1201 => {
            change(AuthChange::RoleDelete { role: &parse::<pb::AuthRoleDeleteRequest>(body)?.role })
        }
        1203 => {
            let pb::AuthRoleGrantPermissionRequest { name: role, perm } = &parse(body)?;
            let Some(permission) = perm else { return Ok(()) };
            let access = u8::try_from(permission.perm_type).ok().and_then(Access::from_number);
            let Some(access) = access else { return Ok(()) };
            let (key, range_end) = (&permission.key[..], &permission.range_end[..]);
            change(AuthChange::RoleGrantPermission { role, access, key, range_end })
        }
        1204 => {
            let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = &parse(body)?;
            change(AuthChange::RoleRevokePermission { role, key, range_end })
        }
        _ => Err(ReplayError::Unknown(kind)),
    }
}

/// Applies `command` with the current permissions of `user`, and finishes any compaction. A
/// rejection is not an error.
pub(super) fn apply_as(
    store: &mut NewStore,
    user: &str,
    command: Command<'_>,
) -> Result<(), SnapshotError> {
    let auth = store.engine.auth();
    let caller = Caller { name: user, revision: auth.revision() };
    match auth.is_enabled() && !user.is_empty() {
        true => store.apply(&Command::AsUser { caller, command: Box::new(command) })?,
        false => store.apply(&command)?,
    };
    store.finish_compaction()
}

/// Converts etcd's number of an alarm.
pub(super) fn alarm_type(number: i32) -> Option<AlarmType> {
    [AlarmType::NoSpace, AlarmType::Corrupt].into_iter().find(|alarm| *alarm as i32 == number)
}

/// Makes the checks that precede a proposal, on which the store relies.
fn check_write(command: &Command<'_>) -> Result<(), ReplayError> {
    fn fits(key: &[u8], value: &[u8]) -> bool {
        key.len() <= PUT_KEY_SIZE_BYTES_MAX && value.len() <= VALUE_SIZE_BYTES_MAX
    }
    fn all_fit(txn: &TxnRequest<'_>) -> bool {
        txn.success.iter().chain(&txn.failure).all(|op| match op {
            RequestOp::Put(put) => fits(put.key, put.value),
            RequestOp::Txn(nested) => all_fit(nested),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => true,
        })
    }
    let is_valid = match command {
        Command::Put(put) => check::check_put(put).is_ok() && fits(put.key, put.value),
        Command::DeleteRange(delete) => check::check_delete(delete).is_ok(),
        Command::Txn(txn) => check::check_txn(txn, TXN_OPS_MAX).is_ok() && all_fit(txn),
        _ => true,
    };
    if is_valid { Ok(()) } else { Err(ReplayError::Invalid) }
}

fn password_hash(password: &str, encoded_hash: &str, cost: u32) -> Result<String, ReplayError> {
    if encoded_hash.is_empty() && !password.is_empty() {
        return valid(bcrypt::hash(password, cost));
    }
    valid(String::from_utf8(valid(base64::prelude::BASE64_STANDARD.decode(encoded_hash))?))
}

fn parse<M: Message + Default>(bytes: &[u8]) -> Result<M, ReplayError> {
    valid(M::decode(bytes))
}

/// Drops the error's text, which might quote a password or a value.
fn valid<T, E>(result: Result<T, E>) -> Result<T, ReplayError> {
    result.map_err(|_| ReplayError::Invalid)
}

/// etcd has already enforced its own `--max-txn-ops`.
const TXN_OPS_MAX: usize = 1 << 20;
/// etcd's shortest TTL with its default election timeout.
const LEASE_TTL_S_MIN: i64 = 2;
const NO_USER: &str = "\0no user";
