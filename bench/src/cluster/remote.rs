//! Identifies a cluster that is already running, and limits what a benchmark may add to it.
//!
//! Invariants:
//! - The URLs of a target belong to different members of one cluster.
//! - A remote store is never compacted here, so deleted keys keep their space. The benchmark
//!   therefore gets only half of the space that was free under the quota when it connected.
//! - A cluster whose quota is unknown is refused.
//! - Missing metrics make measurements unknown; they never end the run.

use std::str::FromStr;

use net::etcd::proto::etcdserverpb::{MemberListRequest, MemberListResponse};

use super::metrics::{HTTP_TIMEOUT, Metrics};
use super::{Access, Description, Kind, Reach, prefix};
use crate::client::{Connection, Endpoint, Protocol, Security, block_on, http_get, printable};
use crate::error::BenchError;
use crate::interrupt::{self, Reminder};

/// A running cluster, written as `NAME=URL,URL`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Its name in the report.
    pub name: String,
    /// One client URL for each member that is to be used.
    pub endpoints: Vec<Endpoint>,
    /// Where those members serve `/metrics`. If it is empty, the client URLs are tried.
    pub metrics_endpoints: Vec<Endpoint>,
    /// The quota, in case the members state none.
    pub quota_bytes: Option<u64>,
}

impl Target {
    /// A cluster that states its quota, and serves any metrics at its client URLs.
    pub fn new(name: &str, endpoints: Vec<Endpoint>) -> Target {
        Target {
            name: name.to_owned(),
            endpoints,
            metrics_endpoints: Vec::new(),
            quota_bytes: None,
        }
    }
}

impl FromStr for Target {
    type Err = BenchError;

    fn from_str(text: &str) -> Result<Target, BenchError> {
        let is_allowed = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.' | ' ' | '+');
        let is_name = |name: &str| !name.trim().is_empty() && name.chars().all(is_allowed);
        let parts = text.split_once('=').filter(|(name, _)| is_name(name) && name.len() <= 64);
        let (name, urls) = parts.ok_or_else(|| {
            BenchError::Usage(
                "write a target as NAME=URL,URL, where NAME has up to 64 letters, digits, spaces \
                 and characters of `-_.+`"
                    .to_owned(),
            )
        })?;
        let endpoints = urls.split(',').map(|url| Endpoint::parse(url.trim()));
        Ok(Target::new(name, endpoints.collect::<Result<_, _>>()?))
    }
}

/// The cluster to connect to.
#[derive(Clone, Debug)]
pub struct RemoteOptions {
    /// Its name and client URLs.
    pub target: Target,
    /// The URLs of corestone's binary protocol, in the order of the client URLs, or none.
    pub binary_endpoints: Vec<Endpoint>,
    /// TLS and the user.
    pub security: Security,
    /// The prefix under which the benchmark makes its own.
    pub prefix: Option<String>,
}

/// What is remembered about a remote cluster.
#[derive(Debug)]
pub(super) struct Remote {
    /// The space under the quota that the benchmark must leave free.
    pub(super) reserved_bytes: u64,
    _reminder: Reminder,
}

