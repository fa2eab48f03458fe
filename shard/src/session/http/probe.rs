//! The plain HTTP endpoints, called probes here: `/version`, `/metrics`, `/health`, `/livez`,
//! `/readyz`, `/debug/vars` and `/members`. This module parses their requests and formats their
//! responses as etcd does.
//!
//! Invariants:
//! - A health verdict depends only on the member's [`HealthReport`] and the request's parameters.
//! - A stalled disk or an unfit member fails only the checks that need a linearizable read. Liveness
//!   probes use the others. A restart would not help the disk, and would lose the data of deleted files.

use api::status::KEYSPACE_NOT_FOUND;
use api::{AlarmType, Member};

use crate::call::errors::status_of;
use crate::call::{
    AdminRead, AdminResponse, Call, CallResponse, Claim, HealthReport, Outcome, Status, Unavailable,
};
use crate::ids::ConnectionId;
use crate::metrics::Scalar;
use crate::session::Context;
use crate::session::directory::Binding;
use crate::session::route::Route;

/// A parsed request for one of the plain HTTP endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// `/version`: the server and cluster versions as JSON.
    Version,
    /// `/metrics`: the Prometheus text.
    Metrics {
        /// Leaves out the series of all other keyspaces.
        keyspace: Option<String>,
    },
    /// `/health`: etcd's original health check.
    Health {
        /// The names of alarms to ignore, and `standby`.
        exclude: Vec<String>,
        /// Whether the member is healthy without a leader.
        serializable: bool,
    },
    /// `/livez` and `/readyz`: Kubernetes-style checks.
    Checks(Checks),
    /// `/debug/vars`: the Raft status as JSON.
    Vars,
    /// `/members`: the member list for a joining member. Served only on the peer port.
    Members,
    /// An unknown path.
    NotFound,
    /// A known path with a verb other than GET.
    MethodNotAllowed,
}

/// Which checks to run and how to show them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checks {
    /// `livez` or `readyz`.
    pub endpoint: &'static str,
    /// The checks, in the order in which they are shown.
    pub names: Vec<&'static str>,
    /// The names of checks that the query excludes.
    pub exclude: Vec<String>,
    /// Whether to list each check even if all pass.
    pub is_verbose: bool,
}

impl Checks {
    /// The names of the checks that the query does not exclude.
    fn included(&self) -> impl Iterator<Item = &'static str> {
        self.names.iter().copied().filter(|name| !self.exclude.iter().any(|it| it == name))
    }

    /// Those of the included checks that apply to the member.
    fn applicable(&self, report: &HealthReport) -> impl Iterator<Item = &'static str> {
        self.included().filter(|name| match *name {
            STANDBY => report.standby.is_some(),
            KEYSPACES => report.first_catch_ups.is_some(),
            _ => true,
        })
    }
}

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct HttpResponse {
    pub status: u16,
    pub content_type: &'static str,
    pub body: Vec<u8>,
}

pub(super) const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const LIVEZ: [&str; 1] = ["serializable_read"];
/// The check that only a standby has. `/health` takes it in `exclude` too.
const STANDBY: &str = "standby";
/// The check that only a member with further keyspaces has.
const KEYSPACES: &str = "keyspaces";
const READYZ: [&str; 6] = [
    "data_corruption",
    "serializable_read",
    "linearizable_read",
    "non_learner",
    STANDBY,
    KEYSPACES,
];

