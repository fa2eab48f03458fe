//! Parses and validates `--initial-cluster`, the member list that a new member starts with.
//!
//! The flag matters only at the first start. Once the data directory records the member's identity,
//! the flag is not parsed. The error texts are those of etcd 3.7.
//!
//! Invariants:
//! - The parsed list has one entry per member name, with that member's URLs in sorted order.
//! - After validation, no URL belongs to two members.
//!
//! Source: etcd's `server/config/config.go`, `VerifyBootstrap` and `VerifyJoinExisting`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, ToSocketAddrs};

use net::url::{Place, Url};
use shard::config::InitialMember;

use super::member_id;
use crate::base::config_error::ConfigError;

/// The peer URLs of each member, by member name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialCluster {
    members: BTreeMap<String, Vec<String>>,
}

/// A URL whose host has no address, at least for now.
#[derive(Clone, Debug, thiserror::Error)]
#[error("failed to resolve {url:?} ({error})")]
pub struct Unresolved {
    /// The URL.
    pub url: String,
    /// The resolver's error.
    pub error: String,
}

/// Why two URL lists are not the same.
#[derive(Clone, Debug, thiserror::Error)]
pub enum UrlMismatch {
    /// They lead to different addresses.
    #[error("{0}")]
    Different(String),
    /// They may turn out to be the same once a host resolves.
    #[error(transparent)]
    Unresolved(#[from] Unresolved),
}

impl InitialCluster {
    /// Parses `name=url,name=url`. A name is repeated for each of its URLs.
    pub fn parse(text: &str) -> Result<InitialCluster, ConfigError> {
        let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
            let url = Url::parse(url).map_err(|error| {
                let url = url.trim();
                ConfigError::Invalid(format!("error setting up initial cluster: {error}: {url}"))
            })?;
            members.entry(name.to_owned()).or_default().push(url.to_string());
        }
        members.values_mut().for_each(|urls| urls.sort());
        Ok(InitialCluster { members })
    }

    /// Returns the one-member cluster that is used when the flag is not set.
    pub fn single_member(name: &str, peer_urls: &[String]) -> InitialCluster {
        let mut urls = peer_urls.to_vec();
        urls.sort();
        InitialCluster { members: BTreeMap::from([(name.to_owned(), urls)]) }
    }

    /// Validates the list for an initial member of a new cluster.
    pub fn check_bootstrapping(
        &self,
        name: &str,
        advertised: &[String],
    ) -> Result<(), ConfigError> {
        let own = self.urls_of(name)?;
        check_advertised(name, own, advertised)?;
        self.check_duplicates()
    }

    /// Validates the list for a member that joins an existing cluster. The cluster already knows
    /// the member's URLs, so they are not compared with `--initial-advertise-peer-urls`.
    pub fn check_joining(&self, name: &str) -> Result<(), ConfigError> {
        self.urls_of(name)?;
        self.check_duplicates()
    }

    /// Returns the peer URLs of the local member, `name`.
    pub fn urls_of(&self, name: &str) -> Result<&[String], ConfigError> {
        self.members.get(name).map(Vec::as_slice).ok_or_else(|| {
            ConfigError::Invalid(format!(
                "couldn't find local name {name:?} in the initial cluster configuration"
            ))
        })
    }

    fn check_duplicates(&self) -> Result<(), ConfigError> {
        let mut urls: Vec<&String> = self.members.values().flatten().collect();
        urls.sort();
        if urls.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(ConfigError::Invalid(format!("initial cluster {self} has duplicate url")));
        }
        Ok(())
    }

    /// Returns the members with their computed IDs, sorted by ID.
    pub fn initial_members(&self, cluster_token: &str) -> Vec<InitialMember> {
        let mut members: Vec<_> = self
            .members
            .iter()
            .map(|(name, urls)| InitialMember {
                id: member_id(urls, cluster_token),
                name: name.clone(),
                peer_urls: urls.clone(),
            })
            .collect();
        members.sort_by_key(|member| member.id);
        members
    }

    /// Iterates over the member names and their peer URLs.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[String])> {
        self.members.iter().map(|(name, urls)| (name.as_str(), urls.as_slice()))
    }

    /// Returns the number of members.
    pub fn count(&self) -> usize {
        self.members.len()
    }
}

impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs =
            self.members.iter().flat_map(|(name, urls)| urls.iter().map(move |u| (name, u)));
        for (n, (name, url)) in pairs.enumerate() {
            let comma = if n == 0 { "" } else { "," };
            write!(f, "{comma}{name}={url}")?;
        }
        Ok(())
    }
}

