//! Decodes a gRPC request message and decides what to do with it: pass it to the replica (this
//! member's Raft node and store), respond at once, or start the state machine of a Lock or Election
//! RPC.
//!
//! Invariants:
//! - `decode_action` matches exhaustively on the gRPC method. Adding a method without decoding its
//!   request is a compile error.

use api::status;
use api::status::Status;
use net::etcd::convert::AlarmRequest;
use net::etcd::decode::{self, WatchRequest};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{CutRequest, JoinRequest};
use net::etcd::proto::etcdserverpb::downgrade_request::DowngradeAction;
use net::etcd::proto::etcdserverpb::{self};
use net::etcd::proto::health;
use net::etcd::{check, encode};

use super::auth::{self, AuthMethod};
use crate::call::{
    AdminRead, AuthCall, Call, InsightCall, KeyspaceCall, LeaseQuery, MemberChange, OwnedRange,
    ProgressRequest, StandbyCall, Unavailable, WatchCreate,
};
use crate::ids::ConnectionId;
use crate::session::call_record::CallRecord;
use crate::session::concurrency::{Goal, Recipe};
use crate::session::route::Route;
use crate::session::{Context, admission, coordination};

/// What to do with a request message.
pub(crate) enum Action {
    /// Send this call to the replica.
    Call(Call),
    /// Send this message and end the RPC.
    Respond(Vec<u8>),
    /// Send this message and keep the stream open.
    SendAndKeepOpen(Vec<u8>),
    /// Run this lock or election recipe.
    Recipe(Box<Recipe>),
    /// Ignore the request.
    Nothing,
}

/// Decodes a request of the record's method, and records what it is about.
pub(crate) fn action_of(
    route: Route,
    body: &[u8],
    record: &mut CallRecord,
    context: &mut Context,
) -> Result<Action, Status> {
    record.request_bytes = body.len();
    let action = decode_action(route, body, record, context);
    // On a learner, "not supported" takes precedence over the request's own errors.
    let is_for_learners = match &action {
        Ok(Action::Call(call)) => call.is_served_by_learners(),
        Ok(_) => false,
        Err(_) => matches!(record.method, Method::Range | Method::List),
    };
    if context.is_learner && !is_for_learners {
        return Err(status::NOT_SUPPORTED_FOR_LEARNER);
    }
    action
}

/// The fast path for a put, which queues the call without building an [`Action`]. The caller must
/// be anonymous, and this member must not be a learner.
pub(crate) fn call_put(
    route: Route,
    request_id: (ConnectionId, u64),
    body: &[u8],
    record: &mut CallRecord,
    context: &mut Context,
) -> Result<(), Status> {
    assert!(!context.is_learner);
    let request = decode::decode_put(body)?;
    record.request_bytes = body.len();
    record.on_put(&request);
    if let Err(status) = check_size(body, context) {
        // An invalid put is reported as invalid, even if it is also too large.
        return Err(check::check_put(&request).err().unwrap_or(status));
    }
    admission::send_put(context, route, request_id, &request, None)
}

/// Applies etcd's request size limit to the protobuf message.
fn check_size(body: &[u8], context: &Context) -> Result<(), Status> {
    check::check_request_size(body.len(), context.config.clients.max_request_bytes)
}