/// Parses a request line's verb and target.
pub fn parse(verb: &[u8], target: &[u8]) -> Probe {
    let target = String::from_utf8_lossy(target);
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    let pairs = || query.split('&').filter(|part| !part.is_empty());
    let values = |name: &str| {
        let named = pairs().filter_map(|pair| pair.split_once('=').or(Some((pair, ""))));
        named.filter(|(key, _)| *key == name).map(|(_, v)| v.to_string()).collect::<Vec<_>>()
    };
    let probe = match path {
        "/version" => Probe::Version,
        "/members" => Probe::Members,
        "/metrics" => Probe::Metrics { keyspace: values("keyspace").pop() },
        "/debug/vars" => Probe::Vars,
        "/health" => Probe::Health {
            exclude: values("exclude"),
            serializable: values("serializable").iter().any(|value| value == "true"),
        },
        _ => match checks_of(path) {
            Some(names) => Probe::Checks(Checks {
                endpoint: if path.starts_with("/livez") { "livez" } else { "readyz" },
                names,
                exclude: values("exclude"),
                is_verbose: pairs().any(|pair| pair == "verbose" || pair.starts_with("verbose=")),
            }),
            None => return Probe::NotFound,
        },
    };
    // `/metrics` accepts any verb.
    let is_allowed = verb == b"GET" || matches!(probe, Probe::Metrics { .. });
    if is_allowed { probe } else { Probe::MethodNotAllowed }
}

fn checks_of(path: &str) -> Option<Vec<&'static str>> {
    let (all, rest): (&[&'static str], &str) = if let Some(rest) = path.strip_prefix("/livez") {
        (&LIVEZ, rest)
    } else {
        (&READYZ, path.strip_prefix("/readyz")?)
    };
    match rest {
        "" => Some(all.to_vec()),
        one => {
            let name = one.strip_prefix('/')?;
            all.iter().find(|known| **known == name).map(|known| vec![*known])
        }
    }
}

impl Probe {
    /// Hides everything except `/members` and `/version`, which are all that the peer port serves.
    pub fn on_peer_port(self) -> Probe {
        match self {
            Probe::Version | Probe::Members | Probe::MethodNotAllowed => self,
            _ => Probe::NotFound,
        }
    }

    /// Requests the data for the response and returns whom it has asked, unless the probe has its
    /// response at once. A probe does not wait for an unknown keyspace, because its sender repeats it.
    pub(crate) fn start(
        &self,
        (connection, number): (ConnectionId, u64),
        (binding, keyspace): (&Binding, Option<&[u8]>),
        context: &mut Context,
    ) -> Result<Route, HttpResponse> {
        let as_member = |call| Call::Claimed(Claim::Member, Box::new(call));
        let call = match self {
            Probe::Version => return Err(version_response(context)),
            Probe::NotFound => return Err(not_found_response()),
            Probe::MethodNotAllowed => return Err(method_not_allowed_response()),
            Probe::Metrics { .. } => {
                // One rendering serves all streams of a connection.
                if context.metrics_reads.last() != Some(&connection.0) {
                    context.metrics_reads.push(connection.0);
                }
                return Ok(Route::OWN);
            }
            Probe::Vars => as_member(Call::Status),
            Probe::Members => as_member(Call::Admin(AdminRead::Members { serializable: true })),
            Probe::Health { .. } | Probe::Checks(_) => {
                let serializable = !self.needs_linearizable_read();
                Call::Health { serializable, skip_read_on: self.alarms_that_count() }
            }
        };
        let found = match self {
            Probe::Members => Ok(Some(Route::OWN)),
            _ => context.directory.route(binding, keyspace),
        };
        let missing = || context.missing_keyspace(binding.has_dedicated_port());
        let route = found.and_then(|route| route.ok_or_else(missing));
        let route = route.map_err(|status| refusal_response(&status))?;
        context.send(route, (connection, number), call);
        Ok(route)
    }

    /// Builds the HTTP response from the replica's response.
    pub(crate) fn response_from(
        &self,
        response: &CallResponse,
        context: &mut Context,
    ) -> HttpResponse {
        match (self, &response.outcome) {
            (Probe::Members, Outcome::Admin(AdminResponse::Members(members))) => {
                members_response(members)
            }
            (_, Outcome::Failed(why)) => failed_response(*why),
            (Probe::Vars, Outcome::Status(status)) => {
                vars_response(context.config.member_id, response.raft_term, status)
            }
            (Probe::Health { exclude, serializable }, Outcome::Health(report)) => {
                let http_response = health_response(exclude, !serializable, report);
                context.metrics.add(health_scalar(&http_response), 1);
                http_response
            }
            (Probe::Checks(checks), Outcome::Health(report)) => {
                for name in checks.applicable(report) {
                    let is_success = check_failure(name, report).is_none();
                    context.metrics.health_check(checks.endpoint, name, is_success, context.now_us);
                }
                checks_response(checks, report)
            }
            (probe, outcome) => unreachable!("unexpected outcome for {probe:?}: {outcome:?}"),
        }
    }

