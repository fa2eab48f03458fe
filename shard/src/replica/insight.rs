//! Serves the `Top` and `Overview` calls of the Insight service. `read/usage.rs` serves `Usage`.
//!
//! Invariant: a caller without the role root sees only its own requests and watches, and only those for
//! keys that it may read.

use api::Reject;
use api::keyspace::{GroupKey, KeyspaceKind};
use bytes::Bytes;
use net::etcd::proto::corestonepb::{
    KeyInterval, KeyspaceSummary, OverviewResponse, PolicyStatus, TopResponse,
};

use super::access::{authorize_range, is_root, readable};
use super::membership::keyspaces;
use super::state::context::Context;
use super::state::identity::Identity;
use super::watch::Watches;
use crate::call::{
    InsightCall, InsightResponse, KeyspaceResponse, Origin, Outcome, TopQuery, Unavailable,
};
use crate::config::RELEASE;
use crate::observer::top;

/// A `Top` call runs in one piece, so only this many are served in each period.
const TOP_CALLS_MAX: u32 = 8;
const TOP_PERIOD_US: u64 = 200_000;

/// Counts the `Top` calls of the current period.
#[derive(Debug, Default)]
pub(super) struct TopLimiter {
    calls: u32,
    period_end_us: u64,
}

impl TopLimiter {
    fn admits(&mut self, now_us: u64) -> bool {
        if self.period_end_us <= now_us {
            *self = TopLimiter { calls: 0, period_end_us: now_us + TOP_PERIOD_US };
        }
        self.calls = self.calls.saturating_add(1);
        self.calls <= TOP_CALLS_MAX
    }
}

#[cold]
#[inline(never)]
pub(super) fn serve(
    cx: &mut Context,
    (watches, limiter): (&Watches, &mut TopLimiter),
    origin: Origin,
    (call, identity): (&InsightCall, &Identity),
    policy: Option<PolicyStatus>,
) {
    // A signed token from before a change of password. Only this refusal makes its holder log in.
    if let Err(reject @ Reject::AuthOldRevision) = readable(cx, identity) {
        return cx.respond(origin, Outcome::Refused(reject));
    }
    let response = match call {
        InsightCall::Top(_) if !limiter.admits(cx.step.now_us()) => {
            return cx.fail(origin, Unavailable::TooManyRequests);
        }
        InsightCall::Top(query) => {
            InsightResponse::Top(top(cx, watches, origin.group, query, identity))
        }
        InsightCall::Overview => InsightResponse::Overview(overview(cx, identity, policy)),
        InsightCall::Usage { .. } => unreachable!("usage is a read"),
    };
    cx.respond_with_listing(origin, Outcome::Insight(Box::new(response)));
}

fn top(
    cx: &Context,
    watches: &Watches,
    group: GroupKey,
    query: &TopQuery,
    identity: &Identity,
) -> TopResponse {
    let is_restricted = !is_root(cx, identity);
    let may_see = |user: &str, range: (&[u8], &[u8])| {
        !is_restricted
            || identity.user().is_some_and(|own| **own == *user)
                && (range.0.is_empty() || authorize_range(cx, identity, range).is_ok())
    };
    let is_listed = |user: &str, range: (&[u8], &[u8])| {
        range.0.starts_with(&query.levels.prefix) && may_see(user, range)
    };
    TopResponse {
        slow_watchers: watches.slowest(query.rows_max, &is_listed),
        is_restricted,
        ..top::summarise(query, group, &|user, key| may_see(user, (key, b"")), cx.step.now_us())
    }
}

fn overview(cx: &Context, identity: &Identity, policy: Option<PolicyStatus>) -> OverviewResponse {
    let is_root = is_root(cx, identity);
    let readable = readable(cx, identity).unwrap_or_default().into_iter().map(|interval| {
        let end = interval.end.map(Bytes::from).unwrap_or_default();
        KeyInterval { start: interval.start.into(), end }
    });
    let keyspaces = match is_root.then(|| keyspaces::list(&cx.config, &cx.engine)) {
        Some(Outcome::Keyspace(KeyspaceResponse::List(all))) => all,
        _ => Vec::new(),
    };
    let keyspaces = keyspaces.into_iter().map(|keyspace| KeyspaceSummary {
        has_policy: cx.engine.policies().get(&keyspace.name).is_some_and(|it| it.restricts()),
        name: keyspace.name,
        shards: keyspace.options.shards.into(),
        quota_bytes: keyspace.options.quota_bytes,
        is_fixed: keyspace.kind == KeyspaceKind::Fixed,
    });
    let user = identity.user().filter(|_| cx.rules().is_enabled());
    OverviewResponse {
        release: RELEASE.to_owned(),
        cluster_version: cx.engine.cluster_version().number().into(),
        connected_members: cx.members.connected().collect(),
        is_standby: cx.engine.is_standby(),
        user: user.map(|user| user.to_string()).unwrap_or_default(),
        is_root,
        readable: readable.collect(),
        keyspaces: keyspaces.collect(),
        policy,
        keyspace: cx.config.keyspace_name().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_period_admits_a_fixed_number_of_top_calls() {
        let mut limiter = TopLimiter::default();
        let mut admitted = |now_us| (0..100).filter(|_| limiter.admits(now_us)).count();
        assert_eq!([0, TOP_PERIOD_US - 1, TOP_PERIOD_US].map(&mut admitted), [8, 0, 8]);
    }
}