fn decode_action(
    route: Route,
    body: &[u8],
    record: &mut CallRecord,
    context: &mut Context,
) -> Result<Action, Status> {
    let method = record.method;
    let auth_call = |method| auth::call_of(method, body, context);
    let call = match method {
        Method::Range => {
            let request = decode::decode_range(body)?;
            record.on_keys(request.key, request.range_end);
            route.check_key(request.key, request.range_end)?;
            admission::range(&request)?
        }
        Method::RangeStream => {
            let request = decode::decode_range(body)?;
            record.on_keys(request.key, request.range_end);
            check::check_range_stream(&request)?;
            route.check_key(request.key, request.range_end)?;
            Call::Range(OwnedRange::streamed(&request))
        }
        Method::Put => {
            let request = decode::decode_put(body)?;
            record.on_put(&request);
            route.check_key(request.key, b"")?;
            admission::put(context, &request)?
        }
        Method::DeleteRange => {
            let request = decode::decode_delete_range(body)?;
            record.on_keys(request.key, request.range_end);
            route.check_key(request.key, request.range_end)?;
            admission::delete_range(context, route, &request)?
        }
        Method::Txn => {
            let request = decode::decode_txn(body, context.txn_ops_max(route))?;
            record.on_txn(&request);
            route.check_txn(&request)?;
            admission::txn(context, route, request)?
        }
        Method::Add | Method::Append | Method::Claim | Method::PutWithTtl | Method::ExtendedTxn => {
            let request = match method {
                Method::Add => decode::decode_add(body),
                Method::Append => decode::decode_append(body),
                Method::Claim => decode::decode_claim(body),
                Method::PutWithTtl => decode::decode_put_with_ttl(body),
                _ => decode::decode_extended_txn(body, context.txn_ops_max(route)),
            }?;
            record.on_txn(request.placeholders());
            coordination::txn(context, route, request)?
        }
        Method::List => {
            let request = decode::decode_list(body)?;
            record.on_keys(request.prefix, b"");
            coordination::list(&request)?
        }
        Method::Compact => {
            let request = decode::decode_compaction(body)?;
            admission::compact(context, request.revision, request.physical)?
        }
        Method::Watch => return Ok(watch(decode::decode_watch(body)?)),
        Method::LeaseGrant => {
            let request = decode::decode_lease_grant(body)?;
            admission::lease_grant(context, request.id, request.ttl_s)?
        }
        Method::LeaseRevoke => {
            admission::lease_revoke(context, decode::decode_lease_revoke(body)?)?
        }
        Method::LeaseKeepAlive => {
            Call::LeaseKeepAlive { id: decode::decode_lease_keep_alive(body)? }
        }
        Method::LeaseTimeToLive => {
            let request = decode::decode_lease_time_to_live(body)?;
            Call::LeaseTimeToLive { id: request.id, keys: request.keys }
        }
        Method::LeaseLeases => Call::Admin(AdminRead::Leases(LeaseQuery::Ids)),
        Method::MemberList => {
            let request: etcdserverpb::MemberListRequest = decode::decode_message(body)?;
            Call::Admin(AdminRead::Members { serializable: !request.linearizable })
        }
        Method::Alarm => return alarm(body, context),
        Method::Status => Call::Status,
        Method::Hash => Call::Hash,
        Method::HashKv => {
            let request: etcdserverpb::HashKvRequest = decode::decode_message(body)?;
            Call::HashKv { revision: request.revision }
        }
        Method::Defragment => Call::Defragment,
        Method::HealthCheck | Method::HealthWatch => return health(method, body),
        Method::HealthList => return Ok(health_list()),
        Method::MemberAdd => member_add(body)?,
        Method::MemberUpdate => member_update(body)?,
        Method::MemberRemove => {
            let request: etcdserverpb::MemberRemoveRequest = decode::decode_message(body)?;
            Call::MemberChange(MemberChange::Remove { id: request.id })
        }
        Method::MemberPromote => {
            let request: etcdserverpb::MemberPromoteRequest = decode::decode_message(body)?;
            Call::MemberChange(MemberChange::Promote { id: request.id })
        }
        Method::MoveLeader => {
            let request: etcdserverpb::MoveLeaderRequest = decode::decode_message(body)?;
            Call::MoveLeader { target: request.target_id }
        }
        Method::Campaign => return recipe(Goal::Campaign, body),
        Method::Proclaim => return recipe(Goal::Proclaim, body),
        Method::Leader => return recipe(Goal::Leader, body),
        Method::Observe => return recipe(Goal::Observe, body),
        Method::Resign => return recipe(Goal::Resign, body),
        Method::Lock => return recipe(Goal::Lock, body),
        Method::Unlock => return recipe(Goal::Unlock, body),
        Method::Snapshot => {
            let request: etcdserverpb::SnapshotRequest = decode::decode_message(body)?;
            Call::Backup { cut: request.cut }
        }
        Method::Cut => Call::Cut(decode::decode_message::<CutRequest>(body)?.into()),
        Method::AuthEnable => auth_call(AuthMethod::AuthEnable)?,
        Method::AuthDisable => auth_call(AuthMethod::AuthDisable)?,
        Method::AuthStatus => auth_call(AuthMethod::AuthStatus)?,
        Method::Authenticate => auth_call(AuthMethod::Authenticate)?,
        Method::UserAdd => auth_call(AuthMethod::UserAdd)?,
        Method::UserGet => auth_call(AuthMethod::UserGet)?,
        Method::UserList => auth_call(AuthMethod::UserList)?,
        Method::UserDelete => auth_call(AuthMethod::UserDelete)?,
        Method::UserChangePassword => auth_call(AuthMethod::UserChangePassword)?,
        Method::UserGrantRole => auth_call(AuthMethod::UserGrantRole)?,
        Method::UserRevokeRole => auth_call(AuthMethod::UserRevokeRole)?,
        Method::RoleAdd => auth_call(AuthMethod::RoleAdd)?,
        Method::RoleGet => auth_call(AuthMethod::RoleGet)?,
        Method::RoleList => auth_call(AuthMethod::RoleList)?,
        Method::RoleDelete => auth_call(AuthMethod::RoleDelete)?,
        Method::RoleGrantPermission => auth_call(AuthMethod::RoleGrantPermission)?,
        Method::RoleRevokePermission => auth_call(AuthMethod::RoleRevokePermission)?,
        Method::Downgrade => downgrade(body)?,
        Method::Usage => Call::Insight(InsightCall::usage(&decode::decode_message(body)?)?.into()),
        Method::Top => Call::Insight(InsightCall::top(&decode::decode_message(body)?)?.into()),
        Method::Overview => Call::Insight(InsightCall::Overview.into()),
        Method::Logout => super::auth::logout(body, context)?,
        Method::KeyspacesSummary => {
            Call::Keyspace(KeyspaceCall::summary(decode::decode_message(body)?))
        }
        Method::KeyspacesUpdate => {
            Call::Keyspace(KeyspaceCall::update(decode::decode_message(body)?))
        }
        Method::KeyspacesConfigure => {
            Call::Keyspace(KeyspaceCall::configure(decode::decode_message(body)?)?)
        }
        Method::KeyspacesStatus => {
            Call::Keyspace(KeyspaceCall::status(decode::decode_message(body)?)?)
        }
        Method::KeyspacesResetRoot => {
            Call::Keyspace(KeyspaceCall::reset_root(decode::decode_message(body)?)?)
        }
        Method::KeyspacesAccess => {
            Call::Keyspace(KeyspaceCall::access(decode::decode_message(body)?)?)
        }
        Method::KeyspacesUpgrade => {
            Call::Keyspace(KeyspaceCall::upgrade(decode::decode_message(body)?)?)
        }
        Method::KeyspacesJoin => {
            let JoinRequest { peer_urls } = decode::decode_message(body)?;
            Call::MemberChange(MemberChange::Join { peer_urls: check_urls(peer_urls)? })
        }
        Method::KeyspacesDisarm => {
            Call::Keyspace(KeyspaceCall::Disarm(decode::decode_message(body)?))
        }
        Method::StandbyStatus => {
            Call::Standby(Box::new(StandbyCall::Status(decode::decode_message(body)?)))
        }
        Method::StandbyHistory => Call::Standby(Box::new(StandbyCall::History)),
        Method::StandbyLeases => Call::Admin(AdminRead::Leases(LeaseQuery::decode(body)?)),
        Method::StandbyPromote => {
            Call::Standby(Box::new(StandbyCall::Promote(decode::decode_message(body)?)))
        }
    };
    match &call {
        Call::Propose { .. } => check_size(body, context)?,
        Call::Auth(AuthCall::Authenticate { name, .. }) => record.on_login(name),
        _ => {}
    }
    Ok(Action::Call(call))
}

