//! Words and rate-limits the warnings about peer connections that are refused or misbehave.
//!
//! Operators and scripts replace a member whose log has one of these texts of etcd: `cluster ID
//! mismatch`, or `the member has been permanently removed from the cluster`.
//!
//! Invariants:
//! - Those texts appear only when the cluster has no place for this member's data, so a cluster ID
//!   mismatch needs the refusal of most other members.
//! - Any host that reaches the peer port can cause only a bounded rate of lines.
//! - A peer that keeps failing for the same reason is logged once a minute.

use std::collections::{BTreeMap, BTreeSet};

use net::peer::{Hello, Refusal, VERSION};
use serde_json::{Value, json};

use crate::effect::Effects;
use crate::epoch::differ_by_restore;
use crate::log_fields::{hex_id, text, url_list};
use crate::log_limiter::LogLimiter;

const REPEAT_US: u64 = 60_000_000;
/// The most problems that are remembered. Further ones are subject only to the rate limit.
const RECENT_MAX: usize = 256;
/// The most characters of an unexpected response that are quoted.
const QUOTED_CHARS_MAX: usize = 200;

const OTHER_RELEASE: &str = "the releases of the two members are incompatible";
const OLDER_PROTOCOL: &str =
    "the peer runs a release before 0.2.4, which cannot work with this one";

/// Which side refused a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refuser {
    Local,
    Peer,
}

/// The warnings about one Raft group's peer connections.
#[derive(Debug)]
pub(super) struct Warnings {
    is_default_keyspace: bool,
    limiter: LogLimiter,
    /// When each problem was last logged, by peer and explanation.
    recent: BTreeMap<(u64, &'static str), u64>,
    /// The other members of the group.
    others: BTreeSet<u64>,
    /// Those that have said that they belong to another cluster, and have not connected since.
    foreign: BTreeSet<u64>,
}

impl Warnings {
    pub fn new(is_default_keyspace: bool) -> Warnings {
        Warnings {
            is_default_keyspace,
            limiter: LogLimiter::default(),
            recent: BTreeMap::new(),
            others: BTreeSet::new(),
            foreign: BTreeSet::new(),
        }
    }

    pub fn set_other_members(&mut self, others: BTreeSet<u64>) {
        self.foreign.retain(|member| others.contains(member));
        self.others = others;
    }

    /// Logs a warning. Returns false if the rate limit suppressed the line.
    #[track_caller]
    pub fn warn(
        &mut self,
        now_us: u64,
        message: &str,
        mut fields: Vec<(&'static str, Value)>,
        fx: &mut Effects,
    ) -> bool {
        let is_allowed = self.limiter.admit(now_us, &mut fields);
        if is_allowed {
            fx.warn(message, fields);
        }
        is_allowed
    }

    /// A peer has connected, so its next problem is a new one.
    pub fn forget(&mut self, member: u64) {
        self.recent.retain(|(known, _), _| *known != member);
        self.foreign.remove(&member);
    }

    /// Logs a refusal. Returns its explanation, unless it is part of normal operation.
    pub fn on_refusal(
        &mut self,
        now_us: u64,
        own: &Hello,
        member: u64,
        (refuser, refusal): (Refuser, Refusal),
        fx: &mut Effects,
    ) -> Option<&'static str> {
        if matches!((refuser, refusal), (Refuser::Peer, Refusal::Cluster { .. })) {
            self.foreign.extend(self.others.get(&member));
        }
        let message = match (refuser, refusal) {
            (Refuser::Peer, Refusal::WrongMember { .. }) => {
                "a different member responded at a peer's URL"
            }
            (Refuser::Peer, _) => "a peer refused the connection",
            (Refuser::Local, _) => "refused a peer's connection",
        };
        let mut fields = vec![
            ("local-member-id", hex_id(own.from_member)),
            ("remote-peer-id", hex_id(member)),
            ("reason", json!(format!("{refusal:?}"))),
        ];
        let Some(error) = self.explain(own, refuser, refusal) else {
            fx.debug(message, fields);
            return None;
        };
        if let Refusal::Cluster { cluster_id } = refusal {
            fields.push(("local-member-cluster-id", hex_id(own.cluster_id)));
            if refuser == Refuser::Peer {
                fields.push(("remote-peer-cluster-id", hex_id(cluster_id)));
            }
        }
        fields.extend(remedy(refusal).map(|remedy| ("remedy", json!(remedy))));
        self.warn_once(now_us, (member, error), message, fields, fx);
        Some(error)
    }

