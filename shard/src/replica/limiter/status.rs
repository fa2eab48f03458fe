//! Reports a group's limits with their use at this member.

use std::collections::BTreeSet;

use api::policy::{EACH_USER, Limit, TXN_OPS_NAME, USER_SIZE_BYTES_MAX};
use net::etcd::proto::corestonepb::{LimitUse, PolicyStatus};

use super::Scope;
use crate::metrics::refusals::Cause;
use crate::replica::Replica;

/// The most users that are listed for the limits of [`EACH_USER`].
const UNNAMED_USERS_MAX: usize = 64;

impl Replica {
    /// The users that the policy names, and the first of those that it covers otherwise.
    pub(in crate::replica) fn limited_users(&self) -> BTreeSet<&str> {
        let named = self.limiter.policy.iter().flat_map(|policy| policy.users.keys());
        named
            .chain(self.cx.rules().users().keys().take(UNNAMED_USERS_MAX))
            .map(String::as_str)
            .collect()
    }

    /// The quota, every limit of the keyspace, and the limits that `users` have or are exempt from.
    pub(in crate::replica) fn policy_status<'u>(
        &self,
        users: impl IntoIterator<Item = &'u str>,
    ) -> PolicyStatus {
        let (cx, policy) = (&self.cx, self.limiter.policy.clone().unwrap_or_default());
        let mut limits = vec![LimitUse {
            limit: "quota-backend-bytes".to_owned(),
            max: cx.config.storage.quota_bytes().unwrap_or(0),
            used: cx.engine.in_use_size_bytes(),
            is_measured: true,
            ..LimitUse::default()
        }];
        if policy.txn_ops_max != 0 {
            let (limit, max) = (TXN_OPS_NAME.to_owned(), policy.txn_ops_max.into());
            limits.push(LimitUse { limit, max, ..LimitUse::default() });
        }
        let common = policy.limits_of(Some(EACH_USER));
        for user in std::iter::once(None).chain(users.into_iter().map(Some)) {
            let scope = Scope::of(&policy, user);
            let all = Limit::ALL.into_iter().zip(scope.limits);
            let is_listed = |(limit, max): &(Limit, Option<u64>)| {
                user.is_none() || max.or(common[*limit as usize]).is_some()
            };
            for (limit, max) in all.filter(is_listed) {
                let refusals = self.limiter.refusals.as_ref().filter(|_| user.is_none());
                limits.push(LimitUse {
                    limit: limit.name().to_owned(),
                    user: user.unwrap_or_default().chars().take(USER_SIZE_BYTES_MAX).collect(),
                    max: max.unwrap_or(0),
                    used: self.used(scope.id, user, limit),
                    is_measured: match limit {
                        _ if user == Some(EACH_USER) => false,
                        Limit::Reads | Limit::Writes | Limit::Logins => self.limiter.is_active,
                        Limit::Keys | Limit::Leases | Limit::Watches => true,
                        Limit::Connections => max.is_some(),
                    },
                    exceeded: refusals.map_or(0, |it| it.total(Cause::Limit(limit))),
                });
            }
        }
        PolicyStatus {
            is_read_only: policy.is_read_only,
            only_warns: policy.only_warns,
            requires_auth: policy.requires_auth,
            is_open: policy.is_open,
            limits,
        }
    }
}