fn watch(request: WatchRequest<'_>) -> Action {
    match request {
        WatchRequest::Missing => Action::Nothing,
        WatchRequest::Cancel { watch_id } => Action::Call(Call::WatchCancel { watch_id }),
        WatchRequest::Progress => Action::Call(Call::WatchProgress(ProgressRequest::IfSynced)),
        WatchRequest::Create(create) => {
            let key = if create.key.is_empty() { vec![0] } else { create.key.to_vec() };
            Action::Call(Call::WatchCreate(WatchCreate {
                key,
                range_end: create.range_end.to_vec(),
                start_revision: create.start_revision,
                watch_id: create.watch_id,
                progress_notify: create.progress_notify,
                no_put: create.filters.no_put,
                no_delete: create.filters.no_delete,
                prev_kv: create.prev_kv,
                fragment: create.fragment,
                shares_events: false,
                lacks_credit: false,
                client: None,
                recipe_key: None,
            }))
        }
    }
}

fn alarm(body: &[u8], context: &mut Context) -> Result<Action, Status> {
    let request: etcdserverpb::AlarmRequest = decode::decode_message(body)?;
    match AlarmRequest::try_from(&request)? {
        AlarmRequest::Show { alarm } => Ok(Action::Call(Call::Admin(AdminRead::Alarms(alarm)))),
        AlarmRequest::Change { action, member_id, alarm } => {
            admission::alarm_change(context, action, member_id, alarm).map(Action::Call)
        }
        AlarmRequest::Nothing => {
            let mut out = Vec::new();
            let header = context.responder(context.raft_term).at(context.revision);
            encode::encode_alarms(&mut out, &header, []);
            Ok(Action::Respond(out))
        }
    }
}

