//! Finds the initial members in DNS SRV records (`--discovery-srv`).
//!
//! `_etcd-server-ssl._tcp.DOMAIN` lists the https peer URLs, and `_etcd-server._tcp.DOMAIN` the
//! http ones. A member finds its own record by the address that its advertised URL resolves to.
//!
//! Invariants:
//! - A member's URL is the record's target and port, so all members compute etcd's IDs.
//! - A new cluster leaves no target out. etcd drops those that do not resolve, so members that start before their
//!   peers' names exist form clusters of their own, which all take writes.
//!
//! Source: RFC 2782; etcd's `client/pkg/srv/srv.go`.

use std::net::SocketAddr;

use serde_json::json;

use super::block_on;
use super::names::NameWait;
use crate::base::error::StartError;
use crate::base::log::Logger;
use crate::config::initial_cluster::{InitialCluster, Unresolved, addresses_of};
use crate::config::{ClusterState, Settings};
use crate::remote::grpc_client::srv_targets;

/// A record whose target has resolved.
#[derive(Debug)]
struct Record {
    target: String,
    url: String,
    address: SocketAddr,
}

/// What one round of lookups found.
#[derive(Debug, Default)]
struct Found {
    /// The https records and the http records.
    records: [Vec<Record>; 2],
    /// The member's advertised URLs, with their addresses.
    own: Vec<(String, SocketAddr)>,
    unresolved: Vec<Unresolved>,
    /// Why a service name has no records.
    errors: Vec<String>,
}

/// Looks up the member list, waiting for records and names that appear late.
pub(super) fn discover(
    settings: &Settings,
    domain: &str,
    service_name: &str,
    logger: &Logger,
) -> Result<InitialCluster, StartError> {
    let suffix = if service_name.is_empty() { String::new() } else { format!("-{service_name}") };
    let services = ["-ssl", ""].map(|ssl| format!("_etcd-server{ssl}{suffix}._tcp.{domain}"));
    let names = NameWait::begin(logger);
    loop {
        let found = Found::look_up(&services, &settings.peer_urls)?;
        if found.unresolved.first().is_some_and(|unresolved| names.pause_for(unresolved)) {
            continue;
        }
        let Some(entries) = found.entries(&settings.name).map_err(StartError::Bootstrap)? else {
            let reason = found.explain_absence(&settings.name);
            if names.pause("failed to resolve during SRV discovery", &[("error", json!(reason))]) {
                continue;
            }
            return Err(StartError::Bootstrap(reason));
        };
        // A member that joins compares its list with the cluster's.
        if let (Some(unresolved), ClusterState::New) =
            (found.unresolved.first(), settings.cluster_state)
        {
            return Err(StartError::Bootstrap(format!(
                "{unresolved}; without that host, this member could form another cluster than its \
                 peers, so publish its address or remove its SRV record"
            )));
        }
        for entry in &entries {
            logger.info("got bootstrap from DNS for etcd-server", &[("node", json!(entry))]);
        }
        return Ok(InitialCluster::parse(&entries.join(","))?);
    }
}

impl Found {
    fn look_up(services: &[String; 2], advertised: &[String]) -> Result<Found, StartError> {
        let mut found = Found::default();
        for url in advertised {
            if let Some(address) = found.resolve(url) {
                found.own.push((url.clone(), address));
            }
        }
        for (slot, (service, scheme)) in services.iter().zip(["https", "http"]).enumerate() {
            let lookup = block_on(srv_targets(service))?.map_err(StartError::Bootstrap)?;
            let targets = lookup.unwrap_or_else(|error| {
                found.errors.push(format!("error querying DNS SRV records for {service}: {error}"));
                Vec::new()
            });
            for (target, port) in targets {
                let url = format!("{scheme}://{target}:{port}");
                if let Some(address) = found.resolve(&url) {
                    found.records[slot].push(Record { target, url, address });
                }
            }
        }
        Ok(found)
    }

    /// Returns the address of a URL's host, preferring IPv4 as etcd does, or notes the failure.
    fn resolve(&mut self, url: &str) -> Option<SocketAddr> {
        let addresses = addresses_of(url).map_err(|failed| self.unresolved.push(failed)).ok()?;
        addresses.into_iter().min_by_key(SocketAddr::is_ipv6)
    }

