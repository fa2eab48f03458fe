//! Authentication in etcd's vocabulary: who calls, and changes of users and roles.

/// What a permission is for, with etcd's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Access {
    Read = 0,
    Write = 1,
    ReadWrite = 2,
}

impl Access {
    /// The one with this number.
    pub fn from_number(number: u8) -> Option<Access> {
        [Access::Read, Access::Write, Access::ReadWrite].get(usize::from(number)).copied()
    }
}

/// Who has a command proposed, as the member knew that was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller<'a> {
    /// Of the user.
    pub name: &'a str,
    /// Of the rules by which it was known.
    pub revision: u64,
}

/// A change of users, roles, or of whether they count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum AuthChange<'a> {
    Enable,
    Disable,
    /// An empty hash is that of a user without a password.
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
    /// A user gave the password of this hash: every member is to know the token.
    Authenticate {
        name: &'a str,
        password_hash: &'a str,
        /// How the token begins.
        nonce: &'a str,
    },
}
