//! What the cluster's operator has set for a keyspace, as the manifest of its backup records it.
//!
//! Source: docs/reference/backup.md.

use std::collections::BTreeMap;

use api::keyspace::{KeyspaceOptions, Retention};
use api::policy::{EACH_USER, Limit, TXN_OPS_NAME};
use net::etcd::proto::corestonepb::configure_request::Switch;
use net::etcd::proto::corestonepb::{ConfigureRequest, LimitSetting, PolicyStatus, UpdateRequest};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedSettings {
    pub quota_bytes: i64,
    #[serde(with = "StoredRetention")]
    pub retention: Retention,
    is_read_only: bool,
    only_warns: bool,
    requires_auth: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_open: bool,
    /// By user, and by the limit's name. Those of the whole keyspace are under the empty name.
    limits: BTreeMap<String, BTreeMap<String, i64>>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Retention", rename_all = "snake_case")]
enum StoredRetention {
    Inherited,
    Unlimited,
    Seconds(u64),
    Revisions(u64),
}

impl SavedSettings {
    /// A status has the limits in force, so a user's own are those that differ from each user's.
    pub(crate) fn of(options: &KeyspaceOptions, policy: &PolicyStatus) -> SavedSettings {
        let mut in_force = BTreeMap::<&str, BTreeMap<&str, u64>>::new();
        for row in &policy.limits {
            in_force.entry(&row.user).or_default().insert(&row.limit, row.max);
        }
        let max_of = |user: &str, name: &str| {
            in_force.get(user).and_then(|it| it.get(name)).map_or(0, |it| *it)
        };
        let own_of = |user: &str| {
            let own = |name: &str| {
                let is_named = !["", EACH_USER].contains(&user);
                let common = if is_named { max_of(EACH_USER, name) } else { 0 };
                let max = max_of(user, name);
                let given = if max == 0 { -1 } else { max.cast_signed() };
                (max != common).then(|| (name.to_owned(), given))
            };
            let names = Limit::ALL.map(Limit::name).into_iter().chain([TXN_OPS_NAME]);
            let own: BTreeMap<_, _> = names.filter_map(own).collect();
            (!own.is_empty()).then(|| (user.to_owned(), own))
        };
        SavedSettings {
            quota_bytes: options.quota_bytes,
            retention: options.retention,
            is_read_only: policy.is_read_only,
            only_warns: policy.only_warns,
            requires_auth: policy.requires_auth,
            is_open: policy.is_open,
            limits: in_force.keys().copied().filter_map(own_of).collect(),
        }
    }

    /// The requests that give the keyspace `name` these settings, except for those of its creation: the quota, the
    /// retention and the mark of an open keyspace. They leave alone what was not set.
    pub(crate) fn requests(&self, name: &str) -> Vec<ConfigureRequest> {
        let settings = Some(UpdateRequest { name: name.to_owned(), ..UpdateRequest::default() });
        let unchanged = ConfigureRequest { settings, ..ConfigureRequest::default() };
        let of_user = |(user, limits): (&String, &BTreeMap<String, i64>)| {
            let limits =
                limits.iter().map(|(it, max)| LimitSetting { limit: it.clone(), max: *max });
            ConfigureRequest { user: user.clone(), limits: limits.collect(), ..unchanged.clone() }
        };
        let switch = |is_on| i32::from(if is_on { Switch::On } else { Switch::Unchanged });
        let switches = ConfigureRequest {
            read_only: switch(self.is_read_only),
            only_warn: switch(self.only_warns),
            require_auth: switch(self.requires_auth),
            ..unchanged.clone()
        };
        let all = self.limits.iter().map(of_user).chain([switches]);
        all.filter(|request| *request != unchanged).collect()
    }
}