/// Decides the result of a `Downgrade`. No older etcd version could read this store, so every
/// target is refused and there is never a downgrade to cancel.
fn downgrade(body: &[u8]) -> Result<Call, Status> {
    let request: etcdserverpb::DowngradeRequest = decode::decode_message(body)?;
    let action = DowngradeAction::try_from(request.action).map_err(|_| status::UNKNOWN_METHOD)?;
    if action == DowngradeAction::Cancel {
        return Ok(Call::Downgrade(Ok(())));
    }
    let release = request.version.split(['-', '+']).next().unwrap_or_default();
    let parts: Vec<_> = release.split('.').collect();
    let is_version = parts.iter().all(|part| part.parse::<u32>().is_ok());
    Ok(Call::Downgrade(Err(match parts.len() {
        2 | 3 if is_version => Unavailable::BadDowngradeTarget,
        _ => Unavailable::BadDowngradeVersion,
    })))
}

fn recipe(goal: Goal, body: &[u8]) -> Result<Action, Status> {
    Ok(Action::Recipe(Box::new(Recipe::new(goal, body)?)))
}

fn member_add(body: &[u8]) -> Result<Call, Status> {
    let request: etcdserverpb::MemberAddRequest = decode::decode_message(body)?;
    let peer_urls = check_urls(request.peer_urls)?;
    Ok(Call::MemberChange(MemberChange::Add { peer_urls, is_learner: request.is_learner }))
}

fn member_update(body: &[u8]) -> Result<Call, Status> {
    let request: etcdserverpb::MemberUpdateRequest = decode::decode_message(body)?;
    let peer_urls = check_urls(request.peer_urls)?;
    Ok(Call::MemberChange(MemberChange::Update { id: request.id, peer_urls }))
}

/// The maximum total size of a member's peer URLs, which must fit in its stored record.
const PEER_URLS_SIZE_BYTES_MAX: usize = 1 << 20;

/// Validates peer URLs, and returns them sorted and in their canonical form, as etcd does.
pub(crate) fn check_urls(urls: Vec<String>) -> Result<Vec<String>, Status> {
    let canonical = |url: String| net::url::Url::parse(&url).ok().map(|url| url.to_string());
    let urls: Option<Vec<_>> = urls.into_iter().map(canonical).collect();
    let urls = urls.filter(|urls| !urls.is_empty()).ok_or(status::MEMBER_BAD_URLS)?;
    if PEER_URLS_SIZE_BYTES_MAX < urls.iter().map(|url| url.len() + size_of::<u32>()).sum() {
        return Err(status::REQUEST_TOO_LARGE);
    }
    let mut sorted = urls;
    sorted.sort();
    Ok(sorted)
}

fn health_list() -> Action {
    let serving = health::HealthCheckResponse {
        status: health::health_check_response::ServingStatus::Serving as i32,
    };
    let statuses = std::iter::once((String::new(), serving)).collect();
    let mut out = Vec::new();
    encode::encode_message(&mut out, &health::HealthListResponse { statuses });
    Action::Respond(out)
}

/// The standard gRPC health service. Only the empty service name is registered.
fn health(method: Method, body: &[u8]) -> Result<Action, Status> {
    let request: health::HealthCheckRequest = decode::decode_message(body)?;
    if !request.service.is_empty() && method == Method::HealthCheck {
        return Err(status::HEALTH_UNKNOWN_SERVICE);
    }
    let mut out = Vec::new();
    if request.service.is_empty() {
        encode::encode_health_check(&mut out, true);
    } else {
        encode::encode_health_unknown_service(&mut out);
    }
    Ok(if method == Method::HealthCheck {
        Action::Respond(out)
    } else {
        Action::SendAndKeepOpen(out)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_url_has_a_port_or_a_socket_path() {
        let check = |url: &str| check_urls(vec![url.to_string()]);
        for url in ["http://a:1", "https://[::1]:2380", "unix://a:1", "unixs:///run/a"] {
            assert_eq!(check(url), Ok(vec![url.to_string()]));
        }
        for url in ["a:1", "http://a", "unix://", "http://a/b:1", "http://a b:1", "http://a\n:1"] {
            assert_eq!(check(url), Err(status::MEMBER_BAD_URLS), "{url:?}");
        }
    }

    #[test]
    fn a_member_has_no_more_urls_than_its_record_holds() {
        let urls = |count: usize| vec!["http://a:1".to_string(); count];
        let count = PEER_URLS_SIZE_BYTES_MAX / 14;
        assert_eq!(check_urls(urls(count)).map(|urls| urls.len()), Ok(count));
        assert_eq!(check_urls(urls(count + 1)), Err(status::REQUEST_TOO_LARGE));
    }
}
