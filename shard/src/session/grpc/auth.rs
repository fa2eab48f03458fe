//! Serves etcd's Auth service: turns its gRPC requests into internal requests to the replica (this
//! member's Raft node and store), and encodes the responses about users and roles.

use api::status::{Code, Status};
use api::{Access, AuthChange, status};
use engine::limits::AUTH_CHANGE_SIZE_BYTES_MAX;
use net::etcd::check::given_password_hash;
use net::etcd::decode;
use net::etcd::encode::{self, Responder};
use net::etcd::proto::{authpb, corestonepb, etcdserverpb};

use crate::call::{AuthCall, AuthResponse, Call};
use crate::session::{Context, admission};

/// An upper bound on what a password hash or a token adds to a command.
const HASH_ALLOWANCE_BYTES: usize = 1 << 10;
/// No simple token is longer.
const TOKEN_BYTES_MAX: usize = 64;

const SIGNED_TOKEN: Status = Status::fixed(
    Code::FailedPrecondition,
    "corestone: a signed token cannot be revoked; it stays valid until it expires",
);

/// The methods of the Auth service.
#[derive(Clone, Copy, Debug)]
pub(super) enum AuthMethod {
    AuthEnable,
    AuthDisable,
    AuthStatus,
    Authenticate,
    UserAdd,
    UserGet,
    UserList,
    UserDelete,
    UserChangePassword,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleGet,
    RoleList,
    RoleDelete,
    RoleGrantPermission,
    RoleRevokePermission,
}

/// Decodes a request of the Auth service.
pub(super) fn call_of(method: AuthMethod, body: &[u8], context: &Context) -> Result<Call, Status> {
    // The command holds the message's names and keys, and possibly a password hash.
    if AUTH_CHANGE_SIZE_BYTES_MAX - HASH_ALLOWANCE_BYTES < body.len() {
        return Err(status::REQUEST_TOO_LARGE);
    }
    // Reads, and operations that need a password hashed or checked first, are calls of their own.
    let call = |call: AuthCall| Ok(Call::Auth(call));
    let propose = |change: AuthChange<'_>| admission::auth_change(context, change);
    match method {
        AuthMethod::AuthStatus => call(AuthCall::Status),
        AuthMethod::UserList => call(AuthCall::UserList),
        AuthMethod::RoleList => call(AuthCall::RoleList),
        AuthMethod::UserGet => {
            let request: etcdserverpb::AuthUserGetRequest = decode::decode_message(body)?;
            call(AuthCall::UserGet { name: request.name })
        }
        AuthMethod::RoleGet => {
            let request: etcdserverpb::AuthRoleGetRequest = decode::decode_message(body)?;
            call(AuthCall::RoleGet { role: request.role })
        }
        AuthMethod::Authenticate => {
            let request: etcdserverpb::AuthenticateRequest = decode::decode_message(body)?;
            call(AuthCall::Authenticate { name: request.name, password: request.password })
        }
        AuthMethod::UserAdd => {
            let request: etcdserverpb::AuthUserAddRequest = decode::decode_message(body)?;
            let has_no_password = request.options.is_some_and(|options| options.no_password);
            // etcd ignores the hash here, so that the empty password logs the user in.
            if !has_no_password
                && let Some(hash) =
                    given_password_hash(&request.password, &request.hashed_password)?
            {
                return propose(AuthChange::UserAdd { name: &request.name, password_hash: &hash });
            }
            call(AuthCall::UserAdd {
                name: request.name,
                password: (!has_no_password).then_some(request.password),
            })
        }
        AuthMethod::UserChangePassword => {
            let request: etcdserverpb::AuthUserChangePasswordRequest =
                decode::decode_message(body)?;
            if let Some(hash) = given_password_hash(&request.password, &request.hashed_password)? {
                let name = &request.name;
                return propose(AuthChange::UserChangePassword { name, password_hash: &hash });
            }
            call(AuthCall::UserChangePassword { name: request.name, password: request.password })
        }
        AuthMethod::AuthEnable => propose(AuthChange::Enable),
        AuthMethod::AuthDisable => propose(AuthChange::Disable),
        AuthMethod::UserDelete => {
            let request: etcdserverpb::AuthUserDeleteRequest = decode::decode_message(body)?;
            propose(AuthChange::UserDelete { name: &request.name })
        }
        AuthMethod::UserGrantRole => {
            let request: etcdserverpb::AuthUserGrantRoleRequest = decode::decode_message(body)?;
            propose(AuthChange::UserGrantRole { name: &request.user, role: &request.role })
        }
        AuthMethod::UserRevokeRole => {
            let request: etcdserverpb::AuthUserRevokeRoleRequest = decode::decode_message(body)?;
            propose(AuthChange::UserRevokeRole { name: &request.name, role: &request.role })
        }
        AuthMethod::RoleAdd => {
            let request: etcdserverpb::AuthRoleAddRequest = decode::decode_message(body)?;
            propose(AuthChange::RoleAdd { role: &request.name })
        }
        AuthMethod::RoleDelete => {
            let request: etcdserverpb::AuthRoleDeleteRequest = decode::decode_message(body)?;
            propose(AuthChange::RoleDelete { role: &request.role })
        }
        AuthMethod::RoleGrantPermission => {
            let request: etcdserverpb::AuthRoleGrantPermissionRequest =
                decode::decode_message(body)?;
            let permission = request.perm.ok_or(status::PERMISSION_NOT_GIVEN)?;
            let access = u8::try_from(permission.perm_type).ok().and_then(Access::from_number);
            let (Some(access), [_, ..]) = (access, &permission.key[..]) else {
                return Err(status::INVALID_AUTH_MANAGEMENT);
            };
            let (key, range_end) = (&permission.key[..], &permission.range_end[..]);
            let role = &request.name;
            propose(AuthChange::RoleGrantPermission { role, access, key, range_end })
        }
        AuthMethod::RoleRevokePermission => {
            let request: etcdserverpb::AuthRoleRevokePermissionRequest =
                decode::decode_message(body)?;
            let (key, range_end) = (&request.key[..], &request.range_end[..]);
            propose(AuthChange::RoleRevokePermission { role: &request.role, key, range_end })
        }
    }
}