    /// The alarms that fail `/health` without a test read. `None` for `/livez` and `/readyz`, which
    /// report each check separately.
    fn alarms_that_count(&self) -> Option<Vec<AlarmType>> {
        let Probe::Health { exclude, .. } = self else { return None };
        let counts = |alarm: &AlarmType| !exclude.iter().any(|e| e == alarm_name(*alarm));
        Some([AlarmType::NoSpace, AlarmType::Corrupt].into_iter().filter(counts).collect())
    }

    /// Whether the probe needs a linearizable test read.
    fn needs_linearizable_read(&self) -> bool {
        match self {
            Probe::Health { serializable, .. } => !serializable,
            Probe::Checks(checks) => checks.included().any(|name| name == "linearizable_read"),
            _ => false,
        }
    }
}

/// The response for `/version`.
fn version_response(context: &Context) -> HttpResponse {
    let server_version = &context.config.server_version;
    let (release, version) = (crate::config::RELEASE, context.cluster_version);
    let version_max = api::ClusterVersion::NEWEST;
    let cluster = crate::metrics::cluster_version(server_version);
    let body = format!(
        "{{\"etcdserver\":\"{server_version}\",\"etcdcluster\":\"{cluster}\",\
         \"storage\":\"{cluster}\",\"corestone\":{{\"release\":\"{release}\",\
         \"clusterVersion\":{version},\"clusterVersionMax\":{version_max}}}}}"
    );
    HttpResponse { status: 200, content_type: JSON, body: body.into_bytes() }
}

/// The response for `/debug/vars`, which has only the Raft status of etcd's variables.
fn vars_response(member_id: u64, raft_term: u64, status: &Status) -> HttpResponse {
    let state = match status.leader {
        leader if leader == member_id => "StateLeader",
        0 => "StateCandidate",
        _ => "StateFollower",
    };
    let body = format!(
        "{{\"raft.status\":{{\"id\":\"{member_id:x}\",\"term\":{raft_term},\"commit\":{},\
         \"lead\":\"{:x}\",\"raftState\":\"{state}\",\"applied\":{}}}}}\n",
        status.raft_index, status.leader, status.raft_applied_index
    );
    HttpResponse { status: 200, content_type: JSON, body: body.into_bytes() }
}

/// The response for `/members`.
fn members_response(members: &[Member]) -> HttpResponse {
    let listed: Vec<_> = members.iter().map(member_json).collect();
    let body = format!("[{}]\n", listed.join(","));
    HttpResponse { status: 200, content_type: JSON, body: body.into_bytes() }
}

fn member_json(member: &Member) -> String {
    let texts = |urls: &[String]| {
        let quoted: Vec<_> = urls.iter().map(|url| quoted(url)).collect();
        quoted.join(",")
    };
    let mut json = format!("{{\"id\":{},\"peerURLs\":[{}]", member.id, texts(&member.peer_urls));
    if member.is_learner {
        json.push_str(",\"isLearner\":true");
    }
    if !member.name.is_empty() {
        json.push_str(&format!(",\"name\":{}", quoted(&member.name)));
    }
    if !member.client_urls.is_empty() {
        json.push_str(&format!(",\"clientURLs\":[{}]", texts(&member.client_urls)));
    }
    json.push('}');
    json
}

/// Quotes `text` as a JSON string.
fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            control if u32::from(control) < 0x20 => {
                out.push_str(&format!("\\u{:04x}", u32::from(control)));
            }
            other => out.push(other),
        }
    }
    out.push('"');
    out
}

/// The response for an unknown path.
fn not_found_response() -> HttpResponse {
    HttpResponse { status: 404, content_type: TEXT, body: b"404 page not found\n".to_vec() }
}

/// The response for a probe that the replica could not serve.
pub fn failed_response(why: Unavailable) -> HttpResponse {
    let body = format!("{}\n", status_of(why).message);
    HttpResponse { status: 503, content_type: TEXT, body: body.into_bytes() }
}

