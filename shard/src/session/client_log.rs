//! Collects the log lines about what clients do: slow requests, failed logins, refused requests,
//! and connections that the member ends.
//!
//! Invariants:
//! - Every line names the client's address, if the I/O layer has reported it.
//! - Each kind of line has a rate limit of its own, and the next line says how many were left out.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::keyspace::GroupKey;
use api::status::{
    AUTH_FAILED, NO_PASSWORD_USER, PASSWORD_TOO_LONG, Status, TOO_MANY_OPS, TOO_MANY_REQUESTS,
};
use net::etcd::method::{Kind, Method};
use serde_json::json;

use super::by_connection::ByConnection;
use super::call_record::CallRecord;
use crate::call::errors::BUSY;
use crate::call::{Claim, SlowCall};
use crate::catalog::Catalog;
use crate::config::HostedShard;
use crate::effect::Effects;
use crate::ids::ConnectionId;
use crate::log_fields::of_group;
use crate::log_limiter::LogLimiter;

/// The least time between two lines about the same refusal. A misconfigured client retries for as
/// long as it runs.
const REFUSAL_INTERVAL_US: u64 = 10_000_000;

type Fields = Vec<(&'static str, serde_json::Value)>;

/// The lines of one core that have not been logged yet.
#[derive(Default)]
pub(crate) struct ClientLog {
    /// The address of each session's client.
    remotes: ByConnection<Arc<str>>,
    slow_calls: Vec<SlowCall>,
    slow_limiter: LogLimiter,
    warnings: Vec<(&'static str, Fields)>,
    login_limiter: LogLimiter,
    /// By the text of the refusal, which clients cannot choose.
    refusals: BTreeMap<String, Refusals>,
}

#[derive(Default)]
struct Refusals {
    next_line_us: u64,
    left_out: u64,
}

impl ClientLog {
    pub fn on_described(&mut self, connection: ConnectionId, remote: Arc<str>) {
        self.remotes.insert(connection, remote);
    }

    /// The address of a connection's client.
    pub fn remote(&self, connection: ConnectionId) -> Option<Arc<str>> {
        self.remotes.get(&connection).cloned()
    }

    /// Forgets a connection that has closed or moved. Returns its address.
    pub fn on_closed(&mut self, connection: ConnectionId) -> Option<Arc<str>> {
        self.remotes.remove(&connection)
    }

    /// Queues etcd's "request stats" line, unless the method is expected to take long.
    #[cold]
    #[inline(never)]
    pub fn on_slow_call(
        &mut self,
        call: &CallRecord,
        claim: &Claim,
        status: &Status,
        catalog: Option<&Arc<Catalog>>,
        now_us: u64,
    ) {
        if call.method.properties().may_block || call.method.kind() != Kind::Unary {
            return;
        }
        let Some(left_out) = self.slow_limiter.take(now_us) else { return };
        let spent_us = now_us - call.begun_us;
        let spent = format!("{}.{:03}ms", spent_us / 1000, spent_us % 1000);
        let mut fields = vec![
            ("time spent", json!(spent)),
            ("api", json!(call.api_name())),
            ("code", json!(status.code as u32)),
        ];
        fields.extend(call.waits.as_ref().map(|waits| ("waited for", json!(waits.describe()))));
        fields.extend(keyspace_fields(call.group, catalog));
        fields.extend(call.fields());
        let fields = self.complete(fields, call.connection, left_out);
        let claim = match claim {
            // The user of a token is looked up in the core's own keyspace.
            Claim::Token(_) if call.group != GroupKey::OWN => Claim::Anonymous,
            claim => claim.clone(),
        };
        self.slow_calls.push(SlowCall { claim, fields });
    }

    /// Queues a line if a call was refused for the load, or a login for its credentials.
    #[cold]
    #[inline(never)]
    pub fn on_failed_call(
        &mut self,
        (call, group): (&CallRecord, GroupKey),
        status: &Status,
        catalog: Option<&Arc<Catalog>>,
        now_us: u64,
    ) {
        let is_load = |it: &Status| it.message == status.message;
        if [TOO_MANY_REQUESTS, BUSY].iter().any(is_load) && !call.is_limited {
            let message = "refused a call at a bound on work in progress; reduce the load, or see Limits in the manual";
            let reason = format!("{}: {}", call.method.path(), status.message);
            if let Some(left_out) = self.take_line(&reason, now_us) {
                let mut fields = keyspace_fields(group, catalog);
                fields.extend([("api", json!(call.api_name())), ("reason", json!(reason))]);
                self.warnings.push((message, self.complete(fields, call.connection, left_out)));
            }
        } else if *status == TOO_MANY_OPS {
            let message = "refused a transaction with too many operations; split it, or raise the limit with \
                           `corestone ctl keyspace update --max-txn-ops`";
            let fields = keyspace_fields(group, catalog);
            self.on_refused(call.connection, (message, &status.message), fields, now_us);
        } else if call.method == Method::Authenticate {
            self.on_login_failed(call, status, catalog, now_us);
        }
    }

    fn on_login_failed(
        &mut self,
        call: &CallRecord,
        status: &Status,
        catalog: Option<&Arc<Catalog>>,
        now_us: u64,
    ) {
        if ![AUTH_FAILED, NO_PASSWORD_USER, PASSWORD_TOO_LONG].contains(status) {
            return;
        }
        let Some(left_out) = self.login_limiter.take(now_us) else { return };
        let mut fields = vec![
            ("user", json!(call.login_user())),
            ("api", json!(call.api_name())),
            ("error", json!(status.message)),
        ];
        fields.extend(keyspace_fields(call.group, catalog));
        let fields = self.complete(fields, call.connection, left_out);
        self.warnings.push(("invalid authentication was requested", fields));
    }

    /// Queues a line about a misconfigured client. `reason` must not quote the client; `details`
    /// may.
    #[cold]
    #[inline(never)]
    pub fn on_refused(
        &mut self,
        connection: ConnectionId,
        (message, reason): (&'static str, &str),
        mut details: Fields,
        now_us: u64,
    ) {
        let Some(left_out) = self.take_line(reason, now_us) else { return };
        details.push(("reason", json!(reason)));
        let fields = self.complete(details, connection, left_out);
        self.warnings.push((message, fields));
    }

    /// Queues a line about a connection that the member ends for its client's conduct.
    pub fn on_ended(&mut self, connection: ConnectionId, reason: &str, now_us: u64) {
        let message = "ended a client's connection; check the client at the remote address";
        self.on_refused(connection, (message, reason), Vec::new(), now_us);
    }

    /// If a line with this reason is due, returns how many were left out since the last.
    fn take_line(&mut self, reason: &str, now_us: u64) -> Option<u64> {
        let refusals = self.refusals.entry(reason.to_owned()).or_default();
        if now_us < refusals.next_line_us {
            refusals.left_out += 1;
            return None;
        }
        refusals.next_line_us = now_us + REFUSAL_INTERVAL_US;
        Some(std::mem::take(&mut refusals.left_out))
    }

    /// Adds the fields that every line has.
    fn complete(&self, mut fields: Fields, connection: ConnectionId, left_out: u64) -> Fields {
        if let Some(remote) = self.remotes.get(&connection) {
            fields.insert(0, ("remote", json!(**remote)));
        }
        if 0 < left_out {
            fields.push(("left-out", json!(left_out)));
        }
        fields
    }

    /// Whether no line is pending.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.slow_calls.is_empty() && self.warnings.is_empty()
    }

    /// Emits the pending lines, except those of slow calls. It returns those, because only the
    /// replica knows the user of a token.
    pub fn flush(&mut self, fx: &mut Effects) -> Vec<SlowCall> {
        for (message, fields) in self.warnings.drain(..) {
            fx.warn(message, fields);
        }
        std::mem::take(&mut self.slow_calls)
    }
}

/// The fields that name a hosted group, unless it has been dropped.
fn keyspace_fields(group: GroupKey, catalog: Option<&Arc<Catalog>>) -> Fields {
    let found = catalog.and_then(|catalog| catalog.groups().find(|(id, ..)| id.key() == group));
    let Some((_, keyspace, shard)) = found else { return Vec::new() };
    of_group(&HostedShard { keyspace: Arc::clone(keyspace), shard })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::errors::OK;
    use crate::session::call_record::Api;

    #[test]
    fn only_unary_calls_that_should_not_block_are_logged() {
        let mut log = ClientLog::default();
        for method in [Method::Put, Method::Lock, Method::Watch] {
            let call = CallRecord::new(Api::Grpc, ConnectionId(1), method, 1_000);
            log.on_slow_call(&call, &Claim::Anonymous, &OK, None, 301_020);
        }
        let [slow] = &log.slow_calls[..] else { panic!("{:?}", log.slow_calls) };
        assert!(slow.fields.contains(&("time spent", json!("300.020ms"))));
        assert!(slow.fields.contains(&("response type", json!("/etcdserverpb.KV/Put"))));
    }

    #[test]
    fn a_repeated_refusal_is_counted_and_hides_no_other() {
        let mut log = ClientLog::default();
        for (reason, now_us) in [("a", 0), ("a", 1), ("b", 2), ("a", 3), ("a", REFUSAL_INTERVAL_US)]
        {
            log.on_refused(ConnectionId(1), ("refused", reason), Vec::new(), now_us);
        }
        let lines: Vec<_> = log.warnings.into_iter().map(|(_, fields)| fields).collect();
        let reason = |text| ("reason", json!(text));
        let again = vec![reason("a"), ("left-out", json!(2))];
        assert_eq!(lines, [vec![reason("a")], vec![reason("b")], again]);
    }
}