/// Checks that the member advertises exactly the peer URLs that `--initial-cluster` lists for it.
fn check_advertised(name: &str, own: &[String], advertised: &[String]) -> Result<(), ConfigError> {
    let mut advertised_urls = advertised.to_vec();
    advertised_urls.sort();
    let Err(reason) = check_same_urls(&advertised_urls, own) else { return Ok(()) };
    let named = |url: &String| format!("{name}={url}");
    let unadvertised: Vec<_> =
        own.iter().filter(|url| !advertised_urls.contains(url)).map(named).collect();
    if !unadvertised.is_empty() {
        return Err(ConfigError::Invalid(format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={} ({reason})",
            unadvertised.join(","),
            advertised_urls.join(","),
        )));
    }
    let unnamed: Vec<_> =
        advertised_urls.iter().filter(|url| !own.contains(url)).cloned().collect();
    Err(ConfigError::Invalid(format!(
        "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
        unnamed.join(","),
        own.iter().map(named).collect::<Vec<_>>().join(","),
    )))
}

/// Compares two sorted URL lists. If the texts differ, compares the addresses that the hosts
/// resolve to.
pub fn check_same_urls(one: &[String], other: &[String]) -> Result<(), UrlMismatch> {
    let different = |text| Err(UrlMismatch::Different(text));
    if one.len() != other.len() {
        return different(format!("len({}) != len({})", go_list(one), go_list(other)));
    }
    // A URL that is in both lists need not resolve.
    let resolve = |urls: &[String], others: &[String]| {
        let unmatched = urls.iter().filter(|url| !others.contains(url));
        let mut resolved = unmatched.map(|url| resolved(url)).collect::<Result<Vec<_>, _>>()?;
        resolved.extend(urls.iter().filter(|url| others.contains(url)).cloned());
        resolved.sort();
        Ok::<_, Unresolved>(resolved)
    };
    let (one, other) = (resolve(one, other)?, resolve(other, one)?);
    match one.iter().zip(&other).find(|(one, other)| one != other) {
        Some((one, other)) => different(format!("resolved urls: {one:?} != {other:?}")),
        None => Ok(()),
    }
}

/// Formats a list as Go's `%q` does.
fn go_list(urls: &[String]) -> String {
    let quoted: Vec<_> = urls.iter().map(|url| format!("{url:?}")).collect();
    format!("[{}]", quoted.join(" "))
}

/// Replaces the URL's host with its address. `localhost` is kept, because it means a different
/// machine to each member.
fn resolved(url: &str) -> Result<String, Unresolved> {
    let is_local =
        |url: &Url| matches!(url.place(), Place::Tcp { host, .. } if host == "localhost");
    let Some(parsed) = Url::parse_allowing_slash(url).ok().filter(|url| !is_local(url)) else {
        return Ok(url.to_owned());
    };
    let scheme = if parsed.uses_tls() { "https" } else { "http" };
    let found = addresses_of(url)?.into_iter().next();
    Ok(found.map_or_else(|| url.to_owned(), |found| format!("{scheme}://{found}")))
}