    /// Logs the refusal of a peer that supports only the protocol versions `min` to `max`. Returns the
    /// explanation. Such a hello is not decoded, so all such peers count as one.
    pub fn on_other_protocol(
        &mut self,
        now_us: u64,
        (min, max): (u16, u16),
        fx: &mut Effects,
    ) -> &'static str {
        let error = if max < VERSION { OLDER_PROTOCOL } else { OTHER_RELEASE };
        let fields = vec![
            ("remote-peer-protocols", json!(format!("{min} to {max}"))),
            ("remedy", json!(remedy(Refusal::Version { min, max }))),
        ];
        self.warn_once(now_us, (0, error), "refused a peer's connection", fields, fx);
        error
    }

    /// Logs that the sender of `hello` was refused as a copy.
    pub fn on_copy(&mut self, now_us: u64, hello: &Hello, fx: &mut Effects) {
        let fields = vec![
            ("remote-peer-id", hex_id(hello.from_member)),
            ("advertised-peer-urls", url_list(&hello.peer_urls)),
            ("run-id", hex_id(hello.process_id)),
        ];
        let message = "refused a copy of a member; stop the copy, or start it with \
                       --force-new-cluster to make it a cluster of its own";
        let error = "another process responds at the member's stored peer URL";
        self.warn_once(now_us, (hello.from_member, error), message, fields, fx);
    }

    /// Logs that `member` is admitted although nothing responds at its stored `urls`.
    pub fn on_unverified(&mut self, now_us: u64, member: u64, urls: &[String], fx: &mut Effects) {
        if self.is_default_keyspace {
            let fields =
                vec![("remote-peer-id", hex_id(member)), ("stored-peer-urls", url_list(urls))];
            let message = "admitted a member that does not respond at its stored peer URL; if it has \
                           moved, run `corestone ctl member update`, and if it is a copy, stop it";
            let error = "the member cannot be distinguished from a copy of it";
            self.warn_once(now_us, (member, error), message, fields, fx);
        }
    }

    /// Logs that `url` led to something other than a peer port, which sent `response`. Returns the
    /// explanation.
    pub fn on_other_service(
        &mut self,
        now_us: u64,
        member: u64,
        url: Option<&String>,
        response: &[u8],
        fx: &mut Effects,
    ) -> &'static str {
        let (error, quoted) = describe_service(response);
        let mut fields = vec![("remote-peer-id", hex_id(member)), ("url", json!(url.map(text)))];
        fields.extend(quoted.map(|quoted| ("response", json!(quoted))));
        let message = "a peer URL does not lead to a corestone peer port; correct \
                       --initial-cluster, or run `corestone ctl member update`";
        self.warn_once(now_us, (member, error), message, fields, fx);
        error
    }

    #[track_caller]
    fn warn_once(
        &mut self,
        now_us: u64,
        problem @ (_, error): (u64, &'static str),
        message: &str,
        mut fields: Vec<(&'static str, Value)>,
        fx: &mut Effects,
    ) {
        self.recent.retain(|_, logged_us| now_us < *logged_us + REPEAT_US);
        if self.recent.contains_key(&problem) {
            return;
        }
        fields.push(("error", json!(error)));
        if self.warn(now_us, message, fields, fx) && self.recent.len() < RECENT_MAX {
            self.recent.insert(problem, now_us);
        }
    }

    /// A refusal in words, or `None` if it is part of normal operation.
    fn explain(&self, own: &Hello, refuser: Refuser, refusal: Refusal) -> Option<&'static str> {
        use Refuser::{Local, Peer};
        let is_outvoted = self.others.len() < 2 * self.foreign.len();
        Some(match (refuser, refusal) {
            (_, Refusal::Busy | Refusal::SelfConnection) => return None,
            // Both ends have lines of their own for this.
            (_, Refusal::Copy) => return None,
            (Peer, Refusal::Cluster { .. }) if self.is_default_keyspace && is_outvoted => {
                "cluster ID mismatch"
            }
            (Peer, Refusal::Cluster { .. }) if self.is_default_keyspace => {
                "the peer belongs to another cluster"
            }
            (Peer, Refusal::Cluster { .. }) => {
                "the peer lacks this keyspace, or belongs to another cluster"
            }
            (Local, Refusal::Cluster { .. }) => "request cluster ID mismatch",
            // Launchers delete the data of a member that logs its removal, and this one may have the only copy.
            (Peer, Refusal::Epoch { epoch }) if differ_by_restore(own.epoch, epoch) => {
                "the two members were restored from different backups, or only one was restored"
            }
            (Peer, Refusal::Epoch { epoch }) if own.epoch < epoch && self.is_default_keyspace => {
                "the peer was restarted with --force-new-cluster or imported other data, so the \
                 member has been permanently removed from the cluster"
            }
            (_, Refusal::Epoch { .. }) => {
                "--force-new-cluster, a restore or an import has separated the two members"
            }
            (Peer, Refusal::WrongMember { .. }) => "the peer's URL leads to another member",
            (Local, Refusal::WrongMember { .. }) => "the peer expected another member at this URL",
            (Peer, Refusal::Removed) => "the member has been permanently removed from the cluster",
            (Local, Refusal::Removed) => "rejected stream from remote peer because it was removed",
            (Peer, Refusal::DataDirectory) => {
                "the peer knows this member with another data directory, or a newer copy of it"
            }
            (Local, Refusal::DataDirectory) => {
                "the peer's data directory is not the one that it last ran with"
            }
            (_, Refusal::Version { max, .. }) if max < VERSION => OLDER_PROTOCOL,
            (_, Refusal::Version { .. }) => OTHER_RELEASE,
        })
    }
}

