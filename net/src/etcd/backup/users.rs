//! Encodes and decodes the three buckets in which an etcd backup stores users, roles and the
//! authentication state.
//!
//! Source: etcd's server/storage/schema/bucket.go.

use engine::auth::Auth;
use prost::Message;

use super::record::AUTH;
use crate::etcd::proto::authpb;

/// Users, by name.
pub const USERS: &str = "authUsers";
/// Roles, by name.
pub const ROLES: &str = "authRoles";
/// Key in [`AUTH`]: 1 if authentication is enabled.
pub const ENABLED: &[u8] = b"authEnabled";
/// Key in [`AUTH`]: the auth revision, which counts changes to users and roles.
pub const REVISION: &[u8] = b"authRevision";

/// Returns the sorted entries of one of the three buckets. Any other bucket has none.
pub fn entries_of(bucket: &str, auth: &Auth) -> Vec<(Vec<u8>, Vec<u8>)> {
    match bucket {
        AUTH => vec![
            (ENABLED.to_vec(), vec![u8::from(auth.is_enabled())]),
            (REVISION.to_vec(), auth.revision().to_be_bytes().to_vec()),
        ],
        ROLES => {
            let roles = auth.roles().iter().map(|(name, permissions)| {
                let permissions = permissions.iter().map(|((key, range_end), access)| {
                    let (key, range_end) = (key.clone().into(), range_end.clone().into());
                    authpb::Permission { perm_type: i32::from(*access as u8), key, range_end }
                });
                let (name, key_permission) = (name.clone().into(), permissions.collect());
                authpb::Role { name, key_permission }
            });
            roles.map(|role| (role.name.to_vec(), role.encode_to_vec())).collect()
        }
        USERS => {
            let users = auth.users().iter().map(|(name, user)| authpb::User {
                name: name.clone().into(),
                password: match api::protection::is_inherited(&user.password_hash) {
                    true => api::policy::INHERITED_HASH.into(),
                    false => user.password_hash.clone().into(),
                },
                roles: user.roles.iter().cloned().collect(),
                options: Some(authpb::UserAddOptions {
                    no_password: user.password_hash.is_empty(),
                }),
            });
            users.map(|user| (user.name.to_vec(), user.encode_to_vec())).collect()
        }
        _ => Vec::new(),
    }
}

/// Decodes a value of [`ROLES`].
///
/// # Errors
/// The value is not an `authpb.Role`.
pub fn decode_role(value: &[u8]) -> Result<authpb::Role, prost::DecodeError> {
    authpb::Role::decode(value)
}

/// Decodes a value of [`USERS`].
///
/// # Errors
/// The value is not an `authpb.User`.
pub fn decode_user(value: &[u8]) -> Result<authpb::User, prost::DecodeError> {
    authpb::User::decode(value)
}