/// Resolves the host of a URL. A URL without a host and a valid port has no addresses, and waiting
/// does not change that.
pub fn addresses_of(url: &str) -> Result<Vec<SocketAddr>, Unresolved> {
    let parsed = Url::parse_allowing_slash(url);
    let Ok(Place::Tcp { host, port }) = parsed.as_ref().map(Url::place) else {
        return Ok(Vec::new());
    };
    let Some(port) = port.parse::<u16>().ok().filter(|_| !host.is_empty()) else {
        return Ok(Vec::new());
    };
    match (host.as_str(), port).to_socket_addrs() {
        Ok(found) => Ok(found.collect()),
        Err(error) => Err(Unresolved { url: url.to_owned(), error: error.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn initial_members_of(cluster: &str, advertised: &str) -> Result<Vec<InitialMember>, String> {
        let check = || {
            let cluster = InitialCluster::parse(cluster)?;
            cluster.check_bootstrapping("a", &super::super::url::split(advertised))?;
            Ok(cluster.initial_members("etcd-cluster"))
        };
        check().map_err(|error: ConfigError| error.to_string())
    }

    const A: &str = "http://127.0.0.1:33380";

    #[test]
    fn initial_members_have_etcds_ids_and_are_sorted_by_them() {
        let text = "b=http://127.0.0.1:33390,a=http://127.0.0.1:33380";
        let members = initial_members_of(text, A).unwrap();
        let ids: Vec<_> = members.iter().map(|m| (format!("{:x}", m.id), &m.name[..])).collect();
        // etcd logs these IDs for the same flags.
        assert_eq!(
            ids,
            [("5c76a90ae78bcee7".to_owned(), "a"), ("822d9a7f5cf739ec".to_owned(), "b")]
        );
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        assert_eq!(format!("{:x}", super::super::cluster_id(&ids)), "b401f7687752fbdf");
    }

    #[test]
    fn what_etcd_refuses_is_refused_with_its_texts() {
        let text_of = |cluster: &str| initial_members_of(cluster, A).expect_err(cluster);
        for (cluster, text) in [
            (
                "b=http://127.0.0.1:33380",
                "couldn't find local name \"a\" in the initial cluster configuration",
            ),
            (
                "a=http://127.0.0.1:33381",
                "--initial-cluster has a=http://127.0.0.1:33381 but missing from \
                 --initial-advertise-peer-urls=http://127.0.0.1:33380 (resolved urls: \
                 \"http://127.0.0.1:33380\" != \"http://127.0.0.1:33381\")",
            ),
            (
                "a=http://127.0.0.1:33380,a=http://127.0.0.1:33382",
                "--initial-cluster has a=http://127.0.0.1:33382 but missing from \
                 --initial-advertise-peer-urls=http://127.0.0.1:33380 \
                 (len([\"http://127.0.0.1:33380\"]) != len([\"http://127.0.0.1:33380\" \
                 \"http://127.0.0.1:33382\"]))",
            ),
            (
                "a=http://localhost:33380",
                "--initial-cluster has a=http://localhost:33380 but missing from \
                 --initial-advertise-peer-urls=http://127.0.0.1:33380 (resolved urls: \
                 \"http://127.0.0.1:33380\" != \"http://localhost:33380\")",
            ),
            (
                "b=http://127.0.0.1:33380,a=http://127.0.0.1:33380",
                "initial cluster a=http://127.0.0.1:33380,b=http://127.0.0.1:33380 has duplicate \
                 url",
            ),
            (
                "a=http://127.0.0.1:33380,b",
                "error setting up initial cluster: URL scheme must be http, https, unix, or \
                 unixs: ",
            ),
            (
                "a=http://127.0.0.1:33380,b=foo",
                "error setting up initial cluster: URL scheme must be http, https, unix, or \
                 unixs: foo",
            ),
            (
                "a=http://127.0.0.1:33380,b=http://x",
                "error setting up initial cluster: URL address does not have the form \
                 \"host:port\": http://x",
            ),
            (
                "a=http://127.0.0.1:33380/",
                "error setting up initial cluster: URL must not contain a path: \
                 http://127.0.0.1:33380/",
            ),
        ] {
            assert_eq!(text_of(cluster), text);
        }
        let two = "http://127.0.0.1:33380,http://127.0.0.1:33381";
        let text = initial_members_of("a=http://127.0.0.1:33380", two).unwrap_err();
        assert!(text.contains("missing from --initial-cluster=a=http://127.0.0.1:33380"), "{text}");
    }

    /// Uses two spellings of one address instead of host names, so that the test needs no DNS.
    #[test]
    fn hosts_are_compared_by_address_under_either_scheme() {
        for scheme in ["http", "https"] {
            let urls = |host: &str| vec![format!("{scheme}://{host}:2380")];
            check_same_urls(&urls("127.0.0.1"), &urls("127.1")).expect(scheme);
            check_same_urls(&urls("127.0.0.1"), &urls("127.2")).expect_err(scheme);
        }
        let (plain, https) = ("http://127.0.0.1:2380".into(), "https://127.1:2380".into());
        check_same_urls(&[plain], &[https]).expect_err("another scheme is another URL");
    }

    #[test]
    fn a_name_may_have_several_urls_in_any_order() {
        let text = "a=http://127.0.0.1:2,b=http://10.0.0.1:1,a=http://127.0.0.1:1";
        let members = initial_members_of(text, "http://127.0.0.1:1,http://127.0.0.1:2").unwrap();
        assert_eq!(members.len(), 2);
        let cluster = InitialCluster::parse(text).unwrap();
        assert_eq!(
            cluster.to_string(),
            "a=http://127.0.0.1:1,a=http://127.0.0.1:2,b=http://10.0.0.1:1"
        );
    }

    #[test]
    fn a_joining_member_only_has_to_be_listed() {
        let cluster = InitialCluster::parse("a=http://127.0.0.1:1,b=http://127.0.0.1:2").unwrap();
        cluster.check_joining("b").unwrap();
        assert!(cluster.check_joining("c").unwrap_err().to_string().contains("\"c\""));
    }
}
