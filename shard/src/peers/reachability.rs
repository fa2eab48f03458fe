//! Decides when to log that another member is lost or back, and with what reason.
//!
//! A peer is in trouble while it has no connection, or while its connection is silent
//! (`liveness.rs`). The state is reviewed at each Raft tick and compared with
//! what was last logged. The messages are etcd's, because scripts and operators search for them.
//!
//! Invariants:
//! - A flapping peer causes a bounded rate of lines. A line is postponed rather than dropped, so
//!   the last line about a peer is soon true.
//! - Nothing here affects Raft or the connections.

use serde_json::{Value, json};

use crate::effect::{Effects, LogLevel};
use crate::log_fields::{hex_id, text, url_list};

/// A connection that is replaced within this time is no loss. Both ends may dial at once, and one
/// of the two connections is then closed.
const RECONNECT_US_MAX: u64 = 250_000;
/// How long a peer may take to start listening. Members of a cluster rarely start together.
const FIRST_DIAL_US_MAX: u64 = 5_000_000;
/// How long the handshakes with a peer that listens may fail.
const FIRST_HANDSHAKE_US_MAX: u64 = 1_000_000;
/// The interval between reminders that a peer is still lost.
const REMINDER_US: u64 = 60_000_000;
/// This many changes of a peer are logged without delay, and then one in `REPORT_INTERVAL_US`.
const REPORTS_BURST: u64 = 10;
const REPORT_INTERVAL_US: u64 = 5_000_000;

const SILENT: &str = "the connection is open, but nothing arrives; the peer's process or host is \
                      stalled, or the network drops packets";

/// Why an attempt to connect failed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Failure {
    /// No connection was made.
    Dial(&'static str),
    /// The other end accepted the connection, but it did not become a peer connection.
    Handshake(&'static str),
}

/// What a review is given about one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observation<'a> {
    pub now_us: u64,
    pub own_id: u64,
    pub peer_id: u64,
    pub urls: &'a [String],
    /// The loss of a peer outside the cluster, such as a removed member, is not logged.
    pub is_member: bool,
    pub is_connected: bool,
    /// If the connection is silent: for how long bytes have been expected, or 0 if none are any longer.
    pub silent_us: Option<u64>,
}

/// What was last logged about a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reported {
    #[default]
    Nothing,
    Active,
    Inactive {
        reminder_us: u64,
    },
}

/// The history of one peer's connections, as far as the log needs it.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// The name from the peer's last hello.
    name: Option<String>,
    reported: Reported,
    /// The connections that were opened and are not logged yet.
    connections: u64,
    /// Why the last connection ended, until that is logged.
    loss: Option<&'static str>,
    /// The last failure since a connection was open.
    failure: Option<Failure>,
    /// The driver's description of the last failed dial.
    dial_error: Option<String>,
    trouble_since_us: Option<u64>,
    /// When a full burst of reports is allowed again.
    budget_full_us: u64,
}

impl Reachability {
    pub fn on_connected(&mut self, name: &str) {
        self.name = Some(name.to_owned());
        self.connections += 1;
        self.failure = None;
    }

    pub fn on_lost(&mut self, reason: &'static str) {
        self.loss = Some(reason);
    }

    pub fn on_failure(&mut self, failure: Failure) {
        self.failure = Some(failure);
    }

    pub fn on_dial_error(&mut self, error: String) {
        self.dial_error = Some(error);
    }

    /// Logs what has changed since the last line about this peer.
    pub fn review(&mut self, seen: &Observation<'_>, fx: &mut Effects) {
        if seen.is_connected && seen.silent_us.is_none() {
            self.trouble_since_us = None;
            self.report_active(seen, fx);
        } else if seen.is_member {
            self.report_trouble(seen, fx);
        }
    }

    fn report_active(&mut self, seen: &Observation<'_>, fx: &mut Effects) {
        let is_logged = self.reported == Reported::Active && self.connections == 0;
        if is_logged || !self.take_report(seen.now_us) {
            return;
        }
        let connections = std::mem::take(&mut self.connections);
        if 0 < connections {
            let mut details = Vec::new();
            details.extend(self.loss.take().map(|loss| ("previous-error", json!(loss))));
            details.extend((1 < connections).then(|| ("left-out", json!(connections - 1))));
            let message = "established TCP streaming connection with remote peer";
            self.log(LogLevel::Info, message, seen, details, fx);
        }
        if std::mem::replace(&mut self.reported, Reported::Active) != Reported::Active {
            self.log(LogLevel::Info, "peer became active", seen, Vec::new(), fx);
        }
    }