/// The response for a probe of a keyspace that has been dropped meanwhile.
pub fn dropped_response() -> HttpResponse {
    refusal_response(&KEYSPACE_NOT_FOUND)
}

fn refusal_response(status: &api::status::Status) -> HttpResponse {
    let body = format!("{}\n", status.message).into_bytes();
    HttpResponse { status: status.code.http_status(), content_type: TEXT, body }
}

/// The response for a verb other than GET.
fn method_not_allowed_response() -> HttpResponse {
    HttpResponse { status: 405, content_type: TEXT, body: b"Method Not Allowed\n".to_vec() }
}

/// The response for `/metrics`. With a `keyspace`, it names no other.
pub fn metrics_response(mut text: Vec<u8>, keyspace: Option<&str>) -> HttpResponse {
    if let Some(keyspace) = keyspace {
        let is_shown = |line: &&str| {
            let label = line.split_once("keyspace=\"");
            label.is_none_or(|(_, rest)| rest.split('"').next() == Some(keyspace))
        };
        let all = String::from_utf8_lossy(&text);
        text = all.split_inclusive('\n').filter(is_shown).collect::<String>().into_bytes();
    }
    HttpResponse {
        status: 200,
        content_type: "text/plain; version=0.0.4; charset=utf-8",
        body: text,
    }
}

/// The counter for a `/health` response.
fn health_scalar(http_response: &HttpResponse) -> Scalar {
    match http_response.status {
        200 => Scalar::HealthSuccess,
        _ => Scalar::HealthFailures,
    }
}

/// The response for `/health`. The `health` field is a string, as in etcd.
fn health_response(exclude: &[String], needs_leader: bool, report: &HealthReport) -> HttpResponse {
    let alarm = report.alarms.iter().find(|alarm| {
        let name = alarm_name(**alarm);
        !exclude.iter().any(|excluded| excluded == name)
    });
    let reason = if let Some(alarm) = alarm {
        format!("ALARM {}", alarm_name(*alarm))
    } else if let Some(unfitness) = report.unfitness.filter(|_| needs_leader) {
        format!("UNFIT:{unfitness}")
    } else if let Some(stall) = report.disk_stall.filter(|_| needs_leader) {
        format!("DISK STALLED:a {} is overdue", stall.operation())
    } else if needs_leader && !report.has_leader {
        "RAFT NO LEADER".to_string()
    } else if let Some(failure) = report.read_failure {
        format!("RANGE ERROR:{}", status_of(failure).message)
    } else if let Some(failure) = check_failure(STANDBY, report)
        && needs_leader
        && !exclude.iter().any(|excluded| excluded == STANDBY)
    {
        format!("STANDBY:{failure}")
    } else {
        String::new()
    };
    let is_healthy = reason.is_empty();
    let body = format!("{{\"health\":\"{is_healthy}\",\"reason\":\"{reason}\"}}");
    let status = if is_healthy { 200 } else { 503 };
    // etcd sends this JSON as text.
    HttpResponse { status, content_type: TEXT, body: body.into_bytes() }
}

/// The response for `/livez` and `/readyz`.
fn checks_response(checks: &Checks, report: &HealthReport) -> HttpResponse {
    let mut lines = String::new();
    let mut is_healthy = true;
    for name in checks.applicable(report) {
        match check_failure(name, report) {
            None => lines.push_str(&format!("[+]{name} ok\n")),
            Some(failure) => {
                is_healthy = false;
                lines.push_str(&format!("[-]{name} failed: {failure}\n"));
            }
        }
    }
    let body = if !is_healthy {
        lines
    } else if checks.is_verbose {
        lines + "ok\n"
    } else {
        "ok\n".to_string()
    };
    let status = if is_healthy { 200 } else { 503 };
    HttpResponse { status, content_type: TEXT, body: body.into_bytes() }
}

