//! What fronts and replicas say to each other about callers, users and roles.
//!
//! Invariant: a password or a token is never printed.

use std::sync::Arc;

use api::Access;
use engine::auth::KeyRange;

/// Who somebody says it is.
#[derive(Clone, PartialEq, Eq)]
pub enum Claim {
    /// It did not say.
    Anonymous,
    /// The user of this token, which all calls of a stream share: it may be long.
    Token(Arc<[u8]>),
    /// The user that its certificate names.
    Certified(Arc<str>),
    /// The user whose password it gave, on the same connection.
    LoggedIn(Arc<Login>),
    /// Another member, by the peers' port.
    Member,
}

impl std::fmt::Debug for Claim {
    /// Without the token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Claim::Anonymous => f.write_str("Nobody"),
            Claim::Token(_) => f.write_str("Token"),
            Claim::Certified(user) => f.debug_tuple("Certified").field(user).finish(),
            Claim::LoggedIn(login) => login.fmt(f),
            Claim::Member => f.write_str("Member"),
        }
    }
}

impl Claim {
    /// Of somebody who sent a token; it may be empty.
    pub fn from_token(token: &[u8]) -> Claim {
        if token.is_empty() { Claim::Anonymous } else { Claim::Token(token.into()) }
    }

    /// Whether it is of somebody who did not say.
    pub fn is_anonymous(&self) -> bool {
        matches!(self, Claim::Anonymous)
    }
}

/// A user that gave its password: known by it until it has another one.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The user.
    pub name: Arc<str>,
    /// Of the password that was given.
    pub password_hash: String,
}

impl std::fmt::Debug for Login {
    /// Without the hash.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Login").field(&self.name).finish()
    }
}

/// Questions about users and roles, and what comes with a password.
#[derive(Clone, PartialEq, Eq)]
pub enum AuthCall {
    /// Whether authentication is on.
    Status,
    /// All users.
    UserList,
    /// Roles of a user.
    UserGet {
        /// Which one.
        name: String,
    },
    /// All roles.
    RoleList,
    /// Permissions of a role.
    RoleGet {
        /// Which one.
        role: String,
    },
    /// A token for a password.
    Authenticate {
        /// Of the user.
        name: String,
        /// As typed.
        password: String,
    },
    /// The same, for a connection that speaks for the user from then on.
    Login {
        /// The user.
        name: String,
        /// As typed.
        password: String,
    },
    /// A user more.
    UserAdd {
        /// Its name.
        name: String,
        /// `None` for a user without one.
        password: Option<String>,
    },
    /// Another password for a user.
    UserChangePassword {
        /// Its name.
        name: String,
        /// The new one.
        password: String,
    },
}

impl std::fmt::Debug for AuthCall {
    /// Without passwords.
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

/// What is asked about users and roles; each with the store's revision.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum AuthResponse {
    Status {
        revision: i64,
        is_enabled: bool,
        auth_revision: u64,
    },
    /// Users, roles, or roles of a user.
    Names {
        revision: i64,
        names: Vec<String>,
    },
    /// Of a role, by their keys.
    Permissions {
        revision: i64,
        permissions: Vec<(KeyRange, Access)>,
    },
    /// The password was the user's.
    LoggedIn {
        revision: i64,
        login: Arc<Login>,
    },
}
