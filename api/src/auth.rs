//! Types for etcd-style authentication: the identity of a caller, and changes to users and roles.

/// The kind of access that a permission grants. The numbers are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Access {
    Read = 0,
    Write = 1,
    ReadWrite = 2,
}

impl Access {
    /// Returns the access kind with this number, if there is one.
    pub fn from_number(number: u8) -> Option<Access> {
        [Access::Read, Access::Write, Access::ReadWrite].get(usize::from(number)).copied()
    }
}

/// The authenticated user behind a command, as identified by the member that received the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller<'a> {
    /// The user's name.
    pub name: &'a str,
    /// The revision of the users and roles against which the user was authenticated.
    pub revision: u64,
}

/// A replicated change to users, roles or tokens, or to whether authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum AuthChange<'a> {
    Enable,
    Disable,
    /// Adds a user. An empty hash means that the user has no password.
    UserAdd {
        name: &'a str,
        password_hash: &'a str,
    },
    UserDelete {
        name: &'a str,
    },
    UserChangePassword {
        name: &'a str,
        password_hash: &'a str,
    },
    UserGrantRole {
        name: &'a str,
        role: &'a str,
    },
    UserRevokeRole {
        name: &'a str,
        role: &'a str,
    },
    RoleAdd {
        role: &'a str,
    },
    RoleDelete {
        role: &'a str,
    },
    RoleGrantPermission {
        role: &'a str,
        access: Access,
        key: &'a [u8],
        range_end: &'a [u8],
    },
    RoleRevokePermission {
        role: &'a str,
        key: &'a [u8],
        range_end: &'a [u8],
    },
    /// Registers a token on every member after the user gave the password that matches this hash.
    Authenticate {
        name: &'a str,
        password_hash: &'a str,
        /// The prefix of the token.
        nonce: &'a str,
    },
    /// Ends a simple token on every member. To know the token is permission enough.
    Logout {
        token: &'a str,
    },
}

/// The secret with which a group makes and checks each [`LoginProof`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct LoginKey(pub [u8; 16]);

/// Shows that a group has compared a user's password with the user's present hash. The default proves nothing.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct LoginProof(pub [u8; 32]);

impl std::fmt::Debug for LoginKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LoginKey")
    }
}

impl std::fmt::Debug for LoginProof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LoginProof")
    }
}