fn check_failure(name: &str, report: &HealthReport) -> Option<String> {
    match name {
        "non_learner" if report.is_learner => Some("not supported for learner".to_string()),
        "data_corruption" if report.alarms.contains(&AlarmType::Corrupt) => {
            Some("alarm activated: CORRUPT".to_string())
        }
        KEYSPACES => report
            .first_catch_ups
            .filter(|count| 0 < *count)
            .map(|count| format!("still catching up in {count} of the other keyspaces or shards")),
        STANDBY => report.standby?.failure().map(|failure| format!("this standby {failure}")),
        "linearizable_read" if report.unfitness.is_some() => report.unfitness.map(str::to_owned),
        "linearizable_read" => match report.disk_stall {
            Some(stall) => Some(format!("disk stalled: a {} is overdue", stall.operation())),
            None => report.read_failure.map(|failure| status_of(failure).message.to_string()),
        },
        _ => None,
    }
}

fn alarm_name(alarm: AlarmType) -> &'static str {
    match alarm {
        AlarmType::NoSpace => "NOSPACE",
        AlarmType::Corrupt => "CORRUPT",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(http_response: &HttpResponse) -> &str {
        std::str::from_utf8(&http_response.body).unwrap()
    }

    #[test]
    fn health_names_the_first_reason() {
        let mut report = HealthReport { has_leader: true, ..HealthReport::default() };
        assert_eq!(body(&health_response(&[], true, &report)), r#"{"health":"true","reason":""}"#);
        report.alarms.push(AlarmType::NoSpace);
        let http_response = health_response(&[], true, &report);
        assert_eq!(
            (http_response.status, body(&http_response)),
            (503, r#"{"health":"false","reason":"ALARM NOSPACE"}"#)
        );
        assert_eq!(health_response(&["NOSPACE".to_string()], true, &report).status, 200);
    }

    #[test]
    fn checks_are_listed_when_verbose_or_failing() {
        let Probe::Checks(checks) = parse(b"GET", b"/readyz?verbose&exclude=non_learner") else {
            panic!("expected Probe::Checks");
        };
        let mut report = HealthReport { has_leader: true, ..HealthReport::default() };
        let well = checks_response(&checks, &report);
        assert_eq!(
            body(&well),
            "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\nok\n"
        );
        report.alarms.push(AlarmType::Corrupt);
        let bad = checks_response(&checks, &report);
        assert_eq!(bad.status, 503);
        assert!(body(&bad).starts_with("[-]data_corruption failed: "));
        let Probe::Checks(checks) = parse(b"GET", b"/readyz/non_learner") else {
            panic!("expected Probe::Checks")
        };
        let report = HealthReport { is_learner: true, ..HealthReport::default() };
        let line = "[-]non_learner failed: not supported for learner\n";
        assert_eq!(body(&checks_response(&checks, &report)), line);
    }

    #[test]
    fn members_are_listed_as_etcd_lists_them() {
        let started = Member {
            id: 5,
            name: "a\"b".to_string(),
            peer_urls: vec!["http://a:1".to_string()],
            client_urls: vec!["http://a:2".to_string()],
            binary_urls: vec!["http://a:3".to_string()],
            is_learner: false,
        };
        let fresh = Member { id: 6, is_learner: true, ..Member::default() };
        assert_eq!(
            body(&members_response(&[started, fresh])),
            "[{\"id\":5,\"peerURLs\":[\"http://a:1\"],\"name\":\"a\\\"b\",\
             \"clientURLs\":[\"http://a:2\"]},{\"id\":6,\"peerURLs\":[],\"isLearner\":true}]\n"
        );
    }

    #[test]
    fn unknown_paths_and_wrong_verbs_are_distinguished() {
        assert_eq!(parse(b"GET", b"/v2/keys"), Probe::NotFound);
        assert_eq!(parse(b"POST", b"/livez"), Probe::MethodNotAllowed);
        assert_eq!(parse(b"GET", b"/livez/nothing"), Probe::NotFound);
        assert_eq!(parse(b"GET", b"/readyz/"), Probe::NotFound);
        assert_eq!(parse(b"POST", b"/metrics"), Probe::Metrics { keyspace: None });
        assert_eq!(parse(b"GET", b"/version"), Probe::Version);
    }
}