impl Remote {
    pub(super) fn connect(options: &RemoteOptions) -> Result<(Remote, Reach), BenchError> {
        let RemoteOptions { target, binary_endpoints, security, prefix: parent } = options.clone();
        let Target { name, endpoints, metrics_endpoints, quota_bytes } = target;
        let is_complete = |urls: &[Endpoint]| urls.is_empty() || urls.len() == endpoints.len();
        if endpoints.is_empty()
            || !is_complete(&binary_endpoints)
            || !is_complete(&metrics_endpoints)
        {
            let text = "give client URLs, and as many binary or metrics URLs if you give any";
            return Err(BenchError::Usage(text.to_owned()));
        }
        for endpoint in &metrics_endpoints {
            Metrics::fetch(endpoint, &security)?;
        }
        let metrics =
            if metrics_endpoints.is_empty() { endpoints.clone() } else { metrics_endpoints };
        let mut access = Access { endpoints, metrics, security, quota_bytes };
        let mut client = access.open(0)?;
        let prefix = prefix::choose(&mut client, &parent.unwrap_or_default())?;
        prefix::check_writable(&mut client, &prefix)?;
        let (members, mut notes) = survey_members(&access)?;
        for endpoint in &binary_endpoints {
            block_on(async {
                Connection::connect(endpoint, &access.security, Protocol::Binary).await.map(drop)
            })??;
        }

        let all = 0..access.endpoints.len();
        let metrics: Vec<Metrics> = all.clone().map(|member| access.scrape(member)).collect();
        let release = metrics.iter().find_map(|it| it.label("corestone_build_info", "release"));
        let release = release.or_else(|| corestone_release(&access));
        let is_corestone = release.is_some() || !binary_endpoints.is_empty();
        let kind = if is_corestone { Kind::Corestone } else { Kind::Etcd };
        if let Some(member) = metrics.iter().position(|it| it.wal_syncs().is_none()) {
            notes.push(format!(
                "{} does not serve /metrics, so the CPU time, memory and WAL syncs of {name} are \
                 unknown. If another port serves them, give --metrics-target.",
                access.metrics[member]
            ));
            access.metrics.clear();
        }
        let statuses: Vec<_> = all.map(|it| access.status(it)).collect::<Result<_, _>>()?;
        if statuses.iter().any(|status| status.version != statuses[0].version) {
            notes.push(format!("The members of {name} run different versions."));
        }
        let free_bytes = statuses.iter().map(|status| status.free_bytes(kind)).min().unwrap_or(0);
        let remote = Remote {
            reserved_bytes: free_bytes / 2,
            _reminder: Reminder::new(prefix::leftovers(&name, &access, &prefix)),
        };
        let description = Description {
            name,
            kind,
            version: release.unwrap_or_else(|| statuses[0].version.clone()),
            members,
            endpoints: access.endpoints.iter().map(ToString::to_string).collect(),
            flags: Vec::new(),
            cpus: Vec::new(),
            notes,
        };
        let security = access.security.clone();
        Ok((remote, Reach { description, prefix, security, binary_endpoints, access }))
    }
}

/// The release that corestone adds to etcd's `/version`.
fn corestone_release(access: &Access) -> Option<String> {
    let text = http_get(&access.endpoints[0], &access.security, "/version", HTTP_TIMEOUT).ok()?;
    let version: serde_json::Value = serde_json::from_str(&text).ok()?;
    version["corestone"]["release"].as_str().map(printable)
}

/// Checks that the URLs are those of different members of one cluster. Returns the number of
/// voting members, and a note on the members that have no URL.
fn survey_members(access: &Access) -> Result<(usize, Vec<String>), BenchError> {
    let mut seen: Vec<(u64, u64)> = Vec::new();
    let mut members = Vec::new();
    for (number, endpoint) in access.endpoints.iter().enumerate() {
        interrupt::check()?;
        let path = "/etcdserverpb.Cluster/MemberList";
        let list: MemberListResponse =
            access.open(number)?.call(path, &MemberListRequest::default())?;
        let header = list.header.unwrap_or_default();
        for (other, (cluster_id, member_id)) in access.endpoints.iter().zip(&seen) {
            let problem = if *cluster_id != header.cluster_id {
                "belong to different clusters; give each cluster its own --target"
            } else if *member_id == header.member_id {
                "reach the same member; give one URL for each member"
            } else {
                continue;
            };
            return Err(BenchError::Usage(format!("{other} and {endpoint} {problem}")));
        }
        seen.push((header.cluster_id, header.member_id));
        members = list.members;
    }
    let unlisted = members.iter().filter(|it| seen.iter().all(|(_, id)| *id != it.id));
    let unlisted: Vec<String> = unlisted.map(|it| printable(&it.name)).collect();
    let note = (!unlisted.is_empty()).then(|| {
        format!(
            "The URLs leave out {} of {} members ({}), so CPU time and memory cover only the others.",
            unlisted.len(),
            members.len(),
            unlisted.join(", ")
        )
    });
    Ok((members.iter().filter(|it| !it.is_learner).count(), note.into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_needs_a_name_and_urls() {
        let target: Target = "etcd-3.7=https://a:1, b:2".parse().unwrap();
        assert_eq!((target.name.as_str(), target.endpoints.len()), ("etcd-3.7", 2));
        for bad in ["http://a:1", "=a:1", "x=", "x=a:1,", "<b>=a:1", "http://a:1/?x=b:2"] {
            assert!(bad.parse::<Target>().is_err(), "{bad}");
        }
    }
}