    fn report_trouble(&mut self, seen: &Observation<'_>, fx: &mut Effects) {
        let now_us = seen.now_us;
        let since_us = *self
            .trouble_since_us
            .get_or_insert(now_us.saturating_sub(seen.silent_us.unwrap_or(0)));
        let is_silent = seen.silent_us.is_some();
        let due_us = match (self.reported, self.failure) {
            (Reported::Active, _) if is_silent => now_us,
            (Reported::Active, _) => since_us + RECONNECT_US_MAX,
            (Reported::Nothing, Some(Failure::Handshake(_))) => since_us + FIRST_HANDSHAKE_US_MAX,
            (Reported::Nothing, _) => since_us + FIRST_DIAL_US_MAX,
            (Reported::Inactive { reminder_us }, _) => reminder_us,
        };
        if now_us < due_us || !self.take_report(now_us) {
            return;
        }
        let error = match self.failure {
            _ if is_silent => SILENT,
            Some(Failure::Dial(reason) | Failure::Handshake(reason)) => reason,
            None => "an attempt to connect is in progress",
        };
        let mut details = vec![("error", json!(error))];
        if let (Some(Failure::Dial(_)), Some(error)) = (self.failure, &self.dial_error) {
            details.push(("dial-error", json!(error)));
        }
        let inactive = Reported::Inactive { reminder_us: now_us + REMINDER_US };
        let loss = self.loss.take();
        if std::mem::replace(&mut self.reported, inactive) != Reported::Active {
            details.push(("inactive-s", json!((now_us - since_us) / 1_000_000)));
            return self.log(LogLevel::Warn, "prober detected unhealthy status", seen, details, fx);
        }
        if let Some(loss) = loss {
            let message = "lost TCP streaming connection with remote peer";
            self.log(LogLevel::Warn, message, seen, vec![("error", json!(loss))], fx);
        }
        let message = "peer became inactive (message send to peer failed)";
        self.log(LogLevel::Warn, message, seen, details, fx);
    }

    /// Whether the rate limit allows a report now. If so, the report is counted.
    fn take_report(&mut self, now_us: u64) -> bool {
        let full_us = self.budget_full_us.max(now_us) + REPORT_INTERVAL_US;
        let is_allowed = full_us <= now_us + REPORTS_BURST * REPORT_INTERVAL_US;
        if is_allowed {
            self.budget_full_us = full_us;
        }
        is_allowed
    }

    #[cold]
    #[track_caller]
    fn log(
        &self,
        level: LogLevel,
        message: &str,
        seen: &Observation<'_>,
        details: Vec<(&'static str, Value)>,
        fx: &mut Effects,
    ) {
        // etcd names the field differently in these two messages.
        let id_name = if message.starts_with("peer became") { "peer-id" } else { "remote-peer-id" };
        let mut fields =
            vec![("local-member-id", hex_id(seen.own_id)), (id_name, hex_id(seen.peer_id))];
        fields.extend(self.name.as_ref().map(|name| ("remote-peer-name", text(name))));
        fields.push(("remote-peer-urls", url_list(seen.urls)));
        fields.extend(details);
        fx.log(level, message.to_owned(), fields);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effect::Effect;

    /// Reviews a peer every 10 ms from `from_ms` to `to_ms`, and returns the messages.
    fn watch(peer: &mut Reachability, from_ms: u64, to_ms: u64, is_up: bool) -> Vec<String> {
        let mut fx = Effects::default();
        for now_us in (from_ms * 1_000..to_ms * 1_000).step_by(10_000) {
            let seen = Observation {
                now_us,
                own_id: 1,
                peer_id: 2,
                urls: &[],
                is_member: true,
                is_connected: is_up,
                silent_us: None,
            };
            peer.review(&seen, &mut fx);
        }
        let message = |effect| match effect {
            Effect::Log { message, .. } => message,
            other => panic!("{other:?}"),
        };
        fx.list.into_iter().map(message).collect()
    }

    #[test]
    fn a_flapping_peer_is_rate_limited_and_its_last_state_is_logged() {
        let (mut peer, mut lines) = (Reachability::default(), Vec::new());
        for second in 0..100 {
            peer.on_connected("m2");
            lines.extend(watch(&mut peer, second * 1_000, second * 1_000 + 500, true));
            peer.on_lost("reset");
            lines.extend(watch(&mut peer, second * 1_000 + 500, second * 1_000 + 1_000, false));
        }
        assert!((20..=60).contains(&lines.len()), "{lines:#?}");
        lines.extend(watch(&mut peer, 100_000, 106_000, false));
        assert!(lines.last().unwrap().starts_with("peer became inactive"), "{lines:#?}");
        peer.on_connected("m2");
        assert_eq!(watch(&mut peer, 106_000, 112_000, true).last().unwrap(), "peer became active");
    }

    #[test]
    fn a_peer_that_stays_away_is_logged_once_a_minute() {
        let mut peer = Reachability::default();
        assert_eq!(watch(&mut peer, 0, 5_000, false), [""; 0]);
        assert_eq!(
            watch(&mut peer, 5_000, 180_000, false),
            ["prober detected unhealthy status"; 3]
        );
    }
}