/// What an operator can do about a refusal.
fn remedy(refusal: Refusal) -> Option<&'static str> {
    match refusal {
        Refusal::Cluster { .. } => Some(
            "the members belong to different clusters; give all initial members the same \
             --initial-cluster and --initial-cluster-token, and check for a data directory that is \
             left from another cluster",
        ),
        Refusal::WrongMember { .. } => Some("check the peer URLs in the member list"),
        Refusal::DataDirectory => Some(
            "the refused member's data directory was replaced; remove that member, add it again \
             and start it with an empty data directory",
        ),
        Refusal::Epoch { .. } => Some(
            "one of the two members was restarted with --force-new-cluster, or they began with \
             different data; restore the same backup on both with the same flags and release, or \
             keep one, and add the other to its cluster as a new member with an empty data directory",
        ),
        Refusal::Version { max, .. } if max < VERSION => Some(
            "upgrade that member to release 0.2.4 first, or stop all members and start them all with \
             this release",
        ),
        Refusal::Version { .. } => Some("upgrade the member that runs the older release"),
        Refusal::Removed | Refusal::Busy | Refusal::SelfConnection | Refusal::Copy => None,
    }
}

/// Says what kind of service sent `response` to a hello. For HTTP, also returns the first line of
/// the body, or else the status line.
fn describe_service(response: &[u8]) -> (&'static str, Option<String>) {
    match response {
        [b'H', b'T', b'T', b'P', b'/', ..] => {
            let text = String::from_utf8_lossy(response);
            let body = text.split_once("\r\n\r\n").and_then(|(_, body)| body.lines().next());
            let line = body.or(text.lines().next()).unwrap_or_default();
            let quoted = line.chars().take(QUOTED_CHARS_MAX).collect();
            let error = "an HTTP server responded, such as a client port, an HTTP proxy or an etcd \
                         member; etcd cannot be a peer of corestone";
            (error, Some(quoted))
        }
        // An HTTP/2 SETTINGS frame.
        [0, 0, _, 0x04, ..] => ("a gRPC server responded, such as a client port", None),
        _ => ("the response is in an unknown protocol", None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_services_are_recognized_by_their_responses() {
        let long = format!("HTTP/1.1 400 Bad Request\r\n\r\n{}", "€".repeat(500));
        for (response, error, quoted) in [
            (&b"HTTP/1.1 400 No\r\nA: b\r\n\r\nclient port\nmore"[..], "HTTP", Some("client port")),
            (b"HTTP/1.1 400 No\r\nA: b\r\n\r\n", "HTTP", Some("HTTP/1.1 400 No")),
            (long.as_bytes(), "HTTP", Some(&"€".repeat(200))),
            (&[0, 0, 6, 4, 0, 0, 0, 0, 0], "gRPC", None),
            (b"SSH-2.0", "unknown", None),
        ] {
            let described = describe_service(response);
            assert!(described.0.contains(error), "{described:?}");
            assert_eq!(described.1.as_deref(), quoted);
        }
    }
}