/// Decodes a request to end a token.
pub(super) fn logout(body: &[u8], context: &Context) -> Result<Call, Status> {
    let corestonepb::LogoutRequest { token } = decode::decode_message(body)?;
    if context.config.clients.has_signed_tokens {
        return Err(SIGNED_TOKEN);
    }
    if TOKEN_BYTES_MAX < token.len() {
        return Err(status::REQUEST_TOO_LARGE);
    }
    admission::auth_change(context, AuthChange::Logout { token: &token })
}

pub(crate) fn encode(out: &mut Vec<u8>, responder: &Responder, response: &AuthResponse) {
    match response {
        AuthResponse::Status { revision, is_enabled, auth_revision } => {
            let message = etcdserverpb::AuthStatusResponse {
                header: Some(responder.at(*revision).into()),
                enabled: *is_enabled,
                auth_revision: *auth_revision,
            };
            encode::encode_message(out, &message);
        }
        // The responses that list users, roles and a user's roles have the same encoding.
        AuthResponse::Names { revision, names } => {
            let header = Some(responder.at(*revision).into());
            let message = etcdserverpb::AuthRoleListResponse { header, roles: names.clone() };
            encode::encode_message(out, &message);
        }
        AuthResponse::Permissions { revision, permissions } => {
            let perm = permissions.iter().map(|((key, range_end), access)| authpb::Permission {
                perm_type: i32::from(*access as u8),
                key: key.clone().into(),
                range_end: range_end.clone().into(),
            });
            let header = Some(responder.at(*revision).into());
            let message = etcdserverpb::AuthRoleGetResponse { header, perm: perm.collect() };
            encode::encode_message(out, &message);
        }
        AuthResponse::LoggedIn { .. } => {
            unreachable!("only the binary protocol logs in a connection")
        }
    }
}

pub(crate) fn encode_token(out: &mut Vec<u8>, responder: &Responder, revision: i64, token: &str) {
    let header = Some(responder.at(revision).into());
    let message = etcdserverpb::AuthenticateResponse { header, token: token.to_string() };
    encode::encode_message(out, &message);
}