    /// Returns the `name=url` entries, or `None` if this member, `name`, is not among them. The
    /// other members are numbered, because records have no member names.
    fn entries(&self, name: &str) -> Result<Option<Vec<String>>, String> {
        let (mut entries, mut others) = (Vec::new(), Vec::new());
        let (mut is_listed, mut conflict) = (false, None);
        for records in &self.records {
            // Records with the other scheme for this member's address describe another setup.
            if let Some(text) = records.iter().find_map(|record| self.scheme_conflict(record)) {
                conflict = Some(text);
                continue;
            }
            for (position, record) in records.iter().enumerate() {
                if self.own.iter().any(|(_, address)| *address == record.address) {
                    is_listed = true;
                    entries.push(format!("{name}={}", record.url));
                    continue;
                }
                // A host's first https record and its first http record are one member, and so on.
                let before = records[..position].iter().filter(|it| it.target == record.target);
                let member = (&record.target, before.count());
                let number = others.iter().position(|it| *it == member).unwrap_or_else(|| {
                    others.push(member);
                    others.len() - 1
                });
                let mut labels = (0..).map(|label: usize| label.to_string());
                let label = labels.by_ref().filter(|label| label != name).nth(number);
                entries.push(format!("{}={}", label.unwrap_or_default(), record.url));
            }
        }
        match conflict {
            Some(text) if !is_listed => Err(text),
            _ => Ok(is_listed.then_some(entries)),
        }
    }

    /// Describes a record that has this member's address, but not its scheme.
    fn scheme_conflict(&self, record: &Record) -> Option<String> {
        let (own, _) = self.own.iter().find(|(_, address)| *address == record.address)?;
        (own.starts_with("https:") != record.url.starts_with("https:")).then(|| {
            format!(
                "bootstrap at {} from DNS has scheme mismatch with expected peer {own}; list https \
                 peers under _etcd-server-ssl and http peers under _etcd-server",
                record.url
            )
        })
    }

    fn explain_absence(&self, name: &str) -> String {
        let unresolved = self.unresolved.iter().map(ToString::to_string);
        let urls: Vec<_> = self.records.iter().flatten().map(|record| &*record.url).collect();
        let details: Vec<_> = if urls.is_empty() {
            self.errors.iter().cloned().chain(unresolved).collect()
        } else {
            [format!("the records list {}", urls.join(","))].into_iter().chain(unresolved).collect()
        };
        format!(
            "cannot find local etcd member {name:?} in SRV records ({}); a record must lead to the \
             address in --initial-advertise-peer-urls",
            details.join("; ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The entries that the member `name` finds, where the host `hN` has the address 127.0.0.N.
    fn entries(name: &str, own: &[&str], records: &[&str]) -> Result<Option<String>, String> {
        let record = |url: &&str| {
            let (target, port) = url.split_once("//").unwrap().1.split_once(':').unwrap();
            let address = format!("127.0.0.{}:{port}", &target[1..]).parse().unwrap();
            Record { target: target.to_owned(), url: (*url).to_owned(), address }
        };
        let of = |scheme| records.iter().filter(|it| it.starts_with(scheme)).map(record).collect();
        let own = own.iter().map(record).map(|record| (record.url, record.address)).collect();
        let found = Found { records: ["https:", "http:"].map(of), own, ..Found::default() };
        Ok(found.entries(name)?.map(|entries| entries.join(",")))
    }

    #[test]
    fn other_members_get_numbers_that_differ_from_this_members_name() {
        let found = entries("0", &["http://h1:2"], &["http://h1:1", "http://h1:2", "http://h2:1"]);
        assert_eq!(found.unwrap().unwrap(), "1=http://h1:1,0=http://h1:2,2=http://h2:1");
        assert_eq!(entries("a", &["http://h3:1"], &["http://h1:1"]), Ok(None));
    }

    #[test]
    fn records_of_both_schemes_are_grouped_by_host() {
        let records = ["https://h1:1", "https://h2:1", "http://h1:2", "http://h2:2", "http://h3:2"];
        assert_eq!(
            entries("a", &records[..3].iter().step_by(2).copied().collect::<Vec<_>>(), &records),
            Ok(Some(
                "a=https://h1:1,0=https://h2:1,a=http://h1:2,0=http://h2:2,1=http://h3:2".into()
            ))
        );
    }

    #[test]
    fn records_with_the_wrong_scheme_for_this_member_are_not_used() {
        let records = ["https://h1:1", "https://h2:1", "http://h1:1", "http://h2:1"];
        let found = entries("a", &["http://h1:1"], &records);
        assert_eq!(found.unwrap().unwrap(), "a=http://h1:1,0=http://h2:1");
        let error = entries("a", &["http://h1:1"], &records[..2]).unwrap_err();
        assert!(error.contains("scheme mismatch"), "{error}");
    }
}
