//! A keyspace's *policy*: the limits and rules that the cluster's operator sets for it. The default
//! keyspace stores all policies, so no tenant can change its own.
//!
//! Invariant: a policy decides only which calls a member accepts, never how an entry is applied.
//!
//! Source: `docs/reference/keyspaces.md`.

use std::collections::BTreeMap;

use crate::keyspace::{KeyspaceOptions, SettingsChange};

/// Stands in a keyspace's store for the password that its root has inherited from the cluster. No
/// password matches it. In a store, but not in a backup, a suffix follows that changes with the password.
pub const INHERITED_HASH: &str = "!inherited";
/// The hash of a root that has only a certificate. Unlike an empty one, it can be changed later.
pub const LOCKED_HASH: &str = "!";
/// The name whose limits apply to each user, unless the user has its own.
pub const EACH_USER: &str = "*";
/// The longest name of a user in a policy.
pub const USER_SIZE_BYTES_MAX: usize = 128;
/// What a *ticket* begins with: a token with which the operator reads a keyspace.
pub const TICKET_PREFIX: &str = "operator-";

/// The name of [`Policy::txn_ops_max`] among the limits. Its flag is `--max-` and this name.
pub const TXN_OPS_NAME: &str = "txn-ops";
/// The highest [`Policy::txn_ops_max`].
pub const TXN_OPS_MAX: u32 = 10_000;

/// Something whose use can be limited. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Limit {
    Reads = 0,
    Writes = 1,
    Logins = 2,
    Keys = 3,
    Leases = 4,
    Watches = 5,
    Connections = 6,
}

/// One value for each [`Limit`], at its number.
pub type PerLimit<T> = [T; Limit::ALL.len()];

impl Limit {
    /// All limits, in the order of their numbers.
    pub const ALL: [Limit; 7] = [
        Limit::Reads,
        Limit::Writes,
        Limit::Logins,
        Limit::Keys,
        Limit::Leases,
        Limit::Watches,
        Limit::Connections,
    ];

    /// Its name in requests, logs and metrics. Its flag is `--max-` and this name.
    pub fn name(self) -> &'static str {
        match self {
            Limit::Reads => "reads-per-second",
            Limit::Writes => "writes-per-second",
            Limit::Logins => "logins-per-second",
            Limit::Keys => "keys",
            Limit::Leases => "leases",
            Limit::Watches => "watches",
            Limit::Connections => "connections",
        }
    }
}

/// Limits as they were given. 0 is unset, and a negative value is none, even if [`EACH_USER`] has one.
pub type Limits = PerLimit<i64>;

/// What the operator has set for one keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The limits of all its clients together.
    pub limits: Limits,
    /// The limits of single users. Each has at least one that is set.
    pub users: BTreeMap<String, Limits>,
    /// It refuses writes.
    pub is_read_only: bool,
    /// A call beyond a limit is reported, and served.
    pub only_warns: bool,
    /// It serves no client without authentication.
    pub requires_auth: bool,
    /// The default keyspace's authentication does not reach it. Invariant: not together with `requires_auth`.
    pub is_open: bool,
    /// The administrator that it begins with, instead of the cluster's.
    pub first_root: Option<Root>,
    /// The most operations in each list of a transaction. 0 stands for the members' flag.
    pub txn_ops_max: u32,
}

impl Policy {
    /// Whether a replica must check calls against it.
    pub fn restricts(&self) -> bool {
        let mut limits = self.users.values().chain([&self.limits]).flatten();
        self.is_read_only || self.requires_auth || limits.any(|max| 0 < *max)
    }

    /// The limits in force for a user, or for the whole keyspace.
    pub fn limits_of(&self, user: Option<&str>) -> PerLimit<Option<u64>> {
        let sources = match user {
            Some(user) => [self.users.get(user), self.users.get(EACH_USER)],
            None => [Some(&self.limits), None],
        };
        std::array::from_fn(|at| {
            let given = sources.iter().flatten().map(|it| it[at]).find(|max| *max != 0);
            u64::try_from(given?).ok()
        })
    }

    /// Makes a change.
    pub fn change(&mut self, change: &PolicyChange) {
        let limits = match change.user.as_str() {
            "" => &mut self.limits,
            user => self.users.entry(user.to_owned()).or_default(),
        };
        for (max, new) in limits.iter_mut().zip(change.limits) {
            *max = new.unwrap_or(*max);
        }
        self.users.retain(|_, limits| *limits != Limits::default());
        self.is_read_only = change.is_read_only.unwrap_or(self.is_read_only);
        self.only_warns = change.only_warns.unwrap_or(self.only_warns);
        self.requires_auth =
            change.requires_auth.unwrap_or(self.requires_auth && change.is_open != Some(true));
        self.is_open = change.is_open.unwrap_or(self.is_open) && !self.requires_auth;
        self.txn_ops_max = change.txn_ops_max.unwrap_or(self.txn_ops_max);
    }
}

/// A change to the fields of a [`Policy`]. `None` keeps a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct PolicyChange {
    /// The user that `limits` are for, or empty for the whole keyspace.
    pub user: String,
    pub limits: PerLimit<Option<i64>>,
    pub is_read_only: Option<bool>,
    pub only_warns: Option<bool>,
    pub requires_auth: Option<bool>,
    pub is_open: Option<bool>,
    pub txn_ops_max: Option<u32>,
}

/// The credentials of a keyspace's administrator.
#[derive(Clone, PartialEq, Eq)]
pub struct Root {
    /// The hash of the user `root`.
    pub password_hash: String,
    /// A user who gets the role `root` too, for a client certificate. It may be empty.
    pub common_name: String,
}

impl std::fmt::Debug for Root {
    /// Omits the hash.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Root").field("common_name", &self.common_name).finish_non_exhaustive()
    }
}

/// A change to a keyspace's policy and to its record in the catalog. Both are made, or neither.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Configuration {
    pub name: String,
    pub record: RecordChange,
    pub policy: PolicyChange,
}

/// What a [`Configuration`] does to the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordChange {
    /// Nothing: the default keyspace and the fixed ones have no record.
    Unlisted,
    /// It creates the keyspace. Without a root of its own, that inherits the cluster's.
    Create(KeyspaceOptions, Option<Root>),
    /// It changes the keyspace's settings.
    Update(SettingsChange),
}

impl Configuration {
    /// Whether it creates its keyspace.
    pub fn creates(&self) -> bool {
        matches!(self.record, RecordChange::Create(..))
    }
}
