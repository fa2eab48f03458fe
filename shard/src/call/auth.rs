//! Types for authentication: a client's credentials, and the requests and responses about users and
//! roles. The code that serves client connections exchanges them with the replica (this member's
//! Raft node and store).
//!
//! Invariants:
//! - `Debug` output never contains a password, a password hash or a token.

use std::sync::Arc;

use api::{Access, LoginProof};
use engine::auth::KeyRange;

/// The credentials that a caller presents. The replica verifies them.
#[derive(Clone, PartialEq, Eq)]
pub enum Claim {
    /// The caller presented no credentials.
    Anonymous,
    /// An auth token. It may be long, so all calls of a stream share one copy.
    Token(Arc<[u8]>),
    /// A user that is authenticated already, as by the client's TLS certificate.
    Certified(Arc<str>),
    /// The user that logged in earlier on this connection.
    LoggedIn(Arc<Login>),
    /// Another member, or a status request that needs no credentials.
    Member,
}

impl std::fmt::Debug for Claim {
    /// Omits the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Claim::Anonymous => f.write_str("Anonymous"),
            Claim::Token(_) => f.write_str("Token"),
            Claim::Certified(user) => f.debug_tuple("Certified").field(user).finish(),
            Claim::LoggedIn(login) => login.fmt(f),
            Claim::Member => f.write_str("Member"),
        }
    }
}

impl Claim {
    /// The claim for a request's token. An empty token is anonymous.
    pub fn from_token(token: &[u8]) -> Claim {
        if token.is_empty() { Claim::Anonymous } else { Claim::Token(token.into()) }
    }

    /// Whether the caller presented no credentials.
    pub fn is_anonymous(&self) -> bool {
        matches!(self, Claim::Anonymous)
    }
}

/// A successful login. It stays valid until the user's password changes.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The user name.
    pub name: Arc<str>,
    /// The stored hash that the password matched.
    pub password_hash: String,
}

impl std::fmt::Debug for Login {
    /// Omits the hash.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Login").field(&self.name).finish()
    }
}

/// A call that reads users or roles, or that involves a password.
#[derive(Clone, PartialEq, Eq)]
pub enum AuthCall {
    /// Get whether authentication is on.
    Status,
    /// List all users.
    UserList,
    /// List a user's roles.
    UserGet {
        /// The user name.
        name: String,
    },
    /// List all roles.
    RoleList,
    /// List a role's permissions.
    RoleGet {
        /// The role name.
        role: String,
    },
    /// Exchange a password for a token.
    Authenticate {
        /// The user name.
        name: String,
        /// The password in plain text.
        password: String,
    },
    /// Check a password, so that the connection acts as the user from then on.
    Login {
        /// The user name.
        name: String,
        /// The password in plain text.
        password: String,
        /// The proof of an earlier login, if the client wants one in return.
        proof: Option<Box<LoginProof>>,
    },
    /// Add a user.
    UserAdd {
        /// The user name.
        name: String,
        /// The password in plain text, or `None` for a user without a password.
        password: Option<String>,
    },
    /// Change a user's password.
    UserChangePassword {
        /// The user name.
        name: String,
        /// The new password in plain text.
        password: String,
    },
}

impl std::fmt::Debug for AuthCall {
    /// Omits names and passwords.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = match self {
            AuthCall::Status => "Status",
            AuthCall::UserList => "UserList",
            AuthCall::UserGet { .. } => "UserGet",
            AuthCall::RoleList => "RoleList",
            AuthCall::RoleGet { .. } => "RoleGet",
            AuthCall::Authenticate { .. } => "Authenticate",
            AuthCall::Login { .. } => "Login",
            AuthCall::UserAdd { .. } => "UserAdd",
            AuthCall::UserChangePassword { .. } => "UserChangePassword",
        };
        f.write_str(name)
    }
}

/// The result of an [`AuthCall`]. Each variant has the store's revision.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum AuthResponse {
    Status {
        revision: i64,
        is_enabled: bool,
        auth_revision: u64,
    },
    /// All users, all roles, or one user's roles.
    Names {
        revision: i64,
        names: Vec<String>,
    },
    /// A role's permissions, sorted by key.
    Permissions {
        revision: i64,
        permissions: Vec<(KeyRange, Access)>,
    },
    /// The login succeeded.
    LoggedIn {
        revision: i64,
        login: Arc<Login>,
        proof: Option<Box<LoginProof>>,
    },
}
